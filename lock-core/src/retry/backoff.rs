//! The built-in retry strategies.

use std::time::Duration;

use super::{FromFn, Limits, RetryStrategy};
use crate::jitter;

/// The built-in retry strategies, with optional jitter and limits.
///
/// | strategy | delays |
/// |---|---|
/// | [`none`](Backoff::none) | no retries |
/// | [`fixed`](Backoff::fixed) | `d, d, d, …` |
/// | [`linear`](Backoff::linear) | `d, 2d, 3d, …` up to `max` |
/// | [`exponential`](Backoff::exponential) | `min, min·f, min·f², …` up to `max` |
/// | [`decorrelated`](Backoff::decorrelated) | random between `min` and 3 × the previous delay, up to `max` |
///
/// | provider | default |
/// |---|---|
/// | without [hints](crate::Capability::Hints) | [`Backoff::default`], which is `exponential(10ms, 250ms).full_jitter()` |
/// | with hints | [`Backoff::beside_hints`], which is `exponential(50ms, 2s).full_jitter()` |
///
/// The store's [poll interval](crate::backend::ProviderInfo::with_poll_interval) is added to each
/// delay. That is 5 s on Kubernetes, and up to 5 s on DynamoDB and object stores.
///
/// Any duration is valid, including zero and `Duration::MAX`, and the arithmetic never overflows.
///
/// Full and decorrelated jitter follow *Exponential Backoff And Jitter* (M. Brooker, AWS
/// Architecture Blog, 2015).
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::{Backoff, RetryStrategy};
/// use std::time::Duration;
///
/// let ms = Duration::from_millis;
/// let gentle = Backoff::exponential(ms(20), ms(2_000)).factor(3.0).full_jitter().seed(7);
/// assert!(gentle.delays().take(100).all(|delay| delay <= ms(2_000)));
/// assert_eq!(Backoff::fixed(ms(100)).within(ms(250)).delays().count(), 2);
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a strategy does nothing until an acquisition uses it"]
pub struct Backoff {
    shape: Shape,
    full_jitter: bool,
    limits: Limits,
    seed: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
enum Shape {
    None,
    Linear { first: Duration, step: Duration, max: Duration },
    Exponential { min: Duration, max: Duration, factor: f64 },
    Decorrelated { min: Duration, max: Duration },
}

impl Backoff {
    /// Creates a strategy from a function that returns an iterator of delays.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// use std::time::Duration;
    ///
    /// let counting = Backoff::from_fn(|| (1..=3).map(Duration::from_secs));
    /// assert_eq!(counting.delays().last(), Some(Duration::from_secs(3)));
    /// ```
    pub fn from_fn<F, I>(delays: F) -> impl RetryStrategy
    where
        F: Fn() -> I + Send + Sync + 'static,
        I: IntoIterator<Item = Duration>,
        I::IntoIter: Send + 'static,
    {
        FromFn(delays)
    }

    fn new(shape: Shape) -> Self {
        Self { shape, full_jitter: false, limits: Limits::default(), seed: None }
    }

    /// Never retries.
    pub fn none() -> Self {
        Self::new(Shape::None)
    }

    /// Creates the default strategy for providers that send release hints.
    ///
    /// The delays can be long because polling only has to cover for missed hints.
    pub fn beside_hints() -> Self {
        Self::exponential(Duration::from_millis(50), Duration::from_secs(2)).full_jitter()
    }

    /// Waits the same interval before every retry.
    pub fn fixed(interval: Duration) -> Self {
        Self::new(Shape::Linear { first: interval, step: Duration::ZERO, max: interval })
    }

    /// Waits `step` longer before each retry, up to `max`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// assert!(Backoff::linear(ms(10), ms(25)).delays().take(3).eq([ms(10), ms(20), ms(25)]));
    /// ```
    pub fn linear(step: Duration, max: Duration) -> Self {
        Self::new(Shape::Linear { first: step.min(max), step, max })
    }

    /// Doubles the delay before each retry, from `min` up to `max`.
    ///
    /// Use [`factor`](Backoff::factor) for a different growth rate.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// assert!(Backoff::exponential(ms(10), ms(35)).delays().take(3).eq([ms(10), ms(20), ms(35)]));
    /// ```
    pub fn exponential(min: Duration, max: Duration) -> Self {
        Self::new(Shape::Exponential { min: min.min(max), max, factor: 2.0 })
    }

    /// Waits a random time between `min` and three times the previous delay, up to `max`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// let delays: Vec<_> = Backoff::decorrelated(ms(10), ms(500)).delays().take(50).collect();
    /// assert!(delays.iter().all(|delay| (ms(10)..=ms(500)).contains(delay)));
    /// ```
    pub fn decorrelated(min: Duration, max: Duration) -> Self {
        Self::new(Shape::Decorrelated { min: min.min(max), max })
    }

    /// Sets the multiplier of an exponential backoff.
    ///
    /// Values below 1, and NaN, are treated as 1. The other strategies ignore this setting.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// let tripling = Backoff::exponential(ms(1), ms(20)).factor(3.0);
    /// assert!(tripling.delays().take(4).eq([ms(1), ms(3), ms(9), ms(20)]));
    /// ```
    pub fn factor(mut self, by: f64) -> Self {
        if let Shape::Exponential { factor, .. } = &mut self.shape {
            *factor = if by >= 1.0 { by } else { 1.0 };
        }
        self
    }

    /// Replaces every delay with a random one between zero and that delay.
    pub fn full_jitter(mut self) -> Self {
        self.full_jitter = true;
        self
    }

    /// Stops after `retries` delays.
    ///
    /// This does not limit the number of attempts. See [`RetryStrategy::max_retries`].
    pub fn max_retries(mut self, retries: u32) -> Self {
        self.limits.retries = Some(retries);
        self
    }

    /// Stops before the sum of the delays would exceed `total`.
    ///
    /// To bound how long a caller waits, use
    /// [`Acquire::wait_at_most`](crate::Acquire::wait_at_most) instead. It also counts the time
    /// spent on requests, and makes a final attempt at the deadline.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// assert_eq!(Backoff::fixed(ms(100)).within(ms(350)).delays().count(), 3);
    /// ```
    pub fn within(mut self, total: Duration) -> Self {
        self.limits.total = Some(total);
        self
    }

    /// Seeds the jitter to make it reproducible.
    ///
    /// Every acquisition then gets the same delays, so use this only in tests. A test on the memory
    /// store repeats without it (guarantee D1).
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self::exponential(Duration::from_millis(10), Duration::from_millis(250)).full_jitter()
    }
}

impl RetryStrategy for Backoff {
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        let rng = jitter::for_backoff(self.seed);
        let Self { shape, full_jitter, .. } = self.clone();
        self.limits.apply(Delays { shape, full_jitter, rng, last: None })
    }
}

struct Delays {
    shape: Shape,
    full_jitter: bool,
    rng: jitter::Rng,
    /// The previous delay, before jitter.
    last: Option<Duration>,
}

impl Iterator for Delays {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let shaped = match self.shape {
            Shape::None => return None,
            Shape::Linear { first, step, max } => {
                self.last.map_or(first, |last| last.saturating_add(step).min(max))
            }
            Shape::Exponential { min, max, factor } => {
                // Guard against rounding, so that delays never decrease.
                self.last.map_or(min, |last| times(last, factor).max(last).min(max))
            }
            Shape::Decorrelated { min, max } => {
                let top = self.last.unwrap_or(min).saturating_mul(3).min(max).max(min);
                min.saturating_add(times(top - min, self.rng.f64())).min(top)
            }
        };
        self.last = Some(shaped);
        let spread = self.full_jitter.then(|| times(shaped, self.rng.f64()).min(shaped));
        Some(spread.unwrap_or(shaped))
    }
}

/// Multiplies with saturation, since `Duration::mul_f64` panics on overflow.
fn times(duration: Duration, factor: f64) -> Duration {
    Duration::try_from_secs_f64(duration.as_secs_f64() * factor).unwrap_or(Duration::MAX)
}
