//! Planned failovers under Sentinel, in which the old master goes on accepting writes.

use std::time::{Duration, Instant};

use lock_core::LockClient;
use lock_core::backend::{Finding, FindingStatus};
use lock_harness::redis::{PASSWORD, Sentinels, Server, VERSION};
use lock_harness::{Port, Proxy, Tls, allow_for_load, ca};
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::{Connect as _, TIMEOUT, addresses, released, soon, until};

/// So long that the sentinels never fail over by themselves.
const NEVER: Duration = Duration::from_secs(600);
/// Most of the time for which a client waits for a promotion.
const PAUSE: Duration = Duration::from_secs(2);

async fn client(config: RedisConfig) -> LockClient {
    let config = allow_for_load(config, |config| config.connect_timeout(TIMEOUT));
    let provider = RedisProvider::connect(config).await.unwrap();
    LockClient::builder(provider).request_timeout(TIMEOUT).build().unwrap()
}

/// The sentinels' permissions that `docs/stores/redis.md` lists.
const ACL: &str =
    "+sentinel|masters +subscribe &* +sentinel|sentinels +sentinel|get-master-addr-by-name";

/// Returns a configuration with sentinels on these ports.
fn config_with(ports: impl IntoIterator<Item = u16>) -> RedisConfig {
    RedisConfig::sentinel("main", ports.into_iter().map(|port| ("127.0.0.1", port)))
}

/// Gives the sentinels a user with these permissions, and logs in as that user.
fn as_observer(config: RedisConfig, sentinels: &[Server], permissions: &str) -> RedisConfig {
    for sentinel in sentinels {
        let rules = format!("ACL SETUSER observer on >{PASSWORD} resetchannels {permissions}");
        sentinel.ok(&rules.split(' ').collect::<Vec<_>>());
        sentinel.ok(&["SENTINEL", "FLUSHCONFIG"]);
    }
    config.sentinel_user("observer").sentinel_password(PASSWORD)
}

/// Makes the first sentinel's next failover last for minutes, because the replicas ignore it.
fn obstruct_failover(deployment: &Sentinels) {
    deployment.sentinels[0].ok(&["SENTINEL", "SET", "main", "failover-timeout", "600000"]);
    deployment.servers[1..].iter().for_each(Server::freeze);
}

/// Repeats an operation until it has once been held back for this long.
async fn until_held_back(time: Duration, operation: impl AsyncFn()) {
    soon(async {
        loop {
            let began = Instant::now();
            operation().await;
            if began.elapsed() >= time {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

async fn lock_once(locks: &LockClient) {
    released(locks.lock("new").try_acquire().await.unwrap()).await;
}

/// Starts a failover that the replicas ignore. The client must hold back its requests, and then
/// return to the master long before the sentinel gives up.
async fn assert_pauses(deployment: &Sentinels, locks: &LockClient) {
    let guard = locks.lock("held").acquire().await.unwrap();
    obstruct_failover(deployment);
    deployment.fail_over();

    until_held_back(PAUSE, async || lock_once(locks).await).await;
    guard.renew().await.unwrap();
}

async fn findings_about_sentinels(locks: &LockClient) -> Vec<Finding> {
    let findings = locks.examine().await.unwrap().into_iter();
    findings.filter(|one| one.what.contains("sentinel")).collect()
}

async fn problems_with_sentinels(locks: &LockClient) -> Vec<String> {
    let findings = findings_about_sentinels(locks).await.into_iter();
    findings.filter(|one| one.advice.is_some()).map(|one| one.what).collect()
}

fn subscribers(sentinel: &Server) -> usize {
    sentinel.command("CLIENT LIST TYPE pubsub").matches(" flags=").count()
}

/// Waits until a restarted sentinel knows the replicas well enough to promote one.
async fn until_ready(sentinel: &Server) {
    let replicas = || sentinel.command("SENTINEL REPLICAS main");
    until(|| replicas().matches("master-link-status\r\n$2\r\nok").count() == 2).await;
}

/// Starts a sentinel that never fails over, with more lines of configuration.
fn sentinel_of(master: &Server, more: &str) -> Server {
    let config = format!(
        "sentinel monitor main 127.0.0.1 {} 2\n\
         sentinel down-after-milliseconds main 600000\n{more}\n",
        master.port
    );
    Server::with_file(&config, &["--sentinel"])
}

/// Starts a sentinel that announces a peer on this port.
fn sentinel_with_peer(master: &Server, port: u16) -> Server {
    sentinel_of(master, &format!("sentinel known-sentinel main 127.0.0.1 {port} {:040}", 7))
}

/// Covers E1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_leaves_the_old_master_before_it_is_demoted() {
    let deployment = Sentinels::start(NEVER);
    let locks = client(deployment.config()).await;
    let guard = locks.lock("held").ttl(NEVER).acquire().await.unwrap();
    deployment.wait_for_replicas();
    deployment.fail_over();
    until(|| deployment.has_replaced(0)).await;

    let newcomer = client(deployment.config()).await;
    let _taken = newcomer.lock("new").try_acquire().await.unwrap();
    assert!(locks.lock("new").try_acquire().await.unwrap_err().is_contended());
    assert!(newcomer.lock("held").try_acquire().await.unwrap_err().is_contended());
    guard.release().await.unwrap();
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_that_the_url_omits_is_followed() {
    let deployment = Sentinels::start(NEVER);
    let config = RedisConfig::sentinel("main", addresses(&deployment.sentinels[2..]));
    assert_pauses(&deployment, &client(config).await).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_is_followed_after_a_restart_while_another_is_down() {
    let mut deployment = Sentinels::start(NEVER);
    let config = as_observer(deployment.config(), &deployment.sentinels, ACL);
    let locks = client(config).await;

    deployment.sentinels[2].freeze();
    let restarted = &mut deployment.sentinels[0];
    restarted.kill();
    restarted.start_again();
    until_ready(restarted).await;
    assert_pauses(&deployment, &locks).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_client_waits_for_a_sentinel_that_the_url_omits() {
    let deployment = Sentinels::start(NEVER);
    let config = config_with([deployment.sentinels[2].port]);
    let config = as_observer(config, &deployment.sentinels, ACL);
    obstruct_failover(&deployment);
    deployment.fail_over();

    until_held_back(PAUSE, async || drop(client(config.clone()).await)).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_is_followed_although_the_url_has_enough_hosts() {
    let deployment = Sentinels::start(NEVER);
    let replaced = Port::reserve();
    let named = &deployment.sentinels[1];
    let alias = Proxy::to(named.port);
    let config = config_with([replaced.number(), named.port, alias.port]);
    let locks = client(as_observer(config, &deployment.sentinels[..2], ACL)).await;

    // The last sentinel lacks the user.
    let problems = problems_with_sentinels(&locks).await;
    assert_eq!(problems.len(), 2, "{problems:?}");
    for port in [replaced.number(), deployment.sentinels[2].port] {
        assert!(problems.iter().any(|one| one.contains(&format!(":{port} "))), "{problems:?}");
    }
    assert_pauses(&deployment, &locks).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_is_followed_to_its_new_address() {
    let mut deployment = Sentinels::start(NEVER);
    let locks = client(config_with([deployment.sentinels[2].port])).await;
    until(|| subscribers(&deployment.sentinels[0]) == 1).await;

    deployment.sentinels[0].start_elsewhere();
    until_ready(&deployment.sentinels[0]).await;
    assert_pauses(&deployment, &locks).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::print_stderr, reason = "a skip must not be silent")]
async fn client_pauses_again_when_a_sentinel_leaves_tilt_mode() {
    if *VERSION < (7, 0) {
        return eprintln!("skipped because `SENTINEL DEBUG` needs Redis 7");
    }
    let deployment = Sentinels::start(NEVER);
    let locks = client(deployment.config()).await;
    let sentinel = &deployment.sentinels[0];
    sentinel.ok(&["SENTINEL", "DEBUG", "tilt-trigger", "1"]);
    until(|| sentinel.field("INFO", "sentinel_tilt").unwrap() == "1").await;
    deployment.fail_over();
    until_held_back(PAUSE / 4, async || lock_once(&locks).await).await;

    obstruct_failover(&deployment);
    sentinel.ok(&["SENTINEL", "DEBUG", "tilt-trigger", "600000", "tilt-period", "1"]);
    until_held_back(PAUSE, async || lock_once(&locks).await).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_subscription_is_replaced() {
    let deployment = Sentinels::start(NEVER);
    let relay = Proxy::to(deployment.sentinels[0].port);
    let config = config_with([relay.port, deployment.sentinels[1].port]);
    let locks = client(as_observer(config, &deployment.sentinels, ACL)).await;
    assert_eq!(problems_with_sentinels(&locks).await, [""; 0]);

    let accepted = relay.accepted();
    relay.blackhole();
    until(|| relay.accepted() > accepted).await;
    assert_pauses(&deployment, &locks).await;
}

/// Covers E1, R-8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_connections_move_once_one_has_found_a_newer_master() {
    let [old, new] = [Server::start(), Server::start()];
    let unaware = sentinel_of(&old, "");
    let aware = sentinel_of(&new, "sentinel config-epoch main 1");
    let balancer = Proxy::to(unaware.port);
    let locks = client(config_with([balancer.port])).await;
    let _stale = old.client().await.lock("k").ttl(NEVER).acquire().await.unwrap();
    until(|| subscribers(&unaware) == 1).await;

    // Waiting opens another connection.
    balancer.redirect(aware.port);
    let _waiter = tokio::spawn(locks.lock("k").wait_forever().acquire());
    soon(async {
        loop {
            let guard = locks.lock("other").acquire().await.unwrap();
            if new.send(&["EXISTS", "other"]) == ":1\r\n" {
                break;
            }
            let _ = guard.release().await; // it fails if the client has just moved
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_sentinel_has_one_subscription_and_denies_nothing() {
    let deployment = Sentinels::start(NEVER);
    let sentinels = &deployment.sentinels;
    let aliases = [&sentinels[0], &sentinels[1]].map(|sentinel| Proxy::to(sentinel.port));
    let config = config_with(aliases.iter().map(|alias| alias.port));
    let locks = client(as_observer(config, sentinels, ACL)).await;

    let findings = findings_about_sentinels(&locks).await;
    assert!(findings.len() == 1 && findings[0].status == FindingStatus::Fine, "{findings:?}");
    until(|| sentinels.iter().all(|sentinel| subscribers(sentinel) == 1)).await;
    assert!(sentinels.iter().all(|sentinel| sentinel.command("ACL LOG") == "*0\r\n"));

    drop(locks);
    until(|| sentinels.iter().all(|sentinel| subscribers(sentinel) == 0)).await;
}

///
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_channel_does_not_cost_the_others() {
    let deployment = Sentinels::start(NEVER);
    let permissions = "+sentinel|masters +subscribe &+try-failover";
    let locks = client(as_observer(deployment.config(), &deployment.sentinels, permissions)).await;
    assert_pauses(&deployment, &locks).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_of_another_deployment_is_ignored() {
    let [master, other_master] = [Server::start(), Server::start()];
    let stranger = sentinel_of(&other_master, "sentinel config-epoch main 7");
    // Behind NAT, only the client would reach it, so the two sentinels must not meet.
    stranger.ok(&["ACL", "SETUSER", "default", "-publish"]);
    let sentinel = sentinel_with_peer(&master, stranger.port);

    let locks = client(config_with([sentinel.port])).await;
    let _guard = locks.lock("k").acquire().await.unwrap();
    assert_eq!(master.send(&["EXISTS", "k"]), ":1\r\n");
    let problems = problems_with_sentinels(&locks).await;
    assert!(problems.len() == 1 && problems[0].contains("a different sentinel"), "{problems:?}");
    until(|| subscribers(&stranger) == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_peer_is_not_waited_for() {
    let master = Server::start();
    let peer = Proxy::to(master.port);
    peer.mute(true);
    let sentinel = sentinel_with_peer(&master, peer.port);

    let config = config_with([sentinel.port]).connect_timeout(NEVER);
    lock_once(&LockClient::new(soon(RedisProvider::connect(config)).await.unwrap())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlisted_peers_are_not_said_to_be_followed() {
    let master = Server::start();
    let sentinel = [sentinel_with_peer(&master, Port::reserve().number())];
    let alias = Proxy::to(sentinel[0].port);
    let permissions = "+sentinel|masters +subscribe &*";

    for (ports, status) in [
        (&[sentinel[0].port][..], FindingStatus::Problem),
        (&[sentinel[0].port, alias.port], FindingStatus::Unknown),
    ] {
        let config = as_observer(config_with(ports.iter().copied()), &sentinel, permissions);
        let findings = findings_about_sentinels(&client(config).await).await;
        assert!(findings.len() == 1 && findings[0].status == status, "{findings:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_connection_to_a_master_with_sentinels_is_reported() {
    let master = Server::start();
    let locks = master.client().await;
    assert!(findings_about_sentinels(&locks).await.is_empty());

    let sentinel = sentinel_of(&master, "");
    until(|| subscribers(&master) == 1).await;
    let findings = findings_about_sentinels(&locks).await;
    let [Finding { advice: Some(advice), .. }] = &findings[..] else { panic!("{findings:?}") };
    assert!(advice.contains("`redis+sentinel://`"), "{advice}");

    let locks = client(config_with([sentinel.port])).await;
    assert_eq!(problems_with_sentinels(&locks).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_subscription_is_reported_and_locks_still_work() {
    let deployment = Sentinels::tls(Tls::ANY);
    let sentinel = &deployment.sentinels[0];
    let config = RedisConfig::sentinel("main", [("localhost", sentinel.port)]).over_tls().ca(ca());
    assert_eq!(problems_with_sentinels(&client(config.clone()).await).await, [""; 0]);

    sentinel.command(&format!("ACL SETUSER observer on >{PASSWORD} +sentinel|masters"));
    let locks = client(config.sentinel_user("observer").sentinel_password(PASSWORD)).await;
    released(locks.lock("k").try_acquire().await.unwrap()).await;
    let problems = problems_with_sentinels(&locks).await;
    assert!(
        problems.len() == 1 && problems[0].contains(&sentinel.port.to_string()),
        "{problems:?}"
    );
}
