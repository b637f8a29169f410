//! The macro that forwards optional traits from a wrapper to the provider or lock inside it.

/// Forwards the optional traits of a wrapped [`LockProvider`](crate::LockProvider) or
/// [`Lock`](crate::Lock).
///
/// A wrapper that does not forward an accessor such as `as_inspect` silently hides that trait. In
/// each form below, `|this| …` says how to get from `&self` to the wrapped value.
///
/// | where | form | generates |
/// |---|---|---|
/// | in `impl LockProvider` | `\|this\| this.0 => LockProvider` | every method, including those added in later versions |
/// | in `impl LockProvider` or `impl Lock` | `\|this\| this.0 => List, Examine` | accessors that return the wrapped value's implementations |
/// | in `impl LockProvider` or `impl Lock` | `\|this\| this.0 => intercept Inspect` | accessors that return the wrapper's own implementations, if the wrapped value has those traits |
/// | at module level | `impl Inspect, List for Lazy: \|this\| this.connect().await?, else error()` | implementations that obtain the wrapped value on each call, and return the error if it lacks the trait |
///
/// The last form does not support [`RenewBatch`](crate::backend::RenewBatch), whose `group` method
/// cannot wait, or [`Batch`](crate::backend::Batch), which extends it.
///
/// # Examples
///
/// A store crate that hides its implementation behind a newtype:
///
/// ```
/// use lock_core::{LockProvider, forward};
/// use lock_memory::MemoryProvider;
///
/// #[derive(Debug)]
/// pub struct MyProvider(MemoryProvider);
///
/// impl LockProvider for MyProvider {
///     forward!(|this| this.0 => LockProvider);
/// }
///
/// assert!(MyProvider(MemoryProvider::new()).as_inspect().is_some());
/// ```
///
/// A wrapper that logs revocations:
///
/// ```
/// use lock_core::backend::{Claim, ProviderInfo, Release, Revoke, async_trait};
/// use lock_core::{Error, ErrorKind, FencingToken, Lock, LockKey, LockProvider, Result, forward};
/// use std::sync::Arc;
///
/// #[derive(Debug)]
/// struct Audited(Arc<dyn LockProvider>);
///
/// #[deny(clippy::missing_trait_methods)]
/// impl LockProvider for Audited {
///     fn info(&self) -> &ProviderInfo {
///         self.0.info()
///     }
///
///     fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
///         self.0.lock(claim)
///     }
///
///     forward!(|this| this.0 => Inspect, List, Values, Examine, RenewBatch, Batch);
///     forward!(|this| this.0 => intercept Revoke);
/// }
///
/// #[async_trait]
/// impl Revoke for Audited {
///     async fn revoke(&self, key: &LockKey, fencing: FencingToken) -> Result<Release> {
///         println!("revoking {key}");
///         let unsupported = || Error::new(ErrorKind::Unsupported, "the store cannot revoke");
///         self.0.as_revoke().ok_or_else(unsupported)?.revoke(key, fencing).await
///     }
/// }
/// ```
#[macro_export]
macro_rules! forward {
    (|$this:ident| $inner:expr => LockProvider) => {
        fn info(&self) -> &$crate::backend::ProviderInfo {
            let $this = self;
            $inner.info()
        }

        fn lock(&self, claim: $crate::backend::Claim) -> ::std::sync::Arc<dyn $crate::Lock> {
            let $this = self;
            $inner.lock(claim)
        }

        $crate::forward!(|$this| $inner => Inspect, List, Revoke, Values, Examine);
        $crate::forward!(|$this| $inner => RenewBatch, Batch);
    };
    (|$this:ident| $inner:expr => intercept $($trait:ident),+ $(,)?) => {
        $($crate::__optional_trait!($trait, intercept |$this| $inner);)+
    };
    (|$this:ident| $inner:expr => $($trait:ident),+ $(,)?) => {
        $($crate::__optional_trait!($trait, pass |$this| $inner);)+
    };
    (impl $($trait:ident),+ for $type:ty: |$this:ident| $inner:expr, else $missing:expr $(,)?) => {
        $($crate::__optional_trait!($trait, implement $type: |$this| $inner, $missing);)+
    };
}

/// Looks up an optional trait's accessor and methods, and expands one form of [`forward!`] for it.
#[doc(hidden)]
#[macro_export]
macro_rules! __optional_trait {
    (Inspect, $($form:tt)*) => {
        $crate::__optional_trait!(@Inspect as_inspect {
            inspect(key: &$crate::LockKey) -> $crate::Occupancy;
        } $($form)*);
    };
    (List, $($form:tt)*) => {
        $crate::__optional_trait!(@List as_list {
            list(prefix: &str, page: ::std::option::Option<&str>) -> $crate::backend::Page;
        } $($form)*);
    };
    (Revoke, $($form:tt)*) => {
        $crate::__optional_trait!(@Revoke as_revoke {
            revoke(key: &$crate::LockKey, token: $crate::FencingToken) -> $crate::backend::Release;
        } $($form)*);
    };
    (Values, $($form:tt)*) => {
        $crate::__optional_trait!(@Values as_values {
            read_value(key: &$crate::LockKey) -> $crate::ValueSnapshot;
            swap_value(
                key: &$crate::LockKey,
                expected: ::std::option::Option<$crate::ValueVersion>,
                new: &$crate::FencedValue,
                ttl: $crate::backend::Ttl
            ) -> $crate::backend::ValueWrite;
        } $($form)*);
    };
    (Examine, $($form:tt)*) => {
        $crate::__optional_trait!(@Examine as_examine {
            examine() -> ::std::vec::Vec<$crate::backend::Finding>;
        } $($form)*);
    };
    (RenewBatch, $($form:tt)*) => {
        $crate::__optional_trait!(@RenewBatch as_renew_batch {} $($form)*);
    };
    (Batch, $($form:tt)*) => {
        $crate::__optional_trait!(@Batch as_batch {} $($form)*);
    };
    (Hints, $($form:tt)*) => {
        $crate::__optional_trait!(@Hints as_hints {
            subscribe() -> $crate::backend::Subscription;
            try_acquire_or_listen() -> $crate::backend::Attempt;
        } $($form)*);
    };
    (Queue, $($form:tt)*) => {
        $crate::__optional_trait!(@Queue as_queue {
            try_acquire_or_enqueue() -> $crate::backend::Attempt;
        } $($form)*);
    };
    (HandOver, $($form:tt)*) => {
        $crate::__optional_trait!(@HandOver as_hand_over {
            hand_over(next: &$crate::backend::Claim) -> $crate::backend::Transfer;
        } $($form)*);
    };
    (FencingFloor, $($form:tt)*) => {
        $crate::__optional_trait!(@FencingFloor as_fencing_floor {
            try_acquire_above(floor: $crate::FencingToken) -> $crate::backend::Attempt;
            raise(to: $crate::FencingToken) -> ::std::option::Option<$crate::FencingToken>;
        } $($form)*);
    };

    (@$trait:ident $accessor:ident $methods:tt pass |$this:ident| $inner:expr) => {
        fn $accessor(&self) -> ::std::option::Option<&dyn $crate::backend::$trait> {
            let $this = self;
            $inner.$accessor()
        }
    };
    (@$trait:ident $accessor:ident $methods:tt intercept |$this:ident| $inner:expr) => {
        fn $accessor(&self) -> ::std::option::Option<&dyn $crate::backend::$trait> {
            let $this = self;
            $inner.$accessor().map(|_| self as _)
        }
    };
    (
        @$trait:ident $accessor:ident {
            $($method:ident($($argument:ident: $argument_type:ty),*) -> $output:ty;)+
        } implement $type:ty: |$this:ident| $inner:expr, $missing:expr
    ) => {
        #[$crate::backend::async_trait]
        impl $crate::backend::$trait for $type {$(
            async fn $method(&self, $($argument: $argument_type),*) -> $crate::Result<$output> {
                let $this = self;
                $inner.$accessor().ok_or_else(|| $missing)?.$method($($argument),*).await
            }
        )+}
    };
}
