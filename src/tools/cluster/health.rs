//! Cluster health checks. A cluster is healthy if every running broker is active, and every partition has a leader and
//! all of its running replicas in sync. Each broker evaluates these conditions against its own metadata.
//!
//! Partitions apply a metadata change slightly after the image does, so a broker responds only once it has applied the
//! metadata that it read. The metadata reflects a dead broker or a cut link only after a timeout, and never without a
//! quorum, so [`Conditions`] supplies that information directly.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use strandline_broker::Broker;
use strandline_common::ids::NodeId;
use strandline_metadata::MetadataImage;

use super::links::LinkFaults;

/// Broker liveness and link faults, which the cluster harness knows before the metadata reflects them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Conditions {
    pub(super) running: Vec<NodeId>,
    pub(super) links: LinkFaults,
}

impl Conditions {
    /// Returns whether both brokers are running and the link between them is open in both directions.
    fn are_connected(&self, one: NodeId, other: NodeId) -> bool {
        let is_cut = self.links.is_cut(one, other) || self.links.is_cut(other, one);
        !is_cut && self.running.contains(&one) && self.running.contains(&other)
    }

    /// Returns whether other brokers are running but broker `id` cannot reach any of them.
    fn is_isolated(&self, id: NodeId) -> bool {
        self.running.len() > 1 && !self.running.iter().any(|other| *other != id && self.are_connected(id, *other))
    }
}

/// Returns the reason that `broker` considers the cluster unhealthy, or `None` if it is healthy.
pub(super) async fn check(broker: &Broker, conditions: &Conditions) -> Option<String> {
    let problem = broker.controller().read(|image| problem(image, conditions));
    if problem.is_none() {
        broker.wait_until_published().await;
    }
    problem.map(|what| format!("according to broker {}, {what}", broker.node().id))
}

/// Waits until the cluster is healthy. Never completes if the broker stops first.
pub(super) async fn until_healthy(broker: &Arc<Broker>, conditions: &Conditions) {
    wait_for_metadata(broker, |image| problem(image, conditions).is_none().then_some(())).await;
}

/// Waits until `find` returns `Some` for the broker's metadata. Never completes if the broker stops first.
pub(super) async fn wait_for_metadata<T>(broker: &Arc<Broker>, find: impl Fn(&MetadataImage) -> Option<T>) -> T {
    let mut updates = broker.controller().subscribe();
    loop {
        if let Some(found) = broker.controller().read(&find) {
            broker.wait_until_published().await;
            return found;
        }
        if updates.recv().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the leader of a partition, unless it is in `not_in`.
pub(super) fn leader(image: &MetadataImage, topic: &str, partition: i32, not_in: &BTreeSet<NodeId>) -> Option<NodeId> {
    let leader = image.partition(topic, partition)?.leader;
    (leader >= 0 && !not_in.contains(&leader)).then_some(leader)
}

/// Returns whether a topic exists, and all its replicas are in sync.
pub(super) fn in_sync(image: &MetadataImage, topic: &str, conditions: &Conditions) -> Option<()> {
    let mut partitions = image.topic(topic)?.partitions.iter();
    let is_in_sync = partitions.all(|partition| {
        partition
            .replicas
            .iter()
            .all(|id| partition.isr.contains(id) && conditions.are_connected(*id, partition.leader))
    });
    is_in_sync.then_some(())
}

/// Returns whether these topics exist.
pub(super) fn topics_exist(image: &MetadataImage, topics: &[String]) -> Option<()> {
    topics.iter().all(|topic| image.topic(topic).is_some()).then_some(())
}

/// Returns whether a broker is fenced.
pub(super) fn is_fenced(image: &MetadataImage, id: NodeId) -> Option<()> {
    image.broker(id).is_none_or(|broker| broker.fenced).then_some(())
}

/// Returns whether a broker is eligible to lead.
pub(super) fn is_active(image: &MetadataImage, id: NodeId) -> Option<()> {
    image.broker(id)?.is_active().then_some(())
}

/// Returns the first reason why the cluster is unhealthy, if any. Brokers that are not running need not be in sync.
fn problem(image: &MetadataImage, conditions: &Conditions) -> Option<String> {
    let running = &conditions.running;
    for id in running {
        if !image.broker(*id).is_some_and(|broker| broker.is_active()) {
            return Some(format!("broker {id} is fenced"));
        }
        if conditions.is_isolated(*id) {
            return Some(format!("broker {id} is cut off from the others"));
        }
    }

    image.topics().find_map(|topic| {
        (0..).zip(&topic.partitions).find_map(|(index, partition): (i32, _)| {
            let name = format!("{}-{index}", topic.name);
            if partition.leader < 0 {
                return Some(format!("{name} has no leader"));
            }
            if !running.contains(&partition.leader) {
                return Some(format!("{name} is led by {}, which is not running", partition.leader));
            }

            // A follower that is disconnected from its leader stays in the ISR for a while, so check the link too.
            let follows = |id: &NodeId| partition.isr.contains(id) && conditions.are_connected(*id, partition.leader);
            let missing = partition.replicas.iter().find(|id| running.contains(id) && !follows(id));
            missing.map(|id| format!("broker {id} is not in sync with {name}"))
        })
    })
}
