//! A case in which many processes redeem one ticket at once.

use std::time::Duration;

use lock_core::{LockClient, Ticket};

use super::group::{Group, Process};
use super::{Log, now};
use crate::base::renewals::local_runtime;
use crate::client::store::{Store, Verdict, ms, ttl};
use crate::client::tickets::{optional, pass_on};

// A line of the log is `[event]`, with these events:

const CONNECTED: u64 = 0;
const REDEEMED: u64 = 1;
const LOST: u64 = 2;

/// Exactly one of 32 processes gets the key (guarantee H1).
pub(in crate::client) fn h1_one_of_many_processes_redeems_a_ticket(store: &Store) -> Verdict {
    let mut group = Group::new(store, &[]).map_err(optional)?;
    let runtime = local_runtime();
    let locks = runtime.block_on(store.client(&[]))?;
    let lock = locks.lock("k").ttl(ttl(&locks, Duration::from_mins(10)));
    let ticket = runtime.block_on(async { pass_on(lock.try_acquire().await.unwrap()).await })?;
    let role = format!("worker {}", ticket.expose());
    let mut workers: Vec<_> = (0..32).map(|_| group.spawn(&role)).collect();
    wait_for_lines(&group, &mut workers, 1);
    // The workers look for this line in their own logs, and all start at the time that it gives.
    let start = now() + 100_000_000;
    workers.iter().for_each(|worker| worker.append(&[start]));
    wait_for_lines(&group, &mut workers, 3);
    let redeemed = workers.iter().filter(|worker| worker.log().last() == Some(&[REDEEMED])).count();
    assert_eq!(redeemed, 1, "guarantee H1: {redeemed} of {} processes got the key", workers.len());
    Ok(())
}

fn wait_for_lines(group: &Group<'_>, workers: &mut [Process], count: usize) {
    while workers.iter().any(|worker| worker.log::<1>().len() < count) {
        group.supervise(&mut *workers);
        std::thread::sleep(ms(20));
    }
}

/// The child's part: waits for the start, and redeems the ticket.
pub(super) async fn redeem(locks: &LockClient, log: &Log, ticket: &Ticket) {
    log.write(&[CONNECTED]);
    let start = loop {
        match Log::line(1) {
            Some(start) => break start,
            None => tokio::time::sleep(ms(20)).await,
        }
    };
    tokio::time::sleep(Duration::from_nanos(start.saturating_sub(now()))).await;

    match locks.redeem(ticket).await {
        Ok(guard) => {
            guard.forget();
            log.write(&[REDEEMED]);
        }
        Err(error) => {
            assert!(error.is_lost(), "{error:#}");
            log.write(&[LOST]);
        }
    }
}
