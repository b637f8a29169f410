//! Truncated replies leave a command's effect unknown, but must never leave a key locked.

use std::time::{Duration, Instant};

use lock_core::{Error, LockClient, LockGuard};
use lock_harness::redis::Server;
use lock_harness::wait_until;
use lock_redis::{RedisConfig, RedisOptions, RedisProvider};

use crate::support::cutting_proxy::{CuttingProxy, ReplyFault};
use crate::support::{self};

/// How soon a key must be freed, and how long it would otherwise stay locked.
const FREE_TIMEOUT: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(60);
/// Releases avoid a connection on which a reply has been outstanding for this long.
const STALL_THRESHOLD: Duration = Duration::from_millis(60);

/// A server, a client behind the proxy, and the failures found so far.
struct Trial {
    server: Server,
    proxy: CuttingProxy,
    locks: LockClient,
    /// Whether to flush the script cache first, so that the truncated reply is a `NOSCRIPT` error
    /// and the command had no effect.
    flush_scripts: bool,
    /// How many consecutive replies are truncated.
    times: usize,
    /// The distance in bytes between the truncation points tried.
    step: usize,
    tried: usize,
    /// Keys that stayed locked.
    locked: Vec<String>,
    /// Errors whose kind was not `Unavailable`.
    wrong_kind: Vec<String>,
}

impl Trial {
    fn new(server: Server, provider: RedisProvider, proxy: CuttingProxy) -> Self {
        let locks = LockClient::builder(provider).request_timeout(Duration::from_secs(1));
        let locks = locks.build().unwrap();
        let locked = Vec::new();
        let wrong_kind = Vec::new();
        let flush_scripts = false;
        let times = 1;
        let step = 1;
        let tried = 0;
        Self { server, proxy, locks, flush_scripts, times, step, tried, locked, wrong_kind }
    }

    /// Reopens all connections and loads all scripts, ready for the next request.
    async fn warm_up(&self) {
        self.proxy.end_withheld();
        let guard = self.guard("mended").await;
        while guard.renew_to(TTL).await.is_err() {}
        support::released(guard).await;
    }

    async fn guard(&self, key: &str) -> LockGuard {
        self.locks.lock(key).ttl(TTL).acquire().await.unwrap()
    }

    /// Truncates the replies to every kind of request, and the handshakes of new connections.
    async fn run(mut self) {
        for flush_scripts in [false, true] {
            self.flush_scripts = flush_scripts;
            // The `NOSCRIPT` error is longer than other replies.
            self.step *= if flush_scripts { 5 } else { 1 };
            self.cut_everywhere("acquire", async |trial, key, faults| {
                trial.cut_replies(faults);
                trial.locks.lock(key).ttl(TTL).try_acquire().await.map(drop)
            })
            .await;
            self.cut_everywhere("renew", async |trial, key, faults| {
                let guard = trial.guard(key).await;
                trial.cut_replies(faults);
                guard.renew_to(TTL).await
            })
            .await;
            self.cut_everywhere("drop an acquisition", async |trial, key, faults| {
                let acquiring = trial.locks.lock(key).ttl(TTL).acquire();
                trial.proxy.cut_replies([ReplyFault::Withheld]);
                let acquiring = tokio::spawn(acquiring);
                trial.proxy.until_left(0);
                wait_until(|| trial.server.send(&["EXISTS", key]) == ":1\r\n");
                // After this delay, the release uses the other connection.
                tokio::time::sleep(STALL_THRESHOLD).await;
                trial.cut_replies(faults);
                acquiring.abort();
                Ok(())
            })
            .await;
            self.cut_everywhere("drop a guard", async |trial, key, faults| {
                let guard = trial.guard(key).await;
                trial.cut_replies(faults);
                drop(guard);
                Ok(())
            })
            .await;
            self.cut_everywhere("release", async |trial, key, faults| {
                let guard = trial.guard(key).await;
                trial.cut_replies(faults);
                guard.release().await
            })
            .await;
        }
        self.cut_handshakes().await;
        let tried = self.tried;
        let locked = self.locked.len();
        let wrong_kind = self.wrong_kind.len();
        assert!(self.locked.is_empty(), "{locked} of {tried} stayed locked: {:#?}", self.locked);
        assert!(
            self.wrong_kind.is_empty(),
            "{wrong_kind} of {tried} had the wrong kind: {:#?}",
            self.wrong_kind
        );
    }

    fn cut_replies(&self, faults: Vec<ReplyFault>) {
        if self.flush_scripts {
            self.server.command("SCRIPT FLUSH SYNC");
        }
        self.proxy.cut_replies(faults);
    }

    /// Truncates the reply at every `step`th byte in turn.
    async fn cut_everywhere(
        &mut self,
        what: &str,
        request: impl AsyncFn(&Self, &str, Vec<ReplyFault>) -> Result<(), Error>,
    ) {
        let what = if self.flush_scripts { format!("{what}, NOSCRIPT") } else { what.to_owned() };
        // Let the first reply through to measure its length.
        self.warm_up().await;
        request(self, &what, vec![]).await.unwrap();
        let whole = self.proxy.whole();
        assert!((4..100).contains(&whole), "a reply of {whole} bytes");
        for length in (0..=whole).step_by(self.step) {
            let key = format!("{what}, {length} of {whole} bytes");
            self.warm_up().await;
            let result = request(self, &key, vec![ReplyFault::Cut(length); self.times]).await;
            self.check(key, result).await;
        }
    }

    /// Truncates the handshake of a new connection before a release can use it.
    async fn cut_handshakes(&mut self) {
        for length in (0..200).step_by(9) {
            let key = format!("{length} bytes of a handshake");
            self.warm_up().await;
            let guard = self.guard(&key).await;
            self.proxy.cut_connections(vec![ReplyFault::Cut(length); self.times]);
            self.server.command("CLIENT KILL TYPE normal");
            drop(guard);
            self.check(key, Ok(())).await;
        }
    }

    async fn check(&mut self, key: String, result: Result<(), Error>) {
        self.proxy.until_left(self.times - 1);
        self.tried += 1;
        if let Err(error) = result
            && !error.is_unavailable()
        {
            self.wrong_kind.push(format!("{key}: {error}"));
        }
        if !self.is_free_soon(&key).await {
            let left = self.server.send(&["PTTL", &key]);
            self.locked.push(format!("{key}: {} ms left", left.trim().trim_start_matches(':')));
        }
        self.proxy.cut_replies([]);
        self.proxy.cut_connections([]);
    }

    async fn is_free_soon(&self, key: &str) -> bool {
        // Once the test has failed, finish quickly.
        let timeout = if self.locked.is_empty() { FREE_TIMEOUT } else { FREE_TIMEOUT / 10 };
        let deadline = Instant::now() + timeout;
        while self.server.send(&["EXISTS", key]) != ":0\r\n" {
            if Instant::now() > deadline {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        true
    }
}
fn config(port: u16) -> RedisConfig {
    RedisConfig::tcp("127.0.0.1", port)
}

/// The reply is truncated at every byte in turn.
///
/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_reply_leaves_no_key_locked() {
    let server = Server::start();
    let (proxy, port) = CuttingProxy::before(&server);
    let provider = RedisProvider::connect(config(port)).await.unwrap();
    Trial::new(server, provider, proxy).run().await;
}

/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_reply_leaves_no_key_locked_with_a_pool() {
    let server = Server::start();
    let (proxy, port) = CuttingProxy::before(&server);
    let pool = deadpool_redis::Config::from_url(format!("redis://127.0.0.1:{port}"));
    let pool = pool.builder().unwrap().max_size(1).build().unwrap();
    let provider = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap();
    Trial::new(server, provider, proxy).run().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooled_connection_is_discarded_after_a_truncated_reply() {
    let server = Server::start();
    let (proxy, port) = CuttingProxy::before(&server);
    let pool = deadpool_redis::Config::from_url(format!("redis://127.0.0.1:{port}"));
    let pool = pool.builder().unwrap().max_size(1).build().unwrap();
    let provider = RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap();
    let locks = LockClient::new(provider);
    for length in 0..5 {
        locks.lock("k").acquire().await.unwrap().release().await.unwrap();
        proxy.cut_replies([ReplyFault::Cut(length)]);
        let second = locks.lock(format!("cut {length}")).try_acquire().await;
        drop(second.expect("the request is resent on another connection"));
    }
}

/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_reply_leaves_no_key_locked_with_replicas() {
    let server = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let _replica = Server::with(&["--replicaof", "127.0.0.1", &server.port.to_string()]);
    wait_until(|| server.command("INFO replication").contains("state=online"));
    let (proxy, port) = CuttingProxy::before(&server);
    let config = config(port).replicas(1, Duration::from_millis(500));
    let provider = RedisProvider::connect(config).await.unwrap();
    Trial::new(server, provider, proxy).run().await;
}

/// Starts a cluster of one node, which clients reach only through the proxy.
async fn proxied_cluster() -> (Server, CuttingProxy, RedisProvider) {
    let server = Server::with(&["--cluster-enabled", "yes", "--cluster-port", "BUS"]);
    let (proxy, port) = CuttingProxy::before(&server);
    let announced = port.to_string();
    for words in [
        &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"][..],
        &["CONFIG", "SET", "cluster-announce-ip", "127.0.0.1"],
        &["CONFIG", "SET", "cluster-announce-port", &announced],
    ] {
        server.ok(words);
    }
    wait_until(|| server.command("CLUSTER INFO").contains("cluster_state:ok"));

    let provider =
        RedisProvider::connect(RedisConfig::cluster([("127.0.0.1", port)])).await.unwrap();
    (server, proxy, provider)
}

/// The cluster driver retries a request with a truncated reply a limited number of times.
///
/// Covers U1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_replies_leave_no_key_locked_in_a_cluster() {
    let (server, proxy, provider) = proxied_cluster().await;
    let mut trial = Trial::new(server, provider, proxy);
    trial.times = 20;
    trial.step = 4;
    trial.run().await;
}

/// The cluster driver resends the release at once, and returns only the second reply.
///
/// Covers G4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_in_a_cluster_is_excused_only_if_its_connection_failed() {
    let (server, proxy, provider) = proxied_cluster().await;
    let locks = LockClient::builder(provider).request_timeout(FREE_TIMEOUT).build().unwrap();
    let acquire = async || locks.lock("k").ttl(TTL).acquire().await.unwrap();
    acquire().await.release().await.unwrap();

    for _ in 0..3 {
        let guard = acquire().await;
        proxy.cut_replies([ReplyFault::Cut(0)]);
        guard.release().await.unwrap();
        proxy.until_left(0);

        let guard = acquire().await;
        server.command("DEL k");
        assert!(guard.release().await.unwrap_err().is_lost());
    }
}
