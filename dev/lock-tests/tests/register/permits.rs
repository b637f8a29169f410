//! How a provider's permits share their writes, under a limit of ten requests.

use lock_core::LockClient;
use lock_memory::{Fault, Faults, Verb};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::api::{ms, secs};
use crate::server::Server;

fn pooled(server: Server) -> Server {
    server.state().max_requests = Some(10);
    server
}

#[tokio::test(start_paused = true)]
async fn request_limit_does_not_split_the_permits_of_a_write() {
    let client = pooled(Server::cheap()).connect(20);
    let locks = LockClient::new(client.provider.clone().with_queue());
    let work = |_| locks.semaphore("k", 50).run(async |_| sleep(secs(1)).await);
    let holders: JoinSet<_> = (0..50).map(work).collect();
    assert!(holders.join_all().await.iter().all(Result::is_ok));
    assert_eq!(client.take_calls().len(), 8);
}

/// Their attempts would race each other on a store where they do not.
///
/// Covers W2.
#[tokio::test(start_paused = true)]
async fn waiters_ask_together_only_if_they_share_a_write() {
    for (server, expected) in [(Server::cheap(), 0.0..30.0), (Server::start(), 98.0..130.0)] {
        let server = pooled(server);
        let writer = server.queueing_client(0).lock("k").acquire().await.unwrap();
        let permit = server.queueing_client(20).semaphore("k", 50);
        let mut waiters = JoinSet::new();
        for _ in 0..50 {
            waiters.spawn(permit.clone().acquire());
            sleep(ms(100)).await;
        }

        writer.release().await.unwrap();
        let began = Instant::now();
        assert!(waiters.join_all().await.iter().all(Result::is_ok));
        let round_trips = began.elapsed().div_duration_f64(ms(20));
        assert!(expected.contains(&round_trips), "{round_trips}");
    }
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn permits_that_hang_leave_room_for_other_keys() {
    let faults = Faults::new();
    let provider = pooled(Server::cheap()).connect(2).provider.with_queue();
    let locks = LockClient::new(faults.around(provider));
    let kept = locks.semaphore("k", 200).ttl(secs(3)).acquire().await.unwrap();

    let mut stuck = JoinSet::new();
    for _ in 0..20 {
        faults.always(Verb::TryAcquire, Fault::DelayAnswer(secs(60)));
        for _ in 0..40 {
            stuck.spawn(locks.semaphore("k", 200).try_acquire());
        }
        sleep(ms(300)).await;

        faults.clear();
        let began = Instant::now();
        locks.lock("other").run(async |_| ()).await.unwrap();
        assert!(began.elapsed() <= ms(20), "{:?}", began.elapsed());
    }
    kept.release().await.unwrap();
}
