//! Acquired records that wait for a caller. Records beyond the decompression budget wait in compressed form.

use strandline_common::ids::{Offset, TopicPartition};

use crate::consumer::FetchedBatch;
use crate::consumer::batch::DeflatedBatch;

/// Consecutive validated records of one batch.
#[derive(Debug)]
pub(super) enum WaitingRecords {
    Ready(FetchedBatch),
    Deflated(DeflatedBatch),
}

impl WaitingRecords {
    pub(super) fn len(&self) -> usize {
        match self {
            WaitingRecords::Ready(batch) => batch.len(),
            WaitingRecords::Deflated(batch) => batch.offsets().len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn partition(&self) -> &TopicPartition {
        match self {
            WaitingRecords::Ready(batch) => batch.partition(),
            WaitingRecords::Deflated(batch) => batch.partition(),
        }
    }

    pub(super) fn offsets(&self) -> Vec<Offset> {
        match self {
            WaitingRecords::Ready(batch) => batch.records().map(|record| record.offset).collect(),
            WaitingRecords::Deflated(batch) => batch.offsets().to_vec(),
        }
    }

    /// Returns the uncompressed size of the records, in bytes.
    pub(super) fn record_bytes(&self) -> usize {
        match self {
            WaitingRecords::Ready(batch) => batch.range().len(),
            WaitingRecords::Deflated(batch) => batch.record_bytes(),
        }
    }

    pub(super) fn decompressed_bytes(&self) -> usize {
        match self {
            WaitingRecords::Ready(batch) => batch.decompressed_bytes(),
            WaitingRecords::Deflated(_) => 0,
        }
    }

    /// Splits off and returns the first record, decompressing the batch if necessary.
    pub(super) fn split_first(&mut self) -> FetchedBatch {
        match self {
            WaitingRecords::Ready(batch) => batch.split_to(1),
            WaitingRecords::Deflated(deflated) => {
                let mut batch = deflated.inflate();
                let first = batch.split_to(1);
                *self = WaitingRecords::Ready(batch);
                first
            }
        }
    }
}
