//! Reads the planner's input from a cluster, and turns the planner's output into a report.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use strandline_common::ids::{NodeId, TopicPartition, Uuid};
use strandline_connection::{ClientError, Result};
use strandline_network::metadata::MetadataSnapshot;
use strandline_protocol::ErrorCode;

use super::plan::{self, BalancerBroker, BalancerPartition, PlannedMove, ReplicaPlacementEligibility, TooFewBrokers};
use super::{BalanceReport, BrokerLoad, BrokerLoadChange, PartitionMove};
use crate::Admin;

/// The cluster's brokers and partitions, as they will be once the moves in progress complete.
#[derive(Debug, Default)]
pub(super) struct BalancerClusterModel {
    pub(super) brokers: Vec<BalancerBroker>,
    /// The partitions, sorted by name. `partition_names` holds their names at the same indexes.
    pub(super) partitions: Vec<BalancerPartition>,
    pub(super) partition_names: Vec<TopicPartition>,
    /// The id of each topic; zero before Kafka 2.8.
    pub(super) topic_ids: HashMap<String, Uuid>,
    /// The moves in progress that are allowed to continue.
    pub(super) ongoing_moves: Vec<PartitionMove>,
    /// The moves in progress that must be cancelled because their target includes a broker being drained.
    pub(super) moves_to_cancel: Vec<TopicPartition>,
    /// One note per broker that cannot accept replicas, giving the reason.
    pub(super) ineligible_broker_notes: Vec<String>,
    /// The running brokers that are cordoned.
    pub(super) cordoned_brokers: Vec<NodeId>,
    /// Indexes of the partitions that have no leader.
    leaderless_indexes: Vec<usize>,
    /// Topics that appear in a log directory but not in the metadata.
    hidden_topics: BTreeSet<String>,
    /// The topics stored on each broker being drained, if the broker reported its log directories.
    topics_by_broker: BTreeMap<NodeId, BTreeSet<String>>,
}

impl BalancerClusterModel {
    /// Builds the model from the live cluster. A broker that fails during the read is treated as down.
    pub(super) async fn load(admin: &Admin, leaving: &[NodeId]) -> Result<BalancerClusterModel> {
        admin.with_running_brokers(|| BalancerClusterModel::read(admin, leaving)).await
    }

    /// Reads the brokers, partitions and reassignments that planning needs. `leaving` lists the brokers to drain.
    async fn read(admin: &Admin, leaving: &[NodeId]) -> Result<BalancerClusterModel> {
        let mut cluster_model = BalancerClusterModel::default();
        let mut sizes = cluster_model.read_brokers(admin, leaving).await?;

        // The metadata of a moving partition lists both its old and its new replicas, so it must be read together with
        // the reassignments.
        let mut moving = admin.list_reassignments(None).await?;
        let topics = loop {
            let topics = admin.list_all_topics().await?;
            let earlier = std::mem::replace(&mut moving, admin.list_reassignments(None).await?);
            if earlier == moving {
                break topics;
            }
        };

        for topic in &topics {
            cluster_model.topic_ids.insert(topic.name.to_string(), topic.id);
            for (index, view) in (0..).zip(&topic.partitions) {
                let name = TopicPartition::new(&*topic.name, index);
                let mut replicas = view.replicas.clone();
                let bytes = sizes.remove(&name).unwrap_or(0);
                if let Ok(position) = moving.binary_search_by(|reassignment| reassignment.partition.cmp(&name)) {
                    // Plan as if a move in progress had completed. A move to a leaving broker is cancelled instead, so
                    // its partition keeps the original replicas.
                    let reassignment = &moving[position];
                    let target = reassignment.target();
                    replicas =
                        reassignment.replicas.iter().copied().filter(|id| !reassignment.adding.contains(id)).collect();
                    if target.iter().any(|id| leaving.contains(id)) {
                        cluster_model.moves_to_cancel.push(name.clone());
                    } else {
                        let before = std::mem::replace(&mut replicas, target.clone());
                        cluster_model.ongoing_moves.push(PartitionMove::new(name.clone(), before, target, bytes));
                    }
                }

                if view.leader.is_none() {
                    cluster_model.leaderless_indexes.push(cluster_model.partition_names.len());
                }
                cluster_model.partitions.push(BalancerPartition { replicas, bytes });
                cluster_model.partition_names.push(name);
            }
        }

        // The remaining sizes belong to partitions that are on disk but not in this user's metadata.
        cluster_model.hidden_topics = sizes.into_keys().map(|name| name.topic).collect();
        cluster_model.hidden_topics.remove("__cluster_metadata");

        for id in leaving {
            cluster_model.require_visible(admin, *id).await?;
            if cluster_model.brokers.iter().any(|broker| broker.id == *id) {
                continue;
            }

            // Kafka before 4.0 does not list a broker that is down.
            let has_replicas = cluster_model.partitions.iter().any(|partition| partition.replicas.contains(id));
            if !has_replicas && admin.lists_fenced_brokers().await? && cluster_model.moves_to_cancel.is_empty() {
                let ids: Vec<NodeId> = cluster_model.brokers.iter().map(|broker| broker.id).collect();
                let code = ErrorCode::BROKER_ID_NOT_REGISTERED;
                let message = format!("the brokers are {ids:?}");
                return Err(ClientError::with_message(code, format!("drain broker {id}"), Some(&message)));
            }
            cluster_model.brokers.push(BalancerBroker {
                id: *id,
                rack: None,
                eligibility: ReplicaPlacementEligibility::Leaving,
            });
        }
        Ok(cluster_model)
    }

    /// Fails if broker `id` hosts, or may host, replicas of topics that the user is not authorized to describe.
    async fn require_visible(&self, admin: &Admin, id: NodeId) -> Result<()> {
        let context = format!("drain broker {id}");
        let Some(stored) = self.topics_by_broker.get(&id) else { return admin.require_all_topics(&context).await };
        let hidden = stored.intersection(&self.hidden_topics).cloned().collect();
        let Some(topic) = admin.first_forbidden(hidden).await? else { return Ok(()) };
        let message = format!(
            "it has replicas of topic {topic}, which this user is not authorized to describe: grant DESCRIBE on all \
             topics"
        );
        Err(ClientError::with_message(ErrorCode::TOPIC_AUTHORIZATION_FAILED, context, Some(&message)))
    }

    /// Reads the brokers, and returns the size of each partition's largest replica.
    async fn read_brokers(&mut self, admin: &Admin, leaving: &[NodeId]) -> Result<HashMap<TopicPartition, u64>> {
        let mut sizes: HashMap<TopicPartition, u64> = HashMap::new();
        for described in admin.describe_brokers().await? {
            let id = described.broker.id;
            let dirs = if described.is_fenced { None } else { Some(admin.log_dirs_of(id).await) };
            let problem = match dirs {
                None => Some("is down".to_owned()),
                Some(Err(error)) if error.code() == Some(ErrorCode::KAFKA_STORAGE_ERROR) => {
                    Some("has a failed log dir".to_owned())
                }
                Some(dirs) => {
                    let dirs = dirs?;
                    let is_cordoned = dirs.iter().all(|dir| dir.is_cordoned);
                    if is_cordoned {
                        self.cordoned_brokers.push(id);
                    }
                    if leaving.contains(&id) {
                        let replicas = dirs.iter().flat_map(|dir| &dir.replicas);
                        self.topics_by_broker
                            .insert(id, replicas.map(|replica| replica.partition.topic.clone()).collect());
                    }
                    for replica in dirs.into_iter().flat_map(|dir| dir.replicas) {
                        let size = sizes.entry(replica.partition).or_default();
                        *size = u64::try_from(replica.size).unwrap_or(0).max(*size);
                    }
                    is_cordoned.then(|| format!("is cordoned (undo with `strandline cluster uncordon {id}`)"))
                }
            };

            let eligibility = match problem {
                _ if leaving.contains(&id) => ReplicaPlacementEligibility::Leaving,
                Some(problem) => {
                    self.ineligible_broker_notes
                        .push(format!("broker {id} {problem}, so its partitions are not moved"));
                    ReplicaPlacementEligibility::Closed
                }
                None => ReplicaPlacementEligibility::Open,
            };
            self.brokers.push(BalancerBroker { id, rack: described.broker.rack, eligibility });
        }
        Ok(sizes)
    }

    /// Returns whether the partition's topic has the same id in `view` as in this model, meaning that it was not
    /// deleted or recreated.
    pub(super) fn is_same_topic(&self, partition: &TopicPartition, view: &MetadataSnapshot) -> bool {
        view.topics.get(partition.topic.as_str()).map(|topic| &topic.id) == self.topic_ids.get(&partition.topic)
    }

    /// Plans the drain of the leaving brokers.
    pub(super) fn plan_drain(&self) -> Result<BalanceReport> {
        let with_role = |role| -> Vec<NodeId> {
            self.brokers.iter().filter(|broker| broker.eligibility == role).map(|broker| broker.id).collect()
        };
        let leaving = with_role(ReplicaPlacementEligibility::Leaving);
        let open = with_role(ReplicaPlacementEligibility::Open);
        let rejection =
            |code, message: String| ClientError::with_message(code, format!("drain {leaving:?}"), Some(&message));

        let plan = plan::drain(&self.brokers, &self.partitions).map_err(|TooFewBrokers { partition }| {
            let name = &self.partition_names[partition];
            let factor = self.partitions[partition].replicas.len();
            let message = format!(
                "{name} has {factor} replicas, but only brokers {open:?} can accept new ones: add a broker, or \
                 reassign it to fewer replicas"
            );
            rejection(ErrorCode::INVALID_REPLICATION_FACTOR, message)
        })?;

        // Returns the name and source replicas of a partition that must be copied for the drain.
        let copy_sources = |index: &usize| {
            let name = &self.partition_names[*index];
            if let Ok(position) =
                self.ongoing_moves.binary_search_by(|partition_move| partition_move.partition.cmp(name))
            {
                let before = &self.ongoing_moves[position].before;
                if before.iter().any(|id| leaving.contains(id)) {
                    return Some((name, before));
                }
            }
            let is_moved = plan.moves.binary_search_by_key(index, |planned| planned.partition_index).is_ok();
            is_moved.then_some((name, &self.partitions[*index].replicas))
        };
        if let Some((name, replicas)) = self.leaderless_indexes.iter().find_map(copy_sources) {
            let message = format!(
                "{name} has no leader to copy from: start one of its brokers {replicas:?}, or delete its topic"
            );
            return Err(rejection(ErrorCode::LEADER_NOT_AVAILABLE, message));
        }

        let mut report = self.report(&plan.moves);
        if plan.partitions_losing_racks > 0 {
            let count = plan.partitions_losing_racks;
            let note = format!("{count} partitions will span fewer racks because no other rack has a broker for them");
            report.notes.push(note);
        }
        Ok(report)
    }

    /// Builds a report of the moves in progress and the `planned` moves, with each broker's load before and after.
    pub(super) fn report(&self, planned: &[PlannedMove]) -> BalanceReport {
        const BEFORE: usize = 0;
        const AFTER: usize = 1;

        let mut loads: BTreeMap<NodeId, [BrokerLoad; 2]> =
            self.brokers.iter().map(|broker| (broker.id, Default::default())).collect();
        let mut add_load = |when: usize, replicas: &[NodeId], bytes: u64| {
            for (position, id) in replicas.iter().enumerate() {
                let load = &mut loads.entry(*id).or_default()[when];
                load.bytes = load.bytes.saturating_add(bytes);
                load.replicas += 1;
                load.leaders += usize::from(position == 0);
            }
        };

        let mut moves = self.ongoing_moves.clone();
        for (index, (name, partition)) in self.partition_names.iter().zip(&self.partitions).enumerate() {
            let BalancerPartition { replicas, bytes } = partition;
            let moving = self.ongoing_moves.binary_search_by(|partition_move| partition_move.partition.cmp(name));
            add_load(BEFORE, moving.map_or(replicas, |move_index| &self.ongoing_moves[move_index].before), *bytes);

            let target = planned
                .binary_search_by_key(&index, |planned| planned.partition_index)
                .ok()
                .map(|move_index| &planned[move_index].replicas);
            add_load(AFTER, target.unwrap_or(replicas), *bytes);
            if let Some(target) = target {
                moves.push(PartitionMove::new(name.clone(), replicas.clone(), target.clone(), *bytes));
            }
        }

        let hidden_note = self.hidden_topics.first().map(|topic| {
            let count = self.hidden_topics.len();
            format!(
                "{count} topics such as {topic} are not moved: this user is not authorized to describe them, or they \
                 are being deleted"
            )
        });
        let brokers = loads.into_iter().map(|(id, [before, after])| BrokerLoadChange { id, before, after }).collect();
        BalanceReport { moves, brokers, notes: hidden_note.into_iter().collect(), voters: Vec::new() }
    }
}
