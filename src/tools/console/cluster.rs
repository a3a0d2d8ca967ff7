//! `/api/cluster`: the cluster summary and health counts shown in the header of every view.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use strandline_admin::health;
use strandline_common::ids::NodeId;
use strandline_network::metadata::CachedTopicMetadata;

use super::Console;
use super::answer::Problem;

/// The maximum number of unhealthy partitions to list as examples.
const MAX_EXAMPLES: usize = 5;

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    id: Option<String>,
    /// The console's first bootstrap address.
    address: String,
    controller: Option<NodeId>,
    /// The ids of the brokers that serve clients.
    brokers: Vec<NodeId>,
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
    let health = console.with_timeout(admin.health()).await?;
    let source = health.freshest_client(admin);
    let source = source.as_ref().unwrap_or(admin);
    let topics = console.with_timeout(source.list_all_topics()).await?;
    let jobs = super::jobs::available(&console).await;
    let view = source.network().view();

    let problem = |health::HealthProblem { node, cause, is_severe, text }| NodeProblem { node, cause, is_severe, text };
    let mut brokers: Vec<NodeId> = view.brokers.keys().copied().collect();
    brokers.sort_unstable();
    let address = admin.network().config().bootstrap.first().map(ToString::to_string);

    let mut summary = Summary {
        id: view.cluster_id.clone(),
        address: address.unwrap_or_default(),
        controller: view.controller,
        brokers,
        topics: 0,
        partitions: 0,
        leaderless: 0,
        out_of_sync: 0,
        examples: Vec::new(),
        outdated_seconds: health.outdated_for().map(|age| age.as_secs()),
        problems: health.problems().into_iter().map(problem).collect(),
        jobs_down: jobs.into_iter().filter(|job| job.report.state.is_down()).map(|job| job.name).collect(),
        can_change: console.options.can_change,
    };

    topics.iter().for_each(|topic| summary.count(topic));
    Ok(Json(summary))
}

impl Summary {
    /// Adds a topic to the summary. Internal topics are excluded from the totals, but their unhealthy partitions count.
    fn count(&mut self, topic: &CachedTopicMetadata) {
        if !topic.internal {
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
