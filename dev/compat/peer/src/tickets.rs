//! A sample of a lock that was passed on, which one version leaves and another one redeems.
//!
//! The fixtures contain this sample, so existing entries must never change.

use std::sync::Arc;
use std::time::Duration;

use lock_core::{LockClient, LockProvider, Ticket};

use crate::Result;

const TTL: Duration = Duration::from_hours(1);

/// The key that is passed on, and the one whose fenced value stands in for a message queue.
fn keys(prefix: &str) -> [String; 2] {
    [format!("{prefix}export/Größe 7"), format!("{prefix}message")]
}

pub(crate) async fn write(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    let [key, message] = keys(prefix);
    let guard = client.lock(&*key).ttl(TTL).metadata("host-3").acquire().await?;
    let ticket = guard.pass_on().await?;

    let sender = client.lock(&*message).acquire().await?;
    let lease = sender.lease();
    lease.set_value(&lease.value().await?, ticket.expose(), TTL).await?;
    Ok(sender.release().await?)
}

/// Checks that the ticket keeps its key locked, and can be redeemed exactly once.
pub(crate) async fn check(provider: &Arc<dyn LockProvider>, prefix: &str) -> Result {
    let client = LockClient::new(Arc::clone(provider));
    let [key, message] = keys(prefix);
    let message = client.value(&*message).await?;
    let ticket: Ticket =
        str::from_utf8(message.bytes().ok_or("the ticket is missing")?)?.parse()?;
    assert_eq!((ticket.key().as_str(), ticket.ttl()), (&*key, TTL));

    let rival = client.lock(&*key).try_acquire().await;
    assert!(rival.is_err_and(|error| error.is_held_by_another()));

    let guard = client.redeem(&ticket).await?;
    assert!(client.redeem(&ticket).await.is_err_and(|error| error.is_lost()));
    Ok(guard.release().await?)
}
