//! Retry strategies, which set the delays between an acquisition's attempts.

mod backoff;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use backoff::Backoff;

/// A source of delays between the attempts of an acquisition.
///
/// A strategy produces an iterator of durations, so an array of durations is a valid strategy, and
/// you can test one with `collect()`. Each acquisition gets its own iterator, which lets any number
/// of tasks share one strategy. When the iterator is exhausted, the acquisition fails with
/// [`ErrorKind::Contended`](crate::ErrorKind::Contended).
///
/// Each delay is an upper bound, because a release hint or the expiry of the holder's lease wakes
/// the waiter sooner (guarantee W2). The acquisition's deadline applies regardless of the strategy
/// (guarantee W1).
///
/// # Examples
///
/// ```
/// # use lock_core as leasehold;
/// use leasehold::{Backoff, RetryStrategy};
/// use std::time::Duration;
///
/// let ms = Duration::from_millis;
/// let doubling = Backoff::exponential(ms(10), ms(50)).max_retries(4);
/// assert_eq!(doubling.delays().collect::<Vec<_>>(), [ms(10), ms(20), ms(40), ms(50)]);
/// assert_eq!([ms(5), ms(50)].delays().count(), 2); // an array is a strategy
/// ```
pub trait RetryStrategy: fmt::Debug + Send + Sync + 'static {
    /// Starts a new sequence of delays. The acquisition fails when the sequence is exhausted.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// // A custom strategy whose delays are a prime number of milliseconds.
    /// #[derive(Debug)]
    /// struct Primes;
    ///
    /// impl RetryStrategy for Primes {
    ///     fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
    ///         Box::new([2, 3, 5, 7, 11].into_iter().map(Duration::from_millis))
    ///     }
    /// }
    /// assert_eq!(Primes.delays().count(), 5);
    /// ```
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send>;

    /// Stops this strategy after `retries` delays.
    ///
    /// This does not limit the number of attempts. A waiter tries again early if it hears of a
    /// release, or if the holder's lease is due to expire, and that does not use up a delay.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::{Backoff, RetryStrategy};
    /// # use std::time::Duration;
    ///
    /// let counting = Backoff::from_fn(|| (1..).map(Duration::from_secs));
    /// assert_eq!(counting.max_retries(3).delays().last(), Some(Duration::from_secs(3)));
    /// ```
    #[must_use = "a strategy does nothing until an acquisition uses it"]
    fn max_retries(self, retries: u32) -> impl RetryStrategy
    where
        Self: Sized,
    {
        Limited { strategy: self, limits: Limits { retries: Some(retries), total: None } }
    }

    /// Stops this strategy before the sum of its delays would exceed `total`.
    ///
    /// To bound how long a caller waits, use
    /// [`Acquire::wait_at_most`](crate::Acquire::wait_at_most) instead. It also counts the time
    /// spent on requests, and makes a final attempt at the deadline.
    ///
    /// # Examples
    ///
    /// ```
    /// # use lock_core as leasehold;
    /// use leasehold::RetryStrategy;
    /// # use std::time::Duration;
    ///
    /// let ms = Duration::from_millis;
    /// assert_eq!([ms(100), ms(200), ms(400)].within(ms(350)).delays().count(), 2);
    /// assert_eq!(vec![ms(10); 9].within(ms(55)).max_retries(7).delays().count(), 5);
    /// ```
    #[must_use = "a strategy does nothing until an acquisition uses it"]
    fn within(self, total: Duration) -> impl RetryStrategy
    where
        Self: Sized,
    {
        Limited { strategy: self, limits: Limits { retries: None, total: Some(total) } }
    }
}

/// Wraps any strategy with limits.
#[derive(Debug)]
struct Limited<S> {
    strategy: S,
    limits: Limits,
}

impl<S: RetryStrategy> RetryStrategy for Limited<S> {
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        self.limits.apply(self.strategy.delays())
    }
}

/// Limits that cut a sequence of delays short.
#[derive(Clone, Debug, Default, PartialEq)]
struct Limits {
    retries: Option<u32>,
    total: Option<Duration>,
}

impl Limits {
    fn apply(
        &self,
        delays: impl Iterator<Item = Duration> + Send + 'static,
    ) -> Box<dyn Iterator<Item = Duration> + Send> {
        let retries = self.retries.and_then(|retries| usize::try_from(retries).ok());
        let total = self.total.unwrap_or(Duration::MAX);
        let mut spent = Duration::ZERO;
        let in_time = delays.take(retries.unwrap_or(usize::MAX)).take_while(move |delay| {
            spent = spent.saturating_add(*delay);
            spent <= total
        });
        Box::new(in_time)
    }
}

impl<S: RetryStrategy + ?Sized> RetryStrategy for Arc<S> {
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        (**self).delays()
    }
}

impl<S: RetryStrategy + ?Sized> RetryStrategy for Box<S> {
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        (**self).delays()
    }
}

impl RetryStrategy for Vec<Duration> {
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        Box::new(self.clone().into_iter())
    }
}

impl<const N: usize> RetryStrategy for [Duration; N] {
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        Box::new((*self).into_iter())
    }
}

struct FromFn<F>(F);

impl<F> fmt::Debug for FromFn<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backoff::from_fn(..)")
    }
}

impl<F, I> RetryStrategy for FromFn<F>
where
    F: Fn() -> I + Send + Sync + 'static,
    I: IntoIterator<Item = Duration>,
    I::IntoIter: Send + 'static,
{
    fn delays(&self) -> Box<dyn Iterator<Item = Duration> + Send> {
        Box::new((self.0)().into_iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn first(strategy: &impl RetryStrategy, n: usize) -> Vec<Duration> {
        strategy.delays().take(n).collect()
    }

    #[test]
    fn every_shape_yields_its_delays() {
        assert_eq!(first(&Backoff::none(), 3), []);
        assert_eq!(first(&Backoff::fixed(ms(7)), 3), [ms(7); 3]);
        assert_eq!(first(&Backoff::linear(ms(2), ms(5)), 4), [ms(2), ms(4), ms(5), ms(5)]);
        let tripling = Backoff::exponential(ms(1), ms(20)).factor(3.0);
        assert_eq!(first(&tripling, 5), [ms(1), ms(3), ms(9), ms(20), ms(20)]);
        assert_eq!(first(&vec![ms(1), ms(2)], 9), [ms(1), ms(2)]);
    }

    #[test]
    fn limits_end_the_sequence() {
        assert_eq!(Backoff::fixed(ms(1)).max_retries(3).delays().count(), 3);
        assert_eq!(Backoff::fixed(ms(100)).within(ms(350)).delays().count(), 3);
        assert_eq!(Backoff::fixed(ms(100)).within(ms(300)).delays().count(), 3);
        assert_eq!(Backoff::fixed(ms(100)).max_retries(0).delays().count(), 0);
        let counting = || Backoff::from_fn(|| (1..).map(Duration::from_millis));
        assert_eq!(first(&counting().max_retries(3), 9), [ms(1), ms(2), ms(3)]);
        assert_eq!(first(&counting().within(ms(10)), 9), [ms(1), ms(2), ms(3), ms(4)]);
        assert_eq!(first(&counting().within(ms(10)).max_retries(2), 9), [ms(1), ms(2)]);
        assert_eq!(first(&Arc::new(vec![ms(1); 9]).max_retries(1), 9), [ms(1)]);
    }

    /// Covers B-L26.
    #[test]
    fn one_strategy_gives_each_of_64_tasks_its_full_budget() {
        let shared: Arc<dyn RetryStrategy> =
            Arc::new(Backoff::exponential(ms(1), ms(8)).max_retries(5));
        let threads: Vec<_> = (0..64)
            .map(|_| {
                let own = Arc::clone(&shared);
                std::thread::spawn(move || own.delays().collect::<Vec<_>>())
            })
            .collect();
        for thread in threads {
            assert_eq!(thread.join().unwrap(), [ms(1), ms(2), ms(4), ms(8), ms(8)]);
        }
    }

    #[test]
    fn a_seed_makes_jitter_repeatable() {
        let seeded = |seed| Backoff::decorrelated(ms(10), ms(1000)).seed(seed);
        assert_eq!(first(&seeded(1), 50), first(&seeded(1), 50));
        assert_ne!(first(&seeded(1), 50), first(&seeded(2), 50));
    }

    proptest! {
        /// Covers B-L27.
        #[test]
        fn exponential_delays_never_fall_and_keep_their_cap(
            min in any::<u64>(), max in any::<u64>(), factor in any::<f64>(),
        ) {
            let min = Duration::from_nanos(min);
            let max = Duration::from_nanos(max);
            let delays = first(&Backoff::exponential(min, max).factor(factor), 200);
            prop_assert!(delays.is_sorted());
            prop_assert!(delays.iter().all(|delay| *delay <= max));
        }

        /// Also checks that no delay exceeds the configured maximum.
        ///
        /// Covers B-L28.
        #[test]
        fn no_settings_make_a_strategy_panic(
            a in prop_oneof![Just(Duration::ZERO), Just(Duration::MAX), any::<Duration>()],
            b in prop_oneof![Just(Duration::ZERO), Just(Duration::MAX), any::<Duration>()],
            seed in any::<u64>(),
        ) {
            for shape in [
                Backoff::fixed(a),
                Backoff::linear(a, b),
                Backoff::exponential(a, b).factor(f64::INFINITY),
                Backoff::exponential(a, b),
                Backoff::decorrelated(a, b),
            ] {
                for strategy in [shape.clone(), shape.clone().full_jitter()] {
                    let top = a.max(b);
                    prop_assert!(strategy.clone().seed(seed).delays().take(300).all(|d| d <= top));
                    prop_assert!(strategy.within(a).delays().take(300).count() <= 300);
                }
            }
        }
    }

    /// Covers B-L27.
    #[test]
    fn a_million_attempts_do_not_overflow() {
        let endless = Backoff::exponential(ms(1), ms(1000));
        assert_eq!(endless.delays().nth(1_000_000), Some(ms(1000)));
    }
}
