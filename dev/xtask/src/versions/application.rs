//! Follows the manual as a new user would, in a directory outside the checkout.

use std::{fs, io};

use super::{
    exporters,
    install::check_lockctl_from_a_registry,
    manual::{cargo_commands, first_example, readme_program, run_readme_program, split_off},
    program::Program,
};
use crate::{
    manifest,
    run::{Result, run, try_all},
    sources::read,
};

/// The page of the Kubernetes store, and the heading of its section for programs on `kube` 3.
const KUBERNETES: &str = "docs/stores/kubernetes.md";
const KUBE_3: &str = "### If your program uses `kube` 3\n";

/// Creates an application with the manual's `cargo add` commands and every feature, and runs the
/// README's example on SQLite. Then checks `lockctl` without the lock file, and scrapes the lock
/// metrics from each Prometheus exporter.
pub(crate) fn new_application() -> Result<String> {
    let application = Program::create("new-application")?;
    let commands = add_dependencies(&application)?;
    application.write("src/main.rs", &readme_program(&read("README.md")?)?)?;
    application.write("tests/facade.rs", include_str!("../../application/facade.rs"))?;
    run(application.cargo("build")?)?;

    let url = format!("sqlite://{}/locks.db", application.directory().display());
    run_readme_program(application.cargo("run --quiet")?, &url)?;
    run(application.cargo("test --quiet --test facade -- --skip compiled::")?)?;

    check_lockctl_from_a_registry()?;
    let exporters = exporters::scrape_each()?.join(" and ");
    Ok(format!("{commands} commands from the manual; metrics from exporter {exporters}"))
}

/// Follows each of the manual's sets of commands for a program that already uses `kube` 3, and
/// compiles the result with the example of the Kubernetes page.
pub(crate) fn kube_3() -> Result<String> {
    let page = read(KUBERNETES)?;
    let example = first_example(&page).ok_or(format!("{KUBERNETES} has no example"))?;
    let (_, section) = split_off(&page, KUBE_3);
    let alternatives: Vec<_> = section.split("```sh\n").skip(1).map(cargo_commands).collect();
    if alternatives.is_empty() {
        return Err(format!("{KUBERNETES} has no commands under {KUBE_3:?}"));
    }

    try_all(&alternatives, |commands| {
        let operator = Program::create("kube-3")?;
        operator.follow("add kube@3")?;
        operator.follow("add k8s-openapi@0.27 --features latest")?;
        operator.follow("add tokio --features macros,rt-multi-thread")?;
        operator.write("src/main.rs", example)?;

        commands.iter().try_for_each(|words| operator.follow(words))?;
        run(operator.cargo("check")?)
    })?;
    Ok(format!("{} sets of commands", alternatives.len()))
}

/// Runs the manual's commands, and enables the remaining features. Returns how many it ran.
fn add_dependencies(application: &Program) -> Result<usize> {
    let failed = |error: io::Error| format!("failed to find the store pages: {error}");
    let stores = fs::read_dir("docs/stores").map_err(failed)?;
    let stores: io::Result<Vec<_>> = stores.map(|entry| Ok(entry?.path())).collect();
    let mut stores = stores.map_err(failed)?;
    stores.sort();

    let mut pages = read("README.md")? + &read("docs/configuration.md")?;
    for page in stores {
        pages += &split_off(&read(page)?, KUBE_3).0;
    }
    let mut commands = cargo_commands(&pages);
    commands.retain(|words| words.starts_with("add "));
    if !commands.iter().any(|words| words.starts_with("add leasehold ")) {
        return Err("the manual has no `cargo add leasehold` command".to_owned());
    }

    commands.iter().try_for_each(|words| application.follow(words))?;
    let features = manifest::features("leasehold")?.join(",");
    application.follow(&format!("add leasehold --path path/to/clone/leasehold -F {features}"))?;
    Ok(commands.len())
}
