//! A numbered list of what a schedule has done, for failure messages.

use std::fmt;

use super::step::Step;
use crate::schedules::model::{Request, Response};

/// One event in a schedule.
pub(super) enum Entry {
    Step(Step),
    Request(usize, Request, Response),
}

#[derive(Default)]
pub(super) struct Transcript(Vec<Entry>);

impl Transcript {
    pub(super) fn add(&mut self, entry: Entry) {
        self.0.push(entry);
    }
}

impl fmt::Display for Transcript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for entry in &self.0 {
            lines.push(match entry {
                Entry::Request(key, request, response) => {
                    format!("key {key}: {request}: {response:?}")
                }
                Entry::Step(Step::Drop(..)) => {
                    "the next request follows a cancelled one".to_owned()
                }
                Entry::Step(Step::Expire(key)) => format!("key {key}: the lease expires"),
                Entry::Step(Step::Pass(millis)) => format!("{millis} ms pass"),
                Entry::Step(Step::Cut) => {
                    "all connections are cut, and the waiters rejoin the queue".into()
                }
                Entry::Step(Step::LoseData) => "the store loses its data".into(),
                Entry::Step(Step::Inspect(key)) => format!("key {key} is inspected"),
                Entry::Step(Step::Send(..) | Step::Replace(..) | Step::RenewAll(_)) => continue,
            });
        }

        (1..).zip(lines).try_for_each(|(number, line)| write!(f, "\n{number:>3}. {line}"))
    }
}
