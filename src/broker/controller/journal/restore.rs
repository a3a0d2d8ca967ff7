//! Restores the metadata log's state at startup, and upgrades a log that has no entry indexes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp};
use strandline_log::LogDir;
use strandline_metadata::{MetadataImage, MetadataRecord};

use super::{ActiveSegment, LatestSnapshot, MetadataLog, RestoredMetadataState};
use crate::error::ControllerError;
use crate::snapshot::{self, SnapshotId};
use crate::types::{QuorumNode, StoredMembership, log_id, membership};
use crate::{batches, from_kafka};

impl MetadataLog {
    /// Rebuilds the in-memory state from the newest snapshot, if any, and the log after it.
    pub(super) fn restore(
        &mut self,
        dir: &LogDir,
        newest: Option<(SnapshotId, Bytes)>,
        node: &QuorumNode,
        now: Timestamp,
    ) -> Result<RestoredMetadataState, ControllerError> {
        let content =
            newest.map(|(id, bytes)| Ok::<_, ControllerError>((id, snapshot::decode(&bytes)?))).transpose()?;
        let local_node = content.as_ref().and_then(|(_, content)| {
            let members =
                content.position.iter().flat_map(|(_, membership)| membership.nodes().map(|(_, member)| member));
            members.chain(&content.initial_voters).find(|voter| voter.id == node.id).cloned()
        });

        let restored = match content {
            Some((id, snapshot::SnapshotContent { image, position: Some((last_log_id, membership)), .. })) => {
                self.voters = membership.voter_ids().collect();
                self.first_index = last_log_id.index + 1;
                self.last_purged = Some(last_log_id);
                self.snapshot =
                    Some(LatestSnapshot { id, last_log_id, membership: membership.clone(), unwritten_content: None });
                self.scan(id.offset)?;
                Ok(RestoredMetadataState {
                    image,
                    last_log_id: Some(last_log_id),
                    membership,
                    end_offset: id.offset,
                    ..RestoredMetadataState::default()
                })
            }
            None if self.log.log_end_offset() == 0 => Ok(RestoredMetadataState::default()),
            // The log dir was just formatted. Its bootstrap snapshot supplies the initial voters and records.
            Some((snapshot::BOOTSTRAP_SNAPSHOT, content)) if self.log.log_end_offset() == 0 => {
                let bootstrap_records = content.image.records();
                Ok(RestoredMetadataState {
                    initial_voters: content.initial_voters,
                    bootstrap_records,
                    ..RestoredMetadataState::default()
                })
            }
            // The snapshot from formatting the log dir may still exist.
            None | Some((snapshot::BOOTSTRAP_SNAPSHOT, _)) if self.begins_with_voters()? => {
                self.scan(0)?;
                Ok(RestoredMetadataState::default())
            }
            // The log has no Raft entry indexes, because Kafka or an earlier release wrote it.
            content => {
                let (id, image) = match content {
                    Some((id, content)) => (id, content.image),
                    None => (SnapshotId { offset: self.log.log_start_offset(), epoch: 0 }, MetadataImage::default()),
                };
                self.upgrade_unindexed_log(dir, id, image, node, now)
            }
        };

        restored.map(|restored| RestoredMetadataState { local_node, ..restored })
    }

    /// Returns whether the log begins with a membership entry that Strandline wrote.
    fn begins_with_voters(&self) -> Result<bool, ControllerError> {
        if self.log.log_start_offset() > 0 {
            return Ok(false);
        }
        let max_bytes = 1;
        let min_one_batch = true;
        let read = self.log.reader().read(0, max_bytes, Offset::MAX, min_one_batch)?;
        Ok(batches::membership_of(&read.records)?.is_some())
    }

    /// Upgrades a log without entry indexes: replays everything after snapshot `id`, and writes a new snapshot that
    /// includes the indexes.
    fn upgrade_unindexed_log(
        &mut self,
        dir: &LogDir,
        id: SnapshotId,
        mut image: MetadataImage,
        node: &QuorumNode,
        now: Timestamp,
    ) -> Result<RestoredMetadataState, ControllerError> {
        let mut end_offset = id.offset.max(self.log.log_start_offset());
        let reader = self.log.reader();
        // A log without entry indexes was written by Kafka if it has control batches or record types that Strandline
        // ignores.
        let mut written_by_kafka = false;
        let mut cursor = reader.batches(end_offset..Offset::MAX);

        while let Some(batch) = cursor.next_batch()? {
            let batch_error = |source| ControllerError::Batch { offset: end_offset, source };
            batch.verify_crc().map_err(batch_error)?;
            let body = batch.body(batches::MAX_BATCH).map_err(batch_error)?;

            if !batch.is_control() {
                for record in body.iter() {
                    let record = record.map_err(batch_error)?;
                    if record.offset >= end_offset
                        && let Some(value) = record.value
                    {
                        snapshot::apply(&mut image, value, record.offset)?;
                    }
                }
            }

            end_offset = batch.next_offset();
            written_by_kafka |= batch.is_control();
        }

        let epoch = self.log.leader_epochs().latest().unwrap_or(0).max(id.epoch);
        written_by_kafka |= image.records().iter().any(|record| matches!(record, MetadataRecord::Other { .. }));
        if written_by_kafka {
            self.log = from_kafka::start_continuation_log(dir, &mut self.log, end_offset, now)?;
            image.mark_topics_from_kafka();
            let skipped = image.set_next_producer_id(from_kafka::first_producer_id(now));
            skipped.map_err(|source| ControllerError::Image { offset: end_offset, source })?;
        }

        let last_log_id = log_id(epoch, 0);
        let voters = membership(&[BTreeSet::from([node.id])], BTreeMap::from([(node.id, node.clone())]));
        let membership = StoredMembership::new(Some(last_log_id), voters);
        self.voters = vec![node.id];
        self.first_index = 1;
        self.last_purged = Some(last_log_id);

        let id = SnapshotId { offset: end_offset, epoch };
        let bytes = snapshot::encode(id, &image.records(), last_log_id, &membership, now)?;
        self.log.flush()?;
        snapshot::write(self.fs.as_ref(), self.log.dir(), id, &bytes)?;
        self.snapshot =
            Some(LatestSnapshot { id, last_log_id, membership: membership.clone(), unwritten_content: None });
        if written_by_kafka {
            from_kafka::mark_converted(self.fs.as_ref(), self.log.dir(), end_offset)?;
        }

        self.bytes_since_snapshot = 0;
        self.clean_up(ActiveSegment::Roll, now)?;
        tracing::info!(name = id.name(), "took over the metadata log of a single controller");
        Ok(RestoredMetadataState {
            image,
            last_log_id: Some(last_log_id),
            membership,
            end_offset,
            ..RestoredMetadataState::default()
        })
    }
}
