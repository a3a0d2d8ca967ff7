//! The partitions of a share group that have a state at the share coordinator.
//!
//! ```text
//! initializing ---- the share coordinator has created the state ----> initialized
//!      ^                                                                 |
//!      +--- an admin client sets the offset                              +--- deleting ---> gone
//! ```
//! These steps are in the log, so a new coordinator continues them. Calls may be repeated.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{Offset, Uuid};

use super::group::ShareGroupChange;
use super::records::{NamedTopicPartitions, ShareGroupRecord, ShareStatePartitionMetadata};

/// What the coordinator asks of the share coordinator.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareCoordinatorRpc {
    /// Create the states of these partitions.
    Create {
        /// The group.
        group_id: String,
        /// Its epoch.
        epoch: i32,
        /// The partitions, each with its first offset.
        partitions: BTreeMap<(Uuid, i32), ShareStartPosition>,
    },
    /// Delete the states of these partitions.
    Delete {
        /// The group.
        group_id: String,
        /// The partitions by topic.
        partitions: Vec<(Uuid, i32)>,
    },
}

/// Where a share group begins to read a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStartPosition {
    /// As `share.auto.offset.reset` says, unless there is a state from an earlier attempt.
    Reset,
    /// At this offset, unless there is a state from an earlier attempt.
    Offset(Offset),
    /// At this offset, whatever the state is.
    Moved(Offset),
}

/// The answer to a call.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareCoordinatorRpcResult {
    /// These partitions have a state.
    Created {
        /// The group.
        group_id: String,
        /// The partitions.
        partitions: Vec<(Uuid, i32)>,
    },
    /// The states of these topics are deleted.
    Deleted {
        /// The group.
        group_id: String,
        /// The topics.
        topics: BTreeSet<Uuid>,
    },
}

impl ShareCoordinatorRpcResult {
    /// Returns the group of the call.
    pub fn group_id(&self) -> &str {
        match self {
            ShareCoordinatorRpcResult::Created { group_id, .. }
            | ShareCoordinatorRpcResult::Deleted { group_id, .. } => group_id,
        }
    }
}

/// Partitions whose offset an admin client sets. If the coordinator moves, they keep their old state.
pub type ShareOffsetResets = BTreeMap<(Uuid, i32), Offset>;

impl ShareStatePartitionMetadata {
    /// Returns the next call for the group; `None` if all states are as they should be.
    pub fn next_call(&self, group_id: &str, epoch: i32, resets: &ShareOffsetResets) -> Option<ShareCoordinatorRpc> {
        let group_id = group_id.to_owned();
        if !self.deleting.is_empty() {
            // The partitions of a topic that is being deleted stay in the other lists until then.
            let partitions = self.deleting.keys().flat_map(|topic| {
                let known = [&self.initialized, &self.initializing].into_iter().filter_map(|named| named.get(topic));
                known.flat_map(|(_, partitions)| partitions.iter().map(|partition| (*topic, *partition)))
            });
            return Some(ShareCoordinatorRpc::Delete { partitions: partitions.collect(), group_id });
        }
        let start_position = |topic: &Uuid, partition: i32| match resets.get(&(*topic, partition)) {
            Some(offset) => ShareStartPosition::Moved(*offset),
            // The topic has grown. Its new partitions are read from their first record on, so nothing is left out.
            None if self.initialized.contains_key(topic) => ShareStartPosition::Offset(0),
            None => ShareStartPosition::Reset,
        };
        let topic = |(topic, (_, partitions)): (&Uuid, &(String, BTreeSet<i32>))| {
            let topic = *topic;
            partitions.iter().map(|index| ((topic, *index), start_position(&topic, *index))).collect::<Vec<_>>()
        };
        let partitions: BTreeMap<(Uuid, i32), ShareStartPosition> = self.initializing.iter().flat_map(topic).collect();
        (!partitions.is_empty()).then_some(ShareCoordinatorRpc::Create { group_id, epoch, partitions })
    }
}

impl ShareGroupChange {
    /// Marks the subscribed partitions without a state, so that it is created.
    pub(super) fn create_missing_states(&mut self) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.states);
        for (name, topic) in self.group.topics.iter() {
            let has = |named: &NamedTopicPartitions, index: &i32| {
                named.get(&topic.id).is_some_and(|(_, partitions)| partitions.contains(index))
            };
            let missing: BTreeSet<i32> = (0..topic.partitions)
                .filter(|index| !has(&states.initialized, index) && !has(&states.initializing, index))
                .collect();
            if !missing.is_empty() && !states.deleting.contains_key(&topic.id) {
                let known = states.initializing.entry(topic.id).or_insert_with(|| (name.clone(), BTreeSet::new()));
                known.1.extend(missing);
            }
        }
        self.set_states(states);
    }

    /// Applies the answer of the share coordinator.
    pub fn answered(&mut self, result: &ShareCoordinatorRpcResult) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.states);
        match result {
            ShareCoordinatorRpcResult::Created { partitions, .. } => {
                for (topic, index) in partitions {
                    let Some((name, waiting)) = states.initializing.get_mut(topic) else { continue };
                    if waiting.remove(index) {
                        let name = name.clone();
                        states.initialized.entry(*topic).or_insert((name, BTreeSet::new())).1.insert(*index);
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
        if self.set_states(states) {
            self.begin_epoch();
        }
    }

    /// Marks topics whose states are to be deleted.
    pub fn delete_states(&mut self, topics: impl IntoIterator<Item = Uuid>) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.states);
        for topic in topics {
            let known = states.initialized.get(&topic).or(states.initializing.get(&topic));
            if let Some((name, _)) = known {
                states.deleting.insert(topic, name.clone());
            }
        }
        self.set_states(states);
    }

    /// Marks partitions whose state begins again at another offset.
    pub fn move_states(&mut self, partitions: impl IntoIterator<Item = (Uuid, String, i32)>) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.states);
        for (topic, name, index) in partitions {
            states.initializing.entry(topic).or_insert_with(|| (name, BTreeSet::new())).1.insert(index);
            if let Some((_, known)) = states.initialized.get_mut(&topic) {
                known.remove(&index);
            }
        }
        states.initialized.retain(|_, (_, partitions)| !partitions.is_empty());
        if self.set_states(states) {
            // The new states replace those of an earlier epoch.
            self.begin_epoch();
        }
    }

    /// Forgets deleted topics. The share coordinator deletes their states by itself.
    pub fn forget_topics(&mut self, is_gone: impl Fn(&Uuid) -> bool) {
        let mut states = ShareStatePartitionMetadata::clone(&self.group.states);
        states.initializing.retain(|topic, _| !is_gone(topic));
        states.initialized.retain(|topic, _| !is_gone(topic));
        states.deleting.retain(|topic, _| !is_gone(topic));
        self.set_states(states);
    }

    fn set_states(&mut self, states: ShareStatePartitionMetadata) -> bool {
        let has_changed = states != *self.group.states;
        if has_changed {
            self.write(ShareGroupRecord::States(Some(states)));
        }
        has_changed
    }
}
