//! The priority and the timeout of a renewal, and the TTLs that a store cannot keep up with.

use std::time::Duration;

use crate::clock::Moment;
use crate::holding::hold::Hold;
use crate::limiter::{Budget, Demand, Priority};

/// The minimum timeout for a renewal.
pub(super) const MIN_RENEWAL_TIMEOUT: Duration = Duration::from_millis(1);

/// Describes a lock's renewal to the request limiter. A caller's request is never a retry.
pub(crate) fn demand(hold: &Hold, since: Option<Moment>) -> Demand<'_> {
    let is_retry = since.is_none() && hold.state().renewal().at_risk().is_some();
    let demand = Demand::new(Priority::Renewal(hold.stop_at()), hold.bound.key());
    Demand { is_retry, since, ttl: Some(hold.ttl()), ..demand }
}

/// Limits the budget of a renewal that is sent now, so that there is time to retry it.
///
/// No retry can extend the maximum hold time, so a renewal may use all that is left of that.
pub(super) fn budget(hold: &Hold, budget: Budget) -> Budget {
    let now = hold.now();
    let state = hold.state();
    let half = state.validity.stop_at(hold.bound.engine.margins).since(now) / 2;
    let left = half.min(state.hold_until().since(now));
    let chosen = state.renewal().settings.timeout.unwrap_or(Duration::MAX);
    budget.at_most(chosen).at_most(left.max(MIN_RENEWAL_TIMEOUT))
}

/// Returns whether the store limits the writes of a key so much that renewals fall behind.
pub(super) fn has_too_short_ttl(hold: &Hold) -> bool {
    let shortest = hold.bound.engine.shortest_renewable_ttl;
    !shortest.is_zero() && hold.ttl().as_duration() < shortest
}

pub(super) fn describe_short_ttl(hold: &Hold) -> String {
    let engine = &hold.bound.engine;
    format!(
        "a TTL below {:?} is too short to renew, because the store allows only one write every \
         {:?} to a key",
        engine.shortest_renewable_ttl,
        engine.provider.info().write_interval()
    )
}
