//! Token files, which let `renew` and `release` find a lock that `acquire` took.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use leasehold::{Acquire, LockClient, OwnerToken};
use lock_core::__private::{read_text, tidy};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::args::StoreArgs;
use crate::end::{Failure, Result};
use crate::store::Store;
use crate::text::redact_value;

/// The contents of a token file. Other versions read it too, so fields can only be added.
#[derive(Deserialize, PartialEq, Serialize)]
pub(crate) struct Token {
    pub(crate) key: String,
    /// The store's [label](Store::label).
    pub(crate) store: String,
    /// The store's [location](Store::location), which is missing from token files that were stored
    /// by releases before 2026-12-26.
    pub(crate) location: Option<String>,
    /// The [cluster and namespace](cluster) that a Kubernetes URL led to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    /// The owner token, which is a secret.
    pub(crate) owner: String,
    #[serde(default)]
    pub(crate) shared: bool,
    pub(crate) permits: Option<u32>,
    pub(crate) ttl_ms: Option<u64>,
}

impl Token {
    /// Reads the token file of `key`.
    pub(crate) fn read(path: &Path, key: &str) -> Result<Self> {
        let shown = path.display();
        let text = read_text(path).map_err(|error| {
            Failure::usage(format!("failed to read the token file {shown}: {error}"))
        })?;
        let token = Self::parse(&text).ok_or_else(|| {
            Failure::usage(format!("{shown} is not a token file written by `lockctl acquire`"))
        })?;
        if token.key != key {
            let key = redact_value(&token.key);
            let message = format!("the token file {shown} belongs to the key `{key}`");
            return Err(Failure::usage(message));
        }
        Ok(token)
    }

    /// The parser's error is dropped, because it could quote the owner token.
    fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(tidy(text)).ok().filter(|token: &Self| token.owner().is_ok())
    }

    fn owner(&self) -> leasehold::Result<OwnerToken> {
        self.owner.parse()
    }

    /// Selects the store in which the lock was acquired.
    pub(crate) fn select_store(&self, args: &StoreArgs, path: &Path) -> Result<Store> {
        Store::recall(args, &self.store, self.location.as_deref())?.ok_or_else(|| {
            Failure::usage(format!(
                "the token file {} belongs to another store ({}); pass the same `--url`, \
                 `--provider` or `--config` as to `acquire`",
                path.display(),
                self.location.as_ref().unwrap_or(&self.store)
            ))
        })
    }

    /// Returns the lock's original location, if the store's name now leads somewhere else.
    pub(crate) fn moved_from(&self, store: &Store, locks: &LockClient) -> Option<&str> {
        let is_other = |then: &&str| cluster(locks).is_some_and(|now| now != *then);
        let location = self.location.as_deref().filter(|location| !store.is_at(location));
        location.or(self.cluster.as_deref().filter(is_other))
    }

    /// Returns whether the lock was certainly acquired in this store, rather than in a similar one.
    pub(crate) fn belongs_to(&self, store: &Store, locks: &LockClient) -> bool {
        store.has_label(&self.store) && self.moved_from(store, locks).is_none()
    }

    /// Describes the lock, so that it can be resumed.
    pub(crate) fn lock(&self, locks: &LockClient) -> Result<Acquire> {
        let lock = match self.permits {
            Some(permits) => locks.semaphore(&self.key, permits),
            None if self.shared => locks.lock(&self.key).shared(),
            None => locks.lock(&self.key),
        };
        let lock = lock.owner_token(self.owner()?);
        Ok(self.ttl_ms.map(Duration::from_millis).into_iter().fold(lock, Acquire::ttl))
    }

    /// Deletes the file, unless a new `acquire` has replaced its contents.
    pub(crate) fn delete(&self, path: &Path) {
        if path.is_file() && Self::read(path, &self.key).is_ok_and(|token| token == *self) {
            let _ = fs::remove_file(path);
        }
    }

    /// Saves the token in a file that is new, empty or left over from an expired lock.
    ///
    /// Keep the returned file open until the acquisition ends. It is locked, so that a concurrent
    /// `acquire` does not take the token of a waiting process for an expired one.
    pub(crate) async fn write(
        &self,
        path: &Path,
        store: &Store,
        locks: &LockClient,
    ) -> Result<File> {
        let shown = path.display();
        let failed = |error: io::Error| {
            Failure::usage(format!("failed to write the token file {shown}: {error}"))
        };
        let taken = |why: &str| Failure::usage(format!("the file {shown} exists and {why}"));

        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600);
        let file = match options.clone().create_new(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                if !path.is_file() {
                    return Err(taken("is not a regular file; choose another path"));
                }
                options.open(path)
            }
            created => created,
        };
        let file = file.map_err(failed)?;

        // Any error but `WOULDBLOCK` means that the file system has no locks. A file without links
        // has been deleted since it was opened.
        let is_locked =
            flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
        let metadata = file.metadata().map_err(failed)?;
        if is_locked || metadata.nlink() == 0 {
            return Err(taken("is in use by another `lockctl acquire`; choose another path"));
        }

        // Overwriting the token of a held lock would leave its holder unable to release it.
        if metadata.len() > 0 {
            let old = read_text(path).ok().and_then(|text| Self::parse(&text));
            let old = old.ok_or_else(|| taken("is not a token file; choose another path"))?;
            if !old.has_expired(store, locks).await? {
                return Err(taken(&format!(
                    "its lock `{}` may still be held; release it, or choose another path",
                    redact_value(&old.key)
                )));
            }
        }

        // Whoever can read the token can release the lock, so the file must be private.
        if metadata.mode() & 0o077 != 0 {
            if metadata.uid() != rustix::process::geteuid().as_raw() {
                return Err(taken("is accessible to other users; choose another path"));
            }
            file.set_permissions(Permissions::from_mode(0o600)).map_err(failed)?;
        }

        let written = serde_json::to_string(self).map_err(io::Error::from).and_then(|json| {
            file.set_len(0)?;
            file.write_all_at(format!("{json}\n").as_bytes(), 0)
        });
        written.inspect_err(|_| drop(fs::remove_file(path))).map_err(failed)?;
        Ok(file)
    }

    /// Returns `true` only if the lock was in this store, and is certainly no longer held.
    async fn has_expired(&self, store: &Store, locks: &LockClient) -> Result<bool> {
        if !self.belongs_to(store, locks) {
            return Ok(false);
        }
        let found = locks.inspect(&self.key).await?;
        let owner = self.owner()?.fingerprint();
        let is_complete = found.live() == found.holders().len();
        Ok(is_complete && found.holders().iter().all(|holder| holder.owner() != owner))
    }
}

/// Describes the server and namespace of a Kubernetes store. They depend on the kubeconfig's
/// current context, so the URL does not determine them.
pub(crate) fn cluster(locks: &LockClient) -> Option<String> {
    let id = locks.info().store_id().filter(|_| locks.info().name() == "kubernetes");
    id.map(|id| id.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_cluster_is_read_and_written_back() {
        let stored = include_str!("../tests/released/77860ea6/exclusive.json");
        let token = Token::parse(stored).unwrap();
        assert_eq!(token.cluster.as_deref(), Some("kubernetes 127.0.0.1:23022/ default"));
        assert_eq!(serde_json::to_string(&token).unwrap(), stored.trim_end());
    }
}
