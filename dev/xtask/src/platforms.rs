//! Compiles the crates for Windows and macOS, either from Linux or on those systems.

use std::{fs, process::Command, time::Duration};

use crate::{
    manifest,
    run::{Result, cargo, run, show, stream, try_all},
    toolchain::{MACOS, WINDOWS, cargo_for},
    tools,
};

/// How long a build may take to find out that it needs Unix.
const TIMEOUT: Duration = Duration::from_mins(30);

/// Checks the libraries for both systems and `lockctl` for macOS, and names what it leaves out.
pub(crate) fn cross_check() -> Result<String> {
    let check = |target, selection: &str| {
        let words = format!("check --locked --all-features {selection}");
        without_c_code(cargo_for(target, &words)?, target)
    };

    let libraries = format!("-p {}", manifest::libraries()?.join(" -p "));
    try_all(
        [
            run(check(WINDOWS, &libraries)?),
            // One build, so that they share their dependencies.
            run(check(MACOS, &format!("{libraries} -p lockctl"))?),
            needs_unix(check(WINDOWS, "-p lockctl")?),
            needs_unix(check(WINDOWS, "-p lock-harness")?),
        ],
        |outcome| outcome,
    )?;
    Ok(format!("{WINDOWS} and {MACOS}; left out: the dependencies' C code"))
}

/// Runs what needs no server on this system: a check of every library, and the suites in memory.
pub(crate) fn portable() -> Result<String> {
    let crates = if cfg!(unix) { manifest::published()? } else { manifest::libraries()? };
    run(cargo(&format!("check --locked --all-features -p {}", crates.join(" -p "))))?;
    run(cargo(
        "test --locked -p lock-tests --test memory --test register -- --skip memory_threads",
    ))?;
    Ok(format!("{} crates", crates.len()))
}

/// Gives build scripts a C compiler that does nothing, since there is none for this target.
/// `cargo check` does not link, so it does not need the libraries.
fn without_c_code(mut check: Command, target: &str) -> Result<Command> {
    // Build scripts copy a library for Windows, so its file must exist.
    const ARCHIVER: &str = r#"for file; do case $file in *.a) touch "${file#-out:}"; esac; done"#;

    let archiver = tools::directory("empty-archiver.sh")?;
    fs::write(&archiver, ARCHIVER).map_err(|error| format!("{}: {error}", archiver.display()))?;
    check.env(format!("CC_{target}"), "true");
    check.env(format!("AR_{target}"), format!("sh {}", archiver.display()));
    Ok(check)
}

/// Checks that a build fails with an error that asks for Unix, and with none from the compiler.
fn needs_unix(check: Command) -> Result {
    show(&check);
    let mut errors = Vec::new();
    stream(check, TIMEOUT, |line| errors.extend(line.contains("error").then(|| line.to_owned())))?;

    let asks_for_unix = errors.iter().any(|line| line.contains(" Unix;"));
    let has_compiled = errors.iter().any(|line| line.contains("could not compile"));
    if asks_for_unix && !has_compiled {
        return Ok(());
    }
    Err(format!("a build for Windows did not just say that it needs Unix: {errors:?}"))
}
