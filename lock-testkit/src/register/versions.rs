//! The case that checks that a name never has the same version twice.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use lock_register::Register;

use super::requests::{expect_record, expect_written, read, record_name, write};
use super::retention::Kept;
use super::runner::{record_inconclusive, send};

/// The writes go on for this long, within the limits below, so that a rare stale read shows too.
const WRITING: Duration = Duration::from_secs(5);
const MIN_WRITES: usize = 20;
const MAX_WRITES: usize = 300;

const ADVICE: &str = "use `Write::nonce` as the version instead of a counter";

pub async fn no_version_comes_again<R: Register>(one: R, other: R) {
    let name = record_name(&one);
    let started = Instant::now();
    let mut versions = HashSet::new();
    expect_written(&one, &name, None, "0").await;
    let first = expect_record(&one, &name, "0").await;
    for number in 0..MAX_WRITES {
        if number >= MIN_WRITES && started.elapsed() > WRITING {
            break;
        }
        let version = expect_record(&other, &name, &number.to_string()).await;
        let text = format!("{version:?}");
        assert!(versions.insert(text), "versions must never repeat, but {version:?} was reused");
        expect_written(&one, &name, Some(&version), &(number + 1).to_string()).await;
    }
    across_a_deletion(&one, &other, &first).await;
}

/// Checks that a write which was delayed past a record's deletion cannot replace its successor.
/// `unrelated` is the first version of another record.
async fn across_a_deletion<R: Register>(one: &R, other: &R, unrelated: &R::Version) {
    let name = record_name(one);
    let Some(old) = create_idle(one, &name).await else { return };
    if let Some(sweep) = other.as_sweep() {
        send(|| sweep.delete(vec![(name.clone(), old.clone())])).await.expect("`delete` failed");
    }

    if read(one, &name).await.record.is_some() {
        // A counter is right for a store that never deletes a record, so this is no failure.
        if format!("{old:?}") == format!("{unrelated:?}") {
            record_inconclusive(format!(
                "every record starts at version {old:?}, and the suite cannot delete one; if the \
                 store ever expires or deletes records, versions will repeat, so {ADVICE}"
            ));
        }
        return;
    }

    expect_written(one, &name, None, "new").await;
    let new = expect_record(other, &name, "new").await;
    assert!(
        !write(other, &name, Some(&old), "delayed").await.expect("`swap` failed"),
        "versions restart after a deletion, so a delayed write can overwrite a later holder: a \
         record had version {old:?}, was deleted and created again with version {new:?}, and \
         `swap` accepted the old version; {ADVICE}"
    );
}

/// Creates a record and waits until it may be deleted. Returns its version, unless a stall let it
/// expire before that could be read.
async fn create_idle<R: Register>(register: &R, name: &str) -> Option<R::Version> {
    let started = Instant::now();
    let error = read(register, name).await.time.error();
    // Long enough to write the record and read it back.
    let keep = Duration::from_millis(200) + error + started.elapsed() * 4;
    let record = Kept::create(register, name.to_owned(), keep, error).await;
    let Some(version) = record.version(register).await else {
        record_inconclusive("a record expired before its version could be read".to_owned());
        return None;
    };
    // A store that expires records by itself may count in whole seconds.
    let rounding = Duration::from_secs(register.as_sweep().is_none().into());
    tokio::time::sleep(keep + error + rounding + Duration::from_millis(20)).await;
    Some(version)
}
