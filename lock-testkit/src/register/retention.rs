//! The case that checks that a record lasts for its [`keep`](lock_register::Write::keep).

use std::time::{Duration, Instant};

use lock_core::FencingToken;
use lock_register::Register;

use super::RETENTION;
use super::requests::{create_to_keep, read, record_name, write, write_to_keep};
use super::runner::send;
use crate::base::failure::Cause;

const DAY: Duration = Duration::from_hours(24);

/// The shortest `keep` that the provider uses, ones just beyond common limits (32 bits of
/// milliseconds with and without a sign, and memcached's 30 days), and that of the longest TTL.
const LONG_KEEPS_IN_DAYS: [u32; 5] = [1, 26, 32, 51, 366];

const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// A record, and what the store was asked to do with it.
pub(super) struct Kept {
    name: String,
    keep: Duration,
    /// A time before the write was sent.
    written: Instant,
    /// The error of the store's clock.
    error: Duration,
}

impl Kept {
    pub(super) async fn create(
        register: &impl Register,
        name: String,
        keep: Duration,
        error: Duration,
    ) -> Self {
        let written = Instant::now();
        create_to_keep(register, &name, "kept", keep).await;
        Self { name, keep, written, error }
    }

    /// Returns whether the record may be deleted by now. A store's clock may run 1% fast.
    fn may_be_gone(&self) -> bool {
        let slack = self.keep / 100 + self.error + Duration::from_millis(2);
        self.written.elapsed() + slack >= self.keep
    }

    /// Returns the record's version. Fails if it is gone although its time cannot have passed.
    pub(super) async fn version<R: Register>(&self, register: &R) -> Option<R::Version> {
        let record = read(register, &self.name).await.record;
        assert!(
            record.is_some() || self.may_be_gone(),
            "a record with a `keep` of {:?} was gone after {:?}, which can let a second holder \
             in\n{}",
            self.keep,
            self.written.elapsed(),
            Cause::EarlyDeletion
        );
        record.map(|(version, _)| version)
    }
}

/// Checks that neither the store nor its [`Sweep`](lock_register::Sweep) gives up a record early,
/// over the whole range of `keep`.
pub async fn a_record_lasts_for_all_of_its_keep<R: Register>(one: R, other: R) {
    // The suffixes are added last, because `Names` need not keep related keys next to each other.
    let prefix = record_name(&one);
    let mut names = ('a'..='z').map(|suffix| format!("{prefix}{suffix}"));
    let mut name = || names.next().expect("there should be a letter for each record");

    let started = Instant::now();
    let time = read(&one, &prefix).await.time;
    let error = time.error();
    let allowance = error + started.elapsed() * 4;

    // At least one of these ends well into a second of the store's clock.
    let mut short = Vec::new();
    for millis in [1_399, 1_899] {
        let keep = Duration::from_millis(millis) + allowance;
        short.push(Kept::create(&one, name(), keep, error).await);
    }
    let keep = Duration::from_millis(500) + allowance;
    let extended = extend(&one, Kept::create(&one, name(), keep, error).await).await;

    while !short.iter().all(Kept::may_be_gone) {
        check(&other, &prefix, &short).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // The record of the largest fencing token is kept until the wall clock has passed that token.
    let longest =
        Duration::from_micros(FencingToken::MAX_RAISE.as_u64()).saturating_sub(time.day());
    let mut all = short;
    all.extend(extended);
    for keep in LONG_KEEPS_IN_DAYS.map(|days| DAY * days).into_iter().chain([longest + DAY]) {
        all.push(Kept::create(&one, name(), keep, error).await);
    }
    tokio::time::sleep(POLL_INTERVAL).await;
    check(&other, &prefix, &all).await;

    // Leave nothing on the server for that long.
    for record in all.iter().filter(|record| record.keep > RETENTION) {
        let version = record.version(&one).await;
        write(&one, &record.name, version.as_ref(), "done").await.expect("`swap` failed");
    }
}

/// Rewrites a record with a longer `keep`, unless it has expired first.
async fn extend(register: &impl Register, record: Kept) -> Option<Kept> {
    let version = record.version(register).await?;
    let written = Instant::now();
    let is_written = write_to_keep(register, &record.name, Some(&version), "extended", DAY).await;
    is_written.expect("`swap` failed").then_some(Kept { keep: DAY, written, ..record })
}

/// Checks that none of the records, whose names follow `prefix`, is gone or idle before its time.
async fn check(register: &impl Register, prefix: &str, records: &[Kept]) {
    for record in records {
        record.version(register).await;
    }

    let Some(sweep) = register.as_sweep() else { return };
    let scanned = send(|| sweep.scan(prefix, records.len())).await.expect("`scan` failed");
    for record in records {
        assert!(
            scanned.idle.iter().all(|(name, ..)| *name != record.name) || record.may_be_gone(),
            "`scan` reported a record with a `keep` of {:?} as idle after {:?}\n{}",
            record.keep,
            record.written.elapsed(),
            Cause::EarlyDeletion
        );
    }
}
