//! Mutants that add fenced values to the reference store, each with one bug.

use std::assert_matches;
use std::collections::HashMap;
use std::fmt;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use lock_core::backend::{
    Attempt, Claim, List, Page, ProviderInfo, Release, Renewal, Revoke, Ttl, ValueWrite, Values,
    async_trait,
};
use lock_core::clock::{Clock, Moment};
use lock_core::{
    Error, ErrorKind, FencedValue, FencingToken, Lock, LockKey, LockProvider, Occupancy,
    OwnerToken, Result, ValueSnapshot, ValueVersion, forward,
};
use lock_memory::MemoryProvider;
use lock_testkit::{Outcome, Subject, cases, check};

use super::assert_caught;
use super::verdict::between_steps;
use crate::PACE;

const VERSION: &str = "v1_a_swap_needs_the_stored_version";
const REPEAT: &str = "v1_a_repeated_swap_is_recognized_by_its_version";
const BITS: &str = "v1_versions_keep_every_bit";
const BYTES: &str = "v1_any_bytes_round_trip";
const KEYS: &str = "v1_k1_every_key_has_its_own_value";
const RACE: &str = "v1_one_of_many_racing_swaps_wins";
const FENCED: &str = "v2_a_later_holders_write_shuts_out_earlier_leases";
const OUTLIVES: &str = "v3_a_value_outlives_its_lock";
const CLEANUP: &str = "v3_a_value_outlives_the_cleanup_of_its_key";
const NO_LOCK: &str = "v3_i1_i2_a_value_is_not_a_lock";
const EXPIRES: &str = "v3_a_value_expires_after_its_ttl";
const TTL: &str = "v3_each_write_sets_the_ttl";
const LASTS: &str = "v3_a_value_lasts_for_all_of_its_ttl";
const NAMES: &str = "k1_i2_similar_keys_are_never_confused";
const TIME: &str = "v3_a_read_reports_the_wall_clock_time_or_none";
const PRIVATE: &str = "v3_contents_are_never_shown";

const HOUR: Duration = Duration::from_hours(1);

macro_rules! bugs {
    ($($bug:ident => $case:expr,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Bug { $($bug),* }

        /// Each bug, with a case that catches it.
        const BUGS: &[(Bug, &str)] = &[$((Bug::$bug, $case)),*];
    };
}

bugs! {
    ComparesOnlyTheToken => VERSION,
    ComparesOnlyTheNonce => VERSION,
    NoneMatchesAnyVersion => VERSION,
    AnyVersionMatchesNone => VERSION,
    RejectsSmallerTokens => VERSION,
    ConflictWritesAnyway => VERSION,
    RepeatIsAConflict => REPEAT,
    RepeatIsRecognizedByNonce => REPEAT,
    RepeatIsRecognizedByContents => REPEAT,
    NonceLosesItsSignBit => BITS,
    ComparesAsFloats => BITS,
    EmptyIsAbsent => BYTES,
    StoresText => BYTES,
    LosesTheLastByteOfTheLongest => BYTES,
    KeysIgnoreCase => KEYS,
    LongKeysAreTruncated => KEYS,
    PrefixesShareValues => KEYS,
    SlashBecomesUnderscore => NAMES,
    InsertIsNotAtomic => RACE,
    UpdateIsNotAtomic => RACE,
    ReplacingAnExpiredValueIsNotAtomic => RACE,
    WritesOnlyForTheHolder => FENCED,
    LargerTokenAlwaysWins => FENCED,
    ReleaseDeletes => OUTLIVES,
    UndoDeletes => OUTLIVES,
    GrantDeletes => OUTLIVES,
    RevocationDeletes => OUTLIVES,
    SweptWithIdleKeys => CLEANUP,
    TtlOverflows32Bits => CLEANUP,
    WriteTakesTheLock => NO_LOCK,
    StoredInALockKey => NO_LOCK,
    IsListed => NO_LOCK,
    WriteSetsTheTtlOfTheLock => NO_LOCK,
    ExpiresEarly => EXPIRES,
    ReadIgnoresExpiry => EXPIRES,
    SwapIgnoresExpiry => EXPIRES,
    ExpiredVersionCountsAsARepeat => EXPIRES,
    ConflictSetsTheTtl => EXPIRES,
    KeepsTheFirstTtl => TTL,
    NeverShortens => TTL,
    TtlIsRoundedDown => LASTS,
    TimeIsUptime => TIME,
    TimeIsLocal => TIME,
    TimeOnlyWithAValue => TIME,
    DebugShowsContents => PRIVATE,
    ErrorShowsContents => PRIVATE,
}

pub(crate) fn subject(bug: Option<Bug>) -> Subject {
    let new = || Mutant {
        locks: MemoryProvider::new(),
        bug,
        rows: Arc::default(),
        denied: Arc::default(),
    };
    let store = new();
    let mut neighbour = new();
    if store.is(Bug::PrefixesShareValues) {
        neighbour.rows = Arc::clone(&store.rows);
    }
    let locks = store.locks.clone();
    let denied = Arc::clone(&store.denied);
    Subject::new(store)
        .neighbour(neighbour)
        .expire_with(move |key| {
            locks.expire_now(&key);
            ready(())
        })
        .deny_with(move |on| {
            denied.store(on, Ordering::Relaxed);
            ready(())
        })
}

#[derive(Clone)]
struct Mutant {
    locks: MemoryProvider,
    bug: Option<Bug>,
    rows: Arc<Mutex<HashMap<String, Row>>>,
    /// Whether writes of values fail.
    denied: Arc<AtomicBool>,
}

#[derive(Clone)]
struct Row {
    value: FencedValue,
    expiry: Moment,
}

impl fmt::Debug for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.rows.lock().unwrap();
        let shown = rows.values().filter(|_| self.is(Bug::DebugShowsContents));
        f.debug_list().entries(shown.map(|row| &row.value.bytes)).finish()
    }
}

impl Mutant {
    fn is(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn clock(&self) -> &dyn Clock {
        &**self.locks.info().clock().unwrap()
    }

    fn name(&self, key: &LockKey) -> String {
        match self.bug {
            Some(Bug::SlashBecomesUnderscore) => key.as_str().replace('/', "_"),
            Some(Bug::KeysIgnoreCase) => key.as_str().to_lowercase(),
            Some(Bug::LongKeysAreTruncated) => key.as_str().chars().take(250).collect(),
            _ => key.to_string(),
        }
    }

    fn row(&self, key: &LockKey) -> Option<Row> {
        self.rows.lock().unwrap().get(&self.name(key)).cloned()
    }

    fn delete_if(&self, bug: Bug, key: &LockKey) {
        if self.is(bug) {
            self.rows.lock().unwrap().remove(&self.name(key));
        }
    }

    fn matches(&self, stored: Option<ValueVersion>, expected: Option<ValueVersion>) -> bool {
        #[allow(clippy::cast_precision_loss, reason = "that is the bug")]
        let floats =
            |one: ValueVersion| [one.token.as_u64(), one.nonce].map(|n| (n as f64).to_bits());
        match (self.bug, stored, expected) {
            (Some(Bug::ComparesOnlyTheToken), Some(a), Some(b)) => a.token == b.token,
            (Some(Bug::ComparesOnlyTheNonce), Some(a), Some(b)) => a.nonce == b.nonce,
            (Some(Bug::ComparesAsFloats), Some(a), Some(b)) => floats(a) == floats(b),
            (Some(Bug::NoneMatchesAnyVersion), _, None)
            | (Some(Bug::AnyVersionMatchesNone), None, _) => true,
            _ => stored == expected,
        }
    }

    fn is_repeat(&self, stored: &FencedValue, new: &FencedValue) -> bool {
        match self.bug {
            Some(Bug::RepeatIsAConflict) => false,
            Some(Bug::RepeatIsRecognizedByNonce) => stored.version.nonce == new.version.nonce,
            Some(Bug::RepeatIsRecognizedByContents) => stored.bytes == new.bytes,
            _ => stored.version == new.version,
        }
    }

    /// Returns the response to a swap, and the row to store.
    fn decide(
        &self,
        row: Option<Row>,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> (ValueWrite, Option<Row>) {
        let now = self.clock().now();
        let live = row.clone().filter(|row| now < row.expiry || self.is(Bug::SwapIgnoresExpiry));
        let repeated = if self.is(Bug::ExpiredVersionCountsAsARepeat) { &row } else { &live };
        if repeated.as_ref().is_some_and(|row| self.is_repeat(&row.value, new)) {
            return (ValueWrite::Written, None);
        }
        let stored = live.as_ref().map(|row| row.value.version);
        let is_accepted = match (self.bug, stored) {
            (Some(Bug::RejectsSmallerTokens), Some(old)) if old.token > new.version.token => false,
            (Some(Bug::LargerTokenAlwaysWins), Some(old)) if old.token < new.version.token => true,
            _ => self.matches(stored, expected),
        };
        let new = self.new_row(live.as_ref(), new.clone(), ttl.as_duration());
        match self.bug {
            _ if is_accepted => (ValueWrite::Written, Some(new)),
            Some(Bug::ConflictWritesAnyway) => (ValueWrite::Conflict, Some(new)),
            Some(Bug::ConflictSetsTheTtl) => {
                (ValueWrite::Conflict, live.map(|row| Row { expiry: new.expiry, ..row }))
            }
            _ => (ValueWrite::Conflict, None),
        }
    }

    fn new_row(&self, old: Option<&Row>, mut value: FencedValue, ttl: Duration) -> Row {
        let now = self.clock().now();
        let mut expiry = now.after(ttl);
        match (self.bug, old) {
            (Some(Bug::NonceLosesItsSignBit), _) => value.version.nonce &= u64::MAX >> 1,
            (Some(Bug::StoresText), _) => {
                value.bytes = String::from_utf8_lossy(&value.bytes).into_owned().into();
            }
            (Some(Bug::LosesTheLastByteOfTheLongest), _) => value.bytes.truncate(65_535),
            (Some(Bug::EmptyIsAbsent), _) if value.bytes.is_empty() => expiry = now,
            (Some(Bug::ExpiresEarly), _) => expiry = now.after(ttl / 2),
            (Some(Bug::TtlOverflows32Bits), _) if i32::try_from(ttl.as_millis()).is_err() => {
                expiry = now;
            }
            (Some(Bug::TtlIsRoundedDown), _) => {
                expiry = now.after(Duration::from_secs(ttl.as_secs()));
            }
            (Some(Bug::KeepsTheFirstTtl), Some(old)) => expiry = old.expiry,
            (Some(Bug::NeverShortens), Some(old)) => expiry = expiry.max(old.expiry),
            _ => {}
        }
        Row { value, expiry }
    }

    /// Applies the bugs in which writing a value touches a lock.
    async fn touch_locks(&self, key: &LockKey, ttl: Ttl) -> Result<()> {
        let key = match self.bug {
            Some(Bug::WriteTakesTheLock) => key.clone(),
            Some(Bug::StoredInALockKey) => LockKey::new(format!("{key}:value"))?,
            Some(Bug::WriteSetsTheTtlOfTheLock) if ttl.as_duration() < HOUR => {
                self.locks.expire_now(key);
                return Ok(());
            }
            _ => return Ok(()),
        };
        self.locks.lock(Claim::new(key, OwnerToken::mint()?, ttl)).try_acquire().await.map(drop)
    }
}

impl LockProvider for Mutant {
    fn info(&self) -> &ProviderInfo {
        self.locks.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let key = claim.key().clone();
        Arc::new(MutantLock { lock: self.locks.lock(claim), key, store: self.clone() })
    }

    forward!(|this| this.locks => Inspect);
    forward!(|this| this.locks => intercept List, Revoke, Values);
}

#[async_trait]
impl Values for Mutant {
    async fn read_value(&self, key: &LockKey) -> Result<ValueSnapshot> {
        let now = self.clock().now();
        let date = self.clock().wall_time();
        let row = self.row(key).filter(|row| now < row.expiry || self.is(Bug::ReadIgnoresExpiry));
        let date = match self.bug {
            Some(Bug::TimeIsUptime) => Some(SystemTime::UNIX_EPOCH + now.since_start()),
            Some(Bug::TimeIsLocal) => Some(date + HOUR),
            Some(Bug::TimeOnlyWithAValue) if row.is_none() => None,
            _ => Some(date),
        };
        Ok(ValueSnapshot::new(row.map(|row| row.value), date))
    }

    async fn swap_value(
        &self,
        key: &LockKey,
        expected: Option<ValueVersion>,
        new: &FencedValue,
        ttl: Ttl,
    ) -> Result<ValueWrite> {
        if self.denied.load(Ordering::Relaxed) {
            let shown = if self.is(Bug::ErrorShowsContents) { &new.bytes[..] } else { b"a value" };
            let cause = std::io::Error::other(String::from_utf8_lossy(shown).into_owned());
            return Err(Error::new(ErrorKind::Denied, "no access").with_source(cause));
        }
        if self.is(Bug::WritesOnlyForTheHolder) {
            let found = self.locks.as_inspect().unwrap().inspect(key).await?;
            if !found.holders().iter().any(|one| one.fencing() == Some(new.version.token)) {
                return Ok(ValueWrite::Conflict);
            }
        }
        self.touch_locks(key, ttl).await?;
        let before = self.row(key);
        let is_racy = self.is(match &before {
            None => Bug::InsertIsNotAtomic,
            Some(row) if self.clock().now() < row.expiry => Bug::UpdateIsNotAtomic,
            Some(_) => Bug::ReplacingAnExpiredValueIsNotAtomic,
        });
        between_steps().await;
        let mut rows = self.rows.lock().unwrap();
        let name = self.name(key);
        let row = if is_racy { before } else { rows.get(&name).cloned() };
        let (response, row) = self.decide(row, expected, new, ttl);
        rows.extend(row.map(|row| (name, row)));
        Ok(response)
    }
}

#[async_trait]
impl List for Mutant {
    async fn list(&self, prefix: &str, page: Option<&str>) -> Result<Page> {
        let mut page = self.locks.as_list().unwrap().list(prefix, page).await?;
        for name in self.rows.lock().unwrap().keys().filter(|_| self.is(Bug::IsListed)) {
            page.held.push((LockKey::new(name.as_str())?, Occupancy::from_iter([]).with_live(1)));
        }
        Ok(page)
    }
}

#[async_trait]
impl Revoke for Mutant {
    async fn revoke(&self, key: &LockKey, token: FencingToken) -> Result<Release> {
        self.delete_if(Bug::RevocationDeletes, key);
        self.locks.as_revoke().unwrap().revoke(key, token).await
    }
}

#[derive(Debug)]
struct MutantLock {
    lock: Arc<dyn Lock>,
    key: LockKey,
    store: Mutant,
}

#[async_trait]
impl Lock for MutantLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.store.delete_if(Bug::GrantDeletes, &self.key);
        if self.store.is(Bug::SweptWithIdleKeys) {
            self.store.rows.lock().unwrap().retain(|name, _| name == self.key.as_str());
        }
        self.lock.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.lock.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        let release = self.lock.release().await?;
        let bug = if release == Release::NotHeld { Bug::UndoDeletes } else { Bug::ReleaseDeletes };
        self.store.delete_if(bug, &self.key);
        Ok(release)
    }
}

/// Covers V1, V2, V3.
#[test]
fn catches_every_value_mutant() {
    for &(bug, case) in BUGS {
        assert_caught(bug, case, subject);
    }
}

/// Covers V1, V2, V3.
#[test]
fn unmutated_store_passes_the_value_cases_and_each_has_a_mutant() {
    for case in cases::all().into_iter().filter(|case| case.name.starts_with('v')) {
        let outcome = check("values", PACE, case, || async { subject(None) });
        assert_matches!(outcome, Ok(Outcome::Shown), "{case:?}");
        assert!(BUGS.iter().any(|(_, by)| *by == case.name), "{case:?} has no mutant");
    }
}
