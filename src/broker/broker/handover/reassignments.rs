//! Completes the reassignments that remove a running leader. Only the active controller does this.

use std::sync::Arc;
use std::time::Duration;

use strandline_controller::MetadataUpdate;
use strandline_metadata::{MetadataImage, MetadataRecord, plan};

use super::Handovers;

/// How long a leader serves producers between two attempts to drain it.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

impl Handovers {
    /// Hands over each partition whose reassignment only waits for that, until the future is dropped.
    pub(crate) async fn complete_reassignments(self: &Arc<Self>) {
        let mut updates = self.metadata.controller.subscribe();
        loop {
            while !self.try_complete_reassignments().await {
                self.metadata.node.socket_clock.sleep(RETRY_BACKOFF).await;
            }

            let mut may_be_due = false;
            while !may_be_due || !updates.is_empty() {
                let Some(update) = updates.recv().await else { return };
                may_be_due |= self.metadata.read(|image| may_allow_completion(image, &update));
            }
        }
    }

    /// Returns whether no reassignment is left waiting for a handover.
    async fn try_complete_reassignments(self: &Arc<Self>) -> bool {
        if self.metadata.read(|image| plan::complete_reassignments(image).is_empty()) {
            return true;
        }
        match self.hand_over(|image| ((), plan::complete_reassignments(image))).await {
            Ok(outcome) => outcome.is_complete(),
            Err(refusal) => {
                tracing::warn!(%refusal, "could not complete a reassignment: retrying");
                false
            }
        }
    }
}

/// Returns whether an update changes a partition that is being reassigned, or a broker that may become its leader.
fn may_allow_completion(image: &MetadataImage, update: &MetadataUpdate) -> bool {
    let is_relevant = |record: &MetadataRecord| match record {
        MetadataRecord::PartitionChange(change) => {
            let topic = image.topic_by_id(change.topic_id);
            let partition = topic.and_then(|topic| image.partition(&topic.name, change.partition_id));
            partition.is_some_and(|partition| partition.is_reassigning())
        }
        MetadataRecord::BrokerRegistrationChange(_) => true,
        _ => false,
    };
    match update {
        MetadataUpdate::Snapshot => true,
        MetadataUpdate::Records { records, .. } => records.iter().any(is_relevant),
    }
}
