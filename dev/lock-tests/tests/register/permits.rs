//! How a provider's permits share their writes, under a limit of ten requests.

use lock_core::{Error, LockClient, LockGuard};
use lock_memory::{Fault, Faults, Verb};
use lock_register::Limits;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::api::{ms, secs};
use crate::server::Server;

fn pooled(server: Server) -> Server {
    server.state().max_requests = Some(10);
    server
}

#[tokio::test(start_paused = true)]
async fn request_limit_does_not_split_the_permits_of_a_write() {
    let client = pooled(Server::start()).connect(20);
    let locks = LockClient::new(client.provider.clone().with_queue());
    let work = |_| locks.semaphore("k", 50).run(async |_| sleep(secs(1)).await);
    let holders: JoinSet<_> = (0..50).map(work).collect();
    assert!(holders.join_all().await.iter().all(Result::is_ok));
    assert_eq!(client.take_calls().len(), 8);
}

/// Covers W2.
#[tokio::test(start_paused = true)]
async fn waiters_ask_together_on_every_register() {
    for server in [Server::cheap(), Server::start()] {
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
        assert!(round_trips < 30.0, "{round_trips}");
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

/// With a round trip of 20 ms, the attempts read at 10 ms and write at 30 ms.
async fn cancel_attempts_after(locks: &LockClient, count: usize, millis: u64) {
    let attempt = |_| timeout(ms(millis), locks.semaphore("k", 100).try_acquire());
    let attempts: JoinSet<_> = (0..count).map(attempt).collect();
    assert!(attempts.join_all().await.iter().all(Result::is_err));
    locks.drain().await;
}

fn stored(server: &Server) -> Value {
    serde_json::from_slice(&server.state().rows["k"].record).unwrap()
}

/// In a crowd, each needless undo would cost the others a race.
///
/// Covers U1.
#[tokio::test(start_paused = true)]
async fn attempts_are_not_undone_before_their_write_or_after_it_has_lost() {
    for count in [1, 20] {
        let server = Server::start();
        let locks = LockClient::new(server.connect(20).provider);
        cancel_attempts_after(&locks, count, 15).await;
        assert_eq!(server.state().writes, 0);

        let rival = LockClient::new(server.connect(0).provider);
        let overtake = async {
            sleep(ms(25)).await;
            rival.lock("k").run(async |_| ()).await.unwrap();
        };
        tokio::join!(cancel_attempts_after(&locks, count, 45), overtake);
        assert_eq!(server.state().writes, 2);
    }
}

/// Covers U1.
#[tokio::test(start_paused = true)]
async fn undos_that_share_a_write_free_every_permit_without_filling_the_record() {
    let server = Server::start();
    let locks = LockClient::new(server.connect(20).provider);
    cancel_attempts_after(&locks, 100, 35).await;

    assert!(server.state().writes > 1);
    assert!(locks.inspect("k").await.unwrap().is_free());
    let tombstones = stored(&server)["undone"].as_object().map_or(0, |all| all.len());
    assert!(tombstones < server.state().writes, "{tombstones}");
}

#[tokio::test(start_paused = true)]
async fn readers_that_fit_into_the_record_are_not_rejected_with_the_others() {
    let server = Server::start();
    server.state().limits = Limits::default().with_record(16 * 1024);
    let locks = LockClient::new(server.connect(20).provider);
    let reader = locks.lock("k").shared().metadata("m".repeat(2_000));

    let attempts: JoinSet<_> = (0..10).map(|_| reader.clone().try_acquire()).collect();
    let guards: Vec<LockGuard> = attempts.join_all().await.into_iter().flatten().collect();
    assert!(guards.len() >= 4, "{}", guards.len());
    assert!(reader.try_acquire().await.unwrap_err().is_unsupported());
}

#[tokio::test(start_paused = true)]
async fn readers_beyond_the_limit_are_rejected_without_further_requests() {
    let client = Server::start().connect(20);
    let reader = LockClient::new(client.provider.clone()).lock("k").shared();
    let attempts: JoinSet<_> = (0..500).map(|_| reader.clone().try_acquire()).collect();
    let results = attempts.join_all().await;

    let rejected = results.iter().filter(|one| one.as_ref().is_err_and(Error::is_unsupported));
    assert_eq!(rejected.count(), 300);
    assert!(client.take_calls().len() < 20);
}
