//! `backend::Connections`, on a simulated server.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::{FutureExt as _, join_all};
use lock_core::backend::{Connections, Effect};
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout};

const MS: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Server {
    /// How many milliseconds connecting takes.
    connect_time: AtomicU32,
    /// If this is not zero, the server refuses further connections than these.
    capacity: AtomicU32,
    attempts: AtomicU32,
    open: AtomicU32,
    requests: AtomicU32,
}

struct Session {
    number: u32,
    server: Arc<Server>,
}

impl Session {
    /// Returns the session's number after `millis`.
    async fn request(&self, millis: u32) -> Result<u32> {
        self.server.requests.fetch_add(1, SeqCst);
        sleep(millis * MS).await;
        Ok(self.number)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.server.open.fetch_sub(1, SeqCst);
    }
}

fn start(max: usize) -> (Arc<Server>, Connections<Arc<Session>>) {
    let server = Arc::new(Server { connect_time: 5.into(), ..Server::default() });
    let target = Arc::clone(&server);
    let connections = Connections::new(move || connect(Arc::clone(&target)));
    (server, connections.with_max(max))
}

async fn connect(server: Arc<Server>) -> Result<Arc<Session>> {
    let number = server.attempts.fetch_add(1, SeqCst);
    sleep(server.connect_time.load(SeqCst) * MS).await;
    if (1..=server.open.load(SeqCst)).contains(&server.capacity.load(SeqCst)) {
        return Err(Error::new(ErrorKind::Unavailable, "too many connections"));
    }
    server.open.fetch_add(1, SeqCst);
    Ok(Arc::new(Session { number, server }))
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Share,
    Lend,
}

impl Way {
    const BOTH: [Self; 2] = [Self::Share, Self::Lend];

    async fn request(self, connections: &Connections<Arc<Session>>, millis: u32) -> Result<u32> {
        match self {
            Self::Share => connections.share(async |session| session.request(millis).await).await,
            Self::Lend => {
                connections.lend(async move |session| session.request(millis).await).await
            }
        }
    }

    async fn fail(self, connections: &Connections<Arc<Session>>, kind: ErrorKind) -> Error {
        let failure = Err::<(), _>(Error::new(kind, "failed"));
        sleep(MS).await;
        match self {
            Self::Share => connections.share(async |_| failure).await.unwrap_err(),
            Self::Lend => connections.lend(async |_| failure).await.unwrap_err(),
        }
    }
}

/// Covers G3.
#[test]
fn each_runtime_has_a_connection_until_it_shuts_down() {
    for way in Way::BOTH {
        let (server, connections) = start(1);
        let runtime = || Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtimes = [runtime().unwrap(), runtime().unwrap()];

        for number in [0, 1, 0, 1] {
            let used = runtimes[number as usize].block_on(way.request(&connections, 1));
            assert_eq!(used.unwrap(), number, "{way:?}");
        }
        drop(runtimes);
        assert_eq!(server.open.load(SeqCst), 0, "{way:?}");
    }
}

#[test]
fn request_without_a_runtime_is_an_error() {
    let (_, connections) = start(1);
    for way in Way::BOTH {
        let error = way.request(&connections, 1).now_or_never().unwrap().unwrap_err();
        assert!(error.is_misconfigured(), "{way:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_connections_closes_them_and_leaves_no_task() {
    let (server, connections) = start(3);
    join_all((0..3).map(|_| Way::Lend.request(&connections, 100))).await;
    assert_eq!(server.open.load(SeqCst), 3);

    drop(connections);
    sleep(MS).await;
    assert_eq!(server.open.load(SeqCst), 0);
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

///
#[tokio::test(start_paused = true)]
async fn failed_request_is_resent_only_if_its_connection_was_open_before() {
    for way in Way::BOTH {
        let (server, connections) = start(3);
        join_all((0..3).map(|_| way.request(&connections, 100))).await;

        assert!(way.fail(&connections, ErrorKind::Unavailable).await.is_disconnected(), "{way:?}");
        assert_eq!(server.open.load(SeqCst), 0, "{way:?}: the idle connections are closed too");
        assert!(!way.fail(&connections, ErrorKind::Unavailable).await.is_disconnected(), "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_errors_keep_the_connection() {
    for way in Way::BOTH {
        let (_, connections) = start(1);
        way.request(&connections, 1).await.unwrap();
        assert!(!way.fail(&connections, ErrorKind::Foreign).await.is_disconnected(), "{way:?}");
        assert_eq!(way.request(&connections, 1).await.unwrap(), 0, "{way:?}");
    }
}

///
#[tokio::test(start_paused = true)]
async fn silent_connections_are_replaced() {
    for way in Way::BOTH {
        let (_, connections) = start(3);
        let silent = (0..3).map(|_| timeout(2_000 * MS, way.request(&connections, 60_000)));
        assert!(join_all(silent).await.iter().all(Result::is_err));

        let began = Instant::now();
        assert_ne!(way.request(&connections, 1).await.unwrap(), 0, "{way:?}");
        assert!(began.elapsed() < 100 * MS, "{way:?}: {:?}", began.elapsed());
    }
}

/// Covers G6.
#[tokio::test(start_paused = true)]
async fn slow_connection_is_kept_after_a_timeout() {
    for way in Way::BOTH {
        let (server, connections) = start(2);
        way.request(&connections, 1).await.unwrap();
        server.connect_time.store(7_500, SeqCst);

        timeout(2_000 * MS, way.request(&connections, 2_500)).await.unwrap_err();
        assert_eq!(way.request(&connections, 2_500).await.unwrap(), 0, "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn connecting_that_hangs_is_given_up() {
    let (server, connections) = start(1);
    server.connect_time.store(u32::MAX, SeqCst);
    let error = Way::Share.request(&connections, 1).await.unwrap_err();
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::NotApplied));

    server.connect_time.store(5, SeqCst);
    Way::Share.request(&connections, 1).await.unwrap();
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn callers_that_are_not_polled_keep_no_connection() {
    let (_, connections) = start(2);
    let request = || Box::pin(Way::Lend.request(&connections, 1));
    request().await.unwrap();

    let mut unpolled: Vec<_> = (0..20).map(|_| request()).collect();
    for one in &mut unpolled {
        // Enough polls to reach the connection, but no time passes for a response.
        assert!((0..5).all(|_| one.now_or_never().is_none()));
    }

    timeout(100 * MS, request()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn abandoned_request_is_not_sent() {
    let (server, connections) = start(1);
    for millis in [200, 1] {
        timeout(50 * MS, Way::Lend.request(&connections, millis)).await.unwrap_err();
    }

    sleep(1_000 * MS).await;
    assert_eq!(server.requests.load(SeqCst), 1);
}

/// The late response must not be taken for that of the next request.
#[tokio::test(start_paused = true)]
async fn connection_of_an_unfinished_request_is_closed() {
    let (server, connections) = start(1);
    let hangs = connections.lend(async |_session| pending::<Result<()>>().await);
    timeout(100 * MS, hangs).await.unwrap_err();
    sleep(5_000 * MS).await;
    assert_eq!(server.open.load(SeqCst), 0);

    let panics = connections.lend::<(), _>(async |_session| panic!("in the middle of a request"));
    assert!(panics.await.unwrap_err().to_string().contains("in the middle of a request"));
    assert_eq!(server.open.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn impatient_crowd_opens_no_more_connections_than_allowed() {
    let (server, connections) = start(10);
    let client = async |_| {
        for _ in 0..20 {
            let _ = timeout(150 * MS, Way::Lend.request(&connections, 100)).await;
        }
    };
    join_all((0..500).map(client)).await;
    assert_eq!(server.attempts.load(SeqCst), 10);
}

#[tokio::test(start_paused = true)]
async fn full_server_serves_every_request_and_is_rarely_asked_for_more() {
    let (server, connections) = start(10);
    server.capacity.store(1, SeqCst);
    let client = async |_| {
        for _ in 0..100 {
            Way::Lend.request(&connections, 1).await.unwrap();
        }
    };

    let began = Instant::now();
    join_all((0..20).map(client)).await;
    let allowed = 10 * (began.elapsed().as_secs() + 1);
    assert!(u64::from(server.attempts.load(SeqCst)) <= allowed);
}
