//! Tracks whether a node has caught up since it started, so that a rolling restart can stop the next node.
//!
//! A node has caught up once it has joined the quorum and the ISRs of its partitions. Later failures do not undo that.
//!
//! An offline partition that waits for a stopped broker does not count, because in a cold start, that broker may be
//! waiting for this one. The partition counts again when it can be replicated.

use std::fmt;

use strandline_common::ids::{NodeId, TopicIdPartition, TopicPartition};
use strandline_metadata::MetadataImage;
use strandline_metadata::image::{BrokerImage, PartitionImage};
use strandline_metadata::plan::NO_LEADER;

/// What a node still has to catch up with.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Backlog {
    Metadata,
    Partitions { first: TopicPartition, count: usize },
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Backlog::Metadata => write!(f, "it is not in sync with the metadata quorum yet"),
            Backlog::Partitions { first, count: 1 } => write!(f, "it is not in the ISR of {first} yet"),
            Backlog::Partitions { first, count } => {
                write!(f, "it is not in the ISRs of {count} partitions yet, including {first}")
            }
        }
    }
}

/// A node's catch-up progress, as a state machine without I/O.
#[derive(Debug, Default)]
pub(super) enum CatchUpState {
    #[default]
    Starting,
    /// The node has caught up, except for these offline partitions.
    CaughtUp(Vec<TopicIdPartition>),
}

impl CatchUpState {
    /// Returns what `node` is still waiting for. `has_joined` means that it is an active member with current metadata.
    pub(super) fn advance(&mut self, node: NodeId, has_joined: bool, image: &MetadataImage) -> Option<Backlog> {
        // After catching up once, only the partitions that were waiting for a stopped broker are checked again.
        let candidates = match self {
            CatchUpState::Starting if !has_joined => return Some(Backlog::Metadata),
            CatchUpState::Starting => all_partitions(image),
            CatchUpState::CaughtUp(offline) => offline.clone(),
        };

        let mut lagging = Vec::new();
        let mut offline = Vec::new();
        for TopicIdPartition { topic_id, partition: index } in candidates {
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            match image.partition(&topic.name, index).filter(|partition| must_rejoin(node, partition)) {
                Some(partition) if awaits_stopped_broker(partition, image) => {
                    offline.push(TopicIdPartition { topic_id, partition: index })
                }
                Some(_) => lagging.push((topic.name.as_str(), index)),
                None => {}
            }
        }

        if let Some(&(topic, index)) = lagging.iter().min() {
            return Some(Backlog::Partitions { first: TopicPartition::new(topic, index), count: lagging.len() });
        }
        *self = CatchUpState::CaughtUp(offline);
        None
    }
}

fn all_partitions(image: &MetadataImage) -> Vec<TopicIdPartition> {
    let mut partitions = Vec::with_capacity(image.partitions());
    for topic in image.topics() {
        partitions.extend(
            (0..).take(topic.partitions.len()).map(|index| TopicIdPartition { topic_id: topic.id, partition: index }),
        );
    }
    partitions
}

/// Returns whether `node` must rejoin the partition's ISR. A replica being added by a reassignment is exempt, because
/// the partition does not depend on it yet.
fn must_rejoin(node: NodeId, partition: &PartitionImage) -> bool {
    partition.replicas.contains(&node) && !partition.adding.contains(&node) && !partition.isr.contains(&node)
}

fn awaits_stopped_broker(partition: &PartitionImage, image: &MetadataImage) -> bool {
    let is_active = |id: &NodeId| image.broker(*id).is_some_and(BrokerImage::is_active);
    partition.leader == NO_LEADER && !partition.replicas.iter().all(is_active)
}
