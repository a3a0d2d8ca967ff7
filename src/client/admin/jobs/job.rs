//! A job as users see it, derived from its status and its checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use strandline_common::ids::Timestamp;

use super::checkpoint::StreamingJobCheckpoint;
use super::state_topic;
use super::status::{JobStatusRecord, StreamingJobOwnedTopics, StreamingJobRunReport, StreamingJobState};
use super::tail::LatestJobStateRecords;

/// The heartbeat interval assumed for a run that has written a checkpoint but no status yet.
const DEFAULT_HEARTBEAT_MS: i64 = 10_000;

/// A job and its current status.
#[derive(Debug, Clone, Default, Serialize)]
pub struct StreamingJobDescription {
    /// The job's name.
    pub name: String,
    /// The last report, with its state, positions and lag brought up to date.
    #[serde(flatten)]
    pub report: StreamingJobRunReport,
    /// When the job last committed a micro-batch or found itself caught up.
    pub last_success: Option<Timestamp>,
    /// Milliseconds since `last_success`, by the cluster's clock.
    pub success_age_ms: Option<i64>,
    /// Milliseconds since the service that published the last status started. If two services run the same job, the
    /// newer service keeps it.
    pub service_age_ms: Option<i64>,
    /// The run that last took over the job.
    pub owner: Option<String>,
    /// Whether the job keeps a replication slot or bookkeeping rows in a database.
    pub uses_database: bool,
    #[serde(skip)]
    pub(super) is_legacy: bool,
    #[serde(skip)]
    pub(super) has_checkpoint: bool,
    #[serde(skip)]
    pub(super) topic_ids: BTreeMap<String, String>,
    #[serde(skip)]
    pub(super) owned: StreamingJobOwnedTopics,
    #[serde(skip)]
    pub(super) started_empty: BTreeSet<String>,
    #[serde(skip)]
    pub(super) output_ids: BTreeMap<String, String>,
}

impl StreamingJobDescription {
    /// Returns the job that a state topic describes, if any.
    pub(super) fn new(name: &str, tail: &LatestJobStateRecords, now: Timestamp) -> Option<StreamingJobDescription> {
        // A topic with other records only happens to be named like a state topic.
        if tail.has_unknown_records {
            return None;
        }

        let mut status = match tail.superseding_checkpoint() {
            Some(checkpoint) => implied_status(checkpoint, tail.status.as_ref()),
            None => tail.status.clone()?,
        };
        status.report.state = status.state_at(now);

        let mut report = status.report;
        // Discard measurements that are current only while the job runs.
        if report.state != StreamingJobState::Running {
            report.lag = None;
        }
        if !report.state.is_active() {
            report.waits_for = None;
            report.stalled = false;
            report.counters.remove("wal_bytes");
        }

        let checkpoint = tail.checkpoint.as_ref();
        if let Some(checkpoint) = checkpoint {
            report.positions.clone_from(&checkpoint.positions);
        }
        let uses_database = match report.kind.as_str() {
            "capture" => checkpoint.is_some_and(|checkpoint| checkpoint.run.is_some()),
            "sink" => status.owner.is_some(),
            _ => false,
        };

        Some(StreamingJobDescription {
            name: name.to_owned(),
            report,
            last_success: status.last_success,
            success_age_ms: status.last_success.map(|time| now.saturating_sub(time).max(0)),
            service_age_ms: status.service_started.map(|time| now.saturating_sub(time)),
            owner: status.owner,
            uses_database,
            is_legacy: checkpoint.is_some_and(|checkpoint| checkpoint.is_legacy),
            has_checkpoint: checkpoint.is_some(),
            topic_ids: status.topic_ids,
            owned: tail.owned_topics(),
            started_empty: checkpoint.map(|checkpoint| checkpoint.initially_empty_topics.clone()).unwrap_or_default(),
            output_ids: checkpoint.map(|checkpoint| checkpoint.output_ids.clone()).unwrap_or_default(),
        })
    }

    /// Returns the topics that hold the job's bookkeeping: its state, changelogs and watermarks.
    pub fn internal_topics(&self) -> BTreeSet<String> {
        let mut topics = self.owned.changelogs.clone();
        topics.insert(state_topic(&self.name));
        topics.extend(self.owned.outputs.iter().filter_map(|output| self.watermark_topic(output)));
        topics
    }

    pub(super) fn watermark_topic(&self, output: &str) -> Option<String> {
        (self.report.kind == "pipeline").then(|| format!("{output}-watermarks"))
    }
}

/// Returns the status implied by a checkpoint from a reset, an earlier release, or a run that is just starting.
fn implied_status(checkpoint: &StreamingJobCheckpoint, earlier: Option<&JobStatusRecord>) -> JobStatusRecord {
    let is_starting = checkpoint.run.is_some() && !checkpoint.is_legacy;
    let mut report = StreamingJobRunReport {
        run: checkpoint.run.clone().unwrap_or_default(),
        kind: checkpoint.kind.to_owned(),
        state: if is_starting { StreamingJobState::Running } else { StreamingJobState::Stopped },
        inputs: checkpoint.positions.keys().cloned().collect(),
        outputs: checkpoint.owned_topics.outputs.iter().chain(&checkpoint.target).cloned().collect(),
        heartbeat_ms: DEFAULT_HEARTBEAT_MS,
        ..StreamingJobRunReport::default()
    };

    let mut last_success = None;
    if checkpoint.is_legacy {
        last_success = Some(checkpoint.timestamp);
        for (topic, offsets) in &checkpoint.positions {
            report.partitions.insert(topic.clone(), offsets.keys().copied().collect());
        }
    } else if let Some(earlier) = earlier {
        let StreamingJobRunReport { inputs, outputs, partitions, query, details, .. } = earlier.report.clone();
        report = StreamingJobRunReport { inputs, outputs, partitions, query, details, ..report };
        last_success = earlier.last_success;
    }

    JobStatusRecord {
        report,
        owner: checkpoint.run.clone(),
        time: checkpoint.timestamp,
        last_success,
        ..JobStatusRecord::default()
    }
}
