//! Parsing hand-written values from environment variables, files and URLs, and listing the valid
//! ones in errors.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::time::Duration;

use crate::error::{Error, Result};

/// The size limit of a file, which is ample for a bundle of all root certificates.
const MAX_FILE_MIB: u64 = 16;

/// The size limit of a text file. Parsing one can take a hundred times its size in memory.
const MAX_TEXT_MIB: u64 = 1;

/// Reads a file that the user has named. A wrong path, such as `/dev/zero`, fails quickly.
///
/// # Errors
///
/// Fails if the file cannot be read, or is too large.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(path, MAX_FILE_MIB)
}

fn read_at_most(path: &Path, mib: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?.take((mib << 20) + 1);
    let mut contents = Vec::new();
    file.read_to_end(&mut contents)?;
    match file.limit() {
        0 => Err(io::Error::other(format!("it is larger than {mib} MiB"))),
        _ => Ok(contents),
    }
}

/// Like [`read_file`], for a small UTF-8 text such as a URL, a token or a configuration.
///
/// # Errors
///
/// Also fails if the file has another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    let contents = read_at_most(path, MAX_TEXT_MIB)?;
    String::from_utf8(contents).map_err(|_| io::Error::other("it is not UTF-8 text"))
}

/// Strips surrounding whitespace, and any quotes that a shell would have removed.
pub fn tidy(text: &str) -> &str {
    let text = trim(text);
    let unquoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    unquoted('"').or_else(|| unquoted('\'')).map_or(text, trim)
}

fn trim(text: &str) -> &str {
    // Some editors start a file with a byte order mark.
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Like [`parse_duration`], for a setting. `what` and `example` go into the error.
pub(crate) fn time(what: &str, example: &str, text: &str) -> Result<Duration> {
    parse_duration(tidy(text)).map_err(|error| match error {
        DurationError::AmbiguousUnit => Error::misconfigured(format!(
            "{what} has the unit `M`, which could be minutes or months; write `m` or `months`"
        )),
        DurationError::Invalid(source) => {
            Error::misconfigured(format!("{what} must be a duration such as {example}"))
                .with_source(source)
        }
    })
}

/// Why a text is not a duration.
#[derive(Debug)]
pub enum DurationError {
    /// It has the unit `M`, which could be minutes or months.
    AmbiguousUnit,
    /// It is malformed, or too long.
    Invalid(humantime::DurationError),
}

/// Parses a duration such as `250ms`, `30s` or `1h 30m`.
///
/// # Errors
///
/// See [`DurationError`].
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(DurationError::AmbiguousUnit);
    }

    // The terms are added here, because `humantime` panics on some sums that overflow.
    let mut rest = text;
    let mut total = Duration::ZERO;
    loop {
        // A term ends at the first digit after its unit.
        let unit_start = rest.find(char::is_alphabetic).unwrap_or(rest.len());
        let unit_len = rest[unit_start..].find(|c: char| c.is_ascii_digit());
        let (term, tail) = rest.split_at(unit_len.map_or(rest.len(), |len| unit_start + len));

        let term = humantime::parse_duration(term).map_err(DurationError::Invalid)?;
        let overflow = DurationError::Invalid(humantime::DurationError::NumberOverflow);
        total = total.checked_add(term).ok_or(overflow)?;
        rest = tail;
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

/// Joins names into a list for an error message.
pub fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<_> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn endless_file_is_rejected() {
        let error = read_file("/dev/zero".as_ref()).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 16 MiB");
        let error = read_text("/dev/zero".as_ref()).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 1 MiB");
    }

    #[test]
    fn adds_the_terms_of_a_duration_without_overflowing() {
        assert_eq!(
            time("the TTL", "`30s`", "1h 30m1.5s").unwrap(),
            Duration::from_millis(5_401_500)
        );
        let error = time("the TTL", "`30s`", "18446744073709551615s1000ms").unwrap_err();
        assert!(error.is_misconfigured());
    }

    #[test]
    fn strips_whitespace_and_quotes() {
        for text in ["a b", " a b\r\n", "\"a b\"", "'a b' ", "\u{feff}a b\n", "\" a b \""] {
            assert_eq!(tidy(text), "a b", "{text:?}");
        }
        for (text, kept) in [("\"", "\""), ("'a\"", "'a\""), ("\"\"", ""), ("it's", "it's")] {
            assert_eq!(tidy(text), kept);
        }
    }

    #[test]
    fn duration_requires_an_unambiguous_unit() {
        let read = |text| time("it", "`30s`", text);
        for (text, seconds) in
            [("5m", 300), (" 30s ", 30), ("\"2min\"", 120), ("1h30m", 5400), ("1month", 2_630_016)]
        {
            assert_eq!(read(text).unwrap(), Duration::from_secs(seconds), "{text}");
        }
        for text in ["5M", "1h 5M"] {
            assert!(read(text).unwrap_err().to_string().contains("write `m` or `months`"));
        }
        for text in ["30", "soon", "", "-5s", "PT30S"] {
            assert_eq!(read(text).unwrap_err().to_string(), "it must be a duration such as `30s`");
        }
    }
}
