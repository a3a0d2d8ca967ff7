//! Warns about records and group offsets that have expired since the snapshot, and that a restored cluster will soon
//! delete.

use std::collections::BTreeMap;
use std::sync::Arc;

use strandline_broker::expiring_groups;
use strandline_common::ids::Timestamp;
use strandline_config::{ConfigValues, topic as key};
use strandline_log::fs::SharedFs;
use strandline_metadata::plan;

use super::access::listed;
use super::assemble::{AssembledLogDir, CopyError, open_log};

/// Returns the warning for a topic whose oldest segment has exceeded its retention.
pub fn expired_records(topic: &str, retention_ms: i64) -> String {
    format!(
        "topic {topic} has records older than its retention.ms of {retention_ms}: the brokers will delete them at \
         their next check, unless you raise it first"
    )
}

impl AssembledLogDir {
    /// Adds a note for each topic with records past its retention, and for groups with expired offsets. `broker` holds
    /// the new brokers' properties.
    pub(super) fn note_expired(
        &mut self,
        fs: &SharedFs,
        broker: &ConfigValues,
        now: Timestamp,
    ) -> Result<(), CopyError> {
        // No broker has the id -1, so only the cluster-wide dynamic configs apply.
        let values = Arc::new(plan::broker_values(&self.image, broker, -1).0);
        let mut expired = BTreeMap::new();
        for id in &self.unchecked_partitions {
            let (topic, _) = plan::topic_values(&self.image, &values, &id.topic);
            let limit = topic.get(key::RETENTION_MS);
            let has_delete_policy = topic.get(key::CLEANUP_POLICY).iter().any(|policy| policy == "delete");
            if limit < 0 || !has_delete_policy || expired.contains_key(&id.topic) {
                continue;
            }

            let is_clean = true;
            let mut log = open_log(fs, &self.root, id, is_clean, now)?;
            let start = self.start_offsets.get(id).copied().unwrap_or(0);
            let oldest = log.segment_infos(now)?.into_iter().find(|segment| segment.end > start);
            log.close_unsynced()?;
            if oldest.is_some_and(|oldest| now.saturating_sub(oldest.max_timestamp) > limit) {
                expired.insert(&id.topic, limit);
            }
        }
        self.notes.extend(expired.into_iter().map(|(topic, limit)| expired_records(topic, limit)));

        let groups = expiring_groups(fs, &self.root, &self.image, &values, now)?;
        if !groups.is_empty() {
            self.notes.push(format!(
                "the offsets of these groups are older than offsets.retention.minutes, so the brokers delete them at their \
                 first check unless it is raised: {}",
                listed(groups)
            ));
        }
        Ok(())
    }
}
