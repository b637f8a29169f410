//! What a replay prints. The runs are in a child process, whose output can be read.

use std::cell::RefCell;
use std::process::Command;

use leasehold::testkit::search::{Search, Trouble::*, Verb::*, incidents, simulate_each};
use proptest::test_runner::{TestError, TestRunner};
use tokio::time::sleep;

use super::stops::at;
use super::{SECOND, seeded};

/// Runs one of the ignored tests below, and returns its standard error.
fn printed_by(test: &str) -> String {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--nocapture", "--exact", &format!("search::timeline::{test}")])
        .output()
        .unwrap();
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
    assert!(matches!(result, Err(TestError::Fail(..))), "{result:?}");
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
    0.000   replica 0 is granted "k" (token 1)
    2.000 ! replica 0 is cut off from the store for 1s
    3.000   replica 0 can reach the store again
    3.500 ! replica 0 is paused for 500ms
    4.000   replica 0 runs again
   10.520 ! replica 0 sends Renew for "k", and it arrives 500ms late
   25.000 ! replica 0 sends Release for "k", and its response is lost
   25.000   replica 0 releases "k" (token 1)
   25.000   replica 0 is granted "k" (token 25000000)
   31.265 ! replica 0 is paused for 40s, before step 1 under "k"
   41.048   replica 0 fails to renew "k" (token 25000000)
   57.963   replica 0 has lost "k" (token 25000000): the lease could not be renewed in time
   71.265   replica 0 runs again
   71.265   replica 0 is granted "k" (token 71265000)
   96.265 ! replica 0 crashes and stays down for 2s, at the end of its work under "k"
   98.265   replica 0 runs again
   98.265   replica 0 fails to acquire "k": contended
"#;
    assert_eq!(printed_by("replay_of_every_kind"), expected);
}
