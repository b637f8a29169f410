//! Compares the size of a tier with the ceilings in `budget.toml`.

use std::{fs, path::Path};

use super::{binaries::Binary, binaries::Build, schedule};
use crate::run::{Result, try_all};

const FILE: &str = "dev/xtask/budget.toml";

/// Counts that determine how long a tier takes. Unlike the time, they do not depend on the load of
/// the machine.
pub(super) struct Counts([(&'static str, usize); 4]);

impl Counts {
    /// Counts a tier that has run. `sleeps` is the file in which its suites have recorded their
    /// sleeps, in milliseconds.
    pub(super) fn of(build: &Build, selected: &[Binary], sleeps: &Path) -> Self {
        let sleeps = fs::read_to_string(sleeps).unwrap_or_default();
        let millis: usize = sleeps.lines().filter_map(|line| line.parse::<usize>().ok()).sum();
        Self([
            ("crates", build.crates),
            ("test-binaries", build.linked),
            ("real-time-tests", schedule::real_time_tests(selected)),
            ("seconds-of-sleep", millis / 1_000),
        ])
    }

    pub(super) fn describe(&self) -> String {
        self.0.map(|(name, count)| format!("{name} = {count}")).join(", ")
    }

    /// Fails if a count is above its ceiling for this tier.
    pub(super) fn check(&self, tier: &str) -> Result {
        let budget = fs::read_to_string(FILE).map_err(|error| format!("{FILE}: {error}"))?;
        self.check_against(&budget, tier)
    }

    fn check_against(&self, budget: &str, tier: &str) -> Result {
        try_all(self.0, |(name, count)| {
            let key = format!("{tier}.{name}");
            let value =
                budget.lines().find_map(|line| line.strip_prefix(&key)?.strip_prefix(" = "));
            match value.and_then(|value| value.parse::<usize>().ok()) {
                Some(ceiling) if count <= ceiling => Ok(()),
                Some(ceiling) => Err(format!(
                    "{key} is {count}, above its ceiling of {ceiling}; {FILE} says what to do"
                )),
                None => Err(format!("{FILE} needs a line `{key} = <number>`")),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_above_its_own_tiers_ceiling_fails() {
        let counts = Counts([("a", 1), ("b", 2), ("c", 3), ("d", 4)]);
        let budget = "ci.b = 9\nquick.a = 1\nquick.b = 1\nquick.c = 30\n";
        let error = counts.check_against(budget, "quick").unwrap_err();
        assert!(error.starts_with("quick.b is 2, above its ceiling of 1;"), "{error}");
        assert!(error.ends_with("needs a line `quick.d = <number>`"), "{error}");
        assert!(!error.contains("quick.a") && !error.contains("quick.c"), "{error}");
    }
}
