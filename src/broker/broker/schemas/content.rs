//! The registry's in-memory state: a committed prefix of `_schemas`, from the local replica or from the leader.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use strandline_common::ids::Offset;
use strandline_protocol::ErrorCode;
use strandline_record::{Batch, BatchError, batches};
use strandline_registry::{Record, RegistryImage};
use strandline_replica::Partition;

use super::SchemaRegistry;
use super::changes::{LogPosition, SchemaChanges, SchemaTopicReplayError};

/// The maximum decompressed size of a batch.
const MAX_BATCH: usize = 64 << 20;

/// The registry image, and the log position that it reflects.
#[derive(Debug, Default)]
pub(super) struct SchemaRegistryState {
    applied: RwLock<AppliedSchemaRegistryImage>,
    /// The last replay error that was logged. Every request retries the replay.
    logged_error: Mutex<Option<String>>,
}

#[derive(Debug, Default)]
struct AppliedSchemaRegistryImage {
    position: LogPosition,
    image: RegistryImage,
    /// Whether the image has reached a high watermark since it was last reset. Until then, it must not be read.
    is_loaded: bool,
}

impl AppliedSchemaRegistryImage {
    /// Applies the changes that follow the current position. Returns whether the image has reached the high watermark.
    fn apply(&mut self, changes: &SchemaChanges) -> Result<bool, BatchError> {
        if changes.is_reset {
            *self = AppliedSchemaRegistryImage::default();
        }
        if self.is_loaded && has_gaps(self.position.next_offset, changes)? {
            // Compaction has removed records that this image never saw, which may include tombstones.
            *self = AppliedSchemaRegistryImage::default();
            return Ok(false);
        }

        for batch in batches(&changes.records) {
            let batch = batch?;
            let first_unread = std::mem::replace(&mut self.position.next_offset, batch.next_offset());
            if !batch.is_control() {
                self.replay(&batch, first_unread)?;
            }
        }

        self.position = changes.end;
        self.is_loaded |= changes.is_last;
        Ok(changes.is_last)
    }

    /// Applies a batch's records to the image, skipping those before `first_unread_offset`, which it already contains.
    fn replay(&mut self, batch: &Batch<'_>, first_unread_offset: Offset) -> Result<(), BatchError> {
        for record in batch.body(MAX_BATCH)?.iter() {
            let record = record?;
            if record.offset < first_unread_offset {
                continue;
            }
            let Some(key) = record.key else { continue };
            match Record::decode(key, record.value) {
                Ok(Some(record)) => self.image.replay(record),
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
        Ok(())
    }
}

/// Returns whether any offset from `start` to the end of the changes has no record.
fn has_gaps(start: Offset, changes: &SchemaChanges) -> Result<bool, BatchError> {
    let mut record_count = 0;
    for batch in batches(&changes.records) {
        record_count += i64::from(batch?.record_count());
    }
    Ok(record_count < changes.end.next_offset.saturating_sub(start))
}

impl SchemaRegistryState {
    /// Calls `read` with the current image and its position. Returns `None` while the image is being loaded.
    pub(super) fn read<T>(&self, read: impl FnOnce(&RegistryImage, LogPosition) -> T) -> Option<T> {
        let state = self.applied.read();
        state.is_loaded.then(|| read(&state.image, state.position))
    }

    pub(super) fn position(&self) -> LogPosition {
        self.applied.read().position
    }

    /// Empties the registry. Called when the topic does not exist.
    pub(super) fn clear(&self) {
        *self.applied.write() = AppliedSchemaRegistryImage { is_loaded: true, ..Default::default() };
    }

    /// Applies the leader's changes after `start`, unless the image has moved since they were requested. Returns
    /// whether the image has reached the leader's high watermark.
    pub(super) fn apply(&self, start: LogPosition, changes: &SchemaChanges) -> Result<bool, SchemaTopicReplayError> {
        let mut state = self.applied.write();
        if state.position == start {
            return Ok(state.apply(changes)?);
        }

        let has_passed =
            state.position.topic_id == changes.end.topic_id && state.position.next_offset >= changes.end.next_offset;
        Ok(has_passed && state.is_loaded && changes.is_last && !changes.is_reset)
    }

    /// Applies the committed records of a local replica.
    fn replay(&self, partition: &Partition) -> Result<(), SchemaTopicReplayError> {
        loop {
            let mut state = self.applied.write();
            // A follower may lag behind the image, or have a tail that it is about to truncate. Only the leader can
            // tell that the image is wrong.
            let is_same_topic = state.position.topic_id == partition.topic_id();
            if is_same_topic && !partition.is_leader() && !state.position.is_in(partition) {
                return Ok(());
            }

            let changes = SchemaChanges::read(partition, state.position)?;
            if state.apply(&changes)? {
                return Ok(());
            }
        }
    }
}

impl SchemaRegistry {
    /// Applies all committed records of this broker's replica.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the log cannot be read.
    pub(super) async fn catch_up(&self, partition: &Arc<Partition>) -> Result<(), ErrorCode> {
        let content = self.state.clone();
        let replica = partition.clone();
        self.run_replay(move || content.replay(&replica)).await
    }

    /// Reads or applies records on a blocking thread, and logs each new error.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the records cannot be read.
    pub(super) async fn run_replay<T: Send + 'static>(
        &self,
        replay: impl FnOnce() -> Result<T, SchemaTopicReplayError> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let result = self.node.shutdown.blocking(replay).await.ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
        result.map_err(|error| {
            let message = error.to_string();
            let previous = self.state.logged_error.lock().replace(message.clone());
            if previous != Some(message) {
                tracing::error!(%error, partition = %"_schemas-0", "could not read the schemas");
            }
            ErrorCode::KAFKA_STORAGE_ERROR
        })
    }
}
