//! Reads a topic of any Kafka cluster: record batches are slices of the brokers' responses.
//!
//! The calls block on the client's runtime, so they must not be made on the runtime's own threads.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_network::fetch::{FetchBatchesRequest, FetchedBatches};
use strandline_network::offsets::{EARLIEST, LATEST, list_offsets, local_start, retrying};
use strandline_network::{MetadataRequestScope, NetworkClient};
use strandline_protocol::ErrorCode;
use tokio::task::JoinHandle;

use super::ScanError;
use super::source::{
    PartitionCursor, PartitionOffsetRange, RawRecordBatches, ScanSource, SharedScanSource, last_batch_end,
};

/// The size of one fetch in bytes. The next fetch is in flight while one is processed, so a scan holds two.
const CHUNK: i32 = 8 << 20;

/// The source; see the module.
#[derive(Clone)]
pub struct KafkaFetchSource {
    topic: Arc<str>,
    /// The topic's id, once it is known: a topic that is deleted and created again gets another one.
    topic_id: Arc<OnceLock<Uuid>>,
    network: Arc<NetworkClient>,
    /// The time limit of one call.
    within: Duration,
    check_crcs: bool,
    /// Ends the calls that wait.
    stop: Shutdown,
}

impl fmt::Debug for KafkaFetchSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaFetchSource").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl KafkaFetchSource {
    /// Creates a source for a topic in the cluster of `network`. A call fails after `within`.
    pub fn new(network: Arc<NetworkClient>, topic: &str, within: Duration) -> KafkaFetchSource {
        KafkaFetchSource {
            topic: topic.into(),
            topic_id: Arc::default(),
            network,
            within,
            check_crcs: true,
            stop: Shutdown::new(),
        }
    }

    /// Returns the same source, restricted to the topic with this id; [`Uuid::ZERO`] means any.
    pub fn with_id(self, topic_id: Uuid) -> KafkaFetchSource {
        let known = if topic_id.is_zero() { OnceLock::new() } else { OnceLock::from(topic_id) };
        KafkaFetchSource { topic_id: Arc::new(known), ..self }
    }

    /// Returns the same source, whose calls fail at once after this signal.
    pub fn until(self, stop: &Shutdown) -> KafkaFetchSource {
        KafkaFetchSource { stop: stop.clone(), ..self }
    }

    /// Returns a copy that skips CRC verification.
    pub(crate) fn unchecked(&self) -> KafkaFetchSource {
        KafkaFetchSource { check_crcs: false, ..self.clone() }
    }

    /// Returns the id of the cluster, once a broker has reported it.
    pub fn cluster_id(&self) -> Option<String> {
        self.network.view().cluster_id.clone()
    }

    /// Returns the first offset on the disk of a partition's leader. Earlier records are in an object store.
    ///
    /// # Errors
    /// Errors of the cluster.
    pub fn local_start(&self, partition: i32) -> std::result::Result<Offset, ScanError> {
        let (network, name, within) = (self.network.clone(), self.name(partition), self.within);
        self.wait(async move { local_start(&network, &name, within).await })
    }

    /// Returns whether the topic with this name is still the same, according to the current metadata.
    fn is_same(&self) -> bool {
        let id = self.network.view().topic_id(&self.topic);
        id.is_zero() || *self.topic_id.get_or_init(|| id) == id
    }

    /// Blocks until the future has run on the runtime. A thread that outlives the runtime gets an error.
    fn wait<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> std::result::Result<T, ScanError> {
        Ok(self.join(self.network.connector().runtime.spawn(future))?)
    }

    /// Blocks until a task has ended, or until the signal to stop.
    fn join<T>(&self, mut task: JoinHandle<Result<T>>) -> Result<T> {
        let done = self.network.connector().runtime.block_on(self.stop.unless_begun(&mut task));
        task.abort();
        // A task ends early only if its runtime ends.
        done.and_then(|done| done.ok()).ok_or(ClientError::Closed("client"))?
    }

    fn name(&self, partition: i32) -> TopicPartition {
        TopicPartition::new(&*self.topic, partition)
    }

    /// Returns the current number of partitions.
    async fn partition_count(&self) -> Result<usize> {
        let topic = [self.topic.clone()];
        let view =
            retrying(&self.network, self.within, || self.network.refresh(MetadataRequestScope::Topics(&topic), false))
                .await?;
        match (view.topics.get(&self.topic), view.errors.get(&self.topic)) {
            (Some(topic), None) => {
                if !topic.id.is_zero() {
                    let _ = self.topic_id.set(topic.id);
                }
                Ok(topic.partitions.len())
            }
            (_, code) => {
                let code = code.copied().unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                Err(ClientError::kafka(code, format!("topic {}", self.topic)))
            }
        }
    }

    async fn look_up(
        &self,
        partitions: &[i32],
        timestamp: Timestamp,
        read_committed: bool,
    ) -> Result<BTreeMap<i32, Offset>> {
        let wanted: HashMap<_, _> = partitions.iter().map(|index| (self.name(*index), timestamp)).collect();
        let found = list_offsets(&self.network, &wanted, read_committed, self.within).await?;
        Ok(found.into_iter().map(|(name, listed)| (name.partition, listed.offset)).collect())
    }
}

impl ScanSource for KafkaFetchSource {
    fn topic(&self) -> &str {
        &self.topic
    }

    fn topic_id(&self) -> Uuid {
        self.topic_id.get().copied().unwrap_or(Uuid::ZERO)
    }

    fn checks_crcs(&self) -> bool {
        self.check_crcs
    }

    fn without_crc_checks(&self) -> Option<SharedScanSource> {
        Some(Arc::new(self.unchecked()))
    }

    fn bounds(&self, read_committed: bool) -> std::result::Result<Vec<PartitionOffsetRange>, ScanError> {
        let this = self.clone();
        self.wait(async move {
            let count = this.partition_count().await?;
            let partitions: Vec<i32> = (0..count as i32).collect();
            let starts = this.look_up(&partitions, EARLIEST, false).await?;
            let ends = this.look_up(&partitions, LATEST, read_committed).await?;
            let range = |partition| {
                let (start, end) = (starts.get(&partition)?, ends.get(&partition)?);
                Some(PartitionOffsetRange { partition, start: *start.min(end), end: *end })
            };
            Ok(partitions.into_iter().filter_map(range).collect())
        })
    }

    fn offsets_for_time(
        &self,
        partitions: &[i32],
        timestamp: Timestamp,
    ) -> std::result::Result<BTreeMap<i32, Offset>, ScanError> {
        // Negative timestamps have special meanings in Kafka. All records have later ones.
        let since = if timestamp < 0 { EARLIEST } else { timestamp };
        let (this, partitions) = (self.clone(), partitions.to_vec());
        let mut found = self.wait(async move { this.look_up(&partitions, since, false).await })?;
        found.retain(|_, offset| *offset >= 0);
        Ok(found)
    }

    fn open(
        &self,
        range: PartitionOffsetRange,
        read_committed: bool,
    ) -> std::result::Result<Box<dyn PartitionCursor>, ScanError> {
        Ok(Box::new(KafkaFetchCursor { source: self.clone(), range, read_committed, coming: None, idle_since: None }))
    }
}

/// Reads one partition, with one fetch ahead.
struct KafkaFetchCursor {
    source: KafkaFetchSource,
    range: PartitionOffsetRange,
    read_committed: bool,
    coming: Option<JoinHandle<Result<FetchedBatches>>>,
    /// Since when the responses have been empty, on the monotonic clock.
    idle_since: Option<Duration>,
}

impl KafkaFetchCursor {
    fn ask(&self) -> JoinHandle<Result<FetchedBatches>> {
        let KafkaFetchSource { network, within, check_crcs, .. } = self.source.clone();
        let fetch = FetchBatchesRequest {
            partition: self.source.name(self.range.partition),
            offset: self.range.start,
            max_bytes: CHUNK,
            read_committed: self.read_committed,
            check_crcs,
        };
        let runtime = network.connector().runtime.clone();
        runtime.spawn(async move { fetch.fetch(&network, within).await })
    }

    /// Converts a fetch error; records that were removed get their own error.
    fn explain(&self, error: ClientError) -> ScanError {
        if !self.source.is_same() {
            return ScanError::Removed { partition: self.source.name(self.range.partition) };
        }
        if error.code() != Some(ErrorCode::OFFSET_OUT_OF_RANGE) {
            return error.into();
        }
        let PartitionOffsetRange { partition, start, end } = self.range;
        let source = self.source.clone();
        let look_up = async move {
            let earliest = source.look_up(&[partition], EARLIEST, false).await?;
            Ok((earliest, source.look_up(&[partition], LATEST, false).await?))
        };
        let Ok((earliest, latest)) = self.source.wait(look_up) else { return error.into() };
        let name = self.source.name(partition);
        match (earliest.get(&partition), latest.get(&partition)) {
            (Some(log_start), _) if start < *log_start => {
                ScanError::Gone { partition: name, from: start, log_start: *log_start }
            }
            (_, Some(log_end)) if end > *log_end => ScanError::Cut { partition: name, end, log_end: *log_end },
            _ => error.into(),
        }
    }
}

impl PartitionCursor for KafkaFetchCursor {
    fn next(&mut self) -> std::result::Result<Option<RawRecordBatches>, ScanError> {
        while self.range.start < self.range.end {
            let coming = self.coming.take().unwrap_or_else(|| self.ask());
            let fetched = self.source.join(coming).map_err(|error| self.explain(error))?;
            if !self.source.is_same() {
                return Err(ScanError::Removed { partition: self.source.name(self.range.partition) });
            }
            let Some(last) = last_batch_end(&fetched.batches) else {
                if fetched.end >= self.range.end {
                    // Compaction removed all remaining records.
                    self.range.start = self.range.end;
                    return Ok(None);
                }
                // A new leader does not know its followers' progress yet.
                let now = self.source.network.connector().clock.monotonic();
                if now.saturating_sub(*self.idle_since.get_or_insert(now)) > self.source.within {
                    let what = format!("reading {} at {}", self.source.name(self.range.partition), self.range.start);
                    return Err(ClientError::timeout(what, self.source.within).into());
                }
                continue;
            };
            self.idle_since = None;
            self.range.start = last;
            if last < self.range.end {
                self.coming = Some(self.ask());
            }
            return Ok(Some(RawRecordBatches { batches: fetched.batches, aborted: fetched.aborted }));
        }
        Ok(None)
    }
}

impl Drop for KafkaFetchCursor {
    fn drop(&mut self) {
        if let Some(coming) = &self.coming {
            coming.abort();
        }
    }
}
