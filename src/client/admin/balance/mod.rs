//! Cluster balancing and broker draining: plans replica moves, starts them, and waits for them, using only standard
//! Kafka APIs.
//!
//! | file | what is in it |
//! |---|---|
//! | `inventory` | reads the brokers, the partitions with their sizes, and the moves in progress |
//! | [`plan`], `transfers`, `leaders` | the planner, without I/O |
//! | `executor` | starts moves, throttles them, and waits for them |
//!
//! All state lives in the cluster. An interrupted call leaves its moves running and its throttle set. The next call
//! waits for those moves, plans from their target assignments, and removes the throttle.

mod executor;
mod inventory;
mod leaders;
pub mod plan;
mod transfers;

use std::collections::BTreeSet;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_protocol::ErrorCode;
use tokio::sync::watch;

use super::Admin;
use super::nodes::VoterChange;
use executor::{ReassignmentExecutor, ReplicationFactorChange};
use inventory::BalancerClusterModel;
use plan::PlannedMove;

/// Maximum number of planning rounds in a drain. A drain replans if the leaving brokers still have replicas after a
/// round.
const MAX_DRAIN_ROUNDS: usize = 10;

/// The options of a balance, a drain or a reassignment.
#[derive(Debug, Clone, Default)]
pub struct ReassignmentOptions {
    /// Whether to return the plan without executing it.
    pub dry_run: bool,
    /// Replication rate limit per broker, in bytes per second. The throttle is removed on completion.
    pub throttle: Option<u64>,
    /// Channel on which progress updates are published.
    pub progress: watch::Sender<ReassignmentProgress>,
}

/// Progress of a reassignment. A partition and its bytes count as done only when its move is complete.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReassignmentProgress {
    /// The number of partitions moved so far.
    pub partitions_done: usize,
    /// The total number of partitions to move.
    pub partitions: usize,
    /// The number of bytes copied so far.
    pub bytes_done: u64,
    /// The total number of bytes to copy.
    pub bytes: u64,
    /// Brokers that are down and are blocking a move.
    pub waiting_for: Vec<NodeId>,
}

impl std::fmt::Display for ReassignmentProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ReassignmentProgress { partitions_done, partitions, bytes_done, bytes, waiting_for } = self;
        write!(f, "moved {partitions_done} of {partitions} partitions, {bytes_done} of {bytes} bytes")?;
        waiting_for
            .iter()
            .try_for_each(|id| write!(f, "; waiting for broker {id}, which is down: start it or drain it"))
    }
}

/// A change to one partition's replica assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionMove {
    /// The partition.
    pub partition: TopicPartition,
    /// The replicas before the move, preferred leader first.
    pub before: Vec<NodeId>,
    /// The replicas after the move.
    pub after: Vec<NodeId>,
    /// The total number of bytes that the new replicas must copy.
    pub bytes: u64,
}

impl PartitionMove {
    fn new(partition: TopicPartition, before: Vec<NodeId>, after: Vec<NodeId>, size: u64) -> PartitionMove {
        let new = after.iter().filter(|id| !before.contains(id)).count();
        PartitionMove { partition, before, after, bytes: size.saturating_mul(new as u64) }
    }
}

/// A broker's storage and leadership load.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BrokerLoad {
    /// The total size of the broker's replicas.
    pub bytes: u64,
    /// The number of replicas on the broker.
    pub replicas: usize,
    /// The number of partitions for which the broker is the preferred leader.
    pub leaders: usize,
}

/// The effect of the moves on one broker's load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerLoadChange {
    /// The broker id.
    pub id: NodeId,
    /// The load before the moves.
    pub before: BrokerLoad,
    /// The load after the moves.
    pub after: BrokerLoad,
}

/// The result of a balance, drain or reassignment. For a dry run, this is the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BalanceReport {
    /// The moves that were already in progress, followed by the new moves.
    pub moves: Vec<PartitionMove>,
    /// The change in each broker's load, sorted by broker id.
    pub brokers: Vec<BrokerLoadChange>,
    /// Messages for the operator about goals that were not met and any follow-up work.
    pub notes: Vec<String>,
    /// Drained brokers that remain voters because the metadata quorum needs them.
    pub voters: Vec<NodeId>,
}

impl Admin {
    /// Balances bytes, replicas and leaders across the running, uncordoned brokers. Returns when all moves are
    /// complete.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn balance(&self, options: &ReassignmentOptions) -> Result<BalanceReport> {
        let cluster_model = BalancerClusterModel::load(self, &[]).await?;
        let plan = plan::balance(&cluster_model.brokers, &cluster_model.partitions);

        let mut report = cluster_model.report(&plan.moves);
        report.notes.extend(cluster_model.ineligible_broker_notes.iter().cloned());
        if !plan.is_balanced {
            let note = "disk usage remains more than 10% out of balance because of rack placement or partition sizes";
            report.notes.push(note.to_owned());
        }

        if !options.dry_run {
            let mut executor = ReassignmentExecutor::new(self, options);
            if !executor.run(&cluster_model, &report.moves, ReplicationFactorChange::Forbidden).await? {
                report.notes.push("some partitions changed concurrently and were not moved: balance again".to_owned());
            }
            executor.elect_preferred(None).await?;
            report.notes.extend(executor.remove_throttle().await?);
        }
        Ok(report)
    }

    /// Cordons the `leaving` brokers, which may be down, and moves all their replicas to other brokers. Then removes
    /// them from the metadata quorum's voters, unless `keeps_vote` is set.
    ///
    /// # Errors
    /// Fails if a request fails. These errors are detected before anything is changed:
    /// - INVALID_REPLICATION_FACTOR if too few brokers would remain.
    /// - LEADER_NOT_AVAILABLE if a partition has no leader to copy from.
    /// - TOPIC_AUTHORIZATION_FAILED if a broker may host replicas that the user cannot see.
    /// - BROKER_ID_NOT_REGISTERED if a broker is unknown.
    pub async fn drain(
        &self,
        leaving: &[NodeId],
        keeps_vote: bool,
        options: &ReassignmentOptions,
    ) -> Result<BalanceReport> {
        if leaving.is_empty() {
            return Err(ClientError::invalid("specify at least one broker to drain"));
        }

        let mut cluster_model = BalancerClusterModel::load(self, leaving).await?;
        let mut report = cluster_model.plan_drain()?;

        if !options.dry_run {
            for id in leaving {
                report.notes.extend(self.cordon_if_possible(*id).await?);
            }

            let mut executor = ReassignmentExecutor::new(self, options);
            let mut moves = report.moves.clone();
            for round in 1.. {
                executor.run(&cluster_model, &moves, ReplicationFactorChange::Forbidden).await?;
                // A topic may have been created before the cordon took effect.
                cluster_model = BalancerClusterModel::load(self, leaving).await?;
                moves = cluster_model.plan_drain()?.moves;
                let is_from_leaving =
                    |partition_move: &PartitionMove| partition_move.before.iter().any(|id| leaving.contains(id));
                if cluster_model.moves_to_cancel.is_empty() && !moves.iter().any(is_from_leaving) {
                    break;
                }

                if round == MAX_DRAIN_ROUNDS {
                    let message =
                        format!("brokers {leaving:?} keep getting new replicas: stop creating topics, and drain again");
                    return Err(ClientError::invalid(message));
                }
                report.moves.extend(moves.iter().cloned());
            }

            executor.elect_preferred(Some(&report.moves)).await?;
            report.notes.extend(executor.remove_throttle().await?);
        }

        let votes = if keeps_vote {
            Vec::new()
        } else if options.dry_run {
            self.plan_votes(leaving).await?
        } else {
            self.retire_voters(leaving).await?
        };
        for (voter, vote) in votes {
            report.voters.extend(matches!(vote, VoterChange::Kept(_)).then_some(voter.id));
            report.notes.push(vote.note(voter.id));
        }
        Ok(report)
    }

    /// Moves each partition to its target brokers, listed with the preferred leader first. Returns when these moves and
    /// any already in progress are complete.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC_OR_PARTITION, before anything is moved, if a partition does not exist. Also fails if a request
    /// fails.
    pub async fn reassign(
        &self,
        targets: &[(TopicPartition, Vec<NodeId>)],
        options: &ReassignmentOptions,
    ) -> Result<BalanceReport> {
        let cluster_model = BalancerClusterModel::load(self, &[]).await?;
        let mut planned = Vec::new();
        for (partition, target) in targets {
            let unknown =
                |_| ClientError::kafka(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("reassign {partition}"));
            let index = cluster_model.partition_names.binary_search(partition).map_err(unknown)?;

            let distinct: BTreeSet<&NodeId> = target.iter().collect();
            let is_known = |id: &NodeId| cluster_model.brokers.iter().any(|broker| broker.id == *id);
            if target.is_empty() || distinct.len() < target.len() || !target.iter().all(is_known) {
                let ids: Vec<NodeId> = cluster_model.brokers.iter().map(|broker| broker.id).collect();
                let message = format!("invalid replicas {target:?}: expected distinct brokers from {ids:?}");
                let code = ErrorCode::INVALID_REPLICA_ASSIGNMENT;
                return Err(ClientError::with_message(code, format!("reassign {partition}"), Some(&message)));
            }

            let is_new = |id: &&NodeId| !cluster_model.partitions[index].replicas.contains(id);
            if let Some(id) = target.iter().filter(is_new).find(|id| cluster_model.cordoned_brokers.contains(id)) {
                let message = format!("broker {id} is cordoned: run `strandline cluster uncordon {id}` first");
                let code = ErrorCode::INVALID_REPLICA_ASSIGNMENT;
                return Err(ClientError::with_message(code, format!("reassign {partition}"), Some(&message)));
            }

            if cluster_model.partitions[index].replicas != *target {
                planned.push(PlannedMove { partition_index: index, replicas: target.clone() });
            }
        }

        planned.sort();
        let mut report = cluster_model.report(&planned);
        if !options.dry_run {
            let mut executor = ReassignmentExecutor::new(self, options);
            if !executor.run(&cluster_model, &report.moves, ReplicationFactorChange::Allowed).await? {
                report.notes.push("some topics were deleted concurrently and were not moved".to_owned());
            }
            report.notes.extend(executor.remove_throttle().await?);
        }
        Ok(report)
    }
}
