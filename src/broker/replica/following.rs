//! The follower side of a partition: applies the leader's fetch responses.
//!
//! A follower's log is a copy of its leader's. Batches are appended unchanged, with the leader's offsets, epochs and
//! producer IDs. If an epoch ended at a lower offset on the leader, the follower's later records never reached the
//! current leader, and the follower truncates them. Records below the high watermark are truncated only after an
//! unclean election.
//!
//! Each operation receives the [`FetchPosition`] that was requested, so that a stale response is rejected.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_log::leader_epoch::LeaderEpochEnd;
use strandline_log::{AppendError, Log, TieredLogStart};
use strandline_metrics::traffic::TopicCounterKind;
use strandline_record::batches;

use super::error::FollowerAppendError;
use super::lost_records::RecordLoss;
use super::partition::{Partition, PartitionInner, ReplicaRole};

/// A follower's fetch position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchPosition {
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The next offset that the follower needs.
    pub offset: Offset,
    /// The epoch of the follower's last record, -1 if there is none.
    pub last_fetched_epoch: LeaderEpoch,
    /// The follower's log start offset.
    pub log_start_offset: Offset,
    /// The follower's high watermark.
    pub high_watermark: Offset,
}

/// A leader's response for a partition.
#[derive(Debug, Clone, Default)]
pub struct LeaderFetchData {
    /// The record batches. The last batch may be incomplete.
    pub records: Bytes,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The leader's log start offset.
    pub log_start_offset: Offset,
}

impl Partition {
    /// Returns the position from which this follower fetches.
    ///
    /// # Errors
    /// [`FollowerAppendError::Overtaken`] if this broker is not a follower; [`FollowerAppendError::Storage`] if its log
    /// cannot be written.
    pub fn begin_following(&self, now: Timestamp) -> Result<FetchPosition, FollowerAppendError> {
        let lock_if_following = || {
            let inner = self.inner.lock();
            let may_fetch = matches!(inner.role, ReplicaRole::Following) && !self.awaits_repair_decision();
            if may_fetch { Ok(inner) } else { Err(FollowerAppendError::Overtaken) }
        };

        // Without epochs, the offset where this log diverges from the leader's cannot be found. So everything above the
        // high watermark is truncated.
        let inner = lock_if_following()?;
        let high_watermark = self.high_watermark();
        if inner.log.leader_epochs().latest().is_some() || inner.log.log_end_offset() <= high_watermark {
            return Ok(self.position(&inner));
        }
        drop(inner);

        self.shared_state.with_lowered_checkpoints(&self.id, high_watermark, || {
            let mut inner = lock_if_following()?;
            inner.log.truncate_to(high_watermark, now)?;
            Ok(self.position(&inner))
        })
    }

    /// Appends the leader's response to the fetch at `requested`, and applies its high watermark and log start offset.
    ///
    /// # Errors
    /// [`FollowerAppendError`]. Batches that were appended before the failure stay.
    pub fn append_fetched(
        &self,
        requested: &FetchPosition,
        data: LeaderFetchData,
        now: Timestamp,
    ) -> Result<FetchPosition, FollowerAppendError> {
        let stalls = &self.shared_state.stalls;
        let (mut inner, lock_wait) = stalls.lock(&self.inner);
        self.check_fetch_position(&inner, requested)?;
        inner.leader_high_watermark = data.high_watermark;

        // The leader cannot detect divergence before its log start offset, because it has discarded those epochs. Empty
        // the log: merely advancing its start offset would let unverified records reappear after a crash.
        let has_unverified_records =
            requested.last_fetched_epoch < requested.leader_epoch && requested.log_start_offset < requested.offset;
        if has_unverified_records && data.log_start_offset == requested.offset {
            // Producer state is reliable only if all records were committed. After an unclean election, the marker of
            // an open transaction might never arrive.
            if self.high_watermark().min(inner.log.last_stable_offset()) >= requested.offset {
                inner.log.remove_all_records(now)?;
            } else {
                inner.log.truncate_fully_and_start_at(requested.offset, now)?;
            }
        }

        if let Some(traffic) = self.traffic() {
            traffic.add(TopicCounterKind::ReplicationIn, data.records.len() as u64);
        }

        // DeleteRecords may set the log start offset inside a batch, which the leader sends as a whole.
        let log_start = inner.log.log_start_offset();
        let first_batch = batches(&data.records).next().and_then(Result::ok);
        let straddling = first_batch
            .filter(|batch| batch.base_offset() < requested.offset && requested.offset <= batch.last_offset());
        if let Some(batch) = straddling.filter(|batch| log_start == requested.offset && batch.verify_crc().is_ok()) {
            inner.log.truncate_fully_and_start_at(batch.base_offset(), now)?;
        }

        let result = stalls.append(&mut inner.log, lock_wait, |log| append_in_chunks(log, data.records, now));
        let log_end = inner.log.log_end_offset();
        let has_appended = log_end > requested.offset;
        inner.log.delete_records(data.log_start_offset.max(log_start));
        if inner.log.log_start_offset() != requested.log_start_offset {
            self.shared_state.note_log_start();
        }

        // The log may have been truncated above, and the high watermark must never exceed its end.
        let previous_high_watermark = self.high_watermark.fetch_min(log_end, Ordering::AcqRel).min(log_end);
        let high_watermark = data.high_watermark.min(log_end).max(inner.log.log_start_offset());
        if high_watermark > previous_high_watermark {
            self.high_watermark.store(high_watermark, Ordering::Release);
            inner.log.release_replicated_txns(high_watermark);
        }
        // Start storing the records now, so that the partitions of one response share a round.
        self.log_ends(&inner.log);
        let position = self.position(&inner);
        drop(inner);

        if high_watermark > previous_high_watermark {
            self.commit_waiters.wake(high_watermark);
        }

        match result {
            Err(AppendError::Storage(error)) => Err(error.into()),
            Err(error) if !has_appended => Err(error.into()),
            // Keep the valid batches. The next fetch starts at the bad batch.
            _ => Ok(position),
        }
    }

    /// Truncates the records that diverge from the leader's log, in which `epoch` ends at `leader_end`.
    ///
    /// # Errors
    /// [`FollowerAppendError`].
    pub fn truncate_diverging(
        &self,
        requested: &FetchPosition,
        epoch: LeaderEpoch,
        leader_end: Offset,
        now: Timestamp,
    ) -> Result<FetchPosition, FollowerAppendError> {
        let inner = self.lock_as_follower(requested)?;
        let log_end = inner.log.log_end_offset();
        let LeaderEpochEnd { epoch: local_epoch, end_offset: local_end } =
            inner.log.leader_epochs().end_offset_for(epoch, log_end);
        let truncation_offset = match local_epoch {
            // This log has neither the epoch nor an earlier one.
            -1 => leader_end,
            // This log lacks the leader's epoch: truncate to the end of the previous one, and fetch again.
            local_epoch if local_epoch != epoch => local_end,
            _ => local_end.min(leader_end),
        };
        drop(inner);

        self.truncate(requested, truncation_offset.clamp(0, log_end), now)
    }

    /// Handles OFFSET_OUT_OF_RANGE by moving the log end offset into `leader_log`, the leader's offset range.
    ///
    /// # Errors
    /// [`FollowerAppendError`].
    pub fn handle_offset_out_of_range(
        &self,
        requested: &FetchPosition,
        leader_log: std::ops::Range<Offset>,
        now: Timestamp,
    ) -> Result<FetchPosition, FollowerAppendError> {
        let log_end = self.lock_as_follower(requested)?.log.log_end_offset();
        if leader_log.end < log_end {
            return self.truncate(requested, leader_log.end, now);
        }

        let mut inner = self.lock_as_follower(requested)?;
        if leader_log.start > log_end {
            let id = &self.id;
            let from = log_end;
            let to = leader_log.start;
            tracing::info!(
                partition = %id,
                from,
                to,
                "the leader's log starts after ours ends: restarting the log at that offset"
            );
            inner.log.truncate_fully_and_start_at(leader_log.start, now)?;
            self.high_watermark.fetch_max(leader_log.start, Ordering::AcqRel);
        }
        Ok(self.position(&inner))
    }

    /// Discards all local records, and restarts the log at `start.offset`. Earlier records are in the object store.
    ///
    /// # Errors
    /// [`FollowerAppendError`].
    pub fn restart_after_remote_log(
        &self,
        requested: &FetchPosition,
        start: &TieredLogStart,
        now: Timestamp,
    ) -> Result<FetchPosition, FollowerAppendError> {
        let mut inner = self.lock_as_follower(requested)?;
        let id = &self.id;
        let from = inner.log.log_end_offset();
        let to = start.offset;
        tracing::info!(partition = %id, from, to, "continuing after the records in the object store");

        inner.log.restart_after_remote_log(start, now)?;
        self.high_watermark.store(start.offset, Ordering::Release);
        Ok(self.position(&inner))
    }

    fn truncate(
        &self,
        requested: &FetchPosition,
        to: Offset,
        now: Timestamp,
    ) -> Result<FetchPosition, FollowerAppendError> {
        self.shared_state.with_lowered_checkpoints(&self.id, to, || {
            let mut inner = self.lock_as_follower(requested)?;
            self.truncate_locked(&mut inner, to, now)?;
            Ok(self.position(&inner))
        })
    }

    fn truncate_locked(
        &self,
        inner: &mut PartitionInner,
        to: Offset,
        now: Timestamp,
    ) -> Result<(), FollowerAppendError> {
        debug_assert!(matches!(inner.role, ReplicaRole::Following), "only a follower truncates its log");

        let id = &self.id;
        let from = inner.log.log_end_offset();
        let high_watermark = self.high_watermark();
        if to < high_watermark {
            let leader = self.leader_id();
            tracing::error!(
                partition = %id,
                from,
                to,
                high_watermark,
                leader,
                "truncating below the high watermark: the leader lacks committed records, which are lost"
            );
            self.shared_state.record_losses.record(id, RecordLoss::Offsets(to..high_watermark));
        } else if to < from {
            tracing::info!(partition = %id, from, to, "truncating records that the leader lacks");
        }

        // Lower the high watermark first, so that no reader passes the new log end offset.
        self.high_watermark.store(high_watermark.min(to), Ordering::Release);

        let log_start = inner.log.log_start_offset();
        inner.log.truncate_to(to, now)?;
        if inner.log.log_start_offset() != log_start {
            self.shared_state.note_log_start();
        }

        // Truncation removes whole batches, so the log may end before `to`.
        self.high_watermark.fetch_min(inner.log.log_end_offset(), Ordering::AcqRel);
        Ok(())
    }

    fn lock_as_follower(
        &self,
        requested: &FetchPosition,
    ) -> Result<MutexGuard<'_, PartitionInner>, FollowerAppendError> {
        let inner = self.inner.lock();
        self.check_fetch_position(&inner, requested)?;
        Ok(inner)
    }

    /// Rejects a response if the role, leader epoch or log end offset changed while its request was in flight.
    pub(super) fn check_fetch_position(
        &self,
        inner: &PartitionInner,
        requested: &FetchPosition,
    ) -> Result<(), FollowerAppendError> {
        let is_same_epoch =
            matches!(inner.role, ReplicaRole::Following) && self.leader_epoch() == requested.leader_epoch;
        let is_current = is_same_epoch && inner.log.log_end_offset() == requested.offset;
        if is_current { Ok(()) } else { Err(FollowerAppendError::Overtaken) }
    }

    fn position(&self, inner: &PartitionInner) -> FetchPosition {
        FetchPosition {
            leader_epoch: self.leader_epoch(),
            offset: inner.log.log_end_offset(),
            last_fetched_epoch: inner.log.leader_epochs().latest().unwrap_or(-1),
            log_start_offset: inner.log.log_start_offset(),
            high_watermark: self.high_watermark(),
        }
    }
}

/// Appends the complete batches, in chunks that fit into a segment. An incomplete batch at the end is fetched again.
fn append_in_chunks(log: &mut Log, records: Bytes, now: Timestamp) -> Result<(), AppendError> {
    let segment_bytes = usize::try_from(log.config().segment_bytes).unwrap_or(usize::MAX);
    let mut start = 0;
    let mut end = 0;
    let mut remaining = batches(&records);

    while let Some(batch) = remaining.next() {
        // If the first batch is corrupt, the log reports it. If a later one is corrupt, the next fetch begins with it.
        let Ok(batch) = batch else {
            if remaining.position() == 0 {
                return log.append_as_follower(records.clone(), now).map(|_| ());
            }
            break;
        };

        if remaining.position() - start > segment_bytes && end > start {
            log.append_as_follower(records.slice(start..end), now)?;
            start = end;
        }
        end += batch.size_in_bytes();
    }

    if end > start {
        log.append_as_follower(records.slice(start..end), now)?;
    }
    Ok(())
}
