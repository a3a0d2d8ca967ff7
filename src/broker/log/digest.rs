//! Protects the fields of a batch that its CRC does not cover: the base offset and the leader epoch.
//!
//! A [`BatchHeadersDigest`] summarizes a segment's batch headers as they were written. Leader epochs can be verified
//! batch by batch, and so can offsets if the segment has no gaps. Otherwise, offsets can only be verified by hashing
//! the whole segment.

use std::sync::Arc;

use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_record::Batch;

use super::leader_epoch::LeaderEpochEntry;
use super::order::OffsetOrderValidator;
use super::segment::BatchInfo;

/// An odd multiplier, so that changing any one hashed word changes the hash.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A summary of a segment's batch headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchHeadersDigest {
    /// A hash of the base offsets.
    pub(crate) hash: u64,
    /// The offset after the last batch.
    pub(crate) next_offset: Offset,
    /// Whether offsets are skipped, as in a compacted or mirrored log.
    pub(crate) has_gaps: bool,
    pub(crate) max_timestamp: Timestamp,
    /// The start of each run of batches with the same epoch.
    pub(crate) epochs: Arc<Vec<LeaderEpochEntry>>,
}

impl BatchHeadersDigest {
    /// Returns the digest of an empty segment.
    pub(crate) fn new(base_offset: Offset) -> BatchHeadersDigest {
        BatchHeadersDigest {
            hash: 0,
            next_offset: base_offset,
            has_gaps: false,
            max_timestamp: -1,
            epochs: Arc::default(),
        }
    }

    /// Adds the next batch.
    pub(crate) fn push(&mut self, batch: &BatchInfo) {
        self.hash = (self.hash ^ batch.base_offset as u64).wrapping_mul(HASH_MULTIPLIER).rotate_left(23);
        self.has_gaps |= batch.base_offset != self.next_offset;
        self.next_offset = batch.last_offset + 1;
        self.max_timestamp = self.max_timestamp.max(batch.max_timestamp);
        if self.epochs.last().is_none_or(|entry| entry.epoch != batch.leader_epoch) {
            Arc::make_mut(&mut self.epochs)
                .push(LeaderEpochEntry { epoch: batch.leader_epoch, start_offset: batch.base_offset });
        }
    }

    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let later = self.epochs.partition_point(|entry| entry.start_offset <= offset);
        self.epochs[..later].last().map(|entry| entry.epoch)
    }
}

/// The expected offset range, size and header digest of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExpectedSegmentContents {
    pub(crate) base_offset: Offset,
    /// The exclusive upper bound of the segment's offsets.
    pub(crate) end_offset: Offset,
    pub(crate) size: u64,
    /// `None` for a segment written by other software, until the segment has been scrubbed.
    pub(crate) digest: Option<BatchHeadersDigest>,
}

impl ExpectedSegmentContents {
    pub(crate) fn empty(base_offset: Offset) -> ExpectedSegmentContents {
        ExpectedSegmentContents {
            base_offset,
            end_offset: base_offset,
            size: 0,
            digest: Some(BatchHeadersDigest::new(base_offset)),
        }
    }

    /// Adds the next batch.
    pub(crate) fn push(&mut self, batch: &BatchInfo) {
        self.size = batch.end();
        self.end_offset = batch.last_offset + 1;
        if let Some(digest) = &mut self.digest {
            digest.push(batch);
        }
    }

    /// Checks the header of a batch whose predecessor ended at `expected_offset`. `following_offset` returns the base
    /// offset of the next batch, and is only called after a gap.
    pub(crate) fn check_header(
        &self,
        batch: &Batch<'_>,
        expected_offset: Offset,
        following_offset: impl FnOnce() -> Option<Offset>,
    ) -> Result<(), String> {
        OffsetOrderValidator::resume(self.base_offset, expected_offset).accept_batch(batch)?;
        let first = batch.base_offset();
        let last = batch.last_offset();

        if first > expected_offset {
            if self.digest.as_ref().is_some_and(|digest| !digest.has_gaps) {
                return Err(format!("the batch begins at offset {first}: it must begin at {expected_offset}"));
            }
            check_gap(batch, expected_offset, following_offset())?;
        }
        if last >= self.end_offset {
            return Err(format!("the batch ends at offset {last}: it must end before {}", self.end_offset));
        }

        let epoch = batch.partition_leader_epoch();
        match &self.digest {
            Some(digest) if digest.epoch_at(first) != Some(epoch) => {
                Err(format!("the batch at offset {first} was not written with leader epoch {epoch}"))
            }
            _ => Ok(()),
        }
    }
}

/// Rejects a batch that follows a gap and ends at or after the next batch's base offset, which indicates a corrupt base
/// offset.
pub(crate) fn check_gap(batch: &Batch<'_>, expected_offset: Offset, following: Option<Offset>) -> Result<(), String> {
    let first = batch.base_offset();
    match following {
        Some(next) if first > expected_offset && next > expected_offset && next <= batch.last_offset() => {
            Err(format!("the batch begins at offset {first}, but the next one begins at {next}"))
        }
        _ => Ok(()),
    }
}

/// Returns the base offset of the batch at the start of `bytes`.
pub(crate) fn peek_base_offset(bytes: &[u8]) -> Option<Offset> {
    bytes.first_chunk().copied().map(Offset::from_be_bytes)
}
