//! The progress of each replica of a topic.
//!
//! Every broker returns the log end offsets of its replicas, through an API that Kafka reserves for debugging:
//! ListOffsets from replica -2, which followers answer too. A broker that does not answer soon is left out, so that a
//! broker that hangs does not delay the result.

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

/// The replica id whose requests any replica answers.
const DEBUGGING_REPLICA_ID: NodeId = -2;
/// How long a broker may take to answer.
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// The offsets of a partition, as far as its brokers have returned them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaOffsets {
    /// The offset of the first available record.
    pub earliest: Option<Offset>,
    /// The high watermark: the offset after the last record that consumers see.
    pub latest: Option<Offset>,
    /// The log end offset of each replica that has answered.
    pub log_ends: BTreeMap<NodeId, Offset>,
}

impl Admin {
    /// Returns the offsets of each partition of a topic, and of its replicas, in the order of the partitions.
    pub async fn reach(&self, topic: &CachedTopicMetadata) -> Vec<ReplicaOffsets> {
        let (earliest, latest, log_ends) =
            tokio::join!(self.ends(topic, EARLIEST), self.ends(topic, LATEST), self.log_ends(topic));
        let mut all: Vec<ReplicaOffsets> = Vec::new();
        for index in 0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX) {
            let (earliest, latest) = (earliest.get(&index).copied(), latest.get(&index).copied());
            all.push(ReplicaOffsets { earliest, latest, log_ends: BTreeMap::new() });
        }
        for ((index, node), end) in log_ends {
            if let Some(offsets) = usize::try_from(index).ok().and_then(|index| all.get_mut(index)) {
                offsets.log_ends.insert(node, end);
            }
        }
        all
    }

    /// Returns the start or end offset of each partition with a leader that answers soon.
    async fn ends(&self, topic: &CachedTopicMetadata, which: Timestamp) -> HashMap<i32, Offset> {
        let led = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.leader.is_some());
        let asking = led.map(|(index, _)| async move {
            let name = TopicPartition::new(&*topic.name, index);
            let wanted = HashMap::from([(name, which)]);
            let found = tokio::select! {
                found = self.list_offsets(&wanted) => found.unwrap_or_default(),
                () = self.network.connector().clock.sleep(BROKER_TIMEOUT) => HashMap::new(),
            };
            found.into_values().next().map(|listed| (index, listed.offset))
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    async fn log_ends(&self, topic: &CachedTopicMetadata) -> Vec<((i32, NodeId), Offset)> {
        let mut held: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
        for (index, partition) in (0..).zip(&topic.partitions) {
            for node in partition.replicas.iter().filter(|node| !partition.offline.contains(node)) {
                held.entry(*node).or_default().push(index);
            }
        }
        let clock = &self.network.connector().clock;
        let asking = held.into_iter().map(|(node, partitions)| async move {
            let answer = tokio::select! {
                answer = self.log_ends_at(node, &topic.name, partitions) => answer.unwrap_or_default(),
                () = clock.sleep(BROKER_TIMEOUT) => Vec::new(),
            };
            answer.into_iter().map(move |(partition, end)| ((partition, node), end))
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    async fn log_ends_at(&self, node: NodeId, topic: &str, partitions: Vec<i32>) -> Result<Vec<(i32, Offset)>> {
        let partitions = partitions.into_iter().map(|partition_index| ListOffsetsPartition {
            partition_index,
            current_leader_epoch: -1,
            timestamp: LATEST,
        });
        let topics = vec![ListOffsetsTopic { name: topic.into(), partitions: partitions.collect() }];
        let request = ListOffsetsRequest { replica_id: DEBUGGING_REPLICA_ID, topics, ..Default::default() };
        let response = self.ask_broker(node, &request).await?;
        let answers = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let good = answers.filter(|answer| answer.error_code == ErrorCode::NONE);
        Ok(good.map(|answer| (answer.partition_index, answer.offset)).collect())
    }
}
