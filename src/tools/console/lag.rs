//! Computes consumer group lag, both in records and in time.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use strandline_admin::groups::GroupDescription;
use strandline_admin::record_counts::OffsetRange;
use strandline_admin::share_groups::GroupOffsets;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{IsolationLevel, LATEST, MAX_TIMESTAMP};
use strandline_network::scheduler::{FetchMode, FetchOptions, FetchRange, FetchScheduler};
use strandline_record::batches;

use super::{Console, OPTIONAL_TIMEOUT, REQUEST_TIMEOUT};

/// The maximum number of partitions whose end offsets are looked up per request.
const MAX_PARTITIONS: usize = 20_000;
/// The maximum decompressed size of a batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// A group with its offsets.
#[derive(Debug)]
pub(super) struct GroupProgress {
    pub(super) description: GroupDescription,
    pub(super) offsets: GroupOffsets,
    /// The partitions that the group has committed or is assigned, except those of deleted topics.
    pub(super) partitions: BTreeSet<TopicPartition>,
}

impl GroupProgress {
    /// Combines a group and its offsets. `topics` contains all topics, sorted by name.
    pub(super) fn new(
        description: GroupDescription,
        offsets: GroupOffsets,
        topics: &[Arc<CachedTopicMetadata>],
    ) -> GroupProgress {
        let exists = |name: &&TopicPartition| topics.binary_search_by(|topic| (*topic.name).cmp(&name.topic)).is_ok();
        let assigned = description.members.iter().flat_map(|member| &member.assignment);
        let partitions = offsets.committed.keys().chain(assigned).filter(exists).cloned().collect();
        GroupProgress { description, offsets, partitions }
    }
}

/// A total over partitions, some of which may be unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Total {
    /// `None` if nothing is known. A lower bound of zero tells nothing, so it is `None` too.
    pub(super) value: Option<i64>,
    /// Whether `value` is only a lower bound.
    pub(super) is_partial: bool,
}

impl Total {
    pub(super) const UNKNOWN: Total = Total { value: None, is_partial: true };

    /// Combines the known values, for example by adding them.
    pub(super) fn of(values: impl Iterator<Item = Option<i64>>, combine: fn(i64, i64) -> i64) -> Total {
        let values: Vec<_> = values.collect();
        let is_partial = values.contains(&None);
        let value = values.into_iter().flatten().reduce(combine);
        Total { value: value.filter(|value| !is_partial || *value > 0), is_partial }
    }
}

/// The end offsets of some groups' partitions, and the number of records after each committed offset.
pub(super) struct Lags {
    /// Omits partitions whose leader does not respond in time.
    ends: HashMap<TopicPartition, Offset>,
    counts: HashMap<(TopicPartition, Offset), i64>,
}

impl Lags {
    /// Counts the records between the committed offsets of these groups and the ends of their partitions.
    pub(super) async fn count(console: &Console, groups: &[&GroupProgress]) -> Lags {
        let admin = console.admin();
        let partitions: BTreeSet<_> = groups.iter().flat_map(|group| &group.partitions).collect();
        let wanted: Vec<_> = partitions.into_iter().take(MAX_PARTITIONS).map(|name| (name.clone(), LATEST)).collect();
        let listed = admin.list_offsets_best_effort(&wanted, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT).await;
        let ends: HashMap<_, _> = listed.into_iter().map(|(name, listed)| (name, listed.offset)).collect();

        let mut ranges = BTreeSet::new();
        for GroupProgress { offsets, .. } in groups {
            for (name, committed) in &offsets.committed {
                // An offset after the end refers to another log, so the lag is unknown.
                if let Some(end) = ends.get(name)
                    && committed.offset <= *end
                    && offsets.share_lag(name).is_none()
                {
                    ranges.insert(OffsetRange { partition: name.clone(), start: committed.offset, end: *end });
                }
            }
        }

        let ranges = Vec::from_iter(ranges);
        let counts = admin.count_records(&ranges, OPTIONAL_TIMEOUT).await;
        Lags { ends, counts: ranges.into_iter().map(|range| (range.partition, range.start)).zip(counts).collect() }
    }

    /// Returns the end offset of a partition, if it is known.
    pub(super) fn end(&self, name: &TopicPartition) -> Option<Offset> {
        self.ends.get(name).copied()
    }

    /// Returns a group's lag in a partition, or `None` if the committed offset or the end offset is unknown.
    pub(super) fn get(&self, group: &GroupProgress, name: &TopicPartition) -> Option<i64> {
        let Some(committed) = group.offsets.committed.get(name) else {
            // Without a commit, the member's position is known only if the partition has never had a record.
            return (self.end(name) == Some(0)).then_some(0);
        };
        group.offsets.share_lag(name).or_else(|| self.counts.get(&(name.clone(), committed.offset)).copied())
    }

    /// Returns a group's total lag.
    pub(super) fn total(&self, group: &GroupProgress) -> Total {
        Total::of(group.partitions.iter().map(|name| self.get(group, name)), i64::saturating_add)
    }
}

/// Returns how much older the record at each offset is than the newest record of its partition, in milliseconds.
pub(super) async fn behind(
    console: &Console,
    positions: Vec<(TopicPartition, Offset)>,
) -> HashMap<TopicPartition, Timestamp> {
    let queries: Vec<_> = positions.iter().map(|(name, _)| (name.clone(), MAX_TIMESTAMP)).collect();
    let newest =
        console.admin().list_offsets_best_effort(&queries, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT).await;
    let known = positions.into_iter().filter(|(name, _)| newest.contains_key(name));
    // Compaction may have removed the record at this offset, so bound each range by bytes rather than by offset.
    let first_batch = |(name, offset)| FetchRange { byte_limit: 1, ..FetchRange::new(name, offset, Offset::MAX) };
    let ranges: Vec<_> = known.map(first_batch).collect();

    let network = console.admin().network();
    let options = FetchOptions {
        read_committed: false,
        check_crcs: false,
        ..FetchOptions::new(FetchMode::Survey, REQUEST_TIMEOUT)
    };
    let mut scheduler = FetchScheduler::new(network.clone(), ranges.clone(), options);

    let mut behind = HashMap::new();
    let deadline = console.now() + OPTIONAL_TIMEOUT;
    loop {
        let next = console.within(deadline.saturating_sub(console.now()), scheduler.next()).await;
        let Some(Ok(Some((index, chunk)))) = next else { return behind };

        let FetchRange { partition: name, start, .. } = &ranges[index];
        if let Some(next) = chunk.ok().and_then(|chunk| timestamp(&chunk.batches, *start)) {
            behind.insert(name.clone(), (newest[name].timestamp - next).max(0));
        }
    }
}

/// Returns the timestamp of the first record at or after `offset`.
fn timestamp(chunk: &[u8], offset: Offset) -> Option<Timestamp> {
    let batch = batches(chunk).flatten().find(|batch| batch.next_offset() > offset)?;
    let body = batch.body(MAX_DECOMPRESSED_BYTES).ok()?;
    body.iter().flatten().find(|record| record.offset >= offset).map(|record| record.timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_with_unknown_parts_is_a_lower_bound_and_never_zero() {
        let total = |values: &[Option<i64>]| Total::of(values.iter().copied(), i64::saturating_add);
        assert_eq!(total(&[Some(0), Some(0)]), Total { value: Some(0), is_partial: false });
        assert_eq!(total(&[Some(3), None, Some(4)]), Total { value: Some(7), is_partial: true });
        assert_eq!(total(&[Some(0), None]), Total::UNKNOWN);
        assert_eq!(total(&[]).value, None);
    }
}
