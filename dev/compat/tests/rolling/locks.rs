//! Exclusive locks, shared locks and semaphores across two versions.

use crate::process::{compete, exchange};
use crate::store::Store;
use crate::versions::Version;

const SECONDS: &str = "8";

/// Fails if one version does not find what the other left, if two holders overlap, if a fencing
/// token does not grow, or if one version hardly gets a turn.
pub(crate) fn share(store: &Store, versions: [&Version; 2]) {
    exchange(store, versions, "locks");
    take_turns(store, versions);
}

/// The part of [`share`] in which the versions contend.
pub(crate) fn take_turns(store: &Store, versions: [&Version; 2]) {
    // Without a queue, a process that reacquires at once starves those that poll, in any version.
    let pause_ms = if store.has_queue() { "0" } else { "40" };
    let output = compete(store, versions, "turns", [SECONDS, pause_ms]);
    let turns = output.map(|text| text.trim().parse::<u32>().unwrap());
    println!("turns of the least served kind: {turns:?} (released, current, released, current)");
    let fewest = *turns.iter().min().unwrap();
    let most = *turns.iter().max().unwrap();
    assert!(fewest >= 5, "a process was starved: {turns:?}");
    if store.has_queue() {
        assert!(fewest * 4 >= most, "the queue favors one version: {turns:?}");
    }
}

/// Fails if one version cannot read or replace a fenced value that the other wrote.
pub(crate) fn share_values(store: &Store, versions: [&Version; 2]) {
    exchange(store, versions, "values");
}

/// Fails if one version cannot redeem a ticket that the other made, or can do so twice.
pub(crate) fn share_tickets(store: &Store, versions: [&Version; 2]) {
    exchange(store, versions, "ticket");
}
