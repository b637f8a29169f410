//! How often a follower polls a record that it cannot watch.

use std::time::Duration;

use tokio::time::Instant;

use crate::record::Record;
use crate::record::wait_queue::CROWD;

/// The pause between polls for the head of a slow queue. It is multiplied by the position.
const POLL: Duration = Duration::from_millis(5);

/// The shortest pause. Tokio's timer rounds it up to the next millisecond.
const MIN_POLL: Duration = Duration::from_micros(100);

/// The pause between polls on a key that has not changed hands for two seconds.
pub(crate) const MAX_POLL: Duration = Duration::from_millis(250);

/// The longest pause behind a [`CROWD`], which still leaves time to confirm a grant.
const MAX_POLL_IN_CROWD: Duration = Duration::from_millis(500);

/// The longest pause outside a full queue, where there is no grant to miss.
const MAX_POLL_OUTSIDE: Duration = Duration::from_secs(2);

/// How quickly a key changes hands.
pub(crate) struct Pace {
    /// The fencing token and the number of holders at the last read.
    holders: Option<(u64, usize)>,
    /// Since when the key has had those holders.
    held_since: Instant,
    /// How many places were ahead of this process's first waiter at the last read.
    ahead: u32,
    /// The owner of the last place at that read, if this process had none.
    behind: Option<String>,
    /// How long the latest turns have taken, once that is known.
    pub(crate) turn: Option<Duration>,
}

impl Pace {
    pub(crate) fn new(turn: Option<Duration>) -> Self {
        Self { holders: None, held_since: Instant::now(), ahead: 0, behind: None, turn }
    }

    /// Learns from a read. `position` is the best of this process's places in the queue.
    pub(crate) fn observe(&mut self, record: &Record, position: Option<usize>) {
        let places = record.queue.places();
        let count = |places| u32::try_from(places).unwrap_or(u32::MAX);
        let turns = match (&self.behind, position) {
            (Some(last), _) => {
                let left = places.iter().position(|one| one.owner == *last).map_or(0, |at| at + 1);
                self.ahead.saturating_sub(count(left))
            }
            (None, Some(position)) => self.ahead.saturating_sub(count(position)),
            // The waiter's own turn has begun too.
            (None, None) => self.ahead.saturating_add(1),
        };

        // A token is the time of its grant in microseconds, so this also measures a turn that began
        // before the first read.
        if let Some((before, _)) = self.holders.filter(|(before, _)| *before < record.fencing) {
            let took = Duration::from_micros(record.fencing - before) / turns.max(1);
            // One long hold among short ones must not put the waiters to sleep.
            self.turn = Some(took.min(2 * self.turn.unwrap_or_default().max(POLL)));
        }

        let holders = Some((record.fencing, record.holders.len()));
        if self.holders != holders {
            self.holders = holders;
            self.held_since = Instant::now();
        }

        // A waiter without a place is behind all that have one.
        self.ahead = count(position.unwrap_or(places.len()));
        self.behind = places.last().filter(|_| position.is_none()).map(|last| last.owner.clone());
    }

    pub(crate) fn held_for(&self) -> Duration {
        self.held_since.elapsed()
    }

    /// Returns the pause before the next poll. The longer the key has had its holders, the less
    /// likely they are to release it in the next moment.
    pub(crate) fn pause(&self) -> Duration {
        POLL.saturating_mul(self.ahead.saturating_add(1)).max(self.held_for() / 8).min(MAX_POLL)
    }

    /// Like [`pause`](Self::pause), but adapted to the pace of the queue.
    ///
    /// If that is quick, the head polls eight times per turn, and the others when half of the turns
    /// ahead of them should be over. If it is slow, those at the back hold off, since the polls of
    /// a crowd would slow it down further.
    pub(crate) fn adaptive_pause(&self) -> Duration {
        let Some(turn) = self.turn else { return self.pause() };
        let longest = (turn / 2).saturating_mul(self.ahead).saturating_add(turn / 8);
        let longest = longest.max(self.held_for() / 8).max(MIN_POLL);

        let limit = match self.behind {
            _ if (self.ahead as usize) < CROWD => MAX_POLL,
            None => MAX_POLL_IN_CROWD,
            Some(_) => MAX_POLL_OUTSIDE,
        };
        let shortest = (turn / 4).saturating_mul(self.ahead.saturating_sub(1)).min(limit);
        self.pause().min(longest).max(shortest)
    }
}
