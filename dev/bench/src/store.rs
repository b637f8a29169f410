//! The stores: how to start each one, its rival, and its rows in the table.

use std::any::Any;

use lock_harness::{mysql, postgres, redis};

use crate::library::Library;
use crate::scenario::{self, CONTENDED, CONTENTION, LATENCY, Scenario, THROUGHPUT};

pub(crate) struct Store {
    /// The word that selects it on the command line.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) rival: (&'static str, Library),
    /// The scenarios that run by default. The others run when a filter names them.
    pub(crate) rows: &'static [&'static Scenario],
    pub(crate) reach: Reach,
    pub(crate) start: fn() -> Server,
}

/// Who can share a store's locks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Process,
    Host,
    Network,
}

/// A running store, which stops on drop.
pub(crate) struct Server {
    /// The URL for leasehold. The relay intercepts every `127.0.0.1:port` in it.
    pub(crate) url: String,
    pub(crate) version: Option<String>,
    _running: Box<dyn Any>,
}

pub(crate) const ALL: &[Store] = &[
    Store {
        name: "redis",
        title: "Redis",
        rival: ("rslock", Library::Rslock),
        rows: &scenario::QUICK,
        reach: Reach::Network,
        start: start_redis,
    },
    Store {
        name: "redlock",
        title: "Redlock",
        rival: ("rslock", Library::Rslock),
        rows: &[&LATENCY, &THROUGHPUT],
        reach: Reach::Network,
        start: start_redlock,
    },
    Store {
        name: "postgres",
        title: "PostgreSQL",
        rival: ("advisory locks", Library::AdvisoryLock),
        rows: &scenario::QUICK,
        reach: Reach::Network,
        start: || start_postgres("fsync=on"),
    },
    Store {
        name: "mysql",
        title: "MySQL",
        rival: ("`GET_LOCK`", Library::GetLock),
        rows: &[&LATENCY, &THROUGHPUT, &CONTENDED, &CONTENTION],
        reach: Reach::Network,
        start: start_mysql,
    },
    #[cfg(feature = "etcd")]
    Store {
        name: "etcd",
        title: "etcd",
        rival: ("`etcd-client`", Library::EtcdClient { reuses_leases: false }),
        rows: &[&LATENCY, &THROUGHPUT, &scenario::HANDOFF, &scenario::SETTLED_HANDOFF, &CONTENTION],
        reach: Reach::Network,
        start: start_etcd,
    },
    #[cfg(feature = "etcd")]
    Store {
        name: "etcd",
        title: "etcd",
        rival: ("`etcd-client`, reusing leases", Library::EtcdClient { reuses_leases: true }),
        rows: &[&LATENCY],
        reach: Reach::Network,
        start: start_etcd,
    },
    Store {
        name: "sqlite",
        title: "SQLite",
        rival: ("`flock`", Library::Flock),
        rows: &[&LATENCY, &CONTENDED],
        reach: Reach::Host,
        start: || {
            let directory = lock_harness::directory();
            let url = format!("sqlite://{}/locks.db", directory.path().display());
            Server { url, version: None, _running: Box::new(directory) }
        },
    },
    Store {
        name: "memory",
        title: "Memory",
        rival: ("map of mutexes", Library::MutexMap),
        rows: &[&LATENCY],
        reach: Reach::Process,
        start: || Server { url: "memory://".into(), version: None, _running: Box::new(()) },
    },
];

/// Has its own command, since it would double the time of the main table.
pub(crate) const REDISSUN: &[Store] = &[Store {
    name: "redis",
    title: "Redis",
    rival: ("redissun", Library::Redissun),
    rows: &scenario::EVERY_CLAIM,
    reach: Reach::Network,
    start: start_redis,
}];

pub(crate) fn start_redis() -> Server {
    let server = redis::Server::start();
    Server { url: server.url(), version: redis_version(&server), _running: Box::new(server) }
}

fn start_redlock() -> Server {
    let servers = [(); 5].map(|()| redis::Server::start());
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port));
    let url = format!("redlock://{}", hosts.join(","));
    Server { url, version: redis_version(&servers[0]), _running: Box::new(servers) }
}

fn redis_version(server: &redis::Server) -> Option<String> {
    server.field("INFO server", "redis_version").map(|version| format!("Redis {version}"))
}

pub(crate) fn start_postgres(setting: &str) -> Server {
    let server = postgres::Server::with(&[setting]);
    let version = server.psql("SELECT substring(version() FROM '^\\S+ \\S+')");
    let url = format!("{}?migrate=on", server.url());
    Server { url, version: Some(version), _running: Box::new(server) }
}

pub(crate) fn start_mysql() -> Server {
    // Restores the server's defaults, which the test harness relaxes.
    let server = mysql::Server::with(&["--innodb-flush-log-at-trx-commit=1", "--sync-binlog=1"]);
    let product = if server.is_mariadb() { "MariaDB" } else { "MySQL" };
    let version = server.run("SELECT SUBSTRING_INDEX(VERSION(), '-', 1)");
    let url = format!("{}?migrate=on", server.url());
    Server { url, version: Some(format!("{product} {version}")), _running: Box::new(server) }
}

pub(crate) fn start_etcd() -> Server {
    use lock_harness::etcd::{Cluster, Options};

    let cluster = Cluster::with(Options { fsync: true, ..Options::default() });
    cluster.run("auth disable");
    // Both libraries talk to the leader, since the rival would otherwise use all members in turn.
    let url = format!("etcd://127.0.0.1:{}", cluster.members[0].port);
    let status = cluster.run("endpoint status");
    let version = status.split(", ").nth(2).map(|version| format!("etcd {version}"));
    Server { url, version, _running: Box::new(cluster) }
}
