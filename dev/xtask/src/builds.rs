//! Compiles the published crates the way users do: individually, and for other platforms.

use crate::{
    manifest,
    run::{Result, cargo, run, try_all},
    toolchain::{NEED_THE_AWS_SDK, NEWER_CRATE, Toolchain},
};

const TARGETS: [&str; 2] = ["x86_64-pc-windows-msvc", "aarch64-apple-darwin"];

/// A version for which conda-forge has the standard library of every target.
const CROSS_COMPILER: &str = "1.94.0";

/// Features that compile C code, which would need a C compiler for the target.
const NEED_C: [&str; 5] = ["__ring", "__signatures", "bundled", "sqlite", "tls"];

/// The facade's features that enable `__signatures`. Their code is checked in `lock-object-store`.
const NEED_C_IN_THE_FACADE: [&str; 2] = ["azure", "gcs"];

/// Checks each crate alone. In a workspace build, one crate can enable a feature that another
/// forgot to ask for.
pub(crate) fn each_crate() -> Result<String> {
    let crates = manifest::published()?;
    try_all(&crates, |name| {
        run(cargo(&format!("check --locked -p {name}")))?;
        if manifest::features(name)?.iter().any(|feature| feature == "tls-no-provider") {
            run(cargo(&format!("check --locked -p {name} -F tls-no-provider")))?;
        }
        run(cargo(&format!("check --locked -p {name} --no-default-features")))
    })?;
    // The errors that name a missing feature exist only in a build without it.
    run(cargo("test --locked -p leasehold --test connect"))?;
    Ok(format!("{} crates", crates.len()))
}

/// Checks the libraries for Windows and macOS, and names the features that it has to leave out.
pub(crate) fn platforms() -> Result<String> {
    let mut selection = String::new();
    for name in manifest::libraries()?.into_iter().filter(|name| name != NEWER_CRATE) {
        let mut left_out = [&NEED_C[..], &NEED_THE_AWS_SDK].concat();
        if name == "leasehold" {
            left_out.extend(NEED_C_IN_THE_FACADE);
        }

        selection += &format!(" -p {name}");
        for feature in manifest::features(&name)? {
            if !left_out.contains(&feature.as_str()) {
                selection += &format!(" -F {name}/{feature}");
            }
        }
    }

    let toolchain = Toolchain::with_targets(CROSS_COMPILER, &TARGETS)?;
    try_all(TARGETS, |target| {
        let check = format!("check --locked --target {target} --no-default-features {selection}");
        run(toolchain.cargo(&check)?)
    })?;
    Ok(format!(
        "{} with Rust {CROSS_COMPILER}; left out: `dynamodb` and `s3`, which need a newer Rust, \
         and `tls` and `bundled`, which compile C",
        TARGETS.join(" and ")
    ))
}
