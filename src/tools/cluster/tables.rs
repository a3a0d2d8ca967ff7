//! Reads the topics of in-process brokers as tables, directly from their logs.

use strandline_common::ids::Uuid;
use strandline_config::broker as key;
use strandline_protocol::ErrorCode;
use strandline_scan::LocalLogSource;
use strandline_scan::source::LocalPartition;

use crate::LocalCluster;

/// Returns a scan source over the leader's log of each partition of `topic`, up to the current high watermark.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION; LEADER_NOT_AVAILABLE if the leader of a partition does not run; KAFKA_STORAGE_ERROR if a
/// log cannot be opened; OFFSET_MOVED_TO_TIERED_STORAGE if records are only in the object store.
pub async fn log_source(cluster: &LocalCluster, topic: &str) -> Result<LocalLogSource, ErrorCode> {
    let any = cluster.running().into_iter().next().ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
    let leaders = any.controller().read(|image| {
        let topic = image.topic(topic)?;
        Some(topic.partitions.iter().map(|partition| partition.leader).collect::<Vec<_>>())
    });
    let leaders = leaders.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let mut local = Vec::with_capacity(leaders.len());
    let mut topic_id = Uuid::ZERO;
    for (index, leader) in (0..).zip(leaders) {
        let broker = cluster.broker(leader).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let partition = broker.open_partition(topic, index).await?;
        if partition.is_remote(partition.log_start_offset()) {
            return Err(ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE);
        }
        topic_id = partition.topic_id();
        local.push((index, LocalPartition { reader: partition.log_reader(), end: partition.high_watermark() }));
    }
    Ok(LocalLogSource::new(topic, local.into_iter().collect()).with_id(topic_id))
}

impl LocalCluster {
    /// Returns the URL and options of the object store for remote segments, or `None` if tiered storage is disabled.
    /// The options come from an in-process broker's current config, or else from the static properties.
    pub fn store_of_remote_segments(&self) -> Option<(String, String)> {
        let values = match self.running().first() {
            Some(broker) => broker.node().values(),
            None => self.members.first().settings.values().ok()?.into(),
        };
        let url = values.get(key::OBJECT_STORE_URL).filter(|_| values.get(key::REMOTE_LOG_STORAGE_SYSTEM_ENABLE))?;
        // An in-memory store is accessible only to its own broker.
        (!url.starts_with("memory:")).then_some(())?;
        Some((url, values.get(key::OBJECT_STORE_OPTIONS).unwrap_or_default()))
    }
}
