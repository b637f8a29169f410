//! Turns the panic of a case into a message that starts with what is wrong.

mod cause;
mod panics;

use std::any::Any;

pub(crate) use cause::Cause;
pub(crate) use panics::{Panics, catch_panic};

/// How the standard library starts its panic messages, and what that means in a case.
const OPENINGS: [(&str, &str); 3] = [
    ("called `Result::unwrap()` on an `Err` value: ", "an operation failed unexpectedly: "),
    ("called `Result::unwrap_err()` on an `Ok` value: ", "an operation should fail, but returned "),
    ("assertion `left == right` failed: ", ""),
];

/// Returns the message of a panic.
pub(crate) fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}

/// Rewords the start of a message, and moves leading codes to the end of its first line.
fn in_plain_words(text: &str) -> String {
    let reworded =
        OPENINGS.iter().find_map(|(old, new)| Some(format!("{new}{}", text.strip_prefix(old)?)));
    let text = reworded.as_deref().unwrap_or(text);
    match text.split_once(": ") {
        Some(("", rest)) => rest.to_owned(),
        Some((codes, rest)) if codes.split(", ").all(is_code) => {
            let (first, others) = rest.split_at(rest.find('\n').unwrap_or(rest.len()));
            format!("{first} ({codes}){others}")
        }
        _ => text.to_owned(),
    }
}

fn is_code(text: &str) -> bool {
    let is_id = |id: &str| !id.contains(' ') && id.ends_with(|last: char| last.is_ascii_digit());
    text == "across two providers"
        || matches!(text.split_once(' '), Some(("guarantee" | "bug" | "fault", id)) if is_id(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_starts_with_what_is_wrong() {
        for (panic, plain) in [
            ("guarantee E1, bug B-L3: no grant: x", "no grant: x (guarantee E1, bug B-L3)"),
            (
                "assertion `left == right` failed: fault R-4: lost\n left: 1",
                "lost (fault R-4)\n left: 1",
            ),
            (
                "called `Result::unwrap()` on an `Err` value: Denied",
                "an operation failed unexpectedly: Denied",
            ),
            (": a case without codes", "a case without codes"),
            ("fault injection failed: no proxy", "fault injection failed: no proxy"),
        ] {
            assert_eq!(in_plain_words(panic), plain);
        }
    }
}
