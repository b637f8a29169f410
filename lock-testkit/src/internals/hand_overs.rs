//! A check of hand-overs that this workspace's stores must pass, although others need not.

use std::time::Duration;

use lock_core::__client::is_repeated;
use lock_core::LockProvider;
use lock_core::backend::{Attempt, Claim, Limit, Mode, Transfer};

/// Asserts that a hand-over is marked as repeated if, and only if, it releases nothing.
pub async fn assert_repeats_are_marked(provider: &dyn LockProvider) {
    for mode in [Mode::Exclusive, Mode::Permit { of: Limit::new(2).unwrap() }] {
        let claim = || Claim::mint("k", Duration::from_secs(60)).unwrap().with_mode(mode);
        let [first, second, third] = [(); 3].map(|()| claim());

        let acquire = async |claim: &Claim| {
            let attempt = provider.lock(claim.clone()).try_acquire().await.unwrap();
            assert!(matches!(attempt, Attempt::Granted(_)), "{attempt:?}");
        };
        let is_marked = async |from: &Claim, to: &Claim| {
            let lock = provider.lock(from.clone());
            let transfer = lock.as_hand_over().unwrap().hand_over(to).await.unwrap();
            let Transfer::Granted { grant, .. } = transfer else { panic!("{transfer:?}") };
            is_repeated(grant)
        };

        acquire(&first).await;
        assert!(!is_marked(&first, &second).await, "{mode:?}");
        assert!(is_marked(&first, &second).await, "{mode:?}");
        if mode != Mode::Exclusive {
            acquire(&third).await;
            assert!(!is_marked(&third, &second).await, "the third owner's permit was released");
        }
        let _ = provider.lock(second).release().await.unwrap();
    }
}
