//! What the cases share: expectations, waits and test data.

pub(super) mod check;
mod contention;
mod expect;
pub(super) mod payloads;
pub(super) mod read_pages;
mod until;

pub(super) use contention::contend;
pub(super) use expect::{
    enqueue, expect_held, expect_hint, expect_holder, expect_lost, expect_not_handed,
    expect_not_held, expect_not_raised, expect_refused, expect_same, expect_seat, expect_served,
    expect_undone, grant, grant_above, hand_over, held_key, listen, raise, release, renew,
    renew_for, renew_with, served, try_renew,
};
pub(super) use until::{elapsed, succeed};

pub(super) use crate::base::concurrent::{each, poll_and_drop, together};
