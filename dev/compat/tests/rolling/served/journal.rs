//! Parses and checks the journal that the replicas in `peer/src/replica.rs` write.
//!
//! Each line has a replica, a job or `-`, a word and its arguments. The order of the lines is the
//! order in which things happened, except that events and `lost` are noted a little late.

use std::collections::BTreeSet;

/// The lines of the journal, split into words.
pub(super) struct Journal(pub(super) Vec<Vec<String>>);

/// One execution of a job's work. Positions are line numbers.
#[derive(Debug, PartialEq)]
pub(super) struct Run<'a> {
    pub(super) replica: &'a str,
    pub(super) occurrence: &'a str,
    token: u64,
    start: usize,
    /// Where the work ended or its replica was killed.
    end: Option<usize>,
    /// `done`, `failed`, `stopped` or `dropped`, or `None` if the replica was killed first.
    pub(super) ending: Option<&'a str>,
    /// Whether the lease had ended when the work did.
    outlasted: bool,
    /// Whether the lease was lost at any time before its release.
    pub(super) lost: bool,
    killed: bool,
    /// The event that says whether finished work was recorded, and where it is.
    report: Option<(&'a str, usize)>,
}

impl Run<'_> {
    pub(super) fn is_done(&self) -> bool {
        self.ending == Some("done")
    }

    /// Whether the replica crashed, shut down or lost the lock after finishing the work, without
    /// having recorded that by the given position.
    pub(super) fn was_cut_off_before(&self, position: usize) -> bool {
        match self.report {
            Some(("event:unrecorded", _)) => true,
            Some((_, reported)) => self.lost && reported > position,
            None => self.killed,
        }
    }

    pub(super) fn was_cut_off(&self) -> bool {
        self.was_cut_off_before(0)
    }
}

impl Journal {
    pub(super) fn parse(text: &str) -> Self {
        // A line without its end is still being written.
        let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        Self(lines.map(|line| line.split(' ').map(str::to_owned).collect()).collect())
    }

    /// Returns the lines with this job and word, from a position on.
    pub(super) fn find(
        &self,
        from: usize,
        job: &str,
        word: &str,
    ) -> impl Iterator<Item = &Vec<String>> {
        self.0[from..].iter().filter(move |line| line[1] == job && line[2] == word)
    }

    /// Returns the runs of a job in the order in which they started.
    pub(super) fn runs(&self, job: &str) -> Vec<Run<'_>> {
        let mut runs: Vec<Run<'_>> = Vec::new();
        for (position, line) in self.0.iter().enumerate() {
            let replica = &*line[0];
            let word = &*line[2];
            if line[1] != job && word != "killed" {
                continue;
            }
            let mut own = runs.iter_mut().filter(|run| run.replica == replica);
            match word {
                "start" => runs.push(Run {
                    replica,
                    occurrence: &line[3],
                    token: line[4].parse().unwrap(),
                    start: position,
                    end: None,
                    ending: None,
                    outlasted: false,
                    lost: false,
                    killed: false,
                    report: None,
                }),
                "killed" => own.for_each(|run| {
                    run.killed = true;
                    run.end = run.end.or(Some(position));
                }),
                // A replica reports each piece of finished work once, in order.
                "event:succeeded" | "event:unrecorded" => {
                    let run = own.find(|run| run.is_done() && run.report.is_none());
                    run.expect("success was reported without work").report = Some((word, position));
                }
                "done" | "failed" | "stopped" | "dropped" | "outlasted" | "lost" => {
                    let run = own.rfind(|run| run.token.to_string() == line[4]).unwrap();
                    match word {
                        "outlasted" => run.outlasted = true,
                        "lost" => run.lost = true,
                        _ => (run.ending, run.end) = (Some(word), Some(position)),
                    }
                }
                _ => {}
            }
        }
        runs
    }
}

/// Checks that runs overlap only after a lease has ended, and returns how often that happened.
pub(super) fn overlaps(runs: &[Run<'_>]) -> usize {
    let mut count = 0;
    for (index, earlier) in runs.iter().enumerate() {
        let end = earlier.end.unwrap_or_else(|| panic!("{earlier:?} never ended"));
        for later in runs[index + 1..].iter().take_while(|later| later.start < end) {
            // A stalled replica may also start its work after its lease has passed to another.
            let stale = if earlier.token < later.token { earlier } else { later };
            assert!(stale.outlasted, "{earlier:?} overlaps with {later:?}");
            count += 1;
        }
    }
    count
}

/// Checks that finished work starts again only if its record was cut off, and returns how often.
pub(super) fn repeats(runs: &[Run<'_>]) -> usize {
    let mut count = 0;
    for (index, done) in runs.iter().enumerate().filter(|(_, run)| run.is_done()) {
        let mut again = runs[index + 1..].iter().filter(|run| run.occurrence == done.occurrence);
        count += usize::from(again.clone().next().is_some());
        if let Some(again) = again.find(|again| !done.was_cut_off_before(again.start)) {
            panic!("{done:?} was repeated by {again:?}");
        }
    }
    count
}

/// Returns the distinct occurrences of the runs that match.
pub(super) fn occurrences<'a>(
    runs: &[Run<'a>],
    matches: impl Fn(&Run<'a>) -> bool,
) -> BTreeSet<&'a str> {
    runs.iter().filter(|run| matches(run)).map(|run| run.occurrence).collect()
}
