//! Encodes lock values and decodes script replies.

use std::time::Duration;

use lock_core::__private::too_many_readers;
use lock_core::backend::{Attempt, Busy, Claim, Effect, Grant, Limit, Mode};
use lock_core::{
    Error, ErrorKind, FencingToken, Holder, Metadata, Occupancy, OwnerFingerprint, OwnerToken,
    Result,
};
use redis::Value;

/// Separates the owner token from the metadata, and identifies a value as ours. Other libraries do
/// not have this byte at that position. The token alone would be ambiguous, because bsm/redislock
/// and redsync values also start with 22 characters that look like one.
const SEPARATOR: u8 = 0x1f;

/// Returns the value stored at the key while `claim` holds it.
///
/// The scripts compare only the owner token, so a lock can be resumed without its metadata. All
/// tokens have the same length, so none is a prefix of another.
pub(super) fn value(claim: &Claim) -> Vec<u8> {
    let owner = claim.owner_token().expose().as_bytes();
    let metadata = claim.metadata().as_bytes();
    let mut value = Vec::with_capacity(owner.len() + 1 + metadata.len());
    value.extend_from_slice(owner);
    value.push(SEPARATOR);
    value.extend_from_slice(metadata);
    value
}

/// Decodes the holder from a stored value. A value in any other format is a foreign holder.
pub(super) fn holder(value: &[u8], left: i64, token: &Value) -> Holder {
    let ours = value.split_at_checked(OwnerToken::LEN);
    let ours = ours.and_then(|(owner, rest)| Some((owner, rest.strip_prefix(&[SEPARATOR])?)));
    let holder = match ours {
        Some((owner, metadata)) => Holder::new(OwnerFingerprint::from_bytes(owner))
            .with_metadata(Metadata::from_stored(metadata))
            .with_fencing(fencing(token).ok()),
        // The stored fencing token belongs to an earlier holder of ours, so leave it out.
        None => Holder::foreign(value),
    };
    holder.with_remaining(remaining(left))
}

/// Returns the tag of a reply that has no other elements.
pub(super) fn bare_tag(reply: &Value) -> Option<&[u8]> {
    match reply {
        Value::Array(parts) => match parts.as_slice() {
            [Value::BulkString(word)] => Some(word),
            _ => None,
        },
        _ => None,
    }
}

/// Splits a reply into its leading tag and the remaining elements.
pub(super) fn split_tag(reply: &Value) -> Result<(&[u8], &[Value])> {
    match reply {
        Value::Array(parts) => match parts.split_first() {
            Some((Value::BulkString(word), rest)) => Ok((word, rest)),
            _ => Err(unexpected(reply)),
        },
        _ => Err(unexpected(reply)),
    }
}

pub(super) fn fencing(token: &Value) -> Result<FencingToken> {
    let Value::BulkString(text) = token else { return Err(unexpected(token)) };
    parse_token(text).ok_or_else(|| unexpected(token))
}

/// Parses a fencing token, which may be followed by a queue mark. See `fence.lua`.
pub(super) fn parse_token(text: &[u8]) -> Option<FencingToken> {
    let mut digits = text.iter().take_while(|byte| **byte != b'*');
    let number = digits.try_fold(0_u64, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    });
    FencingToken::new(number?)
}

pub(super) fn remaining(left: i64) -> Option<Duration> {
    u64::try_from(left).ok().map(Duration::from_millis)
}

pub(super) fn foreign() -> Error {
    Error::new(
        ErrorKind::Foreign,
        "the key holds data of another type that never expires, so it is not a lock; choose another \
         key or prefix, or remove the data if it is not needed",
    )
}

fn settling(left: i64) -> Error {
    let message = format!(
        "the server is new to the quorum or may have lost data; it grants nothing for {left} ms, \
         until every lease that it may have forgotten has expired"
    );
    Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied)
}

pub(super) fn bad_fence(why: &Value) -> Error {
    let why = match why {
        Value::BulkString(text) => String::from_utf8_lossy(text),
        _ => "unknown".into(),
    };
    Error::new(ErrorKind::Corrupt, format!("the key's fencing counter is unusable: {why}"))
}

pub(super) fn unexpected(reply: &Value) -> Error {
    let shape = match reply {
        Value::Nil => "nil",
        Value::Int(_) => "an integer",
        Value::Array(_) => "an array",
        _ => "something else",
    };
    let message = format!("unexpected response from the server: {shape}");
    Error::new(ErrorKind::Corrupt, message).with_effect(Effect::Unknown)
}

/// Decodes the reply to an attempt. The caller handles exclusive grants, which are a bare fencing
/// token.
pub(super) fn attempt(reply: &Value) -> Result<Attempt> {
    if let Value::Int(left) = reply {
        return Ok(Attempt::held(remaining(*left)));
    }
    match split_tag(reply)? {
        (b"granted", [token, seat]) => grant(token, seat).map(Attempt::Granted),
        (b"joined", [Value::Int(left)]) => Ok(Attempt::held(remaining(*left))),
        (b"contested", [Value::Int(left), Value::Int(foreign)]) => {
            Ok(Attempt::Held(Busy::new(remaining(*left)).contested(*foreign != 0)))
        }
        (b"undone", []) => Ok(Attempt::Undone),
        (b"full", [Value::Int(max)]) => Err(full(*max)),
        (b"foreign", []) => Err(foreign()),
        (b"fence", [why]) => Err(bad_fence(why)),
        (b"settling", [Value::Int(left)]) => Err(settling(*left)),
        _ => Err(unexpected(reply)),
    }
}

/// Whether a rejected attempt added the claim to the queue.
pub(super) fn has_joined(reply: &Value) -> bool {
    matches!(split_tag(reply), Ok((b"joined", _)))
}

/// Whether the key holds another library's string. Other data types do not count, because their
/// owner may modify them at any time.
pub(super) fn is_foreign_string(reply: &Value) -> bool {
    matches!(split_tag(reply), Ok((b"contested", [_, Value::Int(1)])))
}

/// Decodes the elements that follow the `granted` tag.
pub(super) fn grant(token: &Value, seat: &Value) -> Result<Grant> {
    let Value::BulkString(text) = seat else { return Err(unexpected(seat)) };
    let seat = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    Ok(Grant::new(Some(fencing(token)?)).with_seat(seat))
}

/// Returns the error for a key that has reached the reader limit.
fn full(max: i64) -> Error {
    let message = format!(
        "the key already has {max} readers, which is the maximum; use several keys, or hold the \
         lock for a shorter time"
    );
    too_many_readers(Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied))
}

/// Decodes the readers or permits in an `inspect.lua` reply.
pub(super) fn joint_holders(letter: &Value, live: &Value, listed: &[Value]) -> Option<Occupancy> {
    let Value::Int(live) = live else { return None };
    let describe = |one| joint_holder(letter, one).map(|(_, holder)| holder);
    let all: Option<Occupancy> = listed.chunks(3).map(describe).collect();
    Some(all?.with_live(usize::try_from(*live).ok()?))
}

/// Returns the owner and mode of the reader or permit that has this fencing token.
pub(super) fn joint_owner(
    letter: &Value,
    listed: &[Value],
    fencing: FencingToken,
) -> Option<(OwnerToken, Mode)> {
    let mut all = listed.chunks(3).filter_map(|one| joint_holder(letter, one));
    let (owner, holder) = all.find(|(_, holder)| holder.fencing() == Some(fencing))?;
    Some((std::str::from_utf8(owner).ok()?.parse().ok()?, holder.mode()))
}

/// Returns the owner of an exclusive lock, if the lock is ours and has this fencing token.
pub(super) fn owner(value: &[u8], token: &Value, fencing: FencingToken) -> Option<OwnerToken> {
    let (owner, rest) = value.split_at_checked(OwnerToken::LEN)?;
    let is_it = rest.first() == Some(&SEPARATOR) && self::fencing(token).ok()? == fencing;
    is_it.then(|| std::str::from_utf8(owner).ok()?.parse().ok())?
}

/// Decodes one reader or permit in an `inspect.lua` reply, and also returns its owner token.
fn joint_holder<'a>(letter: &Value, one: &'a [Value]) -> Option<(&'a [u8], Holder)> {
    let [Value::BulkString(owner), Value::BulkString(record), Value::Int(left)] = one else {
        return None;
    };
    let end = record.iter().position(|byte| *byte == 0x1f)?;
    let mut fields = std::str::from_utf8(&record[..end]).ok()?.split(' ');
    let token = fields.next()?.parse().ok()?;
    let seat = fields.next()?.parse::<u32>().ok();
    let limit = fields.next()?;
    let mode = match letter {
        Value::BulkString(letter) if letter == b"s" => Mode::Shared,
        _ => Mode::Permit { of: Limit::new(limit.parse().ok()?).ok()? },
    };

    let holder = Holder::new(OwnerFingerprint::from_bytes(owner))
        .with_mode(mode)
        .with_seat(seat)
        .with_metadata(Metadata::from_stored(&record[end + 1..]))
        .with_remaining(remaining(*left))
        .with_fencing(FencingToken::new(token));
    Some((owner, holder))
}
