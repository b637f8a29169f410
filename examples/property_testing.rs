//! Searches a service for locking bugs with proptest, and replays the ones that it finds.
//!
//! ```sh
//! cargo run --example property_testing --features search    # finds two planted bugs
//! cargo test --example property_testing --features search
//! ```
//!
//! Three replicas bill orders. Whatever happens to their locks, each order must be charged once and
//! invoiced once, and the invoices must be numbered consecutively. In your own crate, enable
//! the feature `testkit-proptest` of `leasehold`.

#![allow(clippy::print_stdout, reason = "examples print their results")]
#![allow(clippy::expect_used, reason = "this is test code, which `main` also runs")]

use std::cell::RefCell;
use std::time::Duration;

use leasehold::fencing::{FencingGate, StaleHolder};
use leasehold::testkit::search::{Incident, incidents, simulate_each};
use leasehold::{Lease, LockClient};
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestCaseResult, TestError, TestRunner};
use tokio::time::sleep;

// --- The code under test.

const KEY: &str = "invoices";

type Order = u64;

/// The mistakes that can be planted in the service. Neither shows unless something goes wrong.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// Relies on the lock alone, so a stale holder can still write an invoice.
    NoFence,
    /// Sends no idempotency key with a payment, so a retry can charge the order again.
    NoIdempotencyKey,
}

/// A billing service, with fakes of the database and the payment provider that its replicas share.
#[derive(Default)]
struct Billing {
    bug: Option<Bug>,
    gate: FencingGate,
    /// Each invoice's number and order.
    invoices: RefCell<Vec<(usize, Order)>>,
    charges: RefCell<Vec<Order>>,
}

impl Billing {
    /// Runs one replica, which retries each order until it succeeds, and starts over after a crash.
    async fn serve(&self, locks: LockClient, orders: &[Order]) {
        for &order in orders {
            let bill = |lease| self.bill(lease, order);
            while !matches!(locks.lock(KEY).run(bill).await, Ok(Ok(()))) {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    async fn bill(&self, lease: Lease, order: Order) -> Result<(), StaleHolder> {
        self.fence(&lease)?;
        if self.invoices.borrow().iter().any(|&(_, invoiced)| invoiced == order) {
            return Ok(());
        }
        let number = self.invoices.borrow().len() + 1;

        self.charge(order).await;

        self.fence(&lease)?;
        self.invoices.borrow_mut().push((number, order));
        Ok(())
    }

    /// Rejects a stale holder, as the database would at the start of a transaction.
    fn fence(&self, lease: &Lease) -> Result<(), StaleHolder> {
        if self.bug == Some(Bug::NoFence) {
            return Ok(());
        }
        self.gate.admit(lease.fencing_token().expect("the store has fencing"), lease.owner())
    }

    /// Takes the money at once, and responds a few seconds later.
    async fn charge(&self, order: Order) {
        let has_key = self.bug != Some(Bug::NoIdempotencyKey);
        let is_known_repeat = has_key && self.charges.borrow().contains(&order);
        if !is_known_repeat {
            self.charges.borrow_mut().push(order);
        }
        sleep(Duration::from_secs(order)).await;
    }
}

// --- The property.

/// Bills six orders on three replicas while the incidents happen, and then checks the books.
fn check(bug: Option<Bug>, incidents: &[Incident]) -> TestCaseResult {
    let billing = Billing { bug, ..Billing::default() };
    let orders = [[1, 4], [2, 5], [3, 6]];
    simulate_each(incidents, async |replica, locks| billing.serve(locks, &orders[replica]).await);

    let (numbers, mut invoiced): (Vec<_>, Vec<_>) = billing.invoices.take().into_iter().unzip();
    let mut charged = billing.charges.take();
    invoiced.sort();
    charged.sort();

    prop_assert!(numbers == [1, 2, 3, 4, 5, 6], "the invoices are numbered {numbers:?}");
    prop_assert!(invoiced == [1, 2, 3, 4, 5, 6], "the invoiced orders are {invoiced:?}");
    prop_assert!(charged == [1, 2, 3, 4, 5, 6], "the charged orders are {charged:?}");
    Ok(())
}

/// Tries the same cases in every run, and saves no failures. With proptest's defaults, each run
/// tries new cases, and failures are saved in a file.
fn config() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() }
}

/// Searches for incidents that expose a bug. Returns what went wrong, and the shrunk incidents.
fn search(bug: Bug) -> (String, Vec<Incident>) {
    let mut runner = TestRunner::new(config());
    match runner.run(&incidents(&[KEY]), |incidents| check(Some(bug), &incidents)) {
        Err(TestError::Fail(reason, incidents)) => (reason.to_string(), incidents),
        other => unreachable!("the search for {bug:?} ended with {other:?}"),
    }
}

fn main() {
    for bug in [Bug::NoFence, Bug::NoIdempotencyKey] {
        let (reason, incidents) = search(bug);
        println!("{bug:?}: {reason}\n  after {incidents:?}");
    }
}

#[cfg(test)]
mod tests {
    use leasehold::testkit::search::Trouble::*;

    use super::*;

    // This is the test to write for your own service.
    proptest! {
        #![proptest_config(config())]

        #[test]
        fn every_order_is_billed_once(incidents in incidents(&[KEY])) {
            check(None, &incidents)?;
        }
    }

    /// To keep a failure as a regression test, paste the incidents that proptest printed.
    #[test]
    fn stale_holder_cannot_reuse_an_invoice_number() -> TestCaseResult {
        let incidents = [Incident { at_ms: 0, trouble: Expiry { key: "invoices" } }];
        assert!(check(Some(Bug::NoFence), &incidents).is_err());
        check(None, &incidents)
    }

    #[test]
    fn write_without_a_fence_is_found_shrunk_and_replayed() {
        assert_found(Bug::NoFence, "the invoices are numbered");
    }

    #[test]
    fn retry_that_charges_twice_is_found_shrunk_and_replayed() {
        assert_found(Bug::NoIdempotencyKey, "the charged orders are");
    }

    fn assert_found(bug: Bug, symptom: &str) {
        let (reason, incidents) = search(bug);
        assert!(reason.starts_with(symptom), "{reason}");
        assert!(matches!(incidents.len(), 1 | 2), "{incidents:?}");

        for _ in 0..20 {
            let replayed = check(Some(bug), &incidents).unwrap_err();
            assert!(replayed.to_string().ends_with(&reason), "{replayed}");
        }
        check(None, &incidents).unwrap();
    }
}
