//! The conformance suite on one server, with every hook and minimal permissions. The `topologies`
//! and `distributed` targets cover other deployments.

use lock_harness::redis::{ACL, PASSWORD};
use lock_redis::RedisProvider;
use lock_testkit::conformance;

use crate::support::Connect as _;
use crate::support::hooks::{Servers, subject, with_hooks, with_losses};

conformance!(redis_tcp, || async {
    let servers = Servers::start(1, ACL);
    let config = servers.first().config().user("locks").password(PASSWORD);
    let connect =
        async |prefix| RedisProvider::connect(config.clone().prefix(prefix)).await.unwrap();
    let providers = [connect("app:").await, connect("app:").await, connect("app:other:").await];
    with_losses(with_hooks(subject(providers), &servers, ACL), &servers)
        .pin_skips(include_str!("../skips/redis_tcp.txt"))
});
