//! Reassembles the historical PostgreSQL schemas from the fixtures.

use std::fs;
use std::path::Path;

/// Returns the SQL that creates the schema `locks` as it was in this version: the whole of version
/// 1, followed by the tables and functions that each later version added or changed.
pub(crate) fn sql(version: u32) -> String {
    let read = |file: &str| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
        fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {file}: {error}"))
    };
    let first = read("../../lock-postgres/tests/released/v1.sql").replace("{schema}", "\"locks\"");
    let later = (2..=version).map(|n| read(&format!("fixtures/postgres/{n}-functions.sql")));
    format!("CREATE SCHEMA locks;\n{first}{}", String::from_iter(later))
}
