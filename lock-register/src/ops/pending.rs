//! Deciding from a store's responses whether a write took effect, without any I/O.

/// An operation's most recent write, until its outcome is known.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingWrite<T, E> {
    /// The write's nonce, and the operation's result if the write took effect.
    sent: Option<(u64, T)>,
    /// The error that left the outcome unknown.
    unknown: Option<E>,
}

/// How an operation continues after reading the record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next<T, E> {
    /// The write took effect.
    Done(T),
    /// The write may have taken effect, or still may.
    Unknown(E),
    /// Nothing was written, so the operation is applied to the record just read.
    Step,
}

/// A store's response to a write.
#[derive(Clone, Debug)]
pub(crate) enum Swap<E> {
    Written,
    Changed,
    Unknown(E),
}

impl<T, E> PendingWrite<T, E> {
    pub(crate) fn new() -> Self {
        Self { sent: None, unknown: None }
    }

    /// Returns whether a write was sent that may have taken effect.
    pub(crate) fn has_sent(&self) -> bool {
        self.sent.is_some()
    }

    /// Records the response to a write. Returns the operation's result if that is now certain.
    pub(crate) fn swapped(&mut self, nonce: u64, result: T, swap: Swap<E>) -> Option<T> {
        match swap {
            Swap::Written => return Some(result),
            // If the driver sent the write twice, the next read finds its nonce.
            Swap::Changed => {}
            Swap::Unknown(error) => self.unknown = Some(error),
        }
        self.sent = Some((nonce, result));
        None
    }

    /// Resolves the write, given the nonce of the record that was read afterwards.
    pub(crate) fn read(&mut self, nonce: Option<u64>) -> Next<T, E> {
        match (self.sent.take(), self.unknown.take()) {
            (Some((sent, result)), _) if nonce == Some(sent) => Next::Done(result),
            // Any other nonce proves nothing. Even with the previous one, the write may still be in
            // flight.
            (_, Some(error)) => Next::Unknown(error),
            _ => Next::Step,
        }
    }
}
