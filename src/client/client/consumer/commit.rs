//! Offset commits: explicit, periodic (auto-commit), and before partitions are revoked.
//!
//! A group member's commits carry its identity, so the coordinator can reject commits from a removed member. Commits
//! are serialized, so an older commit cannot overtake a newer one. An offset carries the id of the topic it was read
//! from, if known, to avoid committing it to a recreated topic with the same name.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use strandline_common::ids::{TopicPartition, Uuid};
use strandline_network::offsets::{self, CommittedOffset, ConsumerGroupMetadata};
use tokio::task::JoinHandle;

use super::group::{GroupMembershipDriver, SharedGroupState};
use super::{Consumer, RebalanceEvent};
use crate::{ClientError, Result};

type OffsetsToCommit = HashMap<TopicPartition, CommittedOffset>;

/// The caller's latest commits that carried metadata. Committing a position at the same offset preserves the metadata.
pub(super) type CommitMetadata = OffsetsToCommit;

/// Returns the positions to commit, reusing the metadata of any earlier commit of the same offset.
fn with_saved_metadata(
    positions: impl Iterator<Item = (TopicPartition, CommittedOffset)>,
    saved: &CommitMetadata,
) -> CommitMetadata {
    let mut offsets = CommitMetadata::new();
    for (partition, position) in positions {
        let previous = saved.get(&partition).filter(|previous| previous.offset == position.offset);
        let position = CommittedOffset { topic_id: position.topic_id, ..previous.cloned().unwrap_or(position) };
        offsets.insert(partition, position);
    }
    offsets
}

/// The background commit that runs before partitions are revoked. It is aborted on drop.
#[derive(Debug)]
pub(super) struct PreRevokeCommitTask {
    has_ended: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Drop for PreRevokeCommitTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What a commit does with the metadata that was last committed with the same offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SavedMetadata {
    Keep,
    Replace,
}

impl Consumer {
    /// Returns the monotonic time of the next auto-commit, or `None` if auto-commit is disabled or there is no group.
    pub(super) fn next_auto_commit(&self) -> Option<Duration> {
        (self.config.auto_commit.is_some() && self.group.is_some()).then_some(self.next_commit_at)
    }

    /// Sets the auto-commit interval and returns the previous one. `None` disables auto-commit.
    pub fn set_auto_commit(&mut self, interval: Option<Duration>) -> Option<Duration> {
        self.next_commit_at = self.now() + interval.unwrap_or_default();
        std::mem::replace(&mut Arc::make_mut(&mut self.config).auto_commit, interval)
    }

    /// Commits the positions in the background, if the interval has passed.
    pub(super) fn auto_commit(&mut self) {
        if self.next_auto_commit().is_none_or(|at| self.now() < at) {
            return;
        }
        self.next_commit_at = self.now() + self.config.auto_commit.unwrap_or_default();

        let Some((committer, member)) = self.commit_context() else { return };
        // If a commit is still in progress, the next one will include these offsets.
        let Ok(commit_guard) = self.commit_lock.clone().try_lock_owned() else { return };
        let offsets = with_saved_metadata(self.assignment.lock().positions(), &commit_guard);
        if offsets.is_empty() {
            return;
        }

        let network = self.network.clone();
        let metrics = self.metrics();
        let started_at = self.now();
        self.network.spawn(async move {
            let _commit_guard = commit_guard;
            let committed = match member {
                Some(member) => member.commit_once(&committer, &offsets).await,
                None => offsets::commit_once(&network, &committer, &offsets).await,
            };
            metrics.record_commit(started_at, &committed);

            // The next commit includes these offsets, so only repeated failures are logged.
            let subject = format!("auto-commit for group {}", committer.group);
            match committed {
                Err(error) if !error.is_missing_topic() => network.record_error(&subject, &error),
                _ => network.connection_errors().record_recovery(&subject),
            }
        });
    }

    /// Commits the positions before partitions are revoked, if auto-commit is enabled.
    pub(super) fn commit_before_revoke(&self) -> impl Future<Output = ()> + Send + use<> {
        let group = self.config.group_id.clone();
        let commit = (self.config.auto_commit.is_some() && self.group.is_some()).then(|| self.commit(None));
        async move {
            let Some(commit) = commit else { return };
            match commit.await {
                Ok(()) => {}
                // The topic no longer exists, so its offsets are not needed.
                Err(error) if error.is_missing_topic() => tracing::debug!(%error, "a deleted topic keeps no offsets"),
                Err(error) => tracing::warn!(group, %error, "could not commit offsets before partitions were revoked"),
            }
        }
    }

    /// Starts a background commit if auto-commit is enabled, and holds `events` back for a poll after that commit.
    /// Otherwise, returns `events` immediately.
    pub(super) fn defer_until_pre_revoke_commit(&mut self, events: Vec<RebalanceEvent>) -> Vec<RebalanceEvent> {
        if self.config.auto_commit.is_none() {
            return events;
        }

        let commit = self.commit_before_revoke();
        let caller_wakeup = self.caller_wakeup.clone();
        let has_ended = Arc::new(AtomicBool::new(false));
        let task_ended = has_ended.clone();
        let task = self.network.spawn(async move {
            commit.await;
            task_ended.store(true, Ordering::Release);
            caller_wakeup.notify_one();
        });
        self.pre_revoke_commit = Some(PreRevokeCommitTask { has_ended, task });
        self.deferred_events = events;
        Vec::new()
    }

    /// Returns `true` unless the pre-revoke commit is still in progress.
    pub(super) fn has_pre_revoke_commit_ended(&mut self) -> bool {
        self.pre_revoke_commit.take_if(|commit| commit.has_ended.load(Ordering::Acquire));
        self.pre_revoke_commit.is_none()
    }

    /// Returns the identity used for commits, including transactional commits; `None` without a group.
    ///
    /// A consumer that was removed from its group keeps its old identity until it rejoins, so that the coordinator
    /// rejects its commits.
    pub fn committer(&self) -> Option<ConsumerGroupMetadata> {
        self.commit_context().map(|(committer, _)| committer)
    }

    /// Returns the identity for commits, plus the shared group state if the consumer is a group member.
    fn commit_context(&self) -> Option<(ConsumerGroupMetadata, Option<Arc<SharedGroupState>>)> {
        let GroupMembershipDriver { shared, .. } = self.group.as_ref()?;
        let id = self.config.group_id.as_ref()?;
        if self.subscription.is_shared() {
            Some((shared.committer(), Some(shared.clone())))
        } else {
            Some((ConsumerGroupMetadata::non_member(id), None))
        }
    }

    /// Commits `offsets`, or the current positions if `None`, waiting up to `default.api.timeout.ms`. The future does
    /// not borrow the consumer, so polling can continue concurrently.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] without a group; [`strandline_protocol::ErrorCode::ILLEGAL_GENERATION`],
    /// [`strandline_protocol::ErrorCode::UNKNOWN_MEMBER_ID`] and
    /// [`strandline_protocol::ErrorCode::REBALANCE_IN_PROGRESS`] if the partitions belong to another member, or soon
    /// will.
    pub fn commit(&self, offsets: Option<OffsetsToCommit>) -> impl Future<Output = Result<()>> + Send + use<> {
        self.commit_with(offsets, SavedMetadata::Replace)
    }

    /// Commits positions that the caller tracks itself. As in [`Consumer::commit`] without offsets, a position that was
    /// already committed with metadata keeps that metadata.
    ///
    /// # Errors
    /// Same as [`Consumer::commit`].
    pub fn commit_positions(&self, positions: OffsetsToCommit) -> impl Future<Output = Result<()>> + Send + use<> {
        self.commit_with(Some(positions), SavedMetadata::Keep)
    }

    /// Replaces topic ids that this consumer has never read from, because a message may come from another cluster. If
    /// `are_positions`, the replacement is the id of the topic that the partition was last read from. Otherwise the id
    /// is cleared, and the offset is committed by topic name.
    pub fn with_topic_ids(&self, mut offsets: OffsetsToCommit, are_positions: bool) -> OffsetsToCommit {
        let assignment = self.assignment.lock();
        for (name, offset) in &mut offsets {
            if assignment.read_topics.contains(&offset.topic_id) {
                continue;
            }
            offset.topic_id = match assignment.get(name) {
                Some(partition) if are_positions => partition.returned_topic_id,
                _ => Uuid::ZERO,
            };
        }
        offsets
    }

    /// Returns a future that commits `offsets`, or the current positions if `None`. `metadata` selects whether the
    /// commit reuses the metadata strings of earlier commits or supplies its own.
    fn commit_with(
        &self,
        offsets: Option<OffsetsToCommit>,
        metadata: SavedMetadata,
    ) -> impl Future<Output = Result<()>> + Send + use<> {
        let no_group = || ClientError::invalid("group.id is not set: set it to commit offsets");
        let committing = self.check_open().and_then(|()| self.commit_context().ok_or_else(no_group));
        let network = self.network.clone();
        let config = self.config.clone();
        let assignment = self.assignment.clone();
        let commit_lock = self.commit_lock.clone();
        let metrics = self.metrics();

        async move {
            let (committer, member) = committing?;
            // Read the positions only after taking the lock, so that older positions cannot overwrite a newer commit.
            let mut saved_metadata = commit_lock.lock().await;
            let offsets = match offsets {
                Some(positions) if metadata == SavedMetadata::Keep => {
                    with_saved_metadata(positions.into_iter(), &saved_metadata)
                }
                Some(offsets) => {
                    let with_metadata = offsets.iter().filter(|(_, offset)| !offset.metadata.is_empty());
                    saved_metadata.extend(with_metadata.map(|(partition, offset)| (partition.clone(), offset.clone())));
                    offsets
                }
                None => with_saved_metadata(assignment.lock().positions(), &saved_metadata),
            };

            let started_at = network.connector().clock.monotonic();
            let committed = match member {
                Some(member) => member.commit(committer, &offsets, config.api_timeout).await,
                None => offsets::commit(&network, &committer, &offsets, config.api_timeout).await,
            };
            if !offsets.is_empty() {
                metrics.record_commit(started_at, &committed);
            }
            committed
        }
    }
}
