//! What a store implements and declares.

pub(crate) mod coalesce;
pub(crate) mod foreign;
pub(crate) mod http_clock;
pub(crate) mod limits;
pub(crate) mod name;
pub(crate) mod records;
pub(crate) mod register;
pub(crate) mod repeats;
pub(crate) mod sweep;
pub(crate) mod throttle;
pub(crate) mod time;
pub(crate) mod watch;
