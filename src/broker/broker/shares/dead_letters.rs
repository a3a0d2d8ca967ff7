//! Dead-letter queues (KIP-1191): records that a share group gives up on are written to its dead-letter topic.
//!
//! ```text
//! partition    the original record's partition, modulo the dead-letter topic's partition count
//! headers      __dlq.errors.topic, partition, offset, group, delivery.count, message
//! key, value   copied if errors.deadletterqueue.copy.record.enable is set and they fit the topic's size limit
//! ```
//! The original record stays in flight until its dead letter is on all in-sync replicas. If the topic is missing, has
//! the wrong prefix or does not accept dead letters, a warning is logged once, and the record waits until the problem
//! is fixed. If the group has no dead-letter topic, the record is archived immediately. A broker failure can cause
//! duplicate dead letters.

use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset};
use strandline_config::{ConfigValues, share, topic as topic_key};
use strandline_coordinator::share::partition::DeadLetterRange;
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_log::ReadError;
use strandline_metadata::plan::{self, CreateTopic};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::{ErrorCode, Records, Str};
use strandline_record::{BatchBuilder, BatchOptions, Header, batches};

use super::SharePartitionManager;
use super::leader::SharePartitionLeader;
use crate::tiered::RemoteFetch;

/// The backoff before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The backoff doubles up to this limit.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum number of dead letters in one batch.
const MAX_BATCH_RECORDS: Offset = 500;
/// The size at which a batch is considered full.
const FULL_BATCH_BYTES: usize = 256 << 10;

/// Why a dead letter cannot be written yet.
#[derive(Debug, PartialEq, thiserror::Error)]
enum DeadLetterError {
    #[error("its name must begin with {0} (errors.deadletterqueue.topic.name.prefix)")]
    Prefix(String),
    #[error("there is no such topic: create it, or set errors.deadletterqueue.auto.create.topics.enable")]
    Missing,
    #[error("the topic does not allow it: set its errors.deadletterqueue.group.enable to true")]
    NotAllowed,
    #[error("{0}")]
    Failed(ErrorCode),
}

/// A partition of the dead-letter topic.
struct DeadLetterPartition {
    topic: String,
    topic_id: strandline_common::ids::Uuid,
    partition: i32,
    leader: NodeId,
}

struct DeadLetterBatch {
    batch: Bytes,
    /// The first offset of the range that is left for the next batch.
    next_offset: Offset,
}

impl SharePartitionManager {
    /// Writes dead letters for a range of records. Retries until they are replicated or the group no longer has a
    /// dead-letter topic.
    pub(super) async fn write_dead_letters(&self, leader: &SharePartitionLeader, letters: DeadLetterRange) {
        let mut backoff = INITIAL_BACKOFF;
        let mut next = letters.first;
        let mut logged_error = None;
        // The current batch size limit, and whether the next dead letter is too large with its key and value.
        let mut batch_limit = MAX_BATCH_RECORDS;
        let mut is_too_large = false;

        while next <= letters.last {
            let values = self.group_values(&leader.key.group_id);
            let Some(name) = self.dead_letter_topic(&values) else { return };
            let should_copy = !is_too_large && values.get(share::DEAD_LETTER_COPY);

            let mut batch_end = next + 1;
            let written = async {
                let target = self.dead_letter_partition(&name, leader.key.partition).await?;
                let letters =
                    DeadLetterRange { first: next, last: letters.last.min(next + batch_limit - 1), ..letters };
                let originals = if should_copy { Some(self.read_originals(leader, next).await?) } else { None };
                let DeadLetterBatch { batch, next_offset } =
                    self.build_dead_letter_batch(leader, letters, originals)?;
                batch_end = next_offset;
                self.produce(&target, batch).await.map_err(DeadLetterError::Failed)
            };

            match written.await {
                Ok(()) => {
                    next = batch_end;
                    batch_limit = MAX_BATCH_RECORDS.min(2 * batch_limit);
                    is_too_large = false;
                    backoff = INITIAL_BACKOFF;
                    continue;
                }
                // Only the topic's leader knows whether the batch is too large, because it may compress the batch.
                Err(DeadLetterError::Failed(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE))
                    if batch_end > next + 1 || should_copy =>
                {
                    // Halve the batch. If it has a single record, retry without that record's key and value.
                    is_too_large = batch_end == next + 1;
                    batch_limit = ((batch_end - next) / 2).max(1);
                    if is_too_large {
                        let group = &leader.key.group_id;
                        let partition = leader.partition.id();
                        tracing::warn!(
                            group,
                            %partition,
                            offset = next,
                            topic = name,
                            "a dead-letter record lacks the key and value of the original: they exceed \
                             max.message.bytes"
                        );
                    }
                    continue;
                }
                Err(obstacle) => {
                    if logged_error.as_ref() != Some(&obstacle) {
                        let group = &leader.key.group_id;
                        let partition = leader.partition.id();
                        tracing::warn!(
                            group,
                            %partition,
                            offset = next,
                            topic = name,
                            %obstacle,
                            "a dead-letter record could not be written yet"
                        );
                    }
                    logged_error = Some(obstacle);
                }
            }

            self.node.clock.sleep(backoff).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }

    /// Returns the dead-letter partition for a source partition. Creates the topic if auto-creation is enabled.
    async fn dead_letter_partition(&self, name: &str, partition: i32) -> Result<DeadLetterPartition, DeadLetterError> {
        let broker_values = self.node.values();
        let prefix = broker_values.get(share::DEAD_LETTER_PREFIX);
        if !name.starts_with(&prefix) {
            return Err(DeadLetterError::Prefix(prefix));
        }

        let is_missing = self.partitions.metadata.read(|image| image.topic(name).is_none());
        if is_missing {
            if !broker_values.get(share::DEAD_LETTER_AUTO_CREATE) {
                return Err(DeadLetterError::Missing);
            }
            let configs = [
                (topic_key::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE.name(), "true"),
                ("message.timestamp.type", "CreateTime"),
            ];
            let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into_iter().collect();
            let new_topic = CreateTopic { configs, ..CreateTopic::auto_created(name, &broker_values) };
            if let Err(error) = self.controller_channel.create_topic(new_topic).await
                && error.code != ErrorCode::TOPIC_ALREADY_EXISTS
            {
                return Err(DeadLetterError::Failed(error.code));
            }
        }

        self.partitions.metadata.read(|image| {
            let topic = image.topic(name).ok_or(DeadLetterError::Missing)?;
            let (values, _): (ConfigValues, _) = plan::topic_values(image, &broker_values, name);
            if !values.get(topic_key::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE) {
                return Err(DeadLetterError::NotAllowed);
            }

            let partition_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX).max(1);
            let partition = partition % partition_count;
            let leader = image.partition(name, partition).map_or(-1, |found| found.leader);
            Ok(DeadLetterPartition { topic: name.to_owned(), topic_id: topic.id, partition, leader })
        })
    }

    /// Reads batches starting at offset `first`, from the log or the object store. Returns no bytes if that record was
    /// deleted.
    async fn read_originals(&self, leader: &SharePartitionLeader, first: Offset) -> Result<Bytes, DeadLetterError> {
        let remote_segments =
            if leader.partition.is_remote(first) { self.partitions.remote_segments.as_ref() } else { None };
        let Some(remote_segments) = remote_segments else {
            // Set no upper offset, because the last record's batch may extend beyond that record.
            let max_offset = Offset::MAX;
            let min_one_batch = true;
            return match leader.partition.log_reader().read(first, FULL_BATCH_BYTES, max_offset, min_one_batch) {
                Ok(read) => Ok(read.records),
                Err(ReadError::OffsetOutOfRange { .. }) if first < leader.partition.log_start_offset() => {
                    Ok(Bytes::new())
                }
                Err(_) => Err(DeadLetterError::Failed(ErrorCode::KAFKA_STORAGE_ERROR)),
            };
        };

        let fetch = RemoteFetch { offset: first, max_bytes: FULL_BATCH_BYTES, read_committed: false };
        let fetched = remote_segments.fetch(&leader.partition, fetch).await.map_err(DeadLetterError::Failed)?;
        // A slow store returns no records.
        if fetched.records.is_empty() {
            return Err(DeadLetterError::Failed(ErrorCode::REQUEST_TIMED_OUT));
        }
        Ok(fetched.records)
    }

    /// Builds a batch from the start of the range. Keys and values are copied from `originals`.
    fn build_dead_letter_batch(
        &self,
        leader: &SharePartitionLeader,
        letters: DeadLetterRange,
        originals: Option<Bytes>,
    ) -> Result<DeadLetterBatch, DeadLetterError> {
        let DeadLetterRange { first, last, delivery_count, is_rejected } = letters;
        let message =
            if is_rejected { "Offset rejected by client." } else { "Offset delivery count exceeded the threshold." };
        let now = self.node.clock.now();
        let id = leader.partition.id();
        let partition = id.partition.to_string();
        let delivery_count = delivery_count.to_string();

        let mut builder = BatchBuilder::new(BatchOptions::default());
        let mut next_offset = first;
        // Appends one dead letter, and returns whether the batch is full.
        let mut add = |offset: Offset, key: Option<&[u8]>, value: Option<&[u8]>| {
            let offset_text = offset.to_string();
            let headers: [(&str, &str); 6] = [
                ("__dlq.errors.topic", &id.topic),
                ("__dlq.errors.partition", &partition),
                ("__dlq.errors.offset", &offset_text),
                ("__dlq.errors.group", &leader.key.group_id),
                ("__dlq.errors.delivery.count", &delivery_count),
                ("__dlq.errors.message", message),
            ];
            let headers =
                headers.iter().map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
            builder.append(now, key, value, headers);
            builder.estimated_size() >= FULL_BATCH_BYTES
        };

        if let Some(originals) = &originals {
            'read: for batch in batches(originals).map_while(Result::ok) {
                let Ok(body) = batch.body(DECOMPRESSED_LIMIT) else { break };
                for record in body.iter().map_while(Result::ok).filter(|record| record.offset >= first) {
                    // Offsets without a record have no dead letter.
                    if record.offset > last {
                        break 'read;
                    }
                    next_offset = record.offset + 1;
                    if add(record.offset, record.key, record.value) {
                        break 'read;
                    }
                }
            }
        }

        // Without originals, this writes the whole range. With them, it writes one dead letter only if none was found,
        // so that the caller always makes progress.
        while next_offset == first || (originals.is_none() && next_offset <= last) {
            // Omit the key and value if copying is disabled or retention has deleted the record.
            next_offset += 1;
            if add(next_offset - 1, None, None) {
                break;
            }
        }

        let batch = builder.build().map_err(|_| DeadLetterError::Failed(ErrorCode::UNKNOWN_SERVER_ERROR))?;
        Ok(DeadLetterBatch { batch, next_offset })
    }

    /// Writes a batch to a partition's leader, and waits until all in-sync replicas have replicated it.
    async fn produce(&self, target: &DeadLetterPartition, batch: Bytes) -> Result<(), ErrorCode> {
        if target.leader == self.node.id {
            let partition = self.partitions.find(&target.topic, target.partition).await?;
            let appended = partition.append_acks_all(batch, self.node.clock.now());
            return match appended.map_err(|error| error.code())? {
                (_, None) => Ok(()),
                (_, Some(replication)) => tokio::select! {
                    replicated = partition.await_replication(replication) => replicated,
                    () = self.node.socket_clock.sleep(self.node.request_timeout()) => Err(ErrorCode::REQUEST_TIMED_OUT),
                },
            };
        }

        let data =
            PartitionProduceData { index: target.partition, records: Some(Records::from(batch)), ..Default::default() };
        let name = Str::from(target.topic.as_str());
        let topic = TopicProduceData { name, topic_id: target.topic_id, partition_data: vec![data] };
        let timeout_ms = i32::try_from(self.node.request_timeout().as_millis()).unwrap_or(i32::MAX);
        let request = ProduceRequest { acks: -1, timeout_ms, topic_data: vec![topic], ..Default::default() };

        let response = self
            .broker_channel
            .send_request(target.leader, &request)
            .await
            .map_err(|_| ErrorCode::NETWORK_EXCEPTION)?;

        let result = response.responses.into_iter().flat_map(|topic| topic.partition_responses).next();
        match result.map(|result| result.error_code) {
            Some(ErrorCode::NONE) => Ok(()),
            code => Err(code.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)),
        }
    }
}
