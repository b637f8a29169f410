//! The names and requests that the register suite's cases use, and assertions on their responses.

use std::time::Duration;

use lock_core::backend::Release;
use lock_core::{Lock, Result};
use lock_register::{Found, Register, Write};

use super::RETENTION;
use super::runner::{send, send_in_detail};
use crate::base::failure::Cause;

/// How long a replica gets to catch up, in order to tell a stale read from a lost write.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Returns a unique name that is `length` bytes long.
pub(super) fn fresh_name(length: usize) -> String {
    let name: String = std::iter::repeat_with(|| fastrand::char('a'..='z')).take(24).collect();
    format!("{name}{}", "=2f-_x9".repeat(length / 7 + 1))[..length].to_owned()
}

/// Returns a unique name that the register accepts.
pub(super) fn record_name(register: &impl Register) -> String {
    own_name(register, fresh_name(40))
}

/// Converts a default name, if the register chooses its own [`Names`](lock_register::Names).
pub(super) fn own_name(register: &impl Register, name: String) -> String {
    register.as_names().map(|names| names.name(&name)).unwrap_or(name)
}

pub(super) async fn read<R: Register>(register: &R, name: &str) -> Found<R::Version> {
    send(|| register.read(name)).await.expect("`read` failed")
}

async fn contains(register: &impl Register, name: &str, text: &str) -> bool {
    read(register, name).await.record.is_some_and(|(_, bytes)| bytes == text.as_bytes())
}

/// Writes `text` if the record is at the expected version.
pub(super) async fn write<R: Register>(
    register: &R,
    name: &str,
    expected: Option<&R::Version>,
    text: &str,
) -> Result<bool> {
    write_to_keep(register, name, expected, text, RETENTION).await
}

pub(super) async fn write_to_keep<R: Register>(
    register: &R,
    name: &str,
    expected: Option<&R::Version>,
    text: &str,
    keep: Duration,
) -> Result<bool> {
    let nonce = fastrand::u64(..);
    let swap = || register.swap(name, expected, Write::new(text.as_bytes(), nonce, keep));
    let swapped = send_in_detail(swap).await?;
    // If an earlier copy was written, the last one conflicts with it.
    Ok(swapped.response || swapped.has_stray && contains(register, name, text).await)
}

/// Asserts that a write succeeds.
pub(super) async fn expect_written<R: Register>(
    register: &R,
    name: &str,
    expected: Option<&R::Version>,
    text: &str,
) {
    if !write(register, name, expected, text).await.expect("`swap` failed") {
        let should = match expected {
            Some(_) => "replace a record whose version matches",
            None => "create a record",
        };
        reject_conflict(register, name, text, should).await;
    }
}

/// Asserts that a record is created, which the store has to keep for this long.
pub(super) async fn create_to_keep(
    register: &impl Register,
    name: &str,
    text: &str,
    keep: Duration,
) {
    if !write_to_keep(register, name, None, text, keep).await.expect("`swap` failed") {
        reject_conflict(register, name, text, "create a record").await;
    }
}

async fn reject_conflict(register: &impl Register, name: &str, text: &str, should: &str) {
    assert!(
        !contains(register, name, text).await,
        "`swap` returned `false` although it wrote the record\n{}",
        Cause::HiddenRetry
    );
    panic!("`swap` should {should}, but returned `false` for {} bytes", text.len());
}

/// Asserts that the record exists and contains `text`, and returns its version.
pub(super) async fn expect_record<R: Register>(register: &R, name: &str, text: &str) -> R::Version {
    let found = match read(register, name).await.record {
        Some((version, bytes)) if bytes == text.as_bytes() => return version,
        Some((_, bytes)) => excerpt(&bytes),
        None => "no record".to_owned(),
    };
    let wrong = format!(
        "`read` should return the last value written, {}, but returned {found}",
        excerpt(text.as_bytes())
    );

    // The case has failed. Read again to tell a stale read from a lost write.
    for _ in 0..4 {
        tokio::time::sleep(CATCH_UP / 4).await;
        assert!(
            !contains(register, name, text).await,
            "{wrong}; a later read was right\n{}",
            Cause::StaleRead
        );
    }
    panic!("{wrong}\n{}", Cause::LostWrite);
}

/// Quotes the start of a record, which may be too long for a message.
fn excerpt(bytes: &[u8]) -> String {
    const MAX_LEN: usize = 60;

    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_LEN)]);
    match bytes.len() {
        ..=MAX_LEN => format!("{start:?}"),
        len => format!("{len} bytes that start with {start:?}"),
    }
}

/// Asserts that a holder's release frees its key.
pub(super) async fn expect_released(lock: &dyn Lock) {
    let release = send_in_detail(|| lock.release()).await.expect("`release` failed");
    assert!(
        release.response == Release::Released || release.has_stray,
        "the holder's release should return `Released`, but got {:?}\n{}",
        release.response,
        Cause::HiddenRetry
    );
}
