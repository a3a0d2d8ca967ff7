//! Reads a topic from any Kafka cluster. Record batches are zero-copy slices of the fetch responses.
//!
//! The calls block on the client's runtime, so they must not be made on the runtime's own threads.

mod cache;
mod cursor;
mod offsets;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_network::NetworkClient;
use strandline_network::offsets::{IsolationLevel, skippable_offsets};
use strandline_network::scheduler::FetchEstimates;
use strandline_protocol::ErrorCode;

use self::cache::ChunkCache;
pub(crate) use self::cursor::KafkaFetchCursor;
use self::offsets::{PrefetchedOffsets, lookup_time};
use crate::sample::SampledRows;
use crate::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, ScanSource, SharedScanSource};
use crate::{ScanError, SkippableOffsets, monitor};

/// State that carries over between reads of the same source.
#[derive(Default)]
struct SharedReadState {
    estimates: FetchEstimates,
    chunks: ChunkCache,
    /// Whether the cache was just validated on behalf of the next read, which can then skip validation.
    is_validated: bool,
    sampled_rows: Option<Arc<SampledRows>>,
}

/// A scan source that fetches a topic from a Kafka cluster.
#[derive(Clone)]
pub struct KafkaFetchSource {
    topic: Arc<str>,
    /// The topic ID, once it is known. A recreated topic has a different ID.
    topic_id: Arc<OnceLock<Uuid>>,
    network: Arc<NetworkClient>,
    /// How long a call may go without progress before it times out.
    timeout: Duration,
    check_crcs: bool,
    /// Interrupts blocked calls.
    stop: Shutdown,
    shared: Arc<Mutex<SharedReadState>>,
    prefetched: Option<Arc<PrefetchedOffsets>>,
    /// The partitions that the source omits.
    skipped_partitions: Vec<i32>,
}

impl fmt::Debug for KafkaFetchSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaFetchSource").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl KafkaFetchSource {
    /// Creates a source for a topic in the cluster of `network`. Calls time out after `within`.
    pub fn new(network: Arc<NetworkClient>, topic: &str, within: Duration) -> KafkaFetchSource {
        KafkaFetchSource {
            topic: topic.into(),
            topic_id: Arc::default(),
            network,
            timeout: within,
            check_crcs: true,
            stop: Shutdown::new(),
            shared: Arc::default(),
            prefetched: None,
            skipped_partitions: Vec::new(),
        }
    }

    /// Restricts the source to the topic with this ID. [`Uuid::ZERO`] accepts any ID.
    pub fn with_id(self, topic_id: Uuid) -> KafkaFetchSource {
        let known = if topic_id.is_zero() { OnceLock::new() } else { OnceLock::from(topic_id) };
        KafkaFetchSource { topic_id: Arc::new(known), ..self }
    }

    /// Omits these partitions, for example because they have no leader.
    pub fn without_partitions(self, skipped_partitions: Vec<i32>) -> KafkaFetchSource {
        KafkaFetchSource { skipped_partitions, ..self }
    }

    /// Makes the source's calls fail immediately once `stop` is signaled.
    pub fn until(self, stop: &Shutdown) -> KafkaFetchSource {
        KafkaFetchSource { stop: stop.clone(), ..self }
    }

    pub(crate) fn without_crc_checks(&self) -> KafkaFetchSource {
        KafkaFetchSource { check_crcs: false, shared: Arc::default(), ..self.clone() }
    }

    /// Returns the cluster ID, once a broker has reported it.
    pub fn cluster_id(&self) -> Option<String> {
        self.network.view().cluster_id.clone()
    }

    /// Returns `false` if the cached metadata shows that the topic was recreated with a different ID.
    fn is_same(&self) -> bool {
        let id = self.network.view().topic_id(&self.topic);
        id.is_zero() || *self.topic_id.get_or_init(|| id) == id
    }

    /// Spawns the future on the runtime and blocks until it completes. Fails if the runtime has shut down.
    fn wait<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> std::result::Result<T, ScanError> {
        let mut task = self.network.connector().runtime.spawn(future);
        // The task is cancelled only when its runtime shuts down.
        let result = self.block_on(async { (&mut task).await.map_err(|_| ClientError::Closed("client"))? });
        task.abort();
        Ok(result?)
    }

    /// Polls a future on this thread until it completes, the source is stopped, or the thread's work is cancelled.
    fn block_on<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        self.network.connector().runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.stop.begun() => Err(ClientError::Closed("client")),
                () = monitor::cancelled() => Err(ClientError::Closed("interrupted scan")),
                result = future => result,
            }
        })
    }

    fn topic_partition(&self, partition: i32) -> TopicPartition {
        TopicPartition::new(&*self.topic, partition)
    }

    /// Returns the offsets that are only in the brokers' object store, for each of these ranges that may start there.
    pub(crate) fn tiered_ranges(
        &self,
        ranges: &[PartitionOffsetRange],
    ) -> std::result::Result<Vec<PartitionOffsetRange>, ScanError> {
        let source = self.clone();
        let ranges = ranges.to_vec();
        self.wait(async move { source.lookup_tiered_ranges(&ranges).await })
    }

    pub(crate) fn sampled_rows(&self) -> Option<Arc<SampledRows>> {
        self.shared.lock().sampled_rows.clone()
    }

    pub(crate) fn keep_sampled_rows(&self, rows: SampledRows) {
        self.shared.lock().sampled_rows = Some(Arc::new(rows));
    }

    /// Returns the current offset ranges of these partitions, including uncommitted records.
    fn log_bounds(&self, partitions: Vec<i32>) -> std::result::Result<Vec<PartitionOffsetRange>, ScanError> {
        let source = self.clone();
        let read_committed = false;
        self.wait(async move { source.current_bounds(Some(&partitions), read_committed).await })
    }

    /// Runs `sample` ahead of a read that follows immediately. The cache is validated before sampling, while it is
    /// usually still empty, which saves the read a round trip.
    pub(crate) fn sample_for_next_read<T>(
        &self,
        ranges: &[PartitionOffsetRange],
        read_committed: bool,
        sample: impl FnOnce() -> std::result::Result<T, ScanError>,
    ) -> std::result::Result<T, ScanError> {
        self.validate_cache(ranges, read_committed)?;
        let sampled = sample()?;
        self.shared.lock().is_validated = true;
        Ok(sampled)
    }

    /// Clears the cache if the topic was recreated or no longer contains the cached ranges. This makes a scan of
    /// deleted records fail consistently, whether or not they were sampled.
    fn validate_cache(
        &self,
        ranges: &[PartitionOffsetRange],
        read_committed: bool,
    ) -> std::result::Result<(), ScanError> {
        let mut cached = ranges.to_vec();
        cached.retain(|range| self.shared.lock().chunks.overlapping(*range, read_committed).next().is_some());
        if cached.is_empty() {
            return Ok(());
        }

        let logs = self.log_bounds(cached.iter().map(|range| range.partition).collect())?;
        let exists = |range: &PartitionOffsetRange| {
            logs.iter().any(|log| log.partition == range.partition && log.start <= range.start && range.end <= log.end)
        };
        if !self.is_same() || !cached.iter().all(exists) {
            self.shared.lock().chunks = ChunkCache::default();
        }
        Ok(())
    }

    /// Converts a fetch error for `range` into a scan error, with specific variants for deleted and truncated records.
    fn to_scan_error(&self, range: PartitionOffsetRange, error: ClientError) -> ScanError {
        if error.code() != Some(ErrorCode::OFFSET_OUT_OF_RANGE) {
            return error.into();
        }
        let partition = self.topic_partition(range.partition);
        match self.log_bounds(vec![range.partition]).as_deref() {
            Ok([log]) if range.start < log.start => {
                ScanError::Gone { partition, from: range.start, log_start: log.start }
            }
            Ok([log]) if range.end > log.end => ScanError::Cut { partition, end: range.end, log_end: log.end },
            _ => error.into(),
        }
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
        Some(Arc::new(self.without_crc_checks()))
    }

    fn bounds(&self, read_committed: bool) -> std::result::Result<Vec<PartitionOffsetRange>, ScanError> {
        if !read_committed && let Some(prefetched) = &self.prefetched {
            return Ok(prefetched.bounds.clone());
        }
        let source = self.clone();
        self.wait(async move { source.current_bounds(None, read_committed).await })
    }

    fn offsets_for_time(
        &self,
        partitions: &[i32],
        timestamp: Timestamp,
    ) -> std::result::Result<BTreeMap<i32, Offset>, ScanError> {
        let mut found = match self.prefetched.as_ref().and_then(|prefetched| prefetched.by_time.as_ref()) {
            Some(known) if known.timestamp == timestamp && known.offsets.keys().eq(partitions) => known.offsets.clone(),
            _ => {
                let source = self.clone();
                let partitions = partitions.to_vec();
                let isolation = IsolationLevel::ReadUncommitted;
                self.wait(async move { source.lookup_offsets(&partitions, lookup_time(timestamp), isolation).await })?
            }
        };
        // ListOffsets returns -1 for a partition that has no record at or after the timestamp.
        found.retain(|_, offset| *offset >= 0);
        Ok(found)
    }

    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &Range<Timestamp>,
    ) -> std::result::Result<SkippableOffsets, ScanError> {
        let source = self.clone();
        let offsets = ranges.iter().map(|range| (range.partition, range.start..range.end)).collect();
        let times = times.clone();
        self.wait(async move {
            source.with_timeout(skippable_offsets(&source.network, &source.topic, &offsets, &times)).await
        })
    }

    fn open(
        &self,
        range: PartitionOffsetRange,
        read_committed: bool,
    ) -> std::result::Result<Box<dyn PartitionCursor>, ScanError> {
        let options = RangeReadOptions { read_committed, ..RangeReadOptions::default() };
        Ok(Box::new(KafkaFetchCursor::new(self, [(self, range)], options)))
    }

    fn open_concurrent(
        &self,
        ranges: &[PartitionOffsetRange],
        options: RangeReadOptions,
    ) -> std::result::Result<Option<Box<dyn PartitionCursor>>, ScanError> {
        // A validation made in advance covers only one read, so consume the flag.
        let is_validated = std::mem::take(&mut self.shared.lock().is_validated);
        if !options.is_sample && !is_validated {
            self.validate_cache(ranges, options.read_committed)?;
        }
        let cursor = KafkaFetchCursor::new(self, ranges.iter().map(|range| (self, *range)), options);

        // The cursor owns its cached chunks and frees them as it advances, so a finished scan retains no data.
        if !options.is_sample {
            let mut shared = self.shared.lock();
            shared.sampled_rows = None;
            ranges.iter().for_each(|range| shared.chunks.remove(*range, options.read_committed));
        }
        Ok(Some(Box::new(cursor)))
    }

    fn as_remote(&self) -> Option<&KafkaFetchSource> {
        Some(self)
    }
}
