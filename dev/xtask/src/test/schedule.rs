//! Decides in which order, beside what and with which priority the tests of a tier run.

use std::{ffi::OsStr, time::Duration};

use super::{
    binaries::{Binary, build, select},
    jobs::{Job, Queue},
    tiers::{self, matches},
};
use crate::run::Result;

/// The tests that need much CPU time and have no deadline in real time, so that a low priority
/// cannot fail them.
pub(super) const SIMULATED: [(&str, &[&str]); 9] = [
    ("lock-cloud/cost", &[""]),
    ("lock-simulation/simulation", &[""]),
    ("lock-quorum/lib", &["model::"]),
    ("lock-register/lib", &["model::"]),
    ("lock-testkit/suite", &["stores::", "schedules::"]),
    (
        "lock-tests/memory",
        &["memory_paused::", "memory_prefixed::", "memory_permits_of_one::", "memory_one_reader::"],
    ),
    ("lock-tests/quorum", &[""]),
    ("lock-tests/recipes", &[""]),
    ("lock-tests/register", &[""]),
];

/// The binaries that test the suites themselves. They need the suites at full size.
const TESTS_OF_THE_KIT: &str = "lock-testkit/";

/// Azurite has a single thread, and a few busy cases saturate it. The others would then time out.
const AZURITE_SUITES: &str = "::azurite_";
const AZURITE_THREADS: usize = 3;

/// How long an example may run.
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How a run uses the machine.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Pace {
    /// The value of `LOCK_TESTKIT_TIER`, which the test kit's module `tier` explains.
    effort: Option<&'static str>,
    /// How many tests of a binary run at once.
    threads: usize,
}

impl Pace {
    pub(super) const QUICK: Self = Self { effort: Some("quick"), threads: 16 };
    pub(super) const CI: Self = Self { effort: Some("ci"), threads: 8 };

    /// The pace of the nightly tier, which reduces only the [`tiers::VARIANTS`].
    pub(super) const fn full(threads: usize) -> Self {
        Self { effort: None, threads }
    }

    fn job(self, binary: &Binary, threads: usize) -> Job {
        let mut job = Job::tests(binary, threads);
        let effort = match &*binary.name {
            name if name.starts_with(TESTS_OF_THE_KIT) => None,
            name if tiers::VARIANTS.contains(&name) => Self::CI.effort,
            // These suites keep both passes, even beside the other tests of Redis.
            tiers::ONE_REDIS if self.effort.is_some() => Self::QUICK.effort,
            _ => self.effort,
        };
        job.command.envs(effort.map(|effort| ("LOCK_TESTKIT_TIER", effort)));
        job
    }
}

/// The jobs of a run.
pub(super) struct Schedule {
    /// Queues that run one after another.
    pub(super) foreground: Vec<Queue>,
    pub(super) background: Queue,
}

impl Schedule {
    pub(super) fn new(binaries: &[Binary], pace: Pace) -> Self {
        // Some tests mostly sleep, so they all start together. A reduced run has few slow links.
        let is_sleepy = |name: &str, test: &str| match pace.effort {
            Some(_) => matches(test, tiers::LINK_SUITES),
            None => tiers::sleeps_for_minutes(test) && !is_simulated(name, test),
        };
        let sleepy = Vec::from_iter(select(binaries, is_sleepy).iter().map(|binary| {
            let job = pace.job(binary, binary.tests.len());
            Job { name: format!("{} (mostly asleep)", job.name), ..job }
        }));

        // One binary at a time. A second adds load to the tests of failovers and restarts, and
        // saves little, because the background uses the idle time.
        let rest =
            select(binaries, |name, test| !is_sleepy(name, test) && !is_simulated(name, test));
        let on_azurite = select(&rest, |_, test| test.contains(AZURITE_SUITES));
        let on_azurite = on_azurite.iter().map(|binary| {
            let job = pace.job(binary, pace.threads.min(AZURITE_THREADS));
            Job { name: format!("{} (Azurite)", job.name), ..job }
        });
        let rest = select(&rest, |_, test| !test.contains(AZURITE_SUITES));
        let rest = rest.iter().map(|binary| pace.job(binary, pace.threads));
        let rest = rest.chain(on_azurite).collect();

        let simulated = select(binaries, is_simulated);
        // The quick tier must finish on a busy machine too, which has no idle time to spare.
        let simulated = simulated.iter().map(|binary| match pace {
            Pace::QUICK => pace.job(binary, 2),
            _ => pace.job(binary, 2).in_background(),
        });
        Self {
            foreground: vec![
                Queue { width: sleepy.len(), jobs: sleepy },
                Queue { jobs: rest, width: 1 },
            ],
            background: Queue { jobs: simulated.collect(), width: 2 },
        }
    }

    /// Builds and schedules the tests that CI has for one store.
    pub(super) fn of_store(name: &str) -> Result<Self> {
        let build = build(&tiers::ci_targets(Some(&format!("lock-{name}"))))?;
        Ok(Self::new(&select(&build.binaries, tiers::in_ci()), Pace::CI))
    }

    /// Sets an environment variable for the jobs so far.
    pub(super) fn with_variable(mut self, (name, value): (&str, impl AsRef<OsStr>)) -> Self {
        for job in self.jobs() {
            job.command.env(name, &value);
        }
        self
    }

    pub(super) fn jobs(&mut self) -> impl Iterator<Item = &mut Job> {
        self.foreground.iter_mut().chain([&mut self.background]).flat_map(|queue| &mut queue.jobs)
    }

    /// Adds the example programs, which must exit successfully.
    pub(super) fn with_examples(mut self, examples: &[Binary]) -> Self {
        let examples = examples.iter().filter(|example| example.name.starts_with("examples/"));
        let job = |example: &Binary| Job {
            timeout: EXAMPLE_TIMEOUT,
            ..Job::new(&format!("{} (program)", example.name), example.command())
        };
        self.foreground.push(Queue { jobs: examples.map(job).collect(), width: 2 });
        self
    }
}

fn is_simulated(binary: &str, test: &str) -> bool {
    tiers::is_listed(&SIMULATED, binary, test)
}
