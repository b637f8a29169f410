//! The stored form of a claim: one line of text, followed by the metadata.
//!
//! ```text
//! leasehold/1 permit held owner=9f2c41d07be3a655 limit=3 ttl=30 term=4 seat=0 base=1798276601000000
//! leasehold/1 shared held owner=18b6cc350d93d1b0 ttl=30 term=5 token=42 since=1798279000000
//! leasehold/1 exclusive waiting owner=50c8e1f6a2d4937b
//! ```
//!
//! Transactions compare the first three words, so their order is part of the format. Unknown
//! fields are ignored.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use lock_core::backend::{Claim, Grant, Limit, Mode};
use lock_core::{FencingToken, OwnerFingerprint};

/// The first word of every value that this crate writes.
pub(crate) const FORMAT: &str = "leasehold/1";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) mode: Mode,
    pub(crate) owner: OwnerFingerprint,
    /// `None` while the claim is in the queue.
    pub(crate) hold: Option<Hold>,
    pub(crate) metadata: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Hold {
    /// The TTL that the lease was requested with, in seconds.
    pub(crate) ttl: i64,
    /// A Raft term that was seen before the lease was granted.
    pub(crate) term: u64,
    pub(crate) seat: Option<u32>,
    pub(crate) token: Token,
    /// When the holder acquired the lock, in milliseconds since 1970 by its own clock.
    pub(crate) since: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Token {
    /// This number plus the revision of the write, which the writer cannot know in advance.
    Base(u64),
    Fixed(u64),
}

impl Hold {
    /// Returns the grant, given the revision at which the record was written.
    pub(crate) fn grant(&self, revision: i64) -> Grant {
        self.token.grant(revision).with_seat(self.seat)
    }

    pub(crate) fn acquired_at(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(self.since?))
    }
}

impl Token {
    /// Stands in for the token of a permit that has a seat, but has yet to be granted. No token is
    /// zero, so every version reports this one as unknown.
    pub(crate) const PENDING: Self = Self::Fixed(0);

    pub(crate) fn grant(self, revision: i64) -> Grant {
        Grant::new(FencingToken::new(self.at(revision)))
    }

    pub(crate) fn at(self, revision: i64) -> u64 {
        match self {
            Self::Base(base) => base.saturating_add_signed(revision),
            Self::Fixed(token) => token,
        }
    }
}

/// Returns the words that all records in this mode start with.
pub(crate) fn tag(mode: Mode) -> String {
    let kind = match mode {
        Mode::Shared => "shared",
        Mode::Permit { .. } => "permit",
        _ => "exclusive",
    };
    format!("{FORMAT} {kind}")
}

/// Splits a value into its first line and the rest.
pub(crate) fn split(value: &Bytes) -> Option<(&str, Bytes)> {
    let end = value.iter().position(|byte| *byte == b'\n')?;
    Some((str::from_utf8(&value[..end]).ok()?, value.slice(end + 1..)))
}

impl Record {
    pub(crate) fn new(claim: &Claim, mode: Mode, hold: Option<Hold>) -> Self {
        // Every attempt reads the whole queue, so waiters leave their metadata out.
        let metadata = hold.map(|_| Bytes::copy_from_slice(claim.metadata().as_bytes()));
        let metadata = metadata.unwrap_or_default();
        Self { mode, owner: claim.owner_token().fingerprint(), hold, metadata }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let state = if self.hold.is_some() { "held" } else { "waiting" };
        let mut line = format!("{} {state} owner={:016x}", tag(self.mode), self.owner.as_u64());
        let mut field = |name: &str, value: u64| _ = write!(line, " {name}={value}");

        if let Some(limit) = self.mode.limit() {
            field("limit", limit.get().into());
        }
        if let Some(hold) = self.hold {
            field("ttl", hold.ttl.unsigned_abs());
            field("term", hold.term);
            if let Some(seat) = hold.seat {
                field("seat", seat.into());
            }
            match hold.token {
                Token::Base(base) => field("base", base),
                Token::Fixed(token) => field("token", token),
            }
            if let Some(since) = hold.since {
                field("since", since);
            }
        }

        [line.as_bytes(), b"\n", &self.metadata].concat()
    }

    /// Returns `None` for a value that this crate did not write.
    pub(crate) fn decode(value: &Bytes) -> Option<Self> {
        let (line, metadata) = split(value)?;
        let mut words = line.split(' ');
        let (FORMAT, kind, state) = (words.next()?, words.next()?, words.next()?) else {
            return None;
        };

        let mut owner = None;
        let mut limit = None;
        let mut ttl = None;
        let mut term = None;
        let mut seat = None;
        let mut token = None;
        let mut since = None;
        for (name, text) in words.filter_map(|word| word.split_once('=')) {
            match name {
                "owner" => owner = u64::from_str_radix(text, 16).ok(),
                "limit" => limit = text.parse::<u32>().ok(),
                "ttl" => ttl = text.parse::<i64>().ok(),
                "term" => term = text.parse::<u64>().ok(),
                "seat" => seat = text.parse::<u32>().ok(),
                "base" => token = text.parse().ok().map(Token::Base),
                "token" => token = text.parse().ok().map(Token::Fixed),
                "since" => since = text.parse().ok(),
                _ => {}
            }
        }

        let mode = match kind {
            "exclusive" => Mode::Exclusive,
            "shared" => Mode::Shared,
            "permit" => Mode::Permit { of: Limit::new(limit?).ok()? },
            _ => return None,
        };
        let hold = match state {
            "held" => Some(Hold { ttl: ttl?, term: term?, seat, token: token?, since }),
            "waiting" => None,
            _ => return None,
        };
        Some(Self { mode, owner: OwnerFingerprint::from_u64(owner?), hold, metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(text: &'static str) -> Option<Record> {
        Record::decode(&Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn stored_format_is_stable() {
        for text in [
            "leasehold/1 permit held owner=9f2c41d07be3a655 limit=3 ttl=30 term=4 seat=0 base=17\n",
            "leasehold/1 shared held owner=0000000000000001 ttl=2 term=9 token=21\nworker\n7",
            "leasehold/1 shared held owner=0000000000000001 ttl=2 term=9 base=17 since=1798\n",
            "leasehold/1 exclusive waiting owner=50c8e1f6a2d4937b\n",
        ] {
            assert_eq!(decode(text).unwrap().encode(), text.as_bytes());
        }
        assert!(decode("leasehold/1 shared waiting owner=1 later=x\n").is_some());
    }

    /// Covers X1.
    #[test]
    fn other_values_are_not_records() {
        for text in [
            "",
            "leasehold/2 shared waiting owner=1\n",
            "leasehold/1 shared waiting owner=1",
            "leasehold/1 permit waiting owner=1 limit=0\n",
            "leasehold/1 exclusive held owner=1 ttl=30 term=4\n",
        ] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
