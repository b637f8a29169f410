//! Helpers that the tests of several crates in this workspace share. They are not public API.

pub mod batches;
pub mod batching;
pub mod full_server;
pub mod hand_overs;
pub mod logins;
#[cfg(feature = "recipes")]
pub mod routine_errors;

use std::time::Duration;

use lock_core::LockKey;

use crate::relay::{Relay, Shape};

/// Makes every further response take this much longer.
pub fn delay_responses(relay: &Relay, response_delay: Duration) {
    relay.shape(Shape { response_delay, ..Shape::default() });
}

/// Returns the name under which `lock-register` stores the record of a short key.
///
/// This deliberately repeats the documented format instead of calling the code under test.
pub fn record_name(key: &LockKey) -> String {
    key.as_str().bytes().fold(String::new(), |name, byte| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => name + &char::from(byte).to_string(),
        _ => name + &format!("={byte:02x}"),
    })
}
