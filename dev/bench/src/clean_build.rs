//! Measures a clean build of the README's program, next to the same program on rslock.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::process::{CHECKOUT, cargo, output};
use crate::stats::{Unit, megabytes};
use crate::{Options, team};

const ON_RSLOCK: &str = r#"
#[tokio::main]
async fn main() -> Result<(), rslock::LockError> {
    let locks = rslock::LockManager::new(vec!["redis://localhost"]);
    let lock = locks.acquire_no_guard(b"report", std::time::Duration::from_secs(30)).await?;
    println!("writing the report");
    locks.unlock(&lock).await;
    Ok(())
}
"#;

const PROFILES: [&str; 2] = ["dev", "release"];

pub(crate) fn run(options: &Options) -> Result<()> {
    let directory = lock_harness::directory();
    let readme = fs::read_to_string(Path::new(CHECKOUT).join("README.md"))?;
    let example = readme.split("```").nth(1).and_then(|block| block.split_once('\n'));
    let (_, example) = example.context("the README has no example")?;
    let path = format!("{CHECKOUT}/leasehold");
    let names = ["leasehold", "rslock"];
    let [ours, theirs] = names.map(|name| directory.path().join(name));
    create(&ours, example, &["leasehold", "--path", &path, "--features", "redis"])?;
    create(&theirs, ON_RSLOCK, &["rslock@0.10", "--features", "tokio-comp"])?;

    let mut projects = [ours, theirs];
    let results = team::interleave(options.rounds(3), &mut projects, |project| build(project))?;
    println!("| Library | Debug build | Release build | Crates | Binary |\n|---|--:|--:|--:|--:|");
    for ((name, project), rounds) in names.iter().zip(&projects).zip(results) {
        let [debug, release] = [0, 1].map(|profile| {
            Unit::Seconds.summary(&rounds.iter().map(|times| times[profile]).collect::<Vec<_>>())
        });
        let size = megabytes(fs::metadata(binary(project))?.len());
        println!("| {name} | {debug} | {release} | {} | {size} |", crates(project)?);
    }
    Ok(())
}

/// Creates a project as a new user would, and downloads its dependencies.
fn create(project: &Path, program: &str, library: &[&str]) -> Result<()> {
    fs::create_dir(project)?;
    output(cargo(project).args(["init", "--name", "report", "--vcs", "none"]))?;
    fs::write(project.join("src/main.rs"), program)?;
    output(cargo(project).arg("add").args(library))?;
    output(cargo(project).args(["add", "tokio", "--features", "macros,rt-multi-thread"]))?;
    output(cargo(project).arg("fetch")).map(drop)
}

/// Returns the time of a clean build in each profile.
fn build(project: &Path) -> Result<Vec<f64>> {
    let time = |profile: &&str| {
        output(cargo(project).arg("clean"))?;
        let began = Instant::now();
        output(cargo(project).args(["build", "--offline", "--profile", profile]))?;
        Ok(began.elapsed().as_secs_f64())
    };
    PROFILES.iter().map(time).collect()
}

fn binary(project: &Path) -> PathBuf {
    project.join("target/release/report")
}

/// Counts the crates that are compiled, apart from the program itself.
fn crates(project: &Path) -> Result<usize> {
    let tree = output(cargo(project).args(["tree", "--prefix", "none"]))?;
    let crates = tree.lines().skip(1).map(|line| line.trim_end_matches(" (*)"));
    Ok(crates.collect::<HashSet<_>>().len())
}
