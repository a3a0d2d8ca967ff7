//! Chooses the partitions and offset ranges that a search reads.
//!
//! A search reads at most [`MAX_PARTITIONS`] partitions at a time, which keeps its memory use and its cursor small for
//! topics with thousands of partitions. A filtered search reads all partitions, one group at a time. An unfiltered
//! search reads only the partitions with the newest records, or with the earliest records after the start position.

use std::cmp::Reverse;
use std::collections::HashMap;

use strandline_client::producer::partitioner::partition_of_key;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::config::Partitioner;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST, ListedOffset, MAX_TIMESTAMP};

use super::cursor::Cursor;
use super::reader::{Order, PartitionScan};
use super::{Search, Start};
use crate::answer::Problem;
use crate::{Console, OPTIONAL_TIMEOUT};

/// The maximum number of partitions to read at a time.
const MAX_PARTITIONS: usize = 64;

/// The partitions that one request reads, with their offset ranges.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) scans: Vec<PartitionScan>,
    pub(super) order: Order,
    /// The first partition of the next group.
    pub(super) next_group_start: Option<i32>,
    /// The key's partition, if the search is restricted to it.
    pub(super) key_partition: Option<i32>,
    /// Partitions whose leaders did not respond.
    pub(super) unavailable: Vec<i32>,
}

impl Plan {
    /// Looks up the start and end offsets of the partitions that `search` reads.
    ///
    /// # Errors
    /// Fails if the partition does not exist, or a parameter is invalid.
    pub(super) async fn new(console: &Console, topic: &CachedTopicMetadata, search: &Search) -> Result<Plan, Problem> {
        let cursor: Option<Cursor> =
            search.next.as_ref().map(|next| next.parse()).transpose().map_err(Problem::invalid)?;
        let partitioner = console.admin().network().config().partitioner;
        let SearchedPartitions { partitions, key_partition } = partitions(search, cursor.as_ref(), topic, partitioner)?;

        let at = match (search.start, search.at) {
            (Start::Offset | Start::Time, None) => {
                return Err(Problem::invalid("at is missing: specify the start position"));
            }
            (Start::Offset | Start::Time, Some(at)) if at < 0 => {
                return Err(Problem::invalid(format!("at is {at}: it must be at least 0")));
            }
            (_, at) => at.unwrap_or(0),
        };

        let is_filtered = search.key.is_some() || search.text.is_some();
        let look_up = async |partitions: &[i32], timestamp: Timestamp| -> HashMap<i32, ListedOffset> {
            let queries = partitions.iter().map(|index| (TopicPartition::new(&*topic.name, *index), timestamp));
            let found = console
                .admin()
                .list_offsets_best_effort(&queries.collect::<Vec<_>>(), IsolationLevel::ReadCommitted, OPTIONAL_TIMEOUT)
                .await;
            found.into_iter().map(|(partition, listed)| (partition.partition, listed)).collect()
        };

        // At most `MAX_PARTITIONS` are read at a time. A filter must see all partitions, so it reads them group by
        // group. Browsing reads only those whose records are nearest to the start position.
        let PartitionGroup { partitions, next_group_start } = if is_filtered || partitions.len() <= MAX_PARTITIONS {
            group(partitions, cursor.as_ref())
        } else {
            let timestamp = match search.start {
                Start::Newest | Start::End => MAX_TIMESTAMP,
                Start::Time => at,
                Start::Beginning | Start::Offset => 0,
            };
            let nearest = nearest(look_up(&partitions, timestamp).await, timestamp == MAX_TIMESTAMP);
            // No candidates: all partitions are empty, or the brokers are too old to support `MAX_TIMESTAMP`.
            let partitions = if nearest.is_empty() { partitions[..MAX_PARTITIONS].to_vec() } else { nearest };
            PartitionGroup { partitions, next_group_start: None }
        };

        let cursor_positions: HashMap<i32, Offset> = cursor.into_iter().flat_map(|cursor| cursor.positions).collect();
        let since = async {
            match search.start {
                Start::Time if cursor_positions.is_empty() => look_up(&partitions, at).await,
                _ => HashMap::new(),
            }
        };
        let (starts, ends, since) = tokio::join!(look_up(&partitions, EARLIEST), look_up(&partitions, LATEST), since);

        let order = if search.start == Start::Newest { Order::Descending } else { Order::Ascending };
        let mut plan = Plan { scans: Vec::new(), order, next_group_start, key_partition, unavailable: Vec::new() };
        for index in partitions {
            let position = cursor_positions.get(&index).copied();
            let (Some(start), Some(end)) = (starts.get(&index), ends.get(&index)) else {
                plan.unavailable.push(index);
                // Keep the partition's position in the cursor, so that it resumes once its leader is back.
                plan.scans.extend(position.map(|position| PartitionScan::new(index, position, position)));
                continue;
            };

            let start = start.offset.min(end.offset);
            let end = end.offset;
            let first = match search.start {
                Start::Newest | Start::Beginning => start,
                Start::Offset => at,
                // A negative offset means that no record is that recent.
                Start::Time => since.get(&index).map_or(end, |found| if found.offset < 0 { end } else { found.offset }),
                Start::End => end,
            };

            let position = position.map(|position| position.clamp(start, end));
            plan.scans.push(match order {
                Order::Ascending => PartitionScan::new(index, position.unwrap_or(first.clamp(start, end)), end),
                Order::Descending => PartitionScan::new(index, start, position.unwrap_or(end)),
            });
        }
        Ok(plan)
    }
}

struct SearchedPartitions {
    partitions: Vec<i32>,
    /// The key's partition, if the search is restricted to it.
    key_partition: Option<i32>,
}

/// Returns the partitions to search.
fn partitions(
    search: &Search,
    cursor: Option<&Cursor>,
    topic: &CachedTopicMetadata,
    partitioner: Partitioner,
) -> Result<SearchedPartitions, Problem> {
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let key_partition = match (&search.key, search.partition) {
        (Some(key), None) if !search.everywhere.unwrap_or(false) => {
            partition_of_key(partitioner, Some(key.as_bytes()), topic.partitions.len())
        }
        _ => None,
    };

    let chosen = search.partition.or(key_partition);
    if let Some(unknown) = chosen.filter(|index| !(0..count).contains(index)) {
        return Err(Problem::missing(format!("{} has no partition {unknown}: it has {count}", topic.name)));
    }

    // A cursor resumes its unfinished partitions, or else starts the next group of partitions.
    let partitions = match (cursor, chosen) {
        (Some(Cursor { positions, .. }), _) if !positions.is_empty() => {
            let known = positions.iter().map(|(index, _)| *index).filter(|index| (0..count).contains(index));
            known.take(MAX_PARTITIONS).collect()
        }
        (Some(Cursor { next_group_start: Some(next_group), .. }), _) => ((*next_group).max(0)..count).collect(),
        (_, Some(index)) => vec![index],
        (_, None) => (0..count).collect(),
    };
    Ok(SearchedPartitions { partitions, key_partition })
}

/// Partitions that are read together.
#[derive(Debug, PartialEq, Eq)]
struct PartitionGroup {
    partitions: Vec<i32>,
    /// The first partition of the next group, if there is one.
    next_group_start: Option<i32>,
}

/// Returns the next group of partitions to read.
fn group(mut partitions: Vec<i32>, cursor: Option<&Cursor>) -> PartitionGroup {
    match cursor {
        Some(cursor) if !cursor.positions.is_empty() => {
            PartitionGroup { partitions, next_group_start: cursor.next_group_start }
        }
        _ => {
            let next_group_start = partitions.get(MAX_PARTITIONS).copied();
            partitions.truncate(MAX_PARTITIONS);
            PartitionGroup { partitions, next_group_start }
        }
    }
}

/// Returns up to [`MAX_PARTITIONS`] non-empty partitions: those whose listed records are the newest if `is_newest`, and
/// otherwise the oldest.
fn nearest(listed: HashMap<i32, ListedOffset>, is_newest: bool) -> Vec<i32> {
    let mut listed: Vec<_> = listed.into_iter().filter(|(_, found)| found.offset >= 0).collect();
    if is_newest {
        listed.sort_by_key(|(index, found)| (Reverse(found.timestamp), *index));
    } else {
        listed.sort_by_key(|(index, found)| (found.timestamp, *index));
    }

    let mut nearest: Vec<i32> = listed.into_iter().take(MAX_PARTITIONS).map(|(index, _)| index).collect();
    nearest.sort_unstable();
    nearest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_groups_advance_until_the_last_group() {
        let all: Vec<i32> = (0..100).collect();
        let expected = |partitions, next_group_start| PartitionGroup { partitions, next_group_start };
        assert_eq!(group(all.clone(), None), expected(all[..64].to_vec(), Some(64)));
        let cursor = |text: &str| Some(text.parse::<Cursor>().unwrap());
        assert_eq!(group(vec![3], cursor("3:7;64").as_ref()), expected(vec![3], Some(64)));
        assert_eq!(group(all[64..].to_vec(), cursor(";64").as_ref()), expected(all[64..].to_vec(), None));
    }

    #[test]
    fn unfiltered_search_picks_partitions_with_nearest_timestamps() {
        let listed = |offset, timestamp| ListedOffset { offset, timestamp, leader_epoch: 0, has_deleted_match: false };
        let all: HashMap<i32, _> = (0..200).map(|index| (index, listed(5, i64::from(index)))).collect();
        assert_eq!(nearest(all.clone(), true), (136..200).collect::<Vec<_>>());
        assert_eq!(nearest(all, false), (0..64).collect::<Vec<_>>());
        // An empty partition has no record to show.
        assert_eq!(nearest(HashMap::from([(0, listed(-1, -1)), (1, listed(0, 9))]), true), [1]);
    }
}
