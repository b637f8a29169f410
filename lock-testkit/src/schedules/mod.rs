//! Runs random schedules of operations by several owners on several keys, and checks the backend
//! against the model.

mod executor;
mod model;
mod step;
mod timing;
mod transcript;

use std::time::Duration;

use fastrand::Rng;
use lock_core::backend::Release;

use crate::base::tier::Tier;
use crate::subject::Subject;
use executor::Executor;
use step::{Generator, Step};

const OWNERS: usize = 5;
const STEPS: usize = 60;

/// In real time, no new schedule starts after this long.
const BUDGET: Duration = Duration::from_secs(10);

/// The maximum number of replays used to shrink a failing schedule.
const MAX_SHRINK_RUNS: u32 = 500;

/// Runs random schedules, and shrinks any that fails by removing steps for as long as it keeps
/// failing.
///
/// `LOCK_TESTKIT_SCHEDULES` sets the number of schedules. The default is 1,000, or in real time as
/// many as fit in ten seconds, with a minimum of five. `LOCK_TESTKIT_SEED` sets the first
/// schedule's seed (0 by default), which is incremented for each further schedule.
pub(crate) async fn play_random_schedules(subject: &Subject) {
    let Plan { first_seed, count, is_limited } = Plan::of(subject);
    let began = subject.clock().now();
    let generator =
        Generator::of(subject, if subject.neighbour_if_given().is_some() { 3 } else { 2 });
    for number in 0..count {
        if is_limited && number >= 5 && subject.clock().now().since(began) > BUDGET {
            break;
        }
        let seed = first_seed.wrapping_add(number);
        let steps = generator.schedule(&mut Rng::with_seed(seed), STEPS);
        if let Err(failed) = play(subject, &generator, (seed, 0), &steps).await {
            let why = shrink(subject, &generator, seed, steps, failed).await;
            panic!("{why}\nTo replay it, set LOCK_TESTKIT_SEED={seed} LOCK_TESTKIT_SCHEDULES=1");
        }
    }
}

/// The schedules that a suite plays.
struct Plan {
    first_seed: u64,
    count: u64,
    /// Whether [`BUDGET`] applies.
    is_limited: bool,
}

impl Plan {
    fn of(subject: &Subject) -> Self {
        let mut plan = Self { first_seed: 0, count: 1_000, is_limited: !subject.is_exact() };
        if Tier::current() != Tier::Full {
            // Each suite plays fewer schedules, but its own, so together they cover more.
            let mix = |hash: u32, byte| hash.wrapping_mul(31).wrapping_add(u32::from(byte));
            plan.first_seed = subject.suite().bytes().fold(0, mix).into();
            plan.is_limited &= subject.is_virtual();
            plan.count =
                if subject.is_virtual() { Tier::VIRTUAL_SCHEDULES } else { Tier::REAL_SCHEDULES };
        }
        if let Some(count) = number_in("LOCK_TESTKIT_SCHEDULES") {
            plan = Self { count, is_limited: false, ..plan };
        }
        Self { first_seed: chosen_seed().unwrap_or(plan.first_seed), ..plan }
    }
}

/// Returns the first seed of the property tests, if the environment selects one.
pub(crate) fn chosen_seed() -> Option<u64> {
    number_in("LOCK_TESTKIT_SEED")
}

/// Reads a number from the environment. CI systems often pass an unset input as an empty string.
fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    let number = text.trim().parse();
    Some(number.unwrap_or_else(|_| panic!("{variable} must be an unsigned integer, not {text:?}")))
}

/// A failure, and the number of steps run up to it.
struct Failed {
    steps: usize,
    /// The violated guarantee and the transcript so far.
    why: String,
}

/// Runs the schedule for a seed. `again` numbers the replays.
async fn play(
    subject: &Subject,
    generator: &Generator,
    (seed, again): (u64, u32),
    steps: &[Step],
) -> Result<(), Failed> {
    subject.pass(Duration::ZERO).await;
    let name = format!("schedule {seed}.{again}");
    let inspects = seed % 2 == 1;
    let mut executor = Executor::new(subject, generator, name, inspects);

    // Unless time is exact, the model's clock is frozen, so nothing may expire during a schedule.
    let began = subject.clock().now();
    let horizon = Release::TOMBSTONE.min(subject.ttls()[1]) / 2;
    for (at, step) in (1..).zip(steps) {
        if !subject.is_exact() && subject.clock().now().since(began) > horizon {
            break;
        }
        if let Err(why) = executor.step(*step).await {
            let why = format!("{why}\nThe schedule, with each response:{}", executor.transcript);
            return Err(Failed { steps: at, why });
        }
    }

    if subject.is_virtual() {
        return Ok(()); // leave the leases, so that the store accumulates many
    }
    executor.clean_up().await.map_err(|why| Failed { steps: steps.len(), why })
}

/// Removes chunks from a failing schedule, from half of it down to single steps, and returns the
/// failure of the shortest schedule found.
async fn shrink(
    subject: &Subject,
    generator: &Generator,
    seed: u64,
    mut steps: Vec<Step>,
    mut failed: Failed,
) -> String {
    steps.truncate(failed.steps);
    let mut size = steps.len() / 2;
    let mut tries = 0;

    while size > 0 && tries < MAX_SHRINK_RUNS {
        let mut at = 0;
        let before = steps.len();
        while at < steps.len() && tries < MAX_SHRINK_RUNS {
            tries += 1;
            let mut fewer = steps.clone();
            fewer.drain(at..steps.len().min(at + size));
            match play(subject, generator, (seed, tries), &fewer).await {
                Err(again) => {
                    fewer.truncate(again.steps);
                    steps = fewer;
                    failed = again;
                }
                Ok(()) => at += size,
            }
        }

        // Keep removing single steps until a whole pass removes none.
        if size > 1 || steps.len() == before {
            size /= 2;
        }
    }
    failed.why
}

#[cfg(test)]
mod tests {
    use lock_memory::MemoryProvider;

    use super::step::{Op, Who};
    use super::*;
    use crate::{Case, Pace, run};

    #[test]
    fn waiter_queues_again_after_a_cancelled_hand_over_reached_it() {
        async fn body(subject: &Subject) {
            let enqueue = |owner| Step::Send(Who::Owner(owner), 0, Op::Enqueue);
            let queue = [enqueue(0), enqueue(1), enqueue(2)];
            let hand_over = [Step::Drop(Who::Owner(0), 0, Op::HandOver(2), 100), Step::Expire(0)];
            let steps = [&queue[..], &hand_over, &[enqueue(2), Step::Inspect(0)]].concat();
            let played = play(subject, &Generator::of(subject, 2), (0, 0), &steps).await;
            assert_eq!(played.err().map(|failed| failed.why), None);
        }

        let case = Case::new("cancelled_hand_over", |subject| Box::pin(body(subject)));
        run("schedules", Pace::Paused, case, || async {
            let store = MemoryProvider::new();
            Subject::new(store.clone()).expire_with(move |key| {
                store.expire_now(&key);
                async {}
            })
        });
    }
}
