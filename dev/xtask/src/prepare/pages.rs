//! Writes a release into the Markdown pages.

use pulldown_cmark::{Event, Options, Parser, Tag};

use super::{Files, Release, file};
use crate::run::Result;

/// The sentences that hold only until the first publication, each with its page and replacement.
const UNTIL_PUBLISHED: [(&str, &str, &str); 5] = [
    (
        "README.md",
        "leasehold is not on crates.io yet, so add it from a clone. It needs",
        "leasehold needs",
    ),
    ("README.md", "   # or --git <repository URL>", ""),
    ("README.md", "In the clone itself:", "In a clone of this repository:"),
    (
        "README.md",
        "Run `cargo doc -p leasehold --all-features --no-deps --open` in the clone for the API \
         reference.",
        "The API reference is on [docs.rs](https://docs.rs/leasehold).",
    ),
    (
        "docs/writing-a-backend.md",
        "The crates are not on crates.io yet, so add them from a clone:",
        "Create a crate, and add the dependencies:",
    ),
];

/// The heading in `SECURITY.md` whose first paragraph names the contact.
const REPORTING: &str = "## Reporting a vulnerability\n\n";

/// How the heading of the changelog's newest section ends until that version is published.
const UNRELEASED: &str = " (unreleased)";

/// Edits the pages in `files`. `paths` lists every file of the repository.
pub(super) fn edit(
    files: &mut Files,
    crates: &[String],
    paths: &[String],
    release: &Release,
) -> Result {
    name_the_version(file(files, "CHANGELOG.md")?, &release.version)?;
    name_the_contact(file(files, "SECURITY.md")?, &release.contact)?;
    for (path, old, new) in UNTIL_PUBLISHED {
        let page = file(files, path)?;
        *page = page.replace(old, new);
    }

    for (path, page) in files.iter_mut().filter(|(path, _)| path.ends_with(".md")) {
        for name in crates {
            let from_a_clone = format!("--path /path/to/clone/{name}");
            *page = page.replace(&format!("{name} {from_a_clone}"), name);
            *page = page.replace(&from_a_clone, name);
        }
        if let Some(name) = crates.iter().find(|name| path.starts_with(&format!("{name}/"))) {
            *page = link_paths(page, |named| url_of(named, name, paths, release));
        }
    }
    Ok(())
}

fn name_the_version(changelog: &mut String, version: &str) -> Result {
    let heading = format!("## {version}");
    let mut sections = changelog.lines().filter(|line| line.starts_with("## "));
    let newest = sections.next();
    if sections.any(|older| older == heading) {
        return Err(format!("CHANGELOG.md lists {version} as released; choose a higher version"));
    }

    match newest {
        Some(newest) if newest == heading || newest.ends_with(UNRELEASED) => {
            *changelog = changelog.replacen(newest, &heading, 1);
            Ok(())
        }
        _ => Err(format!(
            "add a section `{heading}{UNRELEASED}` at the top of CHANGELOG.md or, if an earlier \
             run had the wrong version, undo that run first"
        )),
    }
}

fn name_the_contact(policy: &mut String, contact: &str) -> Result {
    let missing = || format!("SECURITY.md has no section `{}`", REPORTING.trim_end());
    let (before, section) = policy.split_once(REPORTING).ok_or_else(missing)?;
    let (_, after) = section.split_once("\n\n").ok_or_else(missing)?;
    *policy = format!(
        "{before}{REPORTING}Please report vulnerabilities privately to <{contact}>, rather than in \
         a public issue.\n\n{after}"
    );
    Ok(())
}

/// Turns each path that a page names in code style into a link, or updates the link that it has.
fn link_paths(page: &str, url_of: impl Fn(&str) -> Option<String>) -> String {
    let mut linked = String::new();
    let mut copied = 0;
    for (event, range) in Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter() {
        // The code in a link has been copied or replaced along with it.
        if range.start < copied {
            continue;
        }
        let source = &page[range.clone()];
        let code = match &event {
            Event::Code(code) => Some(&**code),
            Event::Start(Tag::Link { .. }) => {
                let parts = source.strip_prefix("[`").and_then(|rest| rest.split_once("`](https:"));
                parts.map(|(code, _)| code)
            }
            _ => continue,
        };

        linked += &page[copied..range.start];
        match code.and_then(|code| Some((code, url_of(code)?))) {
            Some((code, url)) => linked += &format!("[`{code}`]({url})"),
            None => linked += source,
        }
        copied = range.end;
    }
    linked + &page[copied..]
}

/// Returns the URL, at the release's tag, of a path that is named in the crate `name`. That can be
/// a file or a directory of the repository, or a file of the crate.
fn url_of(named: &str, name: &str, paths: &[String], release: &Release) -> Option<String> {
    // A single word is more likely to mean a crate, or a file of the user's.
    if !named.contains('/') && !named.ends_with(".md") {
        return None;
    }

    let Release { repository, version, .. } = release;
    let files = [format!("{name}/{named}"), named.to_owned()];
    if let Some(file) = files.iter().find(|file| paths.contains(file)) {
        return Some(format!("{repository}/blob/v{version}/{file}"));
    }

    let directory = named.trim_end_matches('/');
    let exists = paths.iter().any(|path| path.starts_with(&format!("{directory}/")));
    exists.then(|| format!("{repository}/tree/v{version}/{directory}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_paths_only_outside_code_blocks_and_other_links() {
        let url_of = |code: &str| (code == "a/b").then(|| "https://new".to_owned());
        let kept = "`c/d`, [see `a/b`](https://x), [`a/b`](#here)\n\n```sh\ncat `a/b`\n```\n";
        assert_eq!(link_paths(kept, url_of), kept);
        assert_eq!(
            link_paths("See `a/b` or [`a/b`](https://old).", url_of),
            "See [`a/b`](https://new) or [`a/b`](https://new)."
        );
    }

    #[test]
    fn the_section_of_a_published_version_is_never_renamed() {
        let mut changelog = "# Changelog\n\n## 0.1.1 (unreleased)\n\n## 0.1.0\n".to_owned();
        assert!(name_the_version(&mut changelog, "0.1.0").unwrap_err().contains("released"));
        name_the_version(&mut changelog, "0.2.0").unwrap();
        name_the_version(&mut changelog, "0.2.0").unwrap();
        assert_eq!(changelog, "# Changelog\n\n## 0.2.0\n\n## 0.1.0\n");
        assert!(name_the_version(&mut changelog, "0.2.1").unwrap_err().contains("## 0.2.1"));
    }
}
