//! Turns the citations of guarantees in the API documentation into links to the manual.
//!
//! The links are in reference style, with the URLs at the end of each comment or page, so that the
//! sources stay readable. Comments on private items are left alone for the same reason.

use std::{collections::BTreeSet, ops::Range};

use pulldown_cmark::{Event, Options, Parser, Tag};

use super::{Files, Release, file, reference::Item};
use crate::{
    check::links,
    run::{Result, try_all},
};

const GUARANTEES: &str = "docs/guarantees.md";

/// Edits everything that rustdoc shows of `libraries`. Fails if that cites an unknown guarantee.
pub(super) fn edit(
    files: &mut Files,
    libraries: &[String],
    items: &[Item],
    release: &Release,
) -> Result {
    let guarantees = Guarantees {
        url: format!("{}/blob/v{}/{GUARANTEES}", release.repository, release.version),
        anchors: links::anchors(file(files, GUARANTEES)?),
    };
    try_all(files, |(path, text)| {
        let Some((name, inner)) = path.split_once('/') else { return Ok(()) };
        let is_included = inner == "README.md" || inner.starts_with("src/");
        if !is_included || !libraries.iter().any(|library| library == name) {
            return Ok(());
        }

        let linked = if path.ends_with(".md") {
            guarantees.link(text)
        } else {
            let is_public = items.iter().any(|item| item.is_module() && item.file == *path);
            guarantees.link_comments(text, if is_public { &["///", "//!"] } else { &["///"] })
        };
        *text = linked.map_err(|problem| format!("{path}: {problem}"))?;
        Ok(())
    })
}

/// The published page of guarantees.
struct Guarantees {
    url: String,
    anchors: BTreeSet<String>,
}

impl Guarantees {
    /// Links the public doc comments of a Rust file that start with one of `markers`.
    fn link_comments(&self, source: &str, markers: &[&str]) -> Result<String> {
        let mut linked = String::new();
        let mut lines = source.split_inclusive('\n').peekable();
        let mut block = "";
        while let Some(line) = lines.next() {
            let code = line.trim_start();
            let Some(marker) = markers.iter().find(|marker| code.starts_with(**marker)) else {
                if line.starts_with(char::is_lowercase) && code.trim_end() != "where" {
                    block = line;
                }
                linked += line;
                continue;
            };

            let prefix = &line[..line.len() - code.len() + marker.len()];
            let mut comment = vec![line];
            comment.extend(std::iter::from_fn(|| lines.next_if(|next| next.starts_with(prefix))));
            let item = lines.clone().find(|line| !is_attribute(line, prefix)).unwrap_or_default();
            if *marker == "//!" || is_public(item, block) {
                linked += &self.link_comment(&comment, prefix)?;
            } else {
                linked.extend(comment);
            }
        }
        Ok(linked)
    }

    fn link_comment(&self, lines: &[&str], prefix: &str) -> Result<String> {
        let bare = lines.iter().map(|line| &line[prefix.len()..]);
        let page: String = bare.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
        let linked = self.link(&page)?;
        if linked == page {
            return Ok(lines.concat());
        }
        let restore = |line| format!("{prefix} {line}").trim_end().to_owned() + "\n";
        Ok(linked.lines().map(restore).collect())
    }

    /// Links the citations in Markdown, and replaces the definitions that an earlier run has added.
    fn link(&self, page: &str) -> Result<String> {
        let mut linked = without_definitions(page);
        let mut cited = BTreeSet::new();
        for range in citations(&linked).into_iter().rev() {
            let id = linked[range.clone()].to_owned();
            if !linked[..range.start].ends_with('[') {
                linked.replace_range(range, &format!("[{id}]"));
            }
            cited.insert(id);
        }

        if !cited.is_empty() {
            linked += "\n";
        }
        for id in cited {
            let start = format!("{}-", id.to_lowercase());
            let anchor = self.anchors.iter().find(|anchor| anchor.starts_with(&start));
            let anchor = anchor.ok_or(format!("guarantee {id} has no heading in {GUARANTEES}"))?;
            linked += &format!("[{id}]: {}#{anchor}\n", self.url);
        }
        Ok(linked)
    }
}

/// Returns whether a line is part of the attributes between a comment with `prefix` and its item.
fn is_attribute(line: &str, prefix: &str) -> bool {
    line.get(prefix.len() - "///".len()..)
        .is_some_and(|code| code.starts_with(['#', '/', ' ', ')']))
}

/// Returns whether rustdoc may show the item on this line. `block` starts the last top-level item.
fn is_public(item: &str, block: &str) -> bool {
    let is_inherited = ["pub trait ", "pub enum "].iter().any(|start| block.starts_with(start))
        || block.starts_with("impl") && block.contains(" for ");
    item.trim_start().starts_with("pub ")
        || ["impl", "macro_rules!"].iter().any(|start| item.starts_with(start))
        || item.starts_with(' ') && is_inherited
}

/// Removes the definitions of links to guarantees, and the blank line before them.
fn without_definitions(page: &str) -> String {
    let mut kept = String::new();
    for line in page.split_inclusive('\n') {
        let definition = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
        if !definition.is_some_and(|(id, url)| is_id(id) && url.contains(GUARANTEES)) {
            kept += line;
        } else if kept.ends_with("\n\n") {
            kept.pop();
        }
    }
    kept
}

/// Finds the identifiers in lists like "guarantees E1, E2 and T1", outside code and links.
///
/// Without that word, an identifier such as `S3` may well mean something else. One that is in
/// brackets counts anywhere, because it would otherwise be a broken link.
fn citations(page: &str) -> Vec<Range<usize>> {
    let events = Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter();
    let skipped = events.filter(|(event, _)| {
        matches!(event, Event::Code(_) | Event::Start(Tag::CodeBlock(_) | Tag::Link { .. }))
    });
    let skipped: Vec<_> = skipped.map(|(_, range)| range).collect();

    let mut found = Vec::new();
    let mut is_in_list = false;
    let mut start = 0;
    for piece in page.split_inclusive(|c: char| !c.is_alphanumeric()) {
        let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric());
        if is_id(word) {
            let is_bracketed = page[..start].ends_with('[') && piece.ends_with(']');
            if (is_in_list || is_bracketed) && !skipped.iter().any(|range| range.contains(&start)) {
                found.push(start..start + word.len());
            }
        } else if !matches!(word, "" | "and" | "or" | "to") {
            is_in_list = matches!(word.trim_end_matches('s'), "guarantee" | "Guarantee");
        }
        is_in_list &= !piece.ends_with(['.', ')', '|']);
        start += piece.len();
    }
    found
}

fn is_id(word: &str) -> bool {
    matches!(word.as_bytes(), [b'A'..=b'Z', b'0'..=b'9'] | [b'A'..=b'Z', b'0'..=b'9', b'0'..=b'9'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guarantees(tag: &str) -> Guarantees {
        let anchors = links::anchors("# E1: One holder\n# G1: Validity\n# S3: First loss");
        Guarantees { url: format!("{tag}/{GUARANTEES}"), anchors }
    }

    #[test]
    fn links_every_guarantee_of_a_list_that_spans_lines() {
        let source =
            "    /// Holds (guarantees G1 and\n    /// E1).\n    #[inline]\n    pub fn a() {}\n";
        let expected = "    /// Holds (guarantees [G1] and\n    /// [E1]).\n    ///\n    \
                        /// [E1]: v1/docs/guarantees.md#e1-one-holder\n    \
                        /// [G1]: v1/docs/guarantees.md#g1-validity\n    \
                        #[inline]\n    pub fn a() {}\n";
        assert_eq!(guarantees("v1").link_comments(source, &["///"]).unwrap(), expected);

        let again = guarantees("v2").link_comments(expected, &["///"]).unwrap();
        assert_eq!(again, expected.replace("v1/", "v2/"));
    }

    #[test]
    fn leaves_code_links_and_other_meanings_alone() {
        for page in [
            "Runs on S3, without a guarantee. S3 is slow.\n",
            "`guarantee E1`\n\n```\n// guarantee E1\n```\n",
            "[guarantee E1](https://example.invalid)\n",
        ] {
            assert_eq!(guarantees("v1").link(page).unwrap(), page);
        }
    }

    #[test]
    fn links_only_the_comments_that_rustdoc_shows() {
        let is_linked = |source: &str, markers| {
            let source = source.replace('@', "See guarantee E1.");
            guarantees("v1").link_comments(&source, markers).unwrap() != source
        };
        for source in [
            "/// @\n#[derive(\n    Debug,\n)]\npub struct A;\n",
            "/// @\nimpl Clone for A {}\n",
            "pub trait A {\n    /// @\n    fn b();\n}\n",
            "pub enum A {\n    /// @\n    B,\n}\n",
        ] {
            assert!(is_linked(source, &["///"]), "{source}");
        }
        for source in [
            "//! @\n",
            "// @\npub struct A;\n",
            "pub trait A {}\n/// @\npub(crate) struct B;\n",
            "pub struct A {\n    /// @\n    b: u8,\n}\n",
        ] {
            assert!(!is_linked(source, &["///"]), "{source}");
        }
        assert!(is_linked("//! @\n", &["//!"]));
    }

    #[test]
    fn an_unknown_guarantee_is_an_error() {
        let error = guarantees("v1").link(&format!("See guarantee {}.\n", "E10")).unwrap_err();
        assert!(error.ends_with("E10 has no heading in docs/guarantees.md"), "{error}");
    }
}
