//! Checks the links in Markdown files, and that the manual's examples are compiled.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use percent_encoding::percent_decode_str;
use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};

use crate::{
    manifest,
    run::{Result, command, output, try_all},
    sources,
};

/// The crate root that includes the manual's pages as doctests.
const MANUAL: &str = "docs/lib.rs";

/// Lists broken links, links that would be dead in rustdoc, and pages with uncompiled examples.
pub(super) fn check() -> Result<Vec<String>> {
    let listing = sources::list()?;
    let paths = listing.iter().map(String::as_str).collect();
    let pages = read_pages(Path::new("."), &paths)?;
    let mut problems = broken_links(&pages, &paths);
    problems.extend(dead_in_rustdoc(&pages, &manifest::libraries()?));
    problems.extend(uncompiled(&pages, &fs::read_to_string(MANUAL).unwrap_or_default()));
    Ok(problems)
}

/// Fails if a page of an unpacked package has a relative link that leads nowhere in that package.
pub(crate) fn check_package(directory: &Path) -> Result {
    let mut find = command("find . -type f");
    find.current_dir(directory);
    let listing = output(find)?;
    let paths = listing.lines().map(|path| path.trim_start_matches("./")).collect();

    let problems = broken_links(&read_pages(directory, &paths)?, &paths);
    try_all(problems, |problem| Err(format!("{}/{problem}", directory.display())))
}

/// Lists the anchors that a Markdown page has on GitHub.
pub(crate) fn anchors(page: &str) -> BTreeSet<String> {
    Page::parse(page).anchors
}

/// Parses the Markdown files among `paths`, which are relative to `root`.
fn read_pages<'a>(root: &Path, paths: &BTreeSet<&'a str>) -> Result<BTreeMap<&'a str, Page>> {
    let pages = paths.iter().filter(|path| path.ends_with(".md"));
    pages.map(|&path| Ok((path, Page::parse(&sources::read(root.join(path))?)))).collect()
}

/// What the checks need to know about a Markdown file.
#[derive(Default)]
struct Page {
    /// The line and destination of each relative link or image.
    links: Vec<(usize, String)>,
    anchors: BTreeSet<String>,
    has_rust: bool,
}

impl Page {
    fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut heading = String::new();
        let options = Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES;
        for (event, range) in Parser::new_ext(text, options).into_offset_iter() {
            let line = || text[..range.start].matches('\n').count() + 1;
            match event {
                Event::Start(Tag::Link { link_type: LinkType::Email, .. }) => {}
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push((line(), dest_url.into_string()));
                }
                Event::Html(html) | Event::InlineHtml(html) => {
                    let urls = attributes(&html, "href").chain(attributes(&html, "src"));
                    page.links.extend(urls.map(|url| (line(), url)));
                    page.anchors.extend(attributes(&html, "id").chain(attributes(&html, "name")));
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) | Event::Code(text) => heading += &text,
                Event::End(TagEnd::Heading(_)) => page.add_heading(&heading),
                Event::Start(Tag::CodeBlock(kind)) => page.has_rust |= is_rust(&kind),
                _ => {}
            }
        }
        page.links.retain(|(_, url)| is_relative(url));
        page
    }

    /// Adds the anchor that GitHub generates for a heading. Duplicates get `-1`, `-2` and so on.
    fn add_heading(&mut self, heading: &str) {
        let mut slug = heading.to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let mut anchor = slug.clone();
        let mut duplicates = 0;
        while !self.anchors.insert(anchor) {
            duplicates += 1;
            anchor = format!("{slug}-{duplicates}");
        }
    }
}

/// Lists the double-quoted values of an attribute in an HTML fragment.
fn attributes(html: &str, name: &str) -> impl Iterator<Item = String> {
    let starts: Vec<_> = html.split(&format!(" {name}=\"")).skip(1).collect();
    starts.into_iter().filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()))
}

/// Returns whether rustdoc treats a code block as Rust, which includes blocks without a language.
fn is_rust(kind: &CodeBlockKind<'_>) -> bool {
    let CodeBlockKind::Fenced(info) = kind else { return true };
    let first = info.split([',', ' ']).next().unwrap_or_default();
    matches!(first, "" | "rust" | "no_run" | "should_panic" | "compile_fail" | "ignore")
}

fn is_relative(url: &str) -> bool {
    let has_scheme = url.split(['/', '#']).next().is_some_and(|start| start.contains(':'));
    !has_scheme && !url.starts_with("//")
}

fn broken_links(pages: &BTreeMap<&str, Page>, paths: &BTreeSet<&str>) -> Vec<String> {
    let mut problems = Vec::new();
    for (&file, page) in pages {
        for (line, url) in &page.links {
            let (path, anchor) = url.split_once('#').unwrap_or((url, ""));
            let [path, anchor] =
                [path, anchor].map(|part| percent_decode_str(part).decode_utf8_lossy());
            let target =
                if path.is_empty() { file.to_owned() } else { sources::resolve(file, &path) };
            if !paths.iter().any(|path| Path::new(path).starts_with(&target)) {
                problems.push(format!("{file}:{line}: broken link `{url}`: no such file {target}"));
            } else if let Some(linked) = pages.get(target.as_str())
                && !anchor.is_empty()
                && !linked.anchors.contains(&*anchor)
            {
                problems.push(format!("{file}:{line}: broken link `{url}`: no such heading"));
            }
        }
    }
    problems
}

/// Lists the links to files in the READMEs of `libraries`, which double as rustdoc front pages.
fn dead_in_rustdoc(pages: &BTreeMap<&str, Page>, libraries: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in libraries.iter().map(|library| format!("{library}/README.md")) {
        let links = pages.get(file.as_str()).into_iter().flat_map(|page| &page.links);
        problems.extend(links.filter(|(_, url)| !url.starts_with('#')).map(|(line, url)| {
            format!("{file}:{line}: link `{url}` is dead in rustdoc; name the file in code style")
        }));
    }
    problems
}

/// Lists the pages under `docs/` that have Rust code, but that no string literal in `manual`, the
/// source of [`MANUAL`], refers to.
fn uncompiled(pages: &BTreeMap<&str, Page>, manual: &str) -> Vec<String> {
    let code = manual.lines().filter(|line| !line.trim_start().starts_with("//"));
    let literals = code.flat_map(|line| line.split('"').skip(1).step_by(2));
    let included: BTreeSet<_> = literals.map(|path| sources::resolve(MANUAL, path)).collect();
    pages
        .iter()
        .filter(|(file, page)| file.starts_with("docs/") && page.has_rust)
        .filter(|(file, _)| !included.contains(**file))
        .map(|(file, _)| format!("{file}: has Rust or untagged code, so {MANUAL} must include it"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<'a>(files: &[(&'a str, &str)]) -> BTreeMap<&'a str, Page> {
        files.iter().map(|&(file, text)| (file, Page::parse(text))).collect()
    }

    /// Checks the links in `docs/a.md`, given its text.
    fn broken(text: &str) -> Vec<String> {
        let other = "# The `run_once` API: what's new?\n## Cost\n## Cost\n<a id=\"e1\"></a>";
        let pages = parse(&[("docs/a.md", text), ("README.md", other)]);
        broken_links(&pages, &["docs/a.md", "README.md", "src/my lib.rs"].into())
    }

    #[test]
    fn accepts_links_to_files_directories_and_anchors() {
        for url in [
            "../README.md#the-run_once-api-whats-new",
            "../README.md#cost-1",
            "/README.md#e1",
            "#top",
            "../src/",
            "../src/my%20lib.rs#L3",
            "https://example.com/missing.md",
        ] {
            assert_eq!(broken(&format!("# Top\n[text]({url})")), [""; 0]);
        }
    }

    #[test]
    fn reports_missing_files_and_anchors_with_their_location() {
        assert_eq!(
            broken("[a](README.md)\n\n[b](../README.md#cost-2)"),
            [
                "docs/a.md:1: broken link `README.md`: no such file docs/README.md",
                "docs/a.md:3: broken link `../README.md#cost-2`: no such heading",
            ]
        );
        for text in [
            "[a](#cost)",
            "[a](../sr)",
            "[a](../../README.md)",
            "![a](a.svg)",
            "<img src=\"a.svg\">",
            "[a]\n\n[a]: b.md",
            "| x |\n|---|\n| [a](b.md) |",
        ] {
            assert_eq!(broken(text).len(), 1, "{text}");
        }
    }

    #[test]
    fn ignores_code_and_email_addresses() {
        assert_eq!(broken("`[a](b.md)` <a@example.com>\n\n```text\n[a](b.md)\n```"), [""; 0]);
    }

    #[test]
    fn library_readmes_must_not_link_to_files() {
        let text = "[a](#usage) [b](https://example.com)\n[c](../docs/c.md)";
        let pages = parse(&[("library/README.md", text), ("binary/README.md", text)]);
        let problems = dead_in_rustdoc(&pages, &["library".to_owned()]);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].starts_with("library/README.md:2: link `../docs/c.md`"));
    }

    #[test]
    fn manual_pages_with_rust_code_must_be_included() {
        let rust = "```rust,no_run\nfn main() {}\n```";
        let pages = parse(&[
            ("README.md", rust),
            ("docs/forgotten.md", rust),
            ("docs/shell.md", "```sh\nls\n```"),
            ("docs/stores/included.md", rust),
            ("docs/untagged.md", "```\nls\n```"),
        ]);
        let manual = "#[doc = include_str!(\"stores/included.md\")]\n// \"forgotten.md\"";
        let problems = uncompiled(&pages, manual);
        let files: Vec<_> = problems.iter().filter_map(|text| text.split(':').next()).collect();
        assert_eq!(files, ["docs/forgotten.md", "docs/untagged.md"]);
    }
}
