//! Copies consumer group offsets in periodic rounds.
//!
//! ```text
//! read the offsets -> read the source's high watermarks -> wait until the copy has reached them -> commit
//! ```
//! A consumer produces its output before it commits, so this order guarantees that no group is ahead of its output
//! after a failover. A group's offset is rewound on the target only if it was rewound on the source between two rounds,
//! so consumers can migrate to the target before producers.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_config::topic as key;
use strandline_connection::{ClientError, Result as ClientResult};
use strandline_network::offsets::{self, CommittedOffset, LATEST};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::describe_groups::DescribeGroupsRequest;

use super::configs::{self, Edits};
use super::run::{POLL, Run};
use super::topics::Isolation;
use super::{CALL_TIMEOUT, Mirror, MirrorError, State};

/// How long a round waits before it warns about the open transaction that blocks it.
const BLOCKED_WARNING_DELAY: Duration = Duration::from_secs(10);
/// The maximum number of groups with requests in flight.
const CONCURRENT_GROUPS: usize = 256;

type Offsets = HashMap<TopicPartition, CommittedOffset>;

/// A group's offsets on the source.
#[derive(Debug, Clone)]
pub(super) struct Group {
    is_share_group: bool,
    /// Whether the group has members on the source.
    pub(super) is_active: bool,
    offsets: Offsets,
}

/// The groups of a round, by id.
pub(super) type Groups = BTreeMap<String, Group>;

async fn offsets_of(cluster: &strandline_admin::Admin, id: &str, is_share_group: bool) -> ClientResult<Offsets> {
    let offsets = if is_share_group {
        cluster.share_start_offsets(id).await.map(|starts| {
            starts.into_iter().map(|(partition, start)| (partition, CommittedOffset::new(start))).collect()
        })
    } else {
        cluster.group_offsets(id, None).await
    };

    match offsets {
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(Offsets::new()),
        offsets => offsets,
    }
}

/// Runs one request per group, and returns the results in order. Stops early after a retriable error, which ends the round.
async fn concurrently<T>(requests: Vec<impl Future<Output = ClientResult<T>>>) -> Vec<ClientResult<T>> {
    let mut results: Vec<ClientResult<T>> = Vec::new();
    let mut requests = requests.into_iter();
    while requests.len() > 0 && !results.iter().any(|result| result.as_ref().is_err_and(ClientError::retriable)) {
        results.extend(join_all(requests.by_ref().take(CONCURRENT_GROUPS)).await);
    }
    results
}

/// Returns the offsets to commit on the target. `latest` and `earlier` are the source's offsets in this round and the
/// previous one, and `current` are the target's.
fn changes(latest: &Offsets, earlier: Option<&Offsets>, current: &Offsets) -> Offsets {
    // An offset moves backward on the target only if it did so on the source, as after an offset reset.
    let needs_commit = |(id, offset): &(&TopicPartition, &CommittedOffset)| {
        let has_gone_back =
            earlier.and_then(|earlier| earlier.get(id)).is_some_and(|previous| previous.offset > offset.offset);
        let is_behind = |target: &CommittedOffset| target.offset < offset.offset;
        let has_other_metadata =
            |target: &CommittedOffset| target.offset == offset.offset && target.metadata != offset.metadata;
        has_gone_back || current.get(id).is_none_or(|target| is_behind(target) || has_other_metadata(target))
    };

    // Drop the leader epoch: the source's may be higher than the target's, and the Java consumer would then read
    // nothing.
    let commit = |source: &CommittedOffset| CommittedOffset {
        metadata: source.metadata.clone(),
        ..CommittedOffset::new(source.offset)
    };
    latest.iter().filter(needs_commit).map(|(id, offset)| (id.clone(), commit(offset))).collect()
}

impl Mirror {
    /// Returns a warning if the source may be hiding groups. A broker lists only the groups that the user may describe.
    pub(super) async fn hidden_groups(&self) -> Option<String> {
        // Only a wildcard ACL matches the group name `*`. Any broker checks authorization before it looks up the group.
        let request = DescribeGroupsRequest { groups: vec!["*".into()], ..Default::default() };
        let source = self.source.network();
        let message = match offsets::retrying(source, CALL_TIMEOUT, || source.call_any(&request)).await {
            Ok(response)
                if response.groups.iter().any(|group| group.error_code == ErrorCode::GROUP_AUTHORIZATION_FAILED) =>
            {
                "any groups that the source hides from its user, who lacks Describe on all groups".to_owned()
            }
            Ok(_) => return None,
            Err(error) => format!("any groups that the source hides, which could not be checked: {error}"),
        };
        Some(message)
    }

    /// Returns the partitions in which a group's offset is higher on the target than on the source.
    pub(super) async fn partitions_ahead_on_target(&self, id: &str, group: &Group) -> Vec<TopicPartition> {
        let target_offsets = offsets_of(&self.target, id, group.is_share_group).await.unwrap_or_default();
        let is_further = |(id, target): &(TopicPartition, CommittedOffset)| {
            group.offsets.get(id).is_some_and(|source| source.offset < target.offset)
        };
        let mut further: Vec<_> = target_offsets.into_iter().filter(is_further).map(|(id, _)| id).collect();
        further.sort();
        further
    }
}

/// A partition that has not reached its mark.
struct LaggingPartition<'a> {
    id: &'a TopicPartition,
    /// The offset of the open transaction that blocks the partition, if any.
    blocked_at: Option<Offset>,
}

impl Run {
    /// Runs one round. `previous` holds the previous round's groups, and is updated to this round's.
    pub(super) async fn sync_round(&self, previous: &mut Groups) -> Result<(), MirrorError> {
        let started_at = self.mirror.clock().now();
        self.mirror.copy_access(&mut *self.access.lock().await).await?;
        self.progress.lock().rejected_groups.clear();
        let mut groups = if self.mirror.options.copies_groups { self.read_groups().await? } else { Groups::new() };

        // Survey after reading the groups, because a newly created topic or partition may contain their output.
        self.survey().await?;
        // The marks are the source's end offsets. Commit group offsets only after the records up to the marks are
        // copied, so that no group is ahead of the target's log.
        let marks = self.mirror.source_offsets(&self.partitions(), LATEST, Isolation::ReadUncommitted).await?;
        self.wait_until_copied(&marks).await;

        // The wait may have ended only because a failover stopped the topics, so check their state again.
        self.survey().await?;
        let states = self.status().topics;
        let has_state = |id: &TopicPartition, state| states.get(&id.topic).is_some_and(|topic| topic.state == state);
        if marks.keys().any(|id| has_state(id, State::Stopping) || has_state(id, State::Stopped)) {
            return Ok(());
        }
        self.save_synced(&marks, started_at).await?;

        for group in groups.values_mut() {
            group.offsets.retain(|id, _| has_state(id, State::Mirroring) && marks.contains_key(id));
            for (id, committed) in &mut group.offsets {
                committed.offset = committed.offset.min(marks.get(id).copied().unwrap_or(0));
            }
        }

        let commits = groups.iter().map(|(id, group)| self.commit(id, group, previous.get(id))).collect();
        for (id, committed) in groups.keys().zip(concurrently(commits).await) {
            match committed {
                Err(error) if error.retriable() => return Err(MirrorError::Target(error)),
                // The group has members on the target, which commit their own offsets.
                Err(error)
                    if matches!(error.code(), Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::NON_EMPTY_GROUP)) => {}
                Err(error) => self.skip_group(id, "target", "Read", &error),
                Ok(()) => {}
            }
        }

        groups.retain(|_, group| !group.offsets.is_empty());
        *previous = groups;
        Ok(())
    }

    fn skip_group(&self, group: &str, side: &str, operation: &str, error: &ClientError) {
        let reason = match error.code() {
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => format!("the {side}'s user needs {operation} on it"),
            _ => format!("the {side} rejected it: {error}"),
        };
        self.warn_once(format!("group {group:?} is not copied: {reason}"));
        self.progress.lock().rejected_groups.insert(group.to_owned(), reason);
    }

    async fn read_groups(&self) -> Result<Groups, MirrorError> {
        let mut groups = Groups::new();
        let source = &self.mirror.source;
        let listings = source.list_groups().await.map_err(MirrorError::Source)?;
        let requests = listings.iter().map(|listed| offsets_of(source, &listed.id, listed.is_share_group())).collect();
        let results = concurrently(requests).await;

        for (listed, offsets) in listings.into_iter().zip(results) {
            let is_share_group = listed.is_share_group();
            let is_active = !["", "Empty", "Dead"].contains(&&*listed.state);
            match offsets {
                Ok(offsets) => drop(groups.insert(listed.id, Group { is_share_group, is_active, offsets })),
                Err(error) if error.retriable() => return Err(MirrorError::Source(error)),
                Err(error) => self.skip_group(&listed.id, "source", "Describe", &error),
            }
        }
        Ok(groups)
    }

    async fn commit(&self, id: &str, group: &Group, before: Option<&Group>) -> ClientResult<()> {
        if group.offsets.is_empty() {
            return Ok(());
        }
        let target = &self.mirror.target;
        let current = offsets_of(target, id, group.is_share_group).await?;
        match changes(&group.offsets, before.map(|before| &before.offsets), &current) {
            due if due.is_empty() => Ok(()),
            due if group.is_share_group => target.alter_share_group_offsets(id, &due).await,
            due => target.alter_group_offsets(id, &due).await,
        }
    }

    /// Waits until every mirrored partition has been copied up to its offset in `marks`.
    async fn wait_until_copied(&self, marks: &HashMap<TopicPartition, Offset>) {
        let clock = self.mirror.clock();
        let warn_at = clock.monotonic() + BLOCKED_WARNING_DELAY;
        while let Some(LaggingPartition { id, blocked_at }) = self.first_behind(marks) {
            if let Some(stable) = blocked_at
                && clock.monotonic() >= warn_at
            {
                self.warn_once(format!(
                    "the mirror is waiting for an open transaction at offset {stable} of {id} in the source"
                ));
            }
            clock.sleep(POLL).await;
        }
    }

    /// Returns a partition that has not reached its mark, which is the source's end offset at the start of the round.
    fn first_behind<'a>(&self, marks: &'a HashMap<TopicPartition, Offset>) -> Option<LaggingPartition<'a>> {
        let states = self.status().topics;
        let progress = self.progress.lock();
        let is_copied = |id: &TopicPartition| states.get(&id.topic).is_some_and(|topic| topic.state.is_copied());

        let behind = marks.iter().filter(|(id, _)| is_copied(id)).filter_map(|(id, mark)| {
            match progress.partition_copies.get(id) {
                None => Some(LaggingPartition { id, blocked_at: None }),
                Some(copy) if copy.has_reached(*mark) => None,
                Some(copy) => {
                    let last_stable_offset = copy.source_ends.map(|ends| ends.last_stable_offset);
                    Some(LaggingPartition {
                        id,
                        blocked_at: last_stable_offset.filter(|stable| copy.has_reached(*stable)),
                    })
                }
            }
        });

        // Prefer a partition that a transaction blocks, because that explains the wait.
        behind.max_by_key(|lagging| (lagging.blocked_at.is_some(), lagging.id))
    }

    /// Updates `mirror.synced.ms` on compacted topics whose stored value is older than a tenth of
    /// `delete.retention.ms`.
    async fn save_synced(&self, marks: &HashMap<TopicPartition, Offset>, time: Timestamp) -> Result<(), MirrorError> {
        let due: BTreeMap<String, Edits> = {
            let states = self.status().topics;
            let progress = self.progress.lock();
            let partition_copies = progress.partition_copies.iter().filter(|(id, copy)| {
                let is_old = copy
                    .spec
                    .delete_retention_ms
                    .is_some_and(|retention_ms| time - copy.spec.synced_at > retention_ms / 10);
                is_old
                    && marks.contains_key(&***id)
                    && states.get(&id.topic).is_some_and(|topic| topic.state == State::Mirroring)
            });
            let synced = configs::setting([(key::MIRROR_SYNCED_MS.name(), &time.to_string())]);
            partition_copies.map(|(id, _)| (id.topic.clone(), synced.clone())).collect()
        };

        for (topic, error) in configs::alter(&self.mirror.target, &due).await? {
            self.warn_once(format!("could not save the last sync time of topic {topic:?}: {error}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets(offset: Option<Offset>) -> Offsets {
        let committed = |offset| CommittedOffset { leader_epoch: 7, ..CommittedOffset::new(offset) };
        offset.map(|offset| (TopicPartition::new("orders", 0), committed(offset))).into_iter().collect()
    }

    #[test]
    fn offset_is_rewound_only_if_it_was_rewound_on_the_source() {
        let due = |before: Option<Offset>, now, here| {
            let due = changes(&offsets(Some(now)), Some(&offsets(before)), &offsets(here));
            due.into_values().next().map(|committed| (committed.offset, committed.leader_epoch))
        };
        assert_eq!(due(None, 5, None), Some((5, -1)));
        assert_eq!(due(Some(3), 5, Some(3)), Some((5, -1)));
        assert_eq!(due(Some(5), 5, Some(5)), None);
        assert_eq!(due(None, 5, Some(8)), None, "the group has moved, and the mirror has restarted");
        assert_eq!(due(Some(4), 5, Some(8)), None);
        assert_eq!(due(Some(9), 5, Some(9)), Some((5, -1)));
    }
}
