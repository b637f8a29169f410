//! Checks that every guarantee is covered by a test, and that everything cited is in the catalogue.
//! Bug patterns and faults need no test that cites them.
//!
//! Identifiers look like `E1` (guarantee), `B-L4` (bug pattern) or `R-31` (fault). An entry is a
//! heading or table row in the catalogue that starts with one.
//!
//! A test covers the identifiers in its `/// Covers E1, B-L4.` line, and those that prefix its
//! name, as in `e1_bl4_r31_…`. The following also count as citations, but cover nothing:
//!
//! * `guarantee E1` and `guarantees E1, E2 and T1`;
//! * parentheses that contain only identifiers, such as `(E1, G2)`;
//! * bug patterns and faults anywhere, and any identifier in the catalogue itself.

use std::collections::{BTreeMap, BTreeSet};

use crate::{run::Result, sources};

const CATALOGUE: [&str; 2] = ["docs/guarantees.md", "lock-testkit/CATALOGUE.md"];

/// Lists unknown citations, duplicate entries and uncovered guarantees.
pub(super) fn check() -> Result<Vec<String>> {
    let mut files = sources::read_all("", &[".rs", ".md", ".lua", ".sql"])?;
    if let Some(missing) = CATALOGUE.iter().find(|file| !files.contains_key(**file)) {
        return Err(format!("the catalogue file {missing} is missing"));
    }
    // The examples in this file must neither cover an entry nor be reported as unknown.
    files.remove("dev/xtask/src/check/citations.rs");
    Ok(problems(&files))
}

fn problems(files: &BTreeMap<String, String>) -> Vec<String> {
    let lines = files.iter().flat_map(|(file, text)| {
        (1..).zip(text.lines()).map(move |(number, line)| (file.as_str(), number, line))
    });
    let mut problems = Vec::new();

    let mut entries = BTreeMap::new();
    for (file, number, line) in lines.clone().filter(|(file, ..)| CATALOGUE.contains(file)) {
        let Some(id) = entry(line) else { continue };
        if let Some(first) = entries.insert(id, format!("{file}:{number}")) {
            problems.push(format!("{file}:{number}: {id} is already defined at {first}"));
        }
    }

    let mut covered = BTreeSet::new();
    for (file, number, line) in lines {
        let mut cited: BTreeSet<_> = in_prose(line).into_iter().map(str::to_owned).collect();
        if CATALOGUE.contains(&file) {
            cited.extend(ids(line).map(str::to_owned));
        } else if file.ends_with(".rs") {
            let by_test = covered_by(line);
            cited.extend(by_test.clone());
            covered.extend(by_test);
        }
        let unknown = cited.iter().filter(|id| !entries.contains_key(id.as_str()));
        problems.extend(unknown.map(|id| format!("{file}:{number}: {id} is not in the catalogue")));
    }

    let guarantees = entries.iter().filter(|(id, _)| !id.contains('-'));
    for (id, location) in guarantees.filter(|(id, _)| !covered.contains(**id)) {
        problems.push(format!("{location}: no test has `/// Covers {id}.`"));
    }
    problems
}

/// Returns the identifier that a heading or table row defines.
fn entry(line: &str) -> Option<&str> {
    let first_cell = line.strip_prefix(['|', '#'])?.split('|').next()?;
    words(first_cell).next().filter(|word| is_id(word))
}

/// Lists the citations in running text.
fn in_prose(line: &str) -> Vec<&str> {
    let mut cited = Vec::new();
    for inside in line.split('(').skip(1).filter_map(|rest| rest.split(')').next()) {
        if words(inside).all(is_id) {
            cited.extend(words(inside));
        }
    }
    let mut in_list = false;
    for word in words(line) {
        if is_id(word) {
            // Without context, a word like `S3` may well mean something else.
            cited.extend((in_list || word.contains('-')).then_some(word));
        } else if !matches!(word, "and" | "or") {
            let noun = word.strip_suffix('s').unwrap_or(word);
            in_list = matches!(noun, "guarantee" | "Guarantee");
        }
    }
    cited
}

/// Lists the identifiers in a `/// Covers` line, or at the start of a declared function's name.
fn covered_by(line: &str) -> Vec<String> {
    if let Some(list) = line.trim_start().strip_prefix("/// Covers ") {
        return ids(list).map(str::to_owned).collect();
    }
    let Some((before, name)) = line.split_once("fn ") else { return Vec::new() };
    if before.contains("//") || before.ends_with(char::is_alphanumeric) {
        return Vec::new();
    }
    name.split(['_', '(', '<']).map_while(id_in_name).collect()
}

/// Converts a segment of a function name, such as `bl4`, to an identifier.
fn id_in_name(segment: &str) -> Option<String> {
    const TYPES: [&str; 10] = ["f32", "f64", "i8", "i16", "i32", "i64", "u8", "u16", "u32", "u64"];
    let mut id = segment.to_uppercase();
    if id.starts_with(['B', 'R']) {
        id.insert(1, '-');
    }
    (is_id(&id) && !TYPES.contains(&segment)).then_some(id)
}

fn ids(text: &str) -> impl Iterator<Item = &str> {
    words(text).filter(|word| is_id(word))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').filter(|word| !word.is_empty())
}

fn is_id(word: &str) -> bool {
    let number = match word.as_bytes() {
        [b'B', b'-', b'A'..=b'Z', number @ ..] | [b'R', b'-', number @ ..] => number,
        // No guarantee uses these letters, which keeps `b1` and `r1` in test names unambiguous.
        [b'B' | b'R', ..] => return false,
        [b'A'..=b'Z', number @ ..] => number,
        _ => return false,
    };
    matches!(number.len(), 1 | 2) && number.iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUARANTEES: &str = CATALOGUE[0];

    fn problems_in(files: &[(&str, &str)]) -> Vec<String> {
        problems(&files.iter().map(|&(file, text)| (file.to_owned(), text.to_owned())).collect())
    }

    #[test]
    fn entries_are_headings_and_first_cells() {
        assert_eq!(entry("### `E2`: same owner"), Some("E2"));
        assert_eq!(entry("| **G1 validity** | see E1 |"), Some("G1"));
        assert_eq!(entry("| B-L4 | |"), Some("B-L4"));
        for line in ["| id | E1 |", "E1 is a guarantee", "| R1 revocation |", "| B1 barriers |"] {
            assert_eq!(entry(line), None, "{line}");
        }
    }

    #[test]
    fn finds_citations_in_prose() {
        assert_eq!(in_prose("/// Guarantees W1, E1 and W2 hold."), ["W1", "E1", "W2"]);
        assert_eq!(in_prose("guarantee E1, like guarantee E2, but not S3"), ["E1", "E2"]);
        assert_eq!(in_prose("// reported (W4) or (E1, W9), not (a W8)"), ["W4", "E1", "W9"]);
        assert_eq!(in_prose("the bug B-P3, the fault R-27."), ["B-P3", "R-27"]);
        assert!(in_prose("the guarantee of E9; C1 and C2; B-tree, B-; (UTF8); ()").is_empty());
    }

    #[test]
    fn tests_cover_by_doc_line_or_name_prefix() {
        assert_eq!(covered_by("    /// Covers E1, B-L4, R-31."), ["E1", "B-L4", "R-31"]);
        assert_eq!(covered_by("async fn e1_bp3_r27_queues<T>() {"), ["E1", "B-P3", "R-27"]);
        for line in ["fn f64_from()", "// fn w5_x", "fn lock_w5()", "/// See guarantee E1."] {
            assert!(covered_by(line).is_empty(), "{line}");
        }
    }

    #[test]
    fn reads_entries_from_both_catalogue_files() {
        let test = "/// Covers E1.\nfn bl4_works() {}";
        let files = [(GUARANTEES, "## E1"), (CATALOGUE[1], "| B-L4 | E1 |"), ("a.rs", test)];
        assert_eq!(problems_in(&files), [""; 0]);
    }

    #[test]
    fn bug_patterns_and_faults_need_no_test() {
        assert_eq!(problems_in(&[(CATALOGUE[1], "| B-L4 |\n| R-31 |")]), [""; 0]);
    }

    #[test]
    fn reports_unknown_citations_with_their_location() {
        let files = [
            ("a.md", "\nsee guarantee W5"),
            ("a.rs", "/// Covers W6."),
            (GUARANTEES, "implies W7"),
        ];
        assert_eq!(
            problems_in(&files),
            [
                "a.md:2: W5 is not in the catalogue",
                "a.rs:1: W6 is not in the catalogue",
                "docs/guarantees.md:1: W7 is not in the catalogue",
            ]
        );
    }

    #[test]
    fn reports_duplicate_entries() {
        let files = [(GUARANTEES, "## E1"), (CATALOGUE[1], "| E1 |"), ("a.rs", "fn e1_holds()")];
        assert_eq!(
            problems_in(&files),
            ["lock-testkit/CATALOGUE.md:1: E1 is already defined at docs/guarantees.md:1"]
        );
    }

    #[test]
    fn prose_and_examples_in_markdown_cover_nothing() {
        let files =
            [(GUARANTEES, "## E1"), ("a.rs", "// guarantee E1"), ("a.md", "/// Covers E1.")];
        assert_eq!(problems_in(&files), ["docs/guarantees.md:1: no test has `/// Covers E1.`"]);
    }
}
