//! Small helpers that this workspace's crates share. They are not public API, and can change in any
//! release.

mod background;
mod deadline;
pub(crate) mod log;
mod reports;
mod task;

pub use crate::error::{
    Topic, has_too_many_readers, incomplete_batch, is_partial, renewed_only_for, too_many_readers,
};
pub use crate::mutex::lock as locked;
pub use crate::text::{DurationError, listed, parse_duration, read_file, read_text, tidy};
pub use background::{background, is_in_background, spawn_may_block};
pub(crate) use deadline::within;
pub use deadline::{batch_time_left, has_time_for};
pub use percent_encoding::percent_decode_str;
pub use reports::{is_unprintable, unless_unreadable, warn, without_settings};
pub use task::{spawn, spawn_on};
