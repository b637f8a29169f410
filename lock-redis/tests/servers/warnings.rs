//! What connecting logs about a deployment that is only partly usable.

use std::cell::RefCell;
use std::io;
use std::sync::{Mutex, Once};
use std::time::Duration;

use lock_core::LockClient;
use lock_harness::Port;
use lock_harness::redis::{Cluster, PASSWORD, Sentinels, Server};
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::{Connect as _, released};

thread_local! {
    static LOG: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The log of all threads, including the library's own.
static WHOLE_LOG: Mutex<String> = Mutex::new(String::new());

/// Keeps each thread's log apart, so a test must run on a single one.
struct ThreadLog;

impl io::Write for ThreadLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        WHOLE_LOG.lock().unwrap().push_str(&String::from_utf8_lossy(bytes));
        // Other tests' threads may log while they end.
        let _ = LOG.try_with(|log| log.borrow_mut().extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a client, and the warnings that connecting has logged.
async fn connect(config: RedisConfig) -> (LockClient, String) {
    static SUBSCRIBER: Once = Once::new();
    SUBSCRIBER.call_once(|| {
        let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
        let subscriber = subscriber.with_writer(|| ThreadLog).finish();
        tracing::subscriber::set_global_default(subscriber).unwrap();
        // Callsites that other tests have already hit are cached as disabled.
        tracing::callsite::rebuild_interest_cache();
    });

    LOG.take();
    let provider = RedisProvider::connect(config).await.unwrap();
    let warnings = String::from_utf8(LOG.take()).unwrap();
    (LockClient::new(provider), warnings)
}

#[tokio::test]
async fn cluster_that_is_only_partly_usable_is_reported() {
    let mut cluster = Cluster::start(600_000);
    let node = &cluster.servers[cluster.home("k")];
    let (locks, warnings) = connect(node.config()).await;
    assert_eq!(warnings.matches("does not serve every slot").count(), 1, "{warnings}");
    assert!(warnings.contains("`redis+cluster://`"), "{warnings}");
    released(locks.lock("k").acquire().await.unwrap()).await;

    let (_, warnings) = connect(node.config().user("locks").password(PASSWORD)).await;
    assert!(warnings.contains("unknown") && warnings.contains("`redis+cluster://`"), "{warnings}");

    assert_eq!(connect(cluster.config()).await.1, "");
    cluster.servers[1].kill();
    let (_, warnings) = connect(cluster.config()).await;
    assert!(warnings.contains(&format!("127.0.0.1:{}", cluster.servers[1].port)), "{warnings}");
}

#[tokio::test]
async fn unreachable_cluster_is_only_reported_if_the_checks_are_off() {
    let node = Cluster::single_node();
    let closed = Port::reserve();
    node.ok(&["CONFIG", "SET", "cluster-announce-port", &closed.number().to_string()]);

    let config = RedisConfig::cluster([("127.0.0.1", node.port)]).server_checks(false);
    let (_, warnings) = connect(config).await;
    assert!(warnings.contains(&format!("127.0.0.1:{}", closed.number())), "{warnings}");
}

#[tokio::test]
async fn server_with_every_slot_causes_no_warning() {
    let node = Cluster::single_node();
    let (locks, warnings) = connect(node.config()).await;
    assert_eq!(warnings, "");
    let findings = format!("{:?}", locks.examine().await.unwrap());
    assert!(!findings.contains("slot"), "{findings}");

    // Outside a cluster, connecting sends nothing more.
    let server = Server::start();
    server.command("CONFIG RESETSTAT");
    assert_eq!(connect(server.config()).await.1, "");
    let commands = server.command("INFO commandstats");
    assert!(!commands.contains("cmdstat_cluster"), "{commands}");
}

#[tokio::test]
async fn denied_subscription_to_the_sentinels_is_logged_once() {
    let deployment = Sentinels::start(Duration::from_secs(600));
    for sentinel in &deployment.sentinels {
        sentinel.command(&format!("ACL SETUSER observer on >{PASSWORD} resetchannels +@all"));
    }
    let config = deployment.config().sentinel_user("observer").sentinel_password(PASSWORD);
    let (locks, _) = connect(config).await;
    let findings = format!("{:?}", locks.examine().await.unwrap());
    assert_eq!(findings.matches("cannot be followed").count(), 3, "{findings}");
    assert!(!findings.contains("<prefix>"), "{findings}");

    let log = WHOLE_LOG.lock().unwrap().clone();
    let is_ours = |line: &&str| {
        deployment.sentinels.iter().any(|one| line.contains(&format!(":{} cannot", one.port)))
    };
    let warnings: Vec<_> = log.lines().filter(is_ours).collect();
    assert!(warnings.len() == 1 && warnings[0].contains("`+subscribe &*`"), "{warnings:?}");
}
