//! A rollout to the current `Job::serve`, and its rollback.

use std::fs::{self, File};

use super::journal::{Run, occurrences, overlaps};
use super::service::Service;
use crate::store::Store;
use crate::versions::Version;

const JOB: &str = "report";

/// Starts from a released version that loops over `Schedule` and `Job::run`.
pub(crate) fn from_a_loop(store: &Store, versions: [&Version; 2]) {
    and_back(store, versions, "loop-report");
}

/// Starts from a released version that serves the job too, so both update its record.
pub(crate) fn from_serve(store: &Store, versions: [&Version; 2]) {
    and_back(store, versions, "serve-report");
}

/// Replaces three replicas one by one, each time in the middle of a run, and then goes back. Fails
/// if runs overlap, or if an occurrence is done twice.
fn and_back(store: &Store, [released, current]: [&Version; 2], old_command: &str) {
    let mut service = Service::new();
    for _ in 0..3 {
        service.start(released, store, old_command);
    }
    service.wait_for(JOB, "done", 3);
    for (version, command) in [(current, "serve-report"), (released, old_command)] {
        let mut outgoing = service.names();
        while !outgoing.is_empty() {
            let from = service.journal().0.len();
            File::create(service.file("hold")).unwrap();
            let running = service.wait_from(from, JOB, "holding", 1);
            service.start(version, store, command);
            // Where possible, stop the replica that is in the middle of the run.
            let leaving = outgoing.iter().position(|name| *name == running);
            let leaving = outgoing.remove(leaving.unwrap_or(0));
            service.ask_to_stop(&leaving);
            fs::remove_file(service.file("hold")).unwrap();
            service.stop(&leaving);
            service.wait_for(JOB, "done", 4);
        }
    }
    service.stop_all();

    let journal = service.journal();
    let runs = journal.runs(JOB);
    let count = |version: &Version| {
        runs.iter().filter(|run| run.replica.starts_with(&version.name)).count()
    };
    println!(
        "{} runs by the released version, and {} by the current one",
        count(released),
        count(current)
    );
    assert_eq!(overlaps(&runs), 0);
    assert!(runs.iter().all(Run::is_done), "a run was cut short");
    assert_eq!(occurrences(&runs, Run::is_done).len(), runs.len(), "an occurrence was done twice");
}
