//! Sends one request of a campaign to its node, and translates the response.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Coordinator;
use crate::campaign::{Campaign, Command, Request, Response};
use crate::locking::coalesce::Share;
use crate::nodes::members::Members;
use crate::nodes::node::{Pending, Reply};
use crate::nodes::strays::Sent;
use lock_core::__private::{locked, renewed_only_for};
use lock_core::__transport::Silence;
use lock_core::backend::{Attempt, BatchResponse, Effect, Release, Renewal, Ttl, limited};
use lock_core::clock::Moment;
use lock_core::{Error, ErrorKind, FencingToken, Result};

/// How long to keep waiting for a response after the node timeout.
///
/// A request with no response could take effect at any time. Without this extra wait, one slow
/// release would stop the claim from ever acquiring on that node again. If a second node out of
/// three were unreachable, the claim could then never be granted. An operation that lacks a
/// majority waits for these responses too.
///
/// It ends before the client's default timeout, so that the error can say which nodes are missing.
pub(crate) const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the same for a renewal, which may take a third of the TTL (guarantee G6). The request is
/// dropped soon after that, which is how some backends notice a dead connection.
pub(crate) fn late_renewal_timeout(ttl: Ttl) -> Duration {
    (ttl.as_duration() / 5 * 2).clamp(LATE_RESPONSE_TIMEOUT, Release::TOMBSTONE)
}

impl Coordinator {
    /// Like [`send`](Self::send), for a request that travels in a node's batch. If the node skips
    /// it, it is sent individually.
    pub(crate) fn send_in_batch(
        self: &Arc<Self>,
        request: Request,
        share: Share,
    ) -> Pending<(Request, Reply)> {
        self.send_within(request, LATE_RESPONSE_TIMEOUT, Some(share))
    }

    /// Sends a request to one node.
    pub(crate) fn send(self: &Arc<Self>, request: Request) -> Pending<(Request, Reply)> {
        let late = match request.command {
            Command::Renew(ttl) => late_renewal_timeout(ttl),
            // On a slow link, every retry would otherwise fail as the first try did, and together
            // they would hold up the releases of other owners.
            Command::Release if self.releases.load(Ordering::Relaxed) > 1 => {
                Silence::LONGEST_RESPONSE
            }
            _ => LATE_RESPONSE_TIMEOUT,
        };
        self.send_within(request, late, None)
    }

    /// Sends a request, and waits for `late` beyond the node timeout.
    pub(super) fn send_within(
        self: &Arc<Self>,
        request: Request,
        late: Duration,
        share: Option<Share>,
    ) -> Pending<(Request, Reply)> {
        let this = Arc::clone(self);
        let Members { strays, clock, .. } = &*self.members;
        let sent = match request.command {
            Command::Renew(ttl) => Some(strays.send(&self.claim, ttl, request.node, clock)),
            _ => None,
        };

        Box::pin(async move {
            let Members { clock, node_timeout, .. } = &*this.members;
            let asking = Arc::clone(&this);
            let mut call = Box::pin(async move {
                let limit = asking.members.node_timeout.saturating_add(late);
                match share {
                    Some(share) => asking.execute_in_batch(request, share, limit).await,
                    None => {
                        limited(&*asking.members.clock, limit, asking.execute(request, sent)).await
                    }
                }
            });

            // The node timeout only borrows the call, so that a late response can still be awaited.
            let mut has_finished = false;
            let in_time = async {
                let response = call.as_mut().await;
                has_finished = true;
                response
            };
            let response = limited(&**clock, *node_timeout, in_time).await;
            let response = this.record(request, response);

            match response {
                Response::Failed { error, .. } if !has_finished => {
                    let rest = Box::pin(async move {
                        (request, Reply::Response(this.record(request, call.await)))
                    });
                    (request, Reply::Late(error, rest))
                }
                response => (request, Reply::Response(response)),
            }
        })
    }

    /// Updates the node's health, and converts an error into a failure response.
    fn record(&self, request: Request, response: Result<Response<Error>>) -> Response<Error> {
        self.members.record_health(request.node, &response);
        response.unwrap_or_else(|error| {
            let applied = error.effect() != Effect::NotApplied;
            Response::Failed { error, applied }
        })
    }

    /// The batch has a timeout of its own, so `limit` applies only to a request that it skips.
    async fn execute_in_batch(
        &self,
        request: Request,
        share: Share,
        limit: Duration,
    ) -> Result<Response<Error>> {
        let sent = self.members.clock.now();
        Ok(match (request.command, share.response().await?) {
            (Command::Acquire { floor }, Some(BatchResponse::Granted(grant))) => {
                self.record_attempt(request, floor, sent, Attempt::Granted(grant))
            }
            (Command::Acquire { floor }, Some(BatchResponse::Held(busy))) => {
                self.record_attempt(request, floor, sent, Attempt::Held(busy))
            }
            (Command::Release, Some(BatchResponse::Released)) => Response::Yes(None),
            _ => {
                // The batch skipped this request, so send it alone.
                let alone = limited(&*self.members.clock, limit, self.execute(request, None));
                match Box::pin(alone).await {
                    // The batch's first copy may have applied what its second one skipped.
                    Err(error) if self.members.info.may_resend() => {
                        return Err(error.with_effect(Effect::Unknown));
                    }
                    response => response?,
                }
            }
        })
    }

    /// Notes what a node's response to an attempt reveals about the key's holder or its own clock.
    fn record_attempt(
        &self,
        request: Request,
        floor: Option<FencingToken>,
        sent: Moment,
        attempt: Attempt,
    ) -> Response<Error> {
        let mut holders = locked(&self.holders);
        match attempt {
            Attempt::Held(busy) => drop(holders.insert(request.node, busy)),
            _ => drop(holders.remove(&request.node)),
        }
        drop(holders);

        match attempt {
            Attempt::Granted(grant) => {
                let deadline = sent.after(self.members.node_timeout);
                if let Some(token) = grant.fencing
                    && Campaign::<Error>::is_first(request)
                    && self.members.clock.now() <= deadline
                {
                    self.members.learn(sent, floor, token);
                }
                Response::Yes(grant.fencing)
            }
            Attempt::Held(busy) => Response::No(busy.remaining),
            Attempt::Undone => Response::Undone,
        }
    }

    async fn execute(&self, request: Request, sent: Option<Sent>) -> Result<Response<Error>> {
        let node = &self.members.nodes[request.node];
        let lock = || node.provider.lock(self.claim.clone());

        Ok(match request.command {
            Command::Acquire { floor } => {
                let sent = self.members.clock.now();
                let lock = lock();
                let attempt = match (floor, lock.as_fencing_floor()) {
                    (Some(floor), Some(node)) => node.try_acquire_above(floor).await?,
                    _ => (*lock).try_acquire().await?,
                };
                self.record_attempt(request, floor, sent, attempt)
            }
            Command::Raise(to) => match lock().as_fencing_floor() {
                Some(node) => {
                    // The operation's earlier request has taken effect on this node.
                    let raised = node.raise(to).await;
                    match raised.map_err(|error| error.with_effect(Effect::Unknown))? {
                        Some(token) => Response::Yes(Some(token)),
                        None => Response::No(None),
                    }
                }
                None => {
                    let message = "a node cannot raise its fencing tokens";
                    return Err(Error::new(ErrorKind::Unsupported, message));
                }
            },
            Command::Renew(ttl) => {
                match self.members.renew_on(request.node, &self.claim, ttl, sent).await? {
                    (Renewal::Lost, _) => Response::No(None),
                    (Renewal::Renewed(grant), vouched) if vouched < ttl => {
                        self.campaign().on_partial_renewal(request.node, grant.fencing);
                        let error = renewed_only_for(vouched.as_duration());
                        Response::Failed { error, applied: true }
                    }
                    (Renewal::Renewed(grant), _) => Response::Yes(grant.fencing),
                }
            }
            Command::Release => match lock().release().await? {
                Release::Released | Release::Contested => Response::Yes(None),
                Release::NotHeld => Response::No(None),
            },
        })
    }
}
