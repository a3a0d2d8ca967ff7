//! Confirms that this broker still leads `_schemas`, before its log is treated as current.
//!
//! The broker's lease is not enough, because the controller can replace a broker whose lease has not expired. A
//! successor acknowledges a write only after its in-sync replicas have fetched it, so they know about the successor.
//! The leader therefore asks one of them, as Raft's ReadIndex asks a quorum.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::stream::{FuturesUnordered, StreamExt};
use strandline_common::ids::NodeId;
use strandline_protocol::messages::schema_registry::SchemaRegistryRequest;
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::Partition;

use super::{SCHEMAS, SchemaRegistry, SchemaRegistryHttpResponse};
use crate::handlers::leadership_doubt;
use crate::metadata::TopicRef;

/// The method of the inter-broker request that asks whether the sender is the leader. HTTP clients cannot use it.
pub(super) const CONFIRM_METHOD: &str = "CONFIRM";
/// How long a follower may take before the next one is asked too.
const NEXT_FOLLOWER_DELAY: Duration = Duration::from_millis(100);
/// How long to wait for any follower before starting again with the current in-sync replicas.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

impl SchemaRegistry {
    /// Returns this broker's replica if its high watermark covers every acknowledged write. `requester` is the broker
    /// that has just addressed this one as the leader, if any.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if another broker leads the topic or may do so, or if this broker has just been elected
    /// and its high watermark may trail the records that its predecessor acknowledged.
    pub(super) async fn confirmed_leader_replica(
        &self,
        requester: Option<NodeId>,
    ) -> Result<Arc<Partition>, ErrorCode> {
        let partition = match self.partitions.find(SCHEMAS.name, 0).await {
            Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            found => found?,
        };
        let is_in_doubt = leadership_doubt(&self.partitions.metadata, TopicRef::Name(SCHEMAS.name), 0).is_some();
        if !partition.is_leader() || partition.is_catching_up() || is_in_doubt {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        // An in-sync follower would know of any successor that has acknowledged a write, so one must confirm this
        // leader. A request from such a follower is already a confirmation.
        let followers = self.other_in_sync_replicas();
        let is_confirmed = followers.is_empty()
            || requester.is_some_and(|requester| followers.contains(&requester))
            || self.request_confirmation(followers).await;
        if is_confirmed { Ok(partition) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    pub(super) fn other_in_sync_replicas(&self) -> Vec<NodeId> {
        let isr = self.partitions.metadata.read(|image| Some(image.partition(SCHEMAS.name, 0)?.isr.to_vec()));
        isr.into_iter().flatten().filter(|node| *node != self.node.id).collect()
    }

    /// Returns whether any of these followers still regards this broker as the leader.
    async fn request_confirmation(&self, followers: Vec<NodeId>) -> bool {
        let responses = FuturesUnordered::new();
        for (index, follower) in (0..).zip(followers) {
            responses.push(self.is_confirmed_by(follower, index * NEXT_FOLLOWER_DELAY));
        }

        tokio::select! {
            biased;
            is_confirmed = responses.any(std::future::ready) => is_confirmed,
            () = self.node.socket_clock.sleep(CONFIRMATION_TIMEOUT) => false,
        }
    }

    async fn is_confirmed_by(&self, follower: NodeId, delay: Duration) -> bool {
        if !delay.is_zero() {
            self.node.socket_clock.sleep(delay).await;
        }

        let request = SchemaRegistryRequest {
            method: Str::from(CONFIRM_METHOD),
            path: Str::from("/confirm"),
            body: self.node.id.to_be_bytes().to_vec().into(),
            ..Default::default()
        };
        self.broker_channel.send_request(follower, &request).await.is_ok_and(|response| response.status == 200)
    }

    /// Handles a [`CONFIRM_METHOD`] request. Returns `None` if the sender is not the leader.
    pub(super) fn answer_confirm(&self, mut body: Bytes) -> Option<SchemaRegistryHttpResponse> {
        let sender = body.try_get_i32().ok()?;
        (self.leader() == Some(sender)).then(|| SchemaRegistryHttpResponse { status: 200, body: Bytes::new() })
    }
}
