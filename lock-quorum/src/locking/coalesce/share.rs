//! Sends one batch to each node, and hands each campaign its share of the response.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use lock_core::__private::spawn;
use lock_core::backend::{BatchOperation, BatchResponse, Effect, limited};
use lock_core::{Error, ErrorKind, FencingToken, Result};
use tokio::sync::oneshot;

use crate::coordinator::LATE_RESPONSE_TIMEOUT;
use crate::nodes::members::Members;

/// A node whose batches accept a proposed fencing token. This is not public API.
///
/// Redis implements this for Redlock. Without the proposal, the nodes would disagree on every
/// token, and raising them one by one would cost more than the batch saves.
#[doc(hidden)]
#[async_trait]
pub trait NodeBatch: Debug + Send + Sync + 'static {
    /// Like [`Batch::apply_batch`](lock_core::backend::Batch::apply_batch), but acquires as
    /// [`try_acquire_above`](lock_core::backend::FencingFloor::try_acquire_above) does.
    async fn apply_batch_above(
        &self,
        operations: &[BatchOperation],
        floor: Option<FencingToken>,
    ) -> Result<Vec<Option<BatchResponse>>>;
}

/// The result of one operation in a batch.
pub(super) type Answer = Result<Option<BatchResponse>>;

/// One request's part of a node's batch.
pub(crate) struct Share(oneshot::Receiver<Answer>);

impl Share {
    /// Returns the node's response, or `None` if the request must be sent individually.
    pub(crate) async fn response(self) -> Answer {
        self.0.await.unwrap_or_else(|_| {
            let error = Error::new(ErrorKind::Unavailable, "the runtime of a batch has shut down");
            Err(error.with_effect(Effect::Unknown).with_disconnected(true))
        })
    }
}

/// The requests that have been gathered, by node index.
pub(super) struct Batches(Vec<(Vec<BatchOperation>, Vec<oneshot::Sender<Answer>>)>);

impl Batches {
    pub(super) fn new(nodes: usize) -> Self {
        Self((0..nodes).map(|_| Default::default()).collect())
    }

    pub(super) fn add(&mut self, node: usize, operation: &BatchOperation) -> Share {
        let (operations, senders) = &mut self.0[node];
        let (sender, receiver) = oneshot::channel();
        operations.push(operation.clone());
        senders.push(sender);
        Share(receiver)
    }

    /// Sends each batch from a task, since a slow node's response outlives the quorum's decision.
    pub(super) fn send(self, members: &Arc<Members>, floor: Option<FencingToken>) {
        for (node, (operations, senders)) in self.0.into_iter().enumerate() {
            if operations.is_empty() {
                continue;
            }
            let members = Arc::clone(members);
            spawn(async move {
                let responses = request(&members, node, &operations, floor).await;
                for (index, sender) in senders.into_iter().enumerate() {
                    let _ =
                        sender.send(responses.as_ref().map(|all| all[index]).map_err(Clone::clone));
                }
            });
        }
    }
}

async fn request(
    members: &Members,
    node: usize,
    operations: &[BatchOperation],
    floor: Option<FencingToken>,
) -> Result<Vec<Option<BatchResponse>>> {
    let skipped = || Ok(vec![None; operations.len()]);
    let Some(batches) = &members.nodes[node].batches else { return skipped() };
    let limit = members.node_timeout.saturating_add(LATE_RESPONSE_TIMEOUT);
    match limited(&*members.clock, limit, batches.apply_batch_above(operations, floor)).await {
        // One key can make the node reject the whole batch, for example by an access rule.
        Err(error) if !error.is_unavailable() && error.effect() == Effect::NotApplied => skipped(),
        responses => responses,
    }
}
