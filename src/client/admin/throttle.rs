//! Throttles replica moves to a number of bytes per second (KIP-73), with the same configs as Kafka's reassignment
//! tool.
//!
//! | config | resource | value |
//! |---|---|---|
//! | `leader.replication.throttled.replicas` | each topic with moves | the current replicas of its partitions |
//! | `follower.replication.throttled.replicas` | each topic with moves | the replicas that are being added |
//! | `leader.replication.throttled.rate`, `follower.replication.throttled.rate` | each broker involved | bytes per second |
//!
//! Moves in progress are throttled along with the new ones. Brokers that are down are skipped: only a broker itself can
//! change its configs, and a stopped broker transfers no data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_connection::Result;
use strandline_network::MetadataRequestScope;

use super::configs::{ConfigChange, ConfigResource};
use super::reassign::Reassignment;
use super::{Admin, PerItemResults};

const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const LEADER_REPLICAS: &str = "leader.replication.throttled.replicas";
const FOLLOWER_REPLICAS: &str = "follower.replication.throttled.replicas";

/// The source and destination brokers of one partition's move.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ReassignmentBrokerSets {
    sources: BTreeSet<NodeId>,
    destinations: BTreeSet<NodeId>,
}

impl Admin {
    /// Throttles the moves in `targets`, and those already in progress, to `rate` bytes per second per broker. Call
    /// this before starting the moves; [`Admin::lift_throttles`] removes the throttle.
    ///
    /// # Errors
    /// Fails if a request fails. Per-topic and per-broker errors are returned in the result.
    pub async fn throttle_moves(
        &self,
        targets: &[(TopicPartition, Vec<NodeId>)],
        rate: u64,
    ) -> Result<PerItemResults<ConfigResource, ()>> {
        let moving = self.list_reassignments(None).await?;
        let names: BTreeSet<&str> = targets.iter().map(|(partition, _)| partition.topic.as_str()).collect();
        let names: Vec<Arc<str>> = names.into_iter().map(Into::into).collect();
        let view = self.network().refresh(MetadataRequestScope::Topics(&names)).await?;

        let current_replicas = |id: &TopicPartition| {
            view.partition(&id.topic, id.partition).map(|partition| partition.replicas.clone()).unwrap_or_default()
        };
        let movements = movements(&moving, targets, current_replicas);
        let mut changes = topic_changes(&movements);

        let brokers: BTreeSet<NodeId> =
            movements.values().flat_map(|movement| movement.sources.union(&movement.destinations)).copied().collect();
        let rates = [LEADER_RATE, FOLLOWER_RATE].map(|key| ConfigChange::Set(key.to_owned(), rate.to_string()));
        let running = brokers.into_iter().filter(|id| view.brokers.contains_key(id));
        changes.extend(running.map(|id| (ConfigResource::Broker(Some(id)), rates.to_vec())));
        self.alter_configs(&changes).await
    }

    /// Removes the throttles from `topics` and from all brokers. Every broker is cleared because there is no record of
    /// which brokers a completed move used.
    ///
    /// # Errors
    /// Fails if a request fails. Per-topic and per-broker errors are returned in the result.
    pub async fn lift_throttles(&self, topics: &[String]) -> Result<PerItemResults<ConfigResource, ()>> {
        let view = self.network().refresh(MetadataRequestScope::Topics(&[])).await?;
        let delete = |keys: [&str; 2]| keys.map(|key| ConfigChange::Delete(key.to_owned())).to_vec();
        let brokers: BTreeSet<NodeId> = view.brokers.keys().copied().collect();
        let brokers =
            brokers.into_iter().map(|id| (ConfigResource::Broker(Some(id)), delete([LEADER_RATE, FOLLOWER_RATE])));
        let topics = topics
            .iter()
            .map(|name| (ConfigResource::Topic(name.clone()), delete([LEADER_REPLICAS, FOLLOWER_REPLICAS])));
        let changes: Vec<_> = brokers.chain(topics).collect();
        self.alter_configs(&changes).await
    }

    /// Returns whether replicas of a topic are throttled.
    ///
    /// # Errors
    /// Fails if the request fails or the broker returns an error for the topic.
    pub async fn is_throttled(&self, topic: &str) -> Result<bool> {
        let described = self.describe_configs(&[ConfigResource::Topic(topic.to_owned())]).await?;
        for (_, configs) in described {
            let set = |key: &str| [LEADER_REPLICAS, FOLLOWER_REPLICAS].contains(&key);
            if configs?.iter().any(|config| set(&config.name) && !config.is_default()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the sources and destinations of all moves, both in progress and new. `holders` returns the current replicas
/// of a partition.
fn movements(
    moving: &[Reassignment],
    targets: &[(TopicPartition, Vec<NodeId>)],
    current_replicas: impl Fn(&TopicPartition) -> Vec<NodeId>,
) -> BTreeMap<TopicPartition, ReassignmentBrokerSets> {
    let mut movements: BTreeMap<TopicPartition, ReassignmentBrokerSets> = BTreeMap::new();
    for reassignment in moving {
        let destinations: BTreeSet<NodeId> = reassignment.adding.iter().copied().collect();
        let sources = reassignment.replicas.iter().copied().filter(|node| !destinations.contains(node)).collect();
        movements.insert(reassignment.partition.clone(), ReassignmentBrokerSets { sources, destinations });
    }

    for (partition, target) in targets {
        let movement = movements.entry(partition.clone()).or_insert_with(|| ReassignmentBrokerSets {
            sources: current_replicas(partition).into_iter().collect(),
            ..ReassignmentBrokerSets::default()
        });
        movement.destinations = target.iter().copied().filter(|node| !movement.sources.contains(node)).collect();
    }
    movements
}

/// Returns the config changes that list each topic's throttled replicas.
fn topic_changes(
    movements: &BTreeMap<TopicPartition, ReassignmentBrokerSets>,
) -> Vec<(ConfigResource, Vec<ConfigChange>)> {
    let mut lists: BTreeMap<&str, [Vec<String>; 2]> = BTreeMap::new();
    for (partition, movement) in movements {
        let [leaders, followers] = lists.entry(&partition.topic).or_default();
        let pair = |node: &NodeId| format!("{}:{node}", partition.partition);
        leaders.extend(movement.sources.iter().map(pair));
        followers.extend(movement.destinations.iter().map(pair));
    }

    let changes = lists.into_iter().map(|(topic, [leaders, followers])| {
        let set = |key: &str, replicas: Vec<String>| ConfigChange::Set(key.to_owned(), replicas.join(","));
        let changes = vec![set(LEADER_REPLICAS, leaders), set(FOLLOWER_REPLICAS, followers)];
        (ConfigResource::Topic(topic.to_owned()), changes)
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(partition: i32) -> TopicPartition {
        TopicPartition::new("t", partition)
    }

    fn lists(movements: &BTreeMap<TopicPartition, ReassignmentBrokerSets>) -> Vec<(String, String)> {
        let changes = topic_changes(movements).into_iter().flat_map(|(_, changes)| changes);
        let set = changes.map(|change| match change {
            ConfigChange::Set(key, value) => (key, value),
            other => panic!("{other:?}"),
        });
        set.collect()
    }

    #[test]
    fn current_replicas_are_throttled_as_leaders_and_new_ones_as_followers() {
        let targets = [(id(0), vec![2, 3]), (id(10), vec![1, 2])];
        let movements = movements(&[], &targets, |_| vec![1, 2]);
        assert_eq!(
            lists(&movements),
            [
                ("leader.replication.throttled.replicas".to_owned(), "0:1,0:2,10:1,10:2".to_owned()),
                // Partition 10 gets no new replica.
                ("follower.replication.throttled.replicas".to_owned(), "0:3".to_owned()),
            ]
        );
    }

    #[test]
    fn moves_in_progress_are_throttled_too_with_their_new_targets() {
        let moving = |partition| Reassignment {
            partition: id(partition),
            replicas: vec![3, 1, 2],
            adding: vec![3],
            removing: vec![1],
        };
        let movements = movements(&[moving(0), moving(1)], &[(id(1), vec![4, 2])], |_| panic!("it moves already"));
        let leaders = "0:1,0:2,1:1,1:2".to_owned();
        let followers = "0:3,1:4".to_owned();
        assert_eq!(
            lists(&movements),
            [(LEADER_REPLICAS.to_owned(), leaders), (FOLLOWER_REPLICAS.to_owned(), followers)]
        );
    }
}
