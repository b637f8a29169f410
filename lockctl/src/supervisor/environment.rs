//! The command's environment variables.

use std::ffi::{OsStr, OsString};

use leasehold::{Lease, LockClient};

use crate::run_args::CommandArgs;

/// Returns the environment of this process, plus a description of the lock and `extra`.
pub(super) fn build(
    locks: &LockClient,
    lease: &Lease,
    args: &CommandArgs,
    extra: &[(&str, &str)],
) -> Vec<(OsString, OsString)> {
    // `None` removes a value that an enclosing `lockctl` has set.
    let mut changes = vec![
        ("LOCK_HELD_KEY", Some(lease.key().as_str().to_owned())),
        ("LOCK_HELD_OWNER", Some(lease.owner().to_string())),
        ("LOCK_HELD_PROVIDER", Some(locks.info().name().to_owned())),
        ("LOCK_HELD_FENCING_TOKEN", lease.fencing_token().map(|token| token.as_u64().to_string())),
        ("LOCK_HELD_SEAT", lease.seat().map(|seat| seat.to_string())),
    ];
    changes.extend(extra.iter().map(|&(name, value)| (name, Some(value.to_owned()))));

    let mut environment: Vec<_> = std::env::vars_os().collect();
    environment.retain(|(name, _)| {
        !(args.unset_urls && is_store_url(name) || changes.iter().any(|change| name == change.0))
    });
    let added = changes.into_iter().filter_map(|(name, value)| Some((name.into(), value?.into())));
    environment.extend(added);
    environment
}

fn is_store_url(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    name.starts_with(b"LOCK_") && (name.ends_with(b"_URL") || name.ends_with(b"_URL_FILE"))
}
