//! I/O-free state for a consumer's assignment and its position in each partition.
//!
//! A newly assigned partition has no position. Once the position is known (from a committed offset, a lookup or a
//! seek), records are prefetched ahead of the caller. A partition's `seek_generation` changes on every seek, so that
//! responses to older requests can be recognized and dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_network::config::OffsetResetStrategy;
use strandline_network::offsets::{CommittedOffset, EARLIEST, LATEST};

use super::batch::{DECOMPRESSED_BUDGET, FetchedBatch, FetchedPartition};
use super::session::Watermarks;
use crate::ClientError;

/// The number of fetch results buffered per partition before fetching pauses: the one being consumed, and the next.
const MAX_BUFFERED_FETCHES: usize = 2;
/// A poll takes another batch only while it has taken fewer bytes of uncompressed batches.
const MAX_POLL_BYTES: usize = DECOMPRESSED_BUDGET;

/// The position in a partition.
#[derive(Debug)]
pub(super) enum ConsumerPosition {
    /// Unknown: the group may have a committed offset.
    Unknown,
    /// To be looked up by time.
    Reset(Timestamp),
    /// At this offset, which is the next to return.
    At(Offset),
}

/// A replica to read from instead of the leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct PreferredReplica {
    pub(super) node: NodeId,
    /// On the monotonic clock.
    pub(super) expires_at: Duration,
}

#[derive(Debug)]
pub(super) struct AssignedPartition {
    pub(super) name: Arc<TopicPartition>,
    pub(super) position: ConsumerPosition,
    /// The leader epoch of the record before the position; -1 if it is not known.
    pub(super) leader_epoch: LeaderEpoch,
    /// Changes on every seek, which invalidates in-flight requests.
    pub(super) seek_generation: u64,
    pub(super) is_paused: bool,
    /// Whether the partition is skipped like a paused one, because the caller has read far enough ahead in it.
    pub(super) is_throttled: bool,
    /// The `auto.offset.reset` strategy that set the position, if the committed offset was missing or out of range.
    pub(super) reset_strategy: Option<OffsetResetStrategy>,
    /// The offset that was out of range, until the position that replaces it is known.
    pub(super) out_of_range_offset: Option<Offset>,
    /// The next offset to fetch: the position, or ahead of it.
    pub(super) fetch_offset: Offset,
    pub(super) is_fetching: bool,
    /// Whether a position lookup is in progress.
    pub(super) is_looking_up_position: bool,
    /// The leader epoch of the record before `fetch_offset`; -1 if it is not known.
    pub(super) fetched_epoch: LeaderEpoch,
    /// The leader epoch in which the leader's log was validated up to `fetch_offset`.
    pub(super) validated_epoch: LeaderEpoch,
    buffered: VecDeque<FetchedPartition>,
    /// Whether the next offset is out of range or corrupt, so fetching pauses until the buffered records are consumed.
    is_draining: bool,
    /// The watermarks from the last fetch response; -1 before the first response.
    pub(super) watermarks: Watermarks,
    pub(super) preferred_replica: Option<PreferredReplica>,
    /// The monotonic time before which no request is sent for this partition.
    pub(super) not_before: Duration,
    pub(super) failures: u32,
    /// How often the batch at the position has failed to decompress.
    decompression_failures: u32,
    /// The id of the topic that the position refers to; zero if not yet known.
    pub(super) topic_id: Uuid,
    /// The topic id of the last records returned to the caller; zero if none were returned since the last seek.
    pub(super) returned_topic_id: Uuid,
    /// Whether the caller has seeked since the last fetch response, in which case `topic_id` may come from stale
    /// metadata.
    pub(super) has_seeked: bool,
}

/// Whether a leader's log diverges from the records that were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogDivergence {
    /// The log does not diverge before the consumer's position.
    Nowhere,
    /// The log diverges before the consumer's `position`.
    At { position: Offset },
}

/// A consumer's assigned partitions.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    partitions: BTreeMap<TopicPartition, AssignedPartition>,
    last_seek_generation: u64,
    /// Per-partition errors not yet returned to the caller. A seek clears the partition's error.
    errors: BTreeMap<TopicPartition, ClientError>,
    /// A pending error that applies to all partitions.
    error: Option<ClientError>,
    /// The index of the partition whose records are returned first. It rotates for fairness.
    rotation_index: usize,
    /// The index of the first partition that the last poll skipped for lack of decompression budget. It has the next
    /// turn.
    postponed_index: Option<usize>,
    /// The ids of all topics from which records were returned.
    pub(super) read_topics: BTreeSet<Uuid>,
}

impl Assignment {
    /// Assigns exactly these partitions. Partitions that were already assigned keep their positions.
    pub(super) fn set(&mut self, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.errors.clear();
        let mut before = std::mem::take(&mut self.partitions);
        for name in partitions {
            match before.remove(&name) {
                Some(kept) => {
                    self.partitions.insert(name, kept);
                }
                None => self.add(name),
            }
        }
    }

    /// Adds a partition with an unknown position.
    pub(super) fn add(&mut self, name: TopicPartition) {
        self.last_seek_generation += 1;
        let seek_generation = self.last_seek_generation;
        self.partitions.entry(name.clone()).or_insert_with(|| AssignedPartition {
            name: Arc::new(name),
            position: ConsumerPosition::Unknown,
            leader_epoch: -1,
            seek_generation,
            is_paused: false,
            is_throttled: false,
            reset_strategy: None,
            out_of_range_offset: None,
            fetch_offset: -1,
            is_fetching: false,
            is_looking_up_position: false,
            fetched_epoch: -1,
            validated_epoch: -1,
            buffered: VecDeque::new(),
            is_draining: false,
            watermarks: Watermarks { high_watermark: -1, last_stable: -1, log_start: -1 },
            preferred_replica: None,
            not_before: Duration::ZERO,
            topic_id: Uuid::ZERO,
            returned_topic_id: Uuid::ZERO,
            has_seeked: false,
            failures: 0,
            decompression_failures: 0,
        });
    }

    pub(super) fn remove(&mut self, name: &TopicPartition) {
        self.partitions.remove(name);
        self.errors.remove(name);
    }

    pub(super) fn clear(&mut self) {
        self.partitions.clear();
        self.errors.clear();
    }

    /// Resets the position of a partition whose topic was recreated. The new topic is entirely unread, so reading
    /// restarts at its first record, unless `policy` forbids a reset.
    pub(super) fn on_topic_recreated(&mut self, name: &TopicPartition, policy: OffsetResetStrategy) {
        match policy {
            OffsetResetStrategy::None => self.fail(name, ClientError::NoOffset(name.clone())),
            _ => {
                tracing::warn!(partition = %name, "the topic was recreated, so it is read from the beginning");
                self.seek(name, ConsumerPosition::Reset(EARLIEST));
            }
        }
    }

    /// Stores a partition's error for the caller, unless one is already pending.
    pub(super) fn fail(&mut self, name: &TopicPartition, error: ClientError) {
        if self.partitions.contains_key(name) {
            self.errors.entry(name.clone()).or_insert(error);
        }
    }

    /// Like [`Assignment::fail`], for an error that applies to all partitions.
    pub(super) fn fail_all(&mut self, error: ClientError) {
        self.error.get_or_insert(error);
    }

    /// Returns the next error for the caller.
    pub(super) fn take_error(&mut self) -> Option<ClientError> {
        self.error.take().or_else(|| Some(self.errors.pop_first()?.1))
    }

    /// Returns the next error for a caller that waits for one partition.
    pub(super) fn take_error_of(&mut self, name: &TopicPartition) -> Option<ClientError> {
        self.error.take().or_else(|| self.errors.remove(name))
    }

    /// Returns whether an error is pending for this partition.
    pub(super) fn has_error(&self, name: &TopicPartition) -> bool {
        self.error.is_some() || self.errors.contains_key(name)
    }

    pub(super) fn names(&self) -> Vec<TopicPartition> {
        self.partitions.keys().cloned().collect()
    }

    pub(super) fn topics(&self) -> BTreeSet<&str> {
        self.partitions.keys().map(|name| name.topic.as_str()).collect()
    }

    pub(super) fn get(&self, name: &TopicPartition) -> Option<&AssignedPartition> {
        self.partitions.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &TopicPartition) -> Option<&mut AssignedPartition> {
        self.partitions.get_mut(name)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut AssignedPartition> {
        self.partitions.values_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &AssignedPartition> {
        self.partitions.values()
    }

    /// Returns the partition if it is still assigned and no seek has changed its `seek_generation`.
    pub(super) fn get_if_unchanged(&mut self, name: &TopicPartition, stamp: u64) -> Option<&mut AssignedPartition> {
        self.partitions.get_mut(name).filter(|partition| partition.seek_generation == stamp)
    }

    /// Sets a partition's position and drops its fetched records. Returns `false` if it is not assigned.
    pub(super) fn seek(&mut self, name: &TopicPartition, position: ConsumerPosition) -> bool {
        let Some(partition) = self.partitions.get_mut(name) else { return false };
        self.last_seek_generation += 1;
        self.errors.remove(name);

        // A new generation invalidates the fetches and lookups that are in flight.
        partition.seek_generation = self.last_seek_generation;
        partition.buffered.clear();
        partition.is_fetching = false;
        partition.is_looking_up_position = false;
        partition.fetched_epoch = -1;
        partition.validated_epoch = -1;
        partition.leader_epoch = -1;
        partition.topic_id = Uuid::ZERO;

        partition.preferred_replica = None;
        partition.reset_strategy = None;
        partition.out_of_range_offset = None;
        partition.failures = 0;
        partition.not_before = Duration::ZERO;
        partition.decompression_failures = 0;

        partition.fetch_offset = if let ConsumerPosition::At(offset) = position { offset } else { -1 };
        partition.position = position;
        true
    }

    /// Returns the offsets to commit now: the next offset to return, for each partition with a position.
    pub(super) fn positions(&self) -> impl Iterator<Item = (TopicPartition, CommittedOffset)> + '_ {
        self.partitions.iter().filter_map(|(name, partition)| {
            let ConsumerPosition::At(offset) = partition.position else { return None };
            let leader_epoch = partition.leader_epoch;
            let topic_id = if partition.has_seeked { Uuid::ZERO } else { partition.topic_id };
            let committed = CommittedOffset { offset, leader_epoch, metadata: String::new(), topic_id };
            Some((name.clone(), committed))
        })
    }

    /// Takes up to `max_records` buffered records, one partition at a time, and advances the positions. Takes fewer
    /// once [`DECOMPRESSED_BUDGET`] or [`MAX_POLL_BYTES`] is used up.
    ///
    /// A batch that cannot be decompressed fails its partition, whose position stays before that batch. It is fetched
    /// again at the time that `retry_at` returns for the number of failures.
    pub(super) fn take(&mut self, max_records: usize, retry_at: impl Fn(u32) -> Duration) -> Vec<FetchedBatch> {
        let count = self.partitions.len();
        if count == 0 {
            return Vec::new();
        }

        // Paused partitions are excluded, because their batches could occupy the budget indefinitely.
        let unpaused = self.partitions.values().filter(|partition| !partition.is_skipped());
        let next_fetches = unpaused.filter_map(|partition| partition.buffered.front());
        let decompressed_bytes = next_fetches.map(FetchedPartition::decompressed_bytes).sum();
        let mut taken =
            TakenRecords { batches: Vec::new(), remaining: max_records, decompressed_bytes, uncompressed_bytes: 0 };

        // Rotate the starting partition for fairness. A partition that the last poll had to skip goes first.
        self.rotation_index = self.postponed_index.take().unwrap_or(self.rotation_index + 1) % count;
        let (before, after): (Vec<_>, Vec<_>) =
            self.partitions.values_mut().enumerate().partition(|(index, _)| *index < self.rotation_index);
        for (index, partition) in after.into_iter().chain(before) {
            if partition.is_skipped() {
                continue;
            }

            let remaining_before = taken.remaining;
            if let Err(error) = partition.take(&mut taken) {
                self.last_seek_generation += 1;
                partition.discard_fetched(self.last_seek_generation);
                partition.decompression_failures += 1;
                partition.not_before = retry_at(partition.decompression_failures);
                self.errors.entry(TopicPartition::clone(&partition.name)).or_insert(error);
            }

            if taken.remaining < remaining_before {
                self.read_topics.insert(partition.topic_id);
            } else if !partition.buffered.is_empty() {
                self.postponed_index.get_or_insert(index);
            }
            if taken.is_full() {
                break;
            }
        }
        taken.batches
    }
}

/// The records of one poll.
struct TakenRecords {
    batches: Vec<FetchedBatch>,
    /// How many more records may be taken.
    remaining: usize,
    /// The size of the decompressed batches in `batches` and in the buffers of unpaused partitions.
    decompressed_bytes: usize,
    /// The size of the records in `batches` that were fetched without compression.
    uncompressed_bytes: usize,
}

impl TakenRecords {
    fn is_full(&self) -> bool {
        self.remaining == 0 || self.uncompressed_bytes >= MAX_POLL_BYTES
    }

    fn push(&mut self, batch: FetchedBatch) {
        self.remaining -= batch.len();
        if !batch.header().is_compressed() {
            self.uncompressed_bytes += batch.range().len();
        }
        self.batches.push(batch);
    }
}

impl AssignedPartition {
    /// Moves buffered records to `taken`, and advances the position.
    fn take(&mut self, taken: &mut TakenRecords) -> Result<(), ClientError> {
        while !taken.is_full()
            && let Some(fetched) = self.buffered.front_mut()
        {
            if fetched.needs_decompression() {
                if taken.decompressed_bytes >= DECOMPRESSED_BUDGET {
                    break;
                }
                fetched.decompress_next()?;
                taken.decompressed_bytes += fetched.decompressed_bytes();
                self.decompression_failures = 0;
            }

            if let Some(mut batch) = fetched.take(taken.remaining) {
                self.position = ConsumerPosition::At(batch.next_offset());
                self.leader_epoch = batch.leader_epoch();
                self.returned_topic_id = self.topic_id;
                batch.topic_id = self.topic_id;
                taken.push(batch);
            }

            if fetched.is_empty() {
                // Advance the position past any trailing control batches and aborted batches.
                self.position = ConsumerPosition::At(fetched.next_offset());
                self.leader_epoch = fetched.leader_epoch().unwrap_or(self.leader_epoch);
                self.buffered.pop_front();
            }
        }
        Ok(())
    }

    /// Drops the buffered records, so that fetching resumes at the position. The new `seek_generation` invalidates the
    /// requests in flight.
    fn discard_fetched(&mut self, stamp: u64) {
        self.buffered.clear();
        self.seek_generation = stamp;
        self.is_fetching = false;
        self.is_looking_up_position = false;
        if let ConsumerPosition::At(position) = self.position {
            self.fetch_offset = position;
            self.fetched_epoch = self.leader_epoch;
        }
    }

    /// Returns whether polls and fetches omit the partition.
    pub(super) fn is_skipped(&self) -> bool {
        self.is_paused || self.is_throttled
    }

    /// Returns whether the partition is ready for another fetch, regardless of whether its broker is busy.
    pub(super) fn is_ready_to_fetch(&self, now: Duration) -> bool {
        let waits = self.is_draining && !self.buffered.is_empty();
        matches!(self.position, ConsumerPosition::At(_))
            && !self.is_skipped()
            && !self.is_fetching
            && !waits
            && now >= self.not_before
    }

    /// Returns the size of the prefetch buffer, without decompressed batches.
    pub(super) fn fetched_bytes(&self) -> usize {
        self.buffered.iter().map(FetchedPartition::fetched_bytes).sum()
    }

    /// Returns whether the prefetch buffer is full.
    pub(super) fn is_full(&self) -> bool {
        self.buffered.len() >= MAX_BUFFERED_FETCHES
    }

    /// Handles `OFFSET_OUT_OF_RANGE`, and returns whether the position must be reset. If records are still buffered,
    /// the caller receives them first, and the offset is then fetched again.
    pub(super) fn on_offset_out_of_range(&mut self) -> bool {
        !self.pause_until_drained()
    }

    /// Pauses fetching until the caller has consumed the buffered records. Returns whether there are any.
    pub(super) fn pause_until_drained(&mut self) -> bool {
        self.is_draining = !self.buffered.is_empty();
        self.is_draining
    }

    /// Handles the response to the last fetch.
    pub(super) fn on_fetch_response(&mut self, fetched: FetchedPartition) {
        self.fetch_offset = fetched.next_offset();
        self.is_draining = false;
        self.has_seeked = false;
        self.fetched_epoch = fetched.leader_epoch().unwrap_or(self.fetched_epoch);
        self.failures = 0;
        self.not_before = Duration::ZERO;

        let advances_position =
            matches!(self.position, ConsumerPosition::At(offset) if offset != fetched.next_offset());
        if !fetched.is_empty() || advances_position {
            self.buffered.push_back(fetched);
        }
    }

    /// Returns the distance between the position and the end of the partition, as of the last response.
    pub(super) fn lag(&self, read_committed: bool) -> Option<Offset> {
        let end = if read_committed { self.watermarks.last_stable } else { self.watermarks.high_watermark };
        match self.position {
            ConsumerPosition::At(offset) if end >= 0 => Some((end - offset).max(0)),
            _ => None,
        }
    }

    /// Returns the last stable offset, if the caller has reached it and an open transaction hides later records.
    pub(super) fn blocked_offset(&self) -> Option<Offset> {
        let Watermarks { last_stable, high_watermark, .. } = self.watermarks;
        let is_blocked = !self.is_paused && self.lag(true) == Some(0) && last_stable < high_watermark;
        is_blocked.then_some(last_stable)
    }

    /// Applies `auto.offset.reset`, because there is no committed offset, or it is out of range.
    pub(super) fn reset(&mut self, policy: OffsetResetStrategy, now: Timestamp) -> Result<(), ClientError> {
        let timestamp =
            policy.timestamp(now).ok_or_else(|| ClientError::NoOffset(TopicPartition::clone(&self.name)))?;
        self.position = ConsumerPosition::Reset(timestamp);
        self.reset_strategy = Some(policy);
        self.buffered.clear();
        Ok(())
    }

    /// Ties the position to the topic with this id. Returns `false` if the position belongs to a different topic id.
    pub(super) fn bind_to_topic_id(&mut self, id: Uuid) -> bool {
        if self.topic_id.is_zero() {
            self.topic_id = id;
        }
        id.is_zero() || self.topic_id == id
    }

    /// Returns whether a leader in `leader_epoch` may be missing records that were read from an earlier leader.
    pub(super) fn needs_validation(&self, leader_epoch: LeaderEpoch) -> bool {
        self.fetched_epoch >= 0 && leader_epoch > self.fetched_epoch.max(self.validated_epoch)
    }

    /// Handles an OffsetForLeaderEpoch response from the leader in `leader_epoch`. `end` is the end offset of the epoch
    /// of the record before `from`, or -1 if unknown. Drops the buffered records if `end` is unknown or less than
    /// `from`.
    pub(super) fn on_epoch_end_offset(
        &mut self,
        from: Offset,
        leader_epoch: LeaderEpoch,
        end: Offset,
    ) -> LogDivergence {
        let ConsumerPosition::At(position) = self.position else { return LogDivergence::Nowhere };
        if from != self.fetch_offset {
            // An in-flight fetch has advanced `fetch_offset`, so the validation must be repeated.
            return LogDivergence::Nowhere;
        }
        if end >= from {
            self.validated_epoch = leader_epoch;
            return LogDivergence::Nowhere;
        }

        self.buffered.clear();
        self.fetch_offset = position;
        self.fetched_epoch = self.leader_epoch;
        // If only buffered records were truncated, the caller has seen none of them, and fetching again is enough.
        if position <= end { LogDivergence::Nowhere } else { LogDivergence::At { position } }
    }

    /// Sets the position found by a lookup, and the leader epoch of the preceding record. A negative `offset` means
    /// that the timestamp is after the last record, so the end offset is looked up instead.
    pub(super) fn on_position_found(&mut self, offset: Offset, epoch: LeaderEpoch) {
        if offset < 0 {
            self.position = ConsumerPosition::Reset(LATEST);
        } else {
            self.position = ConsumerPosition::At(offset);
            self.fetch_offset = offset;
            self.fetched_epoch = epoch;
            self.failures = 0;
            self.not_before = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests;
