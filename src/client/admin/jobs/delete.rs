//! Deletes what a job created in the cluster. The caller removes database objects between planning and deleting.
//!
//! Crash: the state topic is deleted last, so an interrupted deletion can be repeated.

use std::fmt;

use futures_util::future::BoxFuture;
use serde_json::json;
use strandline_common::ids::TopicPartition;
use strandline_connection::ClientError;
use strandline_protocol::ErrorCode;

use super::{StreamingJobDescription, state_topic};
use crate::Admin;

/// Why a job cannot be deleted.
#[derive(Debug)]
pub enum StreamingJobDeletionError {
    /// The deletion is not allowed; the message says what to do.
    Rejected(String),
    /// A request failed.
    Client(ClientError),
}

impl From<ClientError> for StreamingJobDeletionError {
    fn from(error: ClientError) -> StreamingJobDeletionError {
        StreamingJobDeletionError::Client(error)
    }
}

impl fmt::Display for StreamingJobDeletionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StreamingJobDeletionError::Rejected(message) => f.write_str(message),
            StreamingJobDeletionError::Client(error) => write!(f, "{error}"),
        }
    }
}

/// A checked plan to delete a job.
#[derive(Debug)]
pub struct StreamingJobDeletionPlan {
    /// The job.
    pub job: StreamingJobDescription,
    topics: Vec<String>,
    /// Outputs that are kept even though their deletion was requested, because they may hold records from other
    /// applications.
    kept_outputs: Vec<String>,
    /// Watermark topics that other jobs still use. Their readers must stop waiting for this pipeline.
    shared_watermarks: Vec<String>,
    /// The rejected-rows topic, if it should be deleted only when empty.
    rejected_rows_topic: Option<String>,
}

impl StreamingJobDeletionPlan {
    /// Decides which topics are deleted with `job`. An output is deleted only if `with_outputs` is set and the job
    /// wrote all of its records. `recreated` lists the outputs that were recreated since the job wrote them.
    fn new(
        job: StreamingJobDescription,
        others: &[StreamingJobDescription],
        recreated: &[String],
        with_outputs: bool,
    ) -> Result<StreamingJobDeletionPlan, StreamingJobDeletionError> {
        let title = format!("{} {:?}", job.report.kind, job.name);
        if job.report.state.is_active() {
            let state = job.report.state.name();
            let host = job.report.host.as_deref().unwrap_or("another host");
            return Err(StreamingJobDeletionError::Rejected(format!(
                "cannot delete {title} while it is {state} on {host}: stop it first (a killed job can be deleted once \
                 it is listed as lost, within 30 s)"
            )));
        }

        let mut topics = Vec::from_iter(job.owned.changelogs.iter().cloned());
        let mut shared_watermarks = Vec::new();
        let mut kept_outputs = Vec::new();
        for output in &job.owned.outputs {
            // A view or capture replaces the whole content of its topics, whereas a pipeline appends.
            let wrote_everything = job.report.kind != "pipeline" || job.started_empty.contains(output);
            let is_owned = wrote_everything && !recreated.contains(output);
            if with_outputs && !is_owned {
                kept_outputs.push(output.clone());
            }

            let deletes_output = with_outputs && is_owned;
            let writer = others.iter().find(|other| other.owned.outputs.contains(output));
            let has_reader = others.iter().any(|other| other.report.inputs.contains(output));
            if deletes_output && let Some(writer) = writer {
                return Err(StreamingJobDeletionError::Rejected(format!(
                    "cannot delete the outputs of {title}: job {:?} also writes topic {output:?}. Delete the job \
                     without its outputs",
                    writer.name
                )));
            }
            let is_reading = |other: &&StreamingJobDescription| {
                other.report.state.is_active() && other.report.inputs.contains(output)
            };
            if deletes_output && let Some(reader) = others.iter().find(is_reading) {
                return Err(StreamingJobDeletionError::Rejected(format!(
                    "cannot delete the outputs of {title}: job {:?} is reading topic {output:?}. Stop that job first",
                    reader.name
                )));
            }

            if deletes_output {
                topics.push(output.clone());
            }
            // An output's watermark topic must stay while another job reads or writes that output.
            if deletes_output || (writer.is_none() && !has_reader) {
                topics.extend(job.watermark_topic(output));
            } else {
                shared_watermarks.extend(job.watermark_topic(output));
            }
        }

        let mut rejected_rows_topic = job.owned.rejected.clone();
        if with_outputs {
            topics.extend(
                rejected_rows_topic
                    .take_if(|topic| job.started_empty.contains(topic.as_str()) && !recreated.contains(topic)),
            );
        }
        Ok(StreamingJobDeletionPlan { job, topics, kept_outputs, shared_watermarks, rejected_rows_topic })
    }
}

/// Treats an error with this code as success.
fn unless_missing<T>(result: Result<T, ClientError>, code: ErrorCode) -> Result<(), ClientError> {
    match result {
        Err(error) if error.code() != Some(code) => Err(error),
        _ => Ok(()),
    }
}

impl Admin {
    /// Checks that a job can be deleted, without changing anything. Returns `None` if the job does not exist.
    ///
    /// # Errors
    /// [`StreamingJobDeletionError::Rejected`] if the job is active, or shares an output that would be deleted.
    pub fn plan_job_deletion<'a>(
        &'a self,
        name: &'a str,
        with_outputs: bool,
    ) -> BoxFuture<'a, Result<Option<StreamingJobDeletionPlan>, StreamingJobDeletionError>> {
        Box::pin(async move {
            let mut listing = self.list_jobs(None, self.timeout).await?;
            if let Some((_, error)) = listing.unreadable.into_iter().find(|(topic, _)| *topic == state_topic(name)) {
                return Err(error.into());
            }

            let Some(index) = listing.jobs.iter().position(|job| job.name == name) else { return Ok(None) };
            let job = listing.jobs.remove(index);

            let view = self.network.view();
            let mut recreated = Vec::new();
            for (topic, known_id) in &job.output_ids {
                if view.topics.get(topic.as_str()).is_some_and(|current| current.id.to_string() != *known_id) {
                    recreated.push(topic.clone());
                }
            }
            StreamingJobDeletionPlan::new(job, &listing.jobs, &recreated, with_outputs).map(Some)
        })
    }

    /// Deletes a job's topics and its consumer group.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub fn delete_job(&self, deletion: StreamingJobDeletionPlan) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            let StreamingJobDeletionPlan { job, mut topics, kept_outputs, shared_watermarks, rejected_rows_topic } =
                deletion;
            for topic in kept_outputs {
                tracing::warn!(
                    "keeping topic {topic}, which may hold records that job {} did not write: delete the topic \
                     separately if you do not need them",
                    job.name
                );
            }

            if job.has_checkpoint {
                // The open transaction of a killed job would block readers of its outputs until it timed out.
                match self.abort_transaction(&job.name).await {
                    // Before Kafka 3.0, a client cannot check whether a transaction is open.
                    Err(error) if error.is_unsupported() => self.fence_producer(&job.name).await?,
                    aborted => unless_missing(aborted, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)?,
                }
            }

            let view = self.network.view();
            // Watermark topics that other jobs use are kept. Withdraw this job's watermark so that it holds no reader
            // back.
            let watermark_withdrawal = json!({"format": 1, "pipeline": job.name}).to_string();
            for topic in &shared_watermarks {
                if view.topics.contains_key(topic.as_str()) {
                    self.append(topic, &job.name, &watermark_withdrawal).await?;
                }
            }

            if let Some(topic) = rejected_rows_topic
                && self.is_empty_topic(&topic).await?
            {
                topics.push(topic);
            }

            self.delete_job_group(&job).await?;
            topics.retain(|topic| view.topics.contains_key(topic.as_str()));
            // Delete the state topic last, so that an interrupted deletion can be repeated.
            topics.push(state_topic(&job.name));
            for topic in topics {
                for (_, result) in self.delete_topics(&[topic]).await? {
                    unless_missing(result, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
                }
            }
            Ok(())
        })
    }

    async fn delete_job_group(&self, job: &StreamingJobDescription) -> Result<(), ClientError> {
        let commits_offsets = job.report.kind != "capture";
        if commits_offsets && self.is_job_group(&job.name, &job.report.kind, job.is_legacy).await? {
            for (_, result) in self.delete_groups(std::slice::from_ref(&job.name)).await? {
                unless_missing(result, ErrorCode::GROUP_ID_NOT_FOUND)?;
            }
        }
        Ok(())
    }

    async fn is_empty_topic(&self, topic: &str) -> Result<bool, ClientError> {
        let partitions = self.network.view().topics.get(topic).map_or(0, |topic| topic.partitions.len());
        for index in 0..partitions as i32 {
            if !self.log_range(&TopicPartition::new(topic, index)).await?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
