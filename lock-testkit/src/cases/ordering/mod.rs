//! Who gets a key next, and how they find out (M3, N1).

pub mod handover;
pub mod hints;
pub mod queue;
pub mod queue_modes;
pub mod turns;
