//! The keys of a run, and which of them belong together.

pub(crate) fn key_name(key: u32) -> String {
    format!("k{key}")
}

/// A set of keys. A recipe's lock, markers and values count as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys(u128);

impl Keys {
    pub(crate) const ALL: Self = Self(u128::MAX);

    /// Returns the set for a key, or for the name of its record in a register.
    pub(crate) fn of(key: &str) -> Self {
        let key = key.trim_end_matches(lock_register::VALUE_SUFFIX);
        let last_digit = || key.chars().last().and_then(|one| one.to_digit(10)).unwrap_or(0);
        // A semaphore's gate belongs to it.
        let number = || key[1..].split(|one: char| !one.is_ascii_digit()).next();
        let bit = match key.as_bytes()[0] {
            b'k' => number().unwrap().parse::<u32>().unwrap().min(99),
            b'o' => 100 + last_digit(),
            b'a' => 110 + last_digit(),
            b'l' => 120,
            b'j' => 121,
            b's' => 122,
            _ => 123,
        };
        Self(1 << bit)
    }

    pub(crate) fn of_all<K: AsRef<str>>(keys: impl IntoIterator<Item = K>) -> Self {
        Self(keys.into_iter().fold(0, |all, key| all | Self::of(key.as_ref()).0))
    }

    pub(crate) fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}
