//! Ways in which recipes used to lose or repeat work, on the memory store in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use lock_core::clock::{Clock, Moment, Sleep, TokioClock};
use lock_core::{CancellationToken, Error, ErrorKind, Lease, LockClient};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_recipes::{Election, Job, LockSet, Occurrence, Once, Run, Schedule, Skipped};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const DONE_ALREADY: Run<()> = Run::Skipped(Skipped::DoneAlready);

fn client() -> (Faults, LockClient) {
    let faults = Faults::new();
    (faults.clone(), LockClient::new(faults.around(MemoryProvider::new())))
}

async fn ok(_: Lease) -> lock_core::Result<()> {
    Ok(())
}

/// Makes every request fail for a while.
fn fail_for(faults: &Faults, kind: ErrorKind, time: Duration) {
    for verb in [Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::Inspect] {
        faults.always(verb, Fault::Fail(Error::new(kind, "injected")));
    }
    let faults = faults.clone();
    tokio::spawn(async move {
        sleep(time).await;
        faults.clear();
    });
}

/// Covers J1, J4.
#[tokio::test(start_paused = true)]
async fn success_is_recorded_after_an_outage_that_outlasts_the_lease() {
    for kind in [ErrorKind::Unavailable, ErrorKind::Denied] {
        let (faults, locks) = client();
        let work = async |_| {
            fail_for(&faults, kind, 35 * SECOND);
            Ok::<_, Error>("receipt")
        };
        let once = Once::new(&locks, "payment", DAY).unwrap();
        assert_eq!(once.run("7", work).await.unwrap(), Run::Done("receipt"));
        assert_eq!(once.run("7", ok).await.unwrap(), DONE_ALREADY);

        let job = Job::builder(&locks, "job").build().unwrap();
        assert_eq!(job.run(Occurrence::named("1"), work).await.unwrap(), Run::Done("receipt"));
        assert_eq!(job.run(Occurrence::named("1"), ok).await.unwrap(), DONE_ALREADY);
    }
}

/// Covers J4.
#[tokio::test(start_paused = true)]
async fn unrecorded_work_is_distinguishable_from_interrupted_work() {
    for takes in [SECOND, HOUR] {
        let (faults, locks) = client();
        let work = async |_| {
            fail_for(&faults, ErrorKind::Unavailable, 2 * HOUR);
            sleep(takes).await;
            Ok::<_, Error>("receipt")
        };
        let run = Once::new(&locks, "payment", DAY).unwrap().run_detailed("7", work).await;
        if takes == HOUR {
            assert!(run.unwrap_err().is_lost());
            continue;
        }
        let finished = run.unwrap().output().unwrap();
        assert_eq!((finished.output, finished.held.is_ok()), ("receipt", true));
        assert!(finished.recorded.unwrap_err().to_string().contains("the work succeeded"));
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn work_whose_key_was_taken_away_is_recorded_but_reported() {
    let store = MemoryProvider::new();
    let once = Once::new(&LockClient::new(store.clone()), "payment", DAY).unwrap();
    let work = async |lease: Lease| {
        store.expire_now(lease.key());
        Ok::<_, Error>(())
    };
    assert!(once.run("7", work).await.unwrap_err().is_lost());
    assert_eq!(once.run("7", ok).await.unwrap(), DONE_ALREADY);
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn success_is_recorded_even_if_the_caller_goes_away() {
    let (faults, locks) = client();
    let once = Once::new(&locks, "payment", DAY).unwrap();
    let work = async |_| {
        fail_for(&faults, ErrorKind::Unavailable, 3 * SECOND);
        Ok::<_, Error>(())
    };
    assert!(timeout(SECOND, once.run("7", work)).await.is_err());
    sleep(10 * SECOND).await;
    assert_eq!(once.run("7", ok).await.unwrap(), DONE_ALREADY);
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn replica_that_slept_repeats_no_forgotten_run() {
    let job = Job::builder(&client().1, "job").remember(10 * MINUTE).build().unwrap();
    let mut awake = Schedule::every(MINUTE).simulated_from(SystemTime::UNIX_EPOCH);
    let mut asleep = awake.clone();
    for _ in 0..120 {
        assert_eq!(job.run(awake.next().await, ok).await.unwrap(), Run::Done(()));
    }
    for minute in 1..=120 {
        let expected = if minute > 110 { Skipped::DoneAlready } else { Skipped::TooOld };
        assert_eq!(job.run(asleep.next().await, ok).await.unwrap(), Run::Skipped(expected));
    }
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn occurrence_is_remembered_for_its_whole_period() {
    let job = Job::builder(&client().1, "job").build().unwrap();
    let thursday = SystemTime::UNIX_EPOCH + 7 * DAY;
    let week = Schedule::every(7 * DAY).simulated_from(thursday - SECOND).next().await;
    let longest_day = Occurrence::named("2026-10-25");
    assert_eq!(job.run(week.clone(), ok).await.unwrap(), Run::Done(()));
    assert_eq!(job.run(longest_day.clone(), ok).await.unwrap(), Run::Done(()));
    sleep(25 * HOUR).await;
    assert_eq!(job.run(longest_day, ok).await.unwrap(), DONE_ALREADY);
    sleep(5 * DAY).await;
    assert_eq!(job.run(week, ok).await.unwrap(), DONE_ALREADY);
}

#[tokio::test(start_paused = true)]
async fn explicit_old_occurrences_can_be_backfilled() {
    let job = Job::builder(&client().1, "job").build().unwrap();
    assert_eq!(job.run(Occurrence::at(SystemTime::UNIX_EPOCH), ok).await.unwrap(), Run::Done(()));
}

/// Covers J3.
#[tokio::test(start_paused = true)]
async fn minimum_distance_just_below_the_period_skips_no_run() {
    let job = Job::builder(&client().1, "job").at_least(DAY - 10 * MINUTE).build().unwrap();
    for _ in 0..3 {
        assert_eq!(job.run_now(ok).await.unwrap(), Run::Done(()));
        sleep(DAY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn empty_idempotency_key_is_rejected_even_as_an_io_error() {
    let once = Once::new(&client().1, "payment", DAY).unwrap();
    let error = once.run("", async |_| std::io::Result::Ok(())).await.unwrap_err();
    assert!(error.downcast::<Error>().unwrap().is_invalid());
}

/// Covers J1.
#[tokio::test(start_paused = true)]
async fn concurrent_repeats_of_finished_work_all_see_it_done() {
    let (faults, locks) = client();
    let once = Once::new(&locks, "payment", DAY).unwrap();
    assert_eq!(once.run("7", ok).await.unwrap(), Run::Done(()));
    faults.always(Verb::TryAcquire, Fault::DelayAnswer(SECOND));
    let (first, second) = tokio::join!(once.run("7", ok), once.run("7", ok));
    assert_eq!([first.unwrap(), second.unwrap()], [DONE_ALREADY; 2]);
}

/// Covers J2, L1.
#[tokio::test(start_paused = true)]
async fn waiting_survives_a_rejected_login_for_a_limited_time() {
    for (rejected_for, survives) in [(MINUTE, true), (HOUR, false)] {
        let (faults, locks) = client();
        for key in ["job", "leader"] {
            locks.lock(key).ttl(MINUTE / 2).acquire().await.unwrap().forget();
        }
        let job = Job::builder(&locks, "job").build().unwrap();
        let candidate = Election::new(&locks, "leader").candidate("a").unwrap();
        let (job, led, ()) =
            tokio::join!(job.run(Occurrence::named("1"), ok), candidate.run(async |_| ()), async {
                sleep(10 * SECOND).await;
                fail_for(&faults, ErrorKind::Denied, rejected_for);
            });
        let expected = if survives { None } else { Some(ErrorKind::Denied) };
        assert_eq!([job.err(), led.err()].map(|error| error.map(|e| e.kind())), [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_password_is_reported_immediately() {
    let (faults, locks) = client();
    let began = Instant::now();
    fail_for(&faults, ErrorKind::Denied, HOUR);
    let candidate = Election::new(&locks, "leader").candidate("a").unwrap();
    assert!(candidate.run(async |_| ()).await.unwrap_err().is_denied());
    assert!(began.elapsed() < SECOND);
}

/// Covers L4.
#[tokio::test(start_paused = true)]
async fn candidates_that_stop_together_start_no_work() {
    let locks = client().1;
    let shutdown = CancellationToken::new();
    let terms = AtomicU32::new(0);
    let election = Election::new(&locks, "leader").cancelled_by(shutdown.clone());
    let stand = async |name| {
        let work = |term: lock_recipes::Term| {
            terms.fetch_add(1, Relaxed);
            async move { term.over().await }
        };
        election.clone().candidate(name).unwrap().run(work).await.unwrap()
    };
    let (first, second, third, ()) = tokio::join!(stand("a"), stand("b"), stand("c"), async {
        sleep(MINUTE).await;
        shutdown.cancel();
    });
    assert_eq!([first, second, third].into_iter().flatten().count(), 1);
    assert_eq!(terms.load(Relaxed), 1);
}

/// Counts how often the time is read, as a measure of work.
#[derive(Debug, Default)]
struct Counting(TokioClock, AtomicU32);

impl Clock for Counting {
    fn now(&self) -> Moment {
        self.1.fetch_add(1, Relaxed);
        self.0.now()
    }

    fn sleep_until(&self, moment: Moment) -> Sleep {
        self.0.sleep_until(moment)
    }
}

#[tokio::test(start_paused = true)]
async fn lock_set_takes_linear_time() {
    let cost = async |keys: u32| {
        let clock = Arc::new(Counting::default());
        let locks = LockClient::builder(MemoryProvider::new()).clock(Arc::clone(&clock));
        let set = LockSet::new(&locks.build().unwrap(), (0..keys).map(|key| key.to_string()));
        set.run(async |_| sleep(MINUTE).await).await.unwrap();
        clock.1.load(Relaxed)
    };
    let small = cost(100).await;
    let large = cost(1_000).await;
    assert!(large < 12 * small, "{small} for 100 keys, {large} for 1,000");
}
