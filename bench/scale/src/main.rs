//! Measures how the costs of locks grow, on Redis and PostgreSQL. Writes a page and a plot for each
//! curve to `results/scale`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program speaks through its standard streams"
)]

mod contender;
mod curves;
mod hold;
mod report;
mod store;
mod team;
mod worker;

// These are included by path, because the other packages offer programs, and no library of their
// parts.
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../src/clock.rs"]
mod clock;
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../src/cores.rs"]
mod cores;
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../postgres/src/page.rs"]
mod page;
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../postgres/src/server.rs"]
mod postgres;
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../src/server.rs"]
mod redis;
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../src/stats.rs"]
mod stats;
#[allow(dead_code, reason = "the other benchmarks use the rest")]
#[path = "../../src/report/svg.rs"]
mod svg;

use std::path::PathBuf;

use anyhow::{Context as _, Result};

fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let package = std::env::var_os("CARGO_MANIFEST_DIR");
    let folder =
        package.map_or_else(|| "bench/scale".into(), PathBuf::from).join("../results/scale");
    let curves = match &args[..] {
        ["worker", job] => return worker::main(&serde_json::from_str(job)?),
        ["hold", args @ ..] => return hold::main(&folder, args),
        [] => curves::ALL.iter().collect(),
        names => names.iter().map(|name| named(name)).collect::<Result<Vec<_>>>()?,
    };
    // A curve that fails does not cost the others their results.
    let outcomes: Vec<_> = curves.into_iter().map(|curve| report::write(&folder, curve)).collect();
    outcomes.into_iter().collect()
}

fn named(name: &str) -> Result<&'static curves::Curve> {
    curves::ALL.iter().find(|curve| curve.name == name).with_context(|| {
        let names: Vec<_> = curves::ALL.iter().map(|curve| curve.name).collect();
        format!("`{name}` is neither `hold` nor one of the curves {}", names.join(", "))
    })
}
