//! Lists the items of the facade's API reference, with their pages.
//!
//! This reads the sources as rustfmt lays them out, because rustdoc would have to compile every
//! store. It does not see items that a macro generates.

use super::Files;
use crate::api::exports;

pub(super) const FACADE: &str = "leasehold";

/// The crate whose items are at the root of the facade.
const CORE: &str = "lock-core";

/// How each kind of item is declared, and how the name of its page starts.
const KINDS: [(&str, &str); 9] = [
    ("pub struct ", "struct"),
    ("pub enum ", "enum"),
    ("pub trait ", "trait"),
    ("pub type ", "type"),
    ("pub fn ", "fn"),
    ("pub async fn ", "fn"),
    ("pub const fn ", "fn"),
    ("pub const ", "constant"),
    ("macro_rules! ", "macro"),
];

/// A public module, a module's item, or a method or variant.
#[derive(Debug)]
pub(super) struct Item {
    /// Such as `leasehold::Lease::spawn`.
    pub(super) path: String,
    /// Such as `leasehold/struct.Lease.html#method.spawn`.
    pub(super) page: String,
    /// The file that defines it.
    pub(super) file: String,
    /// The position of the definition in that file, which is 0 for a module.
    pub(super) line: usize,
}

impl Item {
    pub(super) fn is_module(&self) -> bool {
        self.line == 0
    }

    pub(super) fn is_member(&self) -> bool {
        self.page.contains('#')
    }
}

/// Lists the items that the facade has from `libraries`, once for each path, shortest first.
pub(super) fn items(files: &Files, libraries: &[String]) -> Vec<Item> {
    let facade = files.get(&format!("{FACADE}/src/lib.rs")).map(|root| exports::of(root));
    let mut items = Vec::new();
    for name in libraries {
        let mut modules = facade.iter().flatten();
        let path = match modules.find(|module| module.path == name.replace('-', "_")) {
            Some(module) => format!("{FACADE}::{}", module.name),
            None if name == FACADE || name == CORE => FACADE.to_owned(),
            None => continue,
        };
        let library = Library::read(files, name);
        library.add_module(&library.root, &path, &mut items);
    }
    items.sort_by_key(|item| item.path.matches("::").count());
    items
}

struct Library<'a> {
    files: &'a Files,
    /// The directory of the sources.
    root: String,
    definitions: Vec<Definition<'a>>,
}

struct Definition<'a> {
    file: &'a str,
    line: usize,
    name: &'a str,
    /// What rustdoc calls it in a URL, such as `struct` or `method`.
    kind: &'static str,
    /// The type or trait of which it is a member.
    owner: Option<&'a str>,
}

impl<'a> Library<'a> {
    fn read(files: &'a Files, name: &str) -> Self {
        let root = format!("{name}/src");
        let sources = files.iter().filter(|(file, _)| is_in(file, &root) && file.ends_with(".rs"));
        let definitions = sources.flat_map(|(file, text)| definitions(file, text)).collect();
        Self { files, root, definitions }
    }

    /// Adds the module whose sources are at `directory`, if there is one, and everything in it.
    fn add_module(&self, directory: &str, path: &str, items: &mut Vec<Item>) {
        let mut names = ["/lib.rs", "/mod.rs", ".rs"].iter().map(|end| format!("{directory}{end}"));
        let Some((file, text)) = names.find_map(|name| self.files.get_key_value(&name)) else {
            return;
        };
        let page = format!("{}/index.html", path.replace("::", "/"));
        items.push(Item { path: path.to_owned(), page, file: file.clone(), line: 0 });

        let top_level = || self.definitions.iter().filter(|one| one.owner.is_none());
        for definition in top_level() {
            // An exported macro is at the root of its crate, wherever it is defined.
            let is_here = match definition.kind {
                "macro" => directory == self.root,
                _ => definition.file == file,
            };
            if is_here {
                self.add_item(definition, path, definition.name, items);
            }
        }

        for export in exports::of(text) {
            let Some((source, name)) = export.path.rsplit_once("::") else {
                let inner = format!("{path}::{}", export.name);
                self.add_module(&format!("{directory}/{}", export.path), &inner, items);
                continue;
            };
            let source = match source.strip_prefix("crate::") {
                Some(source) => format!("{}/{source}", self.root),
                None => format!("{directory}/{}", source.trim_start_matches("self::")),
            };
            let source = source.replace("::", "/");
            if let Some(found) =
                top_level().find(|one| one.name == name && is_in(one.file, &source))
            {
                self.add_item(found, path, &export.name, items);
            }
        }
    }

    /// Adds an item that `module` exports as `name`, and its members.
    fn add_item(&self, item: &Definition<'_>, module: &str, name: &str, items: &mut Vec<Item>) {
        let path = format!("{module}::{name}");
        let page = format!("{}/{}.{name}.html", module.replace("::", "/"), item.kind);

        // A file that defines another type of the same name means that one.
        let namesakes =
            self.definitions.iter().filter(|one| one.owner.is_none() && one.name == item.name);
        let others: Vec<_> =
            namesakes.map(|one| one.file).filter(|file| *file != item.file).collect();
        let members = self.definitions.iter().filter(|one| one.owner == Some(item.name));
        for member in members.filter(|one| !others.contains(&one.file)) {
            items.push(Item {
                path: format!("{path}::{}", member.name),
                page: format!("{page}#{}.{}", member.kind, member.name),
                file: member.file.to_owned(),
                line: member.line,
            });
        }
        items.push(Item { path, page, file: item.file.to_owned(), line: item.line });
    }
}

/// Returns whether a file belongs to the module at `directory`, or to one inside it.
fn is_in(file: &str, directory: &str) -> bool {
    file.strip_prefix(directory).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
}

/// Lists what a file defines as public, except for what is `#[doc(hidden)]`.
fn definitions<'a>(file: &'a str, text: &'a str) -> Vec<Definition<'a>> {
    let lines: Vec<_> = text.lines().collect();
    let mut found = Vec::new();
    let mut block = "";
    for (index, line) in lines.iter().enumerate() {
        let above = lines[..index].iter().rev().map(|line| line.trim_start());
        let mut attributes = above.take_while(|line| line.starts_with(['#', '/']));
        let mut add = |kind, rest, owner| {
            let is_hidden = attributes.clone().any(|line| line == "#[doc(hidden)]");
            if !is_hidden && (kind != "macro" || attributes.any(|line| line == "#[macro_export]")) {
                found.push(Definition {
                    file,
                    line: index + 1,
                    name: first_name(rest),
                    kind,
                    owner,
                });
            }
        };

        if let Some(inner) = line.strip_prefix("    ") {
            if let Some((kind, rest, owner)) = member(block, inner, &lines[index..]) {
                add(kind, rest, Some(owner));
            }
        } else if line.starts_with(char::is_lowercase) && *line != "where" {
            block = line;
            if let Some((kind, rest)) = declaration(line) {
                add(kind, rest, None);
            }
        }
    }
    found
}

/// Returns the kind of a public declaration, and the text from its name on.
fn declaration(line: &str) -> Option<(&'static str, &str)> {
    KINDS.iter().find_map(|(start, kind)| Some((*kind, line.strip_prefix(start)?)))
}

/// Recognizes a public member in a `line` of the item that starts with `block`. Returns its kind,
/// the text from its name on, and its owner. `onwards` has that line and the following ones.
fn member<'a>(
    block: &'a str,
    line: &'a str,
    onwards: &[&str],
) -> Option<(&'static str, &'a str, &'a str)> {
    match declaration(block) {
        Some(("enum", owner)) => {
            line.starts_with(char::is_uppercase).then(|| ("variant", line, first_name(owner)))
        }
        Some(("trait", owner)) => {
            let rest = line.trim_start_matches("async ").strip_prefix("fn ")?;
            let end = onwards.iter().find(|line| line.ends_with([';', '{', '}']))?;
            Some((if end.ends_with(';') { "tymethod" } else { "method" }, rest, first_name(owner)))
        }
        _ => {
            let header = block.strip_prefix("impl")?;
            let owner = header.split_once("> ").filter(|_| header.starts_with('<'));
            let owner = first_name(owner.map_or(header.trim_start(), |(_, owner)| owner));
            let (kind, rest) = declaration(line)?;
            Some((if kind == "fn" { "method" } else { "associatedconstant" }, rest, owner))
        }
    }
}

fn first_name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the files of a small workspace, and its items.
    pub(in crate::prepare) fn workspace() -> (Files, Vec<Item>) {
        let files = [
            ("leasehold/src/lib.rs", "pub use lock_recipes as recipes;\n"),
            (
                "lock-core/src/lib.rs",
                "#[doc(hidden)]\npub mod hidden;\npub mod backend;\nmod client;\n\
                 pub use backend::Lock;\npub use client::{Lease, Mode};\n",
            ),
            ("lock-core/src/hidden.rs", "pub struct Secret;\npub enum Mode {\n    Other,\n}\n"),
            ("lock-core/src/backend/mod.rs", "mod lock;\npub use self::lock::Lock;\n"),
            (
                "lock-core/src/backend/lock.rs",
                "pub trait Lock {\n    async fn renew(\n        &self,\n    );\n    \
                 fn id(&self) {\n        todo();\n    }\n}\n",
            ),
            ("lock-core/src/client/hold.rs", "pub(crate) struct Hold;\nmacro_rules! log {}\n"),
            (
                "lock-core/src/client/lease.rs",
                "pub struct Lease;\npub enum Mode {\n    Shared,\n}\n",
            ),
            (
                "lock-core/src/client/values.rs",
                "impl Lease {\n    pub async fn value() {}\n    fn private() {}\n    \
                 #[doc(hidden)]\n    pub fn hidden() {}\n}\n",
            ),
            ("lock-recipes/src/lib.rs", "mod job;\npub use job::Job;\n"),
            (
                "lock-recipes/src/job.rs",
                "pub struct Job<T>(T);\nimpl<T: Send> Job<T> {\n    pub const fn new() {}\n}\n\
                 #[macro_export]\nmacro_rules! job {}\n",
            ),
            ("lock-cloud/src/lib.rs", "pub struct Http;\n"),
        ];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
        let libraries = [FACADE, CORE, "lock-recipes", "lock-cloud"].map(str::to_owned);
        let items = items(&files, &libraries);
        (files, items)
    }

    #[test]
    fn lists_the_pages_that_rustdoc_writes_for_the_facade() {
        let (_, items) = workspace();
        let mut pages: Vec<_> = items.iter().map(|item| &item.page[FACADE.len() + 1..]).collect();
        pages.sort_unstable();
        pages.dedup();
        let expected = [
            "backend/index.html",
            "backend/trait.Lock.html",
            "backend/trait.Lock.html#method.id",
            "backend/trait.Lock.html#tymethod.renew",
            "enum.Mode.html",
            "enum.Mode.html#variant.Shared",
            "index.html",
            "recipes/index.html",
            "recipes/macro.job.html",
            "recipes/struct.Job.html",
            "recipes/struct.Job.html#method.new",
            "struct.Lease.html",
            "struct.Lease.html#method.value",
            "trait.Lock.html",
            "trait.Lock.html#method.id",
            "trait.Lock.html#tymethod.renew",
        ];
        assert_eq!(pages, expected);
    }
}
