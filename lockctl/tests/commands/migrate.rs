//! `lockctl schema` and `lockctl migrate`, and the warnings of the SQL stores.

use std::process::Stdio;

use crate::support::{Home, Running};
use lock_harness::{mysql, postgres};

/// Connecting can be slow while other servers start.
const PATIENT: &str = "connect_timeout=60s";

/// Runs `lockctl migrate` in several processes concurrently.
fn migrate_concurrently(home: &Home, url: &str) {
    let start = || {
        let mut command = home.lockctl(["--url", url, "migrate"]);
        Running(command.stderr(Stdio::piped()).spawn().unwrap())
    };
    for process in [start(), start(), start()] {
        process.end().assert(0, "up to date");
    }
}

#[test]
fn migrate_and_printed_sql_prepare_postgres() {
    let home = Home::new();
    let server = postgres::Server::start();
    let url = |options: &str| format!("{}?{PATIENT}&{options}", server.url());
    let run = |options: &str| home.run(&format!("--url {} run k -- true", url(options)));

    run("schema=migrated").assert(78, "`lockctl migrate`");
    migrate_concurrently(&home, &url("schema=migrated&migrate=off&connect=lazy"));
    run("schema=migrated").assert(0, "");

    let sql = home.run(&format!("--url {} schema", url("schema=printed"))).assert(0, "").out;
    assert_eq!(sql, home.run("schema postgres --schema printed").out);
    let variables = format!("LOCK_DEFAULT=app LOCK_APP_URL='{}'", url("schema=printed"));
    assert_eq!(sql, home.bash(&format!("{variables} lockctl schema postgres")).out);
    server.psql(&sql);
    run("schema=printed").assert(0, "");

    server.psql(&home.run("schema postgres --schema fenced --fencing-only").assert(0, "").out);
    let tables = server.psql("SELECT tablename FROM pg_tables WHERE schemaname = 'fenced'");
    assert_eq!(tables.trim(), "resources");

    let unused_ca = format!("schema=printed&sslmode=disable&ca={}", lock_harness::ca().display());
    run(&unused_ca).assert(0, "warning: `ca` has no effect");
}

#[test]
fn replicas_can_apply_the_printed_sql_concurrently() {
    let home = Home::new();
    let server = postgres::Server::start();
    let sql = home.run("schema postgres").assert(0, "").out;
    // The first replica commits only once the second one is blocked behind it.
    let first = format!(
        "SET statement_timeout = '60s'; BEGIN; {sql} DO $$ BEGIN
             WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP
                 PERFORM pg_sleep(0.05);
             END LOOP;
         END $$; COMMIT"
    );
    std::thread::scope(|scope| {
        scope.spawn(|| server.psql(&first));
        let is_sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        crate::support::wait("the first replica has run the SQL", || {
            server.psql(is_sleeping).trim() == "1"
        });
        // Like `psql -f`, the second one commits after each statement.
        let (create, upgrade) = sql.split_once(';').unwrap();
        server.psql(create);
        server.psql(upgrade);
    });
    home.run(&format!("--url {}?{PATIENT} run k -- true", server.url())).assert(0, "");

    // The owner of an existing schema needs no privilege on the database.
    let sql = home.run("schema postgres --schema owned").out;
    server.psql("CREATE ROLE owner; CREATE SCHEMA owned AUTHORIZATION owner");
    server.psql(&format!("SET ROLE owner; {sql}"));
}

#[test]
fn printed_sql_asks_for_a_transaction_of_its_own() {
    let sql = Home::new().run("schema postgres").assert(0, "").out;
    let is_advice = |line: &str| line.starts_with("-- Run this in a transaction of its own");
    assert!(sql.lines().take(10).any(is_advice), "{sql:.800}");
}

/// Starts a server with version 1 of the schema. `boss` owns the schema, and `app` its contents.
fn server_with_old_schema() -> postgres::Server {
    let server = postgres::Server::start();
    let old =
        include_str!("../../../lock-postgres/tests/released/v1.sql").replace("{schema}", "locks");
    server.psql(&format!(
        "CREATE ROLE boss LOGIN; CREATE ROLE app LOGIN; CREATE SCHEMA locks AUTHORIZATION boss;
         GRANT USAGE, CREATE ON SCHEMA locks TO app;
         SET ROLE app; {old}; GRANT ALL ON ALL TABLES IN SCHEMA locks TO boss"
    ));
    server.add_rule("host all app,boss all trust");
    server
}

/// Runs a `lockctl migrate` that must fail, and returns its error without the warnings before it.
fn failed_upgrade(home: &Home, store: &str) -> String {
    let printed = home.run(&format!("{store} migrate")).assert(1, "failed to upgrade").err;
    printed.lines().last().unwrap().to_owned()
}

#[test]
fn upgrade_takes_the_owner_of_the_tables() {
    let home = Home::new();
    let server = server_with_old_schema();
    let app = format!("--url {}?{PATIENT}", server.url()).replace("postgres@", "app@");
    let boss = app.replace("app@", "boss@");
    let advice = "the user who owns the schema's tables and functions";

    home.run(&format!("{boss} run k -- true")).assert(0, advice);
    let error = failed_upgrade(&home, &boss);
    assert!(error.contains("must be owner of") && error.contains(advice), "{error}");

    server.psql("REVOKE CREATE ON SCHEMA locks FROM app");
    let error = failed_upgrade(&home, &app);
    assert!(error.contains("needs CREATE on the schema"), "{error}");

    server.psql("GRANT CREATE ON SCHEMA locks TO app");
    home.run(&format!("{app} migrate")).assert(0, "up to date");
    home.run(&format!("{boss} migrate")).assert(0, "up to date");
}

#[test]
fn upgrade_behind_a_dump_blames_the_open_transaction() {
    let home = Home::new();
    let server = server_with_old_schema();
    let app = format!("--url {}?{PATIENT}", server.url()).replace("postgres@", "app@");

    // This takes the same lock as `pg_dump`, and keeps it until `finished` has a row.
    server.psql("CREATE TABLE finished ()");
    let dump = "SET statement_timeout = '120s'; LOCK locks.swept IN ACCESS SHARE MODE; DO $$ BEGIN
                    WHILE NOT EXISTS (SELECT FROM finished) LOOP PERFORM pg_sleep(0.05); END LOOP;
                END $$";
    let ended = std::thread::scope(|scope| {
        scope.spawn(|| server.psql(dump));
        let is_sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        crate::support::wait("the dump has its lock", || server.psql(is_sleeping).trim() == "1");

        let ended = home.run(&format!("{app} migrate"));
        server.psql("INSERT INTO finished DEFAULT VALUES");
        ended
    });

    let printed = ended.assert(1, "failed to upgrade").err;
    assert!(printed.lines().last().unwrap().contains("such as a running dump"), "{printed}");
    let mut words = printed.split(|one: char| !one.is_alphabetic());
    assert!(!words.any(|word| ["owner", "owns"].contains(&word)), "{printed}");
    home.run(&format!("{app} migrate")).assert(0, "up to date");
}

#[test]
fn migrate_and_printed_sql_prepare_mysql() {
    let home = Home::new();
    let server = mysql::Server::start();
    let url = format!("{}?{PATIENT}", server.url());
    let run = || home.run(&format!("--url {url} run k -- true"));
    run().assert(78, "`lockctl migrate`");
    migrate_concurrently(&home, &url);
    run().assert(0, "");

    let sql = home.run(&format!("--url {url} schema")).assert(0, "").out;
    let database = server.url().rsplit_once('/').unwrap().1.to_owned();
    server.run(&format!("USE {database}; DROP TABLE lock_records, lock_resources; {sql}{sql}"));
    run().assert(0, "");
}

#[test]
fn migrate_creates_a_sqlite_file() {
    let home = Home::new();
    migrate_concurrently(&home, &home.url("locks.db"));
    home.run(&format!("--url {} list", home.url("locks.db"))).assert(0, "no lock is held");
}

#[test]
fn schema_prints_nothing_if_the_request_makes_no_sense() {
    let home = Home::new();
    let url = format!("mysql://127.0.0.1:{}/app", lock_harness::Port::reserve().number());
    for (args, code, message) in [
        ("schema", 64, "needs no SQL"),
        (&format!("--url {url} schema postgres"), 64, "another kind"),
        ("schema mysql --fencing-only", 64, "lock_resources"),
        ("schema mysql --schema locks", 64, "only PostgreSQL"),
        ("schema postgres --schema a\";b", 78, "schema"),
    ] {
        assert_eq!(home.run(args).assert(code, message).out, "");
    }
}
