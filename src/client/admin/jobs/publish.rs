//! Publishes a job's status. Each write is preceded by a read that checks whether this run is still allowed to publish.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_connection::ClientError;
use strandline_network::offsets::retrying;
use strandline_network::{BrokerConnectionPurpose, preconnect};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::{ApiKey, Records};
use strandline_record::{BatchBuilder, BatchOptions};

use super::status::{JobStatusRecord, is_topic};
use super::tail::LatestJobStateRecords;
use super::{StreamingJobDescription, StreamingJobRunReport, StreamingJobState, state_topic};
use crate::{Admin, item_result, missing_item_error};

/// A status that a run wants to publish.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct JobStatusUpdate {
    report: StreamingJobRunReport,
    /// The milliseconds since the run's last success.
    success_age_ms: Option<i64>,
    /// The milliseconds since the run's service started, if it has one.
    service_age_ms: Option<i64>,
    /// Whether the run has saved its id in the job's checkpoint.
    is_owner: bool,
    /// Whether the run has taken ownership since its last status. For sinks, whose checkpoint is in a database, this is
    /// the only evidence of a takeover.
    takes_over: bool,
}

/// Whether a status was written, or why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum JobStatusPublishOutcome {
    /// The status was written.
    Written,
    /// The state topic does not exist.
    Missing,
    /// The state topic belongs to a user or to another kind of job.
    Foreign,
    /// Another run is active, and this one has not taken over.
    Deferred,
    /// Another run or a reset has taken over.
    Superseded,
}

/// The result of [`Admin::publish_job_status`].
#[derive(Debug, Serialize)]
pub struct JobStatusPublishResult {
    outcome: JobStatusPublishOutcome,
    /// The job's owner before this update.
    owner: Option<String>,
}

/// Builds the next status record from the state topic's `tail`, or returns the reason that none should be written.
fn next_status(
    tail: &LatestJobStateRecords,
    job: Option<&StreamingJobDescription>,
    update: &JobStatusUpdate,
    now: Timestamp,
) -> Result<JobStatusRecord, JobStatusPublishOutcome> {
    let mut report = update.report.clone();
    let newest_checkpoint = tail.pending_checkpoint.as_ref().or(tail.checkpoint.as_ref());
    if tail.has_unknown_records || newest_checkpoint.is_some_and(|checkpoint| checkpoint.kind != report.kind) {
        return Err(JobStatusPublishOutcome::Foreign);
    }

    let mut status = tail.status.clone().unwrap_or_default();
    status.owned = tail.owned_topics();
    if update.is_owner {
        // The run that wrote the newest checkpoint owns the job. Without a checkpoint, the previous status decides.
        let owned_before = status.owner.as_ref() == Some(&report.run);
        let owns_job = match newest_checkpoint {
            Some(checkpoint) => checkpoint.run.as_ref() == Some(&report.run),
            None => owned_before || update.takes_over,
        };
        if !owns_job {
            return Err(JobStatusPublishOutcome::Superseded);
        }

        // The generation increases whenever the owner changes.
        status.generation = status.generation.saturating_add(u64::from(!owned_before));
        status.owner = Some(report.run.clone());
        status.owned.outputs = report.outputs.iter().filter(|output| is_topic(output)).cloned().collect();
        status.owned.rejected = report.rejected.clone().or(status.owned.rejected);
    } else if let Some(job) = job {
        // A run that does not own the job must not overwrite the status of another active run.
        let has_other_active_run = job.report.state.is_active() && job.report.run != report.run;
        if has_other_active_run || (job.owner.is_some() && job.report.kind != report.kind) {
            return Err(JobStatusPublishOutcome::Deferred);
        }

        status.owner.clone_from(&job.owner);
        report.positions.clone_from(&job.report.positions);
        if job.owner.is_some() {
            // This run may not have resolved its topics yet, so keep the owner's description of them.
            report.inputs.clone_from(&job.report.inputs);
            report.outputs.clone_from(&job.report.outputs);
            report.partitions.clone_from(&job.report.partitions);
            report.details.clone_from(&job.report.details);
        }
    }

    let own_success = update.success_age_ms.map(|age| now.saturating_sub(age));
    Ok(JobStatusRecord {
        report,
        time: now,
        last_success: own_success.or(job.and_then(|job| job.last_success)),
        service_started: update.service_age_ms.map(|age| now.saturating_sub(age)),
        seen: tail.resolved_offset,
        checkpoint: tail.checkpoint.as_ref().map(|checkpoint| checkpoint.offset),
        ..status
    })
}

impl Admin {
    /// Starts opening the connections needed to read and publish a job's status. The state topic's metadata must be
    /// cached.
    pub fn preconnect_job_status(&self, name: &str) {
        let purposes = [BrokerConnectionPurpose::Fetch, BrokerConnectionPurpose::Join];
        preconnect::to_leader(&self.network, &TopicPartition::new(state_topic(name), 0), &purposes);
    }

    /// Publishes a run's status, unless the state topic is unusable or another run is in charge of the job. Never
    /// creates a topic.
    ///
    /// # Errors
    /// Fails if a request fails or `within` elapses.
    pub fn publish_job_status<'a>(
        &'a self,
        name: &'a str,
        update: &'a JobStatusUpdate,
        within: Duration,
    ) -> BoxFuture<'a, Result<JobStatusPublishResult, ClientError>> {
        Box::pin(retrying(&self.network, within, move || self.publish_once(name, update)))
    }

    /// Makes one attempt to append a status record to the job's state topic.
    async fn publish_once(&self, name: &str, update: &JobStatusUpdate) -> Result<JobStatusPublishResult, ClientError> {
        let topic = state_topic(name);
        let mut names: Vec<String> = update.report.positions.keys().cloned().collect();
        names.push(topic.clone());
        let mut described = self.describe_topics(&names).await?;
        // The last entry is the state topic, and the remaining ones are the job's inputs.
        if let Some((_, Err(error))) = described.pop() {
            let missing = JobStatusPublishResult { outcome: JobStatusPublishOutcome::Missing, owner: None };
            return if error.is_missing_topic() { Ok(missing) } else { Err(error) };
        }

        self.preconnect_job_status(name);
        let (now, tail) = tokio::join!(self.cluster_time(), self.read_tail(name, None));
        let tail = tail?;
        let job = StreamingJobDescription::new(name, &tail, now);
        let owner = job.as_ref().and_then(|job| job.owner.clone());

        let mut status = match next_status(&tail, job.as_ref(), update, now) {
            Ok(status) => status,
            Err(outcome) => return Ok(JobStatusPublishResult { outcome, owner }),
        };
        // A job may be failing because its input was recreated, so only a running or stopped job updates the topic ids.
        if update.is_owner && matches!(update.report.state, StreamingJobState::Running | StreamingJobState::Stopped) {
            let ids = described.into_iter().filter_map(|(input, found)| Some((input, found.ok()?.id.to_string())));
            status.topic_ids = ids.collect();
        }

        let value = serde_json::to_string(&status).map_err(|error| ClientError::invalid(error.to_string()))?;
        self.append(&topic, &status.key(), &value).await?;
        Ok(JobStatusPublishResult { outcome: JobStatusPublishOutcome::Written, owner })
    }

    /// Appends one record to partition 0 of a topic whose metadata is cached.
    pub(super) async fn append(&self, topic: &str, key: &str, value: &str) -> Result<(), ClientError> {
        let context = || format!("write to topic {topic}");
        let view = self.network.view();
        let partition = TopicPartition::new(topic, 0);
        let (leader, _) = view.leader_or_error(&partition).map_err(|code| ClientError::kafka(code, context()))?;

        let mut builder = BatchBuilder::new(BatchOptions::default());
        let now = self.network.connector().clock.now();
        builder.append(now, Some(key.as_bytes()), Some(value.as_bytes()), std::iter::empty());
        let batch = builder.build().map_err(|cause| ClientError::Batch { partition, cause })?;

        let partition_data = vec![PartitionProduceData { records: Some(Records(batch)), ..Default::default() }];
        let topic_data = vec![TopicProduceData { name: topic.into(), topic_id: view.topic_id(topic), partition_data }];
        let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms: self.timeout_ms(), topic_data };

        // The write blocks its connection until it is replicated, so use the join connection, which an admin client
        // does not otherwise need.
        let connection = self.network.connection_for(leader, BrokerConnectionPurpose::Join).await?;
        let response = connection.call(&request).await?;
        let result = response.responses.into_iter().flat_map(|topic| topic.partition_responses).next();
        let result = result.ok_or_else(|| missing_item_error(context()))?;
        item_result(ApiKey::Produce, result.error_code, result.error_message.as_ref(), context, ())
    }
}
