//! Topic incarnations in an object store: how one continues another, and when their shared objects are deleted.
//!
//! An incarnation is one instance of a topic in one cluster, with its own directory. A fork or a restore starts a new
//! incarnation, whose first state identifies its origin and may reference the origin's objects. An incarnation never
//! creates objects in another incarnation's directory, but may delete objects there that are no longer referenced.
//!
//! ```text
//! adopt    1. read the origin's state   2. write a state with its objects   3. reread the origin's state
//! release  1. write a state without the objects   2. read all incarnations' states   3. delete unreferenced objects
//! ```
//! Both operations write before their final read. If they run concurrently, either the release sees the new reference,
//! or the adoption sees that the objects were released and omits them. If two incarnations release the same object, at
//! least one of them deletes it.
//!
//! The references of a *replaced* incarnation are ignored. An incarnation is replaced if a later one continues it under
//! the same cluster id, and it has written nothing since. Its cluster lost its disks, so it would never release
//! anything.
//!
//! Crash: an interrupted release is retried, because its objects are listed in a state's `garbage`. When a topic is
//! deleted, its state is marked as deleted first, and the state files are removed last.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use strandline_common::ids::Offset;
use strandline_config::tiered::TopicOrigin;
use strandline_store::{TABLES, cluster_tables_dir};

use super::files::{RemoteSegmentStore, RemoteStorageError};
use super::names::{self, RemotePartitionDir};
use super::state::{ParentTopicIncarnation, RemoteLogState};

/// A state file's number and contents.
pub type VersionedRemoteLogState = (u64, RemoteLogState);

/// The maximum number of ancestors to follow for a partition without a state. This guards against cycles in a corrupt
/// store.
const MAX_ANCESTORS: usize = 64;

/// Returns whether `later` continues the incarnation in `topic_dir`, and that incarnation has written nothing since.
/// `number` is the incarnation's latest state number.
pub(super) fn is_continued_by(topic_dir: &str, number: Option<u64>, later: &RemoteLogState) -> bool {
    later.ancestor().is_some_and(|ancestor| {
        // States from earlier releases do not record the origin's state number.
        ancestor.folder == topic_dir && !ancestor.is_fork && (later.origin.is_none() || ancestor.state == number)
    })
}

/// Maps each replaced incarnation to its successor.
fn successors(
    incarnations: &BTreeMap<RemotePartitionDir, VersionedRemoteLogState>,
) -> BTreeMap<&RemotePartitionDir, &RemotePartitionDir> {
    let mut successors = BTreeMap::new();
    for (name, (number, _)) in incarnations {
        let topic_dir = name.topic_prefix();
        let successor = incarnations.iter().find(|(later, (_, state))| {
            later.cluster_id == name.cluster_id && is_continued_by(&topic_dir, Some(*number), state)
        });
        if let Some((later, _)) = successor {
            successors.insert(name, later);
        }
    }
    successors
}

/// Returns the incarnation from which a restored incarnation inherits the states that it has not written itself.
fn inherits_from(states: &BTreeMap<i32, VersionedRemoteLogState>) -> Option<RemotePartitionDir> {
    let ancestor = states.values().find_map(|(_, state)| state.ancestor())?;
    if ancestor.is_complete || ancestor.is_fork {
        return None;
    }
    RemotePartitionDir::from_topic_prefix(&ancestor.folder, 0)
}

impl RemoteSegmentStore {
    /// Returns a partition's directory in every incarnation of its topic in `clusters`.
    async fn incarnation_dirs(
        &self,
        name: &RemotePartitionDir,
        clusters: Vec<String>,
    ) -> Result<Vec<RemotePartitionDir>, RemoteStorageError> {
        let mut found = Vec::new();
        for cluster_id in clusters {
            for (topic, topic_id) in self.topics(&cluster_id).await? {
                if topic == name.topic {
                    found.push(RemotePartitionDir { cluster_id: cluster_id.clone(), topic_id, ..name.clone() });
                }
            }
        }
        Ok(found)
    }

    /// Returns a partition's latest state in each incarnation of its topic.
    async fn incarnation_states(
        &self,
        name: &RemotePartitionDir,
    ) -> Result<BTreeMap<RemotePartitionDir, VersionedRemoteLogState>, RemoteStorageError> {
        let mut states = BTreeMap::new();
        for incarnation in self.incarnation_dirs(name, self.clusters().await?).await? {
            if let Some(found) = self.newest_state(&incarnation).await? {
                states.insert(incarnation, found);
            }
        }
        Ok(states)
    }

    /// Returns the generation for a new incarnation: one more than the highest generation of any other topic with the
    /// same name in the cluster.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn next_generation<'a>(
        &'a self,
        name: &'a RemotePartitionDir,
    ) -> BoxFuture<'a, Result<u32, RemoteStorageError>> {
        Box::pin(async move {
            let mut latest = 0;
            for incarnation in self.incarnation_dirs(name, vec![name.cluster_id.clone()]).await? {
                if incarnation.topic_id != name.topic_id {
                    let states = self.partitions(&incarnation).await?;
                    latest = states.values().map(|(_, state)| state.generation).fold(latest, u32::max);
                }
            }
            Ok(latest.saturating_add(1))
        })
    }

    /// Returns the latest state of each of an incarnation's partitions. If the incarnation was restored from the store,
    /// a partition without its own state inherits the origin's state.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn with_inherited<'a>(
        &'a self,
        own_states: &'a BTreeMap<i32, VersionedRemoteLogState>,
    ) -> BoxFuture<'a, Result<BTreeMap<i32, RemoteLogState>, RemoteStorageError>> {
        Box::pin(async move {
            let mut states: BTreeMap<_, _> =
                own_states.iter().map(|(index, (_, state))| (*index, state.clone())).collect();
            let partition_count = states.values().map(|state| state.topic.partitions).max().unwrap_or(0);

            let mut origin = inherits_from(own_states);
            for _ in 0..MAX_ANCESTORS {
                let Some(origin_dir) = origin else { break };
                if (0..partition_count).all(|index| states.contains_key(&index)) {
                    break;
                }

                let origin_states = self.partitions(&origin_dir).await?;
                origin = inherits_from(&origin_states);
                for (index, (_, state)) in origin_states {
                    if !state.is_deleted() {
                        states.entry(index).or_insert(state);
                    }
                }
            }

            Ok(states)
        })
    }

    /// Computes a partition's initial state in a new incarnation, without writing it. A segment that extends past the
    /// origin's end offset is omitted if `whole_segments` is set, and is otherwise truncated at that offset.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn inherited<'a>(
        &'a self,
        name: &'a RemotePartitionDir,
        origin: &'a TopicOrigin,
        whole_segments: bool,
    ) -> BoxFuture<'a, Result<RemoteLogState, RemoteStorageError>> {
        Box::pin(async move {
            let Some(origin_dir) = RemotePartitionDir::from_topic_prefix(&origin.folder, name.partition) else {
                return Ok(RemoteLogState::none());
            };

            let end = origin.end_of(name.partition);
            let newest = self.newest_state(&origin_dir).await?;
            let ancestor = ParentTopicIncarnation {
                folder: origin.folder.clone(),
                state: newest.as_ref().map(|(number, _)| *number),
                end,
                is_fork: origin.is_fork,
                is_complete: origin.is_complete,
            };

            let origin_state = match newest {
                _ if origin.is_complete || end == Some(0) => None,
                Some((_, state)) => Some(state),
                // The origin has no state for this partition, but may itself have inherited one.
                None => self.with_inherited(&self.partitions(&origin_dir).await?).await?.remove(&name.partition),
            };
            let RemoteLogState { log_start, mut segments, topic, .. } = origin_state.unwrap_or_default();
            let end = end.unwrap_or(Offset::MAX);
            segments.retain(|segment| !whole_segments || segment.end <= end);

            let mut state = RemoteLogState {
                log_start: log_start.min(end),
                segments,
                topic,
                origin: Some(ancestor),
                ..RemoteLogState::none()
            };
            state.end_at(end);
            state.advance_log_start(state.log_start);
            Ok(state)
        })
    }

    /// Returns the latest state of a partition that continues `origin`, first writing the initial state if there is
    /// none.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn adopt<'a>(
        &'a self,
        name: &'a RemotePartitionDir,
        origin: &'a TopicOrigin,
        whole_segments: bool,
    ) -> BoxFuture<'a, Result<VersionedRemoteLogState, RemoteStorageError>> {
        Box::pin(async move {
            let generation = self.next_generation(name).await?;
            let mut state = RemoteLogState { generation, ..self.inherited(name, origin, whole_segments).await? };
            let mut number = 0;

            loop {
                if !self.create_state(name, number, &state).await? {
                    match self.newest_state(name).await? {
                        Some(found) => return Ok(found),
                        None => continue,
                    }
                }

                if state.segments.is_empty() {
                    return Ok((number, state));
                }

                let current = self.inherited(name, origin, whole_segments).await?;
                if state.segments.iter().all(|segment| current.segments.contains(segment)) {
                    return Ok((number, state));
                }

                // The origin released some of the objects concurrently and may have deleted them, so write a state
                // without them.
                let released = state.segments.into_iter().filter(|segment| !current.segments.contains(segment));
                let garbage = released.map(|segment| segment.object).collect();
                state = RemoteLogState { generation, garbage, ..current };
                number += 1;
            }
        })
    }

    /// Deletes the given objects, except for those that another incarnation references. The partition's own latest
    /// state must not reference them. Returns the number of objects deleted.
    ///
    /// # Errors
    /// [`RemoteStorageError`]. Some of the objects may remain.
    pub fn release<'a>(
        &'a self,
        name: &'a RemotePartitionDir,
        objects: &'a [String],
    ) -> BoxFuture<'a, Result<usize, RemoteStorageError>> {
        Box::pin(async move {
            let incarnations = self.incarnation_states(name).await?;
            let replaced = successors(&incarnations);
            let live_incarnations = incarnations.iter().filter(|(incarnation, _)| !replaced.contains_key(incarnation));
            let referenced: BTreeSet<&String> =
                live_incarnations.flat_map(|(_, (_, state))| &state.segments).map(|segment| &segment.object).collect();

            // Only delete objects owned by a topic with the same name, because references from other topics have not
            // been checked.
            let owned = objects.iter().filter(|object| names::owner_of(object) == Some(&name.topic));
            let unreferenced: Vec<String> = owned.filter(|object| !referenced.contains(object)).cloned().collect();

            let count = unreferenced.len();
            self.delete(unreferenced).await?;
            Ok(count)
        })
    }

    /// Deletes the incarnation in a topic directory, along with the incarnations that it replaced. Objects that another
    /// incarnation references are kept. Returns the number of files changed. Call this repeatedly until it returns 0,
    /// because an upload may finish concurrently.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn delete_incarnation<'a>(&'a self, topic_dir: &'a str) -> BoxFuture<'a, Result<usize, RemoteStorageError>> {
        Box::pin(async move {
            let Some(first_partition) = RemotePartitionDir::from_topic_prefix(topic_dir, 0) else { return Ok(0) };
            let mut changed = 0;
            for partition in self.partition_indexes(&first_partition).await? {
                changed += self.delete_partition(&RemotePartitionDir { partition, ..first_partition.clone() }).await?;
            }
            self.remove_empty_dirs(topic_dir).await;
            Ok(changed)
        })
    }

    /// Marks a partition as deleted, and deletes its objects and those of the incarnations that it replaced. Returns a
    /// nonzero count if anything changed, in which case the caller must repeat the call.
    async fn delete_partition(&self, name: &RemotePartitionDir) -> Result<usize, RemoteStorageError> {
        if let Some((number, mut state)) = self.newest_state(name).await?.filter(|(_, state)| !state.is_deleted()) {
            state.mark_deleted();
            if !self.create_state(name, number + 1, &state).await? {
                // The state changed concurrently, so request another pass.
                return Ok(1);
            }
        }

        let incarnations = self.incarnation_states(name).await?;
        let replaced = successors(&incarnations);

        // Collect the chain of replaced incarnations, from newest to oldest.
        let mut chain = vec![name];
        while let Some((earlier, _)) =
            replaced.iter().find(|(earlier, later)| chain.contains(later) && !chain.contains(earlier))
        {
            chain.push(earlier);
        }

        let mut changed = 0;
        for incarnation in chain.into_iter().rev() {
            let listed = self.list(&incarnation.to_string()).await?;
            let (states, mut objects): (Vec<_>, Vec<_>) =
                listed.into_iter().partition(|object| names::is_state(object));
            objects.retain(|object| names::is_segment(object));
            if let Some((_, state)) = incarnations.get(incarnation) {
                objects.extend(state.segments.iter().map(|segment| &segment.object).chain(&state.garbage).cloned());
            }

            changed += self.release(name, &objects).await? + states.len();
            // Delete the latest state file last, or an older state would become current again.
            for state in states {
                self.delete(vec![state]).await?;
            }

            // Removing the partition and file name from an object's name leaves the directory of the topic that owns
            // it.
            let owners = objects.iter().filter_map(|object| object.rsplitn(3, '/').nth(2));
            for topic_dir in owners.map(str::to_owned).chain([incarnation.topic_prefix()]).collect::<BTreeSet<_>>() {
                if self.list(&topic_dir).await?.is_empty() {
                    self.remove_empty_dirs(&topic_dir).await;
                }
            }
        }

        Ok(changed)
    }

    /// Deletes all topics and tables of a cluster that has been permanently shut down.
    ///
    /// # Errors
    /// [`RemoteStorageError`].
    pub fn delete_cluster<'a>(&'a self, cluster_id: &'a str) -> BoxFuture<'a, Result<(), RemoteStorageError>> {
        Box::pin(async move {
            for (topic, topic_id) in self.topics(cluster_id).await? {
                let name = RemotePartitionDir { cluster_id: cluster_id.to_owned(), topic, topic_id, partition: 0 };
                while self.delete_incarnation(&name.topic_prefix()).await? > 0 {}
            }

            let tables = format!("{TABLES}/{}", cluster_tables_dir(cluster_id));
            let mut table_files = self.list(&tables).await?;
            table_files.retain(|object| names::is_table_file(object));
            self.delete(table_files).await?;
            self.remove_empty_dirs(&tables).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests;
