//! What a schedule has done so far, as a numbered list for the message of a failure.

use std::fmt;

use super::step::Step;
use crate::model::{Answer, Request};

/// Something that was done in a schedule.
pub(super) enum Told {
    Step(Step),
    Request(usize, Request, Answer),
}

#[derive(Default)]
pub(super) struct Transcript(Vec<Told>);

impl Transcript {
    pub(super) fn add(&mut self, told: Told) {
        self.0.push(told);
    }
}

impl fmt::Display for Transcript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for told in &self.0 {
            lines.push(match told {
                Told::Request(key, request, answer) => format!("key {key}: {request}: {answer:?}"),
                Told::Step(Step::Drop(..)) => "the next request is a dropped one".to_owned(),
                Told::Step(Step::Expire(key)) => format!("key {key}: its lease ends"),
                Told::Step(Step::Pass(millis)) => format!("{millis} ms pass"),
                Told::Step(Step::Cut) => {
                    "all connections are cut, and the waiters queue again".into()
                }
                Told::Step(Step::LoseData) => "the store loses its data".into(),
                Told::Step(Step::Inspect(key)) => format!("key {key} is inspected"),
                Told::Step(Step::Send(..) | Step::Replace(..) | Step::RenewAll(_)) => continue,
            });
        }
        (1..).zip(lines).try_for_each(|(number, line)| write!(f, "\n{number:>3}. {line}"))
    }
}
