//! Finds the first record that a consumer group has yet to read. Transaction markers and aborted records do not count.

use strandline_common::ids::{Offset, Timestamp};
use strandline_record::{Batch, EndTxnMarker, batches};

/// The result of searching for the first unread record after a committed offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OldestUnconsumedRecord {
    /// A record with this timestamp.
    Record(Timestamp),
    /// A record whose transaction may still be aborted.
    Undecided(Timestamp),
    /// No record before this offset.
    NothingBefore(Offset),
}

/// Searches the batches in `bytes` for the first unread record at or after `offset`.
pub(super) fn first_unread(bytes: &[u8], offset: Offset) -> OldestUnconsumedRecord {
    // The first batch of each transaction, in log order, and whether it is known to be committed.
    let mut candidates: Vec<(Batch<'_>, bool)> = Vec::new();
    let mut next_offset = offset;

    for batch in batches(bytes).map_while(Result::ok).filter(|batch| batch.last_offset() >= offset) {
        next_offset = batch.next_offset();
        let producer_id = batch.producer_id();
        let candidate_index = candidates.iter().position(|(first, _)| first.producer_id() == producer_id);
        match (EndTxnMarker::read(&batch).ok().flatten(), candidate_index) {
            // A commit makes the producer's first batch readable, and an abort removes it from the candidates.
            (Some(marker), Some(index)) if marker.committed => candidates[index].1 = true,
            (Some(_), Some(index)) if !candidates[index].1 => {
                candidates.remove(index);
            }
            (None, None) if !batch.is_control() && batch.record_count() > 0 => {
                let is_committed = !batch.is_transactional();
                candidates.push((batch, is_committed));
            }
            _ => {}
        }

        if let Some((first, true)) = candidates.first() {
            return OldestUnconsumedRecord::Record(first.first_timestamp());
        }
    }

    match candidates.first() {
        Some((first, _)) => OldestUnconsumedRecord::Undecided(first.first_timestamp()),
        None => OldestUnconsumedRecord::NothingBefore(next_offset),
    }
}
