//! A quorum's nodes, and the state shared by all of its locks.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, SystemTime};

use lock_core::__private::{has_too_many_readers, locked, too_many_readers};
use lock_core::backend::{Claim, Effect, ProviderInfo};
use lock_core::clock::{Clock, Moment, SystemClock};
use lock_core::{Capabilities, Capability, Error, ErrorKind, FencingToken, Result};
use tokio::sync::Semaphore;

use crate::campaign::{Campaign, Participation};
use crate::nodes::locks::Locks;
use crate::nodes::node::Node;
use crate::nodes::strays::Strays;

/// How far ahead of the nodes' clocks to propose a token.
///
/// A node accepts a proposal that is ahead of its clock, and otherwise uses its own time. Requests
/// reach the nodes at different times, so without this lead the tokens would always differ and need
/// a second round trip.
const LEAD_MICROS: i64 = 5_000;

/// Caps in-flight requests. The node timeout is short, so a node could be considered down merely
/// because a burst of requests had queued up.
const MAX_REQUESTS: usize = 32;

/// The longest pause before a failed release is first retried. The grant may be blocking other
/// owners, so a generous node timeout must not prolong it.
const MAX_FIRST_RELEASE_PAUSE: Duration = Duration::from_millis(200);

/// A quorum's nodes, and the state shared by all of its locks.
pub(crate) struct Members {
    pub(crate) info: ProviderInfo,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) nodes: Box<[Node]>,
    pub(crate) node_timeout: Duration,
    /// Whether every node has fencing tokens and can raise them.
    fences: bool,
    /// Whether every node supports `Inspect`.
    inspects: bool,
    /// Whether every node can list its keys.
    lists: bool,
    /// Whether every node can revoke a grant by its fencing token.
    revokes: bool,
    /// An estimate of how far the nodes' tokens are ahead of our clock, in µs, corrected by their
    /// responses. A wrong estimate costs a second round trip but does not affect safety.
    lead: AtomicI64,
    /// Claims that some nodes may still hold, but that no task is cleaning up.
    orphans: Mutex<Vec<Orphan>>,
    /// Limits the repairs that follow batches of renewals.
    pub(crate) repairs: Semaphore,
    pub(crate) strays: Strays,
    pub(crate) locks: Locks,
}

/// A claim that no task is cleaning up. It can be released only once `user` has been dropped,
/// because its lock could acquire with it again until then.
pub(crate) struct Orphan {
    pub(crate) claim: Claim,
    pub(crate) user: Weak<()>,
}

/// Checks the number of a quorum's nodes.
///
/// # Errors
///
/// Fails if there are none, or too many.
pub fn check_node_count(count: usize) -> Result<()> {
    match count {
        1..=255 => Ok(()),
        _ => Err(Error::misconfigured(format!("a quorum needs 1 to 255 nodes, got {count}"))),
    }
}

/// Checks that the number of nodes is valid, and that no store would vote twice.
fn check_nodes(nodes: &[Node]) -> Result<()> {
    let reject = |why: String| Err(Error::new(ErrorKind::Misconfigured, why));
    check_node_count(nodes.len())?;

    for (number, node) in nodes.iter().enumerate() {
        let info = node.provider.info();
        let same = |other: &Node| other.provider.info().shares_store_with(info);
        if let Some(other) = nodes[..number].iter().position(same) {
            return reject(format!(
                "nodes {} and {} of the quorum use the same store; give each node its own",
                other + 1,
                number + 1
            ));
        }
    }
    Ok(())
}

/// Adds limits and timings to `info` that suit every node.
fn with_strictest_limits(mut info: ProviderInfo, nodes: &[Node]) -> Result<ProviderInfo> {
    let infos = || nodes.iter().map(|node| node.provider.info());

    if let Some(max) = infos().filter_map(ProviderInfo::max_requests).min() {
        info = info.with_max_requests(max.min(MAX_REQUESTS));
    }
    if let Some(interval) = infos().map(ProviderInfo::poll_interval).max() {
        info = info.with_poll_interval(interval);
    }
    if let Some(step) = infos().map(ProviderInfo::ttl_granularity).max() {
        info = info.with_ttl_granularity(step);
    }
    if let Some(delay) = infos().map(ProviderInfo::expiry_delay).max() {
        info = info.with_expiry_delay(delay);
    }
    if let Some(timeout) = infos().filter_map(ProviderInfo::request_timeout).max() {
        info = info.with_request_timeout(timeout);
    }

    if let Some(max) = infos().map(ProviderInfo::max_key_len).min() {
        info = info.with_max_key_len(max);
    }
    if let Some(max) = infos().filter_map(ProviderInfo::max_holders).min() {
        info = info.with_max_holders(max);
    }

    let shortest = infos().map(|info| *info.ttls().start()).max();
    let longest = infos().map(|info| *info.ttls().end()).min();
    if let (Some(shortest), Some(longest)) = (shortest, longest) {
        if shortest > longest {
            let message = "no TTL is supported by every node; use nodes whose TTL ranges overlap";
            return Err(Error::new(ErrorKind::Misconfigured, message));
        }
        info = info.with_ttls(shortest..=longest);
    }
    Ok(info)
}

impl Members {
    pub(crate) fn new(nodes: Box<[Node]>, node_timeout: Duration) -> Result<Self> {
        check_nodes(&nodes)?;

        // The quorum has a capability only if every node has it.
        let infos = || nodes.iter().map(|node| node.provider.info());
        let capabilities = || nodes.iter().map(|node| Capabilities::of(&*node.provider));
        let everywhere = |one| capabilities().all(|capabilities| capabilities.has(one));
        let fences = everywhere(Capability::Fencing) && everywhere(Capability::FencingFloor);
        let inspects = everywhere(Capability::Inspect);
        let lists = inspects && everywhere(Capability::List);
        let revokes = fences && inspects && everywhere(Capability::Revoke);

        let mut info = ProviderInfo::new("quorum")
            .with_fencing(fences)
            .with_metadata(everywhere(Capability::Metadata))
            .with_shared_locks(everywhere(Capability::SharedLocks))
            .with_process_local(infos().any(ProviderInfo::is_process_local))
            .with_resending(infos().any(ProviderInfo::may_resend));
        info = infos().fold(info, ProviderInfo::with_stores_of);
        info = with_strictest_limits(info, &nodes)?;

        let node_clock = infos().find_map(|info| info.clock().cloned());
        if let Some(clock) = &node_clock {
            info = info.with_clock(Arc::clone(clock));
        }
        let clock = node_clock.unwrap_or_else(|| Arc::new(SystemClock));

        // Start by assuming that the nodes' clocks match ours.
        let ours = clock.wall_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let ours = i64::try_from(ours.as_micros()).unwrap_or_default();
        let lead = ours.saturating_sub(micros(clock.now()));
        let lead = AtomicI64::new(lead);

        Ok(Self {
            info,
            clock,
            nodes,
            node_timeout,
            fences,
            inspects,
            lists,
            revokes,
            lead,
            orphans: Mutex::default(),
            repairs: Semaphore::new(MAX_REQUESTS / 4),
            strays: Strays::default(),
            locks: Locks::default(),
        })
    }

    fn orphans(&self) -> MutexGuard<'_, Vec<Orphan>> {
        locked(&self.orphans)
    }

    pub(crate) fn add_orphan(&self, claim: Orphan) {
        self.orphans().push(claim);
    }

    /// Removes and returns the orphans whose lock has been dropped.
    pub(crate) fn take_orphans(&self) -> Vec<Claim> {
        let mut orphans = self.orphans();
        let gone = orphans.extract_if(.., |one| one.user.strong_count() == 0);
        gone.map(|one| one.claim).collect()
    }

    /// Removes this user's claim from the orphans, because it is acquiring again.
    pub(crate) fn remove_orphan(&self, user: &Arc<()>) {
        self.orphans().retain(|one| !std::ptr::eq(one.user.as_ptr(), Arc::as_ptr(user)));
    }

    /// Returns how long to wait before retrying a failed release. Later pauses double.
    pub(crate) fn first_release_pause(&self) -> Duration {
        self.node_timeout.min(MAX_FIRST_RELEASE_PAUSE)
    }

    /// Whether the quorum issues fencing tokens.
    pub(crate) fn fences(&self) -> bool {
        self.fences
    }

    /// Whether acquisitions and releases can share a request on every node.
    pub(crate) fn coalesces(&self) -> bool {
        self.nodes.iter().all(|node| node.batches.is_some())
    }

    pub(crate) fn inspects(&self) -> bool {
        self.inspects
    }

    pub(crate) fn lists(&self) -> bool {
        self.lists
    }

    pub(crate) fn revokes(&self) -> bool {
        self.revokes
    }

    pub(crate) fn campaign(&self, claim: &Claim) -> Campaign<Error> {
        Campaign::new(self.nodes.len(), self.fences(), claim.has_new_owner())
            .with_resending(self.info.may_resend())
    }

    pub(crate) fn decide_participation(&self) -> Vec<Participation> {
        let now = self.clock.now();
        self.nodes.iter().map(|node| node.decide_participation(now, self.node_timeout)).collect()
    }

    /// Updates a node's health from the result of a request.
    pub(crate) fn record_health<T>(&self, node: usize, response: &Result<T>) {
        match response {
            // Not a node failure: the next request reconnects and may succeed.
            Err(error) if error.is_disconnected() => {}
            // A node that rejects a login is responding, and must be used once it accepts one.
            Err(error) if error.is_unavailable() && !error.is_login_pending() => {
                self.nodes[node].record_failure(self.clock.now());
            }
            _ => self.nodes[node].record_response(),
        }
    }

    /// Proposes a token that every node is likely to accept, so that one round trip is enough.
    pub(crate) fn proposal(&self) -> Option<FencingToken> {
        if !self.fences() {
            return None;
        }
        let lead = self.lead.load(Ordering::Relaxed);
        let proposed = micros(self.clock.now()).saturating_add(lead).saturating_add(LEAD_MICROS);
        FencingToken::new(u64::try_from(proposed).ok()?)
    }

    /// Updates the clock estimate from a node's token. An accepted proposal says nothing about the
    /// node's clock.
    pub(crate) fn learn(&self, sent: Moment, floor: Option<FencingToken>, token: FencingToken) {
        let lead = i64::try_from(token.as_u64()).unwrap_or(i64::MAX).saturating_sub(micros(sent));
        match floor {
            Some(floor) if floor == token => {}
            Some(floor) if token < floor => self.lead.store(lead, Ordering::Relaxed),
            _ => drop(self.lead.fetch_max(lead, Ordering::Relaxed)),
        }
    }

    /// Combines the nodes' errors into one.
    pub(crate) fn failure(&self, errors: Vec<(usize, Error)>) -> Error {
        let size = self.nodes.len();
        // If a majority failed with the same kind, report that kind. Otherwise the quorum is
        // unavailable.
        let needed = Campaign::<Error>::majority_of(size);
        let count_of = |kind| errors.iter().filter(|(_, error)| error.kind() == kind).count();
        let kind =
            errors.iter().map(|(_, error)| error.kind()).find(|kind| count_of(*kind) >= needed);
        let kind = kind.unwrap_or(ErrorKind::Unavailable);

        let reported: Vec<_> =
            errors.iter().map(|(node, error)| format!("node {}: {error:#}", node + 1)).collect();
        let why = match reported.join("; ") {
            none if none.is_empty() => "the others failed recently, or have not yet confirmed the \
                rollback of an earlier attempt"
                .into(),
            some => some,
        };
        let message = format!("cannot reach a majority: need {needed} of {size} nodes; {why}");

        let untouched = errors.len() == size
            && errors.iter().all(|(_, error)| error.effect() == Effect::NotApplied);
        let effect = if untouched { Effect::NotApplied } else { Effect::Unknown };
        // A retry may reach a majority, because disconnected nodes reconnect for it.
        let disconnected = errors.iter().any(|(_, error)| error.is_disconnected());
        let error = Error::new(kind, message).with_effect(effect).with_disconnected(disconnected);
        let pending = errors.iter().any(|(_, error)| error.is_login_pending());
        let error = error.with_login_pending(pending && kind == ErrorKind::Unavailable);
        let full_nodes = errors.iter().filter(|(_, error)| has_too_many_readers(error)).count();
        let error = if full_nodes >= needed { too_many_readers(error) } else { error };

        match errors.into_iter().next() {
            Some((_, source)) => error.with_source(source),
            None => error,
        }
    }
}

fn micros(moment: Moment) -> i64 {
    i64::try_from(moment.since_start().as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use lock_core::{Lock, LockProvider};
    use lock_memory::MemoryProvider;

    use super::*;
    use crate::Quorum;

    #[derive(Debug)]
    struct Declaring(MemoryProvider, ProviderInfo);

    impl LockProvider for Declaring {
        fn info(&self) -> &ProviderInfo {
            &self.1
        }

        fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
            self.0.lock(claim)
        }
    }

    #[tokio::test]
    async fn leases_end_as_late_as_on_the_slowest_node() {
        let seconds = Duration::from_secs;
        let nodes = [(0, 0), (1, 2), (0, 3)].map(|(step, delay)| {
            let info = ProviderInfo::new("node").with_ttl_granularity(seconds(step));
            Declaring(MemoryProvider::new(), info.with_expiry_delay(seconds(delay)))
        });
        let quorum = Quorum::new(nodes).unwrap();
        assert_eq!(quorum.info().ttl_granularity(), seconds(1));
        assert_eq!(quorum.info().expiry_delay(), seconds(3));
    }
}
