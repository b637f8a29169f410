//! The property test in `docs/testing.md`, which must find its bug.

use std::cell::RefCell;
use std::time::Duration;

use leasehold::LockClient;
use leasehold::testkit::search::{incidents, simulate_each};
use proptest::prelude::*;

async fn issue(locks: LockClient, issued: &RefCell<Vec<usize>>) -> leasehold::Result<()> {
    let next_number = async |_lease| {
        let next = issued.borrow().len() + 1;
        tokio::time::sleep(Duration::from_secs(5)).await;
        issued.borrow_mut().push(next);
    };
    locks.lock("numbers").run(next_number).await
}

proptest! {
    #![proptest_config(crate::search::seeded())] // not in the manual
    #[should_panic(expected = "Test failed: issued [1, 1")] // not in the manual
    #[test]
    fn numbers_are_unique(incidents in incidents(&["numbers"])) {
        let issued = RefCell::default();
        let _results = simulate_each(&incidents, async |_, locks| issue(locks, &issued).await);

        let issued = issued.take();
        prop_assert!(issued.is_sorted_by(|a, b| a < b), "issued {issued:?}");
    }
}
