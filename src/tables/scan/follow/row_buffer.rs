//! Buffers the fetched rows of a tailed topic until a record batch is due.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_client::consumer::FetchedBatch;
use strandline_common::ids::{Timestamp, TopicPartition};

/// The maximum size of the records in a record batch, in bytes. A larger record is returned alone.
const BATCH_BYTES: usize = 32 << 20;

/// Fetched rows that have not been returned yet. Times are on the monotonic clock.
#[derive(Default)]
pub(super) struct FetchedBatchBuffer {
    pub(super) batches: Vec<FetchedBatch>,
    pub(super) rows: usize,
    bytes: usize,
    /// When the oldest buffered row arrived.
    oldest_arrival: Duration,
}

impl FetchedBatchBuffer {
    pub(super) fn push(&mut self, batch: FetchedBatch, now: Duration) {
        if self.batches.is_empty() {
            self.oldest_arrival = now;
        }
        self.rows += batch.len();
        self.bytes += batch.range().len();
        self.batches.push(batch);
    }

    /// Returns the time until the next record batch is due, or `None` if the buffer is empty.
    pub(super) fn time_until_due(&self, limits: RowBatchLimits, now: Duration) -> Option<Duration> {
        if self.batches.is_empty() {
            return None;
        }
        let full = self.rows >= limits.batch_rows || self.bytes >= BATCH_BYTES;
        Some(if full { Duration::ZERO } else { (self.oldest_arrival + limits.max_wait).saturating_sub(now) })
    }

    /// Returns whether a newly assigned partition keeps the consumer's position, which it does if it has a committed
    /// offset. Otherwise, drops the partition's buffered rows: the poll that assigned the partition may have fetched
    /// them from the consumer's default position, and they will be read again.
    pub(super) fn keeps_position(&mut self, name: &TopicPartition, committed: bool) -> bool {
        if !committed {
            self.drop_partitions(std::slice::from_ref(name));
        }
        committed
    }

    /// Returns the rows of the next record batch, without removing them: those that fit in [`BATCH_BYTES`], and at
    /// least one.
    pub(super) fn next_rows(&self) -> Vec<FetchedBatch> {
        let mut next = Vec::new();
        let mut bytes_left = BATCH_BYTES;
        for batch in &self.batches {
            if batch.range().len() > bytes_left {
                let min_rows = usize::from(next.is_empty());
                let rows = rows_within(batch, bytes_left).max(min_rows);
                if rows > 0 {
                    next.push(batch.clone().split_to(rows));
                }
                break;
            }

            bytes_left -= batch.range().len();
            next.push(batch.clone());
        }
        next
    }

    /// Takes the first `rows` rows.
    pub(super) fn take(&mut self, mut rows: usize) -> Vec<FetchedBatch> {
        let since = self.oldest_arrival;
        // Empty the buffer and push the remainder back, which recomputes the buffer's totals.
        let mut taken = Vec::new();
        for mut batch in std::mem::take(self).batches {
            let count = batch.len();
            if rows > 0 {
                taken.push(batch.split_to(rows));
            }
            if rows < count {
                self.push(batch, since);
            }
            rows = rows.saturating_sub(count);
        }
        taken
    }

    /// Drops each partition's leading rows whose timestamps precede `start`. Once a partition reaches `start`, it is
    /// added to `started` and is not filtered again.
    pub(super) fn skip_before(&mut self, start: Timestamp, started: &mut BTreeSet<i32>) {
        let since = self.oldest_arrival;
        for mut batch in std::mem::take(self).batches {
            let partition = batch.partition().partition;
            if !started.contains(&partition) {
                let Some(first) = batch.records().position(|record| record.timestamp >= start) else { continue };
                if first > 0 {
                    batch.split_to(first);
                }
                started.insert(partition);
            }
            self.push(batch, since);
        }
    }

    /// Drops the rows of these partitions.
    pub(super) fn drop_partitions(&mut self, partitions: &[TopicPartition]) {
        let since = self.oldest_arrival;
        for batch in std::mem::take(self).batches {
            if !partitions.contains(batch.partition()) {
                self.push(batch, since);
            }
        }
    }
}

/// Returns how many of the first records of `batch` fit in `bytes`.
fn rows_within(batch: &FetchedBatch, bytes: usize) -> usize {
    let end = batch.range().start + bytes;
    let mut unread = batch.clone();
    let mut rows = 0;
    while unread.pop_front().is_some() && unread.range().start <= end {
        rows += 1;
    }
    rows
}

/// The row count and wait time that trigger a record batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowBatchLimits {
    pub(super) batch_rows: usize,
    pub(super) max_wait: Duration,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strandline_record::{BatchBuilder, BatchOptions};

    use super::*;

    fn batch(partition: i32, rows: usize) -> FetchedBatch {
        batch_of(partition, rows, b"v")
    }

    fn batch_of(partition: i32, rows: usize, value: &[u8]) -> FetchedBatch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..rows {
            builder.append(0, None, Some(value), std::iter::empty());
        }
        let partition = Arc::new(TopicPartition::new("t", partition));
        FetchedBatch::new(&partition, builder.build().unwrap(), 0).unwrap().unwrap()
    }

    const LIMITS: RowBatchLimits = RowBatchLimits { batch_rows: 5, max_wait: Duration::from_secs(10) };
    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_batch_is_due_at_its_row_limit_or_after_max_wait() {
        let mut buffer = FetchedBatchBuffer::default();
        assert_eq!(buffer.time_until_due(LIMITS, at(3)), None);
        buffer.push(batch(0, 2), at(5));
        buffer.push(batch(1, 2), at(9));
        // The wait is measured from the arrival of the first row.
        assert_eq!(buffer.time_until_due(LIMITS, at(9)), Some(at(6)));
        assert_eq!(buffer.time_until_due(LIMITS, at(15)), Some(at(0)));
        assert_eq!(buffer.time_until_due(LIMITS, at(99)), Some(at(0)));
        buffer.push(batch(1, 1), at(9));
        assert_eq!(buffer.time_until_due(LIMITS, at(9)), Some(at(0)));
    }

    #[test]
    fn rows_fetched_before_the_start_offset_is_known_are_not_returned_twice() {
        let mut buffer = FetchedBatchBuffer::default();
        [(0, 2), (1, 2)].into_iter().for_each(|(partition, rows)| buffer.push(batch(partition, rows), at(5)));
        // With a committed offset, the buffered rows are kept and the consumer continues after them.
        assert!(buffer.keeps_position(&TopicPartition::new("t", 1), true));
        assert_eq!(buffer.rows, 4);
        // Without a committed offset, the rows are dropped because the consumer seeks to the partition's start offset.
        assert!(!buffer.keeps_position(&TopicPartition::new("t", 0), false));
        assert_eq!((buffer.rows, buffer.batches[0].partition().partition), (2, 1));
    }

    #[test]
    fn take_returns_rows_in_arrival_order() {
        let mut buffer = FetchedBatchBuffer::default();
        [(0, 2), (1, 3), (0, 1)].into_iter().for_each(|(partition, rows)| buffer.push(batch(partition, rows), at(5)));
        let taken = buffer.take(3);
        assert_eq!(taken.iter().map(|batch| (batch.len(), batch.next_offset())).collect::<Vec<_>>(), [(2, 2), (1, 1)]);
        assert_eq!((buffer.rows, buffer.batches[0].len(), buffer.oldest_arrival), (3, 2, at(5)));
        assert_eq!((buffer.take(0).len(), buffer.take(3).len(), buffer.rows), (0, 2, 0));
    }

    #[test]
    fn a_batch_stays_within_its_size_limit_unless_one_record_exceeds_it() {
        let mut buffer = FetchedBatchBuffer::default();
        buffer.push(batch(0, 2), at(5));
        buffer.push(batch_of(1, 3, &vec![0; BATCH_BYTES * 2 / 5]), at(5));
        buffer.push(batch_of(2, 1, &vec![0; BATCH_BYTES + 1]), at(5));
        buffer.push(batch(0, 2), at(5));

        for expected in [4, 1, 1, 2, 0] {
            let rows: usize = buffer.next_rows().iter().map(FetchedBatch::len).sum();
            assert_eq!(rows, expected);
            buffer.take(rows);
        }
    }

    #[test]
    fn rows_of_lost_partitions_are_dropped() {
        let mut buffer = FetchedBatchBuffer::default();
        [(0, 2), (1, 2), (0, 1)].into_iter().for_each(|(partition, rows)| buffer.push(batch(partition, rows), at(5)));
        buffer.drop_partitions(&[TopicPartition::new("t", 0)]);
        assert_eq!((buffer.rows, buffer.batches.len()), (2, 1));
        assert_eq!(buffer.time_until_due(LIMITS, at(7)), Some(at(8)));
        buffer.drop_partitions(&[TopicPartition::new("t", 1)]);
        assert_eq!((buffer.rows, buffer.bytes, buffer.time_until_due(LIMITS, at(7))), (0, 0, None));
    }
}
