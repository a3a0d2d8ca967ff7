//! One fetch of one partition from an offset on, in the format of the log: for readers that need bytes instead of
//! records.
//!
//! There is no fetch session and no prefetching; a reader of many chunks requests the next one while it processes the
//! last.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use strandline_common::ids::{Offset, ProducerId, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_record::{BatchError, batches};

use super::network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};
use super::offsets::{local_start, retrying};

/// The first version of Fetch that identifies topics by id.
const TOPIC_IDS: i16 = 13;
/// How long a broker may wait for records before it answers.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// A fetch of one partition.
#[derive(Debug, Clone)]
pub struct FetchBatchesRequest {
    /// The partition.
    pub partition: TopicPartition,
    /// The offset of the first record; the response has the whole batch that contains it.
    pub offset: Offset,
    /// The maximum number of bytes; the first batch is returned even if it is larger.
    pub max_bytes: i32,
    /// Whether to leave out records of open transactions.
    pub read_committed: bool,
    /// Whether to check the batches' CRCs (`check.crcs`).
    pub check_crcs: bool,
}

/// The result of a fetch.
#[derive(Debug, Clone, Default)]
pub struct FetchedBatches {
    /// Whole batches; empty if there are no records yet, or if compaction has removed all up to the end.
    pub batches: Bytes,
    /// The aborted transactions in them, by producer and first offset.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// The end of the readable records: the high watermark, or for committed reads the last stable offset.
    pub end: Offset,
}

impl FetchBatchesRequest {
    /// Sends the request to the leader, and retries until `within` is over, because the leader may change, and its
    /// object store may be slow.
    ///
    /// # Errors
    /// [`ErrorCode::OFFSET_OUT_OF_RANGE`] and other errors of the broker, and [`ClientError::Batch`] or
    /// [`ClientError::CorruptLog`] for damaged bytes.
    pub fn fetch<'a>(
        &'a self,
        network: &'a Arc<NetworkClient>,
        within: Duration,
    ) -> BoxFuture<'a, Result<FetchedBatches>> {
        Box::pin(async move {
            let topic: [Arc<str>; 1] = [self.partition.topic.as_str().into()];
            let mut known = network.view().topics.contains_key(&topic[0]);
            retrying(network, within, || {
                let refresh = !std::mem::take(&mut known);
                let topic = &topic;
                async move {
                    if refresh {
                        network.refresh(MetadataRequestScope::Topics(topic), false).await?;
                    }
                    let fetched = self.fetch_once(network).await?;
                    // A broker sends nothing while its object store is slow, or the quota for remote records is exceeded.
                    let is_missing = fetched.batches.is_empty() && self.offset < fetched.end;
                    if is_missing && self.offset < local_start(network, &self.partition, within).await? {
                        let what = format!(
                            "fetch of {} at offset {}, in the broker's object store",
                            self.partition, self.offset
                        );
                        return Err(ClientError::kafka(ErrorCode::REQUEST_TIMED_OUT, what));
                    }
                    Ok(fetched)
                }
            })
            .await
        })
    }

    async fn fetch_once(&self, network: &Arc<NetworkClient>) -> Result<FetchedBatches> {
        let (topic, index) = (self.partition.topic.as_str(), self.partition.partition);
        let refused = |code| ClientError::kafka(code, format!("fetch of {}", self.partition));
        let view = network.view();
        let (leader, leader_epoch) = view.leader(topic, index).ok_or_else(|| {
            let known = view.topics.contains_key(topic);
            let code = if known { ErrorCode::LEADER_NOT_AVAILABLE } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION };
            refused(view.errors.get(topic).copied().unwrap_or(code))
        })?;
        let connection = network.connection_for(leader, BrokerConnectionPurpose::Fetch).await?;
        let topic_id = view.topic_id(topic);
        let mut version = connection.version(ApiKey::Fetch)?;
        if topic_id.is_zero() {
            version = version.min(TOPIC_IDS - 1);
        }
        let partition = FetchPartition {
            partition: index,
            current_leader_epoch: leader_epoch,
            fetch_offset: self.offset,
            partition_max_bytes: self.max_bytes,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            max_wait_ms: MAX_WAIT.as_millis() as i32,
            min_bytes: 1,
            max_bytes: self.max_bytes,
            isolation_level: i8::from(self.read_committed),
            topics: vec![FetchTopic { topic: topic.into(), topic_id, partitions: vec![partition] }],
            ..FetchRequest::default()
        };
        let timeout = network.config().request_timeout + MAX_WAIT;
        let response = loop {
            let response = connection.call_at(&request, version, timeout).await?;
            if response.error_code != ErrorCode::NONE {
                return Err(refused(response.error_code));
            }
            // While the client is over its quota, a response has no partitions. The connection waits before the next one.
            if response.throttle_time_ms == 0 || !response.responses.is_empty() {
                break response;
            }
        };
        let answer = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let answer = answer.ok_or_else(|| refused(ErrorCode::UNKNOWN_SERVER_ERROR))?;
        // A replaced leader still returns its old records, so repeated scans of them are not progress.
        network.note_response(leader, false);
        if answer.error_code != ErrorCode::NONE {
            return Err(ClientError::fetch_failed(answer.error_code, &self.partition, answer.error_message.as_deref()));
        }
        self.read(answer)
    }

    fn read(&self, answer: PartitionData) -> Result<FetchedBatches> {
        let bytes = answer.records.map(|records| records.0).unwrap_or_default();
        let wrong = |cause| ClientError::Batch { partition: self.partition.clone(), cause };
        let mut whole = 0;
        for batch in batches(&bytes) {
            let batch = match batch {
                Ok(batch) => batch,
                // The last batch may be incomplete if the response was full; it is fetched again.
                Err(BatchError::Incomplete { .. }) if whole > 0 => break,
                Err(error) => return Err(wrong(error)),
            };
            if self.check_crcs {
                batch.verify_crc().map_err(wrong)?;
            }
            whole += batch.size_in_bytes();
        }
        let aborted = answer.aborted_transactions.unwrap_or_default();
        Ok(FetchedBatches {
            batches: bytes.slice(..whole),
            aborted: aborted.iter().map(|txn| (txn.producer_id, txn.first_offset)).collect(),
            end: if self.read_committed { answer.last_stable_offset } else { answer.high_watermark },
        })
    }
}
