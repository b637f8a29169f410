//! Clients that contend for one key while its servers fail.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::{FencingToken, LockClient};
use lock_harness::redis::Server;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Contenders for the key `k`, and the fencing tokens granted to them.
pub(crate) struct Contest {
    contenders: JoinSet<()>,
    grants: Vec<Arc<AtomicUsize>>,
    tokens: Arc<Mutex<Vec<FencingToken>>>,
    over: CancellationToken,
    timeout: Duration,
}

impl Contest {
    /// Creates a contest in which each step must finish within `timeout`.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            contenders: JoinSet::new(),
            grants: Vec::new(),
            tokens: Arc::default(),
            over: CancellationToken::new(),
            timeout,
        }
    }

    /// Adds a client that acquires, briefly holds and releases the lock in a loop.
    pub(crate) fn enter(&mut self, locks: LockClient) {
        let count = Arc::new(AtomicUsize::new(0));
        self.grants.push(Arc::clone(&count));
        let tokens = Arc::clone(&self.tokens);
        let over = self.over.clone();
        self.contenders.spawn(async move {
            while !over.is_cancelled() {
                let attempt = locks.lock("k").ttl(Duration::from_secs(2)).wait_forever();
                let guard = match attempt.cancelled_by(over.clone()).acquire().await {
                    Ok(guard) => guard,
                    Err(error) if error.is_cancelled() => return,
                    Err(error) => panic!("{error:#}"),
                };
                tokens.lock().unwrap().push(guard.fencing_token().expect("fencing"));
                count.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(5)).await;
                let _ = guard.release().await; // on failure, the lease expires
            }
        });
    }

    /// Waits until every contender has acquired the lock `times` more times.
    pub(crate) async fn until_all_held(&mut self, times: usize) {
        let counts = || self.grants.iter().map(|count| count.load(Ordering::SeqCst));
        let wanted: Vec<_> = counts().map(|count| count + times).collect();
        let all = async {
            while counts().zip(&wanted).any(|(count, wanted)| count < *wanted) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(self.timeout, all).await.expect("a contender starved");
    }

    /// Repeatedly kills all connections to `servers` while the contest runs.
    pub(crate) async fn cut_off(&mut self, servers: &[Server], rounds: usize) {
        for round in 0..rounds {
            for server in servers {
                server.command("CLIENT KILL TYPE normal");
                if round % 2 == 0 {
                    server.command("CLIENT KILL TYPE pubsub");
                }
            }
            self.until_all_held(1).await;
        }
    }

    /// Stops the contest and checks that the fencing tokens strictly increased.
    pub(crate) async fn end(mut self) {
        self.over.cancel();
        while let Some(ended) = self.contenders.join_next().await {
            ended.unwrap();
        }
        let tokens = self.tokens.lock().unwrap().clone();
        let all: BTreeSet<_> = tokens.iter().copied().collect();
        assert_eq!(all.len(), tokens.len(), "a token was issued twice");
        assert!(tokens.is_sorted(), "a token decreased: {tokens:?}");
    }
}
