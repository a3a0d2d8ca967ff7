//! Decides which transaction markers a compaction keeps.
//!
//! A marker is needed as long as the log has records of its transaction, and for `delete.retention.ms` after that, because
//! a consumer may have read the records but not yet the marker. The first run that finds no records stores the end of
//! this time in the marker's batch, as its delete horizon. A run after the horizon removes the marker.
//!
//! The transaction index names the aborted transactions that still have records. An entry without its marker would make
//! readers drop all later records of the producer. So the run that removes the entry keeps the marker, and only a later
//! run removes the marker.
//!
//! A marker also stays if it is all that the log has of a producer that may still write, because it holds the epoch.

use std::collections::{HashMap, HashSet};

use strandline_common::ids::{Offset, ProducerId, Timestamp};
use strandline_record::Batch;

use super::LastProducerBatch;
use crate::transaction_index::AbortedTxn;

/// What happens to a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnMarkerRetention {
    /// It stays as it is.
    Stays,
    /// It stays, and its batch gets the delete horizon.
    Expires,
    /// It is removed.
    Goes,
}

/// The effects of a rewritten segment on the files beside it.
#[derive(Debug, Clone, Default)]
pub(super) struct SegmentCompactionOutcome {
    /// The aborted transactions without records, by the offset of their marker.
    pub(super) emptied: HashSet<Offset>,
    /// The offset of the last marker that was removed.
    pub(super) last_removed: Option<Offset>,
}

/// Follows the transactions while the log is rewritten from its start.
#[derive(Debug, Default)]
pub(super) struct TxnMarkerTracker {
    /// The producers that have records after their last marker.
    with_records: HashSet<ProducerId>,
    effects: SegmentCompactionOutcome,
}

impl TxnMarkerTracker {
    /// Notes a batch of a transaction. It counts even if the same run removes all of its records.
    pub(super) fn found_records(&mut self, producer: ProducerId) {
        self.with_records.insert(producer);
    }

    /// Decides on a marker. `last_batches` contains the batches that hold the state of the producers, and `aborted` is the
    /// transaction index.
    pub(super) fn decide(
        &mut self,
        marker: &Batch<'_>,
        last_batches: &HashMap<ProducerId, LastProducerBatch>,
        aborted: &[AbortedTxn],
        now: Timestamp,
    ) -> TxnMarkerRetention {
        let (producer, offset) = (marker.producer_id(), marker.base_offset());
        if self.with_records.remove(&producer) {
            return TxnMarkerRetention::Stays;
        }
        let is_indexed = aborted.binary_search_by_key(&offset, |txn| txn.last_offset).is_ok();
        if is_indexed {
            self.effects.emptied.insert(offset);
        }
        let Some(horizon) = marker.delete_horizon() else { return TxnMarkerRetention::Expires };
        if horizon > now
            || is_indexed
            || last_batches.get(&producer) == Some(&LastProducerBatch::Marker(marker.producer_epoch()))
        {
            return TxnMarkerRetention::Stays;
        }
        self.effects.last_removed = Some(offset);
        TxnMarkerRetention::Goes
    }

    /// Returns the effects since the last call.
    pub(super) fn take_effects(&mut self) -> SegmentCompactionOutcome {
        std::mem::take(&mut self.effects)
    }
}
