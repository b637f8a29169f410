//! The conformance suite for provider factories.

pub mod cases;
mod fake;
mod malformed;
mod panics;
mod probe;
mod rotation;
mod runner;
mod subject;
mod table;
mod text;

pub use rotation::Rotation;
pub use runner::{check, run};
pub use subject::FactorySubject;

/// Generates a module with one `#[test]` for each case of the factory suite.
///
/// The closure returns a fresh [`FactorySubject`](crate::FactorySubject) for each case. A case that
/// needs a missing hook is skipped: its test passes, and the suite's summary names the hook.
///
/// # Examples
///
/// ```
/// use lock_testkit::{FactorySubject, factory_conformance};
///
/// factory_conformance!(memory, || async {
///     FactorySubject::new(lock_memory::factory(), "memory://shared").option("prefix", "app:")
/// });
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! factory_conformance {
    ($name:ident, $subject:expr) => {
        mod $name {
            #[allow(unused_imports, reason = "the closure may need them")]
            use super::*;

            fn __run(case: &'static str) {
                let case = $crate::factory::cases::named(case);
                $crate::factory::run(module_path!(), case, || ($subject)());
            }

            $crate::__factory_cases! { [$crate::__tests] [__run] }
        }
    };
}

/// The single list of factory cases, used by everything that runs the whole suite.
#[doc(hidden)]
#[macro_export]
macro_rules! __factory_cases {
    ([$($callback:tt)*] $($arguments:tt)*) => {
        $($callback)*! { $($arguments)*
            factory {
                the_working_url_connects_and_a_lock_is_granted_and_released,
                e1_connecting_twice_makes_providers_that_share_their_locks,
                bl36_every_scheme_is_in_lower_case,
                w3_bl36_an_unknown_option_is_refused_and_named,
                w3_bl36_an_option_without_a_name_is_refused,
                w3_an_option_that_is_given_twice_is_refused_and_named,
                w3_a_malformed_url_is_refused,
                w3_an_unusual_url_is_refused_or_works,
                w3_an_unusual_value_of_an_option_is_refused_or_works,
                w3_a_port_where_nobody_listens_is_unavailable,
                w3_a_server_that_never_answers_is_unavailable,
                w3_a_server_that_closes_every_connection_is_unavailable,
                w3_a_server_that_answers_garbage_is_an_error,
                w3_bl19_a_wrong_password_is_denied,
                w3_several_hosts_work_or_are_refused_with_a_reason,
                no_error_shows_a_secret,
                no_provider_lock_or_registry_shows_a_secret,
                g5_a_dropped_connect_leaves_nothing_that_panics,
                g5_a_dropped_connect_closes_its_connections,
                common_url_options_work_or_are_rejected,
                common_tls_options_work_or_are_rejected,
                callback_replaces_the_credentials_in_the_url,
                password_rotation_loses_no_lock_and_fails_no_request,
            }
        }
    };
}
