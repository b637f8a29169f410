//! What `lockctl` says when it cannot tell, and what its errors blame.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, UNIX_EPOCH};

use lock_harness::proxy::{Action, Direction, Proxy};
use lock_harness::redis::{self, PASSWORD, REDLOCK_ACL};
use lock_harness::{mysql, postgres};
use tokio::time::{sleep, timeout};

use crate::support::{Home, SOON, wait};

/// Connecting can be slow while other servers start.
const PATIENT: &str = "connect_timeout=60s";

/// Runs `doctor`, checks that the test lock worked and that it warned of nothing but a busy
/// machine, and returns its report.
fn clean_report(home: &Home, url: &str) -> String {
    let ended = home.run(&format!("--url {url} --request-timeout 60s doctor"));
    let warnings: Vec<_> = ended.out.lines().filter(|line| line.starts_with("warn")).collect();
    let is_timing =
        |line: &&str| line.contains("acquiring takes") || line.contains("a waiter gets");
    assert!(warnings.iter().all(is_timing), "{ended:#?}");
    assert_eq!(ended.code, Some(i32::from(!warnings.is_empty())), "{ended:#?}");
    assert!(ended.out.contains("ok    locks can be acquired"), "{ended:#?}");
    ended.out
}

/// Checks that these are the subjects of the findings that are marked as unknown.
#[track_caller]
fn assert_unknown(report: &str, subjects: &[&str]) {
    let unknown: Vec<_> = report.lines().filter(|line| line.starts_with('?')).collect();
    assert_eq!(unknown.len(), subjects.len(), "{report}");
    for (line, subject) in unknown.iter().zip(subjects) {
        assert!(line.contains(subject), "{subject}: {report}");
    }
}

fn redlock(login: &str, ports: [u16; 3]) -> String {
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    format!("redlock://{login}{hosts}?{PATIENT}&prefix=app:")
}

/// Opens a connection for logical replication, which the driver cannot do.
fn logical_consumer(server: &postgres::Server) -> TcpStream {
    let startup = b"\0\x03\0\0user\0postgres\0replication\0database\0\0";
    let length = u32::try_from(startup.len() + 4).unwrap().to_be_bytes();
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    stream.write_all(&[&length[..], startup].concat()).unwrap();
    stream
}

#[test]
fn postgres_user_may_only_take_locks() {
    let home = Home::new();
    let server = postgres::Server::with(&["fsync=on"]);
    let administrator = format!("{}?{PATIENT}", server.url());
    home.run(&format!("--url {administrator} migrate")).assert(0, "");
    server.psql(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA locks TO app;
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA locks TO app",
    );
    let url = administrator.replace("postgres@", "app@");
    assert_unknown(&clean_report(&home, &url), &[]);

    server.psql("ALTER TABLE locks.keys SET UNLOGGED; CREATE UNLOGGED TABLE locks.cache ()");
    let report = home.run(&format!("--url {url} doctor")).assert(1, "problems found").out;
    assert!(report.contains(".keys` is unlogged"), "{report}");
    assert!(!report.contains("flushed") && !report.contains("cache"), "{report}");
    home.run(&format!("--url {url} migrate")).assert(0, "up to date");
    server.psql("ALTER TABLE locks.keys SET LOGGED");

    let _consumer = logical_consumer(&server);
    let senders = "SELECT count(*) FROM pg_stat_replication";
    wait("the consumer has connected", || server.psql(senders).trim() == "1");
    assert_unknown(&clean_report(&home, &url), &["logical consumer"]);

    // The user sees a standby by default, but not on a hardened server.
    let _standby = server.standby();
    wait("the standby has connected", || server.psql(senders).trim() == "2");
    let report = home.run(&format!("--url {url} doctor")).assert(1, "problems found").out;
    assert!(report.contains("warn  replication is asynchronous (standbys: 1)"), "{report}");

    server.psql("REVOKE SELECT ON pg_stat_replication FROM PUBLIC");
    home.run(&format!("--url {url} migrate")).assert(0, "up to date");
    assert_unknown(&clean_report(&home, &url), &["standbys"]);
}

#[test]
fn postgres_with_fences_needs_a_timeout_for_idle_transactions() {
    const TIMEOUT: &str = "idle_in_transaction_session_timeout";
    let home = Home::new();
    let server = postgres::Server::with(&["fsync=on"]);
    let administrator = format!("{}?{PATIENT}", server.url());
    home.run(&format!("--url {administrator} migrate")).assert(0, "");
    server.psql(
        "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA locks TO app;
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA locks TO app;
         SELECT locks.fence('ledger', 1)",
    );
    let url = administrator.replace("postgres@", "app@");
    assert_unknown(&clean_report(&home, &url), &[TIMEOUT]);

    server.psql(&format!("ALTER ROLE app SET {TIMEOUT} = '30s'"));
    assert_unknown(&clean_report(&home, &url), &[]);
}

#[test]
fn mysql_user_may_only_take_locks() {
    let home = Home::new();
    let server = mysql::Server::with(&["--innodb-flush-log-at-trx-commit=1", "--skip-log-bin"]);
    home.run(&format!("--url {}?{PATIENT} migrate", server.url())).assert(0, "");
    server.run(
        "CREATE USER locks IDENTIFIED BY 's3cret';
         GRANT SELECT, INSERT, UPDATE, DELETE ON app.lock_records TO locks",
    );
    let url = |port| format!("mysql://locks:s3cret@127.0.0.1:{port}/app?{PATIENT}");
    let report = clean_report(&home, &url(server.port));
    let unknown = ["`lock_resources`", "replicates from"];
    assert_unknown(&report, &unknown[..if server.is_mariadb() { 1 } else { 2 }]);
    assert!(report.contains("ok    commits are flushed"), "{report}");

    if server.is_mariadb() {
        server.run("SET GLOBAL rpl_semi_sync_master_wait_no_slave = OFF");
        server.run("SET GLOBAL rpl_semi_sync_master_enabled = ON");
        let report = clean_report(&home, &url(server.port));
        assert!(!report.contains("wait for a replica"), "{report}");
    }

    // This proxy answers every `SHOW` with error 1227, which is a missing privilege.
    let proxy = Proxy::with_filter(Some(server.port), |_| {
        |direction, bytes: &[u8]| match direction == Direction::Request
            && bytes.windows(5).any(|it| it == b"SHOW ")
        {
            true => Action::Reply(b"\x0f\0\0\x01\xff\xcb\x04#42000denied".to_vec()),
            false => Action::Forward,
        }
    });
    let report = clean_report(&home, &url(proxy.port));
    let variables = ["version", "innodb_flush_log", "log_bin", "sync_binlog", "binlog_format"];
    let others = ["`lock_resources`", "there are replicas", "replicates from"];
    assert_unknown(&report, &[&variables[..], &others].concat());
    assert!(!report.contains("commits are flushed"), "{report}");
}

/// SQLite has no permission but the one to write the file.
#[test]
fn sqlite_user_may_only_take_locks() {
    let home = Home::new();
    assert_unknown(&clean_report(&home, &home.url("locks.db")), &[]);
}

#[test]
fn cluster_user_may_only_take_locks_and_one_node_is_not_enough() {
    let home = Home::new();
    let cluster = redis::Cluster::start(600_000);
    for node in &cluster.servers {
        node.ok(&["ACL", "SETUSER", "locks", "-info", "-scan"]);
    }
    let login = format!("://locks:{PASSWORD}@");
    let options = format!("{PATIENT}&prefix=app:");
    let url = format!("{}?{options}&server_checks=off", cluster.url().replace("://", &login));
    assert_unknown(&clean_report(&home, &url), &["`INFO`", "clock", "held locks"]);

    for node in &cluster.servers {
        node.ok(&["ACL", "SETUSER", "locks", "+info"]);
    }
    home.run(&format!("--url {url} list")).assert(77, "scan");

    let node = cluster.servers[0].url();
    let report = home.run(&format!("--url {node}?{options} doctor")).assert(1, "problems").out;
    assert!(report.contains("warn  the server is a cluster node that does not"), "{report}");
    let report = home.run(&format!("--url {}?{options} doctor", node.replace("://", &login))).out;
    assert!(report.contains("?     whether this cluster node serves every slot"), "{report}");
}

#[test]
fn quorum_user_may_only_take_locks() {
    let servers = [(); 3].map(|()| redis::Server::start());
    servers.iter().for_each(|server| server.add_user(&format!("{REDLOCK_ACL} -scan")));
    let url = redlock(&format!("locks:{PASSWORD}@"), servers.each_ref().map(|one| one.port));
    let report = clean_report(&Home::new(), &format!("{url}&node_timeout=10s"));
    assert_unknown(&report, &["clocks", "held locks"]);
}

/// Covers A1.
#[tokio::test]
async fn quorum_without_a_deciding_node_does_not_deny_the_token() {
    let mut servers = [(); 3].map(|()| redis::Server::start());
    let late = Proxy::to(servers[2].port);
    let url = redlock("", [servers[0].port, servers[1].port, late.port]) + "&node_timeout=30s";
    let locks = leasehold::connect(&url).await.unwrap();

    // The third node grants once the clock has passed the agreed token, which counts microseconds.
    late.mute(true);
    let guard = locks.lock("k").ttl(Duration::from_secs(60)).acquire().await.unwrap();
    let token = guard.fencing_token().unwrap();
    let granted = async {
        while UNIX_EPOCH.elapsed().unwrap() <= Duration::from_micros(token.as_u64() + 1) {
            sleep(Duration::from_millis(1)).await;
        }
        late.mute(false);
        while !servers[2].command("EXISTS app:k").contains('1') {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, granted).await.expect("the third node should grant the lock");
    servers[0].kill();

    let revoke = format!("release k --force --yes --fencing-token {token}");
    Home::new()
        .run(&format!("--url {url} --request-timeout 60s {revoke}"))
        .assert(69, "cannot tell");
}

/// Covers I2.
#[test]
fn distant_quorum_is_listed_within_a_longer_timeout() {
    let home = Home::new();
    let servers = [(); 3].map(|()| redis::Server::start());
    let url = redlock("", servers.each_ref().map(|server| server.port));
    home.run(&format!("--url {url} acquire k --ttl 1m --token-file token")).assert(0, "");

    let proxies = servers.each_ref().map(|server| {
        Proxy::with_filter(Some(server.port), |connection| {
            connection.delay(Duration::from_millis(1_100));
            |_, _: &[u8]| Action::Forward
        })
    });
    let url = redlock("", proxies.each_ref().map(|proxy| proxy.port));
    home.run(&format!("--url {url} --request-timeout 60s list")).assert(0, "1 lock is held");
}

/// A TCP load balancer does this if none of its servers is healthy.
#[test]
fn peer_that_hangs_up_may_be_a_proxy() {
    let home = Home::new();
    let proxy = Proxy::with_filter(None, |_| |_, _: &[u8]| Action::Forward);
    proxy.refuse(true);
    let address = format!("app:pw@127.0.0.1:{}", proxy.port);
    for (is_built, url) in [
        (cfg!(feature = "postgres"), format!("postgres://{address}/app")),
        (cfg!(feature = "mysql"), format!("mysql://{address}/app")),
        (cfg!(feature = "etcd"), format!("etcd://{address}")),
    ] {
        for tls in ["disable", "require"].iter().filter(|_| is_built) {
            let ended = home.run(&format!("--url {url}?{PATIENT}&sslmode={tls} list"));
            assert!(ended.assert(69, "any proxy in between").err.contains("TLS"));
        }
    }
}

#[test]
fn error_in_a_url_names_its_variable() {
    let home = Home::new();
    let address =
        format!("postgres://app@127.0.0.1:{}/app", lock_harness::Port::reserve().number());
    for (url, command) in [
        (format!("{address}?colour=red"), "migrate"),
        (format!("{address}?colour=red&connect=lazy"), "doctor"),
        (format!("{address}\n?colour=red"), "list"),
        (format!("{address}\nsecond line"), "list"),
        ("no scheme".to_owned(), "list"),
    ] {
        fs::write(home.path("url"), url).unwrap();
        let run = |variable| home.bash(&format!("{variable} lockctl --provider app {command}"));
        run(r#"LOCK_APP_URL="$(cat url)" LOCK_APP_URL_FILE="#).assert(78, "from LOCK_APP_URL)");
        run("LOCK_APP_URL= LOCK_APP_URL_FILE=url").assert(78, "from LOCK_APP_URL_FILE)");
    }
}

#[test]
fn postgres_password_file_is_used_beside_empty_variables_and_named_if_it_fails() {
    let home = Home::new();
    let server = postgres::Server::tls(lock_harness::Tls::ANY, &[]);
    server.psql("CREATE ROLE locks LOGIN SUPERUSER PASSWORD 's3cret'");
    let tls = format!("sslmode=require&ca={}", lock_harness::ca().display());
    let url = format!("postgres://locks@localhost:{}/postgres?{PATIENT}&{tls}", server.port);
    let ended = home.bash(&format!(
        "umask 077; echo '*:*:*:locks:s3cret' > .pgpass
         export PGPASSWORD= PGPASSFILE= PGSSLMODE= PGSSLROOTCERT= PGSSLCERT= PGSSLKEY=
         lockctl -q --url '{url}' migrate"
    ));
    assert_eq!(ended.assert(0, "").err, "");

    let outdated = format!("echo '*:*:*:locks:old' > .pgpass; lockctl --url '{url}' migrate");
    home.bash(&outdated).assert(77, "the password came from the password file");
    let ended = home.bash(&format!("PGPASSWORD=old lockctl --url '{url}' migrate"));
    assert!(!ended.assert(77, "").err.contains("password file"));
}
