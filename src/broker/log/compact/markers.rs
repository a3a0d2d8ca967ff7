//! Decides which transaction markers a compaction keeps.
//!
//! A marker is kept while the log contains records from its transaction, and for `delete.retention.ms` afterwards,
//! because a consumer may have read the records but not yet the marker. The first run that finds no such records stores
//! the expiry time in the marker's batch as its delete horizon. A run after the horizon removes the marker.
//!
//! The transaction index lists the aborted transactions that still have records. An index entry without a marker would
//! make consumers drop all of the producer's later records, so the entry is removed in one run and the marker in a
//! later run.
//!
//! A marker is also kept if it is the only batch that carries an active producer's current epoch.

use std::collections::{HashMap, HashSet};

use strandline_common::ids::{Offset, ProducerId, Timestamp};
use strandline_record::Batch;

use super::LastProducerBatch;
use crate::transaction_index::AbortedTxn;

/// The action that compaction takes on a transaction marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnMarkerRetention {
    /// Keep the marker unchanged.
    Keep,
    /// Keep the marker and set its batch's delete horizon.
    SetDeleteHorizon,
    /// Remove the marker.
    Remove,
}

/// The changes that rewriting a segment requires in the transaction index and the producer snapshots.
#[derive(Debug, Clone, Default)]
pub(super) struct SegmentCompactionOutcome {
    /// The marker offsets of aborted transactions that have no records left.
    pub(super) emptied_markers: HashSet<Offset>,
    /// The offset of the last marker that was removed.
    pub(super) last_removed: Option<Offset>,
}

/// Tracks transactions while the log is rewritten from the start.
#[derive(Debug, Default)]
pub(super) struct TxnMarkerTracker {
    /// The producers that have records after their last marker.
    with_records: HashSet<ProducerId>,
    outcome: SegmentCompactionOutcome,
}

impl TxnMarkerTracker {
    /// Records that `producer` has a transactional data batch, even if this run removes all of the batch's records.
    pub(super) fn found_records(&mut self, producer: ProducerId) {
        self.with_records.insert(producer);
    }

    /// Decides whether to keep a marker. `last_batches` contains each active producer's last batch, and `aborted` is
    /// the transaction index.
    pub(super) fn decide(
        &mut self,
        marker: &Batch<'_>,
        last_batches: &HashMap<ProducerId, LastProducerBatch>,
        aborted: &[AbortedTxn],
        now: Timestamp,
    ) -> TxnMarkerRetention {
        let producer_id = marker.producer_id();
        let offset = marker.base_offset();
        // The marker is needed as long as its transaction has records in the log.
        if self.with_records.remove(&producer_id) {
            return TxnMarkerRetention::Keep;
        }

        let is_indexed = aborted.binary_search_by_key(&offset, |txn| txn.last_offset).is_ok();
        if is_indexed {
            self.outcome.emptied_markers.insert(offset);
        }

        let Some(horizon) = marker.delete_horizon() else { return TxnMarkerRetention::SetDeleteHorizon };
        // Even after its delete horizon, keep a marker that the transaction index refers to, or that records an active
        // producer's latest epoch.
        if horizon > now
            || is_indexed
            || last_batches.get(&producer_id) == Some(&LastProducerBatch::Marker(marker.producer_epoch()))
        {
            return TxnMarkerRetention::Keep;
        }

        self.outcome.last_removed = Some(offset);
        TxnMarkerRetention::Remove
    }

    /// Returns and resets the outcome accumulated since the previous call.
    pub(super) fn take_outcome(&mut self) -> SegmentCompactionOutcome {
        std::mem::take(&mut self.outcome)
    }
}
