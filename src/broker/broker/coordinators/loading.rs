//! Loads a coordinator by replaying all records of its partition in order.
//!
//! This includes the records above the high watermark. A new leader knows its predecessor's high watermark only as of
//! its last fetch, so the most recently acknowledged records may be above it. Loading them is safe, because a leader's
//! log is not truncated while it leads.
//!
//! A coordinator is loaded for one leader epoch. Until this broker leads in that epoch, the log may still be truncated
//! or grow.

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, TopicPartition};
use strandline_coordinator::{Coordinator, ProducerIdAndEpoch};
use strandline_log::LogReader;
use strandline_record::{Batch, BatchError, EndTxnMarker};
use strandline_replica::{FetchError, Partition};

/// The maximum decompressed size of a batch.
pub(super) const MAX_BATCH: usize = 64 << 20;

/// The reason why a shard cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorLoadError {
    /// Another broker leads the partition, or this broker leads it in a different epoch.
    #[error("this broker does not lead the partition in epoch {0}")]
    NotLed(LeaderEpoch),
    /// The partition's log cannot be read.
    #[error("{0}")]
    Read(#[from] FetchError),
    /// The partition's log contains an invalid batch.
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// The broker is stopping.
    #[error("the broker is stopping")]
    Ended,
}

/// Replays all records of a partition that this broker leads in `epoch`.
pub fn load<C: Coordinator>(
    partition: &Partition,
    epoch: LeaderEpoch,
    machine: &mut C,
) -> Result<(), CoordinatorLoadError> {
    if !partition.is_leader() || partition.leader_epoch() != epoch {
        return Err(CoordinatorLoadError::NotLed(epoch));
    }
    replay(partition, partition.log_end_offset(), machine)
}

/// Replays the records before `end`.
pub fn replay<C: Coordinator>(partition: &Partition, end: Offset, machine: &mut C) -> Result<(), CoordinatorLoadError> {
    replay_log(partition.id(), &partition.log_reader(), end, machine)
}

/// Replays the records of a log before `end`.
pub(super) fn replay_log<C: Coordinator>(
    id: &TopicPartition,
    reader: &LogReader,
    end: Offset,
    machine: &mut C,
) -> Result<(), CoordinatorLoadError> {
    let mut batches = reader.batches(reader.local_log_start_offset()..end);
    while let Some(batch) = batches.next_batch().map_err(FetchError::from)? {
        let producer = producer(&batch);
        if batch.is_control() {
            if let (Some(producer), Some(marker)) = (producer, EndTxnMarker::read(&batch)?) {
                machine.replay_marker(producer, marker.committed);
            }
            continue;
        }

        for record in batch.body(MAX_BATCH)?.iter() {
            let record = record?;
            let Some(key) = record.key else { continue };
            let value = record.value.map(Bytes::copy_from_slice);
            // A damaged record is logged and skipped. The other records still apply.
            if let Err(error) = machine.replay(Bytes::copy_from_slice(key), value, producer) {
                tracing::warn!(partition = %id, offset = record.offset, %error, "skipped a record that cannot be read");
            }
        }
    }
    Ok(())
}

/// Returns the producer of a batch that belongs to a transaction.
fn producer(batch: &Batch<'_>) -> Option<ProducerIdAndEpoch> {
    batch.is_transactional().then(|| ProducerIdAndEpoch { id: batch.producer_id(), epoch: batch.producer_epoch() })
}
