//! The leader's write path: appending batches, and waiting for the ISR to replicate them (acks=all).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{Timestamp, TopicIdPartition};
use strandline_log::{AppendError, AppendInfo, AppendOptions, AppendOrigin, FirstTxnBatch, Log, TxnVerificationGuard};
use strandline_metrics::traffic::TopicCounterKind;
use strandline_protocol::ErrorCode;

use super::{NON_TRANSACTIONAL, Partition, PendingProduceAck, ReplicaRole};
use crate::durability::StoreTiming;
use crate::error::PartitionAppendError;
use crate::isr::LeaderState;
use crate::waiters::PartitionWaiter;

/// Whether an append requires `min.insync.replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredAcks {
    /// The leader may be the only in-sync replica (`acks=0` or `acks=1`).
    Leader,
    /// At least `min.insync.replicas` must store the append (`acks=all`).
    All,
}

impl RequiredAcks {
    /// Interprets the `acks` field of a Produce request.
    pub fn from_request(acks: i16) -> RequiredAcks {
        if acks == -1 { RequiredAcks::All } else { RequiredAcks::Leader }
    }
}

impl Partition {
    /// Appends a producer's batches atomically, and wakes the requests waiting for them.
    ///
    /// # Errors
    /// [`PartitionAppendError`]. Nothing was appended, except that a storage error may leave the batches in the log.
    pub fn append(&self, records: Bytes, now: Timestamp) -> Result<AppendInfo, PartitionAppendError> {
        self.append_as_leader(records, NON_TRANSACTIONAL, now, RequiredAcks::Leader).map(|(appended, _)| appended)
    }

    /// Like [`Partition::append`], but enforces `min.insync.replicas`. Also returns a handle for awaiting replication,
    /// or `None` if the batches are already committed.
    ///
    /// # Errors
    /// The same as for [`Partition::append`], or [`PartitionAppendError::NotEnoughReplicas`].
    pub fn append_acks_all(
        &self,
        records: Bytes,
        now: Timestamp,
    ) -> Result<(AppendInfo, Option<PendingProduceAck>), PartitionAppendError> {
        self.append_as_leader(records, NON_TRANSACTIONAL, now, RequiredAcks::All)
    }

    /// Registers a transaction's first batch before the coordinator verifies it. Returns the guard for the append.
    ///
    /// # Errors
    /// This broker is not the leader, or the log would reject the batch regardless of the verification.
    pub fn begin_verification(
        &self,
        batch: FirstTxnBatch,
        now: Timestamp,
    ) -> Result<TxnVerificationGuard, PartitionAppendError> {
        let mut inner = self.inner.lock();
        match inner.role {
            ReplicaRole::Leading(_) => Ok(inner.log.begin_verification(batch, now)?),
            ReplicaRole::Following => Err(PartitionAppendError::NotLeader(self.leader_hint())),
        }
    }

    /// Appends batches with explicit `options`. With [`RequiredAcks::All`], it enforces `min.insync.replicas` like
    /// [`Partition::append_acks_all`].
    ///
    /// # Errors
    /// The same as for [`Partition::append_acks_all`].
    pub fn append_as_leader(
        &self,
        records: Bytes,
        options: AppendOptions,
        now: Timestamp,
        acks: RequiredAcks,
    ) -> Result<(AppendInfo, Option<PendingProduceAck>), PartitionAppendError> {
        let append = |log: &mut Log| log.append(records, self.leader_epoch(), options, now);
        self.append_with(options, acks, StoreTiming::Immediate, append)
    }

    /// Like [`Partition::append_as_leader`] with [`RequiredAcks::All`], for batches that no request waits for. They
    /// share the sync of the next append, unless that takes more than a few milliseconds to arrive.
    ///
    /// # Errors
    /// The same as for [`Partition::append_acks_all`].
    pub fn append_deferrable(
        &self,
        records: Bytes,
        options: AppendOptions,
        now: Timestamp,
    ) -> Result<(AppendInfo, Option<PendingProduceAck>), PartitionAppendError> {
        let append = |log: &mut Log| log.append(records, self.leader_epoch(), options, now);
        self.append_with(options, RequiredAcks::All, StoreTiming::Deferred, append)
    }

    /// Runs `append` if this broker is allowed to append, then updates the high watermark and wakes the followers.
    pub(crate) fn append_with(
        &self,
        options: AppendOptions,
        acks: RequiredAcks,
        store_timing: StoreTiming,
        append: impl FnOnce(&mut Log) -> Result<AppendInfo, AppendError>,
    ) -> Result<(AppendInfo, Option<PendingProduceAck>), PartitionAppendError> {
        let stalls = &self.shared_state.stalls;
        let (mut guard, lock_wait) = stalls.lock(&self.inner);
        let inner = &mut *guard;
        let ReplicaRole::Leading(leadership) = &mut inner.role else {
            return Err(PartitionAppendError::NotLeader(self.leader_hint()));
        };
        if inner.log.config().mirror_of.is_some() {
            return self.reject_as_mirror(&inner.log, options).map(|skipped| (skipped, None));
        }

        let is_from_producer = options.origin == AppendOrigin::Client;
        if is_from_producer && !leadership.is_sole_replica() && self.is_draining() {
            return Err(PartitionAppendError::Draining);
        }
        self.check_disk_space(options.origin, acks)?;
        let in_sync = leadership.isr_size();
        let needed = leadership.effective_min_isr();
        if acks == RequiredAcks::All && in_sync < needed {
            return Err(PartitionAppendError::NotEnoughReplicas { in_sync, needed });
        }

        inner.log.release_replicated_txns(leadership.high_watermark());
        let appended = stalls.append(&mut inner.log, lock_wait, append)?;
        let replication =
            PendingProduceAck { offset: appended.last_offset + 1, leadership_period: inner.leadership_period };
        if is_from_producer {
            inner.produced_end = inner.produced_end.max(replication.offset);
        }
        let pending_replication = |leadership: &LeaderState| {
            let is_committed = leadership.high_watermark() >= replication.offset;
            (!is_committed).then_some(replication)
        };
        if appended.is_duplicate {
            // The log is unchanged, but a retry must not be acknowledged before the original batch is committed.
            return Ok((appended, pending_replication(leadership)));
        }

        if let Some(traffic) = &self.traffic {
            let record_count = appended.last_offset - appended.first_offset + 1;
            traffic.add(TopicCounterKind::RecordsIn, u64::try_from(record_count).unwrap_or(0));
            traffic.add(TopicCounterKind::BytesIn, appended.size as u64);
        }

        // Without followers there is no lag to measure, so skip reading the clock.
        let now = if leadership.is_sole_replica() { Duration::ZERO } else { self.shared_state.now() };
        let ends = self.log_ends_with(&inner.log, store_timing);
        let effects = leadership.handle_append(ends, now, &self.isr_eligibility());
        let pending = pending_replication(leadership);
        self.publish_leader_state(inner);
        drop(guard);

        // `apply_effects` wakes the followers only if the high watermark advanced.
        if !effects.high_watermark_advanced {
            self.wake_followers();
        }
        self.apply_effects(effects);
        Ok((appended, pending))
    }

    fn is_draining(&self) -> bool {
        let id = TopicIdPartition { topic_id: self.topic_id, partition: self.id.partition };
        self.shared_state.draining.contains(id, self.leader_epoch())
    }

    /// Returns the result of an append that waits for all in-sync replicas, or `None` while it is pending.
    pub fn replication_result(&self, append: PendingProduceAck) -> Option<Result<(), ErrorCode>> {
        let inner = self.inner.lock();
        if inner.leadership_period != append.leadership_period {
            // A drained leader can be replaced before it has answered. An error would make the producer repeat a
            // committed batch.
            let was_committed = inner.leadership_period == append.leadership_period + 1
                && append.offset <= inner.previous_period_high_watermark;
            return Some(if was_committed { Ok(()) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) });
        }

        let ReplicaRole::Leading(leadership) = &inner.role else { return Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)) };
        if leadership.high_watermark() < append.offset {
            let is_lost = inner.log.needs_reopening() && inner.log.committable_end() < append.offset;
            return is_lost.then_some(Err(ErrorCode::KAFKA_STORAGE_ERROR));
        }

        // The append is committed, but the ISR may have shrunk below `min.insync.replicas` in the meantime.
        let has_min_isr = leadership.effective_min_isr() <= leadership.maximal_isr_size();
        Some(if has_min_isr { Ok(()) } else { Err(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND) })
    }

    /// Registers `waiter` to be woken when [`Partition::replication_result`] may have a result for `append`.
    pub fn wait_for_replication(&self, waiter: &Arc<PartitionWaiter>, append: PendingProduceAck) {
        self.commit_waiters.add(waiter, append.offset);
    }

    /// Waits until [`Partition::replication_result`] has a result, and returns it.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS_AFTER_APPEND, KAFKA_STORAGE_ERROR if the append cannot be stored, or NOT_LEADER_OR_FOLLOWER
    /// if another broker becomes the leader before the result is known.
    pub async fn await_replication(&self, append: PendingProduceAck) -> Result<(), ErrorCode> {
        self.commit_waiters.until(append.offset, || self.replication_result(append)).await
    }
}
