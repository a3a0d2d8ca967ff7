//! The sources of a scan's record batches.
//!
//! A [`ScanSource`] provides a topic's offset bounds, timestamp lookups and a [`PartitionCursor`] per partition. Cursors return
//! whole record batches in the log format, so one decoder serves every source.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{Offset, ProducerId, Timestamp, TopicPartition, Uuid};
use strandline_log::column_cache::CachedChunks;
use strandline_log::{LogReader, ReadError, ReadOnlyDataDir, ReadOnlyLog, SkipSearch, StorageError};
use strandline_network::scheduler::FetchDemand;

use super::{KafkaFetchSource, ScanError, SkippableOffsets};

/// The size of the chunks that a cursor over a log returns, in bytes.
pub const CHUNK_BYTES: usize = 8 << 20;

/// The half-open offset range `start..end` of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOffsetRange {
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last.
    pub end: Offset,
}

/// Consecutive record batches of a log.
#[derive(Debug, Clone, Default)]
pub struct RawRecordBatches {
    /// Whole batches.
    pub batches: Bytes,
    /// For `read_committed` reads: the producer ID and first offset of each aborted transaction in these batches.
    pub aborted: Vec<(ProducerId, Offset)>,
}

/// The options of a read of several ranges.
#[derive(Debug, Clone, Copy, Default)]
pub struct RangeReadOptions {
    /// Whether to list the aborted transactions.
    pub read_committed: bool,
    /// How much the reader expects to consume.
    pub demand: FetchDemand,
    /// How many bytes of each range the reader expects to consume. This limits the read-ahead, but never the result.
    pub range_demand_bytes: Option<usize>,
    /// Whether this read is a sample for a later read. A remote source caches sampled batches.
    pub is_sample: bool,
}

/// Reads one partition in offset order.
pub trait PartitionCursor: Send {
    /// Returns the next batches; `None` when the cursor has reached its end offset.
    ///
    /// # Errors
    /// Fails if the log or the cluster cannot be read. The cursor must not be used after an error.
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError>;

    /// Skips the rest of the range whose batches were just returned, and keeps the read-ahead of the following ranges.
    /// Returns `false` if the caller must open a new cursor for those ranges instead.
    fn try_skip_range(&mut self) -> bool {
        false
    }
}

/// The partitions of one topic. Calls may block on a disk or a cluster.
pub trait ScanSource: fmt::Debug + Send + Sync {
    /// Returns the topic.
    fn topic(&self) -> &str;

    /// Returns the topic ID, or [`Uuid::ZERO`] if it is unknown.
    fn topic_id(&self) -> Uuid {
        Uuid::ZERO
    }

    /// Returns whether the records are on this machine, so that reading them needs no network.
    fn is_local(&self) -> bool {
        false
    }

    /// Returns whether [`ScanSource::local_log`] can succeed.
    fn has_local_logs(&self) -> bool {
        false
    }

    /// Returns the log in this process that a cursor over `partition` would read now, without waiting for a leader.
    fn local_log(&self, _partition: i32) -> Option<LocalPartition> {
        None
    }

    /// Returns `false` for a source that [`ScanSource::without_crc_checks`] created.
    fn checks_crcs(&self) -> bool {
        true
    }

    /// Returns a copy of the source that skips CRC verification, or `None` if this source always verifies. Remote
    /// segments are always verified.
    fn without_crc_checks(&self) -> Option<SharedScanSource> {
        None
    }

    /// Returns each partition's range of readable offsets.
    ///
    /// # Errors
    /// Fails if a request to the cluster fails.
    fn bounds(&self, read_committed: bool) -> Result<Vec<PartitionOffsetRange>, ScanError>;

    /// Returns each partition's first offset whose timestamp is at least `timestamp`. Partitions without such a record
    /// are omitted.
    ///
    /// # Errors
    /// Fails if the log or the cluster cannot be read.
    fn offsets_for_time(&self, partitions: &[i32], timestamp: Timestamp) -> Result<BTreeMap<i32, Offset>, ScanError>;

    /// Returns offsets within `ranges` that are known to have no record in `times`. Each partition may have one range.
    ///
    /// # Errors
    /// Fails if the log or the cluster cannot be read.
    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &Range<Timestamp>,
    ) -> Result<SkippableOffsets, ScanError>;

    /// Opens a cursor over `range`. Batches are not split, so the first chunk may begin before `range.start`.
    ///
    /// # Errors
    /// Fails if the log or the cluster cannot be read.
    fn open(&self, range: PartitionOffsetRange, read_committed: bool) -> Result<Box<dyn PartitionCursor>, ScanError>;

    /// Opens a single cursor that reads ahead across `ranges`. The cursor yields `None` at the end of each range, and
    /// then continues with the next range. Sources that read one range at a time return no cursor.
    ///
    /// # Errors
    /// Fails if a request to the cluster fails.
    fn open_concurrent(
        &self,
        _ranges: &[PartitionOffsetRange],
        _options: RangeReadOptions,
    ) -> Result<Option<Box<dyn PartitionCursor>>, ScanError> {
        Ok(None)
    }

    /// Returns this source if it fetches all its records from brokers.
    fn as_remote(&self) -> Option<&KafkaFetchSource> {
        None
    }
}

/// One partition's log in this process.
#[derive(Debug, Clone)]
pub struct LocalPartition {
    /// The partition's log.
    pub reader: LogReader,
    /// The end of the readable records: the high watermark.
    pub end: Offset,
}

impl LocalPartition {
    pub(crate) fn cached_chunks(&self) -> CachedChunks {
        self.reader.cached_chunks(self.end)
    }
}

/// A topic with logs in this process: record batches are slices of the mapped segments.
#[derive(Debug, Clone)]
pub struct LocalLogSource {
    topic: String,
    topic_id: Uuid,
    partitions: BTreeMap<i32, LocalPartition>,
    check_crcs: bool,
    /// Keeps temporary log files alive: dropping the last reference deletes them.
    _temp_dir: Option<Arc<dyn Any + Send + Sync>>,
}

/// A topic that was opened in a stopped broker's data directory.
#[derive(Debug, Clone)]
pub struct OpenedLocalLog {
    /// The topic's partitions.
    pub source: LocalLogSource,
    /// Warnings about corrupt data that was skipped.
    pub warnings: Vec<String>,
}

impl LocalLogSource {
    /// Creates a source from the logs of a topic, by partition.
    pub fn new(topic: impl Into<String>, partitions: BTreeMap<i32, LocalPartition>) -> LocalLogSource {
        LocalLogSource { topic: topic.into(), topic_id: Uuid::ZERO, partitions, check_crcs: true, _temp_dir: None }
    }

    /// Sets the topic id.
    pub fn with_id(self, topic_id: Uuid) -> LocalLogSource {
        LocalLogSource { topic_id, ..self }
    }

    /// Keeps the temporary directory that contains the logs alive until the last scan is dropped.
    pub fn with_temp_dir(self, temp_dir: Arc<dyn Any + Send + Sync>) -> LocalLogSource {
        LocalLogSource { _temp_dir: Some(temp_dir), ..self }
    }

    /// Opens a topic in a stopped broker's data directory, readable up to each log end offset. Returns `None` if the
    /// directory contains no log for the topic.
    ///
    /// # Errors
    /// The errors of [`ReadOnlyDataDir::open_topic`].
    pub fn in_dir(dir: &ReadOnlyDataDir, topic: &str) -> Result<Option<OpenedLocalLog>, StorageError> {
        Ok(LocalLogSource::from_logs(topic, dir.open_topic(topic)?))
    }

    /// Like [`LocalLogSource::in_dir`], for logs that are already open.
    pub(crate) fn from_logs(topic: &str, logs: BTreeMap<i32, ReadOnlyLog>) -> Option<OpenedLocalLog> {
        let mut warnings = Vec::new();
        let mut partitions = BTreeMap::new();
        for (partition, log) in logs {
            let topic_partition = TopicPartition::new(topic, partition);
            warnings.extend(log.report.notes.iter().map(|note| format!("{topic_partition}: {note}")));
            let end = log.reader.log_end_offset();
            partitions.insert(partition, LocalPartition { reader: log.reader, end });
        }

        (!partitions.is_empty()).then(|| OpenedLocalLog { source: LocalLogSource::new(topic, partitions), warnings })
    }

    /// Returns a copy that skips CRC verification.
    pub(crate) fn without_crc_checks(&self) -> LocalLogSource {
        let mut source = LocalLogSource { check_crcs: false, ..self.clone() };
        for local in source.partitions.values_mut() {
            local.reader = local.reader.clone().without_crc_checks();
        }
        source
    }

    /// Returns the logs, by partition.
    pub fn partitions(&self) -> &BTreeMap<i32, LocalPartition> {
        &self.partitions
    }

    fn topic_partition(&self, partition: i32) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), partition)
    }

    fn local_partition(&self, partition: i32) -> Result<&LocalPartition, ScanError> {
        self.partitions.get(&partition).ok_or_else(|| {
            let count = self.partitions.len();
            ScanError::Invalid(format!("topic {} has no partition {partition}: it has {count}", self.topic))
        })
    }
}

impl ScanSource for LocalLogSource {
    fn topic(&self) -> &str {
        &self.topic
    }

    fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    fn is_local(&self) -> bool {
        true
    }

    fn has_local_logs(&self) -> bool {
        true
    }

    fn local_log(&self, partition: i32) -> Option<LocalPartition> {
        self.partitions.get(&partition).cloned()
    }

    fn checks_crcs(&self) -> bool {
        self.check_crcs
    }

    fn without_crc_checks(&self) -> Option<SharedScanSource> {
        Some(Arc::new(self.without_crc_checks()))
    }

    fn bounds(&self, read_committed: bool) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        let range = |(partition, local): (&i32, &LocalPartition)| {
            let end = if read_committed { local.reader.last_stable_below(local.end) } else { local.end };
            PartitionOffsetRange { partition: *partition, start: local.reader.log_start_offset().min(end), end }
        };
        Ok(self.partitions.iter().map(range).collect())
    }

    fn offsets_for_time(&self, partitions: &[i32], timestamp: Timestamp) -> Result<BTreeMap<i32, Offset>, ScanError> {
        let mut offsets = BTreeMap::new();
        for partition in partitions {
            let local = self.local_partition(*partition)?;
            let read_error = |source| ScanError::Read { partition: self.topic_partition(*partition), source };
            let record = local.reader.offset_for_timestamp(timestamp).map_err(read_error)?;
            if let Some(record) = record.filter(|record| record.offset < local.end) {
                offsets.insert(*partition, record.offset);
            }
        }
        Ok(offsets)
    }

    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &Range<Timestamp>,
    ) -> Result<SkippableOffsets, ScanError> {
        let mut skippable = SkippableOffsets::new();
        for range in ranges {
            let mut search = SkipSearch::new(range.start..range.end, times.clone());
            self.local_partition(range.partition)?.reader.find_skippable(&mut search, &|| false);
            skippable.insert(range.partition, search.skippable);
        }
        Ok(skippable)
    }

    fn open(&self, range: PartitionOffsetRange, read_committed: bool) -> Result<Box<dyn PartitionCursor>, ScanError> {
        let LocalPartition { reader, end } = self.local_partition(range.partition)?.clone();
        let local = LocalPartition { reader: reader.stopping_at(range.end), end };
        let cursor = LogCursor { topic_partition: self.topic_partition(range.partition), local, range, read_committed };
        Ok(Box::new(cursor))
    }
}

struct LogCursor {
    topic_partition: TopicPartition,
    local: LocalPartition,
    /// The offsets that remain to be read.
    range: PartitionOffsetRange,
    read_committed: bool,
}

impl LogCursor {
    /// Translates a failed read into an error that explains how the log changed during the scan.
    fn scan_error(&self, error: ReadError) -> ScanError {
        let PartitionOffsetRange { start, end, .. } = self.range;
        match error {
            ReadError::OffsetOutOfRange { log_start_offset, .. } if start < log_start_offset => {
                ScanError::Gone { partition: self.topic_partition.clone(), from: start, log_start: log_start_offset }
            }
            ReadError::OffsetOutOfRange { .. } if start < self.local.reader.local_log_start_offset() => {
                ScanError::Store(format!(
                    "offset {start} of {} moved to the object store during the scan: start a new scan",
                    self.topic_partition
                ))
            }
            ReadError::OffsetOutOfRange { log_end_offset, .. } => {
                ScanError::Cut { partition: self.topic_partition.clone(), end, log_end: log_end_offset }
            }
            ReadError::Storage(StorageError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                ScanError::Removed { partition: self.topic_partition.clone() }
            }
            source => ScanError::Read { partition: self.topic_partition.clone(), source },
        }
    }
}

impl PartitionCursor for LogCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        let PartitionOffsetRange { start, end, .. } = self.range;
        if start >= end {
            return Ok(None);
        }

        let read = self.local.reader.read(start, CHUNK_BYTES, self.local.end.max(end), true);
        let read = read.map_err(|error| self.scan_error(error))?;
        let Some(next_offset) = last_batch_end(&read.records) else {
            if read.log_end_offset < end {
                let partition = self.topic_partition.clone();
                return Err(ScanError::Cut { partition, end, log_end: read.log_end_offset });
            }
            self.range.start = end;
            return Ok(None);
        };

        let aborted = if self.read_committed { read.aborted_transactions() } else { Vec::new() };
        let aborted = aborted.iter().map(|txn| (txn.producer_id, txn.first_offset)).collect();

        self.range.start = next_offset;
        Ok(Some(RawRecordBatches { batches: read.records, aborted }))
    }
}

/// Returns the offset after the last whole batch; `None` if there is none.
pub fn last_batch_end(bytes: &[u8]) -> Option<Offset> {
    strandline_record::batches(bytes).map_while(Result::ok).last().map(|batch| batch.next_offset())
}

/// A source that several scans share.
pub type SharedScanSource = Arc<dyn ScanSource>;
