//! Compiles the examples in the README and the manual as doctests.

#![cfg(doctest)]

#[doc = include_str!("../README.md")]
mod readme {}

#[doc = include_str!("configuration.md")]
mod configuration {}

#[doc = include_str!("credentials.md")]
mod credentials {}

#[doc = include_str!("elections.md")]
mod elections {}

#[doc = include_str!("fencing.md")]
mod fencing {}

#[doc = include_str!("idempotency.md")]
mod idempotency {}

#[doc = include_str!("jobs.md")]
mod jobs {}

#[doc = include_str!("lockctl-jobs.md")]
mod lockctl_jobs {}

#[doc = include_str!("locking.md")]
mod locking {}

#[doc = include_str!("migrating.md")]
mod migrating {}

#[doc = include_str!("operations.md")]
mod operations {}

#[doc = include_str!("slow-links.md")]
mod slow_links {}

#[doc = include_str!("stores/dynamodb.md")]
mod dynamodb {}

#[doc = include_str!("stores/etcd.md")]
mod etcd {}

#[doc = include_str!("stores/kubernetes.md")]
mod kubernetes {}

#[doc = include_str!("stores/object-stores.md")]
mod object_stores {}

#[doc = include_str!("stores/mysql.md")]
mod mysql {}

#[doc = include_str!("stores/postgres.md")]
mod postgres {}

#[doc = include_str!("stores/quorum.md")]
mod quorum {}

#[doc = include_str!("stores/redis.md")]
mod redis {}

#[doc = include_str!("stores/sqlite.md")]
mod sqlite {}

#[doc = include_str!("testing.md")]
mod testing {}

#[doc = include_str!("writing-a-backend.md")]
mod writing_a_backend {}
