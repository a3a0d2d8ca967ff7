//! The standalone console's `/metrics` endpoint, which exports any Kafka cluster's topics and groups to Prometheus.
//!
//! The metrics match kafka_exporter's. A Strandline broker's HTTP server exports them too, among many others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::stream::{self, StreamExt};
use strandline_admin::share_groups::GroupOffsets;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_metrics::groups::add_progress;
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;
use strandline_metrics::text::{ExpositionFormat, encode};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST};

use super::answer::Problem;
use super::{Console, OPTIONAL_TIMEOUT, REQUEST_TIMEOUT};

/// The number of groups whose offsets are fetched concurrently.
const CONCURRENCY: usize = 32;
/// A group that has been idle for this long has no series, as in a broker's metrics.
const ABANDONED_AFTER: Duration = Duration::from_hours(7 * 24);

pub(super) fn router(console: Arc<Console>) -> Router {
    Router::new().route("/metrics", get(metrics)).with_state(console)
}

async fn metrics(State(console): State<Arc<Console>>, headers: HeaderMap) -> Result<Response, Problem> {
    let mut samples = MetricSamples::default();
    let topics = console.with_timeout(console.admin().list_all_topics()).await?;
    samples.add(Metric::Brokers, &[], console.admin().network().view().brokers.len());
    let ends = add_topics(&console, &topics, &mut samples).await;
    add_groups(&console, &ends, &mut samples).await?;
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let format = ExpositionFormat::accepted(accept);
    Ok(([(CONTENT_TYPE, format.content_type())], encode(&samples, format)).into_response())
}

/// Adds the topic metrics, and returns the end offsets of the partitions whose leaders respond in time.
async fn add_topics(
    console: &Console,
    topics: &[Arc<CachedTopicMetadata>],
    samples: &mut MetricSamples,
) -> HashMap<TopicPartition, Offset> {
    let mut names: Vec<TopicPartition> = Vec::new();
    for topic in topics {
        samples.add(Metric::TopicPartitions, &[&topic.name], topic.partitions.len());
        for (index, partition) in (0..).zip(&topic.partitions) {
            let labels: [&str; 2] = [&topic.name, &index.to_string()];
            let replicas = partition.replicas.len();
            let in_sync = partition.isr.len();
            let is_preferred = partition.leader.is_some() && partition.leader.as_ref() == partition.replicas.first();

            samples.add(Metric::Leader, &labels, partition.leader.unwrap_or(-1));
            samples.add(Metric::IsPreferred, &labels, is_preferred);
            samples.add(Metric::Replicas, &labels, replicas);
            samples.add(Metric::InSync, &labels, in_sync);
            samples.add(Metric::IsUnderReplicated, &labels, in_sync < replicas);
            names.push(TopicPartition::new(&*topic.name, index));
        }
    }

    let queries_at = |timestamp| names.iter().map(|name| (name.clone(), timestamp)).collect::<Vec<_>>();
    let earliest = queries_at(EARLIEST);
    let latest = queries_at(LATEST);
    let admin = console.admin();
    let (starts, ends) = futures_util::future::join(
        admin.list_offsets_best_effort(&earliest, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT),
        admin.list_offsets_best_effort(&latest, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT),
    )
    .await;

    for name in &names {
        let labels: [&str; 2] = [&name.topic, &name.partition.to_string()];
        if let Some(start) = starts.get(name) {
            samples.add(Metric::StartOffset, &labels, start.offset);
        }
        if let Some(end) = ends.get(name) {
            samples.add(Metric::EndOffset, &labels, end.offset);
        }
    }

    ends.into_iter().map(|(name, listed)| (name, listed.offset)).collect()
}

/// Adds the metrics of the groups whose coordinators respond in time.
async fn add_groups(
    console: &Console,
    ends: &HashMap<TopicPartition, Offset>,
    samples: &mut MetricSamples,
) -> Result<(), Problem> {
    let admin = console.admin();
    let mut groups = console.with_timeout(admin.list_groups_with_idle_times()).await?;
    groups.retain(|(_, idle_time)| *idle_time < ABANDONED_AFTER);
    let ids: Vec<String> = groups.into_iter().map(|(group, _)| group.id).collect();

    let mut share_groups = HashMap::new();
    for (id, described) in console.with_timeout(admin.describe_groups(&ids)).await? {
        if let Ok(described) = described {
            samples.add(Metric::Members, &[&id], described.members.len());
            share_groups.extend(described.is_share_group().then_some((id, described)));
        }
    }

    let share_groups = &share_groups;
    let requests = ids.iter().map(|id| async move {
        let offsets = match share_groups.get(id) {
            Some(group) => admin.offsets_of(group).await,
            None => {
                admin.group_offsets(id, None).await.map(|committed| GroupOffsets { committed, jobs: HashMap::new() })
            }
        };
        (id, offsets)
    });

    let deadline = admin.network().connector().clock.sleep(REQUEST_TIMEOUT);
    let mut responses = stream::iter(requests).buffer_unordered(CONCURRENCY).take_until(deadline).boxed();
    while let Some((id, offsets)) = responses.next().await {
        if let Ok(offsets) = offsets {
            let progress = offsets.committed.iter().map(|(name, committed)| {
                // A share group reports its own lag. Otherwise, the lag is the distance to the end offset.
                let lag = offsets.share_lag(name).or_else(|| Some((ends.get(name)? - committed.offset).max(0)));
                (name, committed.offset, lag)
            });
            let per_partition = true;
            add_progress(id, progress, per_partition, samples);
        }
    }
    Ok(())
}
