//! PostgreSQL: primaries, standbys and PgBouncer.

mod pooler;
mod server;

pub use pooler::Pooler;
pub use server::Server;
