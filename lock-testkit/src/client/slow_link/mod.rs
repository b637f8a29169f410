//! The slow-link suite: a slow store costs time, but never a lock (guarantee G6).

mod cases;

use super::cases::Body;

/// Generates a `#[test]` for every case of the slow-link suite, in a module of the given name.
///
/// Each case puts a TCP relay between a client and the store, acquires a renewed lock, and then
/// makes the link worse: delays in either direction, spikes, a narrow link under a burst, a distant
/// holder among impatient waiters, cancelled calls, and connections that go silent. The lock must
/// survive. The clients use their default timeouts, and so should the provider.
///
/// The subject needs [`relayed_with`](crate::ClientSubject::relayed_with). The cases choose their
/// TTLs from [`renewal_round_trips`](crate::ClientSubject::renewal_round_trips), and spend up to a
/// minute waiting, so run them in parallel. Like those of
/// [`client_conformance!`](crate::client_conformance), they are skipped as slow if the test process
/// was stalled for long enough to explain a loss.
///
/// # Examples
///
/// ```
/// use lock_testkit::{ClientSubject, slow_link_conformance};
/// # use std::net::SocketAddr;
/// # struct Server { address: SocketAddr }
/// # impl Server {
/// #     async fn start() -> Self { unimplemented!() }
/// # }
/// # struct MyProvider;
/// # impl MyProvider {
/// #     async fn connect(_: SocketAddr) -> lock_core::Result<lock_memory::MemoryProvider> { unimplemented!() }
/// # }
///
/// slow_link_conformance!(
///     slow_links,
///     ClientSubject::new(Server::start, async |server| MyProvider::connect(server.address).await)
///         .relayed_with(
///             |server| vec![server.address],
///             async |_, relays| MyProvider::connect(relays[0]).await,
///         )
///         .renewal_round_trips(2)
/// );
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! slow_link_conformance {
    ($name:ident, $subject:expr $(,)?) => {
        mod $name {
            #[allow(unused_imports, reason = "the subject may need them")]
            use super::*;

            fn __run(case: &'static str) {
                $crate::client::run(module_path!(), $crate::Pace::Real, case, $subject);
            }

            $crate::__slow_link_cases! { [$crate::__tests] [__run] }
        }
    };
}

/// Passes every case to a macro, in the same form as `__client_cases!`.
///
/// Exported because `slow_link_conformance!` expands to it in the backend's crate. `xtask` also
/// generates its `cases.txt` from it, to divide the families among the test tiers.
#[doc(hidden)]
#[macro_export]
macro_rules! __slow_link_cases {
    ([$($callback:tt)*] $($arguments:tt)*) => {
        $($callback)*! { $($arguments)*
            link basics {
                responses_slower_than_the_request_timeout_cost_no_lock,
                a_renewed_lock_survives_silent_connections,
                impatient_waiters_cannot_depose_a_distant_holder,
            }
            link variations {
                responses_slower_than_a_node_timeout_cost_no_lock,
                slow_requests_cost_no_lock,
                latency_spikes_cost_no_lock,
                staggered_locks_survive_a_slow_link,
                cancellations_on_a_slow_link_cost_no_lock,
                other_attempts_on_a_slow_link_cost_no_lock,
                a_burst_on_a_narrow_link_costs_no_lock,
            }
        }
    };
}

macro_rules! table {
    ($($kind:ident $family:ident { $($case:ident,)* })*) => {
        &[$($((stringify!($case), |store| store.block_on(cases::$case(store))),)*)*]
    };
}

pub(super) const ALL: &[(&str, Body)] = __slow_link_cases!([table]);
