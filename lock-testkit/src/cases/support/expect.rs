//! Assertions on responses. A failure names the guarantee, the owner, the key and the calling line.

use std::fmt::Debug;
use std::time::Duration;

use lock_core::backend::{Attempt, Release, Renewal, Signal, Subscription, Transfer, Ttl};
use lock_core::clock::Sleep;
use lock_core::{FencingToken, Holder, LockKey, Result};

use crate::subject::Subject;
use crate::tracking::handle::Handle;
use crate::tracking::resend::Resent;

/// Sends a request and extracts the expected part of the response. Panics on an error or any other
/// response.
#[track_caller]
fn expect<T: Debug, R>(
    lock: &Handle,
    request: impl Future<Output = Result<T>> + Send,
    expected: impl AsRef<str> + Send,
    pick: impl FnOnce(&T) -> Option<R> + Send,
) -> impl Future<Output = R> + Send {
    let failure = lock.failure();
    async move {
        let response = match request.await {
            Ok(response) => response,
            Err(error) => failure.of(expected.as_ref(), error),
        };
        match pick(&response) {
            Some(picked) => picked,
            None => failure.of(expected.as_ref(), response),
        }
    }
}

fn fencing_of(attempt: &Attempt) -> Option<Option<FencingToken>> {
    match attempt {
        Attempt::Granted(grant) => Some(grant.fencing),
        _ => None,
    }
}

/// Asserts a grant.
#[track_caller]
pub(in crate::cases) fn grant(lock: &Handle) -> impl Future<Output = Option<FencingToken>> + Send {
    expect(lock, lock.try_acquire(), "a grant", fencing_of)
}

/// Acquires the key `k` with a long TTL, and returns it with its holder.
pub(in crate::cases) async fn held_key(subject: &Subject) -> (LockKey, Handle) {
    let key = subject.key("k");
    let holder = subject.lock(&key, subject.long());
    grant(&holder).await;
    (key, holder)
}

/// Asserts that repeating the attempt returns the existing grant.
#[track_caller]
pub(in crate::cases) fn expect_same(
    lock: &Handle,
    token: Option<FencingToken>,
) -> impl Future<Output = ()> + Send {
    let expected = format!("the same grant with token {token:?}, because it was not released");
    let is_same = move |attempt: &Attempt| (fencing_of(attempt) == Some(token)).then_some(());
    expect(lock, lock.try_acquire(), expected, is_same)
}

/// Asserts that a renewal succeeds and keeps the token.
#[track_caller]
pub(in crate::cases) fn renew_with(
    lock: &Handle,
    token: Option<FencingToken>,
) -> impl Future<Output = ()> + Send {
    let expected = format!("a renewal with token {token:?}, because this owner holds the key");
    expect(lock, lock.renew(lock.claim().ttl()), expected, move |renewal| {
        matches!(renewal, Renewal::Renewed(grant) if grant.fencing == token).then_some(())
    })
}

/// Asserts that a permit is granted with this seat.
#[track_caller]
pub(in crate::cases) fn expect_seat(lock: &Handle, seat: u32) -> impl Future<Output = ()> + Send {
    let expected = format!("a permit with seat {seat}, because that is the lowest free seat");
    expect(lock, lock.try_acquire(), expected, move |attempt| match attempt {
        Attempt::Granted(grant) => (grant.seat == Some(seat)).then_some(()),
        _ => None,
    })
}

/// Asserts that an attempt with a fencing floor is granted.
#[track_caller]
pub(in crate::cases) fn grant_above(
    lock: &Handle,
    floor: FencingToken,
) -> impl Future<Output = Option<FencingToken>> + Send {
    expect(lock, lock.try_acquire_above(floor), "a grant", fencing_of)
}

const HELD: &str = "`Held`, because another owner holds the key";

/// Asserts that another owner holds the key.
#[track_caller]
pub(in crate::cases) fn expect_held(
    lock: &Handle,
) -> impl Future<Output = Option<Duration>> + Send {
    expect(lock, lock.try_acquire(), HELD, |attempt| match attempt {
        Attempt::Held(busy) => Some(busy.remaining),
        _ => None,
    })
}

/// Joins the queue, and asserts that another owner holds the key.
#[track_caller]
pub(in crate::cases) fn enqueue(lock: &Handle) -> impl Future<Output = ()> + Send {
    let is_held = |attempt: &Attempt| matches!(attempt, Attempt::Held(_)).then_some(());
    expect(lock, lock.enqueue(), "`Held`, because this owner has to wait in the queue", is_held)
}

/// Registers for a release hint, and asserts that another owner holds the key.
#[track_caller]
pub(in crate::cases) fn listen(lock: &Handle) -> impl Future<Output = ()> + Send {
    let is_held = |attempt: &Attempt| matches!(attempt, Attempt::Held(_)).then_some(());
    expect(lock, lock.listen(), HELD, is_held)
}

/// Releases the key, and asserts that the owner held it.
#[track_caller]
pub(in crate::cases) fn release(lock: &Handle) -> impl Future<Output = ()> + Send {
    let release = lock.release_in_detail();
    let expected = "`Released`, because this owner holds the key";
    // If an earlier copy may have freed the key, `NotHeld` is as good as `Released`.
    let release = async move {
        let Resent { response, has_stray } = release.await?;
        Ok(if has_stray { Release::Released } else { response })
    };
    expect(lock, release, expected, |release| {
        matches!(release, Release::Released | Release::Contested).then_some(())
    })
}

/// Asserts that a release returns `NotHeld`.
#[track_caller]
pub(in crate::cases) fn expect_not_held(lock: &Handle) -> impl Future<Output = ()> + Send {
    let expected = "`NotHeld`, because this owner does not hold the key";
    let is_match = |release: &Release| (*release == Release::NotHeld).then_some(());
    expect(lock, lock.release(), expected, is_match)
}

/// Asserts that an attempt is rejected because the owner was undone.
#[track_caller]
pub(in crate::cases) fn expect_undone(lock: &Handle) -> impl Future<Output = ()> + Send {
    let expected = "`Undone`, because this owner has already released";
    let is_match = |attempt: &Attempt| (*attempt == Attempt::Undone).then_some(());
    expect(lock, lock.try_acquire(), expected, is_match)
}

/// Renews, and returns whether the owner held the key.
pub(in crate::cases) async fn try_renew(lock: &Handle) -> bool {
    let ttl = lock.claim().ttl();
    matches!(lock.renew(ttl).await.unwrap(), Renewal::Renewed(_))
}

/// Renews for the claim's TTL, and asserts that the owner held the key.
#[track_caller]
pub(in crate::cases) fn renew(lock: &Handle) -> impl Future<Output = Option<FencingToken>> + Send {
    renew_for(lock, lock.claim().ttl())
}

/// Renews for `ttl`, and asserts that the owner held the key.
#[track_caller]
pub(in crate::cases) fn renew_for(
    lock: &Handle,
    ttl: Ttl,
) -> impl Future<Output = Option<FencingToken>> + Send {
    let expected = "a renewal, because this owner holds the key";
    expect(lock, lock.renew(ttl), expected, |renewal| match renewal {
        Renewal::Renewed(grant) => Some(grant.fencing),
        Renewal::Lost => None,
    })
}

/// Asserts that a renewal returns `Lost`.
#[track_caller]
pub(in crate::cases) fn expect_lost(lock: &Handle) -> impl Future<Output = ()> + Send {
    let expected = "`Lost`, because this owner does not hold the key";
    let is_match = |renewal: &Renewal| (*renewal == Renewal::Lost).then_some(());
    expect(lock, lock.renew(lock.claim().ttl()), expected, is_match)
}

/// Asserts that a hand-over succeeds. Returns the new token and whether others are waiting.
#[track_caller]
pub(in crate::cases) fn hand_over<'a>(
    lock: &'a Handle,
    next: &'a Handle,
) -> impl Future<Output = (Option<FencingToken>, bool)> + Send + 'a {
    expect(
        lock,
        lock.hand_to(next.claim()),
        "a hand-over, because this owner holds the key",
        |transfer| match transfer {
            Transfer::Granted { grant, others } => Some((grant.fencing, *others)),
            _ => None,
        },
    )
}

/// Asserts that a hand-over fails because the owner does not hold the key.
#[track_caller]
pub(in crate::cases) fn expect_not_handed<'a>(
    lock: &'a Handle,
    next: &'a Handle,
) -> impl Future<Output = ()> + Send + 'a {
    let expected = "`NotHeld`, because this owner does not hold the key";
    let is_match = |transfer: &Transfer| (*transfer == Transfer::NotHeld).then_some(());
    expect(lock, lock.hand_to(next.claim()), expected, is_match)
}

/// Asserts that a hand-over frees the key because the next owner is not eligible.
#[track_caller]
pub(in crate::cases) fn expect_refused<'a>(
    lock: &'a Handle,
    next: &'a Handle,
    why: &str,
) -> impl Future<Output = ()> + Send + 'a {
    let is_match = |transfer: &Transfer| (*transfer == Transfer::Refused).then_some(());
    expect(lock, lock.hand_to(next.claim()), format!("`Refused`, because {why}"), is_match)
}

/// Asserts that raising the fencing token fails because the owner does not hold the key.
#[track_caller]
pub(in crate::cases) fn expect_not_raised(
    lock: &Handle,
    to: FencingToken,
) -> impl Future<Output = ()> + Send {
    let expected = "`None`, because this owner does not hold the key";
    expect(lock, lock.raise(to), expected, |token| token.is_none().then_some(()))
}

/// Asserts that the owner holds the key and raises its fencing token.
#[track_caller]
pub(in crate::cases) fn raise(lock: &Handle, to: FencingToken) -> impl Future<Output = ()> + Send {
    let expected = "the raised token, because this owner holds the key";
    expect(lock, lock.raise(to), expected, move |token| (*token == Some(to)).then_some(()))
}

/// Asserts that inspection reports this owner as the holder.
#[track_caller]
pub(in crate::cases) fn expect_holder(lock: &Handle) -> impl Future<Output = Holder> + Send {
    let failure = lock.failure();
    async move {
        match lock.inspect().await.unwrap() {
            Some(holder) if holder.owner() == lock.claim().owner_token().fingerprint() => holder,
            other => failure.of("an inspection that reports this owner", other),
        }
    }
}

/// Asserts that the queue grants the key to this waiter and notifies it, then confirms the grant.
#[track_caller]
pub(in crate::cases) fn expect_served(
    timeout: Sleep,
    lock: &Handle,
    subscription: &mut Subscription,
) -> impl Future<Output = Option<FencingToken>> + Send {
    let failure = lock.failure();
    let served = served(timeout, lock, subscription);
    async move {
        let ended = "a closed subscription";
        served.await.unwrap_or_else(|()| failure.of("a grant signal from the queue", ended))
    }
}

/// Like [`expect_served`], but returns an error if the subscription closes.
#[track_caller]
pub(in crate::cases) fn served(
    timeout: Sleep,
    lock: &Handle,
    subscription: &mut Subscription,
) -> impl Future<Output = Result<Option<FencingToken>, ()>> + Send {
    let failure = lock.failure();
    async move {
        let mut timeout = timeout;
        loop {
            let reported = tokio::select! {
                reported = subscription.next() => reported,
                () = &mut timeout => failure.of("a grant signal from the queue", "no signal"),
            };
            match reported {
                Some(Signal::Granted) => return Ok(grant(lock).await),
                // A hint may be spurious, or may stand in for either signal.
                Some(_) => match lock.enqueue().await {
                    Ok(Attempt::Granted(grant)) => return Ok(grant.fencing),
                    Ok(Attempt::Held(_)) => {}
                    other => failure.of("a grant or a position in the queue", other),
                },
                None => return Err(()),
            }
        }
    }
}

/// Asserts that this waiter is notified of a release.
#[track_caller]
pub(in crate::cases) fn expect_hint(
    timeout: Sleep,
    lock: &Handle,
    subscription: &mut Subscription,
) -> impl Future<Output = ()> + Send {
    let failure = lock.failure();
    async move {
        tokio::select! {
            reported = subscription.next() => match reported {
                Some(_) => {}
                None => failure.of("a release signal", "a closed subscription"),
            },
            () = timeout => failure.of("a release signal", "no signal"),
        }
    }
}
