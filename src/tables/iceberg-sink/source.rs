//! Reads a topic's records for its table: from the local log for partitions that this broker leads, otherwise from
//! their leaders.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use strandline_broker::FetchIsolation;
use strandline_client::ClientError;
use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_connection::{ResponseBuffers, TrafficCounters};
use strandline_network::NetworkClient;
use strandline_network::config::{Backoff, NetworkConfig, Partitioner};
use strandline_network::offsets::{EARLIEST, EpochQuery, IsolationLevel, LATEST, epoch_ends, list_offsets};
use strandline_scan::source::{LocalPartition, PartitionCursor, PartitionOffsetRange, ScanSource, SharedScanSource};
use strandline_scan::{ColumnForm, KafkaFetchSource, LocalLogSource, ScanError, ValueSchemas};

use super::IcebergTables;
use super::table_dir::{Result, TableError};

/// Retry and reconnect backoff for requests to other brokers.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(1) };

/// A partition's record source and readable offset range.
#[derive(Debug, Clone)]
pub(super) struct ReadablePartition {
    pub(super) source: SharedScanSource,
    /// The range of committed records.
    pub(super) range: PartitionOffsetRange,
    /// The leader epoch at the end of `range`; -1 if unknown.
    pub(super) epoch: LeaderEpoch,
    /// If the log lost records that the table already contains, the first lost offset.
    pub(super) lost_from: Option<Offset>,
}

impl ReadablePartition {
    /// Wraps `source`, which may cover other partitions too, so that it exposes only `range`.
    pub(super) fn new(source: SharedScanSource, range: PartitionOffsetRange) -> ReadablePartition {
        ReadablePartition { source: Arc::new(OnePartition { source, range }), range, epoch: -1, lost_from: None }
    }
}

/// A table's position in a partition: the next offset to read, and the leader epoch at that offset (-1 if unknown).
pub(super) type ReadPosition = (Offset, LeaderEpoch);

/// Restricts a source to one partition with known offsets, so that leaderless partitions elsewhere in the topic do not
/// matter.
#[derive(Debug)]
struct OnePartition {
    source: SharedScanSource,
    range: PartitionOffsetRange,
}

impl ScanSource for OnePartition {
    fn topic(&self) -> &str {
        self.source.topic()
    }

    fn topic_id(&self) -> Uuid {
        self.source.topic_id()
    }

    fn bounds(&self, _: bool) -> std::result::Result<Vec<PartitionOffsetRange>, ScanError> {
        Ok(vec![self.range])
    }

    fn offsets_for_time(
        &self,
        partitions: &[i32],
        timestamp: Timestamp,
    ) -> std::result::Result<BTreeMap<i32, Offset>, ScanError> {
        self.source.offsets_for_time(partitions, timestamp)
    }

    fn skippable_offsets(
        &self,
        ranges: &[PartitionOffsetRange],
        times: &std::ops::Range<Timestamp>,
    ) -> std::result::Result<strandline_scan::SkippableOffsets, ScanError> {
        self.source.skippable_offsets(ranges, times)
    }

    fn open(
        &self,
        range: PartitionOffsetRange,
        read_committed: bool,
    ) -> std::result::Result<Box<dyn PartitionCursor>, ScanError> {
        self.source.open(range, read_committed)
    }
}

impl IcebergTables {
    /// Returns the readable partitions of a topic, skipping those without a leader. `leaders` is indexed by partition,
    /// and `positions` holds how far the table has read. Reads from other brokers fail once `stop` is signalled.
    pub(super) async fn partitions_of(
        &self,
        topic: &str,
        id: Uuid,
        leaders: &[NodeId],
        positions: &BTreeMap<i32, ReadPosition>,
        stop: &Shutdown,
    ) -> Result<Vec<ReadablePartition>> {
        let mut readable = Vec::with_capacity(leaders.len());
        let mut remote_partitions = Vec::new();
        for (index, leader) in (0..).zip(leaders).filter(|(_, leader)| **leader >= 0) {
            if *leader != self.node.id {
                remote_partitions.push(TopicPartition::new(topic, index));
                continue;
            }

            let offsets = self.broker.leader_offsets(topic, index).await;
            let offsets = offsets.map_err(|code| TableError::Partition(index, code.message()))?;
            let Ok(high_watermark) = offsets.end_offset(FetchIsolation::HighWatermark) else {
                // This broker was just elected. The ListOffsets request below waits until it knows its high watermark.
                remote_partitions.push(TopicPartition::new(topic, index));
                continue;
            };

            let partition = offsets.partition();
            // If the epoch that the table last read now ends before the table's position, the log was truncated. A
            // negative epoch means unknown.
            let (read_offset, epoch) = positions.get(&index).copied().unwrap_or((0, -1));
            let (found_epoch, end_of_epoch) = partition.end_offset_for(epoch);
            let lost_from = (epoch >= 0 && found_epoch >= 0 && end_of_epoch < read_offset).then_some(end_of_epoch);
            let start = lost_from.unwrap_or(read_offset).max(partition.log_start_offset());
            if partition.is_remote(start) {
                // The records are in tiered storage, so read them with a Fetch request even though this broker is the
                // leader.
                remote_partitions.push(TopicPartition::new(topic, index));
                continue;
            }
            let local = LocalPartition { reader: partition.log_reader(), end: high_watermark };
            let source = LocalLogSource::new(topic, [(index, local)].into()).with_id(partition.topic_id());
            let range = source.bounds(true)?.into_iter().next();
            let range = range.ok_or(TableError::Partition(index, "it has no log"))?;
            let epoch = partition.epoch_of(range.end);
            readable.push(ReadablePartition { epoch, lost_from, ..ReadablePartition::new(Arc::new(source), range) });
        }
        if remote_partitions.is_empty() {
            return Ok(readable);
        }
        let network = self.network();
        let timeout = self.node.request_timeout();
        let remote: SharedScanSource =
            Arc::new(KafkaFetchSource::new(network.clone(), topic, timeout).with_id(id).until(stop));
        let ends = async {
            let at = |timestamp| {
                remote_partitions.iter().map(move |name| (name.clone(), timestamp)).collect::<HashMap<_, _>>()
            };
            let starts = list_offsets(&network, &at(EARLIEST), IsolationLevel::ReadUncommitted, timeout).await?;
            Ok::<_, ClientError>((
                starts,
                list_offsets(&network, &at(LATEST), IsolationLevel::ReadCommitted, timeout).await?,
            ))
        };
        let (starts, ends) = ends.await.map_err(ScanError::from)?;
        for name in &remote_partitions {
            if let (Some(start), Some(end)) = (starts.get(name), ends.get(name)) {
                let partition = name.partition;
                let epoch = end.leader_epoch;
                let end = end.offset;
                let range = PartitionOffsetRange { partition, start: start.offset.min(end), end };
                let mut lost_from = None;
                // Records can only be lost in a leader change, so check only if the epoch differs.
                if let Some((read_offset, read_epoch)) =
                    positions.get(&partition).filter(|(_, known)| *known >= 0 && *known != epoch)
                {
                    let queries = [EpochQuery { partition: name.clone(), leader_epoch: epoch, epoch: *read_epoch }];
                    let found = epoch_ends(&network, &queries, timeout).await.map_err(ScanError::from)?;
                    let epoch_end = found.get(name).filter(|end| end.leader_epoch >= 0);
                    lost_from = epoch_end.map(|end| end.end_offset).filter(|end| end < read_offset);
                }
                readable.push(ReadablePartition { epoch, lost_from, ..ReadablePartition::new(remote.clone(), range) });
            }
        }
        readable.sort_by_key(|partition| partition.range.partition);
        Ok(readable)
    }

    /// Loads the schemas from the schema registry's topic.
    pub(super) async fn schemas(&self, stop: &Shutdown) -> Result<Arc<ValueSchemas>> {
        let topic = self.broker.read(|image| {
            let topic = image.topic(SCHEMAS_TOPIC)?;
            Some((topic.id, topic.partitions.iter().map(|partition| partition.leader).collect::<Vec<_>>()))
        });
        let source: SharedScanSource = match topic {
            None => Arc::new(LocalLogSource::new(SCHEMAS_TOPIC, [].into())),
            Some((id, leaders)) => {
                match self.partitions_of(SCHEMAS_TOPIC, id, &leaders, &BTreeMap::new(), stop).await?.into_iter().next()
                {
                    Some(partition) => partition.source,
                    None => return Err(TableError::Partition(0, "the topic _schemas has no partition")),
                }
            }
        };
        let reading = self.node.shutdown.blocking(move || strandline_scan::stored_schemas(source, ColumnForm::Value));
        Ok(reading.await.ok_or(TableError::Stopping)??)
    }

    /// Returns the lazily created client that connects to other brokers over the inter-broker listener.
    fn network(&self) -> Arc<NetworkClient> {
        let new = || {
            let connector = self.broker.connector().clone();
            let timeout = self.node.request_timeout();
            let config = NetworkConfig {
                long_poll_wait: Duration::ZERO,
                bootstrap: self.broker.address().into_iter().collect(),
                client_id: format!("tables-{}", self.node.id),
                request_timeout: timeout,
                retry: BACKOFF,
                reconnect: BACKOFF,
                metadata_max_age: Duration::from_secs(300),
                max_idle: None,
                offset_retention: None,
                response_buffers: ResponseBuffers::default(),
                traffic: TrafficCounters::default(),
                connect_timeout: Duration::from_secs(10),
                partitioner: Partitioner::Murmur2Random,
                security: connector.security.clone(),
            };
            NetworkClient::new(connector, config)
        };
        self.network.get_or_init(new).clone()
    }
}
