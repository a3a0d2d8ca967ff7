//! Converts Raft entries to batches of the metadata log, and back.
//!
//! The records of a proposed change are one batch, so they are written as a whole or not at all. Raft's own entries are
//! control batches (`control`). If a change was decided in another term than that of its entry, the leader writes
//! Kafka's NoOpRecord instead, so that the outdated records are never in the log.

use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset, Timestamp};
use strandline_metadata::MetadataRecord;
use strandline_record::{Batch, BatchBuilder, BatchOptions, ControlRecordType};

use super::control;
use super::error::ControllerError;
use super::types::{EntryPayload, LogEntry, LogId, Membership, log_id};

/// The size limit of a metadata batch, compressed and decompressed.
pub(super) const MAX_BATCH: usize = 64 << 20;
/// The size of a batch's stamp: base offset, length, leader epoch.
const STAMP_LEN: usize = 16;
/// Kafka's NoOpRecord in its frame.
const NO_OP: [u8; 4] = [1, 20, 0, 0];

/// Returns the bytes of one batch with these records. The stamp is still missing.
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

/// Returns the entry as it is written to the log at `offset`, with a stamped batch. An entry from a leader is not
/// changed.
pub(super) fn stamped(
    mut entry: LogEntry,
    offset: Offset,
    leader: (NodeId, &[NodeId]),
    now: Timestamp,
) -> Result<LogEntry, ControllerError> {
    let unstamped = match &entry.content {
        _ if !entry.batch.is_empty() => return Ok(entry),
        EntryPayload::Blank => control::leader_change(leader.0, leader.1.iter().copied(), now)?,
        // The very first entry must be the same on every voter, because each voter writes it itself.
        EntryPayload::Membership(membership) => {
            control::membership_batch(membership, if entry.log_id.index == 0 { 0 } else { now })?
        }
        EntryPayload::Proposal(proposal) if proposal.term == entry.log_id.leader_id.term => proposal.batch.clone(),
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

/// Returns the entry of a log batch. Its records are not decoded yet.
pub(super) fn entry(bytes: Bytes, index: u64) -> Result<LogEntry, ControllerError> {
    let batch = parse(&bytes, -1)?;
    let base_offset = batch.base_offset();
    let id: LogId = log_id(batch.partition_leader_epoch(), index);
    let content = match batch.is_control() {
        false => EntryPayload::Records(None),
        true => control_content(&batch, base_offset)?,
    };
    Ok(LogEntry { log_id: id, content, batch: bytes })
}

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

/// Returns the membership in a batch, if it has one that Strandline wrote.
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

/// Returns the metadata records of a batch, or none for a control batch.
pub(super) fn records(bytes: &[u8]) -> Result<Vec<MetadataRecord>, ControllerError> {
    let batch = parse(bytes, -1)?;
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
