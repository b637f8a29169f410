//! Records lock holds and detects overlaps and out-of-order fencing tokens.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use lock_core::backend::Mode;
use lock_core::clock::Moment;
use lock_core::{FencingToken, LockKey};

/// A record of who held which key when, for checking mutual exclusion and fencing token order.
///
/// # Examples
///
/// ```
/// use lock_core::clock::Moment;
/// use lock_core::{FencingToken, LockKey};
/// use lock_testkit::History;
/// use std::time::Duration;
///
/// let history = History::new();
/// let key = LockKey::new("k").unwrap();
/// let at = |s| Moment::from_start(Duration::from_secs(s));
/// history.held(&key, at(1), at(3), FencingToken::new(7));
/// history.held(&key, at(3), at(4), FencingToken::new(8));
/// history.check().unwrap();
/// history.held(&key, at(2), at(5), FencingToken::new(9));
/// assert!(history.check().unwrap_err().contains("overlap"));
/// ```
#[derive(Debug, Default)]
pub struct History {
    holds: Mutex<Vec<Hold>>,
}

#[derive(Clone, Debug)]
struct Hold {
    key: LockKey,
    mode: Mode,
    from: Moment,
    until: Moment,
    fencing: Option<FencingToken>,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records one exclusive hold of a key.
    ///
    /// `from` is when the grant arrived. `until` is a time just before the release was sent, or the
    /// lease's deadline.
    pub fn held(&self, key: &LockKey, from: Moment, until: Moment, fencing: Option<FencingToken>) {
        self.held_as(Mode::Exclusive, key, from, until, fencing);
    }

    /// Records one hold of a key in any mode.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_core::LockKey;
    /// use lock_core::backend::Mode;
    /// use lock_core::clock::Moment;
    /// use lock_testkit::History;
    /// use std::time::Duration;
    ///
    /// let history = History::new();
    /// let key = LockKey::new("k").unwrap();
    /// let at = |s| Moment::from_start(Duration::from_secs(s));
    /// history.held_as(Mode::Shared, &key, at(1), at(3), None);
    /// history.held_as(Mode::Shared, &key, at(2), at(4), None); // two readers
    /// history.check().unwrap();
    /// history.held(&key, at(3), at(5), None); // a writer while a reader holds the key
    /// assert!(history.check().unwrap_err().contains("overlap"));
    /// ```
    pub fn held_as(
        &self,
        mode: Mode,
        key: &LockKey,
        from: Moment,
        until: Moment,
        fencing: Option<FencingToken>,
    ) {
        let hold = Hold { key: key.clone(), mode, from, until, fencing };
        self.holds.lock().unwrap_or_else(PoisonError::into_inner).push(hold);
    }

    /// Returns the number of recorded holds.
    pub fn len(&self) -> usize {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns whether no hold was recorded.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Checks mutual exclusion and fencing.
    ///
    /// * Holds of a key may overlap only if their [`Mode`]s are compatible (guarantees E1, M1, P1).
    /// * If two holds have incompatible modes, the later one has the greater fencing token
    ///   (guarantee F1).
    ///
    /// # Errors
    ///
    /// Returns a description of the first conflicting holds.
    pub fn check(&self) -> Result<(), String> {
        let mut holds = self.holds.lock().unwrap_or_else(PoisonError::into_inner).clone();
        holds.sort_by(|a, b| (&a.key, a.from, a.until).cmp(&(&b.key, b.from, b.until)));
        holds.chunk_by(|a, b| a.key == b.key).try_for_each(check_key)
    }
}

/// Checks the holds of one key, which must be sorted by start time.
fn check_key(holds: &[Hold]) -> Result<(), String> {
    let mut live: Vec<&Hold> = Vec::new();
    // The hold with the largest token, for each kind of mode.
    let mut largest: HashMap<_, &Hold> = HashMap::new();
    for hold in holds {
        live.retain(|earlier| hold.from < earlier.until);
        if !hold.mode.fits(live.iter().map(|earlier| earlier.mode)) {
            return Err(format!(
                "{hold:?} overlaps with {live:?}, but their modes are incompatible"
            ));
        }
        live.push(hold);

        // The token must exceed those of all earlier holds that exclude this one.
        let ahead = largest.values().find(|earlier| {
            hold.fencing.is_some()
                && earlier.fencing >= hold.fencing
                && !hold.mode.fits([earlier.mode])
        });
        if let Some(earlier) = ahead {
            return Err(format!(
                "fencing tokens should increase, but {earlier:?} was followed by {hold:?}"
            ));
        }

        let before = largest.entry(std::mem::discriminant(&hold.mode)).or_insert(hold);
        if before.fencing < hold.fencing {
            *before = hold;
        }
    }
    Ok(())
}
