//! Making untrusted text safe to print: escaping, quoting and hiding passwords.

use std::fmt::Write as _;

use lock_core::__private::is_unprintable;

/// Replaces unprintable characters with escapes such as `\n` and `\u{202e}`.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unprintable(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    escaped
}

/// Like [`escape`], but writes bytes that are not UTF-8 as `\xff`.
pub(crate) fn escape_bytes(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .map(|chunk| format!("{}{}", escape(chunk.valid()), chunk.invalid().escape_ascii()))
        .collect()
}

/// Escapes the unprintable characters that JSON allows in strings, without changing the value.
pub(crate) fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unprintable(c) {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(escaped, "\\u{unit:04x}");
            }
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Formats a key so that it can be passed back to `lockctl`.
///
/// Like `ls`, this quotes the key for a shell if it goes to a terminal, and prints it verbatim
/// otherwise. A key that would be ambiguous in a table is always quoted.
pub(crate) fn quote_key(key: &str, for_terminal: bool) -> String {
    if key.contains(is_unprintable) {
        return quote_with_escapes(key);
    }

    let is_ambiguous = key.starts_with([' ', '\''])
        || key.starts_with("$'")
        || key.ends_with(' ')
        || key.contains("  ");
    let is_special = |c: char| c == ' ' || (c.is_ascii_punctuation() && !"%+,-./:@_".contains(c));
    if is_ambiguous || (for_terminal && key.contains(is_special)) {
        format!("'{}'", key.replace('\'', r"'\''"))
    } else {
        key.to_owned()
    }
}

/// Quotes a key in the shell's `$'…'` form, which can express unprintable characters.
fn quote_with_escapes(key: &str) -> String {
    let mut quoted = "$'".to_owned();
    for c in key.chars() {
        if is_unprintable(c) || matches!(c, '\\' | '\'') {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(quoted, "\\x{byte:02x}");
            }
        } else {
            quoted.push(c);
        }
    }
    quoted + "'"
}

/// Returns the command-line arguments.
pub(crate) fn arguments() -> impl Iterator<Item = String> {
    std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned())
}

/// Hides the credentials of any URL from the command line that a message repeats.
///
/// The libraries never print a store's password, but a URL in the wrong position is taken for a
/// key, a file or a command, and errors quote those.
pub(crate) fn redact(message: &str) -> String {
    arguments().fold(message.to_owned(), |message, argument| redact_from(&argument, message))
}

/// Hides the credentials in a value from another source, in case it is a URL.
pub(crate) fn redact_value(value: &str) -> String {
    redact_from(value, value.to_owned())
}

fn redact_from(source: &str, mut message: String) -> String {
    // Each secret is kept with the text around it, so that it is replaced only in that context.
    let user_info = source.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    let user_info = user_info.map(|(secret, _)| ("://", secret, "@"));
    let options = source.split("password=").skip(1);
    let options = options.map(|rest| ("password=", rest.split('&').next().unwrap_or(rest), ""));

    for (before, secret, after) in user_info.into_iter().chain(options) {
        // The message may have the text as it is, or as a Rust string literal.
        let literal = format!("{secret:?}");
        for secret in [secret, &literal[1..literal.len() - 1]] {
            if !secret.is_empty() {
                let hidden = format!("{before}***{after}");
                message = message.replace(&format!("{before}{secret}{after}"), &hidden);
            }
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_what_is_unprintable() {
        let printable = "it's \"App\\Jobs\" 日本語 नमस्ते e\u{301}";
        assert_eq!(escape(printable), printable);
        assert_eq!(escape("a\n\x1b\u{9b}\u{202e}"), r"a\n\u{1b}\u{9b}\u{202e}");
        assert_eq!(escape_bytes(b"a\xff\t"), r"a\xff\t");
    }

    #[test]
    fn redacts_credentials_in_any_form() {
        for (argument, redacted) in [
            ("redis://:p@s/s word@host", "redis://***@host"),
            ("postgres://host?password=a\"b&port=1", "postgres://host?password=***&port=1"),
            ("host=db password=secret", "host=db password=***"),
            ("job:42@host", "job:42@host"),
        ] {
            let message = redact_from(argument, format!("`{argument}` or {argument:?}"));
            assert_eq!(message, format!("`{redacted}` or \"{redacted}\""));
        }
    }
}
