//! Executes a plan: starts its moves some at a time, waits for them, and elects the preferred leaders.
//!
//! A move that needs a broker that is down waits for it, because the old replicas keep the partition safe meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use strandline_protocol::{ApiKey, ErrorCode};

use super::inventory::BalancerClusterModel;
use super::{PartitionMove, ReassignmentOptions, ReassignmentProgress};
use crate::configs::ConfigResource;
use crate::{Admin, PerItemResults, outcome};

/// How many partitions are copied at once. Until its move ends, a partition uses the disks of its old and new brokers.
const AT_ONCE: usize = 100;
/// How many partitions one request changes at most.
const IN_A_REQUEST: usize = 1_000;
/// How often to check whether moves are complete.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// How long a broker's metadata may be behind the controller's.
const LAG: Duration = Duration::from_secs(30);

/// Executes the plans of one call.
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

    /// Executes `moves`, which begin with those that the survey found in progress. Returns whether all were started:
    /// a partition whose topic was deleted is skipped, and unless the factor may change, one that has another factor by now.
    pub(super) async fn run(
        &mut self,
        survey: &BalancerClusterModel,
        moves: &[PartitionMove],
        may_change_factor: bool,
    ) -> Result<bool> {
        self.progress.partitions += moves.len();
        self.progress.bytes = moves.iter().fold(self.progress.bytes, |sum, one| sum.saturating_add(one.bytes));
        if !survey.misdirected.is_empty() {
            let cancelled: Vec<_> = survey.misdirected.iter().map(|partition| (partition.clone(), None)).collect();
            let has_ended = [ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
            refused(self.admin.alter_reassignments(&cancelled).await?, &has_ended)?;
        }
        let (earlier, new) = moves.split_at(survey.moving.len());
        if !earlier.is_empty() {
            self.throttle(&[]).await?;
            self.until_at_most(0, &mut earlier.iter().collect()).await?;
        }
        let (mut waiting, mut started, mut all) = (new.iter().peekable(), Vec::new(), Vec::new());
        while waiting.peek().is_some() {
            let (mut batch, mut copied) = (Vec::new(), started.len());
            while let Some(next) = waiting.next_if(|_| copied < AT_ONCE && batch.len() < IN_A_REQUEST) {
                copied += usize::from(next.after.iter().any(|id| !next.before.contains(id)));
                batch.push(next);
            }
            self.admin.list_topics(true).await?;
            let view = self.admin.network.view();
            batch.retain(|one| survey.is_same(&one.partition, &view));
            let skipped = self.start(&batch, may_change_factor).await?;
            batch.retain(|one| !skipped.contains(&one.partition));
            started.extend_from_slice(&batch);
            all.extend(batch);
            self.until_at_most(AT_ONCE / 2, &mut started).await?;
        }
        self.until_at_most(0, &mut started).await?;
        self.confirm(survey, &all).await?;
        Ok(all.len() == new.len())
    }

    /// Starts moves, and returns the partitions that were skipped.
    async fn start(&self, moves: &[&PartitionMove], may_change_factor: bool) -> Result<Vec<TopicPartition>> {
        let targets: Vec<_> = moves.iter().map(|one| (one.partition.clone(), one.after.clone())).collect();
        self.throttle(&targets).await?;
        let targets: Vec<_> = targets.into_iter().map(|(partition, after)| (partition, Some(after))).collect();
        let outdated = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::INVALID_REPLICATION_FACTOR];
        let each = self.admin.alter_reassignments_with(&targets, may_change_factor).await?;
        refused(each, if may_change_factor { &[] } else { &outdated })
    }

    async fn throttle(&self, targets: &[(TopicPartition, Vec<NodeId>)]) -> Result<()> {
        let (admin, Some(rate)) = (self.admin, self.options.throttle) else { return Ok(()) };
        let each = admin.with_running_brokers(|| admin.throttle_moves(targets, rate)).await?;
        refused(each, &[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]).map(drop)
    }

    /// Waits until at most `most` of the started moves are in progress, and keeps only these.
    async fn until_at_most(&mut self, most: usize, started: &mut Vec<&PartitionMove>) -> Result<()> {
        loop {
            let moving = self.admin.list_reassignments(None).await?;
            started.retain(|one| {
                let is_moving = moving.binary_search_by(|known| known.partition.cmp(&one.partition)).is_ok();
                if !is_moving {
                    self.progress.partitions_done += 1;
                    self.progress.bytes_done = self.progress.bytes_done.saturating_add(one.bytes);
                }
                is_moving
            });
            let running = self.admin.running_brokers().await?;
            // A move needs its new replicas, and those that stay too if it leaves fewer.
            let is_needed =
                |one: &PartitionMove, id: &NodeId| one.after.len() < one.before.len() || !one.before.contains(id);
            let needed = started.iter().flat_map(|one| one.after.iter().filter(move |id| is_needed(one, id)));
            let mut needed: BTreeSet<NodeId> = needed.copied().collect();
            // A move also needs a source to copy from.
            let without_source = started.iter().filter(|one| !one.before.iter().any(|id| running.contains(id)));
            needed.extend(without_source.flat_map(|one| &one.before));
            self.progress.waiting_for = needed.difference(&running).copied().collect();
            self.options
                .progress
                .send_if_modified(|known| std::mem::replace(known, self.progress.clone()) != self.progress);
            if started.len() <= most {
                return Ok(());
            }
            self.admin.network.connector().clock.sleep(ASK_AGAIN).await;
        }
    }

    /// Waits until the metadata has the targets of these moves. A move that another client has cancelled never gets there.
    async fn confirm(&self, survey: &BalancerClusterModel, moves: &[&PartitionMove]) -> Result<()> {
        let clock = &self.admin.network.connector().clock;
        let deadline = clock.monotonic() + LAG;
        loop {
            self.admin.list_topics(true).await?;
            let view = self.admin.network.view();
            let other = moves.iter().filter(|one| survey.is_same(&one.partition, &view)).find_map(|one| {
                let replicas = &view.partition(&one.partition.topic, one.partition.partition)?.replicas;
                (*replicas != one.after).then(|| {
                    let (name, after) = (&one.partition, &one.after);
                    format!("{name} has the replicas {replicas:?}, not {after:?}: another client has changed or cancelled its move")
                })
            });
            match other {
                None => return Ok(()),
                Some(sentence) if clock.monotonic() > deadline => return Err(ClientError::invalid(sentence)),
                Some(_) => clock.sleep(ASK_AGAIN).await,
            }
        }
    }

    /// Makes the preferred replicas leaders if they are in sync: of the partitions that have moved, or of all.
    pub(super) async fn elect_preferred(&self, among: Option<&[PartitionMove]>) -> Result<()> {
        let among: Option<BTreeSet<&TopicPartition>> =
            among.map(|moves| moves.iter().map(|one| &one.partition).collect());
        let mut due = Vec::new();
        for topic in self.admin.list_topics(true).await? {
            for (index, view) in (0..).zip(&topic.partitions) {
                if view.replicas.first().is_some_and(|first| view.leader != Some(*first) && view.isr.contains(first)) {
                    due.push(TopicPartition::new(&*topic.name, index));
                }
            }
        }
        due.retain(|partition| among.as_ref().is_none_or(|among| among.contains(partition)));
        for some in due.chunks(IN_A_REQUEST) {
            self.elect(some).await?;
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
        let response = self.admin.ask_until(&request, |response| Some(response.error_code)).await?;
        outcome(ApiKey::ElectLeaders, response.error_code, None, || "elect preferred leaders".to_owned(), ())?;
        // The partition has changed since the metadata was read.
        let outdated = [
            ErrorCode::ELECTION_NOT_NEEDED,
            ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ];
        for topic in response.replica_election_results {
            for one in topic.partition_result.iter().filter(|one| !outdated.contains(&one.error_code)) {
                let context = || format!("elect the preferred leader of {}-{}", topic.topic, one.partition_id);
                outcome(ApiKey::ElectLeaders, one.error_code, one.error_message.as_ref(), context, ())?;
            }
        }
        Ok(())
    }

    /// Removes the throttle, also that of an interrupted call. Without a throttle of its own, the call keeps one that it
    /// finds, which an operator may have set for other reasons, and returns a note about it.
    pub(super) async fn finish(self) -> Result<Option<String>> {
        let admin = self.admin;
        if self.options.throttle.is_none() {
            let note = "an existing replication throttle remains in place: a run that sets a throttle removes it on \
                 completion";
            return Ok(admin.with_running_brokers(|| has_rate(admin)).await?.then(|| note.to_owned()));
        }
        if !admin.list_reassignments(None).await?.is_empty() {
            return Ok(Some("other partitions are being moved, so the throttle remains in place".to_owned()));
        }
        let mut topics = Vec::new();
        for topic in admin.list_topics(true).await? {
            match admin.is_throttled(&topic.name).await {
                Err(error) if error.is_missing_topic() => {}
                is_throttled => topics.extend(is_throttled?.then(|| topic.name.to_string())),
            }
        }
        let each = admin.with_running_brokers(|| admin.lift_throttles(&topics)).await?;
        refused(each, &[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]).map(|_| None)
    }
}

/// Returns whether a running broker limits the rate of moves.
async fn has_rate(admin: &Admin) -> Result<bool> {
    let brokers: Vec<ConfigResource> =
        admin.running_brokers().await?.into_iter().map(|id| ConfigResource::Broker(Some(id))).collect();
    let described = admin.describe_configs(&brokers, false).await?;
    // Moves need no permission to describe configs.
    let mut configs = described.into_iter().filter_map(|(_, configs)| configs.ok()).flatten();
    Ok(configs.any(|config| config.name.ends_with(".replication.throttled.rate") && !config.is_default()))
}

/// Returns the items that were refused with one of these codes, or the first other error.
fn refused<K>(each: PerItemResults<K, ()>, harmless: &[ErrorCode]) -> Result<Vec<K>> {
    let mut items = Vec::new();
    for (item, result) in each {
        match result {
            Err(error) if error.code().is_some_and(|code| harmless.contains(&code)) => items.push(item),
            other => other?,
        }
    }
    Ok(items)
}
