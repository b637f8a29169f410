//! The names of keys in etcd.
//!
//! | key | holds |
//! |---|---|
//! | `<prefix><lock>/<owner>` | one claim, in the layout that `etcdctl lock` uses |
//! | `<prefix>%store/base` | the number that is added to revisions to form fencing tokens |
//! | `<prefix>%store/undone/<lock>/<owner>` | a tombstone |
//! | `<prefix>%store/value/<lock>` | a fenced value |
//!
//! `<lock>` has `%` and `/` percent-encoded, so that no lock lies inside another's range or can be
//! named `%store`. `<owner>` is a hash, so the owner token itself never reaches etcd.

use lock_core::LockKey;
use lock_core::backend::Claim;
use sha2::{Digest as _, Sha256};

use crate::net::txn::Span;

#[derive(Debug)]
pub(crate) struct Keys {
    prefix: String,
}

impl Keys {
    pub(crate) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned() }
    }

    /// Returns the span of all claims on a lock.
    pub(crate) fn line(&self, key: &LockKey) -> Span {
        Span::prefixed(format!("{}{}/", self.prefix, escape(key.as_str())))
    }

    /// Returns the span of all claims on the locks whose names start with `prefix`.
    pub(crate) fn lines(&self, prefix: &str) -> Span {
        Span::prefixed(format!("{}{}", self.prefix, escape(prefix)))
    }

    pub(crate) fn claim(&self, claim: &Claim) -> Span {
        let owner = hex::encode(&Sha256::digest(claim.owner_token().expose())[..16]);
        Span::key(format!("{}{}/{owner}", self.prefix, escape(claim.key().as_str())))
    }

    /// Returns the lock in whose range a key lies.
    pub(crate) fn lock_of(&self, key: &[u8]) -> Option<LockKey> {
        let rest = key.strip_prefix(self.prefix.as_bytes())?;
        let escaped = str::from_utf8(rest.split(|byte| *byte == b'/').next()?).ok()?;
        let name = escaped.replace("%2F", "/").replace("%25", "%");
        let is_canonical = escaped.len() < rest.len() && escape(&name) == escaped;
        LockKey::new(name).ok().filter(|_| is_canonical)
    }

    pub(crate) fn tombstone(&self, claim: &Span) -> Span {
        let (prefix, name) = claim.start.split_at(self.prefix.len());
        Span::key([prefix, b"%store/undone/", name].concat())
    }

    pub(crate) fn value(&self, key: &LockKey) -> Span {
        Span::key(format!("{}%store/value/{}", self.prefix, escape(key.as_str())))
    }

    pub(crate) fn base(&self) -> Span {
        Span::key(format!("{}%store/base", self.prefix))
    }

    /// Returns a key that never exists.
    pub(crate) fn nothing(&self) -> Span {
        Span::key(format!("{}%store/nothing", self.prefix))
    }

    /// Returns the span of all keys other than claims.
    pub(crate) fn internal(&self) -> Span {
        Span::prefixed(format!("{}%store/", self.prefix))
    }
}

fn escape(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Covers K1.
    #[test]
    fn lock_names_round_trip_and_other_keys_have_none() {
        let keys = Keys::new("app/");
        for name in ["a", "a/b", "%2F", "%252F", "/", "%store", "%store/base", "é%"] {
            let claim = Claim::mint(name, Duration::from_secs(1)).unwrap();
            assert_eq!(keys.lock_of(&keys.claim(&claim).start).as_ref(), Some(claim.key()));
        }
        for other in ["app/%store/base", "app/a", "app//a", "app/%2f/a", "other/a/b"] {
            assert_eq!(keys.lock_of(other.as_bytes()), None, "{other}");
        }
    }
}
