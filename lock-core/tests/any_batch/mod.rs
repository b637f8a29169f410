//! Batches of renewals, without a client. The tests of the stores include this file.

use std::time::Duration;

use lock_core::LockProvider;
use lock_core::backend::{Attempt, Claim, MAX_BATCH, Mode};

use crate::support::soon;

/// Acquires a key, and returns the claim.
pub(crate) async fn held(provider: &impl LockProvider, key: &str, mode: Mode) -> Claim {
    let claim = Claim::mint(key, Duration::from_secs(600)).unwrap().with_mode(mode);
    let attempt = provider.lock(claim.clone()).try_acquire().await.unwrap();
    assert!(matches!(attempt, Attempt::Granted(_)), "{attempt:?}");
    claim
}

/// Sends a batch, and returns which claims it has confirmed.
pub(crate) async fn confirmed(provider: &impl LockProvider, claims: &[Claim]) -> Vec<bool> {
    let answers = soon(provider.as_renew_batch().unwrap().renew_batch(claims)).await;
    answers.unwrap().iter().map(Option::is_some).collect()
}

/// Acquires the keys of a full batch, some of them as a reader.
pub(crate) async fn full_batch(provider: &impl LockProvider) -> Vec<Claim> {
    let mut claims = Vec::new();
    for number in 0..MAX_BATCH {
        let mode = [Mode::Exclusive, Mode::Shared][number % 2];
        claims.push(held(provider, &format!("k{number}"), mode).await);
    }
    claims
}
