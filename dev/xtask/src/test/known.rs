//! The known failures of the soak run: faults of the product that have no fix yet.

/// A fault, and how it shows in the tests.
pub(super) struct Known {
    /// What is wrong.
    pub(super) fault: &'static str,
    /// Parts of the names of the tests that it can fail.
    tests: &'static [&'static str],
    /// The output of such a test contains one of these. Any other failure of it is not known.
    symptoms: &'static [&'static str],
}

const KNOWN: &[Known] = &[];

/// Output that no entry excuses.
const NEVER_KNOWN: [&str; 2] = ["safety violation", "overlap"];

/// Finds the known fault that explains a failed test.
pub(super) fn find(test: &str, output: &str) -> Option<&'static Known> {
    find_in(KNOWN, test, output)
}

fn find_in<'a>(known: &'a [Known], test: &str, output: &str) -> Option<&'a Known> {
    // Panic messages and backtraces repeat the name of the test.
    let output = output.replace(test.rsplit("::").next().unwrap_or(test), "");
    if NEVER_KNOWN.iter().any(|text| output.contains(text)) {
        return None;
    }
    known.iter().find(|known| {
        known.tests.iter().any(|name| test.contains(name))
            && known.symptoms.iter().any(|text| output.contains(text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_known_only_by_its_test_and_its_symptom() {
        let known = [Known { fault: "", tests: &["slow::"], symptoms: &["did not respond"] }];
        let is_known = |test, output| find_in(&known, test, output).is_some();
        assert!(is_known("slow::never_overlap", "never_overlap: it did not respond"));
        assert!(!is_known("fast::burst", "it did not respond"));
        assert!(!is_known("slow::burst", "the token is wrong"));
        assert!(!is_known("slow::burst", "it did not respond\nsafety violation: two holders"));
    }
}
