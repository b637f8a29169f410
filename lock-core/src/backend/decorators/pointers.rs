//! Forwarding implementations for providers and locks in an `Arc` or `Box`.

use std::sync::Arc;

use async_trait::async_trait;

use crate::backend::{Attempt, Lock, LockProvider, Release, Renewal};
use crate::error::Result;
use crate::value::Ttl;

macro_rules! for_pointers {
    ($($pointer:ident),*) => {$(
        #[deny(clippy::missing_trait_methods)]
        impl<P: LockProvider + ?Sized> LockProvider for $pointer<P> {
            forward!(|this| **this => LockProvider);
        }

        #[async_trait]
        #[deny(clippy::missing_trait_methods)]
        impl<L: Lock + ?Sized> Lock for $pointer<L> {
            async fn try_acquire(&self) -> Result<Attempt> {
                (**self).try_acquire().await
            }

            async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
                (**self).renew(ttl).await
            }

            async fn release(&self) -> Result<Release> {
                (**self).release().await
            }

            fn has_met_rival(&self) -> bool {
                (**self).has_met_rival()
            }

            forward!(|this| **this => Hints, Queue, HandOver, FencingFloor);
        }
    )*};
}

for_pointers!(Arc, Box);
