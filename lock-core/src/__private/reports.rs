//! Helpers for the messages and warnings of stores and `lockctl`.

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};

use crate::error::{Error, ErrorKind, Result};

/// Returns whether a character is invisible, or could move the cursor or reorder other text.
///
/// Unlike `escape_debug`, this treats combining marks as printable, since many words need them.
pub fn is_unprintable(c: char) -> bool {
    let unprintable = GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator);
    c != ' ' && unprintable.contains(CodePointMapData::<GeneralCategory>::new().get(c))
}

/// Returns a value from a URL for use in a message, without any settings that follow it by mistake.
/// One of those could be a password.
pub fn without_settings(value: &str) -> String {
    let end = value.find(|c: char| c.is_whitespace() || "?;,&=".contains(c));
    let (start, rest) = value.split_at(end.unwrap_or(value.len()));
    let has_settings = rest.contains(['=', '@']) || rest.contains(" -");
    let shown = if has_settings { format!("{start}…") } else { value.to_owned() };
    let escape = |c: char| if c.is_control() { c.escape_debug().to_string() } else { c.into() };
    shown.chars().map(escape).collect()
}

/// Logs a warning for a store whose crate does not depend on `tracing`.
pub fn warn(provider: &str, message: &str) {
    tracing::warn!(provider, "{message}");
}

/// Lets a listing go on after one record that cannot be read (guarantee I2).
///
/// Returns `None` for such a record, and logs a warning unless it is another application's data.
///
/// # Errors
///
/// Returns an error that concerns the whole store.
pub fn unless_unreadable<T>(name: &str, read: Result<T>) -> Result<Option<T>> {
    use ErrorKind::{Corrupt, Foreign, Invalid, Unsupported};
    match read.as_ref().map_err(Error::kind) {
        Err(Foreign) => Ok(None),
        Err(Corrupt | Invalid | Unsupported) => {
            let error = read.err().map(tracing::field::display);
            tracing::warn!(record = ?name, error, "the listing skips a record that cannot be read");
            Ok(None)
        }
        _ => read.map(Some),
    }
}
