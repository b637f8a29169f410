//! A writer's process ends while it waits beside a reader, and the next reader must get in.

use std::time::Duration;

use lock_harness::{azurite, directory, dynamodb, etcd, kubernetes, minio, mysql};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::crowd::{alone, ms};

/// How the writer's process ends.
#[derive(Clone, Copy, PartialEq)]
enum End {
    ExitAfterTimeout,
    Kill,
}

fn admits_a_reader(url: &str, end: End) {
    let readers = Runtime::new().unwrap();
    let reader = readers.block_on(leasehold::connect(url)).unwrap().lock("k").shared();
    let first = readers.block_on(reader.clone().acquire()).unwrap();

    // Its background tasks never run again, as after the end of a process.
    let process = Builder::new_current_thread().enable_all().build().unwrap();
    let writer = process.block_on(leasehold::connect(url)).unwrap().lock("k");
    let second = if end == End::Kill {
        process.block_on(async { timeout(ms(1_000), writer.acquire()).await }).unwrap_err();
        drop(process);
        let refused = readers.block_on(reader.clone().try_acquire()).unwrap_err();
        assert!(refused.is_contended(), "the writer has left no place: {refused:#}");
        readers.block_on(reader.wait_at_most(Duration::from_secs(15)).acquire())
    } else {
        let error = process.block_on(writer.wait_at_most(ms(1_000)).acquire()).unwrap_err();
        assert!(error.is_timed_out(), "{error:#}");
        drop(process);
        readers.block_on(reader.try_acquire())
    };

    for guard in [first, second.unwrap()] {
        readers.block_on(async { guard.release().await }).unwrap();
    }
}

fn on_mysql_and_sqlite(end: End) {
    let server = mysql::Server::start();
    admits_a_reader(&(server.url() + "?migrate=on"), end);
    let directory = directory();
    admits_a_reader(&format!("sqlite://{}/locks.db", directory.path().display()), end);
}

/// Covers W1.
#[test]
fn writer_that_has_timed_out_keeps_no_reader_out() {
    let _alone = alone();
    let end = End::ExitAfterTimeout;
    on_mysql_and_sqlite(end);
    admits_a_reader(&etcd::Cluster::single(&[]).url(), end);
    admits_a_reader(&kubernetes::Server::start().url(), end);
    admits_a_reader(&dynamodb::Server::start().url(), end);
    admits_a_reader(&minio::url("locks/app", minio::Server::start().port), end);
    admits_a_reader(&azurite::url("locks/app", azurite::Server::start().port), end);
}

/// Covers M3.
#[test]
fn killed_writer_keeps_readers_out_for_at_most_fifteen_seconds() {
    let _alone = alone();
    on_mysql_and_sqlite(End::Kill);
}
