//! Fencing tokens, which order the grants of a key.

use std::fmt;
use std::num::NonZeroU64;

use crate::error::{Error, ErrorKind};

/// A number that increases with every grant of a key, so a later holder always has a larger token
/// (guarantee F1).
///
/// Send it with every write and have the resource reject smaller tokens, as a
/// [`FencingGate`](crate::fencing::FencingGate) does. A paused holder whose lease has expired then
/// cannot overwrite its successor's work. The token is not a secret and confers no access.
///
/// # In a database
///
/// Tokens range from 1 to 2⁶³ − 1, so they always fit a signed 64-bit column such as `BIGINT`.
/// Compare the token and write the data in a single statement:
///
/// ```sql
/// CREATE TABLE invoice (id TEXT PRIMARY KEY, state TEXT, token BIGINT NOT NULL);
///
/// -- updates nothing if a later holder has already written
/// UPDATE invoice SET state = $1, token = $2 WHERE id = $3 AND token <= $2;
///
/// -- the same, for a row that may not exist yet
/// INSERT INTO invoice (id, state, token) VALUES ($3, $1, $2)
/// ON CONFLICT (id) DO UPDATE SET state = excluded.state, token = excluded.token
/// WHERE invoice.token <= excluded.token;
/// ```
///
/// If the row exists but the statement did not update it, the writer is stale and should fail.
///
/// The statement accepts an equal token because a holder may write more than once. However, a store
/// with a split brain may grant the same token to two owners (guarantee F1). If that matters, also
/// store the owner's [fingerprint](crate::OwnerFingerprint) and reject an equal token from a
/// different owner, as [`FencingGate`](crate::fencing::FencingGate) does.
///
/// For a read-modify-write, read the row and its token in the same transaction as the write, and
/// abort if the stored token is larger than yours. Otherwise a stale holder can write between its
/// successor's read and write, and that update is lost.
///
/// # In JSON
///
/// With the `serde` feature, a token is serialized as a number. JavaScript's numbers are exact up
/// to 2⁵³. The built-in stores' tokens stay below that until the year 2255, unless a store's clock
/// is set beyond it or a token is raised to about [`MAX_RAISE`](Self::MAX_RAISE). Another store's
/// may be larger, so send those as strings.
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::FencingToken;
///
/// let earlier = FencingToken::new(33).unwrap();
/// let later = FencingToken::new(34).unwrap();
/// assert!(later > earlier);
///
/// let column = i64::from(later); // round trip through a BIGINT column
/// assert_eq!(FencingToken::try_from(column)?, later);
/// # Ok::<(), lock_core::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(into = "u64", try_from = "u64"))]
pub struct FencingToken(NonZeroU64);

impl FencingToken {
    /// The largest value to which a holder may [raise](crate::backend::FencingFloor::raise) its
    /// token.
    ///
    /// This is 2⁵³ − 2, which leaves a number for the next grant in stores that count in floating
    /// point and so cannot represent every integer above 2⁵³ − 1.
    pub const MAX_RAISE: Self = match Self::new((1 << 53) - 2) {
        Some(largest) => largest,
        None => Self(NonZeroU64::MIN),
    };

    /// Creates a token from a number. Returns `None` for zero and for numbers above `i64::MAX`.
    pub const fn new(number: u64) -> Option<Self> {
        match NonZeroU64::new(number) {
            Some(number) if number.get() <= i64::MAX.unsigned_abs() => Some(Self(number)),
            _ => None,
        }
    }

    /// Returns the token as a number, to send with a write.
    ///
    /// For drivers without unsigned integers, use `i64::from(token)`.
    pub const fn as_u64(self) -> u64 {
        self.0.get()
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> Self {
        token.as_u64()
    }
}

impl From<FencingToken> for i64 {
    fn from(token: FencingToken) -> Self {
        token.as_u64().cast_signed() // no token is larger than `i64::MAX`
    }
}

impl TryFrom<u64> for FencingToken {
    type Error = Error;

    /// Creates a token from a number.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] for zero and for numbers above `i64::MAX`.
    fn try_from(number: u64) -> Result<Self, Error> {
        Self::new(number).ok_or_else(|| no_token(number.into()))
    }
}

impl TryFrom<i64> for FencingToken {
    type Error = Error;

    /// Creates a token from the value of a signed column.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Invalid`] for zero and negative numbers.
    fn try_from(number: i64) -> Result<Self, Error> {
        let positive = u64::try_from(number).ok().and_then(Self::new);
        positive.ok_or_else(|| no_token(number.into()))
    }
}

fn no_token(number: i128) -> Error {
    let message = format!("{number} is not a fencing token; tokens are 1 to {}", i64::MAX);
    Error::new(ErrorKind::Invalid, message)
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FencingToken({})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "serde")]
    #[test]
    fn serde_uses_the_number_and_checks_its_range() {
        for number in [1, i64::MAX] {
            let token: FencingToken = toml::Value::from(number).try_into().unwrap();
            assert_eq!(toml::Value::try_from(token).unwrap().as_integer(), Some(number));
        }
        for number in [0, u64::MAX] {
            let source = serde::de::value::U64Deserializer::<serde::de::value::Error>::new(number);
            let error = <FencingToken as serde::Deserialize>::deserialize(source).unwrap_err();
            assert!(error.to_string().contains("is not a fencing token"), "{error}");
        }
    }

    /// Covers F1.
    #[test]
    fn every_fencing_token_fits_a_signed_column() {
        for number in [1, 2, i64::MAX - 1, i64::MAX] {
            let token = FencingToken::try_from(number).unwrap();
            assert_eq!((i64::from(token), u64::from(token)), (number, number.unsigned_abs()));
            assert_eq!(FencingToken::try_from(number.unsigned_abs()).unwrap(), token);
        }
        for beyond in [0, i64::MAX.unsigned_abs() + 1, u64::MAX] {
            assert_eq!(FencingToken::new(beyond), None);
            let error = FencingToken::try_from(beyond).unwrap_err();
            assert!(error.is_invalid() && error.to_string().contains("1 to 9223372036854775807"));
        }
        for negative in [0, -1, i64::MIN] {
            let error = FencingToken::try_from(negative).unwrap_err();
            assert!(error.to_string().starts_with(&format!("{negative} is not a fencing token")));
        }
    }
}
