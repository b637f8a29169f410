//! Cases for passing a lock on with a ticket. A store without tickets skips them as optional.

use lock_core::{Error, LockClient, LockGuard, Ticket};
use tokio::task::JoinSet;

use super::store::{Store, Verdict, ms, needs, ttl};
use crate::base::skip::{Skip, SkipKind};

pub(super) fn optional(skip: Skip) -> Skip {
    Skip { kind: SkipKind::OptIn, ..skip }
}

/// Passes a lock on, or checks that the caller keeps it and skips the case.
pub(super) async fn pass_on(guard: LockGuard) -> Result<Ticket, Skip> {
    let failed = match guard.pass_on().await {
        Ok(ticket) => return Ok(ticket),
        Err(failed) => failed,
    };
    let text = failed.to_string();
    let guard = failed.into_guard().unwrap_or_else(|| panic!("failed to make a ticket: {text}"));
    guard.release().await.expect("a lock that cannot be passed on should still be held");
    Err(optional(needs("tickets")))
}

async fn assert_used(locks: &LockClient, ticket: &Ticket, when: &str) {
    let result = locks.redeem(ticket).await;
    assert!(
        result.as_ref().is_err_and(Error::is_lost),
        "guarantee H1: redeeming a ticket {when} should report a loss, but returned {result:?}"
    );
}

/// Of concurrent and later deliveries, one gets the key, ahead of any waiter (guarantee H1).
pub(super) async fn h1_a_ticket_works_once(store: &Store) -> Verdict {
    let clients = [store.client(&[]).await?, store.client(&[]).await?];
    let [locks, other] = &clients;
    for round in 0..store.scaled(10) {
        let key = format!("k{round}");
        let guard = locks.lock(&key).try_acquire().await.unwrap();
        let first_token = guard.fencing_token();
        let ticket = pass_on(guard).await?;
        let stranger = other.lock(&key).try_acquire().await;
        assert!(stranger.is_err(), "guarantee H1: a ticket should keep its key locked");
        let waiter = tokio::spawn(other.lock(&key).acquire());

        let mut deliveries = JoinSet::new();
        for locks in clients.iter().cycle().take(6) {
            let locks = locks.clone();
            let ticket = ticket.clone();
            deliveries.spawn(async move { locks.redeem(&ticket).await });
        }

        let mut guards = Vec::new();
        for result in deliveries.join_all().await {
            match result {
                Ok(guard) => guards.push(guard),
                Err(error) => assert!(error.is_lost(), "{error:#}"),
            }
        }
        assert_eq!(guards.len(), 1, "guarantee H1: exactly one delivery should get the key");

        let guard = guards.remove(0);
        assert!(
            first_token.is_none() || guard.fencing_token() > first_token,
            "guarantee H1: a redeemed lock should have a larger fencing token"
        );
        assert_used(other, &ticket, "while its first worker runs").await;
        assert!(!waiter.is_finished(), "guarantee H1: a waiter got the key in between");

        guard.release().await.expect("a second delivery should not affect the first");
        waiter.await.unwrap().unwrap().release().await.unwrap();
        assert_used(locks, &ticket, "after its first worker has finished").await;
        other.lock(&key).acquire().await.unwrap().release().await.unwrap();
    }
    Ok(())
}

/// A ticket that has expired takes neither a free key nor another owner's (guarantee H1).
pub(super) async fn h1_an_expired_ticket_changes_nothing(store: &Store) -> Verdict {
    let locks = store.client(&[]).await?;
    let guard = locks.lock("k").ttl(ttl(&locks, ms(2_000))).try_acquire().await.unwrap();
    let ticket = pass_on(guard).await?;
    let next = locks.lock("k").acquire().await.expect("the ticket should expire");
    assert_used(&locks, &ticket, "for a key that another owner holds").await;
    next.release().await.expect("an expired ticket should not affect another owner");
    assert_used(&locks, &ticket, "for a free key").await;
    locks.lock("k").try_acquire().await.expect("the key should be free").release().await.unwrap();
    Ok(())
}
