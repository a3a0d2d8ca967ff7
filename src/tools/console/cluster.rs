//! `/api/cluster`: the cluster summary and health counts shown in the header of every view.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use strandline_admin::health;
use strandline_admin::jobs::StreamingJobDescription;
use strandline_common::ids::NodeId;
use strandline_network::metadata::CachedTopicMetadata;

use super::Console;
use super::answer::Problem;
use super::jobs::is_stalled;
use super::survey::{BrokerStatus, Survey};

/// The maximum number of unhealthy partitions to list as examples.
const MAX_EXAMPLES: usize = 5;
/// The timeout for reading the status of all jobs.
const JOBS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    id: Option<String>,
    /// The console's first bootstrap address.
    address: String,
    /// The active controller, if it is known.
    controller: Option<NodeId>,
    /// The ids of the brokers that serve clients.
    brokers: Vec<NodeId>,
    /// The ids of the other brokers.
    brokers_down: Vec<NodeId>,
    /// The topic and partition counts exclude internal topics. The problem counts below include them.
    topics: usize,
    partitions: usize,
    /// The number of partitions without a leader.
    leaderless: usize,
    /// The number of partitions that have a leader but are under-replicated.
    out_of_sync: usize,
    /// A few leaderless or under-replicated partitions.
    examples: Vec<String>,
    /// The age of these counts in seconds, set only if no broker has current metadata.
    outdated_seconds: Option<u64>,
    /// The problems reported by the nodes' health checks, severe problems first.
    problems: Vec<NodeProblem>,
    /// The names of failed or lost jobs.
    jobs_down: Vec<String>,
    /// The names of jobs that are running, but make no progress.
    jobs_stalled: Vec<String>,
    /// Whether the status of some jobs could not be read.
    has_unknown_jobs: bool,
    can_change: bool,
}

#[derive(Debug, Serialize)]
struct NodeProblem {
    node: NodeId,
    cause: String,
    is_severe: bool,
    text: String,
}

/// Handles `GET /api/cluster`.
pub(super) async fn get(State(console): State<Arc<Console>>) -> Result<Json<Summary>, Problem> {
    let admin = console.admin();
    let (survey, listing) = tokio::join!(Survey::take(&console), admin.list_jobs(None, JOBS_TIMEOUT));
    let Survey { health, topics, brokers, controller, view } = survey?;

    // A permanent error, such as a denied topic, is not an incident. The jobs page reports it.
    let has_unknown_jobs =
        !listing.as_ref().is_ok_and(|listing| listing.unreadable.iter().all(|(_, error)| !error.retriable()));
    let jobs = listing.unwrap_or_default().jobs;
    let (running, down): (Vec<_>, Vec<_>) = brokers.iter().partition(|broker| broker.status == BrokerStatus::Running);

    let problem = |health::HealthProblem { node, cause, is_severe, text }| NodeProblem { node, cause, is_severe, text };
    let address = admin.network().config().bootstrap.first().map(ToString::to_string);

    let mut summary = Summary {
        id: view.cluster_id.clone(),
        address: address.unwrap_or_default(),
        controller,
        brokers: running.iter().map(|broker| broker.id).collect(),
        brokers_down: down.iter().map(|broker| broker.id).collect(),
        topics: 0,
        partitions: 0,
        leaderless: 0,
        out_of_sync: 0,
        examples: Vec::new(),
        outdated_seconds: health.outdated_for().map(|age| age.as_secs()),
        problems: health.problems().into_iter().map(problem).collect(),
        jobs_down: jobs.iter().filter(|job| job.report.state.is_down()).map(|job| job.name.clone()).collect(),
        jobs_stalled: jobs.iter().filter(|job| is_stalled(job)).map(|job| job.name.clone()).collect(),
        has_unknown_jobs,
        can_change: console.options.can_change,
    };

    let job_topics: HashSet<String> = jobs.iter().flat_map(StreamingJobDescription::internal_topics).collect();
    for topic in &topics {
        summary.count(topic, &job_topics);
    }
    Ok(Json(summary))
}

impl Summary {
    /// Adds a topic to the summary. Internal topics are excluded from the totals, but their unhealthy partitions count.
    fn count(&mut self, topic: &CachedTopicMetadata, job_topics: &HashSet<String>) {
        if !topic.internal && !job_topics.contains(&*topic.name) {
            self.topics += 1;
            self.partitions += topic.partitions.len();
        }
        for (index, partition) in topic.partitions.iter().enumerate() {
            match partition.leader {
                None => self.leaderless += 1,
                Some(_) if partition.isr.len() < partition.replicas.len() => self.out_of_sync += 1,
                Some(_) => continue,
            }
            if self.examples.len() < MAX_EXAMPLES {
                self.examples.push(format!("{}-{index}", topic.name));
            }
        }
    }
}
