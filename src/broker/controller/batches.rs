//! Converts between Raft entries and the record batches of the metadata log.
//!
//! A proposed change is written as a single batch, so it is atomic. Raft's own entries are control batches (see
//! `control`). If a change was proposed in a different term than the one its entry is appended in, the leader writes
//! Kafka's NoOpRecord instead, so outdated records never reach the log.

use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset, Timestamp};
use strandline_metadata::MetadataRecord;
use strandline_record::{Batch, BatchBuilder, BatchOptions, ControlRecordType};

use super::control;
use super::error::ControllerError;
use super::types::{EntryPayload, LogEntry, LogId, Membership, log_id};

/// The size limit of a metadata batch, both before and after decompression.
pub(super) const MAX_BATCH: usize = 64 << 20;
/// The size of the batch prefix that is rewritten on append: base offset, length and leader epoch.
const STAMP_LEN: usize = 16;
/// Kafka's NoOpRecord, including its frame header.
const NO_OP: [u8; 4] = [1, 20, 0, 0];

/// Encodes `records` as one batch. The base offset and leader epoch are assigned later, by [`prepare_for_append`].
pub(super) fn records_batch(records: &[MetadataRecord], now: Timestamp) -> Result<Bytes, ControllerError> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for (offset, record) in (0..).zip(records) {
        let value = record.encode().map_err(|error| ControllerError::Encode { offset, problem: error.to_string() })?;
        builder.append(now, None, Some(&value), std::iter::empty());
    }

    let batch = builder.build().map_err(|source| ControllerError::Batch { offset: -1, source })?;
    if batch.len() > MAX_BATCH {
        return Err(ControllerError::TooLarge { size: batch.len(), limit: MAX_BATCH });
    }
    Ok(batch)
}

/// Prepares `entry` for appending at `offset`: builds its batch and sets the base offset and leader epoch. An entry
/// replicated from a leader already has a batch and is returned unchanged.
pub(super) fn prepare_for_append(
    mut entry: LogEntry,
    offset: Offset,
    leader: (NodeId, &[NodeId]),
    now: Timestamp,
) -> Result<LogEntry, ControllerError> {
    // `leader` is the leader's ID and the current voters, which a leader change record lists.
    let unstamped = match &entry.content {
        _ if !entry.batch.is_empty() => return Ok(entry),
        EntryPayload::Blank => control::leader_change(leader.0, leader.1.iter().copied(), now)?,
        // The very first entry must be the same on every voter, because each voter writes it itself.
        EntryPayload::Membership(membership) => {
            control::membership_batch(membership, if entry.log_id.index == 0 { 0 } else { now })?
        }
        EntryPayload::Proposal(proposal) if proposal.term == entry.log_id.leader_id.term => proposal.batch.clone(),
        // A proposal from another term was computed from an image that may be outdated, so it becomes a no-op.
        EntryPayload::Proposal(_) | EntryPayload::Records(_) => no_op(now)?,
    };

    entry.batch = stamp(&unstamped, offset, entry.epoch())?;
    entry.content = match entry.content {
        EntryPayload::Proposal(proposal) if proposal.term == entry.log_id.leader_id.term => {
            EntryPayload::Records(Some(proposal.records))
        }
        EntryPayload::Proposal(_) => EntryPayload::Records(None),
        content => content,
    };
    Ok(entry)
}

fn no_op(now: Timestamp) -> Result<Bytes, ControllerError> {
    let mut builder = BatchBuilder::new(BatchOptions { capacity: 128, ..BatchOptions::default() });
    builder.append(now, None, Some(&NO_OP), std::iter::empty());
    builder.build().map_err(|source| ControllerError::Batch { offset: -1, source })
}

fn stamp(batch: &Bytes, offset: Offset, epoch: i32) -> Result<Bytes, ControllerError> {
    let prefix = parse(batch, offset)?.stamped_prefix(offset, epoch);
    Ok(Bytes::from([&prefix[..], &batch[STAMP_LEN..]].concat()))
}

/// Parses the first batch in `bytes`.
pub(super) fn parse(bytes: &[u8], offset: Offset) -> Result<Batch<'_>, ControllerError> {
    Batch::parse(bytes).map_err(|source| ControllerError::Batch { offset, source })
}

/// Wraps a batch from the log as a Raft entry, without decoding its metadata records.
pub(super) fn entry(bytes: Bytes, index: u64) -> Result<LogEntry, ControllerError> {
    let unknown_offset = -1;
    let batch = parse(&bytes, unknown_offset)?;
    let base_offset = batch.base_offset();
    let id: LogId = log_id(batch.partition_leader_epoch(), index);
    let content = if batch.is_control() { control_content(&batch, base_offset)? } else { EntryPayload::Records(None) };
    Ok(LogEntry { log_id: id, content, batch: bytes })
}

/// Derives an entry's payload from a control batch. A leader change is openraft's blank entry.
fn control_content(batch: &Batch<'_>, offset: Offset) -> Result<EntryPayload, ControllerError> {
    let mut content = EntryPayload::Records(Some(Arc::from([])));
    for record in batch.records(batch.body_bytes()) {
        let record = record.map_err(|source| ControllerError::Batch { offset, source })?;
        match record.key.and_then(ControlRecordType::from_key) {
            Some(ControlRecordType::LeaderChange) => content = EntryPayload::Blank,
            Some(ControlRecordType::KRaftVoters) => {
                if let Some(membership) = control::read_membership(record.value.unwrap_or_default(), offset)? {
                    content = EntryPayload::Membership(membership);
                }
            }
            // Other control records belong to Kafka's quorum, and have no effect here.
            _ => {}
        }
    }
    Ok(content)
}

/// Returns the membership stored in a batch, if the batch contains a voters record written by Strandline.
pub(super) fn membership_of(bytes: &[u8]) -> Result<Option<Membership>, ControllerError> {
    let batch = parse(bytes, -1)?;
    if !batch.is_control() {
        return Ok(None);
    }
    match control_content(&batch, batch.base_offset())? {
        EntryPayload::Membership(membership) => Ok(Some(membership)),
        _ => Ok(None),
    }
}

/// Decodes the metadata records in a batch. A control batch yields no records.
pub(super) fn records(bytes: &[u8]) -> Result<Vec<MetadataRecord>, ControllerError> {
    let unknown_offset = -1;
    let batch = parse(bytes, unknown_offset)?;
    let batch_error = |source| ControllerError::Batch { offset: batch.base_offset(), source };
    batch.verify_crc().map_err(batch_error)?;
    if batch.is_control() {
        return Ok(Vec::new());
    }

    let body = batch.body(MAX_BATCH).map_err(batch_error)?;
    let mut records = Vec::new();
    for record in body.iter() {
        let record = record.map_err(batch_error)?;
        let Some(value) = record.value else { continue };
        let decoded = MetadataRecord::decode(Bytes::copy_from_slice(value))
            .map_err(|source| ControllerError::Record { offset: record.offset, source })?;
        records.push(decoded);
    }
    Ok(records)
}
