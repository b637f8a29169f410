//! Prepares the checkout for `cargo publish --workspace`.
//!
//! It can run again, for a later version or to correct the URL or the contact.

mod api_links;
mod guarantee_links;
mod manifests;
mod pages;
mod reference;
mod release;

use std::{collections::BTreeMap, fs, process::ExitCode};

use crate::{
    manifest,
    run::{Result, cargo, run},
    sources,
};
use release::Release;

/// The workspaces whose lock files are tracked.
pub(crate) const WORKSPACES: [&str; 2] = ["Cargo.toml", "dev/bench/Cargo.toml"];

/// The manifests, the Markdown pages and the Rust sources, by path.
type Files = BTreeMap<String, String>;

/// Writes a release's version, repository and security contact into the manifests, the lock files
/// and the documentation. If an argument is invalid or a link has no target, no file is changed.
pub(crate) fn prepare(version: &str, repository: &str, contact: &str) -> Result<ExitCode> {
    let release = Release::parse(version, repository, contact, &manifest::version()?)?;
    let paths = sources::list()?;
    let before = read(&paths)?;
    let after = edit(before.clone(), &paths, &release)?;

    for (path, text) in after.iter().filter(|(path, text)| before.get(*path) != Some(text)) {
        fs::write(path, text).map_err(|error| format!("failed to write {path}: {error}"))?;
        println!("updated {path}");
    }
    for workspace in WORKSPACES {
        run(cargo(&format!("update --quiet --workspace --manifest-path {workspace}")))?;
    }

    println!("\nReview the changes, and continue with \"Publishing\" in CONTRIBUTING.md.");
    Ok(ExitCode::SUCCESS)
}

fn read(paths: &[String]) -> Result<Files> {
    let wanted = paths
        .iter()
        .filter(|path| [".md", ".rs", "Cargo.toml"].iter().any(|end| path.ends_with(end)));
    wanted.map(|path| Ok((path.clone(), sources::read(path)?))).collect()
}

/// Returns the prepared files. `paths` lists every file of the repository.
fn edit(mut files: Files, paths: &[String], release: &Release) -> Result<Files> {
    let crates = manifest::published()?;
    manifests::edit(&mut files, &crates, release)?;
    pages::edit(&mut files, &crates, paths, release)?;

    let libraries = manifest::libraries()?;
    let items = reference::items(&files, &libraries);
    api_links::edit(&mut files, &items, &release.version)?;
    guarantee_links::edit(&mut files, &libraries, &items, release)?;
    Ok(files)
}

fn file<'a>(files: &'a mut Files, path: &str) -> Result<&'a mut String> {
    files.get_mut(path).ok_or_else(|| format!("{path} is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(version: &str, name: &str) -> Release {
        let repository = format!("https://example.invalid/{name}");
        Release::parse(version, &repository, &format!("{name}@example.invalid"), "0.0.0").unwrap()
    }

    /// Prepares this checkout's files for each release in turn, without writing them.
    fn prepared(releases: &[Release]) -> Files {
        crate::enter_root().unwrap();
        let paths = sources::list().unwrap();
        let mut files = read(&paths).unwrap();
        for release in releases {
            files.insert("CHANGELOG.md".to_owned(), "## Next (unreleased)\n".to_owned());
            files = edit(files, &paths, release).unwrap();
        }
        files
    }

    #[test]
    fn no_page_still_says_that_the_crates_are_unpublished() {
        let files = prepared(&[release("9.8.7", "one")]);
        for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".md")) {
            let text = text.replace('\n', " ");
            for words in ["path/to/clone", "crates.io yet", "no security contact", "--git"] {
                assert!(!text.contains(words), "{path} says `{words}`");
            }
        }
        assert!(files["README.md"].contains("\ncargo add leasehold --features redis\n"));
        assert!(files["lockctl/README.md"].contains("\ncargo install --locked lockctl\n"));
        assert!(files["SECURITY.md"].contains("<one@example.invalid>"));
    }

    #[test]
    fn published_pages_link_every_page_of_the_manual_that_they_name() {
        let files = prepared(&[release("9.8.7", "one")]);
        for name in manifest::published().unwrap() {
            let readme = &files[&format!("{name}/README.md")];
            assert_eq!(
                readme.matches("`docs/").count(),
                readme.matches("[`docs/").count(),
                "{name}"
            );
        }
        let link = "(https://example.invalid/one/blob/v9.8.7/docs/stores/redis.md)";
        assert!(files["lock-redis/README.md"].contains(link));
    }

    #[test]
    fn the_manual_and_the_api_reference_link_to_each_other() {
        let files = prepared(&[release("9.8.7", "one")]);
        let api = "](https://docs.rs/leasehold/9.8.7/leasehold/struct.Acquire.html";
        assert!(files.iter().any(|(path, text)| path.starts_with("docs/") && text.contains(api)));
        let guarantee = "/// [G4]: https://example.invalid/one/blob/v9.8.7/docs/guarantees.md#g4-";
        assert!(files["lock-core/src/client/guard.rs"].contains(guarantee));
    }

    #[test]
    fn manifests_get_the_version_the_repository_and_the_profile() {
        let files = prepared(&[release("9.8.7", "one")]);
        let root = &files["Cargo.toml"];
        assert!(
            root.contains("\nversion = \"9.8.7\"\nrepository = \"https://example.invalid/one\"\n")
        );
        assert!(root.contains("lock-core = { path = \"lock-core\", version = \"=9.8.7\" }"));
        assert!(root.contains("lock-etcd = { path = \"lock-etcd\", version = \"9.8.7\" }"));
        assert!(files["examples/backend/Cargo.toml"].contains("\nlock-core = \"9.8\"\n"));
        assert!(files["examples/backend/Cargo.toml"].contains("\nlockctl = { version = \"9.8\","));
        assert!(files["lock-redis/Cargo.toml"].contains("\nrepository.workspace = true\n"));
        assert!(files["lockctl/Cargo.toml"].contains("\n[profile.release]\nopt-level = \"s\"\n"));
    }

    #[test]
    fn a_second_run_leaves_nothing_of_the_first() {
        let twice = prepared(&[release("9.8.7", "one"), release("9.9.0", "two")]);
        for (path, text) in prepared(&[release("9.9.0", "two")]) {
            assert_eq!(twice[&path], text, "{path}");
        }
    }
}
