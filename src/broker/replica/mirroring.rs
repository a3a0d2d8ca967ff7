//! The leader side of a mirror topic's partition: only the mirror may append, and only at the log end that it expects.

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp};
use strandline_config::mirror::read_only;
use strandline_log::{AppendInfo, AppendOptions, AppendOrigin, Log, TieredLogStart};
use strandline_metrics::traffic::TopicCounterKind;
use strandline_record::batches;

use super::error::PartitionAppendError;
use super::partition::{Partition, PendingProduceAck, ReplicaRole, RequiredAcks};

/// The result of appending mirrored batches.
#[derive(Debug)]
pub struct MirroredAppend {
    /// The new log end offset.
    pub log_end: Offset,
    /// A handle for awaiting replication.
    pub replication: PendingProduceAck,
}

impl Partition {
    /// Returns the error message for producers if this partition belongs to a mirror topic.
    pub fn mirror_refusal(&self) -> Option<String> {
        self.inner.lock().log.config().mirror_of.as_deref().map(|cluster_id| read_only(&self.id.topic, cluster_id))
    }

    /// Rejects a client append. A transaction marker is acknowledged without being written, so that a rejected
    /// producer's transaction can still end.
    pub(super) fn reject_as_mirror(
        &self,
        log: &Log,
        append_options: AppendOptions,
    ) -> Result<AppendInfo, PartitionAppendError> {
        if append_options.origin == AppendOrigin::Client {
            let cluster_id = log.config().mirror_of.as_deref().unwrap_or_default();
            return Err(PartitionAppendError::Mirror(read_only(&self.id.topic, cluster_id)));
        }

        let end = log.log_end_offset();
        let log_start_offset = log.log_start_offset();
        Ok(AppendInfo {
            first_offset: end,
            last_offset: end - 1,
            log_append_time: -1,
            log_start_offset,
            is_duplicate: true,
            size: 0,
        })
    }

    /// Appends mirrored batches if the log ends at `expected_end`. Also advances the log start offset toward
    /// `log_start`, up to the high watermark; a `log_start` beyond the log end empties the log.
    ///
    /// # Errors
    /// [`PartitionAppendError::OtherEnd`], [`PartitionAppendError::Stopping`], [`PartitionAppendError::Mirror`] if the
    /// topic is not a mirror, or any error of an `acks=all` append.
    pub fn append_mirrored(
        &self,
        records: &Bytes,
        expected_end: Offset,
        log_start: Offset,
        now: Timestamp,
    ) -> Result<MirroredAppend, PartitionAppendError> {
        let stalls = &self.shared_state.stalls;
        let (mut guard, lock_wait) = stalls.lock(&self.inner);
        let inner = &mut *guard;
        let ReplicaRole::Leading(leadership) = &mut inner.role else {
            return Err(PartitionAppendError::NotLeader(self.leader_hint()));
        };
        let log = &mut inner.log;
        let epoch = self.leader_epoch();
        if log.config().mirror_of.is_none() {
            return Err(PartitionAppendError::Mirror(format!("topic {:?} is not mirroring", self.id.topic)));
        }

        let previous_log_start = log.log_start_offset();
        let end = log.log_end_offset();
        if log.config().is_mirror_stopping {
            // The end is not final until it is committed, because a new leader may be missing records above the high
            // watermark.
            let is_final = leadership.high_watermark() >= end;
            return Err(PartitionAppendError::Stopping { end: if is_final { end } else { -1 } });
        }
        if end != expected_end {
            let max_bytes = 1;
            let min_one_batch = true;
            let last_batch =
                self.reader.read(end - 1, max_bytes, end, min_one_batch).map(|read| read.records).unwrap_or_default();
            // A mirrored batch carries its leader epoch from the source cluster in the base sequence field.
            let source_epoch = batches(&last_batch).flatten().next().map_or(-1, |batch| batch.base_sequence());
            return Err(PartitionAppendError::OtherEnd { end, source_epoch });
        }

        if !records.is_empty() {
            self.check_disk_space(AppendOrigin::Client, RequiredAcks::All)?;
        }
        if leadership.isr_size() < leadership.effective_min_isr() {
            return Err(PartitionAppendError::NotEnoughReplicas {
                in_sync: leadership.isr_size(),
                needed: leadership.effective_min_isr(),
            });
        }

        log.release_replicated_txns(leadership.high_watermark());
        // The source's log starts beyond this log's end, so restart there. Mirrored offsets must be below `MAX / 2`.
        if (end + 1..Offset::MAX / 2).contains(&log_start) {
            log.restart_after_remote_log(&TieredLogStart::empty(log_start), now)
                .map_err(strandline_log::AppendError::from)?;
            log.assign_leader_epoch(epoch);
        }
        log.delete_records(log_start.min(leadership.high_watermark()));

        // The log may have grown even if the append fails, so the error is returned only after updating the leader
        // state.
        let appended = stalls.append(log, lock_wait, |log| log.append_mirrored(records, epoch, now));
        if log.log_start_offset() != previous_log_start {
            self.shared_state.note_log_start();
        }

        let replication =
            PendingProduceAck { offset: log.log_end_offset(), leadership_period: inner.leadership_period };
        let effects = leadership.handle_append(self.log_ends(log), self.shared_state.now(), &self.isr_eligibility());
        self.publish_leader_state(inner);
        drop(guard);

        self.apply_effects(effects);
        self.wake_followers();
        let record_count = appended?;

        if let Some(traffic) = self.traffic() {
            traffic.add(TopicCounterKind::RecordsIn, record_count);
            traffic.add(TopicCounterKind::BytesIn, records.len() as u64);
        }
        Ok(MirroredAppend { log_end: replication.offset, replication })
    }
}
