//! Mutants of the reference store with one mistake about names, pages or durations, and correct
//! variants of it that come close to such a mistake.

use std::assert_matches;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::{
    Attempt, Claim, Hints, List, Page, ProviderInfo, Queue, Release, Renewal, Subscription, Ttl,
    async_trait,
};
use lock_core::{Error, ErrorKind, Lock, LockKey, LockProvider, Occupancy, Result, forward};
use lock_memory::MemoryProvider;
use lock_testkit::{Outcome, Pace, Subject, check};

use super::verdict::run_mutant;
use super::{assert_caught, case};
use crate::PACE;

const NAMES: &str = "k1_i2_similar_keys_are_never_confused";
const PAGES: &str = "i2_a_listing_of_many_pages_is_complete";
const LEASES: &str = "t1_a_long_lease_lasts_for_all_of_its_ttl";
const WAITS: &str = "m3_waiters_keep_their_places_during_a_long_wait";

const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Quirk {
    SlashBecomesUnderscore,
    EscapeIsNotEscaped,
    KeepsBothEndsOfLongKeys,
    PrefixEndsAtTilde,
    OnlyTheFirstPage,
    PagesByOffset,
    LaterPagesIgnoreThePrefix,
    TokenNeverAdvances,
    LeaseOverflowsAfter30Days,
    PlacesExpire,
    /// This is correct.
    TinyPages,
    /// This is correct.
    RejectsCommas,
    /// This is correct.
    ShortKeys,
}

fn subject(quirk: Option<Quirk>) -> Subject {
    let store = MemoryProvider::new();
    let max_key_len = if quirk == Some(Quirk::ShortKeys) { 40 } else { 300 };
    let info = store.info().clone().with_max_key_len(max_key_len);
    Subject::new(Mutant { store, info, quirk, keys: Mutex::default() })
}

#[derive(Debug)]
struct Mutant {
    store: MemoryProvider,
    info: ProviderInfo,
    quirk: Option<Quirk>,
    /// The key that each name in the store was made from.
    keys: Mutex<HashMap<LockKey, LockKey>>,
}

impl Mutant {
    fn is(&self, quirk: Quirk) -> bool {
        self.quirk == Some(quirk)
    }

    fn name(&self, key: &str) -> String {
        match self.quirk {
            Some(Quirk::SlashBecomesUnderscore) => key.replace('/', "_"),
            Some(Quirk::EscapeIsNotEscaped) => key.replace('/', "%2F"),
            Some(Quirk::KeepsBothEndsOfLongKeys) if key.is_ascii() && key.len() > 255 => {
                format!("{}{}", &key[..127], &key[key.len() - 128..])
            }
            _ => key.to_owned(),
        }
    }

    /// Returns every held key, in byte order.
    async fn held(&self) -> Result<Vec<(LockKey, Occupancy)>> {
        let mut held = Vec::new();
        let mut token = None;
        loop {
            let page = self.store.as_list().unwrap().list("", token.as_deref()).await?;
            let keys = self.keys.lock().unwrap();
            held.extend(page.held.into_iter().map(|(name, found)| (keys[&name].clone(), found)));
            token = page.next;
            if token.is_none() {
                held.sort_by(|(one, _), (other, _)| one.as_str().cmp(other.as_str()));
                return Ok(held);
            }
        }
    }
}

impl LockProvider for Mutant {
    fn info(&self) -> &ProviderInfo {
        &self.info
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        let key = claim.key().clone();
        let name = LockKey::new(self.name(key.as_str())).unwrap();
        let is_rejected = self.is(Quirk::RejectsCommas) && key.as_str().contains(',');
        self.keys.lock().unwrap().insert(name.clone(), key);

        let overflows =
            self.is(Quirk::LeaseOverflowsAfter30Days) && claim.ttl().as_duration() > DAY * 30;
        let ttl = if overflows { Ttl::new(DAY).unwrap() } else { claim.ttl() };
        let lock = self.store.lock(claim.with_key(name).with_ttl(ttl));
        Arc::new(MutantLock { lock, is_rejected, has_expiring_place: self.is(Quirk::PlacesExpire) })
    }

    forward!(|this| this.store => intercept List);
}

#[async_trait]
impl List for Mutant {
    async fn list(&self, prefix: &str, token: Option<&str>) -> Result<Page> {
        let mut held = self.held().await?;
        if token.is_none() || !self.is(Quirk::LaterPagesIgnoreThePrefix) {
            held.retain(|(key, _)| key.as_str().starts_with(prefix));
        }
        if self.is(Quirk::PrefixEndsAtTilde) {
            held.retain(|(key, _)| *key.as_str() < *format!("{prefix}~"));
        }

        let start = match token {
            None => 0,
            Some(_) if self.is(Quirk::TokenNeverAdvances) => 0,
            Some(offset) if self.is(Quirk::PagesByOffset) => offset.parse().unwrap(),
            Some(last) => held.partition_point(|(key, _)| key.as_str() <= last),
        };
        let size = if self.is(Quirk::TinyPages) { 30 } else { 1_000 };
        let held: Vec<_> = held.into_iter().skip(start).take(size).collect();

        let next = match self.quirk {
            _ if held.len() < size => None,
            Some(Quirk::OnlyTheFirstPage) => None,
            Some(Quirk::PagesByOffset) => Some((start + size).to_string()),
            _ => held.last().map(|(key, _)| key.to_string()),
        };
        Ok(Page { held, next })
    }
}

#[derive(Debug)]
struct MutantLock {
    lock: Arc<dyn Lock>,
    is_rejected: bool,
    has_expiring_place: bool,
}

#[async_trait]
impl Lock for MutantLock {
    async fn try_acquire(&self) -> Result<Attempt> {
        if self.is_rejected {
            return Err(Error::new(ErrorKind::Invalid, "keys cannot contain commas"));
        }
        self.lock.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.lock.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        self.lock.release().await
    }

    forward!(|this| this.lock => intercept Hints, Queue);
}

#[async_trait]
impl Hints for MutantLock {
    async fn subscribe(&self) -> Result<Subscription> {
        let mut inner = self.lock.as_hints().unwrap().subscribe().await?;
        if !self.has_expiring_place {
            return Ok(inner);
        }

        // The store forgets the waiter after an hour, without telling it.
        let (sender, subscription) = Subscription::channel();
        tokio::spawn(async move {
            let forward = async {
                while let Some(signal) = inner.next().await {
                    sender.send(signal);
                }
            };
            let _ = tokio::time::timeout(DAY / 24, forward).await;
            drop(inner);
            std::future::pending::<()>().await;
        });
        Ok(subscription)
    }

    async fn try_acquire_or_listen(&self) -> Result<Attempt> {
        self.lock.as_hints().unwrap().try_acquire_or_listen().await
    }
}

#[async_trait]
impl Queue for MutantLock {
    async fn try_acquire_or_enqueue(&self) -> Result<Attempt> {
        self.lock.as_queue().unwrap().try_acquire_or_enqueue().await
    }
}

/// Returns the message with which the property of names fails, and the keys that it prints.
fn counterexample(quirk: Quirk) -> (String, Vec<String>) {
    let (_, message) = run_mutant(PACE, case(NAMES), quirk, subject).expect("it should be caught");
    let quoted = message.lines().filter_map(|line| line.strip_prefix("    \"")?.rsplit_once('"'));
    let keys = quoted.map(|(key, _)| key.trim_start_matches(|c: char| c.is_ascii_digit()));
    let keys = keys.map(str::to_owned).collect();
    (message, keys)
}

/// Covers K1.
#[test]
fn confused_keys_shrink_to_a_pair() {
    for (quirk, pair) in [
        (Quirk::SlashBecomesUnderscore, ["a/b", "a_b"]),
        (Quirk::EscapeIsNotEscaped, ["a/b", "a%2Fb"]),
    ] {
        let (message, keys) = counterexample(quirk);
        assert_eq!(keys.len(), 2, "{message}");
        assert!(message.contains("To replay it, set LOCK_TESTKIT_SEED="), "{message}");
        // Other seeds find other pairs first.
        if std::env::var_os("LOCK_TESTKIT_SEED").is_none() {
            assert_eq!(keys, pair, "{message}");
        }
    }

    let (message, keys) = counterexample(Quirk::KeepsBothEndsOfLongKeys);
    assert_eq!(keys.len(), 2, "{message}");
}

/// Covers I2.
#[test]
fn catches_every_listing_mutant() {
    assert_caught(Quirk::PrefixEndsAtTilde, NAMES, subject);
    for quirk in [
        Quirk::OnlyTheFirstPage,
        Quirk::PagesByOffset,
        Quirk::LaterPagesIgnoreThePrefix,
        Quirk::TokenNeverAdvances,
    ] {
        assert_caught(quirk, PAGES, subject);
    }
}

/// Covers M3, T1.
#[test]
fn catches_what_vanishes_after_a_long_time() {
    // No case can wait that long in real time.
    if PACE == Pace::Paused {
        assert_caught(Quirk::PlacesExpire, WAITS, subject);
        assert_caught(Quirk::LeaseOverflowsAfter30Days, LEASES, subject);
    }
}

#[test]
fn correct_variants_pass() {
    for (quirk, names) in [
        (Quirk::TinyPages, &[PAGES][..]),
        (Quirk::RejectsCommas, &[NAMES, PAGES]),
        (Quirk::ShortKeys, &[NAMES, PAGES, LEASES]),
    ] {
        for name in names {
            let outcome =
                check("data", PACE, case(name), move || async move { subject(Some(quirk)) });
            assert_matches!(outcome, Ok(Outcome::Shown), "{quirk:?} fails {name}");
        }
    }
}
