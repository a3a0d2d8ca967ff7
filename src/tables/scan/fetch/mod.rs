//! Reads a topic of any Kafka cluster: record batches are slices of the brokers' responses.
//!
//! The calls block on the client's runtime, so they must not be made on the runtime's own threads.

mod cache;
mod cursor;
mod offsets;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_network::NetworkClient;
use strandline_network::offsets::{EARLIEST_LOCAL, local_start};
use strandline_network::scheduler::FetchEstimates;
use strandline_protocol::ErrorCode;

use self::cache::ChunkCache;
pub(crate) use self::cursor::KafkaFetchCursor;
use self::offsets::{PrefetchedOffsets, lookup_time};
use crate::sample::SampledRows;
use crate::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, ScanSource, SharedScanSource};
use crate::{ScanError, monitor};

/// What one read of a source leaves for the next.
#[derive(Default)]
struct SharedReadState {
    estimates: FetchEstimates,
    chunks: ChunkCache,
    /// Whether the next read belongs to the call that has just validated the cache.
    is_validated: bool,
    sampled_rows: Option<Arc<SampledRows>>,
}

/// The source; see the module.
#[derive(Clone)]
pub struct KafkaFetchSource {
    topic: Arc<str>,
    /// The topic ID, once it is known. A recreated topic has a different ID.
    topic_id: Arc<OnceLock<Uuid>>,
    network: Arc<NetworkClient>,
    /// How long a call may make no progress.
    within: Duration,
    check_crcs: bool,
    /// Ends the calls that wait.
    stop: Shutdown,
    shared: Arc<Mutex<SharedReadState>>,
    prefetched: Option<Arc<PrefetchedOffsets>>,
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
            shared: Arc::default(),
            prefetched: None,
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
        KafkaFetchSource { check_crcs: false, shared: Arc::default(), ..self.clone() }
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
        let network = self.network.clone();
        let name = self.name(partition);
        let within = self.within;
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
        let mut task = self.network.connector().runtime.spawn(future);
        // A task ends early only if its runtime ends.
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

    fn name(&self, partition: i32) -> TopicPartition {
        TopicPartition::new(&*self.topic, partition)
    }

    /// Returns whether any of these ranges starts in the brokers' object store.
    pub(crate) fn has_tiered_records(&self, ranges: &[PartitionOffsetRange]) -> std::result::Result<bool, ScanError> {
        let source = self.clone();
        let partitions: Vec<i32> = ranges.iter().map(|range| range.partition).collect();
        let local_starts = self.wait(async move {
            match source.look_up(&partitions, EARLIEST_LOCAL, false).await {
                // Brokers of this age have no tiered storage.
                Err(error) if error.code() == Some(ErrorCode::UNSUPPORTED_VERSION) => Ok(BTreeMap::new()),
                result => result,
            }
        })?;
        Ok(ranges.iter().any(|range| local_starts.get(&range.partition).is_some_and(|start| range.start < *start)))
    }

    pub(crate) fn sampled_rows(&self) -> Option<Arc<SampledRows>> {
        self.shared.lock().sampled_rows.clone()
    }

    pub(crate) fn keep_sampled_rows(&self, rows: SampledRows) {
        self.shared.lock().sampled_rows = Some(Arc::new(rows));
    }

    /// Returns the current uncommitted bounds of these partitions.
    fn log_bounds(&self, partitions: Vec<i32>) -> std::result::Result<Vec<PartitionOffsetRange>, ScanError> {
        let source = self.clone();
        self.wait(async move { source.current_bounds(Some(&partitions), false).await })
    }

    /// Runs `sample` for a read that follows immediately. The cache is validated beforehand, when it is usually empty, which
    /// saves that read a round trip.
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

    /// Empties the cache unless the topic still contains the cached parts of these ranges. A scan of deleted records then fails
    /// whether or not they were sampled.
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

    /// Converts the error of a fetch of `range`. Records that were removed get their own error.
    fn explain(&self, range: PartitionOffsetRange, error: ClientError) -> ScanError {
        if error.code() != Some(ErrorCode::OFFSET_OUT_OF_RANGE) {
            return error.into();
        }
        let partition = self.name(range.partition);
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
        Some(Arc::new(self.unchecked()))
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
            Some((time, offsets)) if *time == timestamp && offsets.keys().eq(partitions) => offsets.clone(),
            _ => {
                let source = self.clone();
                let partitions = partitions.to_vec();
                self.wait(async move { source.look_up(&partitions, lookup_time(timestamp), false).await })?
            }
        };
        found.retain(|_, offset| *offset >= 0);
        Ok(found)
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
        let is_validated = std::mem::take(&mut self.shared.lock().is_validated);
        if !options.is_sample && !is_validated {
            self.validate_cache(ranges, options.read_committed)?;
        }
        let cursor = KafkaFetchCursor::new(self, ranges.iter().map(|range| (self, *range)), options);

        // The cursor owns its cached chunks and frees them as it advances, so a scan that has been read holds no memory.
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
