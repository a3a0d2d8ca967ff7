//! The state file, which lists a partition's segments in the object store.
//!
//! State files are numbered, immutable JSON documents. The highest-numbered file is current, and older files are
//! eventually deleted. A stale leader therefore cannot overwrite anything: either its next number is already taken, or
//! it finds a higher number immediately after creating its file.
//!
//! Segments are sorted and do not overlap, but there may be offset gaps between them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_config::tiered::TopicOrigin;
use strandline_config::topic as key;

/// The leader epoch in a deleted topic's final state, which fences every leader.
const DELETED: LeaderEpoch = LeaderEpoch::MAX;

/// A segment in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteSegment {
    /// The object's full name, which starts with the id of the cluster that wrote it.
    pub object: String,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The size of the batches at the start of the object.
    pub bytes: u64,
    /// The size of the indexes and metadata that follow the batches.
    pub tail: u64,
    /// The largest timestamp.
    pub max_timestamp: Timestamp,
    /// The smallest timestamp, if the broker that wrote the state knew it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_timestamp: Option<Timestamp>,
    /// The lowest first offset of the aborted transactions that overlap the segment, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aborted_from: Option<Offset>,
    /// Each leader epoch in the segment, with its first offset within the segment.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// The metadata needed to recreate a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteTopicMetadata {
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas.
    pub replicas: i32,
    /// The explicitly set configs.
    pub configs: BTreeMap<String, String>,
    /// The effective `retention.ms` and `retention.bytes`, including broker defaults, with -1 for no limit. Empty in
    /// states from earlier releases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retention: BTreeMap<String, i64>,
}

/// The incarnation from which a partition was forked or restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentTopicIncarnation {
    /// The parent topic's directory.
    pub folder: String,
    /// The parent's latest state number when the new incarnation started, or `None` if the parent had no state.
    pub state: Option<u64>,
    /// The offset before which both incarnations have the same records. `None` means all of the parent's remote
    /// records.
    pub end: Option<Offset>,
    /// Whether the new incarnation is a fork, which coexists with the parent instead of replacing it.
    pub is_fork: bool,
    /// Whether the new incarnation is self-contained and references none of the parent's segments.
    pub is_complete: bool,
}

/// The state of a partition in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLogState {
    /// The leader epoch of the broker that wrote the file.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The segments, oldest first.
    pub segments: Vec<RemoteSegment>,
    /// Objects that are no longer referenced by this state and are awaiting deletion.
    #[serde(default)]
    pub garbage: Vec<String>,
    /// The topic's metadata.
    #[serde(default)]
    pub topic: RemoteTopicMetadata,
    /// When `topic` last changed.
    #[serde(default)]
    pub configured_at: Timestamp,
    /// Orders the topics with the same name in a cluster. A later topic has a higher generation.
    #[serde(default)]
    pub generation: u32,
    /// The incarnation from which this one was forked or restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<ParentTopicIncarnation>,
}

impl RemoteLogState {
    /// Returns the state of a partition that has no state file yet.
    pub fn none() -> RemoteLogState {
        RemoteLogState { leader_epoch: -1, ..RemoteLogState::default() }
    }

    /// Returns the parent incarnation. States from earlier releases only record it in the topic's configs.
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

    /// Turns this into a deleted topic's final state, moving all segments to `garbage`.
    pub(super) fn mark_deleted(&mut self) {
        self.leader_epoch = DELETED;
        self.garbage.extend(self.segments.drain(..).map(|segment| segment.object));
    }

    /// Serializes the state as JSON.
    pub fn encode(&self) -> Vec<u8> {
        // Serializing numbers, strings and lists cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Parses a state file.
    ///
    /// # Errors
    /// Returns an error message if the JSON is invalid or the segments are out of order.
    pub(crate) fn decode(bytes: &[u8]) -> Result<RemoteLogState, String> {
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
    pub fn covered_end(&self) -> Offset {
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

    /// Advances the log start offset and removes the segments that end at or before it. Returns their object names.
    pub(super) fn advance_log_start(&mut self, log_start: Offset) -> Vec<String> {
        self.log_start = self.log_start.max(log_start);
        let expired_count = self.segments.partition_point(|segment| segment.end <= self.log_start);
        self.segments.drain(..expired_count).map(|segment| segment.object).collect()
    }

    /// Truncates the remote log at `offset`. Returns the object names of the segments that were removed entirely.
    pub fn end_at(&mut self, offset: Offset) -> Vec<String> {
        let kept = self.segments.partition_point(|segment| segment.start < offset);
        let removed = self.segments.drain(kept..).map(|segment| segment.object).collect();
        if let Some(last) = self.segments.last_mut() {
            last.end = last.end.min(offset);
            last.epochs.retain(|(_, start)| *start < offset);
        }
        removed
    }
}
