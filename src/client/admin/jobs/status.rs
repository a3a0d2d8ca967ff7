//! The status record.
//!
//! Status records are not transactional, so the broker cannot fence their writer. Instead, a run that takes over a job
//! increments the generation, and readers prefer the highest one. Consecutive generations use different keys, so
//! compaction never replaces a status with a predecessor's delayed write.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use strandline_common::ids::{Offset, Timestamp};

use super::JobSourceOffsets;

/// The prefix of status keys. Job names cannot contain a slash.
pub(super) const KEY_PREFIX: &str = "status/";
/// The number of keys that generations cycle through, which bounds the compacted topic's size.
const KEYS: u64 = 16;
/// The number of missed heartbeats after which a job is lost.
const MISSED_HEARTBEATS: i64 = 3;

/// The state of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StreamingJobState {
    /// Processing records, or caught up.
    Running,
    /// Waiting for an input, or blocked in an operation.
    Waiting,
    /// Recovering from an error.
    Retrying,
    /// Ended with an error.
    Failed,
    /// Ended cleanly.
    #[default]
    Stopped,
    /// Missed three heartbeats.
    Lost,
}

impl StreamingJobState {
    /// Returns the name that users see.
    pub fn name(self) -> &'static str {
        match self {
            StreamingJobState::Running => "running",
            StreamingJobState::Waiting => "waiting",
            StreamingJobState::Retrying => "retrying",
            StreamingJobState::Failed => "failed",
            StreamingJobState::Stopped => "stopped",
            StreamingJobState::Lost => "lost",
        }
    }

    /// Returns whether a process is running the job.
    pub fn is_active(self) -> bool {
        matches!(self, StreamingJobState::Running | StreamingJobState::Waiting | StreamingJobState::Retrying)
    }

    /// Returns whether the job is down although nobody stopped it.
    pub fn is_down(self) -> bool {
        matches!(self, StreamingJobState::Failed | StreamingJobState::Lost)
    }
}

/// What a run reports about itself. The run has already redacted credentials.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamingJobRunReport {
    /// The run's id.
    pub run: String,
    /// `pipeline`, `view`, `export`, `capture` or `sink`.
    pub kind: String,
    /// The job's state.
    pub state: StreamingJobState,
    /// Topics and external sources. An external name is never a valid topic name.
    pub inputs: Vec<String>,
    /// Topics and external targets.
    pub outputs: Vec<String>,
    /// The partitions that count toward lag, for inputs where not all do.
    pub partitions: BTreeMap<String, Vec<i32>>,
    /// The topic for rejected rows.
    pub rejected: Option<String>,
    /// The error of a failed or retrying job, or what blocks a waiting job.
    pub error: Option<String>,
    /// Where the error of a failed job was raised, and the errors that caused it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
    /// Whether the job has been blocked for longer than its stall timeout.
    pub stalled: bool,
    /// What the job is waiting for.
    pub waits_for: Option<String>,
    /// The host name.
    pub host: Option<String>,
    /// The SQL text or function name.
    pub query: Option<String>,
    /// Details specific to the kind of job.
    pub details: BTreeMap<String, String>,
    /// Row and error counts for this run.
    pub counters: BTreeMap<String, i64>,
    /// The input positions.
    pub positions: JobSourceOffsets,
    /// The lag, when only the job itself can measure it, such as a capture's WAL backlog in bytes.
    pub lag: Option<i64>,
    /// The heartbeat interval.
    pub heartbeat_ms: i64,
}

/// A status record. Times use the cluster's clock.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct JobStatusRecord {
    pub(super) report: StreamingJobRunReport,
    pub(super) generation: u64,
    /// The run that started this generation. Other runs publish only while no run is active.
    pub(super) owner: Option<String>,
    pub(super) time: Timestamp,
    pub(super) last_success: Option<Timestamp>,
    /// When the `strandline run` process that wrote this status started.
    pub(super) service_started: Option<Timestamp>,
    /// The writer had read every record before this offset, so a reader can stop there.
    pub(super) seen: Offset,
    /// The offset of the last committed checkpoint before `seen`.
    pub(super) checkpoint: Option<Offset>,
    /// The ids of the topics that the positions refer to.
    pub(super) topic_ids: BTreeMap<String, String>,
    /// The job's topics. They are also stored here because a reset erases them from the checkpoint.
    pub(super) owned: StreamingJobOwnedTopics,
}

/// The topics that a job has written, besides its state topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct StreamingJobOwnedTopics {
    pub(super) changelogs: BTreeSet<String>,
    pub(super) outputs: BTreeSet<String>,
    pub(super) rejected: Option<String>,
}

impl JobStatusRecord {
    pub(super) fn key(&self) -> String {
        format!("{KEY_PREFIX}{}", self.generation % KEYS)
    }

    pub(super) fn state_at(&self, now: Timestamp) -> StreamingJobState {
        let is_overdue = now.saturating_sub(self.time) > self.report.heartbeat_ms.saturating_mul(MISSED_HEARTBEATS);
        if self.report.state.is_active() && is_overdue { StreamingJobState::Lost } else { self.report.state }
    }
}

/// Returns whether an input or output is a topic rather than a path, URL or database table.
pub(super) fn is_topic(name: &str) -> bool {
    name.chars().all(is_topic_character)
}

pub(super) fn is_topic_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
}
