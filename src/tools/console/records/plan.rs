//! Chooses the offset range that a search reads in each partition, and notes what the search cannot read.

use std::collections::HashMap;

use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST};

use super::cursor::Cursor;
use super::reader::{Order, PartitionRange};
use super::{Search, Start};
use crate::answer::Problem;
use crate::{Console, OPTIONAL_TIMEOUT};

/// The partitions that one request reads, with their offset ranges.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) ranges: Vec<PartitionRange>,
    pub(super) order: Order,
    /// The position at which the read begins.
    pub(super) origin: Cursor,
    /// Whether any partition has offsets on the other side of `origin`.
    pub(super) has_previous: bool,
    /// Partitions whose leaders did not respond.
    pub(super) unavailable: Vec<i32>,
    /// Partitions in which an open transaction hides the newest records.
    pub(super) open_transactions: Vec<i32>,
    /// Why records between the cursor and `origin` are missing.
    pub(super) notes: Vec<String>,
}

/// The offsets of a partition.
#[derive(Debug, Clone, Copy)]
struct LogOffsets {
    start: Offset,
    /// The last stable offset.
    end: Offset,
    /// Where the search starts without a cursor.
    first: Offset,
    has_open_transaction: bool,
}

impl Plan {
    /// Looks up the start and end offsets of the partitions that `search` reads.
    ///
    /// # Errors
    /// Fails if the partition does not exist, or a parameter is invalid.
    pub(super) async fn new(console: &Console, topic: &CachedTopicMetadata, search: &Search) -> Result<Plan, Problem> {
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let partitions: Vec<i32> = match search.partition {
            Some(index) if (0..count).contains(&index) => vec![index],
            Some(index) => {
                return Err(Problem::missing(format!("{} has no partition {index}: it has {count}", topic.name)));
            }
            None => (0..count).collect(),
        };

        let is_descending = (search.start == Start::Newest) != search.back;
        let mut plan = Plan {
            ranges: Vec::new(),
            order: if is_descending { Order::Descending } else { Order::Ascending },
            origin: Cursor { topic_id: topic.id.to_string(), positions: vec![None; topic.partitions.len()] },
            has_previous: false,
            unavailable: Vec::new(),
            open_transactions: Vec::new(),
            notes: Vec::new(),
        };

        let mut cursor: Option<Cursor> =
            search.next.as_deref().map(str::parse).transpose().map_err(Problem::invalid)?;
        if cursor.as_ref().is_some_and(|cursor| cursor.topic_id != plan.origin.topic_id) {
            plan.notes.push("The topic was deleted and recreated. These records are from the new topic.".to_owned());
            // Every record of the new topic is newer than a tail's cursor. Other searches start over.
            cursor = (search.start == Start::End).then(|| Cursor { positions: Vec::new(), ..plan.origin.clone() });
        }

        let logs = look_up(console, &topic.name, &partitions, search).await?;
        for partition in partitions {
            let position = cursor.as_ref().and_then(|cursor| cursor.position(partition));
            let Some(log) = logs.get(&partition) else {
                plan.unavailable.push(partition);
                // Keep the position, so that the partition resumes once its leader is back.
                plan.origin.positions[partition as usize] = position;
                continue;
            };

            if cursor.is_some() && position.is_none() {
                plan.note_once("A partition was unavailable at first, so its records may be missing or out of order.");
            }
            plan.add(partition, log, position, search.start);
        }
        Ok(plan)
    }

    /// Adds the range of a partition, which begins at `position` if the search is resumed.
    fn add(&mut self, partition: i32, log: &LogOffsets, position: Option<Offset>, start: Start) {
        let is_ascending = self.order == Order::Ascending;
        if is_ascending && position.is_some_and(|position| position < log.start) {
            self.note_once("Some records were deleted before they were read.");
        }
        if position.is_some_and(|position| position > log.end) {
            self.note_once("A partition was truncated, so its records may be missing or repeated.");
        }
        if log.has_open_transaction {
            self.open_transactions.push(partition);
        }

        let position = position.unwrap_or(log.first).clamp(log.start, log.end);
        self.origin.positions[partition as usize] = Some(position);
        self.has_previous |= if is_ascending { position > log.start } else { position < log.end };
        self.ranges.push(PartitionRange {
            partition,
            offsets: if is_ascending { position..log.end } else { log.start..position },
            time_jump: (start == Start::Time).then_some(log.first),
        });
    }

    fn note_once(&mut self, note: &str) {
        if !self.notes.iter().any(|known| known == note) {
            self.notes.push(note.to_owned());
        }
    }
}

/// Returns the offsets of the partitions whose leaders respond in time.
async fn look_up(
    console: &Console,
    topic: &str,
    partitions: &[i32],
    search: &Search,
) -> Result<HashMap<i32, LogOffsets>, Problem> {
    let at = match (search.start, search.at) {
        (Start::Offset | Start::Time, None) => {
            return Err(Problem::invalid("at is missing: specify the start position"));
        }
        (Start::Offset | Start::Time, Some(at)) if at < 0 => {
            return Err(Problem::invalid(format!("at is {at}: it must be at least 0")));
        }
        (_, at) => at.unwrap_or(0),
    };

    let offsets_at = async |timestamp: Timestamp, isolation| -> HashMap<i32, Offset> {
        let queries: Vec<_> = partitions.iter().map(|index| (TopicPartition::new(topic, *index), timestamp)).collect();
        let found = console.admin().list_offsets_best_effort(&queries, isolation, OPTIONAL_TIMEOUT).await;
        found.into_iter().map(|(partition, listed)| (partition.partition, listed.offset)).collect()
    };
    let time_offsets = async {
        if search.start == Start::Time { offsets_at(at, IsolationLevel::ReadCommitted).await } else { HashMap::new() }
    };
    // The high watermarks are requested first, so that a record produced in between is not taken for a hidden one.
    let ends = async {
        let high_watermarks = offsets_at(LATEST, IsolationLevel::ReadUncommitted).await;
        let responsive: Vec<_> =
            high_watermarks.keys().map(|index| (TopicPartition::new(topic, *index), LATEST)).collect();
        let stable =
            console.admin().list_offsets_best_effort(&responsive, IsolationLevel::ReadCommitted, OPTIONAL_TIMEOUT);
        (high_watermarks, stable.await)
    };
    let (starts, (high_watermarks, ends), time_offsets) =
        tokio::join!(offsets_at(EARLIEST, IsolationLevel::ReadCommitted), ends, time_offsets);

    let log_of = |partition: i32, end: Offset| {
        let start = (*starts.get(&partition)?).min(end);
        let first = match search.start {
            Start::Beginning => start,
            Start::Newest | Start::End => end,
            Start::Offset => at,
            // A negative offset means that no record is that recent.
            Start::Time => time_offsets.get(&partition).map(|offset| if *offset < 0 { end } else { *offset })?,
        };
        let has_open_transaction = *high_watermarks.get(&partition)? > end;
        Some((partition, LogOffsets { start, end, first, has_open_transaction }))
    };
    Ok(ends.iter().filter_map(|(name, end)| log_of(name.partition, end.offset)).collect())
}
