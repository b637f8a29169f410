//! A server that accepts no further connection.

use lock_harness::redis::Server;
use lock_redis::{RedisOptions, RedisProvider, deadpool_redis, redis};
use lock_testkit::internals::full_server::{assert_calls_take_turns, client};
use redis::aio::MultiplexedConnection;

use crate::support::Connect as _;

async fn admin(server: &Server) -> MultiplexedConnection {
    let config = redis::AsyncConnectionConfig::new();
    let config = config.set_connection_timeout(None).set_response_timeout(None);
    let client = redis::Client::open(server.url()).unwrap();
    client.get_multiplexed_async_connection_with_config(&config).await.unwrap()
}

async fn send(admin: &mut MultiplexedConnection, command: &str) -> redis::Value {
    let words: Vec<_> = command.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query_async(admin).await.unwrap()
}

/// Lets no further client connect, and closes one of the connections that are newer than `admin`.
async fn close_one(admin: &mut MultiplexedConnection, index: usize) {
    let own: u64 = redis::from_redis_value(send(admin, "CLIENT ID").await).unwrap();
    let list: String = redis::from_redis_value(send(admin, "CLIENT LIST").await).unwrap();
    let ids = list.lines().map(|line| line.split([' ', '=']).nth(1).unwrap().parse().unwrap());
    let id: u64 = ids.filter(|id| *id > own).nth(index).unwrap();
    send(admin, "CONFIG SET maxclients 1").await;
    send(admin, &format!("CLIENT KILL ID {id}")).await;
}

/// Covers G3.
#[tokio::test]
async fn either_connection_stands_in_for_the_other() {
    for closed in 0..2 {
        let server = Server::start();
        let mut admin = admin(&server).await;
        let locks = client(server.provider().await);
        close_one(&mut admin, closed).await;
        assert_calls_take_turns(&locks).await;
    }
}

/// Covers G3.
#[tokio::test]
async fn pool_and_dedicated_connection_stand_in_for_each_other() {
    for closed in 0..2 {
        let server = Server::start();
        let mut admin = admin(&server).await;
        let pool = deadpool_redis::Config::from_url(server.url()).create_pool(None).unwrap();
        let locks = client(RedisProvider::with_pool(pool, RedisOptions::new()).await.unwrap());
        locks.inspect("k").await.unwrap();
        close_one(&mut admin, closed).await;
        let guard = locks.lock("k").try_acquire().await.unwrap();
        guard.renew().await.unwrap();
        guard.release().await.unwrap();
    }
}
