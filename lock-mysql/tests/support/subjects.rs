//! The subjects of the suites, with and without the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use lock_core::{Capability, LockKey};
use lock_harness::Proxy;
use lock_harness::mysql::Server;
use lock_mysql::mysql_async::prelude::Queryable as _;
use lock_mysql::mysql_async::{Conn, OptsBuilder, Params, Pool, PoolConstraints, PoolOpts};
use lock_mysql::{MysqlConfig, MysqlProvider};
use lock_testkit::internals::record_name;
use lock_testkit::{ClientSubject, Foreign, Subject};
use tokio::sync::Mutex;

use crate::support::Connect as _;

/// A separate database and user, which isolate one case from the others.
struct Database {
    server: Arc<Server>,
    name: String,
    queue: bool,
}

impl Database {
    fn create(queue: bool) -> Arc<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("case{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let db = Self { server: Server::common(), name, queue };
        let name = &db.name;
        db.server.run(&format!(
            "CREATE DATABASE {name}; CREATE USER {name} IDENTIFIED BY 's3cret'; \
             GRANT CREATE ON {name}.* TO {name}; {}",
            db.privileges("GRANT", "TO")
        ));
        Arc::new(db)
    }

    fn privileges(&self, command: &str, to: &str) -> String {
        let name = &self.name;
        format!("{command} SELECT, INSERT, UPDATE, DELETE ON {name}.* {to} {name}")
    }

    fn options(&self, port: u16) -> OptsBuilder {
        let server = OptsBuilder::from_opts(self.server.opts()).tcp_port(port);
        server.user(Some(&self.name)).db_name(Some(&self.name))
    }

    async fn connect(&self, port: u16) -> lock_core::Result<MysqlProvider> {
        let config = MysqlConfig::new(self.options(port));
        MysqlProvider::connect(config.migrate(true).queue(self.queue)).await
    }

    async fn provider(&self) -> MysqlProvider {
        self.connect(self.server.port).await.unwrap()
    }

    async fn root(&self) -> Conn {
        let socket = self.server.socket().display().to_string();
        let root = OptsBuilder::default().user(Some("root")).socket(Some(socket));
        Conn::new(root.db_name(Some(&self.name))).await.unwrap()
    }

    /// Runs a statement as `root`, and returns the first column of the first row.
    async fn run(&self, sql: &str, parameters: impl Into<Params> + Send) -> Option<String> {
        self.root().await.exec_first(sql, parameters.into()).await.unwrap()
    }

    /// Kills the user's connections.
    async fn cut(&self) {
        let all = "SELECT id FROM information_schema.processlist WHERE user = ?";
        let mut root = self.root().await;
        let all: Vec<u64> = root.exec(all, (&self.name,)).await.unwrap();
        for one in all {
            let _ = root.query_drop(format!("KILL {one}")).await; // it may have closed already
        }
    }

    async fn expire_leases(&self, key: &LockKey) {
        // In a place of the queue, `client` follows `ends`.
        let end = r#"UPDATE lock_records SET version = version + 1, record = REGEXP_REPLACE(
            REGEXP_REPLACE(record, '"ends":[0-9]++(?!,"client")', '"ends":0'),
            '"nonce":[0-9]+', CONCAT('"nonce":', version))
            WHERE name = ?"#;
        self.run(end, (record_name(key),)).await;
    }

    async fn plant(&self, key: &LockKey, foreign: Foreign) -> bool {
        // No other library keeps locks in this table.
        if foreign != Foreign::Data {
            return false;
        }
        let plant = "REPLACE INTO lock_records (name, version, record, idle_from) VALUES (?, 1, '[1, 2]', 1 << 60)";
        self.run(plant, (record_name(key),)).await;
        true
    }
}

pub(crate) async fn subject(queue: bool) -> Subject {
    let db = Database::create(queue);
    let next = Database::create(queue);
    let queueing =
        [Capability::HandOver, Capability::Hints, Capability::Queue].into_iter().filter(|_| queue);
    let [cutting, denying, losing, ending, planting, showing, counting] =
        std::array::from_fn(|_| Arc::clone(&db));
    Subject::new(db.provider().await)
        .another(db.provider().await)
        .neighbour(next.provider().await)
        .expects(
            [
                Capability::Fencing,
                Capability::FencingFloor,
                Capability::Inspect,
                Capability::List,
                Capability::Metadata,
                Capability::Revoke,
                Capability::Semaphores,
                Capability::ServerClock,
                Capability::SharedLocks,
                Capability::Values,
            ]
            .into_iter()
            .chain(queueing),
        )
        .cut_with(move || {
            let db = Arc::clone(&cutting);
            async move { db.cut().await }
        })
        .deny_with(move |denied| {
            let db = Arc::clone(&denying);
            async move {
                let change = if denied { ["REVOKE", "FROM"] } else { ["GRANT", "TO"] };
                db.run(&db.privileges(change[0], change[1]), ()).await;
                db.cut().await; // open connections keep their privileges
            }
        })
        .lose_data_with(move || {
            let db = Arc::clone(&losing);
            async move {
                db.run("DELETE FROM lock_records", ()).await;
            }
        })
        .expire_with(move |key| {
            let db = Arc::clone(&ending);
            async move { db.expire_leases(&key).await }
        })
        .plant_with(
            move |key, foreign| {
                let db = Arc::clone(&planting);
                async move { db.plant(&key, foreign).await }
            },
            move |key| {
                let db = Arc::clone(&showing);
                let show = "SELECT CONVERT(record USING utf8mb4) FROM lock_records WHERE name = ?";
                async move { db.run(show, (record_name(&key),)).await }
            },
        )
        .count_with(move || {
            let db = Arc::clone(&counting);
            let count = "SELECT CAST(COUNT(*) AS CHAR) FROM information_schema.processlist
                WHERE user = ? AND command <> 'Sleep'";
            async move { db.run(count, (&db.name,)).await.unwrap().parse().unwrap() }
        })
        .guarded_by((db, next))
}

/// A database behind proxies that inject the client suite's faults.
pub(crate) struct Proxied {
    db: Arc<Database>,
    near: Proxy,
    distant: Proxy,
    /// The session of an operator who has left a transaction open.
    operator: Mutex<Option<Conn>>,
}

impl Proxied {
    fn create(queue: bool) -> Self {
        let db = Database::create(queue);
        let near = Proxy::to(db.server.port);
        let distant = Proxy::distant(db.server.port);
        Self { db, near, distant, operator: Mutex::default() }
    }

    async fn stall(&self, key: &str, on: bool) {
        let mut operator = self.operator.lock().await;
        if on {
            let root = operator.insert(self.db.root().await);
            root.query_drop("BEGIN").await.unwrap();
            let name = record_name(&LockKey::new(key).unwrap());
            root.exec_drop("DELETE FROM lock_records WHERE name = ?", (name,)).await.unwrap();
            assert_eq!(root.affected_rows(), 1);
        } else {
            operator.take().unwrap().query_drop("ROLLBACK").await.unwrap();
        }
    }

    async fn sessions(&self) -> usize {
        let count = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = ?";
        self.db.root().await.exec_first(count, (&self.db.name,)).await.unwrap().unwrap()
    }
}

pub(crate) fn client_subject(queue: bool) -> ClientSubject<Proxied> {
    let options = if queue { "" } else { "?queue=off" };
    ClientSubject::new(
        async move || Proxied::create(queue),
        async |it| it.db.connect(it.near.port).await,
    )
    .distant_with(async |it| it.db.connect(it.distant.port).await)
    .relayed_with(
        |it| vec![lock_harness::loopback(it.db.server.port)],
        async |it, relays| it.db.connect(relays[0].port()).await,
    )
    .renewal_round_trips(4)
    .cut_with(async |it| it.db.cut().await)
    .close_with(async |it| it.near.close())
    .blackhole_with(async |it| it.near.blackhole())
    .mute_with(async |it, on| it.near.mute(on))
    .stall_with(async |it, key, on| it.stall(key, on).await)
    .sessions_with(10, async |it| it.sessions().await)
    .url_with(lock_mysql::factory(), move |it| {
        format!("mysql://{0}:s3cret@127.0.0.1:{1}/{0}{options}", it.db.name, it.db.server.port)
    })
    .pin_skips("")
}

/// The client behind the relay borrows from an application's pool of at most `size` connections.
#[allow(dead_code, reason = "the suites without the queue have no slow link")]
pub(crate) fn pool_subject(size: usize) -> ClientSubject<Proxied> {
    client_subject(true).relayed_with(
        |it| vec![lock_harness::loopback(it.db.server.port)],
        async move |it, relays| {
            let size = PoolConstraints::new(size, size).unwrap();
            let options = it.db.options(relays[0].port());
            let pool = Pool::new(options.pool_opts(PoolOpts::default().with_constraints(size)));
            MysqlProvider::connect(MysqlConfig::pool(pool).migrate(true)).await
        },
    )
}
