//! Builds and tests with the oldest compiler that the crates support.

use crate::{
    manifest,
    run::{Result, output, run},
    toolchain::{NEED_THE_AWS_SDK, NEWER_CRATE, Toolchain},
};

/// The feature that is exempt from the minimum Rust version, beside those of the AWS SDK.
const SQLX: &str = "sqlx09";

/// Compiles every crate with the minimum Rust version, and runs the README's test command with it.
pub(crate) fn minimum_rust() -> Result<String> {
    let compiler = Toolchain::find(&manifest::rust_version()?)?;
    let exempt = [&NEED_THE_AWS_SDK[..], &[SQLX]].concat();
    let mut features = Vec::new();
    for name in manifest::published()?.into_iter().filter(|name| name != NEWER_CRATE) {
        let own = manifest::features(&name)?.into_iter();
        let own = own.filter(|feature| !exempt.contains(&feature.as_str()));
        features.extend(own.map(|feature| format!("{name}/{feature}")));
    }
    let check = format!("check --locked --workspace --exclude {NEWER_CRATE}");
    run(compiler.cargo(&format!("{check} --features {}", features.join(",")))?)?;
    run(compiler.cargo(&format!("{check} --no-default-features"))?)?;
    run(compiler.cargo("xtask test")?)?;
    let version = output(compiler.cargo("--version")?)?;
    Ok(format!("{}, without {}", version.trim(), exempt.join(", ")))
}
