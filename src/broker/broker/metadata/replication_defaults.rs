//! Applies the replication defaults that depend on which brokers exist, whenever a broker becomes available.
//!
//! Internal topics, and topics that took the default replication factor, gain the replicas that they are missing. Once
//! all brokers are upgraded, their properties replace a `min.insync.replicas` that an earlier release stored.

use std::time::Duration;

use strandline_controller::MetadataUpdate;
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord, plan};

use crate::coordinators::topics::ALL;
use crate::metadata::ClusterMetadata;
use crate::schemas::SCHEMAS;

/// The delay before the next attempt after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl ClusterMetadata {
    /// Applies the defaults until the future is dropped. Runs on the active controller.
    pub(crate) async fn apply_replication_defaults(&self) {
        let mut updates = self.controller.subscribe();
        // The previous active controller may have left this work unfinished.
        let mut has_new_broker = true;

        loop {
            while has_new_broker && let Err(error) = self.apply_to_current_brokers().await {
                tracing::warn!(%error, "could not apply the replication defaults");
                self.node.socket_clock.sleep(RETRY_DELAY).await;
            }

            let Some(applied) = updates.recv().await else { return };
            has_new_broker = changes_available_brokers(&applied);
            while let Ok(applied) = updates.try_recv() {
                has_new_broker |= changes_available_brokers(&applied);
            }
        }
    }

    async fn apply_to_current_brokers(&self) -> Result<(), ApiError> {
        if self.change_if_needed(|image| Ok(plan::remove_copied_min_in_sync(image))).await? {
            tracing::info!("removed the stored min.insync.replicas: the brokers' properties or the default now apply");
        }

        for topic in self.read(plan::topics_awaiting_replicas) {
            let values = self.node.values();
            let name = topic.clone();
            if self.change_if_needed(move |image| Ok(plan::add_default_replicas(image, &name, &values))).await? {
                tracing::info!(topic, "updated the replicas of a topic that took the default replication factor");
            }
        }

        for topic in ALL.into_iter().chain([&SCHEMAS]) {
            let values = self.node.values();
            if self.change_if_needed(move |image| topic.add_replicas(image, &values)).await? {
                tracing::info!("adding replicas to {}, which was created with fewer", topic.name);
            }
        }
        Ok(())
    }

    /// Writes the records that `decide` returns, and returns whether there were any.
    async fn change_if_needed(
        &self,
        decide: impl Fn(&MetadataImage) -> Result<Vec<MetadataRecord>, ApiError> + Send + 'static,
    ) -> Result<bool, ApiError> {
        // Reading is much cheaper than a change, and there is usually nothing to do.
        if self.read(&decide)?.is_empty() {
            return Ok(false);
        }
        self.change(move |image: &MetadataImage| decide(image).map(|records| (!records.is_empty(), records))).await
    }
}

/// Returns whether these records make a broker available for replicas, or remove one that may run an earlier release.
fn changes_available_brokers(applied: &MetadataUpdate) -> bool {
    let is_relevant = |record: &MetadataRecord| match record {
        MetadataRecord::BrokerRegistrationChange(change) => change.fenced == -1,
        MetadataRecord::RegisterBroker(_) | MetadataRecord::UnregisterBroker(_) => true,
        _ => false,
    };
    match applied {
        MetadataUpdate::Snapshot => true,
        MetadataUpdate::Records { records, .. } => records.iter().any(is_relevant),
    }
}
