//! Validates the order of batches in a segment: each batch must start after the previous batch, and its last offset
//! must be representable in the segment's indexes.
//!
//! Appends maintain this order, and recovery checks it while scanning. Trusted segments (those before the recovery
//! point, or closed cleanly) are not scanned, so every traversal of such a segment validates the batches that it
//! visits. An invalid file written by other software is then reported as corrupt, instead of making a reader loop.

use strandline_common::ids::Offset;
use strandline_record::Batch;

/// Validates batch offsets during a traversal of a segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct OffsetOrderValidator {
    base_offset: Offset,
    next_offset: Offset,
}

impl OffsetOrderValidator {
    /// Starts validating a segment with base offset `base_offset`.
    pub(super) fn new(base_offset: Offset) -> OffsetOrderValidator {
        OffsetOrderValidator { base_offset, next_offset: base_offset }
    }

    /// Resumes validation at the batch that starts at or after offset `next_offset`.
    pub(super) fn resume(base_offset: Offset, next_offset: Offset) -> OffsetOrderValidator {
        OffsetOrderValidator { base_offset, next_offset }
    }

    /// Returns the offset after the last accepted batch.
    pub(super) fn next(&self) -> Offset {
        self.next_offset
    }

    /// Checks and accepts the next batch.
    ///
    /// # Errors
    /// Returns an error message, without advancing, if the batch's offsets are invalid.
    pub(super) fn accept_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        let first = batch.base_offset();
        let last = batch.last_offset();
        if first < self.next_offset {
            return Err(format!("the batch begins at offset {first}: it must be at least {}", self.next_offset));
        }
        if last < first {
            return Err(format!("the batch at offset {first} ends before it begins, at {last}"));
        }
        if last - self.base_offset > i64::from(i32::MAX) {
            return Err(format!("offset {last} is too far from the segment's base offset, {}", self.base_offset));
        }

        self.next_offset = last + 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use strandline_record::{BatchBuilder, BatchOptions};

    use super::*;

    fn accept_batch(order: &mut OffsetOrderValidator, base_offset: Offset, last_delta: i32) -> Result<(), String> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, None, std::iter::empty());
        let mut bytes = builder.build().unwrap().to_vec();
        bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        bytes[23..27].copy_from_slice(&last_delta.to_be_bytes());
        order.accept_batch(&Batch::parse(&bytes).unwrap())
    }

    #[test]
    fn validator_accepts_ascending_batches_with_gaps() {
        let mut order = OffsetOrderValidator::new(5);
        accept_batch(&mut order, 5, 1).unwrap();
        accept_batch(&mut order, 7, 0).unwrap();
        accept_batch(&mut order, 100, 9).unwrap();
        assert_eq!(order.next(), 110);
    }

    #[test]
    fn validator_rejects_invalid_offsets() {
        let mut order = OffsetOrderValidator::new(5);
        for (base, delta) in [(4, 0), (i64::MIN, 1), (5, -1), (5, i32::MIN), (6, i32::MAX), (i64::MAX, 1)] {
            let text = accept_batch(&mut order, base, delta).unwrap_err();
            assert!(text.contains("offset"), "{text}");
        }
        assert_eq!(order.next(), 5);
    }
}
