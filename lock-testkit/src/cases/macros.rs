//! `conformance!` and the helper macros that generate a test for each case.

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

            /// A function, so that the closure is compiled once rather than in each of hundreds of
            /// tests.
            fn __fresh_subject() -> ::std::pin::Pin<
                ::std::boxed::Box<dyn ::std::future::Future<Output = $crate::Subject>>,
            > {
                ::std::boxed::Box::pin(($subject)())
            }

            $crate::__cases! { __tests [$pace] [__fresh_subject] }
        }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __tests {
    ([$pace:expr] [$subject:expr] $($family:ident { $($case:ident,)* })*) => {
        $($(
            #[test]
            fn $case() {
                $crate::run(
                    module_path!(), $pace, $crate::cases::named(stringify!($case)), $subject,
                );
            }
        )*)*
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __case {
    ($family:ident $case:ident) => {
        $crate::cases::case(stringify!($case), |subject| {
            ::std::boxed::Box::pin($crate::cases::$family::$case(subject))
        })
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __list {
    ($($family:ident { $($case:ident,)* })*) => {
        vec![$($($crate::__case!($family $case),)*)*]
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __names {
    ($($family:ident { $($case:ident,)* })*) => {
        &[$($((stringify!($family), stringify!($case)),)*)*]
    };
}
