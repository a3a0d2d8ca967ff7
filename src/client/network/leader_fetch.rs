//! One Fetch request for several partitions of one leader, without a session and without retries.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset, ProducerId, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_record::{BatchError, batches};

use crate::network::{BrokerConnectionPurpose, NetworkClient};
use crate::offsets::local_start;

/// The first version of Fetch that identifies topics by id.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// How long a broker may wait for records before it responds.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// One partition of a request.
#[derive(Debug, Clone)]
pub(crate) struct PartitionFetch {
    pub(crate) partition: TopicPartition,
    pub(crate) offset: Offset,
    pub(crate) max_bytes: usize,
    /// The end of the wanted offsets, if the reader accepts an excerpt of a large batch.
    pub(crate) end_offset: Option<Offset>,
}

/// The result of a fetch for one partition.
#[derive(Debug, Clone, Default)]
pub struct FetchedBatches {
    /// Complete batches. Empty if there are no records yet, or if compaction has removed every record up to the end.
    pub batches: Bytes,
    /// The producer id and first offset of each aborted transaction in `batches`.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// The end of the readable records: the high watermark, or for committed reads the last stable offset.
    pub end: Offset,
    /// Whether `batches` is an excerpt of a stored batch.
    pub is_excerpt: bool,
}

/// A request for distinct partitions.
///
/// Only the first partition is guaranteed a batch. Any other comes back empty if its next batch exceeds its limit.
pub(crate) struct LeaderFetch<'a> {
    pub(crate) leader: NodeId,
    pub(crate) partitions: &'a [PartitionFetch],
    pub(crate) read_committed: bool,
    pub(crate) check_crcs: bool,
    /// How long to wait for the leader to respond.
    pub(crate) timeout: Duration,
}

impl LeaderFetch<'_> {
    /// Sends the request, and returns a result for each partition, in request order.
    pub(crate) async fn send(&self, network: &NetworkClient) -> Result<Vec<Result<FetchedBatches>>> {
        let Some(first) = self.partitions.first() else { return Ok(Vec::new()) };
        let context = || format!("fetch of {}", first.partition);
        let connection = tokio::select! {
            biased;
            connection = network.connection_for(self.leader, BrokerConnectionPurpose::Fetch) => connection?,
            () = network.connector().clock.sleep(self.timeout) => {
                return Err(ClientError::timeout(context(), self.timeout).with_cause(network.recent_error()));
            }
        };

        let request = self.request(network);
        let mut version = connection.version(ApiKey::Fetch)?;
        // Newer versions identify topics only by id, so an unknown id requires a version that uses names.
        if request.topics.iter().any(|topic| topic.topic_id.is_zero()) {
            version = version.min(TOPIC_IDS_MIN_VERSION - 1);
        }

        let timeout = self.timeout.min(network.config().request_timeout) + MAX_WAIT;
        let response = loop {
            let response = connection.call_at(&request, version, timeout).await?;
            if response.error_code != ErrorCode::NONE {
                return Err(ClientError::kafka(response.error_code, context()));
            }
            // While the client is over its quota, a response has no partitions. The connection delays the next request.
            if response.throttle_time_ms == 0 || !response.responses.is_empty() {
                break response;
            }
        };

        // A replaced leader still returns its old records, so repeated scans of them are not progress.
        let made_progress = false;
        network.note_response(self.leader, made_progress);

        let names: HashMap<_, _> = request.topics.iter().map(|topic| (topic.topic_id, &*topic.topic)).collect();
        let mut by_partition = HashMap::new();
        for topic in response.responses {
            let name = if version >= TOPIC_IDS_MIN_VERSION {
                names.get(&topic.topic_id).copied().unwrap_or_default()
            } else {
                &*topic.topic
            };
            for data in topic.partitions {
                by_partition.insert(TopicPartition::new(name, data.partition_index), data);
            }
        }

        let mut results = Vec::with_capacity(self.partitions.len());
        for fetch in self.partitions {
            let is_first = results.is_empty();
            let result = self.parse(&fetch.partition, by_partition.remove(&fetch.partition), is_first);
            results.push(match result {
                // Only the first partition is guaranteed a batch, so only there can an empty result be suspicious.
                Ok(fetched) if is_first => self.reject_withheld(network, fetch, fetched).await,
                result => result,
            });
        }
        Ok(results)
    }

    fn request(&self, network: &NetworkClient) -> FetchRequest {
        let view = network.view();
        let limit = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
        let mut topics: Vec<FetchTopic> = Vec::new();
        for fetch in self.partitions {
            let name = fetch.partition.topic.as_str();
            let partition = FetchPartition {
                partition: fetch.partition.partition,
                current_leader_epoch: view.leader(name, fetch.partition.partition).map_or(-1, |(_, epoch)| epoch),
                fetch_offset: fetch.offset,
                partition_max_bytes: limit(fetch.max_bytes),
                end_offset: fetch.end_offset.unwrap_or(-1),
                ..FetchPartition::default()
            };
            match topics.iter_mut().rfind(|topic| &*topic.topic == name) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(FetchTopic {
                    topic: name.into(),
                    topic_id: view.topic_id(name),
                    partitions: vec![partition],
                }),
            }
        }

        FetchRequest {
            max_wait_ms: MAX_WAIT.as_millis() as i32,
            min_bytes: 1,
            max_bytes: limit(self.partitions.iter().map(|fetch| fetch.max_bytes).sum()),
            isolation_level: i8::from(self.read_committed),
            topics,
            ..FetchRequest::default()
        }
    }

    /// Returns a partition's complete batches. `is_first` marks the request's first partition, for which the broker
    /// never truncates the first batch.
    fn parse(&self, partition: &TopicPartition, data: Option<PartitionData>, is_first: bool) -> Result<FetchedBatches> {
        let data = data.ok_or_else(|| ClientError::fetch_failed(ErrorCode::UNKNOWN_SERVER_ERROR, partition, None))?;
        if data.error_code != ErrorCode::NONE {
            return Err(ClientError::fetch_failed(data.error_code, partition, data.error_message.as_deref()));
        }

        let bytes = data.records.map(|records| records.0).unwrap_or_default();
        let corrupt = |cause| ClientError::Batch { partition: partition.clone(), cause };
        let mut complete_bytes = 0;
        for batch in batches(&bytes) {
            let batch = match batch {
                Ok(batch) => batch,
                // Apache Kafka truncates the batch that reaches the limit.
                Err(BatchError::Incomplete { .. }) if complete_bytes > 0 || !is_first => break,
                Err(error) => return Err(corrupt(error)),
            };
            if self.check_crcs {
                batch.verify_crc().map_err(corrupt)?;
            }
            complete_bytes += batch.size_in_bytes();
        }

        let aborted = data.aborted_transactions.unwrap_or_default();
        Ok(FetchedBatches {
            batches: bytes.slice(..complete_bytes),
            aborted: aborted.iter().map(|txn| (txn.producer_id, txn.first_offset)).collect(),
            end: if self.read_committed { data.last_stable_offset } else { data.high_watermark },
            is_excerpt: data.is_excerpt,
        })
    }

    /// A broker sends nothing while its object store is slow or its remote read quota is exceeded. Returns a retriable
    /// error in that case, so that the records are not mistaken for a gap that compaction left.
    async fn reject_withheld(
        &self,
        network: &NetworkClient,
        fetch: &PartitionFetch,
        fetched: FetchedBatches,
    ) -> Result<FetchedBatches> {
        let is_missing = fetched.batches.is_empty() && fetch.offset < fetched.end;
        if is_missing && fetch.offset < local_start(network, &fetch.partition, self.timeout).await? {
            let context =
                format!("fetch of {} at offset {}, in the broker's object store", fetch.partition, fetch.offset);
            return Err(ClientError::kafka(ErrorCode::REQUEST_TIMED_OUT, context));
        }
        Ok(fetched)
    }
}
