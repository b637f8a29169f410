//! Formatting an error.

use std::error::Error as StdError;
use std::fmt;

use super::{Effort, Error, Inner, Operation};

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { operation, key, provider, message, effort, .. } = &*self.0;
        let preposition = if *operation == Some(Operation::Connect) { "to" } else { "on" };
        let subject = [
            operation.map(|operation| operation.to_string()),
            key.as_ref().map(|key| format!("`{key}`")),
            provider.as_ref().map(|provider| format!("{preposition} {provider}")),
        ];
        let subject = subject.into_iter().flatten().collect::<Vec<_>>().join(" ");
        if !subject.is_empty() {
            write!(f, "{subject}: ")?;
        }

        f.write_str(message)?;
        if let Some(Effort { attempts, waited }) = effort {
            write!(f, " (attempts: {attempts}, waited: {waited:.1?})")?;
        }
        if f.alternate() {
            self.write_causes(f)?;
        }
        Ok(())
    }
}

impl Error {
    /// Writes the chain of sources. Some driver errors already include their source's message, so
    /// repeats are skipped.
    fn write_causes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut cause = StdError::source(self);
        let mut last = String::new();
        while let Some(error) = cause {
            let text = error.to_string();
            if !last.contains(&text) {
                write!(f, ": {text}")?;
            }
            last = text;
            cause = error.source();
        }
        Ok(())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Error");
        shown.field("kind", &self.0.kind).field("effect", &self.0.effect);
        shown.field("message", &format_args!("{self}"));
        if let Some(source) = &self.0.source {
            shown.field("source", source);
        }
        shown.finish()
    }
}
