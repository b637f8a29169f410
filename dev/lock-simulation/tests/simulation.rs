//! The fixed seeds and the saved scenarios, which every change must pass.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test fails by panicking, and reports what it covered"
)]

use std::fs;

use lock_simulation::{Campaign, Rule, Scenario, Severity, explain, run, trace};

/// Most planted bugs take a few hundred seeds to find, and some take a few thousand.
const SEEDS: u64 = 3_000;

/// Covers E1, F1, G1, G2, G3, G4, G5, G6, H1, I1, J1, J2, J3, J4, J5, J6, J7.
/// Covers L1, L2, L3, L4, M1, M3, P1, S1, S2, S3, S4, U1, V2, W1, W2, W3.
#[test]
#[ignore = "needs optimization; `cargo xtask test ci` runs it"]
fn fixed_seeds_keep_the_guarantees() {
    let campaign = Campaign::run(0..SEEDS, 1);
    if let Some((seed, violation)) = campaign.failures.iter().chain(&campaign.alarms).next() {
        panic!("{campaign}\n{}", explain(Scenario::from_seed(*seed), violation));
    }
    println!("{campaign}");
    assert_eq!(campaign.missing(), [""; 0], "the seeds no longer reach these");
}

#[test]
fn the_same_seed_gives_the_same_timeline() {
    for seed in 0..20 {
        let scenario = Scenario::from_seed(seed);
        let saved = scenario.to_string().parse().unwrap();
        let first = trace(&scenario).timeline;
        // Another thread has other random generators and hash keys.
        let second = std::thread::spawn(move || trace(&saved).timeline).join().unwrap();
        assert!(!first.is_empty(), "seed {seed}");
        assert_eq!(
            first.iter().zip(&second).find(|(one, other)| one != other),
            None,
            "seed {seed}"
        );
        assert_eq!(first.len(), second.len(), "seed {seed}");
    }
}

/// Loads the scenarios in a directory, with their file names.
fn saved(directory: &str) -> Vec<(String, Scenario)> {
    let directory = format!("{}/scenarios/{directory}", env!("CARGO_MANIFEST_DIR"));
    let load = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.unwrap().path();
        (path.display().to_string(), fs::read_to_string(&path).unwrap().parse().unwrap())
    };
    let all: Vec<_> = fs::read_dir(&directory).unwrap().map(load).collect();
    assert!(!all.is_empty(), "{directory} is empty");
    all
}

#[test]
fn fixed_bugs_stay_fixed() {
    for (file, scenario) in saved("fixed") {
        if let Some(violation) = run(&scenario).violations.first() {
            panic!("{violation}\nreplay it with `cargo xtask simulate --scenario {file}`");
        }
    }
}

/// Each of these scenarios leaves what the guarantees assume, so that the checker must object.
///
/// Covers G1.
#[test]
fn checker_detects_a_clock_that_is_too_slow() {
    for (file, scenario) in saved("unsound") {
        let violations = run(&scenario).violations;
        for rule in [Rule::Validity, Rule::Exclusion] {
            let is_reported = violations.iter().any(|one| one.rule == rule);
            assert!(is_reported, "{file} breaks {rule:?}, but the checker found {violations:?}");
        }
    }
}

#[test]
fn a_seed_fails_if_any_of_its_violations_blocks_a_release() {
    let (_, scenario) = saved("unsound").remove(0);
    let blocked_only_by = |rule: Option<Rule>| {
        let mut outcome = run(&scenario);
        for violation in outcome.violations.iter_mut().filter(|one| Some(one.rule) != rule) {
            violation.severity = Severity::Ordinary;
        }
        outcome
    };

    let mut campaign = Campaign::default();
    campaign.add(0, run(&scenario));
    campaign.add(1, blocked_only_by(Some(Rule::Validity)));
    campaign.add(2, blocked_only_by(None));

    let summary = campaign.to_string();
    assert_eq!(Vec::from_iter(campaign.failures.into_keys()), [0, 1]);
    for line in
        ["FAILED  seed 0: Exclusion", "FAILED  seed 1: Validity", "alarm   seed 2: Exclusion"]
    {
        assert!(summary.contains(line), "{summary}");
    }
}
