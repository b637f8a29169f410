//! Holding a lock: deadlines, renewal, release and loss.

mod batch;
mod detach;
mod hold;
mod interval;
mod keep_alive;
mod overdue;
mod release;
mod renewal;
mod renewal_queue;
mod renewing;
mod state;
mod tasks;
mod validity;
mod watchdog;

pub(crate) use hold::Hold;
pub(crate) use keep_alive::keep_alive;
pub(crate) use renewal_queue::RenewalQueues;
pub(crate) use state::HoldSettings;
pub(crate) use tasks::HoldingTask;
