//! Key and channel names in Redis.
//!
//! A lock is stored at exactly `prefix + key`. This makes it mutually exclusive with any other
//! library that locks the same key with a plain string, and lets an operator see the holder with
//! `GET`.
//!
//! Each lock also has *sibling* keys, made of the lock's key, the separator U+001F and a name. A
//! [`LockKey`] cannot contain the separator, so siblings never collide with user keys. All keys
//! start with the provider's prefix, so one ACL pattern covers them.
//!
//! In a cluster, a sibling always hashes to the same slot as its lock. Much of this file exists to
//! ensure that for the rare key that has braces but no hash tag, such as `}a{`.

use std::sync::OnceLock;

use lock_core::backend::check_prefix;
use lock_core::{LockKey, OwnerToken, Result};

/// Separates the lock's key from a sibling's name. User keys cannot contain it.
const SEPARATOR: &str = "\u{1f}";

const SLOTS: u16 = 16384;

const DIGITS: [&str; 10] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];

/// A provider's validated key prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefix(String);

impl Prefix {
    pub(crate) fn new(prefix: &str) -> Result<Self> {
        check_prefix(prefix)?;
        Ok(Self(prefix.into()))
    }

    /// Returns the key of the node mark, which shows that a quorum node has not lost its locks.
    pub(crate) fn mark(&self) -> String {
        format!("{}{SEPARATOR}settled", self.0)
    }

    /// Returns the cluster slot of a lock.
    pub(crate) fn slot(&self, key: &LockKey) -> u16 {
        slot(&format!("{}{key}", self.0))
    }

    /// Returns the sibling key that stores a lock's fenced value.
    pub(crate) fn value(&self, key: &LockKey) -> String {
        let mut text = format!("{}{key}", self.0);
        let lock = text.len();
        add_sibling(&mut text, lock, ["value", ""]);
        text.split_off(lock)
    }

    /// Returns a glob pattern for the fence keys of all locks whose key starts with `key_prefix`.
    pub(crate) fn fences(&self, key_prefix: &str) -> String {
        let mut pattern = String::new();
        for c in self.0.chars().chain(key_prefix.chars()) {
            if matches!(c, '*' | '?' | '[' | ']' | '\\') {
                pattern.push('\\');
            }
            pattern.push(c);
        }
        pattern + "*" + SEPARATOR + "fence*"
    }

    /// Returns the lock that a fence key belongs to.
    pub(crate) fn lock_of(&self, fence: &[u8]) -> Option<LockKey> {
        let (key, _) = std::str::from_utf8(fence).ok()?.split_once(SEPARATOR)?;
        LockKey::new(key.strip_prefix(self.0.as_str())?).ok()
    }

    /// Returns a provider's pub/sub channel. It starts with the prefix, so the same ACL pattern
    /// works for keys and channels.
    pub(crate) fn channel(&self, name: &str) -> String {
        format!("{}{SEPARATOR}signals{SEPARATOR}{name}", self.0)
    }
}

/// The Redis keys of one lock, packed into one string. They are rebuilt for each request to keep
/// held locks small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    text: String,
    /// End offsets of the first three keys in `text`.
    ends: [usize; 3],
}

impl Keys {
    pub(crate) fn new(prefix: &Prefix, key: &LockKey, owner: &OwnerToken) -> Self {
        let prefix = prefix.0.as_str();
        let key = key.as_str();
        let length = prefix.len() + key.len();
        let mut text = String::with_capacity(7 * length + OwnerToken::LEN + 32);
        text.push_str(prefix);
        text.push_str(key);
        let fence = add_sibling(&mut text, length, ["fence", ""]);
        let tombstone = add_sibling(&mut text, length, ["undone\u{1f}", owner.expose()]);
        add_sibling(&mut text, length, ["queue", ""]);
        Self { text, ends: [length, fence, tombstone] }
    }

    /// The key that stores the owner token and metadata while the lock is held.
    pub(crate) fn lock(&self) -> &str {
        &self.text[..self.ends[0]]
    }

    /// The key that stores the last fencing token.
    pub(crate) fn fence(&self) -> &str {
        &self.text[self.ends[0]..self.ends[1]]
    }

    /// The short-lived key written when this owner releases a lock it does not hold.
    pub(crate) fn tombstone(&self) -> &str {
        &self.text[self.ends[1]..self.ends[2]]
    }

    /// The key that stores the waiters in arrival order.
    pub(crate) fn queue(&self) -> &str {
        &self.text[self.ends[2]..]
    }

    /// Returns the keys in the order the granting scripts expect.
    pub(crate) fn for_grant(&self) -> [&str; 4] {
        [self.lock(), self.fence(), self.tombstone(), self.queue()]
    }

    /// Returns the sharded pub/sub channel for one provider's waiters on this lock.
    #[cfg(feature = "cluster")]
    pub(crate) fn channel(&self, name: &str) -> String {
        self.sibling(["signals\u{1f}", name])
    }

    /// Returns the key that stores the last lease that has refused one provider.
    pub(crate) fn note(&self, provider: &str) -> String {
        self.sibling(["seen\u{1f}", provider])
    }

    /// Returns another owner's tombstone key for the same lock.
    pub(crate) fn tombstone_for(&self, owner: &OwnerToken) -> String {
        self.sibling(["undone\u{1f}", owner.expose()])
    }

    /// Returns the keys that store the leases and the records of readers and permits.
    pub(crate) fn for_holders(&self) -> [String; 2] {
        ["ends", "records"].map(|name| self.sibling([name, ""]))
    }

    #[inline]
    fn sibling(&self, name: [&str; 2]) -> String {
        let lock = self.lock();
        let mut text = String::with_capacity(3 * lock.len() + name[0].len() + name[1].len() + 3);
        text.push_str(lock);
        add_sibling(&mut text, lock.len(), name);
        text.drain(..lock.len());
        text
    }
}

/// Appends a sibling key that hashes to the same slot as the lock key, `text[..lock]`, and returns
/// its end.
///
/// Redis Cluster hashes the part between the first `{` and the next `}`, or the whole key if that
/// part is missing or empty.
#[inline(always)] // so that the constant names are copied without a call
fn add_sibling(text: &mut String, lock: usize, [name, detail]: [&str; 2]) -> usize {
    let start = text.len();
    text.extend_from_within(..lock);
    text.push_str(SEPARATOR);
    text.push_str(name);
    text.push_str(detail);
    if has_braces(&text[..lock]) {
        move_into_slot(text, lock, start);
    } else {
        text.push('{');
        text.extend_from_within(..lock);
        text.push('}');
    }
    text.len()
}

/// Moves the sibling `text[start..]` into the slot of a lock key that has braces.
///
/// Usually the sibling inherits the lock's hash tag. If there is none, the braces make it
/// impossible to add one. The whole sibling is then hashed, so this appends a suitable number.
fn move_into_slot(text: &mut String, lock: usize, start: usize) {
    let lock = &text[..lock];
    if hash_tag(lock) == lock {
        let number = number_into(slot(lock), crc16(crc16(0, &text[start..]), SEPARATOR));
        text.push_str(SEPARATOR);
        text.push_str(&number.to_string());
    }
}

/// Returns the smallest number that, appended to a text with this checksum, makes it hash to
/// `slot`.
///
/// CRC-16 is linear, so a table lookup replaces a search: the checksum of `text + number` equals
/// the checksum of `text` padded with one zero byte per digit, XOR the checksum of `number`.
fn number_into(slot: u16, checksum: u16) -> u32 {
    static SMALLEST: [OnceLock<Vec<Option<u32>>>; 6] = [const { OnceLock::new() }; 6];
    let mut with_zeros = checksum;
    for (digits, numbers) in (1..).zip(&SMALLEST) {
        with_zeros = crc16(with_zeros, "\0");
        let numbers = numbers.get_or_init(|| smallest_numbers(digits));
        if let Some(number) = numbers[usize::from((slot ^ with_zeros) % SLOTS)] {
            return number;
        }
    }
    0 // unreachable: six digits cover every slot
}

/// Returns, for each slot, the smallest number with this many digits that hashes to it.
fn smallest_numbers(digits: u32) -> Vec<Option<u32>> {
    let mut numbers = vec![None; usize::from(SLOTS)];
    for tens in 10_u32.pow(digits - 1) / 10..10_u32.pow(digits) / 10 {
        let start = if tens == 0 { 0 } else { crc16(0, &tens.to_string()) };
        for (number, digit) in (tens * 10..).zip(DIGITS) {
            numbers[usize::from(crc16(start, digit) % SLOTS)].get_or_insert(number);
        }
    }
    numbers
}

fn has_braces(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'{' | b'}'))
}

/// Returns the part of a key that Redis Cluster hashes.
fn hash_tag(key: &str) -> &str {
    let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map(|(tag, _)| tag);
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// Returns a key's slot as defined by the Redis Cluster specification.
pub(crate) fn slot(key: &str) -> u16 {
    crc16(0, hash_tag(key)) % SLOTS
}

/// Computes CRC-16/XMODEM, continuing from `start`, the checksum of the preceding text.
fn crc16(start: u16, text: &str) -> u16 {
    text.bytes().fold(start, |crc, byte| {
        (0..8).fold(crc ^ u16::from(byte) << 8, |crc, _| {
            if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    const AWKWARD: [&str; 16] = [
        "a",
        "{a}",
        "{{a}}",
        "}",
        "{",
        "{}",
        "{}a",
        "}a{",
        "a{b}c",
        "a}b",
        "{a",
        "a}",
        "x{}{y}",
        "{a}{b}",
        "{1}",
        "ключ {ü}",
    ];

    fn keys(prefix: &str, key: &str) -> Keys {
        let owner = OwnerToken::from_bits([3; 16]);
        Keys::new(&Prefix::new(prefix).unwrap(), &LockKey::new(key).unwrap(), &owner)
    }

    fn value(prefix: &str, key: &str) -> String {
        Prefix::new(prefix).unwrap().value(&LockKey::new(key).unwrap())
    }

    /// Covers K1.
    #[test]
    fn siblings_share_the_slot_of_their_lock() {
        for prefix in ["", "app:", "{app}:", "}{"] {
            for key in AWKWARD {
                let keys = keys(prefix, key);
                let [lock, fence, tombstone, queue] = keys.for_grant();
                assert_eq!(slot(fence), slot(lock), "{lock:?} {fence:?}");
                assert_eq!(slot(tombstone), slot(lock), "{lock:?} {tombstone:?}");
                assert_eq!(slot(queue), slot(lock), "{lock:?} {queue:?}");
                for key in keys.for_holders().into_iter().chain([value(prefix, key)]) {
                    assert_eq!(slot(&key), slot(lock), "{lock:?} {key:?}");
                }
            }
        }
    }

    /// All client versions must pick the same number.
    ///
    /// Covers K1.
    #[test]
    fn sibling_suffix_is_the_smallest_that_fits() {
        let text = crc16(0, "}a{\u{1f}fence\u{1f}");
        let mut left: HashSet<_> = (0..SLOTS).collect();
        for number in 0.. {
            let slot = crc16(text, &number.to_string()) % SLOTS;
            if left.remove(&slot) {
                assert_eq!(number_into(slot, text), number);
            }
            if left.is_empty() {
                break;
            }
        }
    }

    /// Covers K1.
    #[test]
    fn six_digits_are_enough_for_every_slot() {
        assert!(smallest_numbers(6).iter().all(Option::is_some));
    }

    /// Covers K1.
    #[test]
    fn no_two_locks_share_a_key() {
        let mut seen = HashSet::new();
        for key in AWKWARD {
            let keys = keys("", key);
            let others = keys.for_holders().into_iter().chain([value("", key)]);
            for one in keys.for_grant().map(str::to_owned).into_iter().chain(others) {
                assert!(seen.insert(one.clone()), "{one:?} is used twice");
            }
        }
    }

    /// Covers K1.
    #[test]
    fn siblings_start_with_prefix_and_key() {
        for key in AWKWARD {
            let keys = keys("app:", key);
            let [lock, fence, tombstone, queue] = keys.for_grant();
            assert_eq!(lock, format!("app:{key}"));
            assert!(fence.starts_with(&format!("{lock}\u{1f}fence")), "{fence:?}");
            assert!(queue.starts_with(&format!("{lock}\u{1f}queue")), "{queue:?}");
            assert!(tombstone.starts_with(&format!("{lock}\u{1f}undone")), "{tombstone:?}");
            assert!(value("app:", key).starts_with(&format!("{lock}\u{1f}value")));
        }
    }

    #[test]
    fn slot_matches_the_cluster_specification() {
        assert_eq!(slot("123456789"), 0x31c3, "the reference value of the specification");
        assert_eq!(slot("{user1000}.following"), slot("{user1000}.followers"));
    }

    #[test]
    fn the_lock_key_is_prefix_and_key_byte_for_byte() {
        assert_eq!(keys("redlock:", "Ünïcode {x}").lock(), "redlock:Ünïcode {x}");
        assert!(Prefix::new("a\nb").unwrap_err().is_misconfigured());
        assert!(Prefix::new(&"p".repeat(257)).unwrap_err().to_string().contains("257 bytes"));
    }
}
