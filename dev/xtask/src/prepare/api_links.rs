//! Turns the manual's links to source files into links to the API reference on docs.rs.

use std::collections::BTreeMap;

use pulldown_cmark::{Event, LinkType, Options, Parser, Tag};

use super::{
    Files,
    reference::{FACADE, Item},
};
use crate::{
    run::{Result, try_all},
    sources,
};

/// Edits the README and the manual. Fails with a list of the links that have no target.
pub(super) fn edit(files: &mut Files, items: &[Item], version: &str) -> Result {
    let is_manual = |path: &str| path == "README.md" || path.starts_with("docs/");
    let pages = files.iter_mut().filter(|(path, _)| is_manual(path) && path.ends_with(".md"));
    try_all(pages, |(path, page)| link(path, page, items, version))
}

fn link(path: &str, page: &mut String, items: &[Item], version: &str) -> Result {
    let mut edits = BTreeMap::new();
    try_all(links(page), |Link { url, text, start }| {
        let target = target(path, &url, &text, items).map_err(|problem| {
            let line = page[..start].matches('\n').count() + 1;
            format!("{path}:{line}: cannot link `{url}` to the API reference: {problem}")
        })?;
        if let Some(target) = target {
            let new = format!("https://docs.rs/{FACADE}/{version}/{target}");
            edits.insert(start, (url.len(), new));
        }
        Ok(())
    })?;

    for (start, (length, url)) in edits.into_iter().rev() {
        page.replace_range(start..start + length, &url);
    }
    Ok(())
}

struct Link {
    url: String,
    /// The source of its text, with any backticks.
    text: String,
    /// Where the URL is in the page.
    start: usize,
}

fn links(page: &str) -> Vec<Link> {
    let mut events = Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter();
    let mut links = Vec::new();
    while let Some((event, range)) = events.next() {
        let Event::Start(Tag::Link { link_type, dest_url, id, .. }) = event else { continue };
        let text = page[range.clone()].split(']').next().unwrap_or_default();
        let with_url = match events.reference_definitions().get(&id) {
            Some(definition) if link_type != LinkType::Inline => definition.span.clone(),
            _ => range,
        };
        if let Some(offset) = page[with_url.clone()].rfind(&*dest_url) {
            let text = text.trim_start_matches('[').to_owned();
            links.push(Link { url: dest_url.into_string(), text, start: with_url.start + offset });
        }
    }
    links
}

/// Returns the page of the reference for a link in the page `from`, or `None` to leave it as it is.
fn target(from: &str, url: &str, text: &str, items: &[Item]) -> Result<Option<String>> {
    if let Some(page) = published_page(url) {
        // An anchor without a dot is a heading.
        let item = page.split_once('#').filter(|(_, anchor)| !anchor.contains('.'));
        let item = item.map_or(page, |(item, _)| item);
        return match items.iter().any(|known| known.page == item) {
            true => Ok(Some(page.to_owned())),
            false => Err("that item no longer exists; link to the file that replaces it".into()),
        };
    }
    if !url.ends_with(".rs") || url.contains(':') || text.trim_end_matches('`').ends_with(".rs") {
        return Ok(None);
    }

    let file = sources::resolve(from, url);
    let in_file = || items.iter().filter(|item| item.file == file);
    let found = match named_in(text) {
        Some(name) => find(name, &file, items),
        None => in_file().filter(|item| !item.is_member()).min_by_key(|item| item.line),
    };
    match found {
        Some(item) => Ok(Some(item.page.clone())),
        None if in_file().next().is_none() => Ok(None),
        None => Err(format!(
            "\"{text}\" names none of its public items; name one in code style, or name the file \
             to link to its source"
        )),
    }
}

/// Returns the page in a URL that an earlier run has written.
fn published_page(url: &str) -> Option<&str> {
    let (version, page) =
        url.strip_prefix(&format!("https://docs.rs/{FACADE}/"))?.split_once('/')?;
    version.starts_with(|c: char| c.is_ascii_digit()).then_some(page)
}

/// Returns the Rust path that a link's text has in code style, without any arguments.
fn named_in(text: &str) -> Option<&str> {
    let name = text.split('`').nth(1)?.split(['(', '<', '!']).next()?;
    name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | ':')).then_some(name)
}

/// Finds the item with this name in `file`, or else in the same crate.
fn find<'a>(name: &str, file: &str, items: &'a [Item]) -> Option<&'a Item> {
    let (library, _) = file.split_once("/src/")?;
    let prefix = format!("{}::", library.replace('-', "_"));
    let ending = format!("::{}", name.trim_start_matches(&prefix));
    let named = || items.iter().filter(|item| format!("::{}", item.path).ends_with(&ending));

    // A lone lower-case word may be a private module, which only shares its name with a method.
    let is_specific = name.contains("::") || name.starts_with(char::is_uppercase);
    let is_nearby = |item: &&Item| {
        let is_whole = name.contains("::") || !item.is_member();
        is_specific && is_whole && item.file.starts_with(&format!("{library}/"))
    };
    named().find(|item| item.file == file).or_else(|| named().find(is_nearby))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prepare::reference::tests::workspace;

    const API: &str = "https://docs.rs/leasehold/1.2.3/leasehold";

    fn linked(page: &str) -> Result<String> {
        let mut page = page.to_owned();
        link("docs/a.md", &mut page, &workspace().1, "1.2.3").map(|()| page)
    }

    #[test]
    fn links_to_the_item_that_the_text_names_or_else_to_the_first() {
        for (text, file, page) in [
            ("`Mode`", "lock-core/src/client/lease.rs", "enum.Mode.html"),
            ("a lease", "lock-core/src/client/lease.rs", "struct.Lease.html"),
            ("see `value`", "lock-core/src/client/values.rs", "struct.Lease.html#method.value"),
            ("`Lease::value`", "lock-core/src/client/lease.rs", "struct.Lease.html#method.value"),
            ("`Lock`", "lock-core/src/backend/lock.rs", "trait.Lock.html"),
            ("`backend::Lock`", "lock-core/src/backend/mod.rs", "backend/trait.Lock.html"),
            ("`lock_core::backend`", "lock-core/src/backend/mod.rs", "backend/index.html"),
            ("the traits", "lock-core/src/backend/mod.rs", "backend/index.html"),
            ("`Job::new(a)`", "lock-recipes/src/job.rs", "recipes/struct.Job.html#method.new"),
        ] {
            let expected = format!("[{text}]({API}/{page})");
            assert_eq!(linked(&format!("[{text}](../{file})")), Ok(expected));
        }
    }

    #[test]
    fn edits_the_definition_of_a_reference_link() {
        let page = "[`Lease`], [`Lease`]\n\n[`Lease`]: ../lock-core/src/client/lease.rs\n";
        let expected = format!("[`Lease`], [`Lease`]\n\n[`Lease`]: {API}/struct.Lease.html\n");
        assert_eq!(linked(page), Ok(expected));
    }

    #[test]
    fn keeps_links_that_mean_the_source() {
        for page in [
            "[`Lease`](../examples/lease.rs)",
            "[`Hold`](../lock-core/src/client/hold.rs)",
            "[`value`](../lock-core/src/client/hold.rs)",
            "[`Secret`](../lock-core/src/hidden.rs)",
            "[`lease.rs`](../lock-core/src/client/lease.rs)",
            "[`Lease`](../lock-core/src/client/lease.rs#L1)",
            "`[a](../lock-core/src/client/lease.rs)`",
            "[a](https://docs.rs/leasehold/latest/leasehold/) <https://docs.rs>",
        ] {
            assert_eq!(linked(page).as_deref(), Ok(page));
        }
    }

    #[test]
    fn moves_the_links_of_an_earlier_release_to_this_one() {
        for page in ["struct.Lease.html#method.value", "index.html#a-heading"] {
            let old = format!("[a](https://docs.rs/leasehold/0.1.0/leasehold/{page})");
            assert_eq!(linked(&old), Ok(format!("[a]({API}/{page})")));
        }
    }

    #[test]
    fn reports_every_link_without_a_target() {
        let page = format!(
            "[`Lease::private`](../lock-core/src/client/values.rs)\n\
             [values](../lock-core/src/client/values.rs)\n\
             [a]({API}/struct.Lease.html#method.gone)\n[a]({API}/struct.Gone.html#examples)"
        );
        let error = linked(&page).unwrap_err();
        for line in 1..=4 {
            assert!(error.contains(&format!("docs/a.md:{line}: cannot link")), "{error}");
        }
    }
}
