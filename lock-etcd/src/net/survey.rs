//! Choosing a cluster, in case the endpoints do not all belong to the same one.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use lock_core::backend::Effect;
use lock_core::connection::timed_out;
use lock_core::{Error, ErrorKind, Result};
use tokio::time::{sleep, timeout};

use super::error::Reason;
use super::grpc::Connection;
use super::proto::{Header, MemberList};

/// How long a new client waits for the other endpoints if nothing suggests a second cluster.
const BRIEF_WAIT: Duration = Duration::from_millis(500);

/// The fewest members that tolerate a failure. A URL with as many endpoints means such a cluster.
const MIN_REPLICATED: usize = 3;

/// A connection that has logged in.
pub(super) struct Opened {
    /// The position of its endpoint.
    pub(super) index: usize,
    pub(super) connection: Connection,
    pub(super) header: Header,
}

/// The circumstances of one choice.
pub(super) struct Survey {
    /// The client's cluster so far, or zero.
    pub(super) known: u64,
    /// How many connections are tried, including the first.
    pub(super) count: usize,
    /// The number of endpoints.
    pub(super) listed: usize,
    pub(super) timeout: Duration,
}

impl Survey {
    /// Returns a connection to the known cluster, or else to the one that most of the responding
    /// endpoints belong to. The flag says whether those are a majority of all.
    pub(super) async fn choose(
        &self,
        first: Opened,
        mut others: FuturesUnordered<impl Future<Output = Result<Opened>>>,
    ) -> Result<(Opened, bool)> {
        let mut opened = Vec::new();
        let mut refusal = None;
        let mut has_enough_members = false;
        let mut clusters = vec![first.header.cluster_id];

        // Collect responses until the known cluster appears, or one cluster has a majority. A new
        // client waits only briefly if the first cluster has a member for each endpoint.
        {
            let mut give_up = pin!(timeout(self.timeout, async {
                has_enough_members = self.has_enough_members(&first.connection).await;
                if has_enough_members && self.known == 0 {
                    sleep(BRIEF_WAIT).await;
                } else {
                    pending::<()>().await;
                }
            }));
            while !clusters.contains(&self.known) && majority(&clusters, self.count).is_none() {
                let result = tokio::select! {
                    biased;
                    _ = &mut give_up => break,
                    result = others.next() => result,
                };
                match result {
                    Some(Ok(other)) => {
                        clusters.push(other.header.cluster_id);
                        opened.push(other);
                    }
                    Some(Err(error)) if Reason::of(&error).is_some() => refusal = Some(error),
                    Some(Err(_)) => {}
                    None => break,
                }
            }
        }

        let known = clusters.contains(&self.known).then_some(self.known);
        let is_majority = majority(&clusters, self.count).is_some();
        let cluster =
            known.or_else(|| majority(&clusters, clusters.len())).ok_or_else(undecided)?;

        // A member that is electing a leader, or has other users, may be in the real cluster.
        let is_doubtful = known.is_none() && !is_majority && !has_enough_members;
        if let Some(refusal) = refusal.filter(|_| is_doubtful) {
            let check = timeout(self.timeout, self.has_enough_members(&first.connection));
            if check.await != Ok(true) {
                return Err(refusal);
            }
        }

        let mut all = [first].into_iter().chain(opened);
        let chosen = all.find(|one| one.header.cluster_id == cluster).ok_or_else(undecided)?;
        if is_doubtful && self.listed >= MIN_REPLICATED {
            self.refuse_lone_member(&chosen.connection).await?;
        }
        self.warn(&chosen, &clusters);
        Ok((chosen, is_majority))
    }

    /// Returns whether the cluster has a member for each endpoint. A new one would not deny this.
    async fn has_enough_members(&self, connection: &Connection) -> bool {
        let list = connection.call(&MemberList {}).await;
        list.map_or_else(|error| error.is_denied(), |list| list.members.len() >= self.listed)
    }

    /// Fails if the member is the only one in its cluster, as it would be after losing its data.
    async fn refuse_lone_member(&self, connection: &Connection) -> Result<()> {
        let list = timeout(self.timeout, connection.call(&MemberList {})).await;
        match list.map_err(|_| timed_out())? {
            // etcd's gRPC proxy lists itself instead of the members, without an ID.
            Ok(list) if matches!(&*list.members, [only] if only.id != 0) => {
                let message = format!(
                    "{} is the only member of its etcd cluster and may have lost its data, and the \
                     other endpoints do not respond; if it is meant to run alone, as after a \
                     restore, remove the other endpoints from the URL",
                    connection.authority()
                );
                Err(Error::new(ErrorKind::Unavailable, message).with_effect(Effect::NotApplied))
            }
            Err(error) if !error.is_denied() => Err(error.with_effect(Effect::NotApplied)),
            _ => Ok(()),
        }
    }

    fn warn(&self, chosen: &Opened, clusters: &[u64]) {
        let endpoint = chosen.connection.authority();
        let id = chosen.header.cluster_id;
        if clusters.iter().any(|other| *other != id) {
            tracing::warn!(
                %endpoint,
                "the endpoints belong to different etcd clusters, and only this one's is used; a \
                 member may have lost its data"
            );
        } else if self.known != 0 && self.known != id {
            tracing::warn!(
                %endpoint,
                "connected to a different etcd cluster than before; unless it was rebuilt, the \
                 endpoints belong to several clusters, whose locks do not exclude each other"
            );
        }
    }
}

/// Returns the cluster that more than half of `total` endpoints belong to.
fn majority(clusters: &[u64], total: usize) -> Option<u64> {
    let votes = |id: &u64| clusters.iter().filter(|other| *other == id).count();
    clusters.iter().copied().find(|id| 2 * votes(id) > total)
}

fn undecided() -> Error {
    Error::misconfigured(
        "the endpoints belong to different etcd clusters, and none has most of them; stop the \
         member that has lost its data, or remove it from the URL",
    )
}
