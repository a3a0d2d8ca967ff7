//! I/O-free state for a consumer's subscription and its position in each partition.
//!
//! A newly assigned partition has no position. Once the position is known (from a committed offset, a lookup or a
//! seek), records are prefetched ahead of the caller. A partition's `stamp` changes on every seek, so that responses to
//! older requests can be recognized and dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use regex::Regex;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_network::config::OffsetResetStrategy;
use strandline_network::metadata::MetadataSnapshot;
use strandline_network::offsets::{CommittedOffset, EARLIEST, LATEST};

use super::batch::{FetchedBatch, FetchedPartition};
use super::session::Watermarks;
use crate::ClientError;

/// The number of fetch results buffered per partition before fetching pauses: the one being consumed, and the next.
const MAX_BUFFERED_FETCHES: usize = 2;

/// What the caller subscribed to.
#[derive(Debug, Clone, Default)]
pub(super) enum Subscription {
    /// Nothing.
    #[default]
    None,
    /// A set of topics, whose partitions the group assigns.
    Topics(BTreeSet<String>),
    /// All topics that match a pattern. The group assigns their partitions.
    Pattern(Regex),
    /// Manually assigned partitions.
    Assigned,
}

impl Subscription {
    /// Returns the subscribed topics, resolving a pattern against `view`.
    pub(super) fn topics(&self, view: &MetadataSnapshot, exclude_internal: bool) -> BTreeSet<String> {
        match self {
            Subscription::None | Subscription::Assigned => BTreeSet::new(),
            Subscription::Topics(topics) => topics.clone(),
            Subscription::Pattern(pattern) => view
                .topics
                .values()
                .filter(|topic| pattern.is_match(&topic.name) && !(exclude_internal && topic.internal))
                .map(|topic| topic.name.to_string())
                .collect(),
        }
    }

    /// Returns whether the group assigns the partitions.
    pub(super) fn is_shared(&self) -> bool {
        matches!(self, Subscription::Topics(_) | Subscription::Pattern(_))
    }
}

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

#[derive(Debug)]
pub(super) struct AssignedPartition {
    pub(super) name: Arc<TopicPartition>,
    pub(super) place: ConsumerPosition,
    /// The leader epoch of the record before the position; -1 if it is not known.
    pub(super) leader_epoch: LeaderEpoch,
    /// Changes on every seek, which invalidates in-flight requests.
    pub(super) stamp: u64,
    pub(super) paused: bool,
    /// The `auto.offset.reset` strategy that set the position, if the committed offset was missing or out of range.
    pub(super) reset_by: Option<OffsetResetStrategy>,
    /// The next offset to fetch: the position, or ahead of it.
    pub(super) fetch_from: Offset,
    pub(super) fetching: bool,
    /// Whether a position lookup is in progress.
    pub(super) locating: bool,
    /// The leader epoch of the record before `fetch_from`; -1 if it is not known.
    pub(super) fetched_epoch: LeaderEpoch,
    /// The leader epoch in which the leader's log was validated up to `fetch_from`.
    pub(super) compared_epoch: LeaderEpoch,
    fetched: VecDeque<FetchedPartition>,
    /// Whether the next offset is out of range or corrupt, so fetching pauses until the buffered records are consumed.
    is_draining: bool,
    /// The watermarks from the last fetch response; -1 before the first response.
    pub(super) marks: Watermarks,
    /// The replica to read from instead of the leader, and until when (on the monotonic clock).
    pub(super) preferred: Option<(NodeId, Duration)>,
    /// The monotonic time before which no request is sent for this partition.
    pub(super) not_before: Duration,
    pub(super) failures: u32,
    /// The id of the topic that the position refers to; zero if not yet known.
    pub(super) topic_id: Uuid,
    /// The topic id of the last records returned to the caller; zero if none were returned since the last seek.
    pub(super) read_from: Uuid,
    /// Whether the caller has seeked since the last fetch response, in which case `topic_id` may come from stale
    /// metadata.
    pub(super) is_sought: bool,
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
    stamps: u64,
    /// Per-partition errors not yet returned to the caller. A seek clears the partition's error.
    errors: BTreeMap<TopicPartition, ClientError>,
    /// A pending error that applies to all partitions.
    error: Option<ClientError>,
    /// The index of the partition whose records are returned first. It rotates for fairness.
    turn: usize,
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
        self.stamps += 1;
        let stamp = self.stamps;
        self.partitions.entry(name.clone()).or_insert_with(|| AssignedPartition {
            name: Arc::new(name),
            place: ConsumerPosition::Unknown,
            leader_epoch: -1,
            stamp,
            paused: false,
            reset_by: None,
            fetch_from: -1,
            fetching: false,
            locating: false,
            fetched_epoch: -1,
            compared_epoch: -1,
            fetched: VecDeque::new(),
            is_draining: false,
            marks: Watermarks { high_watermark: -1, last_stable: -1, log_start: -1 },
            preferred: None,
            not_before: Duration::ZERO,
            topic_id: Uuid::ZERO,
            read_from: Uuid::ZERO,
            is_sought: false,
            failures: 0,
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

    /// Returns the partition if it is still assigned and no seek has changed its `stamp`.
    pub(super) fn unchanged(&mut self, name: &TopicPartition, stamp: u64) -> Option<&mut AssignedPartition> {
        self.partitions.get_mut(name).filter(|partition| partition.stamp == stamp)
    }

    /// Sets a partition's position and drops its fetched records. Returns `false` if it is not assigned.
    pub(super) fn seek(&mut self, name: &TopicPartition, place: ConsumerPosition) -> bool {
        let Some(partition) = self.partitions.get_mut(name) else { return false };
        self.stamps += 1;
        self.errors.remove(name);
        partition.stamp = self.stamps;
        partition.fetched.clear();
        (partition.fetching, partition.locating) = (false, false);
        (partition.fetched_epoch, partition.compared_epoch) = (-1, -1);
        (partition.leader_epoch, partition.topic_id) = (-1, Uuid::ZERO);
        (partition.preferred, partition.reset_by) = (None, None);
        (partition.failures, partition.not_before) = (0, Duration::ZERO);
        partition.fetch_from = if let ConsumerPosition::At(offset) = place { offset } else { -1 };
        partition.place = place;
        true
    }

    /// Returns the offsets to commit now: the next offset to return, for each partition with a position.
    pub(super) fn positions(&self) -> impl Iterator<Item = (TopicPartition, CommittedOffset)> + '_ {
        self.partitions.iter().filter_map(|(name, partition)| {
            let ConsumerPosition::At(offset) = partition.place else { return None };
            let leader_epoch = partition.leader_epoch;
            let topic_id = if partition.is_sought { Uuid::ZERO } else { partition.topic_id };
            let committed = CommittedOffset { offset, leader_epoch, metadata: String::new(), topic_id };
            Some((name.clone(), committed))
        })
    }

    /// Takes up to `max_records` buffered records, one partition at a time, and advances the positions.
    pub(super) fn take(&mut self, max_records: usize) -> Vec<FetchedBatch> {
        let mut taken = Vec::new();
        let mut remaining = max_records;
        let count = self.partitions.len();
        if count == 0 {
            return taken;
        }
        self.turn = (self.turn + 1) % count;
        let (before, after): (Vec<_>, Vec<_>) =
            self.partitions.values_mut().enumerate().partition(|(index, _)| *index < self.turn);
        for (_, partition) in after.into_iter().chain(before) {
            if partition.paused {
                continue;
            }
            while remaining > 0
                && let Some(fetched) = partition.fetched.front_mut()
            {
                if let Some(mut batch) = fetched.take(remaining) {
                    remaining -= batch.len();
                    partition.place = ConsumerPosition::At(batch.next_offset());
                    (partition.leader_epoch, partition.read_from) = (batch.leader_epoch(), partition.topic_id);
                    batch.topic_id = partition.topic_id;
                    self.read_topics.insert(batch.topic_id);
                    taken.push(batch);
                }
                if fetched.is_empty() {
                    // Advance the position past any trailing control batches and aborted batches.
                    partition.place = ConsumerPosition::At(fetched.next_offset());
                    partition.leader_epoch = fetched.leader_epoch().unwrap_or(partition.leader_epoch);
                    partition.fetched.pop_front();
                }
            }
            if remaining == 0 {
                break;
            }
        }
        taken
    }
}

impl AssignedPartition {
    /// Returns whether the partition is ready for another fetch, regardless of whether its broker is busy.
    pub(super) fn wants_more(&self, now: Duration) -> bool {
        let waits = self.is_draining && !self.fetched.is_empty();
        matches!(self.place, ConsumerPosition::At(_))
            && !self.paused
            && !self.fetching
            && !waits
            && now >= self.not_before
    }

    /// Returns whether the prefetch buffer is full.
    pub(super) fn is_full(&self) -> bool {
        self.fetched.len() >= MAX_BUFFERED_FETCHES
    }

    /// Handles `OFFSET_OUT_OF_RANGE`, and returns whether the position must be reset. If records are still buffered,
    /// the caller receives them first, and the offset is then fetched again.
    pub(super) fn out_of_range(&mut self) -> bool {
        !self.drain_first()
    }

    /// Pauses fetching until the caller has consumed the buffered records. Returns whether there are any.
    pub(super) fn drain_first(&mut self) -> bool {
        self.is_draining = !self.fetched.is_empty();
        self.is_draining
    }

    /// Handles the response to the last fetch.
    pub(super) fn arrived(&mut self, fetched: FetchedPartition) {
        (self.fetch_from, self.is_draining, self.is_sought) = (fetched.next_offset(), false, false);
        self.fetched_epoch = fetched.leader_epoch().unwrap_or(self.fetched_epoch);
        (self.failures, self.not_before) = (0, Duration::ZERO);
        let moves = matches!(self.place, ConsumerPosition::At(offset) if offset != fetched.next_offset());
        if !fetched.is_empty() || moves {
            self.fetched.push_back(fetched);
        }
    }

    /// Returns the distance between the position and the end of the partition, as of the last response.
    pub(super) fn lag(&self, read_committed: bool) -> Option<Offset> {
        let end = if read_committed { self.marks.last_stable } else { self.marks.high_watermark };
        match self.place {
            ConsumerPosition::At(offset) if end >= 0 => Some((end - offset).max(0)),
            _ => None,
        }
    }

    /// Applies `auto.offset.reset`, because there is no committed offset, or it is out of range.
    pub(super) fn reset(&mut self, policy: OffsetResetStrategy, now: Timestamp) -> Result<(), ClientError> {
        let timestamp =
            policy.timestamp(now).ok_or_else(|| ClientError::NoOffset(TopicPartition::clone(&self.name)))?;
        (self.place, self.reset_by) = (ConsumerPosition::Reset(timestamp), Some(policy));
        self.fetched.clear();
        Ok(())
    }

    /// Ties the position to the topic with this id. Returns `false` if the position belongs to a different topic id.
    pub(super) fn enter_topic(&mut self, id: Uuid) -> bool {
        if self.topic_id.is_zero() {
            self.topic_id = id;
        }
        id.is_zero() || self.topic_id == id
    }

    /// Returns whether a leader in `leader_epoch` may be missing records that were read from an earlier leader.
    pub(super) fn needs_validation(&self, leader_epoch: LeaderEpoch) -> bool {
        self.fetched_epoch >= 0 && leader_epoch > self.fetched_epoch.max(self.compared_epoch)
    }

    /// Handles an OffsetForLeaderEpoch response from the leader in `leader_epoch`. `end` is the end offset of the epoch
    /// of the record before `from`, or -1 if unknown. Drops the buffered records if `end` is unknown or less than
    /// `from`.
    pub(super) fn compared(&mut self, from: Offset, leader_epoch: LeaderEpoch, end: Offset) -> LogDivergence {
        let ConsumerPosition::At(position) = self.place else { return LogDivergence::Nowhere };
        if from != self.fetch_from {
            // An in-flight fetch has advanced `fetch_from`, so the validation must be repeated.
            return LogDivergence::Nowhere;
        }
        if end >= from {
            self.compared_epoch = leader_epoch;
            return LogDivergence::Nowhere;
        }
        self.fetched.clear();
        (self.fetch_from, self.fetched_epoch) = (position, self.leader_epoch);
        if position <= end { LogDivergence::Nowhere } else { LogDivergence::At { position } }
    }

    /// Sets the position found by a lookup, and the leader epoch of the preceding record. A negative `offset` means
    /// that the timestamp is after the last record, so the end offset is looked up instead.
    pub(super) fn found(&mut self, offset: Offset, epoch: LeaderEpoch) {
        if offset < 0 {
            self.place = ConsumerPosition::Reset(LATEST);
        } else {
            (self.place, self.fetch_from, self.fetched_epoch) = (ConsumerPosition::At(offset), offset, epoch);
            (self.failures, self.not_before) = (0, Duration::ZERO);
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{BatchBuilder, BatchOptions};

    use super::*;
    use crate::consumer::batch::FetchDecodeOptions;

    fn name(partition: i32) -> TopicPartition {
        TopicPartition::new("t", partition)
    }

    fn fetched(partition: i32, base_offset: Offset, count: usize) -> FetchedPartition {
        let mut builder = BatchBuilder::new(BatchOptions { base_offset, leader_epoch: 3, ..BatchOptions::default() });
        for _ in 0..count {
            builder.append(0, None, Some(b"v"), std::iter::empty());
        }
        let partition = Arc::new(name(partition));
        let reading = FetchDecodeOptions { partition, from: base_offset, check_crcs: true, aborted: None };
        FetchedPartition::read(reading, &builder.build().unwrap()).unwrap()
    }

    fn positioned_assignment() -> Assignment {
        let mut assignment = Assignment::default();
        assignment.set([name(0), name(1)]);
        assert!(
            assignment.seek(&name(0), ConsumerPosition::At(10)) && assignment.seek(&name(1), ConsumerPosition::At(20))
        );
        assignment
    }

    #[test]
    fn positions_advance_as_records_are_returned() {
        let mut assignment = positioned_assignment();
        assignment.get_mut(&name(0)).unwrap().arrived(fetched(0, 10, 5));
        assignment.get_mut(&name(1)).unwrap().arrived(fetched(1, 20, 5));
        assert_eq!(assignment.get(&name(0)).unwrap().fetch_from, 15);
        let handed: usize = assignment.take(7).iter().map(FetchedBatch::len).sum();
        assert_eq!(handed, 7);
        let moved: Offset = assignment.positions().map(|(_, position)| position.offset).sum();
        assert_eq!(moved, 10 + 20 + 7);
        assert!(assignment.positions().any(|(_, position)| position.leader_epoch == 3));
    }

    #[test]
    fn a_paused_partition_keeps_its_fetched_records() {
        let mut assignment = positioned_assignment();
        let partition = assignment.get_mut(&name(0)).unwrap();
        partition.arrived(fetched(0, 10, 5));
        partition.paused = true;
        assert!(!partition.wants_more(Duration::ZERO) && assignment.take(10).is_empty());
        assignment.get_mut(&name(0)).unwrap().paused = false;
        assert_eq!(assignment.take(10).len(), 1);
    }

    #[test]
    fn a_seek_drops_fetched_records_and_invalidates_fetches_in_progress() {
        let mut assignment = positioned_assignment();
        let partition = assignment.get_mut(&name(0)).unwrap();
        partition.arrived(fetched(0, 10, 5));
        let stamp = partition.stamp;
        assignment.seek(&name(0), ConsumerPosition::At(0));
        assert!(assignment.take(10).is_empty() && assignment.unchanged(&name(0), stamp).is_none());
        assert!(!assignment.seek(&name(9), ConsumerPosition::At(0)));
    }

    #[test]
    fn partitions_that_stay_assigned_keep_their_position() {
        let mut assignment = positioned_assignment();
        assignment.set([name(1), name(2)]);
        assert!(matches!(assignment.get(&name(1)).unwrap().place, ConsumerPosition::At(20)));
        assert!(matches!(assignment.get(&name(2)).unwrap().place, ConsumerPosition::Unknown));
        assert!(assignment.get(&name(0)).is_none());
    }

    #[test]
    fn a_seek_removes_the_error_of_its_partition() {
        let mut assignment = positioned_assignment();
        for partition in [0, 1] {
            assignment.fail(&name(partition), ClientError::NoOffset(name(partition)));
        }
        assignment.fail(&name(9), ClientError::NoOffset(name(9)));
        assignment.seek(&name(0), ConsumerPosition::At(3));
        assert!(assignment.take_error_of(&name(0)).is_none());
        assert!(matches!(assignment.take_error(), Some(ClientError::NoOffset(partition)) if partition == name(1)));
        assert!(assignment.take_error().is_none());
        assignment.fail(&name(1), ClientError::NoOffset(name(1)));
        assignment.remove(&name(1));
        assert!(assignment.take_error().is_none());
    }

    #[test]
    fn buffered_records_are_returned_before_out_of_range_reset() {
        let mut assignment = positioned_assignment();
        let partition = assignment.get_mut(&name(0)).unwrap();
        partition.arrived(fetched(0, 10, 5));
        assert!(!partition.out_of_range() && !partition.wants_more(Duration::ZERO));
        assert_eq!(assignment.take(99).iter().map(FetchedBatch::len).sum::<usize>(), 5);
        // The offset is fetched again, because the leader may have reached it in the meantime.
        let partition = assignment.get_mut(&name(0)).unwrap();
        assert!(partition.wants_more(Duration::ZERO) && partition.out_of_range());
    }

    #[test]
    fn offset_reset_follows_the_policy() {
        let mut assignment = positioned_assignment();
        let partition = assignment.get_mut(&name(0)).unwrap();
        assert!(partition.reset(OffsetResetStrategy::None, 0).is_err());
        partition.reset(OffsetResetStrategy::ByDuration(Duration::from_secs(1)), 5_000).unwrap();
        assert!(matches!(partition.place, ConsumerPosition::Reset(4_000)));
        partition.found(-1, -1);
        assert!(matches!(partition.place, ConsumerPosition::Reset(LATEST)));
        partition.found(33, -1);
        assert!(matches!(partition.place, ConsumerPosition::At(33)));
    }

    #[test]
    fn records_missing_on_a_new_leader_are_lost_only_if_already_returned() {
        let mut assignment = positioned_assignment();
        assignment.get_mut(&name(0)).unwrap().arrived(fetched(0, 10, 5));
        let partition = assignment.get_mut(&name(0)).unwrap();
        assert!(!partition.needs_validation(3) && partition.needs_validation(4));
        assert_eq!(partition.compared(15, 4, 15), LogDivergence::Nowhere);
        assert!(!partition.needs_validation(4) && partition.needs_validation(5));
        assert_eq!(partition.compared(15, 5, 12), LogDivergence::Nowhere);
        assert_eq!(partition.fetch_from, 10);
        partition.arrived(fetched(0, 10, 5));
        assert_eq!(assignment.take(4).len(), 1);
        let partition = assignment.get_mut(&name(0)).unwrap();
        assert_eq!(partition.compared(15, 5, 12), LogDivergence::At { position: 14 });
    }
}
