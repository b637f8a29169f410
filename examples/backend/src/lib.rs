#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod factory;
mod record;

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use factory::FolderFactory;
use lock_core::backend::{
    Attempt, Claim, Inspect, ProviderInfo, Release, Renewal, Ttl, async_trait,
};
use lock_core::clock::{Clock, Moment, SystemClock};
use lock_core::{
    Error, ErrorKind, FencingToken, Holder, Lock, LockKey, LockProvider, Occupancy, Result,
};
use record::{Record, unavailable};

/// How long to wait before retrying a file lock that another process holds.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// Stores locks in a directory, with two files per key: the record and an empty guard file.
#[derive(Clone, Debug)]
pub struct FolderProvider {
    folder: PathBuf,
    info: ProviderInfo,
}

impl FolderProvider {
    /// Opens an existing directory.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if the directory does not exist, and
    /// [`ErrorKind::Denied`] if this process cannot write to it.
    pub fn open(folder: impl Into<PathBuf>) -> Result<Self> {
        let folder = folder.into();
        if !folder.is_dir() {
            let message = format!("{} is not a directory; create it first", folder.display());
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        fs::write(folder.join("writable"), "").map_err(unavailable)?;
        // File names are limited to 255 bytes, and hex encoding doubles the key's length.
        let info = ProviderInfo::new("folder").with_fencing(true).with_server_clock(true);
        Ok(Self { folder, info: info.with_max_key_len(120) })
    }

    /// Returns the path of a key's record, which is unique to that key.
    pub fn file(&self, key: &LockKey) -> PathBuf {
        let name: String = key.as_str().bytes().map(|byte| format!("{byte:02x}")).collect();
        self.folder.join(name + ".key")
    }
}

impl LockProvider for FolderProvider {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(FolderLock { file: self.file(claim.key()), claim })
    }

    fn as_inspect(&self) -> Option<&dyn Inspect> {
        Some(self)
    }
}

#[async_trait]
impl Inspect for FolderProvider {
    async fn inspect(&self, key: &LockKey) -> Result<Occupancy> {
        let now = SystemClock.now();
        let record = Record::read(&self.file(key), now)?; // replaced atomically, so no guard
        Ok(record.holder.map_or_else(Occupancy::free, |(owner, ends)| {
            let holder = Holder::new(owner.fingerprint()).with_remaining(ends.since(now));
            Occupancy::held_by(holder.with_fencing(FencingToken::new(record.fencing)))
        }))
    }
}

#[derive(Debug)]
struct FolderLock {
    claim: Claim,
    file: PathBuf,
}

impl FolderLock {
    /// Updates the key's record while excluding all other processes.
    async fn step<T>(&self, change: impl FnOnce(&mut Record, Moment) -> T + Send) -> Result<T> {
        // The guard is held until this function returns. The OS releases it if the process dies.
        let _guard = guard(&self.file).await?;
        // There is no `await` below, so a cancelled request is applied completely or not at all.
        let now = SystemClock.now();
        let before = Record::read(&self.file, now)?;
        let mut record = before.clone();
        let result = change(&mut record, now);
        if record != before {
            record.write(&self.file)?;
        }
        Ok(result)
    }

    fn is_held_in(&self, record: &Record) -> bool {
        record.holder.is_some_and(|(owner, _)| owner == *self.claim.owner_token())
    }
}

/// Locks a record's guard file. The file is never deleted, because two processes could then lock
/// different files with the same name.
async fn guard(record: &Path) -> Result<File> {
    let file = File::create(record.with_extension("guard")).map_err(unavailable)?;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            // `lock` would block the runtime, and keep waiting after the request was cancelled.
            Err(TryLockError::WouldBlock) => SystemClock.sleep(RETRY_DELAY).await,
            Err(TryLockError::Error(error)) => return Err(unavailable(error)),
        }
    }
}

#[async_trait]
impl Lock for FolderLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.claim.mode().require_exclusive()?;
        let owner = *self.claim.owner_token();
        let ttl = self.claim.ttl().as_duration();

        let attempt = |record: &mut Record, now: Moment| {
            if record.undone.iter().any(|(undone, _)| *undone == owner) {
                return Attempt::Undone; // guarantee U1
            }

            let new_end = now.after(ttl);
            match &mut record.holder {
                Some((holder, ends)) if *holder != owner => return Attempt::held(ends.since(now)),
                // The current holder is repeating its attempt (guarantee E2).
                Some((_, ends)) => *ends = new_end.max(*ends),
                free => {
                    *free = Some((owner, new_end));
                    record.fencing = micros().max(record.fencing + 1); // guarantee F1
                }
            }
            Attempt::granted(FencingToken::new(record.fencing))
        };

        self.step(attempt).await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        let renew = |record: &mut Record, now: Moment| {
            if !self.is_held_in(record) {
                return Renewal::Lost;
            }
            record.holder = Some((*self.claim.owner_token(), now.after(ttl.as_duration())));
            Renewal::renewed(FencingToken::new(record.fencing))
        };
        self.step(renew).await
    }

    async fn release(&self) -> Result<Release> {
        let release = |record: &mut Record, now: Moment| {
            if self.is_held_in(record) {
                record.holder = None;
                return Release::Released;
            }
            record.undone.push((*self.claim.owner_token(), now.after(Release::TOMBSTONE)));
            Release::NotHeld
        };
        self.step(release).await
    }
}

/// Returns the wall-clock time in microseconds. It is the floor for fencing tokens, so they keep
/// increasing even if the directory is emptied.
fn micros() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or(u64::MAX)
}
