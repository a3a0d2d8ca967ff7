//! Commits planned leader changes, each once its leader is drained. Only the active controller uses it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, TopicIdPartition};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord, plan};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::broker_heartbeat::PartitionDrain;
use tokio::sync::{oneshot, watch};

use super::requests::{DrainRequests, HandoverId};
use crate::metadata::ClusterMetadata;
use crate::timers::BrokerTimers;

/// How long a handover waits for its drains, beyond the heartbeat interval in which the leaders learn of them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a waiting handover is planned again, because its leaders may have been fenced.
const REPLAN_INTERVAL: Duration = Duration::from_millis(250);

/// The result of a handover.
#[derive(Debug)]
pub(crate) struct HandoverOutcome<T> {
    /// What the plan returned before any of its records was committed.
    pub(crate) result: T,
    /// The partitions that keep their leader, because their drains timed out.
    undrained: BTreeSet<TopicIdPartition>,
}

impl<T> HandoverOutcome<T> {
    /// Returns whether all planned records were committed.
    pub(crate) fn is_complete(&self) -> bool {
        self.undrained.is_empty()
    }

    /// Returns the error for a partition whose drain timed out.
    pub(crate) fn drain_error(&self, image: &MetadataImage, topic: &str, partition: i32) -> Option<ApiError> {
        self.undrained.get(&TopicIdPartition { topic_id: image.topic(topic)?.id, partition })?;
        let message = format!(
            "{topic}-{partition} keeps its leader, because its followers did not catch up in time: retry when they lag \
             less"
        );
        Some(ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message))
    }
}

/// The handovers in progress.
#[derive(Debug)]
pub(crate) struct Handovers {
    pub(super) metadata: Arc<ClusterMetadata>,
    /// Lock this after the metadata image, never before it.
    requests: Mutex<DrainRequests>,
    drain_completed: watch::Sender<()>,
}

impl Handovers {
    pub(crate) fn new(metadata: Arc<ClusterMetadata>) -> Arc<Handovers> {
        Arc::new(Handovers { metadata, requests: Mutex::default(), drain_completed: watch::Sender::new(()) })
    }

    /// Commits the records that `plan` returns. A record that replaces a running leader is withheld until that leader
    /// is drained, so `plan` is called repeatedly, and must omit the changes that are already in the image.
    ///
    /// The drains are requested before this function returns, so that the response to the current heartbeat lists them.
    /// A heartbeat handler must not await the result, which depends on further heartbeats.
    ///
    /// # Errors
    /// The errors of [`ClusterMetadata::change`].
    pub(crate) fn hand_over<T, P>(
        self: &Arc<Self>,
        plan: P,
    ) -> impl Future<Output = Result<HandoverOutcome<T>, ApiError>> + use<T, P>
    where
        T: Send + 'static,
        P: Fn(&MetadataImage) -> (T, Vec<MetadataRecord>) + Send + Sync + 'static,
    {
        let quorum_epoch = self.metadata.controller.leader().borrow().epoch;
        let id = self.requests.lock().next_id(quorum_epoch);
        self.metadata.read(|image| self.withhold(id, image, &mut plan(image).1));

        // A separate task survives cancellation of the caller. Otherwise, a leader could resume appending while the
        // record that replaces it is being committed.
        let (sender, receiver) = oneshot::channel();
        let handovers = self.clone();
        self.metadata.node.shutdown.spawn(async move {
            let outcome = handovers.commit_when_drained(id, Arc::new(plan)).await;
            handovers.requests.lock().retain(id, |_| false);
            // The caller may have been cancelled.
            let _ = sender.send(outcome);
        });
        async { receiver.await.unwrap_or_else(|_| Err(stopping_error())) }
    }

    async fn commit_when_drained<T: Send + 'static>(
        self: &Arc<Self>,
        id: HandoverId,
        plan: Arc<impl Fn(&MetadataImage) -> (T, Vec<MetadataRecord>) + Send + Sync + 'static>,
    ) -> Result<HandoverOutcome<T>, ApiError> {
        let node = &self.metadata.node;
        let timeout = BrokerTimers::conservative(&node.values()).heartbeat_interval + DRAIN_TIMEOUT;
        let deadline = node.socket_clock.monotonic() + timeout;
        let mut drain_completed = self.drain_completed.subscribe();

        let mut outcome = self.commit_drained(id, plan.clone()).await?;
        while !outcome.is_complete() && node.socket_clock.monotonic() < deadline {
            tokio::select! {
                _ = drain_completed.changed() => {}
                () = node.socket_clock.sleep(REPLAN_INTERVAL) => {}
                () = node.shutdown.begun() => return Err(stopping_error()),
            }
            outcome.undrained = self.commit_drained(id, plan.clone()).await?.undrained;
        }

        if !outcome.is_complete() {
            tracing::warn!(
                partitions = outcome.undrained.len(),
                "a handover is postponed, because followers did not catch up with their leaders within {timeout:?}"
            );
        }
        Ok(outcome)
    }

    /// Plans once, and commits the records that need no further drain.
    async fn commit_drained<T: Send + 'static>(
        self: &Arc<Self>,
        id: HandoverId,
        plan: Arc<impl Fn(&MetadataImage) -> (T, Vec<MetadataRecord>) + Send + Sync + 'static>,
    ) -> Result<HandoverOutcome<T>, ApiError> {
        let handovers = self.clone();
        let decide = move |image: &MetadataImage| {
            let (result, mut records) = plan(image);
            let undrained = handovers.withhold(id, image, &mut records);
            Ok((HandoverOutcome { result, undrained }, records))
        };
        let outcome = self.metadata.change(decide).await?;

        // Withdraw the other drains only now, because a leader resumes unless the metadata names its successor.
        self.requests.lock().retain(id, |partition| outcome.undrained.contains(partition));
        Ok(outcome)
    }

    /// Removes the records that would replace an undrained leader, requests those drains, and returns their partitions.
    fn withhold(
        &self,
        id: HandoverId,
        image: &MetadataImage,
        records: &mut Vec<MetadataRecord>,
    ) -> BTreeSet<TopicIdPartition> {
        let mut requests = self.requests.lock();
        let mut undrained = BTreeSet::new();
        records.retain(|record| match plan::replaced_leader(image, record) {
            Some(leadership) if !requests.request(id, leadership) => {
                undrained.insert(leadership.partition);
                false
            }
            _ => true,
        });
        undrained
    }

    /// Records the drains that a heartbeat reports. `None` means that the broker runs a release that cannot drain, so
    /// nothing waits for it.
    pub(crate) fn note_completed(&self, leader: NodeId, drains: Option<Vec<PartitionDrain>>) {
        let mut requests = self.requests.lock();
        let drains = drains.unwrap_or_else(|| requests.for_leader(leader));

        let mut has_progress = false;
        for drain in &drains {
            has_progress |= requests.complete(leader, drain);
        }
        if has_progress {
            self.drain_completed.send_replace(());
        }
    }

    /// Returns the drains for a heartbeat response.
    pub(crate) fn requested_drains(&self, leader: NodeId) -> Vec<PartitionDrain> {
        self.requests.lock().for_leader(leader)
    }
}

fn stopping_error() -> ApiError {
    ApiError::new(ErrorCode::NOT_CONTROLLER, "the broker is stopping")
}
