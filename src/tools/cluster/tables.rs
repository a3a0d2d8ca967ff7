//! Reads the topics of in-process brokers as tables, directly from their logs.
//!
//! Every call asks the partition's current leader, through the code that answers ListOffsets, and waits for an election
//! as a client does. Local records are slices of the leader's mapped segments, so no socket or copy is involved.
//!
//! A scan may outlive its leader, or even its cluster. While there is no leader, it reads the log of the last one,
//! up to the high watermark that this leader had reported.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_broker::{Broker, FetchIsolation, OffsetLookupError, PartitionOffsets};
use strandline_client::ClientError;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_config::broker as key;
use strandline_log::SkipSearch;
use strandline_network::connection_errors::{self, EARLY};
use strandline_protocol::ErrorCode;
use strandline_scan::source::{CHUNK_BYTES, LocalPartition, SharedScanSource, last_batch_end};
use strandline_scan::{
    LocalLogSource, PartitionCursor, PartitionOffsetRange, RawRecordBatches, ScanError, ScanSource, SkippableOffsets,
};
use tokio::runtime::Handle;

use crate::LocalCluster;

/// The pause between attempts to reach a partition's leader.
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// How an [`EmbeddedSource`] waits for a leader.
#[derive(Debug, Clone)]
pub struct LeaderWait {
    /// The clock that measures the timeout.
    pub clock: SharedClock,
    /// The runtime on which the source's blocking calls wait.
    pub runtime: Handle,
    /// How long one call waits.
    pub timeout: Duration,
}

/// The log of a partition's last known leader.
#[derive(Debug, Clone)]
struct LeaderLog {
    broker_id: NodeId,
    broker: Weak<Broker>,
    log: LocalPartition,
}

/// A topic of a cluster whose brokers run in this process.
#[derive(Debug, Clone)]
pub struct EmbeddedSource {
    cluster: Weak<LocalCluster>,
    topic: Arc<str>,
    topic_id: Uuid,
    partition_count: i32,
    wait: LeaderWait,
    check_crcs: bool,
    last_leaders: Arc<Mutex<BTreeMap<i32, LeaderLog>>>,
}

/// The reason that one attempt to use a partition's leader failed.
enum AttemptError {
    /// The partition has no usable leader at the moment.
    NoLeader(ErrorCode),
    /// The topic was deleted, or no broker is running.
    NoPartition(ErrorCode),
    /// The leader's object store is slow or unavailable.
    StoreUnavailable(ErrorCode),
    /// Another attempt would fail too.
    Fatal(ScanError),
}

impl From<ScanError> for AttemptError {
    fn from(error: ScanError) -> AttemptError {
        AttemptError::Fatal(error)
    }
}

/// Returns the running broker with the most recent metadata. An isolated broker may not know about an election.
fn best_informed_broker(cluster: &LocalCluster) -> Option<Arc<Broker>> {
    cluster.running().into_iter().max_by_key(|broker| broker.controller().last_applied())
}

impl EmbeddedSource {
    /// Opens a topic, and waits until the leader of each partition knows its high watermark. Returns `None` if some
    /// records are only in the object store.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, KAFKA_STORAGE_ERROR if a log cannot be opened, or LEADER_NOT_AVAILABLE if no broker
    /// is running. After the timeout, the reason that a partition has no leader.
    pub async fn open(
        cluster: Arc<LocalCluster>,
        topic: &str,
        wait: LeaderWait,
    ) -> Result<Option<EmbeddedSource>, ScanError> {
        let rejected = |code| ClientError::kafka(code, format!("topic {topic}"));
        let layout = best_informed_broker(&cluster)
            .ok_or_else(|| rejected(ErrorCode::LEADER_NOT_AVAILABLE))?
            .controller()
            .read(|image| image.topic(topic).map(|topic| (topic.id, topic.partitions.len())));
        let (topic_id, partition_count) = layout.ok_or_else(|| rejected(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))?;

        let source = EmbeddedSource {
            cluster: Arc::downgrade(&cluster),
            topic: topic.into(),
            topic_id,
            partition_count: partition_count as i32,
            wait,
            check_crcs: true,
            last_leaders: Arc::default(),
        };
        for index in 0..source.partition_count {
            let started = source.wait.clock.monotonic();
            let leader = loop {
                match source.caught_up_leader(index).await {
                    Ok(leader) => break leader,
                    Err(error) => source.back_off(error, started).await?,
                }
            };
            if leader.partition().has_remote_records() {
                return Ok(None);
            }
        }
        Ok(Some(source))
    }

    /// Finds a partition's leader, and remembers its log.
    async fn leader(&self, index: i32) -> Result<PartitionOffsets, AttemptError> {
        let (broker_id, broker) = self.leader_broker(index)?;
        let leader = broker.leader_offsets(&self.topic, index).await.map_err(|code| match code {
            ErrorCode::KAFKA_STORAGE_ERROR => AttemptError::NoPartition(code),
            code => AttemptError::NoLeader(code),
        })?;
        // The leader's metadata may still describe an earlier topic with this name.
        if leader.partition().topic_id() != self.topic_id {
            return Err(AttemptError::NoLeader(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }

        if let Ok(end) = leader.end_offset(FetchIsolation::HighWatermark) {
            let log = LocalPartition { reader: leader.partition().log_reader(), end };
            self.last_leaders.lock().insert(index, LeaderLog { broker_id, broker: Arc::downgrade(&broker), log });
        }
        Ok(leader)
    }

    fn leader_broker(&self, index: i32) -> Result<(NodeId, Arc<Broker>), AttemptError> {
        let is_stopped = || AttemptError::NoPartition(ErrorCode::LEADER_NOT_AVAILABLE);
        let cluster = self.cluster.upgrade().ok_or_else(is_stopped)?;
        let broker_id = best_informed_broker(&cluster).ok_or_else(is_stopped)?.controller().read(|image| {
            let partitions = &image.topic_by_id(self.topic_id)?.partitions;
            Some(partitions.get(usize::try_from(index).ok()?)?.leader)
        });

        let broker_id = broker_id.ok_or(AttemptError::NoPartition(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))?;
        let broker = cluster.broker(broker_id).ok_or(AttemptError::NoLeader(ErrorCode::LEADER_NOT_AVAILABLE))?;
        Ok((broker_id, broker))
    }

    async fn caught_up_leader(&self, index: i32) -> Result<PartitionOffsets, AttemptError> {
        let leader = self.leader(index).await?;
        leader.end_offset(FetchIsolation::HighWatermark).map_err(AttemptError::NoLeader)?;
        Ok(leader)
    }

    /// Returns the log of a partition's last leader, unless that broker has restarted and may have changed the files.
    fn last_leader_log(&self, index: i32) -> Option<LocalLogSource> {
        let last = self.last_leaders.lock().get(&index).cloned()?;
        let running = self.cluster.upgrade().and_then(|cluster| cluster.broker(last.broker_id));
        let has_restarted = running.is_some_and(|running| Arc::as_ptr(&running) != last.broker.as_ptr());
        (!has_restarted).then(|| self.source_for(index, last.log))
    }

    fn source_for(&self, index: i32, mut log: LocalPartition) -> LocalLogSource {
        if !self.check_crcs {
            log.reader = log.reader.without_crc_checks();
        }
        LocalLogSource::new(&*self.topic, BTreeMap::from([(index, log)]))
    }

    /// Pauses before the next attempt, or returns the error if retrying cannot help or the timeout has expired.
    async fn back_off(&self, error: AttemptError, started: Duration) -> Result<(), ScanError> {
        let rejected = |code| ClientError::kafka(code, format!("topic {}", self.topic));
        let error = match error {
            AttemptError::Fatal(error) => return Err(error),
            AttemptError::NoPartition(code) => return Err(rejected(code).into()),
            AttemptError::NoLeader(code) | AttemptError::StoreUnavailable(code) => rejected(code),
        };

        let waited = self.wait.clock.monotonic() - started;
        if waited >= self.wait.timeout {
            return Err(error.into());
        }
        self.wait.clock.sleep(RETRY_BACKOFF).await;
        // Warn only once, when the total wait first exceeds `EARLY`.
        if waited < EARLY && self.wait.clock.monotonic() - started >= EARLY {
            connection_errors::warn(&error);
        }
        Ok(())
    }

    /// Runs `from_leader` on a partition's leader, or `from_log` on the last leader's log if there is no leader. Blocks
    /// until one of them succeeds, the timeout expires or the scan is interrupted.
    fn read<T>(
        &self,
        index: i32,
        from_leader: impl AsyncFn(PartitionOffsets) -> Result<T, AttemptError>,
        from_log: impl Fn(&LocalLogSource) -> Result<T, ScanError>,
    ) -> Result<T, ScanError> {
        let started = self.wait.clock.monotonic();
        let attempts = async {
            loop {
                let error = match async { from_leader(self.leader(index).await?).await }.await {
                    Ok(result) => return Ok(result),
                    Err(error) => error,
                };

                match (&error, self.last_leader_log(index)) {
                    (AttemptError::NoPartition(_), Some(log)) => return from_log(&log),
                    (AttemptError::NoPartition(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION), None) => {
                        return Err(ScanError::Removed { partition: self.topic_partition(index) });
                    }
                    // If this log lacks the records, the next leader has them or reports why it does not.
                    (AttemptError::NoLeader(_), Some(log)) => {
                        if let Ok(result) = from_log(&log) {
                            return Ok(result);
                        }
                    }
                    _ => {}
                }
                self.back_off(error, started).await?;
            }
        };

        self.wait.runtime.block_on(async {
            tokio::select! {
                biased;
                result = attempts => result,
                () = strandline_scan::cancelled() => Err(ClientError::Closed("interrupted scan").into()),
            }
        })
    }

    fn topic_partition(&self, index: i32) -> TopicPartition {
        TopicPartition::new(&*self.topic, index)
    }

    fn partition_bounds(&self, index: i32, read_committed: bool) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        let from_leader = async |leader: PartitionOffsets| {
            let end =
                leader.end_offset(FetchIsolation::for_consumer(read_committed)).map_err(AttemptError::NoLeader)?;
            let start = leader.partition().log_start_offset().min(end);
            Ok(vec![PartitionOffsetRange { partition: index, start, end }])
        };
        self.read(index, from_leader, |log| log.bounds(read_committed))
    }

    fn offset_for_time(&self, index: i32, timestamp: Timestamp) -> Result<Option<Offset>, ScanError> {
        let from_leader = async |leader: PartitionOffsets| {
            let deadline = leader.default_deadline();
            match leader.offset_for_timestamp(timestamp, FetchIsolation::HighWatermark, deadline).await {
                Ok(found) => Ok(found.record.map(|record| record.offset)),
                Err(OffsetLookupError::Unavailable(code @ ErrorCode::OFFSET_NOT_AVAILABLE)) => {
                    Err(AttemptError::NoLeader(code))
                }
                Err(OffsetLookupError::Unavailable(code)) => Err(AttemptError::StoreUnavailable(code)),
                Err(OffsetLookupError::Read(source)) => {
                    Err(ScanError::Read { partition: self.topic_partition(index), source }.into())
                }
            }
        };
        self.read(index, from_leader, |log| Ok(log.offsets_for_time(&[index], timestamp)?.remove(&index)))
    }

    /// Returns the first batches of `range`, or `None` if it contains no more.
    fn next_chunk(
        &self,
        range: PartitionOffsetRange,
        read_committed: bool,
    ) -> Result<Option<RawRecordBatches>, ScanError> {
        let from_log = |log: &LocalLogSource| log.open(range, read_committed)?.next();
        let from_leader = async |leader: PartitionOffsets| {
            let partition = leader.partition();
            let log = LocalPartition { reader: partition.log_reader(), end: partition.high_watermark() };
            match from_log(&self.source_for(range.partition, log)) {
                // A check before the read would miss a segment that local retention removes in between.
                Err(_) if partition.is_remote(range.start) => {
                    self.remote_chunk(&leader, range.start, read_committed).await.map(Some)
                }
                result => Ok(result?),
            }
        };
        self.read(range.partition, from_leader, from_log)
    }

    /// Reads records that have moved to the object store since the source was opened.
    async fn remote_chunk(
        &self,
        leader: &PartitionOffsets,
        offset: Offset,
        read_committed: bool,
    ) -> Result<RawRecordBatches, AttemptError> {
        let (batches, aborted) = match leader.fetch_remote(offset, CHUNK_BYTES, read_committed).await {
            Ok((batches, _)) if batches.is_empty() => Err(AttemptError::StoreUnavailable(ErrorCode::REQUEST_TIMED_OUT)),
            Ok(fetched) => Ok(fetched),
            Err(code @ ErrorCode::CORRUPT_MESSAGE) => {
                Err(ScanError::from(ClientError::fetch_failed(code, leader.partition().id(), None)).into())
            }
            // After OFFSET_OUT_OF_RANGE, the log start offset follows, and the next attempt reports the deletion.
            Err(code) => Err(AttemptError::StoreUnavailable(code)),
        }?;

        let aborted = aborted.iter().map(|txn| (txn.producer_id, txn.first_offset)).collect();
        Ok(RawRecordBatches { batches, aborted })
    }
}

impl ScanSource for EmbeddedSource {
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
        let leader = self.wait.runtime.block_on(async {
            tokio::select! {
                biased;
                leader = self.leader(partition) => leader.ok(),
                () = strandline_scan::cancelled() => None,
            }
        })?;
        Some(LocalPartition { reader: leader.partition().log_reader(), end: leader.partition().high_watermark() })
    }

    fn checks_crcs(&self) -> bool {
        self.check_crcs
    }

    fn without_crc_checks(&self) -> Option<SharedScanSource> {
        Some(Arc::new(EmbeddedSource { check_crcs: false, ..self.clone() }))
    }

    fn bounds(&self, read_committed: bool) -> Result<Vec<PartitionOffsetRange>, ScanError> {
        let mut ranges = Vec::new();
        for index in 0..self.partition_count {
            ranges.extend(self.partition_bounds(index, read_committed)?);
        }
        Ok(ranges)
    }

    fn offsets_for_time(&self, partitions: &[i32], timestamp: Timestamp) -> Result<BTreeMap<i32, Offset>, ScanError> {
        let mut offsets = BTreeMap::new();
        for &index in partitions {
            offsets.extend(self.offset_for_time(index, timestamp)?.map(|offset| (index, offset)));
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
            let from_leader = async |leader: PartitionOffsets| {
                let search = SkipSearch::new(range.start..range.end, times.clone());
                let found = leader.skippable_offsets(search, leader.default_deadline()).await;
                Ok(SkippableOffsets::from([(range.partition, found)]))
            };
            skippable.extend(self.read(range.partition, from_leader, |log| log.skippable_offsets(&[*range], times))?);
        }
        Ok(skippable)
    }

    fn open(&self, range: PartitionOffsetRange, read_committed: bool) -> Result<Box<dyn PartitionCursor>, ScanError> {
        Ok(Box::new(EmbeddedCursor { source: self.clone(), range, read_committed }))
    }
}

struct EmbeddedCursor {
    source: EmbeddedSource,
    /// The offsets that remain to be read.
    range: PartitionOffsetRange,
    read_committed: bool,
}

impl PartitionCursor for EmbeddedCursor {
    fn next(&mut self) -> Result<Option<RawRecordBatches>, ScanError> {
        if self.range.start >= self.range.end {
            return Ok(None);
        }

        let chunk = self.source.next_chunk(self.range, self.read_committed)?;
        self.range.start = chunk.as_ref().and_then(|chunk| last_batch_end(&chunk.batches)).unwrap_or(self.range.end);
        Ok(chunk)
    }
}

impl LocalCluster {
    /// Returns the leader epoch of each partition of a topic, or `None` if no running broker knows the topic.
    pub fn leader_epochs(&self, topic: &str) -> Option<Vec<LeaderEpoch>> {
        best_informed_broker(self)?.controller().read(|image| {
            let partitions = &image.topic(topic)?.partitions;
            Some(partitions.iter().map(|partition| partition.leader_epoch).collect())
        })
    }

    /// Returns the URL and options of the object store for remote segments, or `None` if tiered storage is disabled.
    /// The options come from an in-process broker's current config, or else from the static properties.
    pub fn store_of_remote_segments(&self) -> Option<(String, String)> {
        let values = match self.running().first() {
            Some(broker) => broker.node().values(),
            None => self.members.first().settings.values().ok()?.into(),
        };
        if !values.get(key::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
            return None;
        }

        let url = values.get(key::OBJECT_STORE_URL)?;
        // An in-memory store is accessible only to its own broker.
        if url.starts_with("memory:") {
            return None;
        }
        Some((url, values.get(key::OBJECT_STORE_OPTIONS).unwrap_or_default()))
    }
}
