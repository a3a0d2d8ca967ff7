//! Streams tasks. A task is identified by a subtopology and a partition number.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use strandline_protocol::messages::streams_group_heartbeat::TaskIds;

/// Identifies a task.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StreamsTaskId {
    /// The ID of the subtopology that the task runs.
    pub subtopology: Arc<str>,
    /// The partition that the task reads from each of the subtopology's source topics.
    pub partition: i32,
}

/// A set of tasks with the same role.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsTaskSet(BTreeSet<StreamsTaskId>);

/// Maps each active task to the epoch at which it was assigned to the member.
pub type ActiveStreamsTasks = BTreeMap<StreamsTaskId, i32>;

/// A member's tasks by role, either as a target assignment or as reported by the member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsTaskAssignment {
    /// Active tasks process records.
    pub active: StreamsTaskSet,
    /// Standby tasks keep a replica of an active task's state.
    pub standby: StreamsTaskSet,
    /// Warm-up tasks restore the state of a task that is about to move.
    pub warmup: StreamsTaskSet,
}

/// The tasks that a member holds, with assignment epochs for the active tasks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnedStreamsTasks {
    /// Active tasks process records.
    pub active: ActiveStreamsTasks,
    /// Standby tasks keep a replica of an active task's state.
    pub standby: StreamsTaskSet,
    /// Warm-up tasks restore the state of a task that is about to move.
    pub warmup: StreamsTaskSet,
}

impl StreamsTaskSet {
    /// Converts task IDs from their wire format.
    pub fn from_ids(ids: &[TaskIds]) -> StreamsTaskSet {
        ids.iter()
            .flat_map(|ids| {
                let subtopology: Arc<str> = (*ids.subtopology_id).into();
                ids.partitions
                    .iter()
                    .map(move |partition| StreamsTaskId { subtopology: subtopology.clone(), partition: *partition })
            })
            .collect()
    }

    /// Converts the tasks to their wire format.
    pub fn ids(&self) -> Vec<TaskIds> {
        ids(self.iter())
    }
}

/// Converts tasks to their wire format, grouping consecutive tasks of the same subtopology.
pub fn ids<'a>(tasks: impl Iterator<Item = &'a StreamsTaskId>) -> Vec<TaskIds> {
    let mut ids: Vec<TaskIds> = Vec::new();
    for task in tasks {
        match ids.last_mut() {
            Some(last) if *last.subtopology_id == *task.subtopology => last.partitions.push(task.partition),
            _ => ids.push(TaskIds { subtopology_id: (&*task.subtopology).into(), partitions: vec![task.partition] }),
        }
    }
    ids
}

impl FromIterator<StreamsTaskId> for StreamsTaskSet {
    fn from_iter<T: IntoIterator<Item = StreamsTaskId>>(tasks: T) -> StreamsTaskSet {
        StreamsTaskSet(tasks.into_iter().collect())
    }
}

impl Deref for StreamsTaskSet {
    type Target = BTreeSet<StreamsTaskId>;

    fn deref(&self) -> &BTreeSet<StreamsTaskId> {
        &self.0
    }
}

impl DerefMut for StreamsTaskSet {
    fn deref_mut(&mut self) -> &mut BTreeSet<StreamsTaskId> {
        &mut self.0
    }
}

impl OwnedStreamsTasks {
    /// Returns whether there are no tasks.
    pub fn is_empty(&self) -> bool {
        self.active.is_empty() && self.standby.is_empty() && self.warmup.is_empty()
    }

    /// Returns whether both contain the same tasks, ignoring assignment epochs.
    pub fn has_same_tasks(&self, other: &OwnedStreamsTasks) -> bool {
        self.active.keys().eq(other.active.keys()) && self.standby == other.standby && self.warmup == other.warmup
    }

    /// Returns whether the member still reports any of these tasks in the same role.
    pub fn overlaps(&self, owned: &StreamsTaskAssignment) -> bool {
        self.active.keys().any(|task| owned.active.contains(task))
            || self.standby.iter().any(|task| owned.standby.contains(task))
            || self.warmup.iter().any(|task| owned.warmup.contains(task))
    }
}
