//! The state machine that copies one partition. Its inputs are both clusters' responses and the time, and it does no
//! I/O.
//!
//! ```text
//! ask the target for its end -> verify that the source still has the copy's last batch -> fetch -> append
//! ```
//! Fetches run ahead of appends, up to a limit. Whenever the target's state is uncertain, the copy restarts at the
//! first step. After each leader epoch change on the source, it repeats the second step.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::datetime;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_protocol::messages::fetch::PartitionData;
use strandline_record::BatchError;

use super::plain::{self, ConvertedBatches};

/// The advice for failures that only a fresh copy can fix.
pub(super) const COPY_AGAIN: &str = "delete the topic on the target to copy it again";
/// How long a partition backs off after an error.
const BACKOFF: Duration = Duration::from_millis(100);

/// A partition's leader and its epoch.
pub(super) type Leader = (NodeId, LeaderEpoch);

/// What a copy does if the source has deleted records before they were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletedRecordPolicy {
    /// The topic fails, and its copy ends before the missing records.
    Fail,
    /// The copy resumes after the missing records.
    Skip,
}

/// The topic-level properties that a partition copy needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicSpec {
    pub(super) source_id: Uuid,
    pub(super) target_id: Uuid,
    /// The source topic's `delete.retention.ms`, if the topic is compacted.
    pub(super) delete_retention_ms: Option<i64>,
    /// The mirror topic's `mirror.synced.ms`.
    pub(super) synced_at: Timestamp,
}

/// A source partition's high watermark and last stable offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SourceEnds {
    pub(super) high_watermark: Offset,
    pub(super) last_stable_offset: Offset,
}

/// An append request for one partition.
#[derive(Debug, Clone)]
pub(super) struct Append {
    /// The end offset that the target partition must have. -1 only queries the end offset.
    pub(super) expected_end: Offset,
    pub(super) log_start: Offset,
    pub(super) batches: Bytes,
    pub(super) records: u64,
}

/// The copy's position, which is known once the target has reported its end offset.
#[derive(Debug)]
struct Position {
    /// The target's end offset after all acknowledged appends.
    target_end: Offset,
    fetch_offset: Offset,
    /// The source leader epoch of the batch before `fetch_offset`, or -1 if unknown.
    last_epoch: LeaderEpoch,
    /// The source leader epoch during which that batch was last verified to still exist.
    verified_in_epoch: Option<LeaderEpoch>,
    /// The fetched batches that have not been sent to the target yet. `records` is their record count.
    batches: Vec<u8>,
    records: u64,
    /// An offset that the target must skip ahead to, because the copy starts there on the source.
    jump_offset: Option<Offset>,
    /// The target's log start offset.
    target_start: Offset,
    /// Whether all of the target's in-sync replicas are known to have reached `target_end`.
    is_replicated: bool,
}

/// The state of copying one partition.
#[derive(Debug)]
pub(super) struct PartitionCopy {
    pub(super) spec: TopicSpec,
    /// The source's log start, or a later start that the user chose.
    wanted_start: Offset,
    /// The offset up to which records may be missing from the copy: its start, or the end of an accepted gap.
    skippable_end: Offset,
    /// The offset at which the source lacked the next records, before the target's end offset was queried again.
    suspected_gap: Option<Offset>,
    position: Option<Position>,
    /// The target leader that is handling the current append, or that acknowledged the last one.
    target_leader: Option<Leader>,
    is_appending: bool,
    /// Incremented on every restart. Responses from an earlier generation are ignored.
    pub(super) generation: u64,
    not_before: Duration,
    /// When the copy last contained all of the source's committed records, or was empty.
    synced_at: Timestamp,
    /// The end offset that all of the target's in-sync replicas had reached at the last append.
    pub(super) copied_to: Option<Offset>,
    pub(super) source_ends: Option<SourceEnds>,
    pub(super) failure: Option<String>,
}

impl PartitionCopy {
    /// Creates the state for one partition. `start` is the user-requested start offset for an empty copy.
    pub(super) fn new(spec: TopicSpec, start: Offset, generation: u64) -> PartitionCopy {
        PartitionCopy {
            spec,
            wanted_start: start,
            skippable_end: start,
            suspected_gap: None,
            position: None,
            target_leader: None,
            is_appending: false,
            generation,
            not_before: Duration::ZERO,
            synced_at: spec.synced_at,
            copied_to: None,
            source_ends: None,
            failure: None,
        }
    }

    /// Returns whether a request may be sent: the copy has not failed and is not backing off.
    pub(super) fn is_ready(&self, now: Duration) -> bool {
        self.failure.is_none() && now >= self.not_before
    }

    /// Delays the next request by [`BACKOFF`].
    pub(super) fn back_off(&mut self, now: Duration) {
        self.not_before = now + BACKOFF;
    }

    /// Discards the target's known end offset and all fetched batches.
    pub(super) fn restart(&mut self) {
        self.position = None;
        self.target_leader = None;
        self.is_appending = false;
        self.generation += 1;
    }

    /// Returns the number of fetched bytes waiting to be appended.
    pub(super) fn buffered(&self) -> usize {
        self.position.as_ref().map_or(0, |position| position.batches.len())
    }

    /// Returns how many offsets the copy is behind the source's high watermark.
    pub(super) fn lag(&self) -> Offset {
        let end = self.position.as_ref().map(|position| position.target_end).or(self.copied_to).unwrap_or(0);
        self.source_ends.map_or(0, |source| (source.high_watermark - end.max(self.wanted_start)).max(0))
    }

    /// Returns whether all in-sync replicas of the target have every offset before `end`, and the target's log start
    /// has caught up with the source's.
    pub(super) fn has_reached(&self, end: Offset) -> bool {
        let is_settled =
            |position: &Position| position.verified_in_epoch.is_some() && position.target_start >= self.wanted_start;
        self.source_ends.is_some() && self.copied_to >= Some(end) && self.position.as_ref().is_some_and(is_settled)
    }

    /// Restarts if the target's leader or epoch has changed, because the new leader may have different start and end
    /// offsets.
    pub(super) fn note_target(&mut self, leader: Leader) {
        if self.target_leader.is_some_and(|known| known != leader) {
            self.restart();
        }
    }

    /// Returns the next append for this leader, if one is due. If `is_dry` is set, it only ever queries the end offset.
    pub(super) fn take_append(&mut self, leader: Leader, is_dry: bool) -> Option<Append> {
        let append = match &mut self.position {
            _ if self.is_appending => return None,
            // The position is unknown. No log ends at -1, so the target rejects this append and reports its offsets.
            None => Append { expected_end: -1, log_start: 0, batches: Bytes::new(), records: 0 },
            // Do not append until the source is verified, because the logs may have diverged.
            Some(position) if is_dry || position.verified_in_epoch.is_none() => return None,
            Some(position) => {
                let log_start = position.jump_offset.take().unwrap_or(self.wanted_start.min(position.target_end));
                // An empty append is useful only to confirm replication or to advance the log start offset.
                if position.batches.is_empty() && position.is_replicated && log_start <= position.target_start {
                    return None;
                }
                let batches = std::mem::take(&mut position.batches);
                let records = std::mem::take(&mut position.records);
                Append { expected_end: position.target_end, log_start, batches: batches.into(), records }
            }
        };

        self.target_leader = Some(leader);
        self.is_appending = true;
        Some(append)
    }

    /// Records a successful append, after which the target holds the offsets `start..end`.
    pub(super) fn on_appended(&mut self, start: Offset, end: Offset) {
        if let Some(position) = &mut self.position {
            position.target_start = start;
            position.target_end = end;
            position.is_replicated = true;
        }
        self.is_appending = false;
        self.copied_to = Some(end);
    }

    /// Resumes from the target's reported offsets. `last_epoch` is the source leader epoch of the target's last batch.
    pub(super) fn continue_at(&mut self, start: Offset, end: Offset, last_epoch: LeaderEpoch, now: Timestamp) {
        self.is_appending = false;
        // A new generation invalidates the responses to requests in flight.
        self.generation += 1;
        self.copied_to = self.copied_to.min(Some(end));
        // An empty copy has no keys whose tombstones it could have missed, so it counts as in sync.
        if start == end {
            self.synced_at = now;
        }

        self.position = Some(Position {
            target_start: start,
            target_end: end,
            fetch_offset: end,
            last_epoch,
            verified_in_epoch: None,
            batches: Vec::new(),
            records: 0,
            jump_offset: None,
            is_replicated: false,
        });

        if self.skippable_end > end {
            self.jump_to(self.skippable_end);
        }
    }

    fn jump_to(&mut self, start: Offset) {
        self.wanted_start = start;
        self.skippable_end = start;
        if let Some(position) = &mut self.position {
            position.fetch_offset = start;
            position.jump_offset = Some(start);
            position.last_epoch = -1;
            position.batches = Vec::new();
            position.records = 0;
        }
    }

    /// Returns the offset of the next fetch.
    pub(super) fn fetch_offset(&self) -> Option<Offset> {
        self.position.as_ref().map(|position| position.fetch_offset)
    }

    /// Returns the epoch whose end offset must be checked with this source leader before fetching, if any.
    pub(super) fn epoch_to_verify(&mut self, leader: Leader) -> Option<LeaderEpoch> {
        let (_, epoch) = leader;
        let position = self.position.as_mut().filter(|position| position.verified_in_epoch != Some(epoch))?;
        position.verified_in_epoch = (position.last_epoch < 0).then_some(epoch);
        (position.last_epoch >= 0).then_some(position.last_epoch)
    }

    /// Handles the OffsetForLeaderEpoch response from the source leader in epoch `current`. `epoch` is the leader's
    /// largest epoch not above the requested one, and `end` is its end offset.
    pub(super) fn on_epoch_verified(
        &mut self,
        id: &TopicPartition,
        current: LeaderEpoch,
        epoch: LeaderEpoch,
        end: Offset,
    ) {
        let Some(position) = &mut self.position else { return };
        if epoch >= position.last_epoch && end >= position.fetch_offset {
            position.verified_in_epoch = Some(current);
        } else if position.fetch_offset > position.target_end {
            // The source may have lost only records that were fetched but not appended.
            self.restart();
        } else {
            // The source has lost records that the target already stores.
            let from = end.clamp(position.target_start, (position.fetch_offset - 1).max(position.target_start));
            self.on_records_lost(id, from);
        }
    }

    fn on_records_lost(&mut self, id: &TopicPartition, from: Offset) {
        let problem =
            format!("the source has lost the records of {id} from offset {from} onward, which were already copied");
        self.failure = Some(format!("{problem}: {COPY_AGAIN}"));
    }

    /// Handles OFFSET_OUT_OF_RANGE from a fetch, given the source's log start and end offsets.
    pub(super) fn out_of_range(
        &mut self,
        id: &TopicPartition,
        source_range: Range<Offset>,
        policy: DeletedRecordPolicy,
        now: Timestamp,
    ) {
        let Some(position) = &self.position else { return };
        let Range { start, end } = source_range;
        let next = position.fetch_offset;

        if end < next && next > position.target_end {
            // Either the user-requested start offset does not exist, or the source lost records that were only fetched.
            self.wanted_start = self.wanted_start.min(end);
            self.skippable_end = self.skippable_end.min(end);
            self.restart();
        } else if end < next {
            self.on_records_lost(id, end);
        } else if start > next {
            self.on_records_deleted(id, next..start, policy, now);
        }
    }

    /// Handles a source log that starts after the fetch offset.
    fn on_records_deleted(
        &mut self,
        id: &TopicPartition,
        missing: Range<Offset>,
        policy: DeletedRecordPolicy,
        now: Timestamp,
    ) {
        // A new copy starts at the source's log start, wherever that is.
        let is_new = self.source_ends.is_none() && missing.start <= self.skippable_end;
        if !is_new {
            // The fetched records exist nowhere else, so append them first. The next fetch returns here.
            if self.is_appending || self.buffered() > 0 {
                return;
            }
            // A concurrent mirror may have copied the missing records, so query the target's end offset again.
            if self.suspected_gap.replace(missing.start) != Some(missing.start) {
                return self.restart();
            }

            let Range { start, end } = missing;
            let problem = format!("the source has deleted {id} from offset {start} to {end} before it was copied");
            if policy == DeletedRecordPolicy::Fail {
                self.failure = Some(format!(
                    "{problem}: to accept the loss and resume at the source's oldest record, run the mirror once with \
                     --skip-deleted, or skip_deleted=True in Python"
                ));
                return;
            }
            tracing::warn!("{problem}: resuming after those records");
        }

        // The copy restarts at the source's log start, so it keeps no older keys that could have missed tombstones.
        self.synced_at = now;
        self.jump_to(missing.end);
    }

    /// Handles the response to a fetch that was sent at time `sent_at`.
    pub(super) fn on_fetched(&mut self, id: &TopicPartition, data: PartitionData, sent_at: Timestamp) {
        let Some(fetch_offset) = self.fetch_offset() else { return };
        let stable = data.last_stable_offset;
        self.source_ends = Some(SourceEnds { high_watermark: data.high_watermark, last_stable_offset: stable });
        // Follow the source's log start offset, but never beyond the records that were already fetched.
        self.wanted_start = self.wanted_start.max(data.log_start_offset.min(fetch_offset));

        let aborted = data.aborted_transactions.iter().flatten().map(|txn| (txn.producer_id, txn.first_offset));
        match plain::convert(
            data.records.as_ref().map_or(&[], |records| records),
            aborted.collect(),
            fetch_offset,
            stable,
        ) {
            Ok(plain) => self.buffer_batches(id, plain, sent_at),
            Err(BatchError::Magic { base_offset, .. }) => {
                let problem = format!("{id} has records in a format older than Kafka 0.11 at offset {base_offset}");
                self.failure = Some(format!("{problem}: {COPY_AGAIN}, with a --start after them"));
            }
            Err(error) => self.failure = Some(format!("the source's {id} cannot be read: {error}")),
        }
    }

    /// Skips ahead to `end`, because compaction has removed all records up to there.
    pub(super) fn skip_to(&mut self, id: &TopicPartition, end: Offset, sent: Timestamp) {
        let mut gap =
            ConvertedBatches { next_offset: end, epoch: Some(-1), has_gaps: true, ..ConvertedBatches::default() };
        if self.fetch_offset() < Some(end) && plain::write_gap(end, -1, &mut gap.batches).is_ok() {
            self.buffer_batches(id, gap, sent);
        }
    }

    /// Buffers converted batches from a fetch that was sent at time `sent_at`, and advances the fetch offset.
    fn buffer_batches(&mut self, id: &TopicPartition, converted: ConvertedBatches, sent_at: Timestamp) {
        let Some(position) = &mut self.position else { return };
        let synced = self.synced_at.max(self.spec.synced_at);
        // Gaps indicate compaction, which may have removed tombstones that were never copied.
        if converted.has_gaps
            && self.spec.delete_retention_ms.is_some_and(|retention_ms| sent_at.saturating_sub(synced) > retention_ms)
        {
            let topic = &id.topic;
            let when = datetime::show(synced);
            self.failure = Some(format!(
                "topic {topic:?} was last in sync at {when}, longer ago than delete.retention.ms, so the copy may keep \
                 deleted keys: {COPY_AGAIN}"
            ));
            return;
        }

        if position.batches.is_empty() {
            position.batches = converted.batches;
        } else {
            position.batches.extend_from_slice(&converted.batches);
        }
        position.records += converted.records;
        position.fetch_offset = converted.next_offset;
        position.last_epoch = converted.epoch.unwrap_or(position.last_epoch);

        // Use `target_end`, not `fetch_offset`: fetched records may never be appended.
        let is_caught_up = self.source_ends.is_some_and(|source| position.target_end >= source.last_stable_offset);
        if is_caught_up || position.target_start == position.target_end {
            self.synced_at = sent_at;
        }
    }
}

#[cfg(test)]
mod tests;
