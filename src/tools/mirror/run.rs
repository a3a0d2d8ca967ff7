//! A mirror run, which concurrently copies records, surveys the topics, and copies group offsets in rounds.
//!
//! After its first survey, a run waits out any outage of either cluster, and a failed topic does not stop the others.
//! The run fails if it has nothing to copy because the target's topics exist but do not mirror this source.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::offsets::{EARLIEST, LATEST};

use super::access::Access;
use super::copier::CopyMode;
use super::groups::Groups;
use super::partition_copy::PartitionCopy;
use super::topics::{Cause, Changes, Isolation, Survey, Surveyed, partitions_of};
use super::{Mirror, MirrorError, SCHEMAS, State, Status, TopicStatus};

/// The interval between topic surveys. `ROUND_INTERVAL` is the interval between group offset rounds.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// How often waits poll the state of the partition copies.
pub(super) const POLL: Duration = Duration::from_millis(20);
/// How long `status` waits for the leaders of all partitions.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

/// The state shared by a run's concurrent tasks.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) topics: BTreeMap<String, Surveyed>,
    pub(super) partition_copies: BTreeMap<Arc<TopicPartition>, PartitionCopy>,
    /// The user-requested start offsets of partitions whose copy has not been created yet.
    requested_starts: HashMap<TopicPartition, Offset>,
    /// The number of surveys so far.
    survey_count: u64,
    pub(super) copied_records: u64,
    last_round_at: Timestamp,
    pub(super) last_transfer_at: Duration,
    /// Whether `_schemas` has been copied up to its end offset at the start of the run.
    pub(super) has_copied_schemas: bool,
    /// Whether a request has failed since the copier last refreshed that cluster's metadata.
    pub(super) is_source_metadata_stale: bool,
    pub(super) is_target_metadata_stale: bool,
    /// The groups that the last round could not copy, and the reason for each.
    pub(super) rejected_groups: BTreeMap<String, String>,
    warnings: HashSet<String>,
}

impl Progress {
    /// Returns the topic and the error message of each failed partition.
    pub(super) fn failures(&self) -> impl Iterator<Item = (&str, &str)> {
        self.partition_copies.iter().filter_map(|(id, copy)| Some((id.topic.as_str(), copy.failure.as_deref()?)))
    }

    /// Applies a survey: creates a copy for each partition of a mirroring topic, and removes the copies of other
    /// topics.
    fn apply_survey(&mut self, topics: BTreeMap<String, Surveyed>) {
        self.survey_count += 1;
        self.partition_copies.retain(|id, copy| match topics.get(&id.topic) {
            Some(Surveyed { spec: Some(spec), .. }) => {
                // A different topic id means that the topic was recreated, so the copy's position is invalid.
                let is_same = (spec.source_id, spec.target_id) == (copy.spec.source_id, copy.spec.target_id);
                copy.spec = *spec;
                is_same
            }
            // A topic that gains partitions is briefly pending, and its existing partitions keep their copies.
            topic => topic.is_some_and(|topic| topic.state == State::Pending),
        });

        for (name, topic) in &topics {
            let Some(spec) = topic.spec else { continue };
            for id in partitions_of(name, topic.partitions) {
                let start = self.requested_starts.remove(&id).unwrap_or(0);
                // Start from a unique generation, so that a response to an earlier copy of this partition is ignored.
                self.partition_copies
                    .entry(Arc::new(id))
                    .or_insert_with(|| PartitionCopy::new(spec, start, self.survey_count << 32));
            }
        }

        self.topics = topics;
    }
}

/// One run of a mirror.
#[derive(Debug)]
pub struct Run {
    pub(super) mirror: Arc<Mirror>,
    changes: Changes,
    pub(super) progress: Mutex<Progress>,
    /// Serializes surveys, so that an older result cannot overwrite a newer one.
    survey_lock: tokio::sync::Mutex<()>,
    /// The source's ACLs and quotas when they were last copied.
    pub(super) access: tokio::sync::Mutex<Access>,
}

impl Mirror {
    /// Connects to both clusters, and creates the topics that are missing on the target. Does not copy any records yet.
    ///
    /// # Errors
    /// Fails if a cluster is unreachable, the target does not support mirror topics, the ACLs cannot be copied, or
    /// there is nothing to copy because the target's topics do not mirror this source.
    pub fn begin(self: &Arc<Self>) -> BoxFuture<'_, Result<Run, MirrorError>> {
        Box::pin(async move {
            let run = self.begin_with(Changes::All).await?;
            run.check_name_conflicts()?;

            if self.options.copies_groups
                && let Some(message) = self.hidden_groups().await
            {
                run.warn_once(format!("not copied: {message}"));
            }

            Ok(run)
        })
    }

    /// Connects to both clusters and compares their topics, making only the changes that `changes` allows.
    pub(super) async fn begin_with(self: &Arc<Self>, changes: Changes) -> Result<Run, MirrorError> {
        self.target.network().any_connection().await.map_err(MirrorError::Target)?;
        self.source.network().any_connection().await.map_err(MirrorError::Source)?;

        let mut access = Access::default();
        if changes > Changes::None {
            // Copy the ACLs first, so that no record reaches the target unprotected.
            self.copy_access(&mut access).await?;
        }

        let access = tokio::sync::Mutex::new(access);
        let run =
            Run { mirror: self.clone(), changes, progress: Mutex::default(), survey_lock: Default::default(), access };
        let Survey { topics, created } = self.survey(&self.copies().await?, changes).await?;
        let starts = self.requested_starts(&created).await?;
        run.progress.lock().requested_starts = starts;
        run.progress.lock().apply_survey(topics);

        if changes > Changes::None {
            // Topics that were just created stay pending until the next survey.
            run.survey().await?;
        }
        Ok(run)
    }

    /// Returns each topic's state and lag, including the failures that a run would encounter. Changes nothing.
    ///
    /// # Errors
    /// A cluster, or the leader of a partition, cannot be reached.
    pub fn status(self: &Arc<Self>) -> BoxFuture<'_, Result<Status, MirrorError>> {
        Box::pin(async move {
            let run = self.begin_with(Changes::None).await?;

            let deadline = self.clock().monotonic() + STATUS_TIMEOUT;
            let waiting = async {
                while let Some(id) = run.first_unfetched() {
                    if self.clock().monotonic() >= deadline {
                        return Err(MirrorError::Clusters(format!(
                            "a leader of {id} did not respond within {STATUS_TIMEOUT:?}"
                        )));
                    }
                    self.clock().sleep(POLL).await;
                }
                Ok(())
            };
            tokio::select! {
                never = run.copy(CopyMode::DryRun) => match never {},
                waited = waiting => waited?,
            }

            let mut status = run.status();
            // A pending topic's lag is estimated from the source's offsets alone.
            let is_pending =
                |id: &TopicPartition| status.topics.get(&id.topic).is_some_and(|topic| topic.state == State::Pending);
            let pending: Vec<_> = run.partitions().into_iter().filter(is_pending).collect();
            let starts = self.source_offsets(&pending, EARLIEST, Isolation::ReadUncommitted).await?;
            for (id, end) in self.source_offsets(&pending, LATEST, Isolation::ReadUncommitted).await? {
                let backlog = end - starts.get(&id).unwrap_or(&0);
                status.topics.entry(id.topic.clone()).and_modify(|topic| topic.lag += backlog);
            }

            for (name, topic) in &run.progress.lock().topics {
                status.failovers.extend(topic.failover_offsets.clone().map(|ends| (name.clone(), ends)));
            }
            status.summary = run.summary().await;
            Ok(status)
        })
    }
}

impl Run {
    /// Returns the run's progress as of the latest responses.
    pub fn status(&self) -> Status {
        let progress = self.progress.lock();
        let states = progress
            .topics
            .iter()
            .map(|(name, topic)| (name.clone(), TopicStatus { state: topic.state.clone(), lag: 0 }));
        let mut topics: BTreeMap<String, TopicStatus> = states.collect();

        for (id, copy) in &progress.partition_copies {
            if let Some(TopicStatus { state, lag }) = topics.get_mut(&id.topic) {
                *lag += copy.lag();
                if let Some(failure) = &copy.failure {
                    *state = State::Failed(failure.clone());
                }
            }
        }

        Status {
            topics,
            copied_records: progress.copied_records,
            last_round_at: progress.last_round_at,
            ..Status::default()
        }
    }

    /// Returns when a slow fetch or append last advanced, on the monotonic clock; zero if none has.
    pub fn last_transfer(&self) -> Duration {
        self.progress.lock().last_transfer_at
    }

    /// Returns the topics that have failed for this cause.
    pub(super) fn topics_failed_by(&self, cause: Cause) -> BTreeSet<String> {
        let progress = self.progress.lock();
        let failed = progress.topics.iter().filter(|(_, topic)| topic.cause == Some(cause));
        failed.map(|(name, _)| name.clone()).collect()
    }

    /// Fails if nothing but `_schemas` can be copied, and a selected topic exists on the target without mirroring this
    /// source.
    fn check_name_conflicts(&self) -> Result<(), MirrorError> {
        let status = self.status();
        let is_idle = status.topics.iter().all(|(name, topic)| name == SCHEMAS || !topic.state.is_copied());
        if is_idle && !self.topics_failed_by(Cause::NameConflict).is_empty() { status.check() } else { Ok(()) }
    }

    /// Returns whether all topics are writable, ignoring those deleted on the source.
    fn has_ended(&self) -> bool {
        let topics = &self.progress.lock().topics;
        let is_stopped = |topic: &Surveyed| topic.state == State::Stopped;
        topics.values().any(is_stopped)
            && topics.values().all(|topic| is_stopped(topic) || topic.cause == Some(Cause::Deleted))
    }

    /// Copies until all topics are stopped. If `is_once` is set, returns after one complete round.
    ///
    /// # Errors
    /// Reports the failed topics if `is_once` is set, or if none of the target's topics mirror this source.
    pub fn run(&self, is_once: bool) -> BoxFuture<'_, Result<(), MirrorError>> {
        Box::pin(async move {
            let rounds = async {
                let mut groups = Groups::new();
                loop {
                    match self.sync_round(&mut groups).await {
                        Ok(()) if is_once => return self.status().check(),
                        Ok(()) => {
                            self.progress.lock().last_round_at = self.mirror.clock().now();
                            self.mirror.clock().sleep(ROUND_INTERVAL).await;
                        }
                        // A cluster rejected the ACLs, and retrying would not help.
                        Err(error @ MirrorError::Clusters(_)) if is_once => return Err(error),
                        Err(error) => self.back_off_after(&error).await,
                    }
                }
            };

            tokio::select! {
                never = self.copy(CopyMode::Append) => match never {},
                ended = self.survey_until_stopped() => {
                    ended.and_then(|()| if is_once { self.status().check() } else { Ok(()) })
                }
                checked = rounds => checked,
            }
        })
    }

    async fn back_off_after(&self, error: &MirrorError) {
        self.warn_once(format!("{error}; trying again"));
        self.mirror.clock().sleep(SURVEY_INTERVAL / 4).await;
    }

    /// Compares both clusters' topics periodically, and logs their failures, until the run has ended.
    async fn survey_until_stopped(&self) -> Result<(), MirrorError> {
        loop {
            if self.has_ended() {
                return Ok(());
            }
            self.check_name_conflicts()?;

            let topics = self.status().topics;
            for failure in topics.values().filter_map(|topic| topic.state.failure()) {
                self.warn_once(failure.to_owned());
            }

            // A pending topic is not copied until the next survey, so survey sooner.
            let is_pending = topics.values().any(|topic| topic.state == State::Pending);
            self.mirror.clock().sleep(if is_pending { SURVEY_INTERVAL / 10 } else { SURVEY_INTERVAL }).await;
            if let Err(error) = self.survey().await {
                self.warn_once(format!("{error}; trying again"));
            }
        }
    }

    /// Surveys the topics periodically until the future is dropped.
    pub(super) async fn keep_surveying(&self) -> Infallible {
        // The caller reads any failures from the status.
        let _ = self.survey_until_stopped().await;
        std::future::pending().await
    }

    /// Surveys the topics, repeating until a survey creates no new topic.
    pub(super) async fn survey(&self) -> Result<(), MirrorError> {
        let _survey_guard = self.survey_lock.lock().await;
        loop {
            let copies = self.mirror.copies().await?;
            {
                // Apply failovers first, because that does not require the source, which may be gone.
                let mut progress = self.progress.lock();
                let mut topics = progress.topics.clone();
                for (name, topic) in topics.iter_mut().filter(|(_, topic)| topic.cause != Some(Cause::NameConflict)) {
                    if let Some(state) = copies.ended_state(name) {
                        *topic = state.into();
                    }
                }
                progress.apply_survey(topics);
            }

            let Survey { topics, created } = self.mirror.survey(&copies, self.changes).await?;
            self.progress.lock().apply_survey(topics);
            if created.is_empty() {
                return Ok(());
            }
        }
    }

    /// Returns the source partitions of all topics that are being copied, or are about to be.
    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        let states = self.status().topics;
        let progress = self.progress.lock();
        let is_healthy = |name: &str| states.get(name).is_some_and(|topic| topic.state.failure().is_none());
        let topics = progress.topics.iter().filter(|(name, _)| is_healthy(name));
        topics.flat_map(|(name, topic)| partitions_of(name, topic.partitions)).collect()
    }

    /// Returns the first mirroring partition whose source offsets are not known yet.
    fn first_unfetched(&self) -> Option<Arc<TopicPartition>> {
        let states = self.status().topics;
        let progress = self.progress.lock();

        let is_mirroring =
            |id: &TopicPartition| states.get(&id.topic).is_some_and(|topic| topic.state == State::Mirroring);
        let (id, _) =
            progress.partition_copies.iter().find(|(id, copy)| copy.source_ends.is_none() && is_mirroring(id))?;
        Some(id.clone())
    }

    /// Logs a warning, unless this run has logged it before.
    pub(super) fn warn_once(&self, message: String) {
        let warnings = &mut self.progress.lock().warnings;
        if warnings.len() >= 10_000 {
            warnings.clear();
        }
        if !warnings.contains(&message) {
            tracing::warn!("{message}");
            warnings.insert(message);
        }
    }
}
