//! Who gets a key next, and how they find out (M3, N1).

pub(crate) mod handover;
pub(crate) mod hints;
pub(crate) mod queue;
pub(crate) mod queue_modes;
pub(crate) mod turns;
