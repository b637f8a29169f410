//! Closures that own or change their data, on the recipes that call them repeatedly.

use std::assert_matches;
use std::io;
use std::time::Duration;

use lock_core::{CancellationToken, Error, LockClient};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{Election, Job, Schedule};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::test(start_paused = true)]
async fn spawned_job_keeps_its_state_after_a_panic_and_a_timeout() {
    let locks = LockClient::new(MemoryProvider::new());
    let job = Job::builder(&locks, "job").at_most(HOUR / 60).build().unwrap();
    let (sender, mut receiver) = unbounded_channel();
    let mut attempts = Vec::new();
    tokio::spawn(job.serve_owned(Schedule::every(24 * HOUR), async move |run| {
        attempts.push(run.attempt());
        match attempts.len() {
            1 => panic!("a bug"),
            2 => std::future::pending().await,
            _ => sender.send(attempts.clone()),
        }
    }));
    assert_eq!(timeout(25 * HOUR, receiver.recv()).await.unwrap().unwrap(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn served_job_changes_a_borrowed_variable() {
    let locks = LockClient::new(MemoryProvider::new());
    let shutdown = CancellationToken::new();
    let job = Job::builder(&locks, "job").cancelled_by(shutdown.clone(), HOUR).build().unwrap();
    let mut runs = 0;
    let serve = job.serve_owned(Schedule::every(HOUR), async |_| {
        runs += 1;
        if runs == 3 {
            shutdown.cancel();
        }
        io::Result::Ok(())
    });
    timeout(4 * HOUR, serve).await.unwrap().unwrap();
    assert_eq!((runs, job.status().await.unwrap().unwrap().succeeded), (3, 3));
}

#[tokio::test(start_paused = true)]
async fn leader_keeps_its_state_from_one_term_to_the_next() {
    let faults = Faults::new();
    let locks = LockClient::new(faults.around(MemoryProvider::new()));
    faults.always(Verb::Renew, Fault::unavailable());
    let candidate = Election::new(&locks, "leader").candidate("host").unwrap();
    let mut terms = Vec::new();
    let lead = candidate.lead(async |term| {
        terms.push(term.number());
        if terms.len() < 3 {
            std::future::pending::<()>().await;
        }
        Ok::<_, Error>(())
    });
    timeout(HOUR, lead).await.unwrap().unwrap();
    assert_matches!(terms[..], [first, second, third] if first < second && second < third);
}
