//! Combines the renewals that are waiting for one key into a single write.
//!
//! All holders of a key share its record, so renewing them one by one takes two round trips each,
//! and every write can cost another process a race. Instead, the first renewal to arrive leads a
//! group that others join while it waits for its turn.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::Result;
use lock_core::backend::{Claim, Renewal, Ttl};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::contract::time::Time;
use crate::record::Record;
use crate::record::transition::Step;

/// Holds the group that renewals of a key can currently join.
#[derive(Debug, Default)]
pub(crate) struct Combiner(Mutex<Option<Group>>);

/// Renewals that share a write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group(Arc<Mutex<Vec<Member>>>);

#[derive(Debug)]
struct Member {
    claim: Claim,
    ttl: Ttl,
    reply: oneshot::Sender<Result<Renewal>>,
}

/// A renewal's place in a group. If the leader's is dropped, the other members try again.
pub(crate) struct Membership<'a> {
    combiner: &'a Combiner,
    group: Group,
    is_leader: bool,
    reply: oneshot::Receiver<Result<Renewal>>,
}

impl Combiner {
    /// Joins the open group, or starts one as its leader.
    pub(crate) fn join(&self, claim: Claim, ttl: Ttl) -> Membership<'_> {
        let (sender, reply) = oneshot::channel();
        let mut open = locked(&self.0);
        let is_leader = open.is_none();
        let group = open.get_or_insert_default().clone();
        locked(&group.0).push(Member { claim, ttl, reply: sender });
        Membership { combiner: self, group, is_leader, reply }
    }
}

impl Membership<'_> {
    pub(crate) fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// Stops others from joining. This must precede the read, since a renewal counts from its call.
    pub(crate) fn close(&self) -> Group {
        locked(&self.combiner.0).take_if(|open| Arc::ptr_eq(&open.0, &self.group.0));
        self.group.clone()
    }

    /// Hands each member its result from [`Group::renew`].
    pub(crate) fn deliver(&self, results: &Result<Vec<Option<Renewal>>>) {
        for (index, member) in locked(&self.group.0).drain(..).enumerate() {
            let result = results.as_ref().map(|all| all.get(index).cloned().flatten());
            if let Some(result) = result.map_err(Clone::clone).transpose() {
                let _ = member.reply.send(result); // fails only if the member has left
            }
        }
    }

    /// Waits for the result. Returns `None` if the leader was cancelled or takes too long, as it
    /// does when its request hangs or its task is not polled.
    pub(crate) async fn result(mut self, limit: Duration) -> Option<Result<Renewal>> {
        let result = timeout(limit, &mut self.reply).await.ok().and_then(|reply| reply.ok());
        if result.is_none() {
            self.close();
        }
        result
    }
}

impl Drop for Membership<'_> {
    fn drop(&mut self) {
        if self.is_leader {
            locked(&self.close().0).clear();
        }
    }
}

impl Group {
    /// Renews each member's lease, in the order in which they joined.
    ///
    /// Members that have left are skipped, because their holders may since have set another TTL.
    pub(crate) fn renew(&self, record: &mut Record, time: &Time) -> Step<Vec<Option<Renewal>>> {
        let mut writes = false;
        let renew = |member: &Member| {
            (!member.reply.is_closed()).then(|| {
                let step = record.renew(&member.claim, member.ttl, time);
                writes |= step.writes;
                step.result
            })
        };
        let result = locked(&self.0).iter().map(renew).collect();
        Step { result, writes }
    }
}
