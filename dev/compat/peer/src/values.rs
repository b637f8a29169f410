//! A sample of fenced values, which one version writes and another one checks.
//!
//! The fixtures contain this sample, so existing entries must never change.

use std::sync::Arc;
use std::time::Duration;

use lock_core::backend::{Ttl, ValueWrite};
use lock_core::{FencedValue, FencingToken, LockKey, LockProvider, ValueVersion};

use crate::Result;

const TTL: Duration = Duration::from_hours(1);

fn sample(prefix: &str) -> Result<Vec<(LockKey, FencedValue)>> {
    // As in the lock sample, this key is too long for a register's record name.
    let long = format!("long{}", "/a".repeat(64));
    let entries = [
        // This key is also held as a lock.
        ("invoice/42", 7, 1, "page 12"),
        (r#"Größe = {50%} 'a' "b" \*"#, i64::MAX.unsigned_abs(), u64::MAX, "\0\u{1f}é >>>???"),
        ("}a{", 1, 0, ""),
        (&long, 9_000_000_000_000_001, 1 << 63, "1 2\u{1f}3"),
    ];
    let entry = |(key, token, nonce, bytes): (&str, u64, u64, &str)| {
        let version = ValueVersion::new(FencingToken::try_from(token)?, nonce);
        Ok((LockKey::new(format!("{prefix}{key}"))?, FencedValue::new(version, bytes)))
    };
    entries.into_iter().map(entry).collect()
}

pub(crate) async fn write(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let values = provider.as_values().ok_or("the store has no values")?;
    for (key, value) in sample(prefix)? {
        let write = values.swap_value(&key, None, &value, Ttl::new(TTL)?).await?;
        assert_eq!(write, ValueWrite::Written, "{key}");
    }
    Ok(())
}

/// Checks that each value can be read, and replaced only by a write that expects its version.
pub(crate) async fn check(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let values = provider.as_values().ok_or("the store has no values")?;
    for (key, value) in sample(prefix)? {
        assert_eq!(values.read_value(&key).await?.value.as_ref(), Some(&value), "{key}");
        let next = FencedValue::new(ValueVersion::new(value.version.token, 42), "next");
        for (expected, response) in
            [(None, ValueWrite::Conflict), (Some(value.version), ValueWrite::Written)]
        {
            assert_eq!(
                values.swap_value(&key, expected, &next, Ttl::MAX).await?,
                response,
                "{key}"
            );
        }
    }
    Ok(())
}
