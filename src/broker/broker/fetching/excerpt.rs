//! Excerpts of large batches, for readers that need only a few of their records.
//!
//! Kafka returns whole batches, so a preview or a slow queue worker would download a megabyte for each record. An
//! excerpt is a valid batch that covers only part of the stored batch's offsets.

use std::ops::Range;

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_record::batches;

/// The most excerpts in one Fetch response. Each requires reading a whole batch, so this bounds a request's CPU time.
pub(crate) const MAX_EXCERPTS_PER_FETCH: usize = 64;
/// Smaller batches are always returned whole.
pub(crate) const MIN_BATCH_BYTES: usize = 32 << 10;
/// Batches that are larger when decompressed are always returned whole.
const MAX_DECOMPRESSED_BYTES: usize = 4 << 20;

/// Returns the `wanted` offsets of the first batch in `records`, or as many as fit in about `max_bytes`.
///
/// Returns `None` if the batch is small or at least half of it is wanted. A damaged batch has no excerpt either, because
/// a new checksum would hide the damage from the reader.
pub(crate) fn of_first_batch(records: &[u8], wanted: Range<Offset>, max_bytes: usize) -> Option<Bytes> {
    let batch = batches(records).next()?.ok()?;
    let batch_bytes = batch.size_in_bytes();
    let batch_offsets = batch.next_offset() - batch.base_offset();
    let start = wanted.start.max(batch.base_offset());
    let wanted_offsets = wanted.end.min(batch.next_offset()) - start;

    let is_large = (MIN_BATCH_BYTES..=MAX_DECOMPRESSED_BYTES).contains(&batch_bytes);
    if !is_large || batch.is_control() || wanted_offsets <= 0 || 2 * wanted_offsets >= batch_offsets {
        return None;
    }

    let fitting_offsets = batch_offsets * max_bytes.min(batch_bytes) as i64 / batch_bytes as i64;
    let end = start + wanted_offsets.min(fitting_offsets.max(1));
    batch.verify_crc().ok()?;
    batch.within(start..end, MAX_DECOMPRESSED_BYTES).ok()
}

#[cfg(test)]
mod tests {
    use strandline_record::{Batch, BatchBuilder, BatchOptions};

    use super::*;

    /// Returns a batch of 1 kB records at offsets from 1000.
    fn batch(records: i64) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions { base_offset: 1000, ..BatchOptions::default() });
        for number in 0..records {
            builder.append(number, None, Some(&[0; 1000]), std::iter::empty());
        }
        builder.build().unwrap()
    }

    fn excerpt_offsets(records: &[u8], wanted: Range<Offset>, max_bytes: usize) -> Option<Range<Offset>> {
        let excerpt = of_first_batch(records, wanted, max_bytes)?;
        let excerpt = Batch::parse(&excerpt).unwrap();
        Some(excerpt.base_offset()..excerpt.next_offset())
    }

    #[test]
    fn an_excerpt_ends_at_the_wanted_offsets_the_batch_or_the_size_limit() {
        let batch = batch(100);
        assert_eq!(excerpt_offsets(&batch, 1010..1015, usize::MAX), Some(1010..1015));
        assert_eq!(excerpt_offsets(&batch, 990..1005, usize::MAX), Some(1000..1005));
        assert_eq!(excerpt_offsets(&batch, 1090..Offset::MAX, usize::MAX), Some(1090..1100));
        assert_eq!(excerpt_offsets(&batch, 1010..1050, 3500), Some(1010..1013));
        assert_eq!(excerpt_offsets(&batch, 1010..1050, 0), Some(1010..1011));
    }

    #[test]
    fn a_small_or_mostly_wanted_batch_has_no_excerpt() {
        assert_eq!(excerpt_offsets(&batch(16), 1000..1001, usize::MAX), None);
        assert_eq!(excerpt_offsets(&batch(100), 1000..1050, 1000), None);
        assert_eq!(excerpt_offsets(&batch(100), 900..1000, 1000), None);
    }

    #[test]
    fn a_damaged_batch_has_no_excerpt() {
        let mut damaged = batch(100).to_vec();
        damaged[500] ^= 1;
        assert_eq!(excerpt_offsets(&damaged, 1000..1005, usize::MAX), None);
    }
}
