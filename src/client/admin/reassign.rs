//! Starts, cancels and lists partition reassignments (KIP-455).

use std::collections::BTreeMap;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_connection::Result;
use strandline_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use strandline_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsTopics,
};
use strandline_protocol::{ApiKey, ErrorCode};

use super::{Admin, PerItemResults, item_result, missing_item_error};

/// A partition that is being moved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassignment {
    /// The partition.
    pub partition: TopicPartition,
    /// All current replicas, including those being added or removed.
    pub replicas: Vec<NodeId>,
    /// The replicas that are being added.
    pub adding: Vec<NodeId>,
    /// The replicas that are being removed.
    pub removing: Vec<NodeId>,
}

impl Reassignment {
    /// Returns the replicas after the move.
    pub fn target(&self) -> Vec<NodeId> {
        self.replicas.iter().copied().filter(|node| !self.removing.contains(node)).collect()
    }
}

impl Admin {
    /// Starts moving each partition to its target brokers, listed with the preferred leader first. A `None` target
    /// cancels the partition's move in progress. Returns without waiting for the moves to complete.
    ///
    /// # Errors
    /// Fails if the request fails. Per-partition errors are returned in the result.
    pub async fn alter_reassignments(
        &self,
        targets: &[(TopicPartition, Option<Vec<NodeId>>)],
    ) -> Result<PerItemResults<TopicPartition, ()>> {
        let may_change_factor = true;
        self.alter_reassignments_with(targets, may_change_factor).await
    }

    /// Like [`Admin::alter_reassignments`]. Unless `may_change_factor` is set, Kafka 4.1 and later reject a change of
    /// replication factor.
    pub(super) async fn alter_reassignments_with(
        &self,
        targets: &[(TopicPartition, Option<Vec<NodeId>>)],
        may_change_factor: bool,
    ) -> Result<PerItemResults<TopicPartition, ()>> {
        // Version 0 of the request has no way to forbid the change.
        let allow_replication_factor_change =
            may_change_factor || self.version_of(ApiKey::AlterPartitionReassignments).await? == 0;

        let mut topics: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
        for (partition, replicas) in targets {
            let requested = ReassignablePartition { partition_index: partition.partition, replicas: replicas.clone() };
            topics.entry(&partition.topic).or_default().push(requested);
        }
        let topics = topics.into_iter().map(|(name, partitions)| ReassignableTopic { name: name.into(), partitions });
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            allow_replication_factor_change,
            topics: topics.collect(),
        };

        let code = |code: ErrorCode| (!code.is_none()).then_some(code);
        let response = self.call_until(&request, |response| code(response.error_code)).await?;
        let context = || "reassign partitions".to_owned();
        item_result(
            ApiKey::AlterPartitionReassignments,
            response.error_code,
            response.error_message.as_ref(),
            context,
            (),
        )?;

        let results = targets.iter().map(|(partition, _)| {
            let context = || format!("reassign {partition}");
            let topic = response.responses.iter().find(|topic| *topic.name == *partition.topic);
            let entry = topic
                .and_then(|topic| topic.partitions.iter().find(|entry| entry.partition_index == partition.partition));
            let result = match entry {
                Some(entry) => {
                    let message = entry.error_message.as_ref();
                    item_result(ApiKey::AlterPartitionReassignments, entry.error_code, message, context, ())
                }
                None => Err(missing_item_error(context())),
            };
            (partition.clone(), result)
        });
        Ok(results.collect())
    }

    /// Returns the reassignments in progress, sorted by partition, for the partitions in `among` (all partitions if
    /// `None`).
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn list_reassignments(&self, among: Option<&[TopicPartition]>) -> Result<Vec<Reassignment>> {
        let topics = among.map(|among| {
            let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
            for partition in among {
                topics.entry(&partition.topic).or_default().push(partition.partition);
            }
            let named = topics.into_iter().map(|(name, indexes)| ListPartitionReassignmentsTopics {
                name: name.into(),
                partition_indexes: indexes,
            });
            named.collect()
        });

        let request = ListPartitionReassignmentsRequest { timeout_ms: self.timeout_ms(), topics };
        let code = |code: ErrorCode| (!code.is_none()).then_some(code);
        let response = self.call_until(&request, |response| code(response.error_code)).await?;
        let context = || "list reassignments".to_owned();
        item_result(
            ApiKey::ListPartitionReassignments,
            response.error_code,
            response.error_message.as_ref(),
            context,
            (),
        )?;

        let mut moving = Vec::new();
        for topic in response.topics {
            for partition in topic.partitions {
                moving.push(Reassignment {
                    partition: TopicPartition::new(topic.name.to_string(), partition.partition_index),
                    replicas: partition.replicas,
                    adding: partition.adding_replicas,
                    removing: partition.removing_replicas,
                });
            }
        }
        moving.sort_by(|a, b| a.partition.cmp(&b.partition));
        Ok(moving)
    }
}
