//! Checks that a test on the memory store has no source of random delays that the store cannot seed.

use std::collections::BTreeMap;

use crate::{run::Result, sources};

/// The code that runs in such a test.
const SOURCES: [&str; 3] = ["lock-core/src", "lock-memory/src", "lock-recipes/src"];

const JITTER: &str = "lock-core/src/jitter.rs";

/// What creates a generator, or draws from the thread's.
const GENERATORS: [&str; 2] = ["fastrand", "Rng::"];

/// Lists the generators outside [`JITTER`] and the unit tests.
pub(super) fn other_sources() -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for directory in SOURCES {
        problems.extend(generators_in(&sources::read_all(directory, &[".rs"])?));
    }
    Ok(problems)
}

fn generators_in(files: &BTreeMap<String, String>) -> Vec<String> {
    let mut problems = Vec::new();
    for (file, text) in files.iter().filter(|(file, _)| *file != JITTER) {
        for (number, line) in (1..).zip(text.lines().take_while(|line| *line != "#[cfg(test)]")) {
            if GENERATORS.iter().any(|name| line.contains(name)) {
                problems.push(format!("{file}:{number}: use the client's jitter, from {JITTER}"));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_generators_outside_tests() {
        let code = "let pause = fastrand::f64();\n#[cfg(test)]\nlet rng = Rng::new();";
        let files = [JITTER, "job.rs"].map(|file| (file.to_owned(), code.to_owned())).into();
        let [problem] = &generators_in(&files)[..] else { panic!("expected one problem") };
        assert!(problem.starts_with("job.rs:1: "), "{problem}");
    }
}
