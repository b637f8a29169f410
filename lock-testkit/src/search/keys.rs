//! Which keys a recipe uses, and which of them an incident's key stands for.

/// Returns whether `key` is `name` itself, or a lock that a recipe of that name takes.
///
/// The layout is under "Stored data" in the README of `lock-recipes`. No marker matches, because
/// expiring one would be a loss of data, after which even a correct service repeats its work.
pub(super) fn stands_for(name: &str, key: &str) -> bool {
    let Some(rest) = below(name, key) else { return key == name };
    let scoped = rest.strip_prefix("for/").and_then(|rest| rest.split_once('/'));
    let unscoped = scoped.map_or(rest, |(_scope, rest)| rest);
    rest == "gate" || unscoped.starts_with("run/")
}

/// Returns whether a key looks like that of a recipe's marker.
pub(super) fn is_marker(key: &str) -> bool {
    key.contains("/done/") || key.ends_with("/pause")
}

/// Returns the name of the recipe that has keys like this one, or else the key itself.
pub(super) fn subject(key: &str) -> &str {
    let ends = ["/for/", "/run/", "/done/"].into_iter().filter_map(|part| key.find(part));
    ends.min().map_or(key, |end| &key[..end])
}

/// Returns what follows `name/` in a key.
pub(super) fn below<'a>(name: &str, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(name)?.strip_prefix('/')
}
