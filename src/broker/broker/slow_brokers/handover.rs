//! Moves partitions away from the broker that steps aside. Only the active controller uses it.
//!
//! A slow active controller first resigns, because the change must not wait for its disk. It then reports to its
//! successor like any other broker.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use strandline_common::ids::{NodeId, Offset};
use strandline_config::broker as key;
use strandline_metadata::plan::{self, AlterIsr, HandoverScope};
use strandline_metadata::{ApiError, MetadataImage};
use strandline_replica::Probation;

use super::Slowness;
use super::tracker::SlowBrokerTracker;
use crate::handover::Handovers;
use crate::metadata::ClusterMetadata;

/// A slow broker's handover of its partitions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handover {
    /// The broker that has stepped aside.
    pub(crate) broker_id: NodeId,
    /// The metadata offset that includes the handover.
    pub(crate) metadata_offset: Offset,
}

/// Acts on the brokers' reports of slowness.
#[derive(Debug)]
pub(crate) struct SlowBrokerHandover {
    metadata: Arc<ClusterMetadata>,
    handovers: Arc<Handovers>,
    /// Lock this after the metadata image, never before it.
    state: Mutex<HandoverState>,
}

#[derive(Debug, Default)]
struct HandoverState {
    /// The quorum epoch in which the tracker received its reports.
    epoch: i32,
    tracker: SlowBrokerTracker,
    /// The metadata offset that includes the last handover.
    offset: Offset,
    is_in_progress: bool,
    /// Limits how often this node resigns, in case it is reelected.
    resignation_probation: Probation,
    is_resigning: bool,
}

impl SlowBrokerHandover {
    pub(crate) fn new(metadata: Arc<ClusterMetadata>, handovers: Arc<Handovers>) -> Arc<SlowBrokerHandover> {
        Arc::new(SlowBrokerHandover { metadata, handovers, state: Mutex::default() })
    }

    /// Locks the state. After an election, it first discards what this node learned in an earlier term.
    fn state(&self) -> MutexGuard<'_, HandoverState> {
        let epoch = self.metadata.controller.leader().borrow().epoch;
        let mut state = self.state.lock();
        if state.epoch < epoch {
            state.epoch = epoch;
            state.tracker.begin_term();
            state.is_resigning = false;
        }
        state
    }

    /// Returns the handover of the broker that has stepped aside, if any.
    pub(crate) fn current_handover(&self) -> Option<Handover> {
        let state = self.state();
        Some(Handover { broker_id: state.tracker.stepped_aside()?, metadata_offset: state.offset })
    }

    /// Records a heartbeat, and starts a handover if one is due.
    pub(crate) fn note_heartbeat(self: &Arc<Self>, id: NodeId, slowness: &Slowness) {
        let Some(scope) = self.decide(id, slowness) else { return };

        let min_isr = self.default_min_isr();
        let plan = move |image: &MetadataImage| plan::step_aside(image, id, scope, min_isr);
        if self.metadata.read(|image| plan(image).is_empty()) {
            return;
        }

        self.state().is_in_progress = true;
        let handing_over = self.handovers.hand_over(move |image| ((), plan(image)));
        let slow_brokers = self.clone();
        self.metadata.node.shutdown.spawn(async move {
            if let Err(refusal) = handing_over.await {
                // The next heartbeat tries again.
                tracing::debug!(broker = id, %refusal, "could not move partitions away from a slow broker");
            }

            let mut state = slow_brokers.state();
            state.offset = slow_brokers.metadata.published_offset();
            state.is_in_progress = false;
        });
    }

    /// Ends the probation of the broker that has stepped aside, and forgets all relapses.
    pub(crate) fn end_probation(&self) {
        self.state().tracker.end_probation();
    }

    /// Rejects an ISR change that would undo a handover.
    pub(crate) fn check_isr(&self, image: &MetadataImage, request: &AlterIsr) -> Result<(), ApiError> {
        let Some(handover) = self.current_handover() else { return Ok(()) };
        plan::check_stays_aside(image, request, handover.broker_id, self.default_min_isr())
    }

    fn default_min_isr(&self) -> usize {
        usize::try_from(self.metadata.node.values().get(key::MIN_INSYNC_REPLICAS)).unwrap_or(1)
    }

    /// Returns which partitions the broker must hand over now, if any.
    fn decide(&self, id: NodeId, slowness: &Slowness) -> Option<HandoverScope> {
        let node = &self.metadata.node;
        let now = node.socket_clock.monotonic();
        let live: Vec<NodeId> = self.metadata.read(|image| image.live_brokers().map(|broker| broker.id).collect());

        let mut state = self.state();
        state.tracker.report(id, slowness, &live, now);
        let cause = slowness.cause.as_deref()?;
        let is_handover_pending =
            state.is_in_progress || state.is_resigning && state.resignation_probation.is_active(now);
        if is_handover_pending
            || !state.tracker.may_hand_over(id, &live)
            || !node.values().get(key::SLOW_BROKER_DETECTION_ENABLE)
        {
            return None;
        }

        // New topics and elections can make the broker a leader again. Its ISR memberships are left to the leaders.
        if state.tracker.stepped_aside() == Some(id) {
            return Some(HandoverScope::Leaderships);
        }

        // A slow active controller first resigns, because it would have to write the handover to its own slow disk.
        if id == node.id && !state.resignation_probation.is_active(now) && self.metadata.controller.resign_as_slow() {
            state.resignation_probation.begin(now);
            state.is_resigning = true;
            return None;
        }

        let probation = state.tracker.step_aside(id, now);
        tracing::warn!(broker = id, ?probation, "moving partitions away from a slow broker: {cause}");
        Some(HandoverScope::Replicas)
    }
}
