//! How long new connections wait for a failover.

use std::time::{Duration, Instant};

/// How far a failover has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// A sentinel has announced it, and has yet to publish `+elected-leader`.
    Announced,
    /// The promotion is imminent, or its outcome is not known yet.
    Promoting,
}

impl Stage {
    fn longest_pause(self) -> Duration {
        match self {
            // This stage takes 100 ms, or up to 30 seconds if the sentinel is in TILT mode.
            Self::Announced => Duration::from_secs(1),
            // If the chosen replica has failed, the sentinel gives up only after minutes, while the
            // old master goes on working.
            Self::Promoting => Duration::from_secs(3),
        }
    }
}

/// The wait for one failover.
#[derive(Clone, Copy)]
pub(super) struct Pause {
    stage: Stage,
    since: Instant,
}

impl Pause {
    pub(super) fn new(stage: Stage, now: Instant) -> Self {
        Self { stage, since: now }
    }

    /// Notes that the failover has reached `stage`. A later stage continues the pause, or begins
    /// another if it has ended.
    pub(super) fn advance(self, stage: Stage, now: Instant) -> Self {
        if stage > self.stage && self.remaining(now).is_zero() {
            return Self::new(stage, now);
        }
        Self { stage: stage.max(self.stage), ..self }
    }

    pub(super) fn remaining(&self, now: Instant) -> Duration {
        (self.since + self.stage.longest_pause()).saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::{Announced, Promoting};
    use super::*;

    /// Takes and returns milliseconds.
    fn remaining(sightings: &[(Stage, u64)]) -> Vec<u128> {
        let start = Instant::now();
        let mut pause = Pause::new(Announced, start);
        let left = |&(stage, at)| {
            let now = start + Duration::from_millis(at);
            pause = pause.advance(stage, now);
            pause.remaining(now).as_millis()
        };
        sightings.iter().map(left).collect()
    }

    #[test]
    fn election_does_not_lengthen_a_pause() {
        let sightings = [(Promoting, 900), (Announced, 1000), (Promoting, 2000), (Promoting, 3000)];
        assert_eq!(remaining(&sightings), [2100, 2000, 1000, 0]);
    }

    #[test]
    fn late_election_gets_its_own_pause() {
        let sightings = [(Announced, 1000), (Promoting, 2900), (Promoting, 5900)];
        assert_eq!(remaining(&sightings), [0, 3000, 0]);
    }
}
