//! The replication progress of each replica of a topic.
//!
//! Each broker is queried for its replicas' log end offsets using ListOffsets with replica id -2, which Kafka reserves
//! for debugging and which followers also serve. A broker that does not respond quickly is omitted, so a hung broker
//! cannot stall the result.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition};
use strandline_connection::Result;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{EARLIEST, LATEST};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::Admin;

/// Kafka's debugging replica id, for which followers serve ListOffsets too.
const DEBUGGING_REPLICA_ID: NodeId = -2;
/// Timeout for each broker's response.
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// A partition's offsets. Offsets from brokers that did not respond are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaOffsets {
    /// The offset of the first available record.
    pub earliest: Option<Offset>,
    /// The high watermark: the offset after the last record that consumers see.
    pub latest: Option<Offset>,
    /// The log end offset of each replica that responded.
    pub log_ends: BTreeMap<NodeId, Offset>,
}

/// The log end offset of one replica.
struct ReplicaLogEnd {
    partition: i32,
    node: NodeId,
    offset: Offset,
}

impl Admin {
    /// Returns the offsets of each partition of a topic and of its replicas, indexed by partition.
    pub async fn replica_offsets(&self, topic: &CachedTopicMetadata) -> Vec<ReplicaOffsets> {
        let (earliest, latest, log_ends) = tokio::join!(
            self.boundary_offsets(topic, EARLIEST),
            self.boundary_offsets(topic, LATEST),
            self.log_ends(topic)
        );

        let mut partitions: Vec<ReplicaOffsets> = Vec::new();
        for index in 0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX) {
            let earliest = earliest.get(&index).copied();
            let latest = latest.get(&index).copied();
            partitions.push(ReplicaOffsets { earliest, latest, log_ends: BTreeMap::new() });
        }

        for ReplicaLogEnd { partition, node, offset } in log_ends {
            if let Some(offsets) = usize::try_from(partition).ok().and_then(|index| partitions.get_mut(index)) {
                offsets.log_ends.insert(node, offset);
            }
        }
        partitions
    }

    /// Returns the start or end offset of each partition whose leader responds in time.
    async fn boundary_offsets(&self, topic: &CachedTopicMetadata, timestamp: Timestamp) -> HashMap<i32, Offset> {
        let led = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.leader.is_some());
        let lookups = led.map(|(index, _)| async move {
            let name = TopicPartition::new(&*topic.name, index);
            let wanted = HashMap::from([(name, timestamp)]);
            let found = tokio::select! {
                found = self.list_offsets(&wanted) => found.unwrap_or_default(),
                () = self.network.connector().clock.sleep(BROKER_TIMEOUT) => HashMap::new(),
            };
            found.into_values().next().map(|listed| (index, listed.offset))
        });
        join_all(lookups).await.into_iter().flatten().collect()
    }

    /// Returns each online replica's log end offset. Omits brokers that fail or time out.
    async fn log_ends(&self, topic: &CachedTopicMetadata) -> Vec<ReplicaLogEnd> {
        let mut by_broker: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
        for (index, partition) in (0..).zip(&topic.partitions) {
            for node in partition.replicas.iter().filter(|node| !partition.offline.contains(node)) {
                by_broker.entry(*node).or_default().push(index);
            }
        }

        let clock = &self.network.connector().clock;
        let requests = by_broker.into_iter().map(|(node, partitions)| async move {
            tokio::select! {
                ends = self.log_ends_at(node, &topic.name, partitions) => ends.unwrap_or_default(),
                () = clock.sleep(BROKER_TIMEOUT) => Vec::new(),
            }
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn log_ends_at(&self, node: NodeId, topic: &str, partitions: Vec<i32>) -> Result<Vec<ReplicaLogEnd>> {
        let partitions = partitions.into_iter().map(|partition_index| ListOffsetsPartition {
            partition_index,
            current_leader_epoch: -1,
            timestamp: LATEST,
            ..Default::default()
        });
        let topics = vec![ListOffsetsTopic { name: topic.into(), partitions: partitions.collect() }];
        let request = ListOffsetsRequest { replica_id: DEBUGGING_REPLICA_ID, topics, ..Default::default() };
        let response = self.call_broker(node, &request).await?;
        let results = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let successful = results.filter(|result| result.error_code == ErrorCode::NONE);
        Ok(successful
            .map(|result| ReplicaLogEnd { partition: result.partition_index, node, offset: result.offset })
            .collect())
    }
}
