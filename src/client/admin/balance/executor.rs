//! Executes a reassignment plan: starts the moves in batches, waits for them, and elects the preferred leaders.
//!
//! If a move needs a broker that is down, the executor waits for the broker. The old replicas keep the partition safe
//! until then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use strandline_protocol::{ApiKey, ErrorCode};

use super::inventory::BalancerClusterModel;
use super::{PartitionMove, ReassignmentOptions, ReassignmentProgress};
use crate::configs::ConfigResource;
use crate::{Admin, PerItemResults, item_result};

/// Maximum number of partitions copied concurrently. A moving partition uses disk space on both its old and new
/// brokers.
const MAX_CONCURRENT_MOVES: usize = 100;
/// Maximum number of partitions per request.
const MAX_PARTITIONS_PER_REQUEST: usize = 1_000;
/// How often to check whether moves are complete.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a broker's metadata to catch up with the controller.
const METADATA_LAG_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a move may change a partition's replication factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicationFactorChange {
    Allowed,
    Forbidden,
}

/// Executes the plans of one balance, drain or reassign call, and tracks their combined progress.
#[derive(Debug)]
pub(super) struct ReassignmentExecutor<'a> {
    admin: &'a Admin,
    options: &'a ReassignmentOptions,
    progress: ReassignmentProgress,
}

impl<'a> ReassignmentExecutor<'a> {
    pub(super) fn new(admin: &'a Admin, options: &'a ReassignmentOptions) -> ReassignmentExecutor<'a> {
        ReassignmentExecutor { admin, options, progress: ReassignmentProgress::default() }
    }

    /// Executes `moves`, whose first entries are the moves already in progress in `cluster_model`. Returns `false` if
    /// any move was skipped.
    ///
    /// A move is skipped if its topic was deleted, or if the partition's replication factor has changed since planning
    /// and `factor_change` does not allow that.
    pub(super) async fn run(
        &mut self,
        cluster_model: &BalancerClusterModel,
        moves: &[PartitionMove],
        factor_change: ReplicationFactorChange,
    ) -> Result<bool> {
        let may_change_factor = factor_change == ReplicationFactorChange::Allowed;
        self.progress.partitions += moves.len();
        self.progress.bytes =
            moves.iter().fold(self.progress.bytes, |sum, partition_move| sum.saturating_add(partition_move.bytes));

        if !cluster_model.moves_to_cancel.is_empty() {
            let cancelled: Vec<_> =
                cluster_model.moves_to_cancel.iter().map(|partition| (partition.clone(), None)).collect();
            let ended_codes = [ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
            skipped_items(self.admin.alter_reassignments(&cancelled).await?, &ended_codes)?;
        }

        let (resumed, new) = moves.split_at(cluster_model.ongoing_moves.len());
        if !resumed.is_empty() {
            self.throttle(&[]).await?;
            self.wait_for_moves(0, &mut resumed.iter().collect()).await?;
        }

        let mut unsubmitted = new.iter().peekable();
        let mut in_progress = Vec::new();
        let mut submitted = Vec::new();
        while unsubmitted.peek().is_some() {
            let mut batch = Vec::new();
            let mut copying = in_progress.len();
            while let Some(next) =
                unsubmitted.next_if(|_| copying < MAX_CONCURRENT_MOVES && batch.len() < MAX_PARTITIONS_PER_REQUEST)
            {
                // Only a move that adds a replica copies data, so only such a move counts against the limit.
                copying += usize::from(next.after.iter().any(|id| !next.before.contains(id)));
                batch.push(next);
            }

            // Refresh the metadata to skip topics that were deleted or recreated since planning.
            self.admin.list_all_topics().await?;
            let view = self.admin.network.view();
            batch.retain(|partition_move| cluster_model.is_same_topic(&partition_move.partition, &view));

            let skipped = self.start(&batch, may_change_factor).await?;
            batch.retain(|partition_move| !skipped.contains(&partition_move.partition));
            in_progress.extend_from_slice(&batch);
            submitted.extend(batch);
            // Start the next batch once half of the slots are free, so that one slow move does not hold up the rest.
            self.wait_for_moves(MAX_CONCURRENT_MOVES / 2, &mut in_progress).await?;
        }

        self.wait_for_moves(0, &mut in_progress).await?;
        self.wait_for_target_replicas(cluster_model, &submitted).await?;
        Ok(submitted.len() == new.len())
    }

    /// Starts moves, and returns the partitions that were skipped.
    async fn start(&self, moves: &[&PartitionMove], may_change_factor: bool) -> Result<Vec<TopicPartition>> {
        let targets: Vec<_> = moves
            .iter()
            .map(|partition_move| (partition_move.partition.clone(), partition_move.after.clone()))
            .collect();
        self.throttle(&targets).await?;
        let targets: Vec<_> = targets.into_iter().map(|(partition, after)| (partition, Some(after))).collect();
        let outdated = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::INVALID_REPLICATION_FACTOR];
        let results = self.admin.alter_reassignments_with(&targets, may_change_factor).await?;
        skipped_items(results, if may_change_factor { &[] } else { &outdated })
    }

    async fn throttle(&self, targets: &[(TopicPartition, Vec<NodeId>)]) -> Result<()> {
        let Some(rate) = self.options.throttle else { return Ok(()) };
        let results = self.admin.with_running_brokers(|| self.admin.throttle_moves(targets, rate)).await?;
        skipped_items(results, &[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]).map(drop)
    }

    /// Waits until at most `max_in_progress` moves are still running, and removes the completed moves from `started`.
    async fn wait_for_moves(&mut self, max_in_progress: usize, started: &mut Vec<&PartitionMove>) -> Result<()> {
        loop {
            let moving = self.admin.list_reassignments(None).await?;
            started.retain(|partition_move| {
                let is_moving =
                    moving.binary_search_by(|current| current.partition.cmp(&partition_move.partition)).is_ok();
                if !is_moving {
                    self.progress.partitions_done += 1;
                    self.progress.bytes_done = self.progress.bytes_done.saturating_add(partition_move.bytes);
                }
                is_moving
            });

            let running = self.admin.running_brokers().await?;
            // A move needs its new replicas to be running. If it lowers the replication factor, it needs the retained
            // replicas too.
            let is_needed = |partition_move: &PartitionMove, id: &NodeId| {
                partition_move.after.len() < partition_move.before.len() || !partition_move.before.contains(id)
            };
            let needed = started
                .iter()
                .flat_map(|partition_move| partition_move.after.iter().filter(move |id| is_needed(partition_move, id)));
            let mut needed: BTreeSet<NodeId> = needed.copied().collect();
            // A move also needs a source to copy from.
            let without_source =
                started.iter().filter(|partition_move| !partition_move.before.iter().any(|id| running.contains(id)));
            needed.extend(without_source.flat_map(|partition_move| &partition_move.before));

            self.progress.waiting_for = needed.difference(&running).copied().collect();
            self.options
                .progress
                .send_if_modified(|current| std::mem::replace(current, self.progress.clone()) != self.progress);

            if started.len() <= max_in_progress {
                return Ok(());
            }
            self.admin.network.connector().clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the metadata shows the target replicas of all `moves`. Fails on timeout, as when another client has
    /// cancelled a move.
    async fn wait_for_target_replicas(
        &self,
        cluster_model: &BalancerClusterModel,
        moves: &[&PartitionMove],
    ) -> Result<()> {
        let clock = &self.admin.network.connector().clock;
        let deadline = clock.monotonic() + METADATA_LAG_TIMEOUT;
        loop {
            self.admin.list_all_topics().await?;
            let view = self.admin.network.view();
            let mut surviving = moves.iter().filter(|planned| cluster_model.is_same_topic(&planned.partition, &view));
            let mismatch = surviving.find_map(|planned| {
                let PartitionMove { partition, after, .. } = planned;
                let replicas = &view.partition(&partition.topic, partition.partition)?.replicas;
                if replicas == after {
                    return None;
                }
                Some(format!(
                    "{partition} has the replicas {replicas:?}, not {after:?}: another client has changed or cancelled \
                     its move"
                ))
            });

            match mismatch {
                None => return Ok(()),
                Some(message) if clock.monotonic() > deadline => return Err(ClientError::invalid(message)),
                Some(_) => clock.sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Elects each preferred replica that is in sync but not the leader, for the partitions in `among` (all partitions
    /// if `None`).
    pub(super) async fn elect_preferred(&self, among: Option<&[PartitionMove]>) -> Result<()> {
        let among: Option<BTreeSet<&TopicPartition>> =
            among.map(|moves| moves.iter().map(|partition_move| &partition_move.partition).collect());
        let mut to_elect = Vec::new();
        for topic in self.admin.list_all_topics().await? {
            for (index, view) in (0..).zip(&topic.partitions) {
                let preferred_can_lead = view
                    .replicas
                    .first()
                    .is_some_and(|preferred| view.leader != Some(*preferred) && view.isr.contains(preferred));
                if preferred_can_lead {
                    to_elect.push(TopicPartition::new(&*topic.name, index));
                }
            }
        }

        to_elect.retain(|partition| among.as_ref().is_none_or(|among| among.contains(partition)));
        for chunk in to_elect.chunks(MAX_PARTITIONS_PER_REQUEST) {
            self.elect(chunk).await?;
        }
        Ok(())
    }

    async fn elect(&self, partitions: &[TopicPartition]) -> Result<()> {
        let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        for partition in partitions {
            topics.entry(&partition.topic).or_default().push(partition.partition);
        }
        let topics =
            topics.into_iter().map(|(name, partitions)| TopicPartitions { topic: name.into(), partitions }).collect();
        let request = ElectLeadersRequest {
            topic_partitions: Some(topics),
            timeout_ms: self.admin.timeout_ms(),
            ..Default::default()
        };

        let response = self.admin.call_until(&request, |response| Some(response.error_code)).await?;
        item_result(ApiKey::ElectLeaders, response.error_code, None, || "elect preferred leaders".to_owned(), ())?;

        // These errors are harmless: they mean that the partition changed after the metadata was read.
        let outdated = [
            ErrorCode::ELECTION_NOT_NEEDED,
            ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ];
        for topic in response.replica_election_results {
            for result in topic.partition_result.iter().filter(|result| !outdated.contains(&result.error_code)) {
                let context = || format!("elect the preferred leader of {}-{}", topic.topic, result.partition_id);
                item_result(ApiKey::ElectLeaders, result.error_code, result.error_message.as_ref(), context, ())?;
            }
        }
        Ok(())
    }

    /// Removes the replication throttle, including one left by an interrupted call. Returns a note if a throttle stays
    /// in place.
    ///
    /// If this call set no throttle, an existing throttle is kept, because an operator may have set it for another
    /// reason.
    pub(super) async fn remove_throttle(self) -> Result<Option<String>> {
        let admin = self.admin;
        if self.options.throttle.is_none() {
            let note = "an existing replication throttle remains in place: a run that sets a throttle removes it on \
                 completion";
            let has_throttle = admin.with_running_brokers(|| has_throttle_rate(admin)).await?;
            return Ok(has_throttle.then(|| note.to_owned()));
        }

        if !admin.list_reassignments(None).await?.is_empty() {
            return Ok(Some("other partitions are being moved, so the throttle remains in place".to_owned()));
        }

        let mut topics = Vec::new();
        for topic in admin.list_all_topics().await? {
            match admin.is_throttled(&topic.name).await {
                Err(error) if error.is_missing_topic() => {}
                is_throttled => topics.extend(is_throttled?.then(|| topic.name.to_string())),
            }
        }

        let results = admin.with_running_brokers(|| admin.lift_throttles(&topics)).await?;
        skipped_items(results, &[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]).map(|_| None)
    }
}

/// Returns whether any running broker has a replication throttle rate set.
async fn has_throttle_rate(admin: &Admin) -> Result<bool> {
    let brokers: Vec<ConfigResource> =
        admin.running_brokers().await?.into_iter().map(|id| ConfigResource::Broker(Some(id))).collect();
    let described = admin.describe_configs(&brokers).await?;
    // Ignore per-broker errors: moving partitions must not require permission to describe configs.
    let mut configs = described.into_iter().filter_map(|(_, configs)| configs.ok()).flatten();
    Ok(configs.any(|config| config.name.ends_with(".replication.throttled.rate") && !config.is_default()))
}

/// Returns the items that failed with one of the `harmless` codes. Fails on the first error with any other code.
fn skipped_items<K>(results: PerItemResults<K, ()>, harmless: &[ErrorCode]) -> Result<Vec<K>> {
    let mut items = Vec::new();
    for (item, result) in results {
        match result {
            Err(error) if error.code().is_some_and(|code| harmless.contains(&code)) => items.push(item),
            other => other?,
        }
    }
    Ok(items)
}
