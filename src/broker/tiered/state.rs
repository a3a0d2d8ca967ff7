//! Which segments of a partition are in the store: the content of a state file.
//!
//! A state file is JSON, and has a number. It is never changed. The newest one is valid, and earlier ones are deleted
//! after a while. So a broker that was the leader once and is late cannot replace anything: its next number is taken, or
//! it finds a higher one right after it has created its own.
//!
//! Segments are in order, and no two have the same record. Between them may be offsets without records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_config::tiered::TopicOrigin;
use strandline_config::topic as key;

/// The leader epoch of the last state of a deleted topic. It fences every leader.
const DELETED: LeaderEpoch = LeaderEpoch::MAX;

/// A segment in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteSegment {
    /// The full name of its object, beginning with the id of the cluster that wrote it.
    pub object: String,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The size of the batches, with which the object begins.
    pub bytes: u64,
    /// The size of the rest of the object.
    pub tail: u64,
    /// The largest timestamp.
    pub max_timestamp: Timestamp,
    /// The first offset of all aborted transactions with records or markers in the segment, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted_from: Option<Offset>,
    /// The leader epochs in the segment with their first offsets in it.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// What is needed to create a topic again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteTopicMetadata {
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas.
    pub replicas: i32,
    /// The explicit configs.
    pub configs: BTreeMap<String, String>,
    /// `retention.ms` and `retention.bytes` as they applied, also from defaults of the brokers; -1 for no limit. States of
    /// earlier releases lack them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retention: BTreeMap<String, i64>,
}

/// The life of a partition that another life continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentTopicIncarnation {
    /// Its topic's folder.
    pub folder: String,
    /// The number of its newest state file when the new life began; `None` if it had none.
    pub state: Option<u64>,
    /// Both lives have the same records before this offset; `None` for all that it had in the store.
    pub end: Option<Offset>,
    /// Whether the new life is beside it, and does not take its place.
    pub is_fork: bool,
    /// Whether the new life uses none of its segments.
    pub is_complete: bool,
}

/// The state of a partition in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLogState {
    /// The leader epoch of the broker that wrote the file.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The segments, the oldest first.
    pub segments: Vec<RemoteSegment>,
    /// Objects that no reader needs, and that may not be deleted yet.
    #[serde(default)]
    pub garbage: Vec<String>,
    /// The topic.
    #[serde(default)]
    pub topic: RemoteTopicMetadata,
    /// When `topic` was changed last.
    #[serde(default)]
    pub configured_at: Timestamp,
    /// Orders the topics of one name in one cluster: a later one has a higher number.
    #[serde(default)]
    pub generation: u32,
    /// The life that this one continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<ParentTopicIncarnation>,
}

impl RemoteLogState {
    /// Returns the state of a partition for which no leader has written.
    pub fn none() -> RemoteLogState {
        RemoteLogState { leader_epoch: -1, ..RemoteLogState::default() }
    }

    /// Returns the life that this one continues. States of earlier releases have it only among the topic's configs.
    pub fn ancestor(&self) -> Option<ParentTopicIncarnation> {
        self.origin.clone().or_else(|| {
            let origin = TopicOrigin::parse(self.topic.configs.get(key::REMOTE_LOG_RESTORE_FROM.name())?)?;
            Some(ParentTopicIncarnation {
                folder: origin.folder,
                state: None,
                end: None,
                is_fork: false,
                is_complete: false,
            })
        })
    }

    /// Returns whether the topic was deleted.
    pub fn is_deleted(&self) -> bool {
        self.leader_epoch == DELETED
    }

    /// Makes it the last state of a deleted topic, which uses no object.
    pub(super) fn mark_deleted(&mut self) {
        self.leader_epoch = DELETED;
        self.garbage.extend(self.segments.drain(..).map(|segment| segment.object));
    }

    /// Returns the bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        // Numbers, texts and lists are always valid JSON.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Parses a file.
    ///
    /// # Errors
    /// A sentence about what is wrong.
    pub fn decode(bytes: &[u8]) -> Result<RemoteLogState, String> {
        let state: RemoteLogState = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let is_ordered = state.segments.windows(2).all(|pair| pair[0].end <= pair[1].start);
        if !is_ordered || state.segments.iter().any(|segment| segment.start >= segment.end || segment.start < 0) {
            return Err("its segments are not in order".to_owned());
        }
        Ok(state)
    }

    /// Returns the offset after the last record in the store; `None` if there is no segment.
    pub fn end(&self) -> Option<Offset> {
        self.segments.last().map(|segment| segment.end)
    }

    /// Returns the offset up to which records were uploaded or deleted.
    pub fn reach(&self) -> Offset {
        self.end().unwrap_or(0).max(self.log_start)
    }

    /// Returns the index of the segment with the first record at or after `offset`.
    pub fn find(&self, offset: Offset) -> Option<usize> {
        let index = self.segments.partition_point(|segment| segment.end <= offset);
        (index < self.segments.len()).then_some(index)
    }

    /// Returns the size of all batches in bytes.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns the leader epoch in which the record at `offset` was written; -1 if it is unknown.
    pub fn epoch_of(&self, offset: Offset) -> LeaderEpoch {
        let Some(segment) = self.find(offset).map(|index| &self.segments[index]) else { return -1 };
        segment.epochs.iter().rev().find(|(_, start)| *start <= offset).map_or(-1, |(epoch, _)| *epoch)
    }

    /// Removes the segments that end at or before `log_start`. Returns their objects.
    pub(super) fn begin_at(&mut self, log_start: Offset) -> Vec<String> {
        self.log_start = self.log_start.max(log_start);
        let gone = self.segments.partition_point(|segment| segment.end <= self.log_start);
        self.segments.drain(..gone).map(|segment| segment.object).collect()
    }

    /// Removes the records from `offset` on, which the leader does not have. Returns the objects that no reader needs.
    pub fn end_at(&mut self, offset: Offset) -> Vec<String> {
        let kept = self.segments.partition_point(|segment| segment.start < offset);
        let gone = self.segments.drain(kept..).map(|segment| segment.object).collect();
        if let Some(last) = self.segments.last_mut() {
            last.end = last.end.min(offset);
            last.epochs.retain(|(_, start)| *start < offset);
        }
        gone
    }
}
