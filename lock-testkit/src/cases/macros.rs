//! `conformance!` and the macro that generates a test for each case.

/// Generates a module with one `#[test]` for each conformance case.
///
/// The closure returns a fresh [`Subject`](crate::Subject) for each case. The default pace is
/// [`Pace::Real`](crate::Pace::Real).
///
/// # Examples
///
/// ```
/// use lock_memory::MemoryProvider;
/// use lock_testkit::{Pace, Subject, conformance};
///
/// conformance!(memory, Pace::Paused, || async { Subject::new(MemoryProvider::new()) });
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! conformance {
    ($name:ident, $subject:expr) => {
        $crate::conformance!($name, $crate::Pace::Real, $subject);
    };
    ($name:ident, $pace:expr, $subject:expr) => {
        mod $name {
            #[allow(unused_imports, reason = "the closure may need them")]
            use super::*;

            fn __run(case: &'static str) {
                $crate::run(module_path!(), $pace, $crate::cases::named(case), || ($subject)());
            }

            $crate::__cases! { [$crate::__tests] [__run] }
        }
    };
}

/// Generates a test for each case of a suite. All of them call one function with their name, so
/// that the subject and the runner are compiled once rather than in each of hundreds of tests.
#[doc(hidden)]
#[macro_export]
macro_rules! __tests {
    ([$run:ident] $($($group:ident)+ { $($case:ident,)* })*) => {
        $($(
            #[test]
            fn $case() {
                $run(stringify!($case));
            }
        )*)*
    };
}
