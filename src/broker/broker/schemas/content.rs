//! The registry's in-memory state, replayed from `_schemas` up to this broker's high watermark.

use std::sync::Arc;

use parking_lot::RwLock;
use strandline_common::ids::{Offset, Uuid};
use strandline_protocol::ErrorCode;
use strandline_record::{BatchError, batches};
use strandline_registry::{Record, RegistryImage};
use strandline_replica::{FetchError, Partition};

use super::SchemaRegistry;

/// How many bytes of the topic are read at a time.
const READ_CHUNK_BYTES: usize = 4 << 20;
/// The maximum decompressed size of a batch.
const MAX_BATCH: usize = 64 << 20;

/// The registry image, and the log position that it reflects.
#[derive(Debug, Default)]
pub(super) struct SchemaRegistryState(RwLock<AppliedSchemaRegistryImage>);

#[derive(Debug, Default)]
struct AppliedSchemaRegistryImage {
    topic_id: Uuid,
    /// The offset of the next record.
    next: Offset,
    image: RegistryImage,
    /// The last replay error that was logged. Every request retries the replay.
    logged_error: Option<String>,
}

/// Why the topic cannot be read.
#[derive(Debug, thiserror::Error)]
enum SchemaTopicReplayError {
    #[error(transparent)]
    Read(#[from] FetchError),
    #[error(transparent)]
    Batch(#[from] BatchError),
}

impl SchemaRegistryState {
    /// Calls `read` with the current image.
    pub(super) fn read<T>(&self, read: impl FnOnce(&RegistryImage) -> T) -> T {
        read(&self.0.read().image)
    }

    /// Resets the state. Called when the topic does not exist.
    pub(super) fn clear(&self) {
        if !self.0.read().topic_id.is_zero() {
            *self.0.write() = AppliedSchemaRegistryImage::default();
        }
    }

    fn is_behind(&self, partition: &Partition) -> bool {
        let state = self.0.read();
        let is_same = state.topic_id == partition.topic_id() && state.next <= partition.log_end_offset();
        !is_same || state.next < partition.high_watermark()
    }

    /// Applies newly committed records.
    fn replay(&self, partition: &Partition) -> Result<(), SchemaTopicReplayError> {
        let state = &mut *self.0.write();
        let start = partition.local_log_start_offset();
        let end = partition.high_watermark();

        // The topic was recreated, or an unclean election truncated the log.
        let is_replaced = state.topic_id != partition.topic_id() || state.next > partition.log_end_offset();
        if is_replaced || state.next < start {
            *state = AppliedSchemaRegistryImage { topic_id: partition.topic_id(), next: start, ..Default::default() };
        }

        let reader = partition.log_reader();
        while state.next < end {
            let records = reader.read(state.next, READ_CHUNK_BYTES, end, true).map_err(FetchError::from)?.records;
            if records.is_empty() {
                break;
            }
            for batch in batches(&records) {
                let batch = batch?;
                let first_unread = std::mem::replace(&mut state.next, batch.next_offset());
                if batch.is_control() {
                    continue;
                }

                for record in batch.body(MAX_BATCH)?.iter() {
                    let record = record?;
                    let Some(key) = record.key.filter(|_| record.offset >= first_unread) else { continue };
                    match Record::decode(key, record.value) {
                        Ok(Some(record)) => state.image.replay(record),
                        Ok(None) => {}
                        // The other records still apply.
                        Err(problem) => {
                            tracing::warn!(
                                offset = record.offset,
                                problem = problem.0,
                                "skipped an unreadable record in _schemas"
                            );
                        }
                    }
                }
            }
        }

        Ok(())
    }
}

impl SchemaRegistry {
    /// Applies all committed records of this broker's replica.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the log cannot be read.
    pub(super) async fn catch_up(&self, partition: &Arc<Partition>) -> Result<(), ErrorCode> {
        if !self.content.is_behind(partition) {
            return Ok(());
        }

        let content = self.content.clone();
        let replica = partition.clone();
        match self.node.shutdown.blocking(move || content.replay(&replica)).await {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => {
                let message = error.to_string();
                let previous = self.content.0.write().logged_error.replace(message.clone());
                if previous != Some(message) {
                    tracing::error!(%error, partition = %partition.id(), "could not read the schemas");
                }
                Err(ErrorCode::KAFKA_STORAGE_ERROR)
            }
            None => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }
}
