//! Records a fixture: builds a commit, lets it write the sample, and dumps the store.

mod cloud;

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use lock_harness::{azurite, minio, mysql, postgres};

use crate::process::{Running, peer, peer_at};
use crate::schema;
use crate::store::{Kind, Store};
use crate::versions::{Version, repository};

const USAGE: &str = "set FIXTURE to a format and a commit, such as `redis 698a3dd`; the formats \
                     are redis, postgres, mysql, mysql-queue, sqlite, dynamodb, s3, azure, \
                     ticket, recipes, job, job-control, job-failures and lockctl";

#[test]
#[ignore = "writes a fixture into the source tree; see the README"]
fn record_fixture() {
    let fixture = std::env::var("FIXTURE").expect(USAGE);
    let (format, commit) = fixture.split_once(' ').expect(USAGE);
    let (kind, command) = match format {
        "redis" => (Kind::Redis, "write-locks"),
        "postgres" => (Kind::Postgres, "write-locks"),
        "mysql" | "mysql-queue" => (Kind::Mysql, "write-locks"),
        "sqlite" => (Kind::Sqlite, "write-locks"),
        "dynamodb" => (Kind::DynamoDb, "write-locks"),
        "s3" => (Kind::S3, "write-locks"),
        "azure" => (Kind::Azure, "write-locks"),
        "ticket" => (Kind::Redis, "write-ticket"),
        "recipes" => (Kind::Redis, "write-markers"),
        "job" => (Kind::Redis, "write-job"),
        "job-control" => (Kind::Redis, "write-control"),
        "job-failures" => (Kind::Redis, "write-failures"),
        "lockctl" => return token_files(&Version::of_commit(commit)),
        _ => panic!("{USAGE}"),
    };
    let version = Version::of_commit(commit);
    let store = Store::start(kind);
    let url = if format == "mysql-queue" { store.url_with_queue("on") } else { store.url() };
    if matches!(kind, Kind::DynamoDb | Kind::S3 | Kind::Azure) {
        peer(&version, &store, &["write-ticket", ""]).succeeds();
    }
    peer_at(&version, &url, &[command, ""]).succeeds();
    if command == "write-locks" {
        peer(&version, &store, &["write-values", ""]).succeeds();
    }

    let name = format!("{format}-{}", version.name);
    let (file, dump) = match &store {
        Store::Redis(server) => (format!("{name}.txt"), dump_redis(&server.url())),
        Store::Mysql(server) => (format!("{name}.sql"), dump_mysql(server)),
        Store::Sqlite(dir) => (format!("{name}.sql"), dump_sqlite(&dir.path().join("locks.db"))),
        Store::DynamoDb(server) => (format!("{name}.txt"), cloud::dump_table(server)),
        Store::S3(server) => {
            let listing = ("list-type=2", "Key");
            let metadata = "x-amz-meta-leaseholdkeep";
            (
                format!("{name}.txt"),
                cloud::dump_bucket(server.port, minio::request, listing, metadata),
            )
        }
        Store::Azure(server) => {
            let listing = ("restype=container&comp=list", "Name");
            let metadata = "x-ms-meta-leaseholdkeep";
            (
                format!("{name}.txt"),
                cloud::dump_bucket(server.port, azurite::request, listing, metadata),
            )
        }
        Store::Etcd(_) => unreachable!("etcd has its own recorder"),
        Store::Postgres(server) => {
            let number = server.psql("SELECT locks.version()").parse().unwrap();
            record_schema(server, number, &version);
            (format!("postgres/{number}-data.sql"), dump_postgres(server))
        }
    };
    save(&format!("dev/compat/fixtures/{file}"), &version, &dump);
}

fn save(file: &str, version: &Version, dump: &str) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros();
    let path = repository().join(file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("-- Written by {} at {now}\n{}\n", version.name, dump.trim())).unwrap();
}

/// Returns the commands that recreate all keys, one JSON array per line.
fn dump_redis(url: &str) -> String {
    let mut connection = redis::Client::open(url).unwrap().get_connection().unwrap();
    let mut keys: Vec<String> = redis::cmd("KEYS").arg("*").query(&mut connection).unwrap();
    keys.sort();
    let mut dump = String::new();
    for key in keys {
        let mut query = |command: &str, args: &[&str]| -> Vec<String> {
            match redis::cmd(command).arg(&key).arg(args).query(&mut connection).unwrap() {
                redis::Value::Int(number) => vec![number.to_string()],
                redis::Value::SimpleString(text) => vec![text],
                value => redis::from_redis_value(value).unwrap(),
            }
        };
        let (command, values) = match &*query("TYPE", &[])[0] {
            "string" => ("SET", query("GET", &[])),
            "hash" => ("HSET", query("HGETALL", &[])),
            "zset" => {
                let mut pairs = query("ZRANGE", &["0", "-1", "WITHSCORES"]);
                pairs.chunks_mut(2).for_each(<[_]>::reverse);
                ("ZADD", pairs)
            }
            other => panic!("cannot dump {key:?}, which is a {other}"),
        };
        let ttl = query("PTTL", &[]);
        let expire = (ttl != ["-1"]).then_some(("PEXPIRE", ttl));
        for (command, values) in [(command, values)].into_iter().chain(expire) {
            let words = [vec![command.to_owned(), key.clone()], values].concat();
            dump += &(serde_json::to_string(&words).unwrap() + "\n");
        }
    }
    dump
}

/// Saves the tables and functions that differ from the previous schema, and verifies that the
/// fixtures then reproduce the real schema.
fn record_schema(real: &postgres::Server, number: u32, version: &Version) {
    const FUNCTIONS: &str = "
        SELECT pg_get_functiondef(oid) || E';\\n--' FROM pg_proc
        WHERE pronamespace = 'locks'::regnamespace ORDER BY oid::regprocedure::text";
    const TABLES: &str = "
        SELECT format(E'CREATE TABLE locks.%I (\\n    %s,\\n    %s\\n);%s\\n--', relname, (
            SELECT string_agg(concat(
                quote_ident(attname), ' ', format_type(atttypid, atttypmod),
                (SELECT ' COLLATE ' || quote_ident(collname) FROM pg_collation WHERE oid = attcollation),
                CASE WHEN attnotnull THEN ' NOT NULL' END
            ), E',\\n    ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = t.oid AND attnum > 0
        ), (
            SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = t.oid AND contype = 'p'
        ), (
            SELECT string_agg(E'\\n' || pg_get_indexdef(indexrelid) || ';', '' ORDER BY indexrelid)
            FROM pg_index WHERE indrelid = t.oid AND NOT indisprimary
        )) FROM pg_class t WHERE relnamespace = 'locks'::regnamespace AND relkind = 'r' ORDER BY relname";
    const COLUMNS: &str = "
        SELECT relname, reloptions, attname, format_type(atttypid, atttypmod), attnotnull
        FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
        WHERE relnamespace = 'locks'::regnamespace ORDER BY relname, attnum";

    let copy = postgres::Server::start();
    copy.psql(&schema::sql(number - 1));
    if number > 1 {
        let changes = |query| {
            let old = copy.psql(query);
            let new = real.psql(query);
            let changed = new.split(";\n--").map(str::trim).filter(|one| !old.contains(one));
            changed.map(|definition| format!("\n{definition};\n")).collect::<String>()
        };
        let changed = changes(TABLES) + &changes(FUNCTIONS);
        copy.psql(&changed);
        save(&format!("dev/compat/fixtures/postgres/{number}-functions.sql"), version, &changed);
    }
    for query in [FUNCTIONS, TABLES, COLUMNS] {
        assert_eq!(copy.psql(query), real.psql(query), "the fixtures differ from schema {number}");
    }
}

fn dump_postgres(server: &postgres::Server) -> String {
    let tables =
        server.psql("SELECT tablename FROM pg_tables WHERE schemaname = 'locks' ORDER BY 1");
    let inserts = tables.lines().map(|table| {
        let values = server.psql(&format!(
            "SELECT string_agg('quote_nullable(' || attname || ')', ', ' ORDER BY attnum)
             FROM pg_attribute WHERE attrelid = 'locks.{table}'::regclass AND attnum > 0"
        ));
        server.psql(&format!(
            "SELECT 'INSERT INTO locks.{table} VALUES (' || concat_ws(', ', {values}) || ');'
             FROM locks.{table} ORDER BY 1"
        ))
    });
    // The schema creates this table with one row.
    format!("DELETE FROM locks.swept;\n{}", Vec::from_iter(inserts).join("\n"))
}

fn dump_mysql(server: &mysql::Server) -> String {
    // The client escapes backslashes and line breaks in its output.
    let query =
        |sql: &str| server.run(sql).replace("\\\\", "\0").replace("\\n", "\n").replace('\0', "\\");
    let mut dump = String::new();
    for table in query("SHOW TABLES FROM app").lines() {
        let create = query(&format!("SHOW CREATE TABLE app.{table}"));
        let columns = query(&format!("SHOW COLUMNS FROM app.{table}"));
        let columns =
            columns.lines().map(|line| format!("QUOTE({})", line.split('\t').next().unwrap()));
        let rows = query(&format!(
            "SET NAMES utf8mb4;
             SELECT CONCAT('INSERT INTO {table} VALUES (', CONCAT_WS(', ', {}), ');')
             FROM app.{table}",
            Vec::from_iter(columns).join(", ")
        ));
        dump += &format!("{};\n{rows}\n", create.split_once('\t').unwrap().1);
    }
    dump
}

fn dump_sqlite(file: &Path) -> String {
    let connection = rusqlite::Connection::open(file).unwrap();
    let query = |sql: &str| -> Vec<String> {
        let mut statement = connection.prepare(sql).unwrap();
        statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    };
    let mut lines = vec![format!("PRAGMA journal_mode = {};", query("PRAGMA journal_mode")[0])];
    lines.extend(query("SELECT sql || ';' FROM sqlite_master WHERE sql IS NOT NULL"));
    for table in query("SELECT name FROM sqlite_master WHERE type = 'table'") {
        let columns =
            query(&format!("SELECT 'quote(' || name || ')' FROM pragma_table_info('{table}')"));
        let values = columns.join(" || ', ' || ");
        lines.extend(query(&format!(
            "SELECT 'INSERT INTO {table} VALUES (' || {values} || ');' FROM {table}"
        )));
    }
    // With the real boot id, the leases would expire on this host until its next restart.
    let boot = &query("SELECT boot FROM lock_records")[0];
    lines.join("\n").replace(boot, "00000000-0000-4000-8000-000000000000")
}

/// Records a token file for each mode and each way to select a store, and the database.
fn token_files(version: &Version) {
    // The file contains a hash of the URL, so the URL must be the same on every machine.
    const URL: &str = "sqlite:///proc/self/cwd/lockctl/locks.db";
    let home = lock_harness::directory();
    let target = format!("lockctl/tests/released/{}", version.name);
    fs::create_dir_all(repository().join(&target)).unwrap();
    for (key, options) in [
        ("permit", "--permits 2 --ttl 30s --local".to_owned()),
        ("shared", "--shared --ttl 1h --provider Jobs".to_owned()),
        ("exclusive", format!("--ttl 1h --url {URL}")),
    ] {
        let mut command = version.command("lockctl");
        command.current_dir(&home).env("XDG_STATE_HOME", home.path()).env("LOCK_JOBS_URL", URL);
        command.args(["acquire", key, "--token-file", key, "--note", "deploy.sh"]);
        Running::start(command.args(options.split(' '))).succeeds();
        let file = repository().join(format!("{target}/{key}.json"));
        fs::write(file, fs::read(home.path().join(key)).unwrap()).unwrap();
    }
    save(
        &format!("{target}/locks.sql"),
        version,
        &dump_sqlite(&home.path().join("lockctl/locks.db")),
    );
}
