//! Random schedules must give the same results as `lock-memory`.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use lock_core::backend::{Claim, Limit, Mode, Ttl};
use lock_core::clock::TokioClock;
use lock_core::{FencingToken, Lock, LockKey, LockProvider};
use lock_memory::MemoryProvider;

use crate::support::Memory;

const OWNERS: usize = 4;
const STEPS: usize = 60;

fn random_ttl(rng: &mut Rng) -> Ttl {
    Ttl::new(Duration::from_millis(rng.u64(1..=40))).unwrap()
}

fn random_mode(rng: &mut Rng) -> Mode {
    match rng.u8(0..4) {
        0 | 1 => Mode::Exclusive,
        2 => Mode::Shared,
        _ => Mode::Permit { of: Limit::new(rng.u32(1..=3)).unwrap() },
    }
}

/// Performs a random operation on a lock, and returns the result as text.
async fn step(rng: &mut Rng, lock: &dyn Lock) -> String {
    let floors = lock.as_fencing_floor().unwrap();
    match rng.u8(0..10) {
        0..=3 => format!("acquire: {:?}", lock.try_acquire().await.unwrap()),
        4 => {
            let floor = FencingToken::new(rng.u64(1..2_000_000)).unwrap();
            format!("acquire above {floor}: {:?}", floors.try_acquire_above(floor).await.unwrap())
        }
        5 | 6 => format!("renew: {:?}", lock.renew(random_ttl(rng)).await.unwrap()),
        7 => {
            let to = FencingToken::new(rng.u64(1..2_000_000)).unwrap();
            format!("raise to {to}: {:?}", floors.raise(to).await.unwrap())
        }
        _ => format!("release: {:?}", lock.release().await.unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn random_schedules_match_the_reference_store() {
    let key = LockKey::new("k").unwrap();
    for seed in 0..1_000 {
        let mut rng = Rng::with_seed(seed);
        let clock = TokioClock::new();
        let reference = MemoryProvider::builder().clock(clock).build();
        let register = Memory::new(&clock, Duration::ZERO).provider();
        let claims: Vec<_> = (0..OWNERS)
            .map(|_| {
                let claim = Claim::mint("k", random_ttl(&mut rng).as_duration()).unwrap();
                claim.with_mode(random_mode(&mut rng))
            })
            .collect();
        let mut history = Vec::new();
        for _ in 0..STEPS {
            let owner = rng.usize(0..OWNERS);
            // Sometimes the same owner uses another mode.
            let mode = if rng.u8(0..8) == 0 { random_mode(&mut rng) } else { claims[owner].mode() };
            let claim = claims[owner].clone().with_mode(mode);
            let of =
                |provider: &dyn LockProvider| -> Arc<dyn Lock> { provider.lock(claim.clone()) };
            let mut same = rng.clone();
            let expected = step(&mut rng, &*of(&reference)).await;
            let actual = step(&mut same, &*of(&register)).await;
            history.push(format!("{owner} as {mode}: {expected}"));
            assert_eq!(actual, expected, "seed {seed}, after {history:#?}");
            let found = register.as_inspect().unwrap().inspect(&key).await.unwrap();
            let found = found.with_waiting(0); // the register has no queue
            let expected = reference.as_inspect().unwrap().inspect(&key).await.unwrap();
            assert_eq!(
                format!("{found:?}"),
                format!("{expected:?}"),
                "seed {seed}, after {history:#?}"
            );
            if rng.bool() {
                tokio::time::advance(Duration::from_millis(rng.u64(0..30))).await;
            }
        }
    }
}
