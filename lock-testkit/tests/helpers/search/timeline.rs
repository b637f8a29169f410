//! What a replay prints. The runs are in a child process, whose output can be read.

use std::assert_matches;
use std::cell::RefCell;
use std::io;
use std::panic::catch_unwind;
use std::process::Command;

use leasehold::recipes::{Job, Occurrence, Once};
use leasehold::testkit::search::{Search, Trouble::*, Verb::*, incidents, simulate_each};
use proptest::test_runner::{TestError, TestRunner};
use tokio::time::sleep;

use super::stops::at;
use super::{SECOND, seeded};

const FULL: &str = "LOCK_TESTKIT_FULL_TIMELINE";

/// Runs one of the ignored tests below, and returns its standard error.
fn printed_by(test: &str) -> String {
    stderr_of(child(&format!("timeline::{test}")).arg("--nocapture"))
}

/// Returns the command that runs an ignored test of the module `search`.
pub(super) fn child(test: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--exact", &format!("search::{test}")]).env_remove(FULL);
    command
}

pub(super) fn stderr_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
#[ignore = "another test runs it in a child process"]
fn search_and_replay() {
    // The service in the manual.
    let numbers = |incidents: &[_]| {
        let issued = RefCell::new(Vec::new());
        let issue = async |_lease| {
            let next = issued.borrow().len() + 1;
            sleep(5 * SECOND).await;
            issued.borrow_mut().push(next);
        };
        let _ = simulate_each(incidents, async |_, locks| locks.lock("numbers").run(&issue).await);
        issued.take()
    };

    // The strategy outlives the search, which must not keep the replay from being printed.
    let strategy = incidents(&["numbers"]);
    let result = TestRunner::new(seeded()).run(&strategy, |incidents| {
        proptest::prop_assert!(numbers(&incidents).is_sorted_by(|a, b| a < b));
        Ok(())
    });
    assert_matches!(result, Err(TestError::Fail(..)));
    assert_eq!(numbers(&[at(0, Expiry { key: "numbers" })]), [1, 1, 3]);
}

#[test]
fn search_prints_nothing_and_the_replay_prints_the_timeline_in_the_manual() {
    let printed = printed_by("search_and_replay");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/testing.md");
    let page = std::fs::read_to_string(path).unwrap();
    assert!(page.contains(&format!("```text\n{printed}```")), "the manual should show:\n{printed}");
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_of_every_kind() {
    let incidents = [
        at(1_000, LostResponse { replica: 0, verb: Release }),
        at(1_000, LateRequest { replica: 0, verb: Renew, ms: 500 }),
        at(1_000, LateResponse { replica: 0, verb: WriteValue, ms: 500 }),
        at(2_000, Outage { replica: 0, ms: 1_000 }),
        at(3_500, Pause { replica: 0, ms: 500 }),
        at(20_000, HolderPause { key: "k", steps: 0, ms: 40_000 }),
        at(60_000, HolderCrash { key: "k", steps: 9, ms: 2_000 }),
    ];
    Search::<1>::new().simulate_each(&incidents, async |_, locks| {
        for _ in 0..3 {
            let work = |_| sleep(25 * SECOND);
            if locks.lock("k").no_wait().run(work).await.is_err_and(|it| it.is_held_by_another()) {
                break;
            }
        }
    });
}

#[test]
fn incidents_are_shown_where_they_take_effect() {
    let expected = r#"Timeline, in seconds; `!` marks an incident:
    0.000   replica 0 is granted "k" (exclusive, token 1)
    2.000 ! replica 0 is cut off from the store for 1s
    3.000   replica 0 can reach the store again
    3.500 ! replica 0 is paused until 4.000
    4.000   replica 0 runs again
   10.520 ! replica 0 sends Renew for "k", and it arrives 500ms late
   25.000 ! replica 0 sends Release for "k", and its response is lost
   25.000   replica 0 releases "k" (token 1)
   25.000   replica 0 is granted "k" (exclusive, token 25000000)
   31.265 ! replica 0 is paused until 71.265, before step 1 under "k"
   41.048   replica 0 fails to renew "k" (token 25000000)
   57.963   replica 0 has lost "k" (token 25000000): the lease could not be renewed in time
   71.265   replica 0 runs again
   71.265   replica 0 is granted "k" (exclusive, token 71265000), which replica 0 has not released
   96.265 ! replica 0 crashes and stays down until 98.265, at the end of its work under "k"
   98.265   replica 0 runs again
   98.265   replica 0 fails to acquire "k": contended
"#;
    assert_eq!(printed_by("replay_of_every_kind"), expected);
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_of_recipes() {
    Search::<2>::new().simulate_each(&[], async |replica, locks| {
        sleep(10 * SECOND * u32::try_from(replica).unwrap()).await;
        let work = async |_| {
            sleep(SECOND).await;
            io::Result::Ok(Vec::<u8>::new())
        };
        let job = Job::builder(&locks, "report").build().unwrap();
        let _run = job.run(Occurrence::named("monday"), work).await.unwrap();

        let once = Once::new(&locks, "payment", 60 * SECOND).unwrap();
        let request = once.with_responses().await.unwrap().request("7f3a").scope("acme");
        let _reply = request.run(work).await.unwrap();
    });
}

#[test]
fn recipes_are_shown_without_their_probes() {
    let expected = r#"Timeline, in seconds; `!` marks an incident:
    0.000   replica 0 is granted "report" (exclusive, token 1)
    0.000   replica 0 starts a run under "report" (token 1)
    1.000   replica 0 records "monday" of "report" as done
    1.000   replica 0 releases "report" (token 1)
    1.000   replica 0 ends a run of "report": succeeded
    1.000   replica 0 is granted "payment/for/acme/run/7f3a" (exclusive, token 1000001)
    1.000   replica 0 starts a run under "payment/for/acme/run/7f3a" (token 1000001)
    2.000   replica 0 records "7f3a" of "payment" as done
    2.000   replica 0 ends a run of "payment": succeeded
    2.000   replica 0 releases "payment/for/acme/run/7f3a" (token 1000001)
   10.000   replica 1 is granted "report" (exclusive, token 10000000)
   10.000   replica 1 releases "report" (token 10000000)
   10.000   replica 1 skips a run of "report"
   10.000   replica 1 ends a run of "payment": replayed
Lines left out: {"report": 3}; set LOCK_TESTKIT_FULL_TIMELINE=1 to see them
"#;
    assert_eq!(printed_by("replay_of_recipes"), expected);
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_of_several_keys() {
    let incidents = [at(0, HolderPause { key: "pool", steps: 0, ms: 40_000 })];
    Search::<2>::new().simulate_each(&incidents, async |replica, locks| {
        sleep(2 * SECOND * u32::try_from(replica).unwrap()).await;
        locks.lock("quiet").run(|_| sleep(SECOND)).await.unwrap();

        let page = if replica == 0 { locks.lock("page").shared() } else { locks.lock("page") };
        let _result = page.run(|_| locks.semaphore("pool", 2).run(|_| sleep(SECOND))).await;
    });
}

#[test]
fn keys_that_no_incident_names_keep_only_what_went_wrong() {
    let expected = r#"Timeline, in seconds; `!` marks an incident:
    1.000   replica 0 is granted "pool" (seat 0, token 1000001)
    2.000 ! replica 0 is paused until 42.000, before step 1 under "pool"
   11.077   replica 0 fails to renew "pool" (token 1000001)
   27.698   replica 0 has lost "page" (token 1000000): the lease could not be renewed in time
   27.698   replica 0 has lost "pool" (token 1000001): the lease could not be renewed in time
   31.001   replica 1 is granted "page" (exclusive, token 31001000), which replica 0 has not released
   31.001   replica 1 is granted "pool" (seat 0, token 31001001), which replica 0 has not released
   32.001   replica 1 releases "pool" (token 31001001)
   42.000   replica 0 runs again
Lines left out: {"page": 4, "quiet": 4}; set LOCK_TESTKIT_FULL_TIMELINE=1 to see them
"#;
    assert_eq!(printed_by("replay_of_several_keys"), expected);
}

#[test]
fn variable_shows_every_line() {
    let full = |test| stderr_of(child(test).arg("--nocapture").env(FULL, "1"));

    let printed = full("timeline::replay_of_several_keys");
    assert_eq!(printed.matches("quiet").count(), 4, "{printed}");
    assert!(printed.contains(r#"replica 0 is granted "page" (shared, token "#), "{printed}");
    assert!(!printed.contains("left out"), "{printed}");

    let printed = full("timeline::replay_of_recipes");
    assert!(printed.contains(r#"is granted "report/done/monday" (shared"#), "{printed}");
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_of_a_deadlock() {
    let service = async |replica: usize, locks: leasehold::LockClient| {
        locks.lock("quiet").run(|_| sleep(SECOND)).await?;
        let _first = locks.lock(["a", "b"][replica]).acquire().await?;
        sleep(5 * SECOND).await;
        locks.lock(["b", "a"][replica]).acquire().await?.release().await
    };
    catch_unwind(|| Search::<2>::new().simulate_each(&[], service)).unwrap_err();
}

#[test]
fn deadlock_names_its_keys() {
    let printed = printed_by("replay_of_a_deadlock");
    for line in [r#"replica 0 waits for "b""#, r#"replica 1 waits for "a""#, r#"out: {"quiet": 5}"#]
    {
        assert!(printed.contains(line), "{printed}");
    }
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_that_panics() {
    let service = async |_, locks: leasehold::LockClient| {
        let _guard = locks.lock("k").acquire().await.unwrap();
        panic!("an assertion of the service");
    };
    catch_unwind(|| Search::<1>::new().simulate_each(&[], service)).unwrap_err();
}

#[test]
fn run_that_panics_has_a_timeline() {
    let printed = printed_by("replay_that_panics");
    assert!(printed.contains(r#"replica 0 is granted "k""#), "{printed}");
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_of_polling() {
    Search::<2>::new().simulate_each(&[], async |_, locks| {
        while locks.lock("k").no_wait().run(|_| sleep(10 * SECOND)).await.is_err() {
            sleep(3 * SECOND).await;
        }
    });
}

#[test]
fn repeated_polls_are_only_counted() {
    let printed = printed_by("replay_of_polling");
    assert_eq!(printed.matches("contended").count(), 1, "{printed}");
    assert!(printed.contains(r#"left out: {"k": 3}"#), "{printed}");
}

#[test]
#[ignore = "another test runs it in a child process"]
fn replay_of_a_second_wait() {
    let crash = [at(1_000, Crash { replica: 1, ms: 1_000 })];
    let _results = Search::<2>::new()
        .simulate_each(&crash, async |_, locks| locks.lock("k").run(|_| sleep(5 * SECOND)).await);
}

#[test]
fn wait_after_a_restart_is_not_a_repeated_poll() {
    let printed = printed_by("replay_of_a_second_wait");
    assert_eq!(printed.matches(r#"replica 1 waits for "k""#).count(), 2, "{printed}");
}
