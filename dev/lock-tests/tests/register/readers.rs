//! A key that has as many readers as its record can hold.

use std::sync::mpsc::{Sender, channel};

use lock_core::LockClient;
use lock_core::backend::Limit;
use lock_core::observe::{AcquireOutcome, Event, EventKind, Observer, RequestOutcome};
use lock_register::Limits;

use crate::server::Server;

/// Forwards the events that the metrics count as failures.
#[derive(Debug)]
struct Failures(Sender<Event>);

impl Observer for Failures {
    fn on_event(&self, event: &Event) {
        if let EventKind::Request { outcome: RequestOutcome::Failed(_), .. }
        | EventKind::AcquireEnded { outcome: AcquireOutcome::NotAcquired(_), .. } = event.kind()
        {
            self.0.send(event.clone()).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn full_key_is_free_and_no_failure() {
    let server = Server::start();
    server.state().limits = Limits::default().with_holders(Limit::new(1).unwrap());
    let (sender, failures) = channel();
    let locks = LockClient::builder(server.connect(20).provider).observer(Failures(sender));
    let locks = locks.build().unwrap();
    let _reader = locks.lock("k").shared().acquire().await.unwrap();

    locks.lock("k").until_free().await.unwrap();
    locks.flush().await;
    assert!(failures.try_recv().is_err());

    let error = locks.lock("k").shared().acquire().await.unwrap_err();
    assert!(error.is_unsupported(), "{error}");
}
