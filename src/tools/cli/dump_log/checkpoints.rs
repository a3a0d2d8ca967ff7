//! Dumps a partition's auxiliary files: transaction indexes, producer snapshots, checkpoints and the topic id.

use std::fs;
use std::path::Path;

use strandline_log::producer_state::BatchMetadata;
use strandline_log::{
    checkpoint, leader_epoch::LeaderEpochs, partition_metadata, producer_history, producer_snapshot, transaction_index,
};

use super::super::Failure;
use super::super::output::counted;
use super::Findings;
use super::fields::{Fields, NO_PREFIX, Value};

/// Prints the aborted transactions of a segment.
pub(super) fn dump_transactions(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let aborted = transaction_index::decode(&fs::read(path)?)?;
    for txn in &aborted {
        fields.begin("entry", NO_PREFIX)?;
        fields.add("version", Value::Int(0))?;
        fields.add("producerId", Value::Int(txn.producer_id))?;
        fields.add("firstOffset", Value::Int(txn.first_offset))?;
        fields.add("lastOffset", Value::Int(txn.last_offset))?;
        fields.add("lastStableOffset", Value::Int(txn.last_stable_offset))?;
        fields.end()?;
    }

    findings.summary = format!(", {}", counted(aborted.len() as u64, "aborted transaction", "aborted transactions"));
    Ok(())
}

/// Prints a producer snapshot: the state of each producer at the snapshot's offset.
pub(super) fn dump_producers(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let states = producer_snapshot::decode(&fs::read(path)?)?;
    let producers = states.describe();
    for (producer_id, entry) in &producers {
        fields.begin("producer", NO_PREFIX)?;
        fields.add("producerId", Value::Int(*producer_id))?;
        fields.add("producerEpoch", Value::Int(entry.epoch.into()))?;
        fields.add("coordinatorEpoch", Value::Int(entry.coordinator_epoch.into()))?;
        fields.add("currentTxnFirstOffset", Value::Optional(entry.current_txn_first_offset))?;
        fields.add("lastTimestamp", Value::Int(entry.last_timestamp))?;
        if let Some(batch) = entry.batches.front() {
            add_batch(fields, batch)?;
        }
        fields.end()?;
    }

    findings.summary = format!(", {}", counted(producers.len() as u64, "producer", "producers"));
    Ok(())
}

/// Prints a producer history file: each producer's most recent batches at the file's offset.
pub(super) fn dump_history(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let states = producer_history::decode(&fs::read(path)?)?;
    let producers = states.describe();
    for (producer_id, entry) in &producers {
        for batch in entry.known_batches() {
            fields.begin("producer_batch", NO_PREFIX)?;
            fields.add("producerId", Value::Int(*producer_id))?;
            fields.add("producerEpoch", Value::Int(entry.epoch.into()))?;
            add_batch(fields, batch)?;
            fields.end()?;
        }
    }

    findings.summary = format!(", {}", counted(producers.len() as u64, "producer", "producers"));
    Ok(())
}

fn add_batch(fields: &mut Fields<'_>, batch: &BatchMetadata) -> Result<(), Failure> {
    fields.add("firstSequence", Value::Int(batch.first_sequence().into()))?;
    fields.add("lastSequence", Value::Int(batch.last_sequence.into()))?;
    fields.add("lastOffset", Value::Int(batch.last_offset))?;
    fields.add("offsetDelta", Value::Int(batch.offset_delta.into()))?;
    fields.add("timestamp", Value::Int(batch.timestamp))?;
    Ok(())
}

/// Prints the start offset of each leader epoch.
pub(super) fn dump_epochs(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let epochs = LeaderEpochs::decode(&fs::read(path)?)?;
    for entry in epochs.entries() {
        fields.begin("epoch", NO_PREFIX)?;
        fields.add("epoch", Value::Int(entry.epoch.into()))?;
        fields.add("startOffset", Value::Int(entry.start_offset))?;
        fields.end()?;
    }

    findings.summary = format!(", {}", counted(epochs.entries().len() as u64, "epoch", "epochs"));
    Ok(())
}

/// Prints an offset checkpoint file from the root of a data directory.
pub(super) fn dump_offsets(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    // Kafka creates these files empty, and fills them only once there are offsets to record.
    let offsets = match fs::read(path)? {
        bytes if bytes.is_empty() => checkpoint::CheckpointOffsets::new(),
        bytes => checkpoint::decode(&bytes)?,
    };

    for (partition, offset) in &offsets {
        fields.begin("offset", NO_PREFIX)?;
        fields.add("topic", Value::Word(&partition.topic))?;
        fields.add("partition", Value::Int(partition.partition.into()))?;
        fields.add("offset", Value::Int(*offset))?;
        fields.end()?;
    }

    findings.summary = format!(", {}", counted(offsets.len() as u64, "partition", "partitions"));
    Ok(())
}

/// Prints the topic id in a `partition.metadata` file.
pub(super) fn dump_topic_id(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let topic_id = partition_metadata::decode(&fs::read(path)?)?.to_string();
    fields.begin("metadata", NO_PREFIX)?;
    fields.add("version", Value::Int(0))?;
    fields.add("topicId", Value::Word(&topic_id))?;
    fields.end()?;
    findings.summary = format!(", topic id {topic_id}");
    Ok(())
}
