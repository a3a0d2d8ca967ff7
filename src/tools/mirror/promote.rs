//! Promotion: makes mirror topics writable once everything has been copied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::LATEST;

use super::copier::CopyMode;
use super::groups::Groups;
use super::run::Run;
use super::topics::{Cause, Changes, Copies, Isolation};
use super::writable::{self, fail_with};
use super::{Mirror, MirrorError, MirrorSummary, SCHEMAS, State, TopicStatus};

/// How long the source's end offsets must be stable before a promotion.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// How often the source's end offsets are polled.
const END_POLL_INTERVAL: Duration = Duration::from_millis(100);

type Ends = HashMap<TopicPartition, Offset>;

/// The result of a promotion.
#[derive(Debug, Clone)]
pub struct PromotionResult {
    /// The topics that became writable.
    pub topics: Vec<String>,
    /// What was copied other than records.
    pub summary: MirrorSummary,
}

impl Mirror {
    /// Copies all remaining records and group offsets, and then makes the topics writable. A topic that was deleted on
    /// the source stays read-only, and is listed in the summary.
    ///
    /// # Errors
    /// Fails without promoting anything if a topic has failed, or if the target does not match the source's end offsets
    /// for two seconds within `timeout`. Fails after promoting all topics if the source received records during the
    /// promotion.
    pub fn promote(self: &Arc<Self>, timeout: Duration) -> BoxFuture<'_, Result<PromotionResult, MirrorError>> {
        Box::pin(async move {
            let deadline = self.clock().monotonic() + timeout;
            let run = self.begin_with(Changes::KeepingOverrides).await?;

            let mut groups = Groups::new();
            let problems = Mutex::new(Ok(()));
            // Copying and surveying never complete. They run until the source is quiet or the timeout expires.
            let ends = tokio::select! {
                never = run.copy(CopyMode::Append) => match never {},
                never = run.keep_surveying() => match never {},
                ends = run.wait_until_quiet(&mut groups, &problems) => ends?,
                () = self.clock().sleep(deadline.saturating_sub(self.clock().monotonic())) => {
                    let message = format!("nothing was promoted because the timeout of {timeout:?} was too short: the \
                                        source's end offsets must be stable for {QUIET_PERIOD:?} before the groups are \
                                        copied");
                    return Err(problems.lock().clone().err().unwrap_or(MirrorError::Clusters(message)));
                }
            };

            self.warn_of_clients(&groups).await;
            let topics: BTreeSet<String> = ends.keys().map(|id| id.topic.clone()).collect();
            let names_schemas = self.options.topics.iter().flatten().any(|name| name == SCHEMAS);
            let copies = Copies::read(&self.target, |_| true).await?;
            let promoted =
                writable::with_schemas(&copies, topics, names_schemas, &run.topics_failed_by(Cause::Deleted));
            writable::stop(&self.target, &promoted).await?;
            writable::until_writable(&self.target, &promoted).await?;

            // The source still accepts writes, so check whether any arrived after the last round.
            let ids: Vec<_> = ends.keys().filter(|id| promoted.contains(&id.topic)).cloned().collect();
            let current_ends =
                self.source_offsets(&ids, LATEST, Isolation::ReadUncommitted).await.map_err(|error| {
                    MirrorError::Clusters(format!(
                        "the topics are promoted, but could not be checked for late records: {error}"
                    ))
                })?;
            let mut late_records: BTreeMap<String, String> = BTreeMap::new();
            for (id, end) in BTreeMap::from_iter(current_ends) {
                let Some(copied) = ends.get(&id).filter(|copied| **copied < end) else { continue };
                let heading = || {
                    format!(
                        "topic {:?} is promoted, but the source received late records that may not have been copied:",
                        id.topic
                    )
                };
                let offsets = format!(" offsets {copied} to {} of partition {}.", end - 1, id.partition);
                late_records.entry(id.topic.clone()).or_insert_with(heading).push_str(&offsets);
            }
            fail_with(late_records)?;

            // Build the summary last, so that clients need not wait for its requests. No survey has run since the
            // topics were stopped.
            let mut summary = run.summary().await;
            for name in run.topics_failed_by(Cause::Deleted) {
                summary.omissions.push(format!(
                    "the promotion of topic {name:?}, which was deleted on the source: delete it on the target, or \
                     fail it over"
                ));
            }
            Ok(PromotionResult { topics: promoted, summary })
        })
    }

    /// Warns about groups that the migration may disrupt.
    async fn warn_of_clients(&self, groups: &Groups) {
        for (id, group) in groups {
            if group.is_active {
                tracing::warn!("group {id:?} still has members on the source: their commits there are not copied");
            }
            if let Some(partition) = self.partitions_ahead_on_target(id, group).await.first() {
                tracing::warn!(
                    "group {id:?} is further ahead on the target than on the source in {partition}, so its offset is \
                     unchanged"
                );
            }
        }
    }
}

impl Run {
    /// Waits until the target has matched the source's end offsets for [`QUIET_PERIOD`] and a round has completed after
    /// that, and returns those offsets. In the meantime, `problems` holds the current blockers.
    async fn wait_until_quiet(
        &self,
        groups: &mut Groups,
        problems: &Mutex<Result<(), MirrorError>>,
    ) -> Result<Ends, MirrorError> {
        let clock = self.mirror.clock();

        // `last_change_at` records when each topic's end offsets were last seen to change.
        let mut known_ends = Ends::new();
        let mut last_change_at = BTreeMap::new();
        let started_at = clock.monotonic();
        let mut has_completed_round = false;

        loop {
            self.check_failures()?;
            let ends = self.mirror.source_offsets(&self.partitions(), LATEST, Isolation::ReadUncommitted).await;
            let now = clock.monotonic();
            let readiness = ends.and_then(|ends| {
                let changed =
                    ends.iter().filter(|(id, end)| !known_ends.is_empty() && known_ends.get(*id) != Some(*end));
                last_change_at.extend(changed.map(|(id, _)| (id.topic.clone(), now)));
                last_change_at.retain(|_, at| now < *at + QUIET_PERIOD);
                known_ends = ends;
                fail_with(self.promotion_blockers(&known_ends, &last_change_at))
            });

            let is_quiet = readiness.is_ok() && now >= started_at + QUIET_PERIOD;
            *problems.lock() = readiness;
            // The end offsets are checked once more after the round, because records may have arrived during it.
            if is_quiet && has_completed_round {
                return Ok(known_ends);
            }

            has_completed_round = false;
            if is_quiet {
                let round = self.sync_round(groups).await;
                has_completed_round = round.is_ok();
                *problems.lock() = round;
            } else {
                clock.sleep(END_POLL_INTERVAL).await;
            }
        }
    }

    /// Fails if any topic has failed. A topic deleted on the source counts only if it was named explicitly, or if no
    /// other topic remains.
    fn check_failures(&self) -> Result<(), MirrorError> {
        let mut status = self.status();
        let has_others = status.topics.iter().any(|(name, topic)| name != SCHEMAS && topic.state.is_copied());
        if has_others && self.mirror.options.topics.is_none() {
            let deleted = self.topics_failed_by(Cause::Deleted);
            status.topics.retain(|name, _| !deleted.contains(name));
        }
        status.check()
    }

    /// Returns the reason that each blocked topic cannot be promoted yet. `recently_changed` lists the topics whose end
    /// offsets changed recently.
    fn promotion_blockers(
        &self,
        ends: &Ends,
        recently_changed: &BTreeMap<String, Duration>,
    ) -> BTreeMap<String, String> {
        let states = self.status().topics;
        let progress = self.progress.lock();

        let mut problems = BTreeMap::new();
        for (name, TopicStatus { state, .. }) in &states {
            let mut lag = None;
            let mut open_transaction = None;
            // The map is sorted by topic, so this range starts with the topic's partitions.
            for (id, copy) in progress.partition_copies.range(Arc::new(TopicPartition::new(name.as_str(), 0))..) {
                if id.topic != *name {
                    break;
                }
                let Some(end) = ends.get(&**id) else { break };
                if !copy.has_reached(*end) {
                    *lag.get_or_insert(0) += (end - copy.copied_to.unwrap_or(0)).max(0);
                    // Only committed records are copied, so an open transaction stops the copy at the last stable
                    // offset.
                    let blocked = copy.source_ends.filter(|source| {
                        source.last_stable_offset < source.high_watermark && copy.has_reached(source.last_stable_offset)
                    });
                    open_transaction =
                        open_transaction.or(blocked.map(|source| (source.last_stable_offset, id.partition)));
                }
            }

            let problem = match (open_transaction, lag) {
                _ if recently_changed.contains_key(name) => "is still receiving writes on the source".to_owned(),
                (Some((offset, index)), _) => {
                    format!("has an open transaction at offset {offset} of partition {index}")
                }
                (_, Some(count)) => format!("is {count} offsets behind"),
                _ if *state == State::Pending => "does not exist on the target yet".to_owned(),
                _ if *state == State::Stopping => "has an unfinished failover: run it again".to_owned(),
                _ => continue,
            };
            problems.insert(name.clone(), format!("topic {name:?} {problem}"));
        }
        problems
    }
}
