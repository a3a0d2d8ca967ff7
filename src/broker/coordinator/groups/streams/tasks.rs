//! Tasks: a subtopology of the program and the number of a partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use strandline_protocol::messages::streams_group_heartbeat::TaskIds;

/// A task.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StreamsTaskId {
    /// The part of the program that it runs.
    pub subtopology: Arc<str>,
    /// The partition of that part's topics.
    pub partition: i32,
}

/// Tasks of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsTaskSet(BTreeSet<StreamsTaskId>);

/// Active tasks, each with the assignment epoch in which the member got it.
pub type ActiveStreamsTasks = BTreeMap<StreamsTaskId, i32>;

/// The tasks that a member shall have.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsTaskAssignment {
    /// They process records.
    pub active: StreamsTaskSet,
    /// They keep a copy of the state of an active task.
    pub standby: StreamsTaskSet,
    /// They restore the state of a task that is about to move.
    pub warmup: StreamsTaskSet,
}

/// The tasks that a member has.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnedStreamsTasks {
    /// They process records.
    pub active: ActiveStreamsTasks,
    /// They keep a copy of the state of an active task.
    pub standby: StreamsTaskSet,
    /// They restore the state of a task that is about to move.
    pub warmup: StreamsTaskSet,
}

impl StreamsTaskSet {
    /// Reads the tasks of a message.
    pub fn of(ids: &[TaskIds]) -> StreamsTaskSet {
        ids.iter()
            .flat_map(|ids| {
                let subtopology: Arc<str> = (*ids.subtopology_id).into();
                ids.partitions
                    .iter()
                    .map(move |partition| StreamsTaskId { subtopology: subtopology.clone(), partition: *partition })
            })
            .collect()
    }

    /// Returns the tasks as messages have them.
    pub fn ids(&self) -> Vec<TaskIds> {
        ids(self.iter())
    }
}

/// Returns tasks as messages have them.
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

    /// Returns whether these are the same tasks, whenever the member got them.
    pub fn has_same_tasks(&self, other: &OwnedStreamsTasks) -> bool {
        self.active.keys().eq(other.active.keys()) && self.standby == other.standby && self.warmup == other.warmup
    }

    /// Returns whether any of these tasks is among those that a member reports.
    pub fn overlaps(&self, owned: &StreamsTaskAssignment) -> bool {
        self.active.keys().any(|task| owned.active.contains(task))
            || self.standby.iter().any(|task| owned.standby.contains(task))
            || self.warmup.iter().any(|task| owned.warmup.contains(task))
    }
}
