//! Tracks which rows of a consumer group's scan the application has received, so that a `with` block never commits
//! unread rows.
//!
//! A scan and everything derived from it share one [`Ledger`]. Readers report to it from any thread, without the GIL.

use std::sync::Arc;

use parking_lot::Mutex;
use strandline_scan::{PartitionOffsetRange, RecordPosition, ScanReader, TopicScan};

type Ranges = Vec<PartitionOffsetRange>;

/// The read progress of one scan.
#[derive(Default)]
struct Ledger {
    /// Whether any read has started.
    has_reads: bool,
    /// Whether the application has taken the scan or its splits for other processes to read.
    has_workers: bool,
    /// Whether a read has failed. Only the reads since then count.
    has_failed: bool,
    /// Whether the application has committed the scan explicitly.
    is_committed: bool,
    /// The ranges covered by completed reads.
    received: Ranges,
    /// The ranges of splits handed out for workers, which are trusted to read them.
    delegated: Ranges,
    /// The splits that were pickled.
    pickled: Ranges,
    /// Whether this process has started reading a split, and so acts as a worker itself.
    has_split_reads: bool,
    /// The furthest row that `to_batches` has yielded.
    last_yielded: Option<RecordPosition>,
}

/// A scan's handle to the shared [`Ledger`].
#[derive(Clone)]
pub(crate) struct ReadTracker {
    ledger: Arc<Mutex<Ledger>>,
    /// The ranges that a complete read marks as received. A query's filter narrows the scan but not this scope, so
    /// predicate pushdown does not affect the commit.
    scope: Ranges,
    is_split: bool,
}

impl ReadTracker {
    pub(crate) fn new(scan: &TopicScan) -> ReadTracker {
        ReadTracker { ledger: Arc::default(), scope: scan.ranges().to_vec(), is_split: false }
    }

    /// Returns a tracker whose reads cover only the ranges of `part`.
    pub(crate) fn for_part(&self, part: &TopicScan) -> ReadTracker {
        ReadTracker { scope: part.ranges().to_vec(), ..self.clone() }
    }

    /// Records that `split` was handed out, and returns its tracker.
    pub(crate) fn delegate(&self, split: &TopicScan) -> ReadTracker {
        self.ledger.lock().delegated.extend(split.ranges());
        ReadTracker { is_split: true, ..self.for_part(split) }
    }

    /// Records that the application has taken rows for its workers.
    pub(crate) fn note_handed_out(&self) {
        self.ledger.lock().has_workers = true;
    }

    /// Records that the scan was pickled, and so is assumed to be sent to a worker.
    pub(crate) fn note_pickled(&self) {
        let mut ledger = self.ledger.lock();
        ledger.has_workers = true;
        if self.is_split {
            ledger.pickled.extend(&self.scope);
        }
    }

    /// Records that a read has failed. The application may have lost the rows that it had received before.
    pub(crate) fn note_failure(&self) {
        let mut ledger = self.ledger.lock();
        *ledger = Ledger { has_reads: true, has_failed: true, is_committed: ledger.is_committed, ..Ledger::default() };
    }

    /// Returns whether the application has neither read nor committed the scan, nor passed it to a worker.
    pub(crate) fn is_unread(&self) -> bool {
        let ledger = self.ledger.lock();
        !ledger.has_reads && !ledger.has_workers && !ledger.is_committed
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.ledger.lock().has_failed
    }

    /// Returns the receipt for one read of `scan`.
    pub(crate) fn receipt(&self, scan: &TopicScan) -> Receipt {
        Receipt { tracker: self.clone(), ranges: scan.ranges().to_vec(), has_limit: scan.parts().limit.is_some() }
    }

    /// Returns the ranges that the application has not received, or no ranges if it has not started a read.
    ///
    /// A process that reads splits itself must finish every split that cannot have reached another process (by pickling
    /// or forking).
    pub(crate) fn unreceived(&self, has_forked: bool) -> Ranges {
        let ledger = self.ledger.lock();
        let is_untouched = !ledger.has_reads && ledger.delegated.is_empty();
        if is_untouched || ledger.is_committed {
            return Vec::new();
        }

        let with_workers = if ledger.has_split_reads && !has_forked { &ledger.pickled } else { &ledger.delegated };
        let mut accounted = with_workers.clone();
        accounted.extend(&ledger.received);
        accounted.extend(prefix(&self.scope, ledger.last_yielded));
        subtract(self.scope.clone(), &accounted)
    }

    pub(crate) fn last_yielded(&self) -> Option<RecordPosition> {
        self.ledger.lock().last_yielded
    }

    /// Marks every row as received, after an explicit commit.
    pub(crate) fn receive_all(&self) {
        self.ledger.lock().is_committed = true;
    }

    /// Clears all recorded reads, so that a retry does not inherit the reads of a failed `with` block.
    pub(crate) fn reset(&self) {
        *self.ledger.lock() = Ledger::default();
    }
}

/// Reports the progress of one read.
pub(crate) struct Receipt {
    tracker: ReadTracker,
    ranges: Ranges,
    has_limit: bool,
}

impl Receipt {
    pub(crate) fn begin(&self) {
        let mut ledger = self.tracker.ledger.lock();
        ledger.has_reads = true;
        ledger.has_split_reads |= self.tracker.is_split && !self.has_limit;
    }

    /// Passes on the result of a step of the read, and records a failure.
    pub(crate) fn note_result<T, E>(receipt: Option<&Receipt>, result: Result<T, E>) -> Result<T, E> {
        if let (Some(receipt), Err(_)) = (receipt, &result) {
            receipt.tracker.note_failure();
        }
        result
    }

    /// Records that `to_batches` is yielding the reader's most recent batch.
    pub(crate) fn yielded(&self, reader: &ScanReader) {
        let mut ledger = self.tracker.ledger.lock();
        ledger.last_yielded = ledger.last_yielded.max(reader.last_row());
    }

    /// Records that the reader has returned its last batch.
    pub(crate) fn finish(&self, reader: &ScanReader) {
        let received = if reader.has_stopped_early() {
            prefix(&self.ranges, reader.last_row())
        } else {
            self.tracker.scope.clone()
        };
        self.tracker.ledger.lock().received.extend(received);
    }
}

/// Returns the ranges up to and including a row. Rows are ordered by partition, then by offset.
fn prefix(ranges: &[PartitionOffsetRange], last_row: Option<RecordPosition>) -> Ranges {
    let Some(RecordPosition { partition, offset }) = last_row else { return Vec::new() };
    let mut reached: Ranges = ranges.iter().copied().filter(|range| range.partition <= partition).collect();
    if let Some(last) = reached.last_mut().filter(|range| range.partition == partition) {
        last.end = offset + 1;
    }
    reached
}

/// Returns the non-empty parts of `ranges` that are outside `removed`.
fn subtract(mut ranges: Ranges, removed: &[PartitionOffsetRange]) -> Ranges {
    for hole in removed {
        let mut remaining = Vec::new();
        for range in ranges {
            if range.partition == hole.partition {
                remaining.push(PartitionOffsetRange { end: range.end.min(hole.start), ..range });
                remaining.push(PartitionOffsetRange { start: range.start.max(hole.end), ..range });
            } else {
                remaining.push(range);
            }
        }
        remaining.retain(|range| range.start < range.end);
        ranges = remaining;
    }

    ranges.retain(|range| range.start < range.end);
    ranges
}
