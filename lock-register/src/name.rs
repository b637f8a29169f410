//! The name of the record of a key.

use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

/// The length of a hash at the end of a name, with the sign in front of it.
const HASH: usize = 2 + 32;

/// Returns the name of the record of a key, with at most `longest` bytes.
///
/// Every byte is escaped by itself, so keys with a common beginning have names with a common
/// beginning. The name of a long key is a readable beginning and a hash. `==` stands between them,
/// which no escaped key contains.
pub(crate) fn name(key: &str, longest: usize) -> String {
    let (mut name, cut) = escape(key, longest);
    if name.len() > longest {
        name.truncate(cut);
        name.push_str("==");
        for byte in &Sha256::digest(key)[..16] {
            let _ = write!(name, "{byte:02x}");
        }
    }
    name
}

/// Returns how the names of all keys begin that begin with `prefix`. Names of other keys may begin
/// so, too.
pub(crate) fn beginning(prefix: &str, longest: usize) -> String {
    let (mut name, cut) = escape(prefix, longest);
    name.truncate(cut);
    name
}

/// Escapes a key. Also returns where to cut it, to leave room for a hash.
fn escape(key: &str, longest: usize) -> (String, usize) {
    let (mut name, mut cut) = (String::with_capacity(key.len()), 0);
    for byte in key.bytes() {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => name.push(char::from(byte)),
            _ => {
                let _ = write!(name, "={byte:02x}"); // writing to a string never fails
            }
        }
        if name.len() + HASH <= longest {
            cut = name.len();
        }
    }
    (name, cut)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_readable_and_keep_prefixes() {
        assert_eq!(name("invoice/42", 250), "invoice=2f42");
        assert_eq!(name("Invoice=42 é", 250), "=49nvoice=3d42=20=c3=a9");
        let long = name(&"ab/".repeat(300), 100);
        assert!(
            long.starts_with("ab=2fab=2f") && long.contains("==") && long.len() <= 100,
            "{long}"
        );
    }

    proptest! {
        #[test]
        fn k1_different_keys_have_different_names(keys: HashSet<String>, longest in 34_usize..80) {
            let names: HashSet<_> = keys.iter().map(|key| name(key, longest)).collect();
            prop_assert_eq!(names.len(), keys.len());
            prop_assert!(names.iter().all(|name| name.len() <= longest));
        }

        #[test]
        fn i2_names_begin_as_those_of_their_prefix(
            prefix in ".{0,60}", rest in ".{0,60}", longest in 34_usize..80,
        ) {
            let name = name(&format!("{prefix}{rest}"), longest);
            prop_assert!(name.starts_with(&beginning(&prefix, longest)));
        }
    }
}
