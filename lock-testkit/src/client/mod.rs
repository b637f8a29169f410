//! The client suite: a store under load, under the recipes, and shared by crashing processes.

mod cases;
mod faults;
mod load;
#[cfg(all(unix, feature = "processes"))]
mod processes;
#[cfg(feature = "recipes")]
mod recipes;
mod renewals;
mod runner;
mod runtimes;
mod slow_link;
mod store;
mod subject;
mod tickets;

pub use runner::{check, run};
pub use subject::ClientSubject;

/// Generates a `#[test]` for every case of the client suite, in a module of the given name.
///
/// While [`conformance!`](crate::conformance) checks a backend request by request, this suite uses
/// it the way applications do, through a [`LockClient`](lock_core::LockClient):
///
/// | cases | feature | what they do |
/// |---|---|---|
/// | client | | bursts of jobs, hundreds of renewed locks, closed connections, blocked runtimes |
/// | faults | | silent connections, distant readers, a blocked key, a frozen store |
/// | recipes | `recipes` | the jobs, elections, lock sets and idempotency keys of `lock-recipes` |
/// | processes | `processes` (Unix) | processes contend for a key while being killed and stopped |
/// | recipes in processes | both | the same for leaders and scheduled jobs |
///
/// The last argument is a [`ClientSubject`](crate::ClientSubject). An optional
/// [`Pace`](crate::Pace) before it selects virtual time for a store inside the test process.
///
/// * **A case is skipped if it lacks a feature, a hook or a capability**, and the summary says
///   which. [`pin_skips`](crate::ClientSubject::pin_skips) turns any new skip into a failure.
/// * **No case is rerun.** If a lease is lost after the test process was measurably stalled for
///   long enough to explain it, the case is skipped as slow. Otherwise it fails. Timeouts during
///   the burst count as slow only if the store was just as slow for an idle client.
/// * The longest cases spend about 15 seconds mostly waiting, so run them in parallel
///   (`-- --test-threads=16`). Set `LOCK_TESTKIT_SCALE` to a whole number to multiply the number of
///   jobs, locks, rounds and seconds.
/// * The process cases re-execute the test binary with `--exact` and their own test name, so they
///   need the standard test harness. The child processes end with the test.
///
/// # Examples
///
/// ```
/// use lock_testkit::{ClientSubject, client_conformance};
/// # use lock_memory::{MemoryProvider, factory};
/// # struct Server;
/// # impl Server {
/// #     async fn start() -> Self { Self }
/// #     async fn close_connections(&self) {}
/// #     fn url(&self) -> String { String::new() }
/// # }
/// # struct MyProvider;
/// # impl MyProvider {
/// #     async fn connect(_: &str) -> lock_core::Result<MemoryProvider> { unimplemented!() }
/// # }
///
/// client_conformance!(
///     clients,
///     ClientSubject::new(Server::start, async |server| MyProvider::connect(&server.url()).await)
///         .cut_with(async |server| server.close_connections().await)
///         .url_with(factory(), |server| server.url())
/// );
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! client_conformance {
    ($name:ident, $subject:expr $(,)?) => {
        $crate::client_conformance!($name, $crate::Pace::Real, $subject);
    };
    ($name:ident, $pace:expr, $subject:expr $(,)?) => {
        mod $name {
            #[allow(unused_imports, reason = "the subject may need them")]
            use super::*;

            fn __run(case: &'static str) {
                $crate::client::run(module_path!(), $pace, case, $subject);
            }

            $crate::__client_cases! { [$crate::__tests] [__run] }
        }
    };
}
