//! A crowd of clients that ask for one key at once, on every store.
//!
//! `--show-output` prints what each crowd has cost.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "`--show-output` shows the figures")]

mod crowd;
mod departures;
mod mysql;

use std::time::Duration;

use lock_harness::redis::{Cluster, Sentinels, Server};
use lock_harness::{azurite, directory, dynamodb, etcd, kubernetes, minio, postgres};

use crate::crowd::{Crowd, alone, ms};

const MANY: usize = 200;

/// Kubernetes and the emulators serve only a few hundred requests per second.
const FEW: usize = 50;

/// Serves writers with holds of several lengths, and then readers.
fn serves_crowds(url: &str, clients: usize) {
    for hold in [0, 20, 100] {
        let report = Crowd::connect(url, clients).ask(ms(hold), |locks| locks.lock("k"));
        report.assert_all_served(&format!("{clients} writers for {hold} ms"));
        assert_eq!(report.most_holders, 1, "guarantee E1");
    }
    let report = Crowd::connect(url, clients).ask(ms(20), |locks| locks.lock("k").shared());
    report.assert_all_served(&format!("{clients} readers for 20 ms"));
}

#[test]
fn redis() {
    let _alone = alone();
    serves_crowds(&Server::start().url(), MANY);
}

#[test]
fn sentinel() {
    let _alone = alone();
    serves_crowds(&Sentinels::start(Duration::from_secs(60)).url(), MANY);
}

#[test]
fn cluster() {
    let _alone = alone();
    serves_crowds(&Cluster::start(60_000).url(), MANY);
}

#[test]
fn redlock() {
    let _alone = alone();
    let servers = [(); 3].map(|()| Server::start());
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port));
    serves_crowds(&format!("redlock://{}", hosts.join(",")), MANY);
}

#[test]
fn postgres() {
    let _alone = alone();
    let server = postgres::Server::start();
    serves_crowds(&(server.url() + "?migrate=on"), MANY);
}

#[test]
fn sqlite() {
    let _alone = alone();
    let directory = directory();
    serves_crowds(&format!("sqlite://{}/locks.db", directory.path().display()), MANY);
}

#[test]
fn etcd() {
    let _alone = alone();
    serves_crowds(&etcd::Cluster::start().url(), MANY);
}

#[test]
fn kubernetes() {
    let _alone = alone();
    serves_crowds(&kubernetes::Server::start().url(), FEW);
}

#[test]
fn dynamodb() {
    let _alone = alone();
    serves_crowds(&dynamodb::Server::start().url(), FEW);
}

#[test]
fn s3() {
    let _alone = alone();
    let server = minio::Server::start();
    serves_crowds(&minio::url("locks/app", server.port), FEW);
}

#[test]
fn azure() {
    let _alone = alone();
    let server = azurite::Server::start();
    serves_crowds(&azurite::url("locks/app", server.port), FEW);
}
