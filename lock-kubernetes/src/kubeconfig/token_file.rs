//! Reads a token from a file that may be replaced or removed at any time.
//!
//! The client library would keep the token inside one client, where the next could not find it.

use std::sync::Mutex;
use std::time::Duration;

use http::HeaderValue;
use lock_core::__private::{locked, read_text, tidy};
use lock_core::{Error, ErrorKind, Result};
use tokio::time::Instant;

use super::files::describe;

/// A service account's token is replaced while it is in use, and must be reread once a minute.
const REREAD_AFTER: Duration = Duration::from_secs(50);

pub(crate) struct TokenFile {
    pub(crate) path: String,
    /// The last usable token, and when the file was last tried.
    latest: Mutex<(HeaderValue, Instant)>,
}

impl TokenFile {
    /// Takes the token from `text`, which has just been [`read`].
    pub(super) fn new(path: String, text: &str) -> Result<Self> {
        let header = bearer(&describe("tokenFile", &path), text)?;
        Ok(Self { path, latest: Mutex::new((header, Instant::now())) })
    }

    /// Returns the value of the `Authorization` header.
    pub(crate) fn header(&self) -> HeaderValue {
        let (header, tried) = &mut *locked(&self.latest);
        if tried.elapsed() >= REREAD_AFTER {
            *tried = Instant::now();
            if let Ok(fresh) = read(&self.path).and_then(|text| bearer("the token", &text)) {
                *header = fresh;
            }
        }
        header.clone()
    }
}

/// Returns the contents of a token file, unless it is blank.
pub(super) fn read(path: &str) -> Result<String> {
    let name = describe("tokenFile", path);
    let text = read_text(path.as_ref())
        .map_err(|error| denied(format!("{name} cannot be read: {error}")))?;
    if tidy(&text).is_empty() {
        return Err(denied(format!("{name} is empty")));
    }
    Ok(text)
}

/// Returns the header for the token in `text`, which errors call `name`.
pub(super) fn bearer(name: &str, text: &str) -> Result<HeaderValue> {
    let token = tidy(text);
    let header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| token.is_ascii());
    let mut header = header
        .ok_or_else(|| denied(format!("{name} must be a single line of printable ASCII text")))?;
    header.set_sensitive(true);
    Ok(header)
}

fn denied(message: String) -> Error {
    Error::new(ErrorKind::Denied, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn last_usable_token_is_kept() {
        let directory = lock_harness::directory();
        let path = directory.path().join("token");
        let file = TokenFile::new(path.display().to_string(), "first").unwrap();

        for (contents, expected) in [
            (Some("second\n"), "Bearer second"),
            (None, "Bearer second"),
            (Some(""), "Bearer second"),
            (Some("two\nlines"), "Bearer second"),
            (Some("third"), "Bearer third"),
        ] {
            match contents {
                Some(contents) => std::fs::write(&path, contents).unwrap(),
                None => std::fs::remove_file(&path).unwrap(),
            }
            tokio::time::advance(Duration::from_mins(1)).await;
            assert_eq!(file.header(), expected, "{contents:?}");
        }
    }
}
