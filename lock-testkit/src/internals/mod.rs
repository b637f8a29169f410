//! Helpers that the tests of several crates in this workspace share. They are not public API.

pub mod batches;
pub mod batching;
pub mod hand_overs;
pub mod logins;

use lock_core::LockKey;

/// Returns the name under which `lock-register` stores the record of a short key.
///
/// This deliberately repeats the documented format instead of calling the code under test.
pub fn record_name(key: &LockKey) -> String {
    key.as_str().bytes().fold(String::new(), |name, byte| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => name + &char::from(byte).to_string(),
        _ => name + &format!("={byte:02x}"),
    })
}
