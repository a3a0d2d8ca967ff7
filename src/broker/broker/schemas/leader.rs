//! Handles registry writes on the leader of `_schemas`.
//!
//! Writes are serialized. Each is evaluated against all earlier records, and acknowledged once its own records are
//! replicated:
//!
//! ```text
//! commit all records of earlier leaders -> apply them -> decide -> append -> await replication -> apply -> respond
//! ```
//! If another broker has been elected since the request started, nothing is appended, and the request goes to the new
//! leader.

use std::time::Duration;

use bytes::Bytes;
use strandline_config::{ConfigValues, broker as key};
use strandline_protocol::ErrorCode;
use strandline_record::{BatchBuilder, BatchOptions};
use strandline_registry::{Operation, RegistryApiError, RegistryResponse};
use strandline_replica::Partition;

use super::SchemaRegistry;
use crate::coordinators::topics::InternalTopic;

/// The registry's topic. It is not marked as internal, because Confluent Schema Registry may use it too.
pub(crate) const SCHEMAS: InternalTopic = InternalTopic {
    name: "_schemas",
    key_type: -1,
    partitions: |_| 1,
    // If this registry is disabled, the topic belongs to someone else, so do not add replicas.
    replication_factor: |values| if has_registry(values) { 3 } else { 1 },
    min_in_sync: None,
    configs: |_| vec![("cleanup.policy", "compact".to_owned())],
    write_timeout: |values| Duration::from_millis(u64::try_from(values.get(key::REQUEST_TIMEOUT_MS)).unwrap_or(0)),
};

pub(super) fn has_registry(values: &ConfigValues) -> bool {
    values.get(key::SCHEMA_REGISTRY_LISTENER).is_some()
}

/// The key of a no-op record that a new leader writes, as Confluent's registry does. Once it is committed, so are all
/// earlier records.
const NOOP_KEY: &[u8] = br#"{"keytype":"NOOP","magic":0}"#;

type SchemaTopicRecords = Vec<(Vec<u8>, Option<Vec<u8>>)>;

impl SchemaRegistry {
    /// Evaluates an operation as the leader, and commits the resulting records.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if another broker leads the topic, or any error from the append. The inner error is the
    /// registry's response.
    pub(super) async fn evaluate_and_commit(
        &self,
        operation: &Operation,
    ) -> Result<Result<RegistryResponse, RegistryApiError>, ErrorCode> {
        let _write_guard = self.write_lock.lock().await;
        let partition = self.partitions.find(SCHEMAS.name, 0).await?;

        loop {
            if !partition.is_leader() {
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }

            let epoch = partition.leader_epoch();
            let end = partition.log_end_offset();
            let read_only_reason = partition.mirror_refusal();
            // The decision must reflect every earlier record, so commit any uncommitted tail by appending a no-op.
            if partition.high_watermark() < end && read_only_reason.is_none() {
                self.append(&partition, vec![(NOOP_KEY.to_vec(), None)]).await?;
            }
            let committed = partition.high_watermark();
            self.catch_up(&partition).await?;

            let registry_state = self.state.clone();
            let operation = operation.clone();
            let end = partition.log_end_offset();
            let deciding = self.node.shutdown.blocking(move || {
                registry_state
                    .read(|image, position| (position.next_offset >= committed).then(|| image.decide(&operation)))
                    .flatten()
            });
            let decision = match deciding.await {
                Some(Some(Ok(decision))) => decision,
                Some(Some(Err(problem))) => return Ok(Err(problem)),
                // A late response from the previous leader has reset the image.
                Some(None) => continue,
                None if self.node.shutdown.has_begun() => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                // Another attempt would panic too.
                None => {
                    let message = "the registry failed on this request: see the broker's log";
                    return Ok(Err(RegistryApiError::new(50001, message)));
                }
            };

            if decision.records.is_empty() {
                return Ok(Ok(decision.response));
            }
            // A mirror of `_schemas` is read-only. Error 42205 is Confluent's "operation not permitted".
            if let Some(message) = read_only_reason {
                return Ok(Err(RegistryApiError::new(42205, message)));
            }
            if partition.leader_epoch() != epoch || partition.log_end_offset() != end {
                // A concurrent write may have invalidated the decision.
                continue;
            }

            let pairs = decision.records.iter().map(|record| record.encode()).collect();
            match self.append(&partition, pairs).await {
                Err(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE) => {
                    let message = "the schema is too large: split it with references, or raise max.message.bytes of \
                                   the topic _schemas";
                    return Ok(Err(RegistryApiError::new(42209, message)));
                }
                result => result?,
            }
            self.catch_up(&partition).await?;
            return Ok(Ok(decision.response));
        }
    }

    /// Applies every write that this leader or an earlier one has acknowledged.
    ///
    /// # Errors
    /// Those of [`SchemaRegistry::confirmed_leader_replica`], or KAFKA_STORAGE_ERROR if the log cannot be read.
    pub(super) async fn catch_up_as_leader(&self) -> Result<(), ErrorCode> {
        let partition = self.confirmed_leader_replica(None).await?;
        self.catch_up(&partition).await
    }

    /// Appends records as one batch, and waits until all in-sync replicas have replicated it.
    async fn append(&self, partition: &Partition, pairs: SchemaTopicRecords) -> Result<(), ErrorCode> {
        let now = self.node.clock.now();
        let batch = batch(&pairs, now)?;
        let appended = partition.append_acks_all(batch, now).map_err(|error| error.code())?;
        let (_, Some(replication)) = appended else { return Ok(()) };
        let timeout = (SCHEMAS.write_timeout)(&self.node.values());
        tokio::select! {
            replicated = partition.await_replication(replication) => replicated,
            () = self.node.socket_clock.sleep(timeout) => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }
}

fn batch(pairs: &SchemaTopicRecords, now: i64) -> Result<Bytes, ErrorCode> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for (key, value) in pairs {
        builder.append(now, Some(key), value.as_deref(), std::iter::empty());
    }
    builder.build().map_err(|error| {
        tracing::error!(%error, "could not encode records of _schemas");
        ErrorCode::UNKNOWN_SERVER_ERROR
    })
}
