//! A benchmark of the overhead that locks add to a register.

use lock_core::LockProvider;
use lock_core::backend::{Claim, ProviderInfo};
use lock_register::{Register, RegisterProvider, Write};

use super::{RETENTION, fresh_name, write};

/// Benchmarks a client's acquire-and-release cycle against the same four requests sent directly to
/// the register, and prints the medians and their ratio.
///
/// Call it from an ignored test in a release build.
#[allow(clippy::print_stdout, reason = "prints the benchmark results")]
pub async fn compare_cycles<R: Register>(register: R) {
    const ROUNDS: usize = 100;
    const CYCLES: usize = 100;

    let register = std::sync::Arc::new(register);
    let provider = RegisterProvider::new(register.clone(), ProviderInfo::new("register"));
    let locks = lock_core::LockClient::new(provider.clone());
    let name = fresh_name(24);

    // Capture the two records that the client alternates between.
    let mut records = Vec::new();
    let guard = locks.lock(&*name).acquire().await.unwrap();
    records.push(register.read(&name).await.unwrap().record.unwrap().1);
    guard.release().await.unwrap();
    records.push(register.read(&name).await.unwrap().record.unwrap().1);

    let other = fresh_name(24);
    assert!(write(&*register, &other, None, "").await.unwrap());

    let mut raw = Vec::new();
    let mut backend = Vec::new();
    let mut client = Vec::new();
    for _ in 0..ROUNDS {
        for _ in 0..CYCLES {
            let began = std::time::Instant::now();
            for record in &records {
                let (version, _) = register.read(&other).await.unwrap().record.unwrap();
                let new = Write::new(record, fastrand::u64(..), RETENTION);
                assert!(register.swap(&other, Some(&version), new).await.unwrap());
            }
            raw.push(began.elapsed());
        }

        for _ in 0..CYCLES {
            let began = std::time::Instant::now();
            let lock = provider.lock(Claim::mint(&*name, RETENTION).unwrap());
            let _ = lock.try_acquire().await.unwrap();
            let _ = lock.release().await.unwrap();
            backend.push(began.elapsed());
        }

        for _ in 0..CYCLES {
            let began = std::time::Instant::now();
            locks.lock(&*name).acquire().await.unwrap().release().await.unwrap();
            client.push(began.elapsed());
        }
    }

    let [raw, backend, client] = [raw, backend, client].map(|mut times| {
        times.sort_unstable();
        times[times.len() / 2]
    });
    let ratio = client.as_secs_f64() / raw.as_secs_f64();
    println!(
        "p50 of a cycle: {raw:.1?} raw, {backend:.1?} backend only, {client:.1?} with a client, \
         {ratio:.2} times"
    );
}
