//! Converts the batches of a `read_committed` fetch into non-transactional batches for the target.
//!
//! Transaction markers and aborted batches become offset gaps. If the fetch ends in a gap, an empty batch occupies the
//! gap's last offset, so that both logs have the same end offset. Only batch headers are rewritten, except in a batch
//! that starts before the fetch offset and must be trimmed.

use std::collections::HashSet;

use strandline_common::ids::{LeaderEpoch, Offset, ProducerId};
use strandline_record::{Batch, BatchBuilder, BatchError, BatchOptions, EndTxnMarker, batches};

/// The maximum decompressed size of a batch, the same as in a broker.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// The converted batches, and what the fetch revealed about the source log.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ConvertedBatches {
    pub(super) batches: Vec<u8>,
    pub(super) records: u64,
    /// The offset after the last batch.
    pub(super) next_offset: Offset,
    /// The source's leader epoch of the last batch, if there is one.
    pub(super) epoch: Option<LeaderEpoch>,
    /// Whether the source log has offset gaps, which compaction may have caused.
    pub(super) has_gaps: bool,
}

/// Converts the complete batches in `fetched`, from offset `from` up to `last_stable_offset`.
///
/// # Errors
/// Fails if a batch is corrupt, or uses a format older than Kafka 0.11.
pub(super) fn convert(
    fetched: &[u8],
    mut aborted: Vec<(ProducerId, Offset)>,
    from: Offset,
    last_stable_offset: Offset,
) -> Result<ConvertedBatches, BatchError> {
    aborted.sort_by_key(|(_, first)| *first);
    let mut aborted = aborted.into_iter().peekable();
    let mut aborted_producers = HashSet::new();

    let mut converted = ConvertedBatches {
        batches: Vec::with_capacity(fetched.len()),
        next_offset: from,
        ..ConvertedBatches::default()
    };
    let mut written_to = from;
    for batch in batches(fetched) {
        let batch = match batch {
            Err(BatchError::Incomplete { .. }) => break,
            batch => batch?,
        };
        if batch.next_offset() > last_stable_offset {
            break;
        }

        // Verify first, because recomputing the checksum for the target would hide corruption.
        batch.verify_crc()?;

        while let Some((producer, _)) = aborted.next_if(|(_, first)| *first <= batch.last_offset()) {
            aborted_producers.insert(producer);
        }
        if EndTxnMarker::read(&batch)?.is_some_and(|marker| !marker.committed) {
            aborted_producers.remove(&batch.producer_id());
        }

        // This batch was already copied. It is skipped only here, because it may change `aborted_producers`.
        if batch.next_offset() <= converted.next_offset {
            continue;
        }
        // Compaction leaves gaps between batches, or batches with fewer records than offsets.
        converted.has_gaps |=
            batch.base_offset() > converted.next_offset || batch.record_count() <= batch.last_offset_delta();

        let is_aborted = batch.is_transactional() && aborted_producers.contains(&batch.producer_id());
        if !batch.is_control() && !is_aborted && batch.record_count() > 0 {
            let trimmed = if batch.base_offset() < from {
                Some(batch.within(from..batch.next_offset(), MAX_DECOMPRESSED_BYTES)?)
            } else {
                None
            };
            let kept = trimmed.as_deref().map_or(Ok(batch), Batch::parse)?;
            kept.write_without_producer(&mut converted.batches);
            converted.records += u64::from(kept.record_count().unsigned_abs());
            written_to = batch.next_offset();
        }

        converted.next_offset = batch.next_offset();
        converted.epoch = Some(batch.partition_leader_epoch());
    }

    // If the last batches were dropped, an empty batch advances the target to the same end offset.
    if let Some(epoch) = converted.epoch
        && written_to < converted.next_offset
    {
        write_gap(converted.next_offset, epoch, &mut converted.batches)?;
    }
    Ok(converted)
}

/// Writes an empty batch that advances the target's end offset to `end`.
pub(super) fn write_gap(end: Offset, leader_epoch: LeaderEpoch, out: &mut Vec<u8>) -> Result<(), BatchError> {
    let mut builder = BatchBuilder::new(BatchOptions { base_offset: end - 1, leader_epoch, ..BatchOptions::default() });
    builder.append(-1, None, None, std::iter::empty());
    Batch::parse(&Batch::parse(&builder.build()?)?.emptied())?.write_without_producer(out);
    Ok(())
}
