//! Idempotency keys with stored responses, on the memory store in virtual time.

mod reading;
mod repeats;
mod storage;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::observe::{Event, EventKind, Observer, RecipeEvent};
use lock_core::{Error, ErrorKind, Lease, LockClient, Result};
use lock_memory::{Faults, MemoryProvider};
use lock_recipes::{Once, OnceRequest, Rejection, Responses};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_hours(24);

/// Collects the name and outcome of each `OnceRun` event.
#[derive(Debug, Default)]
struct Outcomes(Mutex<Vec<String>>);

impl Observer for Outcomes {
    fn on_event(&self, event: &Event) {
        if let EventKind::Recipe(RecipeEvent::OnceRun { outcome, took }) = event.kind() {
            let took = took.map(|took| format!(" {took:?}")).unwrap_or_default();
            self.0.lock().unwrap().push(format!("{} {}{took}", event.key(), outcome.name()));
        }
    }
}

struct World {
    store: MemoryProvider,
    faults: Faults,
    outcomes: Arc<Outcomes>,
    locks: LockClient,
    once: Once,
    payments: Responses,
}

async fn world() -> World {
    let store = MemoryProvider::new();
    let faults = Faults::new();
    let outcomes = Arc::default();
    let locks = LockClient::builder(faults.around(store.clone()));
    let locks = locks.observer(Arc::<Outcomes>::clone(&outcomes)).build().unwrap();
    let once = Once::new(&locks, "payment", DAY).unwrap();
    let payments = once.clone().with_responses().await.unwrap();
    World { store, faults, outcomes, locks, once, payments }
}

impl World {
    /// The request that most tests repeat.
    fn request(&self) -> OnceRequest {
        self.payments.request("7").unscoped().payload("20 EUR")
    }

    fn waiting_request(&self, time: Duration) -> OnceRequest {
        self.payments.clone().wait_at_most(time).request("7").unscoped().payload("20 EUR")
    }
}

/// Sends a request whose work takes ten seconds and returns `receipt`.
async fn send(request: OnceRequest, receipt: u32) -> Result<u32, Rejection> {
    let work = move |_| async move {
        sleep(10 * SECOND).await;
        Ok::<_, Error>(receipt)
    };
    request.run_json(work).await.unwrap().into_result()
}

async fn after<F: Future>(time: Duration, future: F) -> F::Output {
    sleep(time).await;
    future.await
}

async fn fail(_: Lease) -> Result<u32> {
    sleep(10 * SECOND).await;
    Err(Error::new(ErrorKind::Unavailable, "the bank is down"))
}

async fn forbidden(_: Lease) -> Result<Vec<u8>> {
    panic!("the work must not run")
}
