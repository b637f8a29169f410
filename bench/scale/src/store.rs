//! A server of either kind, and what it has spent.

use std::fs;

use anyhow::{Result, bail, ensure};
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::{Client, NoTls};

use crate::contender::{How, Library};
use crate::postgres::Postgres;
use crate::redis;
use crate::worker::Job;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Redis,
    Postgres,
}

impl Kind {
    pub(crate) const ALL: [Self; 2] = [Self::Redis, Self::Postgres];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Postgres => "PostgreSQL",
        }
    }
}

pub(crate) enum Store {
    Redis(redis::Server),
    Postgres { server: Postgres, admin: Box<Client>, runtime: Runtime },
}

/// What a server has done since its start.
pub(crate) struct Spent {
    pub(crate) requests: f64,
    /// Transactions that have written.
    pub(crate) commits: f64,
    pub(crate) wal_bytes: f64,
    pub(crate) cpu_nanos: f64,
}

const SPENT: &str = "
    SELECT xact_commit::float8, pg_snapshot_xmax(pg_current_snapshot())::text::float8,
        (pg_current_wal_insert_lsn() - '0/0')::float8
    FROM pg_stat_database WHERE datname = current_database()";

fn url(server: &Postgres) -> String {
    format!("postgres://postgres@127.0.0.1:{}/postgres", server.port)
}

impl Store {
    /// Starts a server. With `durable`, the commits of PostgreSQL wait for the disk.
    pub(crate) fn start(kind: Kind, durable: bool) -> Result<Self> {
        if kind == Kind::Redis {
            return Ok(Self::Redis(redis::Server::start()?));
        }
        let server = Postgres::start(durable)?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (admin, connection) =
            runtime.block_on(tokio_postgres::connect(&url(&server), NoTls))?;
        runtime.spawn(connection);
        let store = Self::Postgres { server, admin: Box::new(admin), runtime };
        store.run(&lock_postgres::schema_sql("locks")?)?;
        Ok(store)
    }

    /// Describes a job with a fresh key, and the default pool.
    pub(crate) fn job(&self, library: Library, how: How) -> Job {
        let url = match self {
            Self::Redis(server) => server.url(),
            Self::Postgres { server, .. } => url(server),
        };
        Job { library, url, pool: 10, key: format!("key/{}", fastrand::u32(..)), how }
    }

    /// Runs SQL, always in the same session.
    pub(crate) fn run(&self, sql: &str) -> Result<()> {
        let Self::Postgres { admin, runtime, .. } = self else { bail!("Redis runs no SQL") };
        Ok(runtime.block_on(admin.batch_execute(sql))?)
    }

    /// Writes what so many held locks of ours would have written. Acquiring a million takes
    /// minutes.
    pub(crate) fn fill(&self, keys: u32) -> Result<()> {
        let Self::Redis(server) = self else {
            self.run(&format!(
                "INSERT INTO locks.keys SELECT 'key/' || n || '/', present,
                     ARRAY[ROW(repeat('o', 22), 0, NULL, present, present + 3600e6, '')::locks.holder], '{{}}', present
                 FROM generate_series(1, {keys}) n, locks.now() present"
            ))?;
            return self.run("VACUUM ANALYZE locks.keys");
        };
        for first in (1..=keys).step_by(10_000) {
            let last = keys.min(first + 9_999);
            let answer = server.ask(&format!(
                "EVAL \"for n = {first}, {last} do local key = 'key/' .. n .. '/' \
                 redis.call('SET', key, string.rep('o', 22) .. '\\x1f', 'EX', 3600) \
                 redis.call('SET', key .. '\\x1ffence{{' .. key .. '}}', n, 'EX', 7200) end\" 0"
            ))?;
            ensure!(!answer.starts_with('-'), "the keys cannot be written: {answer}");
        }
        Ok(())
    }

    pub(crate) fn spent(&self) -> Result<Spent> {
        let (process, [requests, commits, wal_bytes]) = match self {
            Self::Redis(server) => (server.process(), [server.script_calls()? as f64, 0.0, 0.0]),
            Self::Postgres { server, admin, runtime } => {
                let row = runtime.block_on(admin.query_one(SPENT, &[]))?;
                (server.process(), [row.try_get(0)?, row.try_get(1)?, row.try_get(2)?])
            }
        };
        Ok(Spent { requests, commits, wal_bytes, cpu_nanos: cpu(process)? })
    }
}

/// Returns the CPU time of a process and its children, in ns.
fn cpu(server: u32) -> Result<f64> {
    let of_one = |process: u32| -> Option<f64> {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        let fields = stat.rsplit_once(") ")?.1;
        let field = |number: usize| fields.split(' ').nth(number - 3)?.parse::<f64>().ok();
        if process != server && field(4)? != f64::from(server) {
            return None;
        }
        let own = fs::read_to_string(format!("/proc/{process}/schedstat")).ok()?;
        // Children that have ended are counted in hundredths of a second.
        let ended = field(16)? + field(17)?;
        Some(own.split(' ').next()?.parse::<f64>().ok()? + ended * 1e7)
    };
    let all = fs::read_dir("/proc")?.flatten();
    Ok(all.filter_map(|entry| of_one(entry.file_name().to_str()?.parse().ok()?)).sum())
}
