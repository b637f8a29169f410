//! Renews many leases with one request per node (guarantees Q1, T3).
//!
//! A batch confirms every claim whose grant a majority has renewed, and then repairs the nodes that
//! lack it in the background. Any other claim is left to its campaign, which detects lost locks.

use std::hash::{DefaultHasher, Hasher as _};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lock_core::__private::batch_time_left;
use lock_core::backend::{Claim, Grant, limited};
use lock_core::clock::Moment;
use lock_core::{Error, LockKey, Result};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::campaign::{Campaign, Participation};
use crate::locking::orphans::release_orphans;
use crate::nodes::members::Members;
use crate::nodes::strays::Sent;

/// Results in the same order as the claims.
type Grants = Vec<Option<Grant>>;

/// Returns a group ID such that keys in one group can share a batch on every node.
pub(crate) fn group(members: &Members, key: &LockKey) -> u64 {
    let mut hasher = DefaultHasher::new();
    for batches in members.nodes.iter().filter_map(|node| node.provider.as_renew_batch()) {
        hasher.write_u64(batches.group(key));
    }
    hasher.finish()
}

/// Renews the claims. If this fails or is dropped, so are the requests to the nodes.
pub(crate) async fn renew(members: &Arc<Members>, claims: &[Claim]) -> Result<Grants> {
    release_orphans(members);
    let began = members.clock.now();
    let majority = Campaign::<Error>::majority_of(members.nodes.len());

    let (replies, mut responses) = unbounded_channel();
    let confirmed = watch::Sender::new(None);
    let batch = Arc::new(Batch {
        members: Arc::clone(members),
        claims: claims.into(),
        replies,
        has_partial_renewal: AtomicBool::new(false),
    });
    let mut tasks = JoinSet::new();
    let mut ask = |nodes: Vec<usize>| {
        for &node in &nodes {
            let record =
                |claim: &Claim| members.strays.send(claim, claim.ttl(), node, &members.clock);
            let sent = claims.iter().map(record).collect();
            tasks.spawn(Arc::clone(&batch).run_on(node, sent, confirmed.subscribe()));
        }
        nodes.len()
    };
    let (first, mut reserve) = choose_nodes(members, majority);
    let mut pending = ask(first);

    let mut votes = Vec::new();
    let mut errors = Vec::new();
    let mut grants = vec![None; claims.len()];
    let mut give_up = Moment::NEVER;
    while pending > 0 && votes.len() + pending >= majority {
        let response = tokio::select! {
            biased;
            response = responses.recv() => response,
            () = members.clock.sleep_until(give_up), if give_up != Moment::NEVER => None,
        };
        match response {
            Some((node, Ok(renewed))) => votes.push((node, renewed)),
            Some((node, Err(error))) => errors.push((node, error)),
            None => break,
        }
        pending -= 1;
        if votes.len() < majority {
            continue;
        }

        // Go on only while some claim lacks a majority and could still get one.
        let mut is_undecided = false;
        for (index, grant) in grants.iter_mut().enumerate().filter(|(_, grant)| grant.is_none()) {
            *grant = batch.tally(index, &votes);
            let renewed = votes.iter().filter(|(_, all)| all[index].is_some()).count();
            is_undecided |= grant.is_none() && renewed + pending + reserve.len() >= majority;
        }
        if !is_undecided {
            break;
        }

        pending += ask(std::mem::take(&mut reserve));
        // A node that hangs must not hold up the claims that do not need it, including those that
        // an individual renewal could keep for a shorter TTL.
        let is_holding_up =
            grants.iter().any(Option::is_some) || batch.has_partial_renewal.load(Ordering::Relaxed);
        if give_up == Moment::NEVER && is_holding_up {
            let now = members.clock.now();
            let patience = members.node_timeout.max(2 * now.since(began));
            give_up = now.after(patience.min(batch_time_left() / 2));
        }
    }

    if votes.len() < majority {
        return Err(members.failure(errors));
    }

    for (claim, _) in claims.iter().zip(&grants).filter(|(_, grant)| grant.is_some()) {
        members.strays.confirm(claim, claim.ttl());
    }
    confirmed.send_replace(Some(grants.clone()));
    tasks.detach_all(); // slow nodes still renew their leases
    Ok(grants)
}

/// Returns the nodes to ask at once, and those that have failed and are asked only if necessary.
fn choose_nodes(members: &Members, majority: usize) -> (Vec<usize>, Vec<usize>) {
    let participation = members.decide_participation();
    let healthy = participation.iter().filter(|one| **one == Participation::Awaited).count();
    (0..participation.len())
        .partition(|node| participation[*node] != Participation::Skipped || healthy < majority)
}

/// What the tasks of one batch share.
struct Batch {
    members: Arc<Members>,
    claims: Box<[Claim]>,
    replies: UnboundedSender<(usize, Result<Grants>)>,
    /// Whether a node has renewed a lease, but can guarantee only a shorter TTL.
    has_partial_renewal: AtomicBool,
}

impl Batch {
    /// Returns a claim's grant if a majority has renewed it.
    fn tally(&self, index: usize, votes: &[(usize, Grants)]) -> Option<Grant> {
        let Members { locks, nodes, .. } = &*self.members;
        // Only a campaign knows which token each node has, and where a rollback may still arrive.
        let locks = locks.of(&self.claims[index]);
        let is_barred = |node| locks.iter().any(|lock| lock.coordinator.campaign().is_barred(node));
        let token =
            |grants: &Grants| Some(grants[index]?.fencing.filter(|_| self.members.fences()));
        let tokens = votes.iter().filter_map(|(node, grants)| Some((*node, token(grants)?)));
        let tokens: Vec<_> = tokens.filter(|(node, _)| !is_barred(*node)).collect();
        let count = |token| tokens.iter().filter(|(_, other)| *other == token).count();
        let agreed =
            tokens.iter().map(|(_, token)| *token).find(|token| count(*token) > nodes.len() / 2);
        let kept = locks
            .iter()
            .find_map(|lock| lock.coordinator.campaign().token_kept_by(tokens.iter().copied()));
        kept.map(Some).or(agreed).map(Grant::new)
    }

    /// Renews the claims on one node, and then repairs those that only this node lacks.
    ///
    /// After the node timeout the node counts as unhealthy, but its response may still complete a
    /// majority (guarantee G6).
    async fn run_on(
        self: Arc<Self>,
        node: usize,
        sent: Vec<Sent>,
        mut confirmed: watch::Receiver<Option<Grants>>,
    ) {
        let members = &*self.members;

        // The node timeout only borrows the request, so that a late response can still be awaited.
        let mut request = pin!(self.request(node, sent));
        let mut has_finished = false;
        let in_time = async {
            let response = request.as_mut().await;
            has_finished = true;
            response
        };
        let mut response = limited(&*members.clock, members.node_timeout, in_time).await;
        members.record_health(node, &response);
        if !has_finished {
            response = request.await;
            members.record_health(node, &response);
        }

        let (response, mut missing) = match response {
            Ok((grants, missing)) => (Ok(grants), missing),
            Err(error) => (Err(error), Vec::new()),
        };
        let _ = self.replies.send((node, response));

        // Repair only the claims that a majority has confirmed.
        if !missing.is_empty() {
            let grants = confirmed.wait_for(Option::is_some).await.ok().and_then(|all| all.clone());
            missing.retain(|index| grants.as_ref().is_some_and(|all| all[*index].is_some()));
            self.repair(node, missing).await;
        }
    }

    /// Returns the renewals that count, and the indices of the claims that the node has not
    /// renewed.
    async fn request(&self, node: usize, mut sent: Vec<Sent>) -> Result<(Grants, Vec<usize>)> {
        let Self { members, claims, .. } = self;
        let response = async {
            match members.nodes[node].provider.as_renew_batch() {
                Some(batches) => batches.renew_batch(claims).await,
                None => Ok(Vec::new()),
            }
        };
        let limit = claims.iter().map(|claim| members.renewal_limit(claim.ttl())).min();
        let response = limited(&*members.clock, limit.unwrap_or_default(), response).await;
        sent.iter_mut().for_each(|sent| sent.record(&response));

        let mut grants = match response {
            Ok(grants) if grants.len() == claims.len() => grants,
            Err(error) if error.is_unavailable() => return Err(error),
            _ => vec![None; claims.len()], // the node may still accept individual requests
        };

        // A renewal that cannot vouch for the whole TTL does not count, but needs no repair either.
        let missing = (0..claims.len()).filter(|index| grants[*index].is_none()).collect();
        for ((grant, sent), claim) in grants.iter_mut().zip(sent).zip(claims) {
            if grant.take_if(|_| sent.vouches_for < claim.ttl()).is_some() {
                self.has_partial_renewal.store(true, Ordering::Relaxed);
            }
        }
        Ok((grants, missing))
    }

    /// Reacquires claims on a node, for as long as that works and their next renewal is not due.
    async fn repair(&self, node: usize, missing: Vec<usize>) {
        let Members { clock, locks, nodes, repairs, .. } = &*self.members;
        let began = clock.now();
        for claim in missing.into_iter().map(|index| &self.claims[index]) {
            let _permit = repairs.acquire().await;
            if clock.now().since(began) >= claim.ttl().as_duration() / 3 {
                continue;
            }
            let Some(coordinator) = locks.of(claim).pop().map(|lock| Arc::clone(&lock.coordinator))
            else {
                continue;
            };
            coordinator.repair(node).await;
            if !nodes[node].is_healthy() {
                return;
            }
        }
    }
}
