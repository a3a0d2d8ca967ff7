//! Counts a topic's records over time using the brokers' time indexes, without fetching any records.

use std::collections::HashMap;

use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_connection::Result;
use strandline_network::offsets::{EARLIEST, LATEST, ListedOffset, MAX_TIMESTAMP};

use super::Admin;

/// The number of records in a time interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBucketRecordCount {
    /// The start of the interval, in milliseconds since the Unix epoch.
    pub start: Timestamp,
    /// The end of the interval, which is also the start of the next interval.
    pub end: Timestamp,
    /// The number of offsets, which includes records that compaction removed.
    pub records: i64,
}

type ListedOffsets = HashMap<TopicPartition, ListedOffset>;

impl Admin {
    /// Returns a histogram of record counts over `count` equal intervals, spanning the first to the newest record in
    /// `partitions`. Returns an empty list if there are no records.
    ///
    /// Each interval boundary needs one timestamp lookup per partition, and the lookups run concurrently. As with
    /// Kafka's timestamp lookups, a record with an out-of-order timestamp counts toward the interval of the highest
    /// timestamp up to that record.
    ///
    /// # Errors
    /// The errors of [`Admin::list_offsets`].
    pub async fn records_over_time(
        &self,
        partitions: &[TopicPartition],
        count: usize,
    ) -> Result<Vec<TimeBucketRecordCount>> {
        let look_up = async |timestamp: Timestamp| -> Result<ListedOffsets> {
            self.list_offsets(&partitions.iter().map(|name| (name.clone(), timestamp)).collect()).await
        };
        let (starts, ends) = futures_util::future::try_join(look_up(EARLIEST), look_up(LATEST)).await?;
        // A lookup of timestamp 0 finds each partition's first record, along with its timestamp.
        let (first, newest) = futures_util::future::try_join(look_up(0), look_up(MAX_TIMESTAMP)).await?;

        let times = |offsets: &ListedOffsets| -> Vec<Timestamp> {
            offsets.values().filter(|listed| listed.offset >= 0).map(|listed| listed.timestamp).collect()
        };
        let (Some(from), Some(to)) = (times(&first).into_iter().min(), times(&newest).into_iter().max()) else {
            return Ok(Vec::new());
        };

        let boundaries = bucket_boundaries(from, to, count);
        // The outer boundaries are the start and end offsets, so only the inner ones need a lookup.
        let inner_boundaries = boundaries.get(1..boundaries.len() - 1).unwrap_or_default();
        let looked_up =
            futures_util::future::try_join_all(inner_boundaries.iter().map(|boundary| look_up(*boundary))).await?;

        let offset_at = |name: &TopicPartition, boundary: usize| -> Offset {
            let offset_in = |offsets: &ListedOffsets| offsets.get(name).map_or(-1, |listed| listed.offset);
            let start = offset_in(&starts).max(0);
            let end = offset_in(&ends).max(0);
            match boundary {
                0 => start,
                boundary if boundary + 1 == boundaries.len() => end,
                // No record is at or after this boundary, so use the end offset.
                boundary => match offset_in(&looked_up[boundary - 1]) {
                    -1 => end,
                    offset => offset.clamp(start, end.max(start)),
                },
            }
        };

        let mut buckets = Vec::new();
        for (bucket, bounds) in boundaries.windows(2).enumerate() {
            let records =
                partitions.iter().map(|name| (offset_at(name, bucket + 1) - offset_at(name, bucket)).max(0)).sum();
            buckets.push(TimeBucketRecordCount { start: bounds[0], end: bounds[1], records });
        }
        Ok(buckets)
    }
}

/// Returns the boundaries of `count` intervals between `from` and `to`. There are fewer intervals if they would be
/// shorter than a millisecond.
fn bucket_boundaries(from: Timestamp, to: Timestamp, count: usize) -> Vec<Timestamp> {
    // Add 1 so that the newest record falls inside the last interval.
    let length = i128::from(to.max(from)) - i128::from(from) + 1;
    let count = (count.max(1) as i128).min(length);
    let edge = |index: i128| i128::from(from) + length * index / count;
    (0..=count).map(|index| Timestamp::try_from(edge(index)).unwrap_or(Timestamp::MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_equal_and_cover_the_first_and_newest_record() {
        assert_eq!(bucket_boundaries(100, 199, 4), [100, 125, 150, 175, 200]);
        assert_eq!(bucket_boundaries(5, 5, 24), [5, 6]);
        assert_eq!(bucket_boundaries(5, 6, 24), [5, 6, 7]);
        assert_eq!(bucket_boundaries(0, Timestamp::MAX, 2), [0, 1 << 62, Timestamp::MAX]);
    }
}
