//! Our futures leave room for a program's own within the default recursion limit.
//!
//! The compiler follows a future's type through everything that it awaits. The limit is reached
//! soonest if callers come first in the file, because nothing about their callees is cached yet.

use lock_core::{LockClient, Result};
use lock_memory::MemoryProvider;
use lock_recipes::{Job, LockSet, Occurrence};

#[tokio::test(start_paused = true)]
async fn twelve_functions_fit_between_a_job_and_a_lock_set() {
    let locks = LockClient::new(MemoryProvider::new());
    assert!(tokio::spawn(run_job(locks)).await.unwrap().unwrap());
}

/// Returns whether the innermost work has run.
async fn run_job(locks: LockClient) -> Result<bool> {
    let job = Job::builder(&locks, "job").build()?;
    let _ = job.run(Occurrence::named("1"), |_| f1(&locks)).await?;
    Ok(locks.inspect("reached").await?.holder().is_some())
}

macro_rules! chain {
    ($($caller:ident => $callee:ident,)*) => {$(
        async fn $caller(locks: &LockClient) -> Result<()> {
            $callee(locks).await
        }
    )*};
}

chain!(
    f1 => f2, f2 => f3, f3 => f4, f4 => f5, f5 => f6, f6 => f7, f7 => f8, f8 => f9, f9 => f10,
    f10 => f11, f11 => f12, f12 => run_set,
);

async fn run_set(locks: &LockClient) -> Result<()> {
    let guard = LockSet::new(locks, ["a"]).run(|_| locks.lock("reached").acquire()).await??;
    guard.forget();
    Ok(())
}
