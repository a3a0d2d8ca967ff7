//! The producer ids that the active controller allocates to this broker in blocks.
//!
//! Blocks are fetched ahead of demand, so that producers can start while the controllers are down.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::ProducerId;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::allocate_producer_ids::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
use tokio::sync::Notify;

use crate::node::LocalNode;
use crate::peers::controller_channel::ControllerChannel;

/// The next block is fetched when fewer ids than this are left.
const MIN_RESERVE: i64 = 500;
/// How long startup waits for the first block.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The producer ids that the controller allocated to this broker.
#[derive(Debug)]
pub(crate) struct ProducerIdManager {
    node: Arc<LocalNode>,
    controller_channel: Arc<ControllerChannel>,
    /// The unused ids.
    blocks: Mutex<VecDeque<Range<ProducerId>>>,
    id_taken: Notify,
}

impl ProducerIdManager {
    pub(crate) fn new(node: Arc<LocalNode>, controller_channel: Arc<ControllerChannel>) -> ProducerIdManager {
        ProducerIdManager { node, controller_channel, blocks: Mutex::default(), id_taken: Notify::new() }
    }

    /// Fetches the first block, and starts the task that maintains the reserve. The broker must be registered.
    pub(crate) async fn start_prefetching(self: &Arc<Self>) {
        if self.depends_on_other_nodes() {
            tokio::select! {
                () = self.refill() => {}
                () = self.node.socket_clock.sleep(STARTUP_TIMEOUT) => {}
            }
        }

        let manager = self.clone();
        self.node.shutdown.spawn(async move {
            manager.node.shutdown.unless_begun(manager.maintain_reserve()).await;
        });
    }

    /// Returns a producer id that was never used.
    pub(crate) async fn next(&self) -> Result<ProducerId, ErrorCode> {
        loop {
            if let Some(id) = self.take_id() {
                self.id_taken.notify_one();
                return Ok(id);
            }
            self.fetch_block().await?;
        }
    }

    /// Returns whether allocating ids involves another node. A sole voter can always allocate ids to itself, so it
    /// needs no reserve.
    fn depends_on_other_nodes(&self) -> bool {
        let metadata = &self.controller_channel.metadata;
        !metadata.is_active_controller() || !metadata.controller.other_voters().is_empty()
    }

    async fn maintain_reserve(&self) {
        loop {
            if self.depends_on_other_nodes() {
                self.refill().await;
            }
            self.id_taken.notified().await;
        }
    }

    async fn refill(&self) {
        while self.remaining() < MIN_RESERVE && !self.node.shutdown.has_begun() {
            if let Err(error) = self.fetch_block().await {
                // The health checks report an unreachable quorum.
                tracing::debug!(%error, "could not prefetch producer ids");
                self.node.shutdown.unless_begun(self.node.socket_clock.sleep(RETRY_BACKOFF)).await;
            }
        }
    }

    async fn fetch_block(&self) -> Result<(), ErrorCode> {
        let request = AllocateProducerIdsRequest { broker_id: self.node.id, broker_epoch: self.node.epoch() };
        let is_not_controller =
            |response: &AllocateProducerIdsResponse| response.error_code == ErrorCode::NOT_CONTROLLER;
        let response = self.controller_channel.send_request(&request, is_not_controller).await?;
        if response.error_code != ErrorCode::NONE {
            return Err(response.error_code);
        }

        let first = response.producer_id_start;
        self.blocks.lock().push_back(first..first + i64::from(response.producer_id_len));
        Ok(())
    }

    fn remaining(&self) -> i64 {
        self.blocks.lock().iter().map(|block| block.end - block.start).sum()
    }

    fn take_id(&self) -> Option<ProducerId> {
        let mut blocks = self.blocks.lock();
        blocks.retain(|block| !block.is_empty());
        blocks.front_mut()?.next()
    }
}
