//! Rolling upgrades: the newest release shares a store with the current binaries.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]
#![allow(clippy::print_stdout, reason = "`--show-output` shows what the scenarios counted")]

mod lockctl;
mod locks;
mod process;
mod queue;
mod recipes;
mod record;
#[path = "../schema/mod.rs"]
mod schema;
mod served;
mod store;
mod versions;

use std::sync::{Mutex, MutexGuard, PoisonError};

use store::{Kind, Store};
use versions::Version;

/// Keeps other scenarios waiting. They run in real time, so they must not compete for the CPU.
fn alone() -> MutexGuard<'static, ()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a scenario on a fresh store, with the released version and the current one.
fn roll(kind: Kind, scenario: fn(&Store, [&Version; 2])) {
    let _guard = alone();
    let versions = [versions::released(), versions::current()];
    scenario(&Store::start(kind), versions);
}

macro_rules! scenarios {
    ($($module:ident: $kind:ident),*) => {$(
        mod $module {
            use super::*;

            #[test]
            fn versions_share_fenced_values() {
                roll(Kind::$kind, locks::share_values);
            }

            #[test]
            fn each_occurrence_runs_once_across_versions() {
                roll(Kind::$kind, recipes::share);
            }

            #[test]
            fn rollout_to_serve_and_back_repeats_no_occurrence() {
                roll(Kind::$kind, served::rollout::from_a_loop);
            }

            #[test]
            fn rollout_between_served_versions_repeats_no_occurrence() {
                roll(Kind::$kind, served::rollout::from_serve);
            }

            #[test]
            fn rollout_keeps_a_pause_and_a_pending_request() {
                roll(Kind::$kind, served::operators::and_back);
            }

            #[test]
            fn lockctl_versions_share_locks_and_token_files() {
                roll(Kind::$kind, lockctl::share);
            }
        }
    )*};
}

scenarios!(on_redis: Redis, on_postgres: Postgres, on_mariadb: Mysql, on_sqlite: Sqlite, on_etcd: Etcd);

macro_rules! sample_scenarios {
    ($($module:ident: $kind:ident),*) => {$(
        mod $module {
            use super::*;

            #[test]
            fn versions_share_locks_and_take_turns() {
                roll(Kind::$kind, locks::share);
            }

            #[test]
            fn versions_redeem_each_others_tickets() {
                roll(Kind::$kind, locks::share_tickets);
            }
        }
    )*};
}

sample_scenarios!(
    locks_on_redis: Redis, locks_on_postgres: Postgres, locks_on_mariadb: Mysql,
    locks_on_sqlite: Sqlite
);

/// The sample of locks expects consecutive fencing tokens, whereas etcd's follow its revisions.
#[test]
fn versions_take_turns_on_etcd() {
    roll(Kind::Etcd, locks::take_turns);
}

#[test]
fn versions_share_locks_values_and_tickets_on_the_cloud_stores() {
    for kind in [Kind::DynamoDb, Kind::S3, Kind::Azure] {
        roll(kind, |store, versions| {
            locks::share(store, versions);
            locks::share_values(store, versions);
            locks::share_tickets(store, versions);
        });
    }
}

macro_rules! queue_scenarios {
    ($($module:ident: $kind:ident),*) => {$(
        mod $module {
            use super::*;

            #[test]
            fn processes_get_equal_turns() {
                let _guard = alone();
                queue::is_fair(Kind::$kind);
            }

            #[test]
            fn released_versions_share_a_key_with_queued_waiters() {
                roll(Kind::$kind, queue::mixes);
            }
        }
    )*};
}

queue_scenarios!(queue_on_mariadb: Mysql, queue_on_sqlite: Sqlite);

/// The stores run concurrently, because this takes two minutes and mostly waits.
#[test]
fn served_jobs_account_for_every_occurrence_despite_faults() {
    let _guard = alone();
    let seed = std::env::var("COMPAT_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    versions::current(); // built before any server starts
    std::thread::scope(|scope| {
        for kind in [Kind::Redis, Kind::Postgres, Kind::Sqlite] {
            scope.spawn(move || served::faults::survive(kind, seed));
        }
    });
}
