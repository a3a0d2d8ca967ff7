//! Tracks the lifecycle of a share group's partition state in the share coordinator.
//!
//! ```text
//! initializing ---- the share coordinator has created the state ----> initialized
//!      ^                                                                 |
//!      +--- an admin client sets the offset                              +--- deleting ---> gone
//! ```
//! Each transition is written to the log, so a new coordinator resumes where the old one stopped. RPCs may therefore be
//! repeated.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{Offset, TopicIdPartition, Uuid};

use super::group::ShareGroupChange;
use super::records::{NamedTopicPartitions, ShareGroupRecord, ShareStatePartitionMetadata};

/// A request from the group coordinator to the share coordinator.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareCoordinatorRpc {
    /// Initializes the state of these partitions.
    Create {
        /// The group ID.
        group_id: String,
        /// The group epoch.
        epoch: i32,
        /// The start position of each partition.
        partitions: BTreeMap<TopicIdPartition, ShareStartPosition>,
    },
    /// Deletes the state of these partitions.
    Delete {
        /// The group ID.
        group_id: String,
        /// The partitions, ordered by topic.
        partitions: Vec<TopicIdPartition>,
    },
}

/// Where a share group starts reading a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStartPosition {
    /// At the position given by `share.auto.offset.reset`, unless an earlier attempt already created the state.
    Reset,
    /// At this offset, unless an earlier attempt already created the state.
    Offset(Offset),
    /// At this offset, replacing any existing state.
    Moved(Offset),
}

/// The result of a [`ShareCoordinatorRpc`].
#[derive(Debug, Clone, PartialEq)]
pub enum ShareCoordinatorRpcResult {
    /// The state of these partitions was initialized.
    Created {
        /// The group ID.
        group_id: String,
        /// The partitions.
        partitions: Vec<TopicIdPartition>,
    },
    /// The state of these topics was deleted.
    Deleted {
        /// The group ID.
        group_id: String,
        /// The topics.
        topics: BTreeSet<Uuid>,
    },
}

impl ShareCoordinatorRpcResult {
    /// Returns the ID of the group that the RPC was for.
    pub fn group_id(&self) -> &str {
        match self {
            ShareCoordinatorRpcResult::Created { group_id, .. }
            | ShareCoordinatorRpcResult::Deleted { group_id, .. } => group_id,
        }
    }
}

/// Pending offset resets from an admin client. They are lost if the coordinator moves, and the partitions then keep
/// their old state.
pub type ShareOffsetResets = BTreeMap<TopicIdPartition, Offset>;

impl ShareStatePartitionMetadata {
    /// Returns the next RPC that the group needs, or `None` if no state is being initialized or deleted.
    pub fn next_rpc(&self, group_id: &str, epoch: i32, resets: &ShareOffsetResets) -> Option<ShareCoordinatorRpc> {
        let group_id = group_id.to_owned();
        if !self.deleting.is_empty() {
            // A topic's partitions stay in `initialized` or `initializing` until its deletion completes.
            let partitions = self.deleting.keys().flat_map(|topic| {
                let known = [&self.initialized, &self.initializing].into_iter().filter_map(|named| named.get(topic));
                known.flat_map(|(_, partitions)| {
                    partitions.iter().map(|partition| TopicIdPartition { topic_id: *topic, partition: *partition })
                })
            });
            return Some(ShareCoordinatorRpc::Delete { partitions: partitions.collect(), group_id });
        }

        let start_position =
            |topic: &Uuid, partition: i32| match resets.get(&TopicIdPartition { topic_id: *topic, partition }) {
                Some(offset) => ShareStartPosition::Moved(*offset),
                // Partitions were added to the topic. Start them at offset 0, so that no record is skipped.
                None if self.initialized.contains_key(topic) => ShareStartPosition::Offset(0),
                None => ShareStartPosition::Reset,
            };

        let mut partitions = BTreeMap::new();
        for (topic, (_, indexes)) in &self.initializing {
            partitions.extend(indexes.iter().map(|index| {
                (TopicIdPartition { topic_id: *topic, partition: *index }, start_position(topic, *index))
            }));
        }
        (!partitions.is_empty()).then_some(ShareCoordinatorRpc::Create { group_id, epoch, partitions })
    }
}

impl ShareGroupChange {
    /// Marks subscribed partitions that have no state for initialization.
    pub(super) fn create_missing_states(&mut self) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.state_partitions);
        for (name, topic) in self.group.topics.iter() {
            let has = |named: &NamedTopicPartitions, index: &i32| {
                named.get(&topic.id).is_some_and(|(_, partitions)| partitions.contains(index))
            };
            let missing: BTreeSet<i32> = (0..topic.partitions)
                .filter(|index| !has(&states.initialized, index) && !has(&states.initializing, index))
                .collect();

            if !missing.is_empty() && !states.deleting.contains_key(&topic.id) {
                let (_, initializing) =
                    states.initializing.entry(topic.id).or_insert_with(|| (name.clone(), BTreeSet::new()));
                initializing.extend(missing);
            }
        }
        self.set_states(states);
    }

    /// Applies the result of a share coordinator RPC.
    pub fn apply_rpc_result(&mut self, result: &ShareCoordinatorRpcResult) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.state_partitions);
        match result {
            ShareCoordinatorRpcResult::Created { partitions, .. } => {
                for TopicIdPartition { topic_id: topic, partition: index } in partitions {
                    let Some((name, waiting)) = states.initializing.get_mut(topic) else { continue };
                    if waiting.remove(index) {
                        let name = name.clone();
                        let (_, initialized) = states.initialized.entry(*topic).or_insert((name, BTreeSet::new()));
                        initialized.insert(*index);
                    }
                }
                states.initializing.retain(|_, (_, partitions)| !partitions.is_empty());
            }
            ShareCoordinatorRpcResult::Deleted { topics, .. } => {
                for topic in topics {
                    states.deleting.remove(topic);
                    states.initializing.remove(topic);
                    states.initialized.remove(topic);
                }
            }
        }

        // A new group epoch triggers a new assignment, which reflects the partitions that now have a state.
        if self.set_states(states) {
            self.begin_epoch();
        }
    }

    /// Marks the state of these topics for deletion.
    pub fn delete_states(&mut self, topics: impl IntoIterator<Item = Uuid>) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.state_partitions);
        for topic in topics {
            let known = states.initialized.get(&topic).or(states.initializing.get(&topic));
            if let Some((name, _)) = known {
                states.deleting.insert(topic, name.clone());
            }
        }
        self.set_states(states);
    }

    /// Marks partitions to be reinitialized at a new start offset.
    pub fn reset_states(&mut self, partitions: impl IntoIterator<Item = (Uuid, String, i32)>) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.state_partitions);
        for (topic, name, index) in partitions {
            let (_, initializing) = states.initializing.entry(topic).or_insert_with(|| (name, BTreeSet::new()));
            initializing.insert(index);
            if let Some((_, known)) = states.initialized.get_mut(&topic) {
                known.remove(&index);
            }
        }

        states.initialized.retain(|_, (_, partitions)| !partitions.is_empty());
        if self.set_states(states) {
            // Bump the epoch, so that the new state supersedes the state from earlier epochs.
            self.begin_epoch();
        }
    }

    /// Stops tracking deleted topics. The share coordinator deletes their state automatically.
    pub fn forget_topics(&mut self, is_gone: impl Fn(&Uuid) -> bool) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.state_partitions);
        states.initializing.retain(|topic, _| !is_gone(topic));
        states.initialized.retain(|topic, _| !is_gone(topic));
        states.deleting.retain(|topic, _| !is_gone(topic));
        self.set_states(states);
    }

    fn set_states(&mut self, states: ShareStatePartitionMetadata) -> bool {
        let has_changed = states != *self.group.state_partitions;
        if has_changed {
            self.write(ShareGroupRecord::States(Some(states)));
        }
        has_changed
    }
}
