//! What the answers of a store say about a write, without any I/O.

/// The last write of a verb.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Course<T, E> {
    /// The nonce of the last write, and what the verb answers if it has taken effect.
    sent: Option<(u64, T)>,
    /// The error that has left the effect of that write unknown.
    unknown: Option<E>,
}

/// How a verb goes on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next<T, E> {
    /// The write has taken effect.
    Answer(T),
    /// It is unknown whether the write has taken effect, or still will.
    Unknown(E),
    /// Nothing was written. The verb takes its step on the record that was read.
    Step,
}

/// What a store answers to a write.
#[derive(Clone, Debug)]
pub(crate) enum Swap<E> {
    Written,
    Changed,
    Unknown(E),
}

impl<T, E> Course<T, E> {
    pub(crate) fn new() -> Self {
        Self { sent: None, unknown: None }
    }

    /// Whether something was sent that may have taken effect.
    pub(crate) fn has_sent(&self) -> bool {
        self.sent.is_some()
    }

    /// Judges the answer to a write. Returns what the verb answers, if that is certain now.
    pub(crate) fn swapped(&mut self, nonce: u64, answer: T, swap: Swap<E>) -> Option<T> {
        match swap {
            Swap::Written => return Some(answer),
            // A driver may have sent the write twice. The record then has its nonce.
            Swap::Changed => {}
            Swap::Unknown(error) => self.unknown = Some(error),
        }
        self.sent = Some((nonce, answer));
        None
    }

    /// Judges the record that was read, by the nonce of its last write.
    pub(crate) fn read(&mut self, nonce: Option<u64>) -> Next<T, E> {
        match (self.sent.take(), self.unknown.take()) {
            (Some((sent, answer)), _) if nonce == Some(sent) => Next::Answer(answer),
            // Any other nonce proves nothing, not even that of the record before: the write may
            // still be under way.
            (_, Some(error)) => Next::Unknown(error),
            _ => Next::Step,
        }
    }
}
