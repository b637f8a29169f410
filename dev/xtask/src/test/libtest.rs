//! Reads the output of `cargo test`.

use std::collections::{BTreeMap, BTreeSet};

/// The tests that ran, and how some of them failed.
#[derive(Default)]
pub(super) struct Output {
    pub(super) ran: BTreeSet<String>,
    /// The output of each failed test.
    pub(super) failures: BTreeMap<String, String>,
    /// The failed test whose output is being read.
    current: Option<String>,
    /// The failed case whose indented message is being read. The suites print it at once, so it is
    /// not part of what libtest captures.
    announced: Option<String>,
    failed_by_cargo: usize,
    failed_by_libtest: usize,
}

impl Output {
    pub(super) fn read(&mut self, line: &str) {
        if let Some(name) = self.announced.as_ref().filter(|_| line.starts_with("    ")) {
            return self.failures.entry(name.clone()).or_default().extend([line, "\n"]);
        }
        // The name of a case starts with its crate, which the name of a test does not.
        let case = line.strip_prefix("failed ").filter(|case| !case.contains(' '));
        self.announced = case.and_then(|case| Some(case.split_once("::")?.1.to_owned()));

        let header = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" stdout ----"));
        if let Some(name) = header {
            self.current = Some(name.to_owned());
            self.failures.entry(name.to_owned()).or_default();
        } else if line.starts_with("test result: ") {
            self.current = None;
            self.failed_by_libtest += usize::from(line.starts_with("test result: FAILED"));
        } else if let Some(name) = &self.current {
            self.failures.entry(name.clone()).or_default().extend([line, "\n"]);
        } else if line.starts_with("error: test failed") {
            self.failed_by_cargo += 1;
        } else if let Some((name, result)) =
            line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... "))
            && !result.starts_with("ignored")
        {
            self.ran.insert(name.to_owned());
            if result == "FAILED" {
                self.failures.entry(name.to_owned()).or_default();
            }
        }
    }

    /// Returns whether failed tests are all that went wrong: the build worked, and no test binary
    /// crashed.
    pub(super) fn has_only_failed_tests(&self) -> bool {
        !self.failures.is_empty() && self.failed_by_cargo == self.failed_by_libtest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: &str = "\
test a::passes ... ok
test a::waits ... ignored, it is slow

failed server::a::fails
    two holders
test a::fails ... FAILED

failures:

---- a::fails stdout ----
the lock was lost

test result: FAILED. 1 passed; 1 failed; 1 ignored
error: test failed, to rerun pass `-p a --test a`
";

    fn read(text: &str) -> Output {
        let mut output = Output::default();
        text.lines().for_each(|line| output.read(line));
        output
    }

    #[test]
    fn collects_the_tests_that_ran_and_the_output_of_failures() {
        let output = read(FAILED);
        assert_eq!(Vec::from_iter(&output.ran), ["a::fails", "a::passes"]);
        assert_eq!(output.failures["a::fails"].trim(), "two holders\nthe lock was lost");
        assert!(output.has_only_failed_tests());
    }

    #[test]
    fn a_crash_or_a_build_error_is_more_than_a_failed_test() {
        let crash = "test b::passes ... ok\nerror: test failed, to rerun pass `-p b --test b`\n";
        assert!(!read(&(FAILED.to_owned() + crash)).has_only_failed_tests());
        assert!(!read("error: could not compile `a`\n").has_only_failed_tests());
    }
}
