//! The cost of locks in commands and connections, as counted by the server.

use lock_core::{Acquire, LockClient};
use lock_harness::redis::Server;
use lock_redis::{RedisOptions, RedisProvider};

use crate::support::Connect as _;

/// Returns the number of calls of each command, including those that scripts ran.
fn calls(server: &Server) -> Vec<(String, u64)> {
    let stats = server.command("INFO commandstats");
    stats
        .lines()
        .filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="))
        .map(|(name, rest)| (name.to_owned(), rest.split(',').next().unwrap().parse().unwrap()))
        .collect()
}

/// Returns the number of calls of each command that clients sent. The commands that scripts ran
/// are checked separately.
fn sent_by_clients(server: &Server) -> Vec<(String, u64)> {
    let inside = ["mget", "set", "del", "time", "exists", "zrange"];
    let from_test = ["info", "config|resetstat"];
    let mut sent = calls(server);
    sent.retain(|(name, _)| !inside.iter().chain(&from_test).any(|known| known == name));
    sent.sort();
    sent
}

#[tokio::test]
async fn fenced_acquire_and_release_take_two_commands() {
    let server = Server::start();
    let locks = server.client().await;
    // The first cycle loads the scripts and creates the fencing counter.
    locks.lock("invoice/42").acquire().await.unwrap().release().await.unwrap();

    server.command("CONFIG RESETSTAT");
    let cycles = 100;
    for _ in 0..cycles {
        let guard = locks.lock("invoice/42").acquire().await.unwrap();
        assert!(guard.fencing_token().is_some());
        guard.release().await.unwrap();
    }
    let sent = sent_by_clients(&server);
    assert_eq!(
        sent,
        [("evalsha".to_owned(), 2 * cycles)],
        "two commands per cycle, and nothing else"
    );
    // An acquisition is MGET, TIME, SET, SET; a release is MGET, DEL.
    assert_eq!(server.calls("mget"), 2 * cycles);
    assert_eq!(server.calls("zrange"), 0);
    assert_eq!(server.calls("time"), cycles);
    assert_eq!(server.calls("set"), 2 * cycles);
    assert_eq!(server.calls("del"), cycles);
    assert_eq!(server.calls("exists"), 0);
}

/// Returns how many commands the scripts run to acquire and release, once they are loaded.
async fn commands_per_cycle(server: &Server, acquire: impl Fn() -> Acquire) -> u64 {
    acquire().acquire().await.unwrap().release().await.unwrap();
    server.command("CONFIG RESETSTAT");
    acquire().acquire().await.unwrap().release().await.unwrap();

    let outside = ["evalsha", "info", "config", "config|resetstat"];
    let inside = calls(server).into_iter().filter(|(name, _)| !outside.contains(&name.as_str()));
    inside.map(|(_, count)| count).sum()
}

#[tokio::test]
async fn readers_and_permits_take_few_commands() {
    let server = Server::start();
    let locks = server.client().await;
    let reader = || locks.lock("report").shared();
    let permit = || locks.semaphore("exports", 3);
    assert_eq!(commands_per_cycle(&server, reader).await, 13);
    assert_eq!(commands_per_cycle(&server, permit).await, 13);

    // Beside another holder, whose lease ends first.
    reader().acquire().await.unwrap().forget();
    permit().acquire().await.unwrap().forget();
    assert_eq!(commands_per_cycle(&server, reader).await, 20);
    assert_eq!(commands_per_cycle(&server, permit).await, 22);
}

#[tokio::test]
async fn a_renewal_is_one_command() {
    let server = Server::start();
    let guard = server.client().await.lock("k").acquire().await.unwrap();
    let ttl = LockClient::DEFAULT_TTL;
    guard.renew_to(ttl).await.unwrap();
    server.command("CONFIG RESETSTAT");
    guard.renew_to(ttl).await.unwrap();
    assert_eq!((server.calls("evalsha"), server.calls("pexpire")), (1, 2));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn two_connections_serve_any_number_of_locks() {
    let server = Server::start();
    let locks = server.client().await;
    let mut guards = Vec::new();
    for n in 0..200 {
        guards.push(locks.lock(format!("k{n}")).acquire().await.unwrap());
    }
    let clients = server.command("CLIENT LIST TYPE normal");
    // The test's own connection uses the Unix socket.
    assert_eq!(clients.lines().filter(|line| line.contains("addr=127.")).count(), 2, "{clients}");
    for guard in guards {
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn exhausted_pool_does_not_affect_held_locks() {
    let server = Server::start();
    let mut config = deadpool_redis::Config::from_url(server.url());
    config.pool = Some(deadpool_redis::PoolConfig::new(2));
    let pool = config.create_pool(Some(deadpool_redis::Runtime::Tokio1)).unwrap();
    let provider = RedisProvider::with_pool(pool.clone(), RedisOptions::new()).await.unwrap();
    let locks = LockClient::new(provider);
    let guard = locks.lock("k").acquire().await.unwrap();
    guard.renew_to(LockClient::DEFAULT_TTL).await.unwrap();
    // The application takes all the connections.
    let mut taken = Vec::new();
    while let Ok(connection) = pool.timeout_get(&timeouts()).await {
        taken.push(connection);
    }
    assert!(!taken.is_empty());
    guard.renew_to(LockClient::DEFAULT_TTL).await.unwrap();
    let full = locks.lock("other").try_acquire().await.unwrap_err();
    assert!(full.is_unavailable(), "{full}");
    guard.release().await.unwrap();
    drop(taken);
    locks.lock("k").try_acquire().await.expect("free").release().await.unwrap();
}

fn timeouts() -> deadpool_redis::Timeouts {
    deadpool_redis::Timeouts::wait_millis(50)
}
