//! Batch checks and conversions that depend only on the batch, and not on the state of the log.

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_record::{Batch, Codec, Compression};

use super::{DECOMPRESSED_LIMIT, corruption_error, parse, validation_error};
use crate::error::{AppendError, RecordValidationError};

/// How many times larger than `max.message.bytes` a batch may become in [`with_compatible_lz4`]. The producer has kept
/// to the limit, but independent blocks compress less well than linked blocks.
pub(super) const MAX_LZ4_GROWTH: usize = 2;

/// Recompresses a valid batch if Java consumers could not read its LZ4 frame, and otherwise returns it unchanged.
pub(super) fn with_compatible_lz4(frame: Bytes) -> Result<Bytes, AppendError> {
    let batch = parse(&frame)?;
    if !batch.has_incompatible_lz4() {
        return Ok(frame);
    }
    batch.recompressed(Compression::new(Codec::Lz4), DECOMPRESSED_LIMIT).map_err(validation_error)
}

/// Applies the checks on produced batches that do not depend on the topic's configuration.
pub(super) fn check_client_batch(batch: &Batch<'_>) -> Result<(), AppendError> {
    let message = if batch.base_offset() != 0 {
        format!("the base offset of a produced batch is {}: it must be 0", batch.base_offset())
    } else if batch.is_control() {
        "clients may not write control records".to_owned()
    } else if batch.has_producer_id() && batch.base_sequence() < 0 {
        format!(
            "the batch has sequence {} of producer {}: it must be at least \
                 0",
            batch.base_sequence(),
            batch.producer_id()
        )
    } else {
        return Ok(());
    };
    Err(AppendError::InvalidRecord { record_errors: Vec::new(), message })
}

/// Validates a mirrored batch for a log whose end offset is `end`. Compaction at the source may have removed any of the
/// batch's records.
pub(super) fn check_mirrored_batch(batch: &Batch<'_>, end: Offset, scratch: &mut Vec<u8>) -> Result<(), AppendError> {
    let invalid = |message: &str| {
        let message = format!("the batch of a mirror at offset {} {message}", batch.base_offset());
        Err(AppendError::InvalidRecord { record_errors: Vec::new(), message })
    };
    batch.verify_crc().map_err(corruption_error)?;
    if batch.has_producer_id() || batch.is_transactional() || batch.is_control() {
        return invalid("must have no producer id, and belong to no transaction");
    }
    if batch.base_offset() < end || batch.last_offset_delta() < 0 || batch.last_offset() >= Offset::MAX / 2 {
        return invalid(&format!("must have ascending offsets from {end} on"));
    }

    // A batch without offset gaps can use the normal validation. Otherwise, check the records individually.
    if i64::from(batch.record_count()) == i64::from(batch.last_offset_delta()) + 1 {
        return batch.validate(DECOMPRESSED_LIMIT, scratch).map(drop).map_err(validation_error);
    }

    let mut next_offset = batch.base_offset();
    let mut record_total = 0;
    for record in batch.body(DECOMPRESSED_LIMIT).map_err(validation_error)?.iter() {
        let offset = record.map_err(validation_error)?.offset;
        if !(next_offset..=batch.last_offset()).contains(&offset) {
            return invalid("must have records with ascending offsets within its own");
        }
        next_offset = offset + 1;
        record_total += 1;
    }

    if record_total == batch.record_count() { Ok(()) } else { invalid("must have as many records as its header says") }
}

/// Returns an error for each record without a key, so that the client can retry the other records.
pub(super) fn missing_key_errors(batch: &Batch<'_>, message: &str) -> Vec<RecordValidationError> {
    let Ok(body) = batch.body(DECOMPRESSED_LIMIT) else { return Vec::new() };
    let records = (0..).zip(body.iter().filter_map(Result::ok));
    let keyless = records.filter(|(_, record)| record.key.is_none());
    keyless.map(|(batch_index, _)| RecordValidationError { batch_index, message: message.to_owned() }).collect()
}
