//! Planned failovers under Sentinel, in which the old master goes on accepting writes.

use std::time::{Duration, Instant};

use lock_core::LockClient;
use lock_harness::redis::{PASSWORD, Sentinels, Server};
use lock_harness::{Tls, allow_for_load, ca};
use lock_redis::{RedisConfig, RedisProvider};

use crate::support::{Connect as _, TIMEOUT, addresses, released, soon, until};

/// So long that the sentinels never fail over by themselves.
const NEVER: Duration = Duration::from_secs(600);

async fn client(config: RedisConfig) -> LockClient {
    let config = allow_for_load(config, |config| config.connect_timeout(TIMEOUT));
    let provider = RedisProvider::connect(config).await.unwrap();
    LockClient::builder(provider).request_timeout(TIMEOUT).build().unwrap()
}

/// Starts a failover that the replicas ignore. The client must hold back its requests, and then
/// return to the master long before the sentinel gives up.
async fn assert_pauses(deployment: &Sentinels, locks: &LockClient) {
    let guard = locks.lock("held").acquire().await.unwrap();
    deployment.sentinels[0].ok(&["SENTINEL", "SET", "main", "failover-timeout", "600000"]);
    deployment.servers[1..].iter().for_each(Server::freeze);
    deployment.fail_over();

    soon(async {
        loop {
            let began = Instant::now();
            released(locks.lock("new").try_acquire().await.unwrap()).await;
            if began.elapsed() >= Duration::from_secs(2) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    guard.renew().await.unwrap();
}

async fn problems_with_sentinels(locks: &LockClient) -> Vec<String> {
    let findings = locks.examine().await.unwrap().into_iter();
    let problems = findings.filter(|one| one.what.contains("sentinel") && one.advice.is_some());
    problems.map(|one| one.what).collect()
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
    let user = format!("ACL SETUSER observer on >{PASSWORD} &* +sentinel +subscribe");
    for sentinel in &deployment.sentinels {
        sentinel.command(&user);
        sentinel.command("SENTINEL FLUSHCONFIG");
    }
    let config = deployment.config().sentinel_user("observer").sentinel_password(PASSWORD);
    let locks = client(config).await;

    deployment.sentinels[2].freeze();
    let restarted = &mut deployment.sentinels[0];
    restarted.kill();
    restarted.start_again();
    let replicas = || restarted.command("SENTINEL REPLICAS main");
    until(|| replicas().matches("master-link-status\r\n$2\r\nok").count() == 2).await;
    assert_pauses(&deployment, &locks).await;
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
