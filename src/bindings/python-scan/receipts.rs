//! Tracks which rows of a consumer group's scan the application has received, so that a `with` block never commits
//! unread rows.
//!
//! A scan and everything derived from it share one [`Ledger`]. Readers report to it from any thread, without the GIL.

use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::Offset;
use strandline_scan::{PartitionOffsetRange, ScanReader, TopicScan};

type Ranges = Vec<PartitionOffsetRange>;

/// The read progress of one scan.
#[derive(Default)]
struct Ledger {
    /// Whether any read has started. A `with` block that reads nothing commits the whole scan.
    has_reads: bool,
    /// The ranges covered by completed reads.
    received: Ranges,
    /// The ranges of splits handed out for workers, which are trusted to read them.
    delegated: Ranges,
    /// The splits that were pickled.
    pickled: Ranges,
    /// Whether this process has started reading a split, and so acts as a worker itself.
    has_split_reads: bool,
    /// The partition and offset of the furthest row that `to_batches` has yielded.
    last_yielded: Option<(i32, Offset)>,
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
        let mut ledger = self.ledger.lock();
        ledger.has_reads = true;
        ledger.delegated.extend(split.ranges());
        ReadTracker { is_split: true, ..self.for_part(split) }
    }

    /// Records that the scan was pickled. A pickled split is assumed to be sent to a worker.
    pub(crate) fn note_pickled(&self) {
        if self.is_split {
            self.ledger.lock().pickled.extend(&self.scope);
        }
    }

    /// Returns the receipt for one read of `scan`.
    pub(crate) fn receipt(&self, scan: &TopicScan) -> Receipt {
        Receipt { tracker: self.clone(), ranges: scan.ranges().to_vec(), has_limit: scan.parts().limit.is_some() }
    }

    /// Returns the ranges that the application has not received, or no ranges if it never started a read.
    ///
    /// A process that reads splits itself must finish every split that cannot have reached another process (by pickling
    /// or forking).
    pub(crate) fn unreceived(&self, has_forked: bool) -> Ranges {
        let ledger = self.ledger.lock();
        if !ledger.has_reads {
            return Vec::new();
        }
        let with_workers = if ledger.has_split_reads && !has_forked { &ledger.pickled } else { &ledger.delegated };
        let mut accounted = with_workers.clone();
        accounted.extend(&ledger.received);
        accounted.extend(prefix(&self.scope, ledger.last_yielded));
        subtract(self.scope.clone(), &accounted)
    }

    pub(crate) fn last_yielded(&self) -> Option<(i32, Offset)> {
        self.ledger.lock().last_yielded
    }

    /// Marks every row as received, after an explicit commit.
    pub(crate) fn receive_all(&self) {
        self.ledger.lock().received.clone_from(&self.scope);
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

    /// Records that `to_batches` is yielding the reader's most recent batch.
    pub(crate) fn yielded(&self, reader: &ScanReader) {
        let mut ledger = self.tracker.ledger.lock();
        ledger.last_yielded = ledger.last_yielded.max(reader.last_row());
    }

    /// Records that the reader has returned its last batch.
    pub(crate) fn finish(&self, reader: &ScanReader) {
        let received = match reader.has_stopped_early() {
            true => prefix(&self.ranges, reader.last_row()),
            false => self.tracker.scope.clone(),
        };
        self.tracker.ledger.lock().received.extend(received);
    }
}

/// Returns the ranges up to and including a row. Rows are ordered by partition, then by offset.
fn prefix(ranges: &[PartitionOffsetRange], last_row: Option<(i32, Offset)>) -> Ranges {
    let Some((partition, offset)) = last_row else { return Vec::new() };
    let mut reached: Ranges = ranges.iter().copied().filter(|range| range.partition <= partition).collect();
    if let Some(last) = reached.last_mut().filter(|range| range.partition == partition) {
        last.end = offset + 1;
    }
    reached
}

/// Returns the non-empty parts of `ranges` that are outside `removed`.
fn subtract(mut ranges: Ranges, removed: &[PartitionOffsetRange]) -> Ranges {
    for hole in removed {
        let mut rest = Vec::new();
        for range in ranges {
            if range.partition == hole.partition {
                rest.push(PartitionOffsetRange { end: range.end.min(hole.start), ..range });
                rest.push(PartitionOffsetRange { start: range.start.max(hole.end), ..range });
            } else {
                rest.push(range);
            }
        }
        rest.retain(|range| range.start < range.end);
        ranges = rest;
    }
    ranges.retain(|range| range.start < range.end);
    ranges
}
