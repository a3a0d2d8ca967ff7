//! The producer ids that the active controller allocates to this broker, one block at a time.

use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::ProducerId;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::allocate_producer_ids::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};

use crate::node::LocalNode;
use crate::peers::controller_channel::ControllerChannel;

/// The producer ids that the controller allocated to this broker.
#[derive(Debug)]
pub(crate) struct ProducerIdManager {
    node: Arc<LocalNode>,
    to_controller: Arc<ControllerChannel>,
    /// The next id, and the end of the block (exclusive).
    block: Mutex<(ProducerId, ProducerId)>,
}

impl ProducerIdManager {
    pub(crate) fn new(node: Arc<LocalNode>, to_controller: Arc<ControllerChannel>) -> ProducerIdManager {
        ProducerIdManager { node, to_controller, block: Mutex::default() }
    }

    /// Returns a producer id that was never used.
    pub(crate) async fn next(&self) -> Result<ProducerId, ErrorCode> {
        loop {
            if let Some(id) = self.take() {
                return Ok(id);
            }
            let request = AllocateProducerIdsRequest { broker_id: self.node.id, broker_epoch: self.node.epoch() };
            let refused = |response: &AllocateProducerIdsResponse| response.error_code == ErrorCode::NOT_CONTROLLER;
            let response = self.to_controller.ask(&request, refused).await?;
            if response.error_code != ErrorCode::NONE {
                return Err(response.error_code);
            }
            let first = response.producer_id_start;
            self.put(first, first + i64::from(response.producer_id_len));
        }
    }

    fn take(&self) -> Option<ProducerId> {
        let mut block = self.block.lock();
        let (next, end) = *block;
        if next == end {
            return None;
        }
        block.0 += 1;
        Some(next)
    }

    /// Replaces the block. The remaining ids of the old one are never used.
    fn put(&self, first: ProducerId, end: ProducerId) {
        *self.block.lock() = (first, end);
    }
}
