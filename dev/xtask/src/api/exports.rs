//! Lists the modules and re-exports of a crate root, as rustfmt lays it out.

/// A name that a crate root makes public with `pub mod` or `pub use`.
#[derive(Debug, PartialEq)]
pub(crate) struct Export {
    pub(crate) name: String,
    /// The path of the item, as the root spells it.
    pub(crate) path: String,
    /// The feature that the name needs, if any.
    pub(crate) feature: Option<String>,
}

/// Lists the exports of a `lib.rs`, except those that are `#[doc(hidden)]`.
pub(crate) fn of(root: &str) -> Vec<Export> {
    let lines = root.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code: String = lines.flat_map(|line| ["\n", line]).collect();
    let mut exports = Vec::new();
    for statement in code.split(';').filter(|statement| !statement.contains("#[doc(hidden)]")) {
        let parts = statement.split_once("\npub use ").or(statement.split_once("\npub mod "));
        let Some((attributes, tree)) = parts else { continue };
        let feature = attributes.split("#[cfg(feature = \"").nth(1);
        let feature = feature.and_then(|rest| rest.split('"').next());
        let (prefix, items) = tree.trim_end_matches('}').split_once('{').unwrap_or(("", tree));
        for item in items.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let last = item.rsplit("::").next().unwrap_or(item);
            let (path, name) = item.split_once(" as ").unwrap_or((item, last));
            exports.push(Export {
                name: name.to_owned(),
                path: format!("{prefix}{path}"),
                feature: feature.map(str::to_owned),
            });
        }
    }
    exports
}

#[cfg(test)]
mod tests {
    #[test]
    fn lists_modules_groups_and_aliases_with_their_features() {
        let root = "mod a;\npub mod b;\n/// One; two.\npub use a::{\n    C, d::E,\n};\n\
                    #[doc(hidden)]\npub mod f;\n#[cfg(feature = \"g\")]\npub use h as i;\n";
        let exports = super::of(root);
        let found = exports.iter().map(|item| (&*item.name, &*item.path, item.feature.as_deref()));
        let expected =
            [("b", "b", None), ("C", "a::C", None), ("E", "a::d::E", None), ("i", "h", Some("g"))];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
