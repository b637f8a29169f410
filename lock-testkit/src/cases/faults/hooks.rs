//! Checks that the subject's hooks and extra providers work, since the other cases rely on them.
//!
//! A hook that does nothing would make a correct backend fail many cases.

use lock_core::backend::Attempt;

use super::connections::retry_while_unavailable;
use crate::cases::support::grant;
use crate::subject::Subject;

/// The second provider shares its keys with the first.
pub(crate) async fn another_has_the_same_keys(subject: &Subject) {
    let Some(another) = subject.require_another() else { return };
    let key = subject.key("k");
    let claim = || subject.claim(&key, subject.long());
    let holder = subject.bind_at(subject.provider(), claim());
    grant(&holder).await;
    let response = subject.bind_at(another, claim()).try_acquire().await.unwrap();
    assert!(
        matches!(response, Attempt::Held(_)),
        "`another` should use the same store and prefix as the first provider: {holder} holds its \
         key, but an attempt through `another` got {response:?}"
    );
}

/// `expire_with` expires the lease before it returns.
pub(crate) async fn expire_with_ends_a_lease(subject: &Subject) {
    if !subject.can_expire() {
        return subject.unsupported("it needs `Subject::expire_with`");
    }
    let key = subject.key("k");
    grant(&subject.lock(&key, subject.long())).await;
    subject.expire(&key, subject.long()).await;
    let response = subject.lock(&key, subject.long()).try_acquire().await.unwrap();
    assert!(
        matches!(response, Attempt::Granted(_)),
        "`expire_with` should expire the lease on `{key}`, but the next attempt got {response:?}"
    );
}

/// `lose_data_with` makes the store forget who holds a key.
pub(crate) async fn lose_data_with_frees_all_keys(subject: &Subject) {
    let Some(lose_data) = subject.lose_data() else { return };
    let key = subject.key("k");
    grant(&subject.lock(&key, subject.long())).await;
    lose_data.call(()).await;
    let next = subject.lock(&key, subject.long());
    let response = retry_while_unavailable(subject, "an attempt", || next.try_acquire()).await;
    assert!(
        matches!(response, Attempt::Granted(_)),
        "`lose_data_with` should make the store forget who holds `{key}`, but the next attempt \
         got {response:?}"
    );
}
