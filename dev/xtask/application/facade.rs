//! Tests for the application of `cargo xtask test new-application`.
//!
//! It depends on none of our crates but `leasehold`, so a macro that named another one would fail
//! to compile here.

use std::sync::Arc;

use leasehold::backend::async_trait;
use leasehold::memory::{self, MemoryProvider};
use leasehold::register::{Found, Register, Write};
use leasehold::testkit::{
    ClientSubject, FactorySubject, MockLockProvider, Pace, Subject, client_conformance,
    conformance, factory_conformance, register_conformance,
};
use leasehold::{Lease, LockProvider, Result, ValueSnapshot, forward};

#[derive(Debug)]
struct Wrapper(Arc<dyn LockProvider>);

impl LockProvider for Wrapper {
    forward!(|this| this.0 => LockProvider);
}

#[derive(Debug)]
struct Unfinished;

#[async_trait]
impl Register for Unfinished {
    type Version = u64;

    async fn read(&self, _: &str) -> Result<Found<u64>> {
        unimplemented!()
    }

    async fn swap(&self, _: &str, _: Option<&u64>, _: Write<'_>) -> Result<bool> {
        unimplemented!()
    }
}

/// The suites that only need to compile. Other tests run their cases.
mod compiled {
    use super::*;

    register_conformance!(register, || async { Unfinished });

    conformance!(locks, Pace::Paused, || async { Subject::new(MemoryProvider::new()) });

    client_conformance!(
        clients,
        ClientSubject::new(async || MemoryProvider::new(), async |store| Ok(store.clone()))
    );
}

factory_conformance!(urls, || async { FactorySubject::new(memory::factory(), "memory://shared") });

#[tokio::test]
async fn fenced_values_can_be_named() -> Result<()> {
    let locks = leasehold::LockClient::new(Wrapper(Arc::new(MemoryProvider::new())));
    let read = async |lease: Lease| lease.value().await;
    let _: ValueSnapshot = locks.lock("checkpoint").run(read).await??;
    Ok(())
}

#[test]
fn mocks_are_available() {
    MockLockProvider::new().checkpoint();
}

#[tokio::test]
async fn the_pool_of_the_newest_sqlx_is_accepted() {
    let pool = sqlx::PgPool::connect_lazy_with(sqlx::postgres::PgConnectOptions::new());
    let _ = leasehold::sqlx09::SqlxConfig::new(pool);
}
