//! Decides whether the local file can be what the user meant, if no store was selected.
//!
//! Another store is never chosen in its place. Versions before 0.2.0 would go on using the local
//! file, and the two would not exclude each other.

use lock_core::__private::listed;

use super::env;
use crate::end::{Failure, Result};

/// The variable that tells a nested `lockctl` whether the enclosing one uses the local file.
pub(crate) const IS_LOCAL: &str = "LOCK_HELD_LOCAL";

/// What a subcommand wants the store for.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// Locking this key.
    Lock(&'a str),
    /// Coordinating several hosts.
    Hosts,
    /// Nothing, because the subcommand does not connect.
    DryRun,
    Other,
}

/// Fails if the local file is probably the wrong place.
pub(super) fn check(purpose: Purpose<'_>) -> Result<()> {
    let names = env::configured_names();
    let (cause, remedy) = match purpose {
        Purpose::DryRun => return Ok(()),
        _ if !names.is_empty() => (
            format!("the environment defines providers ({})", listed(&names)),
            "name one with `--provider` or LOCK_DEFAULT".to_owned(),
        ),
        _ if env::has_url("") => (
            "LOCK_URL and LOCK_URL_FILE have no effect".into(),
            "set LOCK_APP_URL or LOCK_APP_URL_FILE instead, with LOCK_DEFAULT=app".into(),
        ),
        _ if is_enclosed_by_another_store() => (
            "the enclosing lockctl's is not inherited".into(),
            "repeat its `--url`, `--provider` or `--config`".into(),
        ),
        Purpose::Hosts => (
            "the local file does not exclude other hosts".into(),
            "pass `--url`, `--provider` or `--config`".into(),
        ),
        Purpose::Lock(key) if key.starts_with('/') => (
            "a path is only a name here, which does not exclude other users".into(),
            "pass `--url sqlite:///path/locks.db` with a file that they share".into(),
        ),
        Purpose::Lock(_) | Purpose::Other => return Ok(()),
    };
    Err(Failure::usage(format!(
        "no store is selected, and {cause}; {remedy}, or pass `--local` for this user's own file"
    )))
}

fn is_enclosed_by_another_store() -> bool {
    std::env::var_os("LOCK_HELD_PROVIDER").is_some_and(|provider| provider != "sqlite")
        || std::env::var_os(IS_LOCAL).is_some_and(|is_local| is_local == "0")
}
