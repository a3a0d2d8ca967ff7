//! `/api/topics` lists topics by name or by size. `/api/topics/{name}` returns one topic.
//!
//! The page computes write rates from the end offsets in consecutive responses, because record timestamps can be
//! arbitrary.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use serde::{Deserialize, Serialize};
use strandline_admin::configs::{ConfigResource, mirror_state};
use strandline_admin::jobs::StreamingJobDescription;
use strandline_admin::record_counts::OffsetRange;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::metadata::{CachedPartitionMetadata, CachedTopicMetadata};
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST, ListedOffset};

use super::answer::{Page, Params, Problem, Rows};
use super::sizes::Sizes;
use super::{Console, OPTIONAL_TIMEOUT};

/// The maximum number of partitions whose offsets are looked up per request.
const MAX_PARTITIONS: usize = 20_000;

#[derive(Debug, Default, Deserialize)]
pub(super) struct TopicsQuery {
    /// A substring of the topic name.
    search: Option<String>,
    /// Whether to list the largest topics first.
    by_size: Option<bool>,
    /// Whether to include Kafka's internal topics and the internal topics of jobs.
    internal: Option<bool>,
    /// Whether to list only topics with leaderless or under-replicated partitions, including internal topics.
    #[serde(default)]
    unhealthy: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct TopicRow {
    name: String,
    is_internal: bool,
    partitions: usize,
    /// The number of replicas of each partition.
    replicas: usize,
    leaderless: usize,
    /// The number of partitions that have a leader but are under-replicated.
    out_of_sync: usize,
    /// The number of records in the partitions whose leaders responded.
    records: Option<i64>,
    /// Whether `records` includes offsets that were not counted, and that may not be records.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_estimate: bool,
    /// Whether `records` omits partitions.
    is_partial: bool,
    /// Whether `size` omits partitions.
    is_size_partial: bool,
    /// The sum of the end offsets, if all are known.
    written: Option<Offset>,
    /// The size in bytes, counting one replica per partition plus the remote records.
    size: Option<i64>,
    /// The portion of `size` that exists only in the object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_size: Option<i64>,
    /// The topic's Iceberg table.
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<TableRow>,
    /// For a mirror topic, the source cluster id and the mirror state. Set only when a single topic is requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<(String, String)>,
}

#[derive(Debug, Serialize)]
struct TableRow {
    /// The table's name in the catalog.
    name: String,
    /// The time since the table last contained all of the topic's records.
    lag_ms: i64,
}

/// Handles `GET /api/topics`.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Params(query): Params<TopicsQuery>,
    Params(page): Params<Page>,
) -> Result<Json<Rows<TopicRow>>, Problem> {
    let with_internal = query.internal.unwrap_or(false) || query.unhealthy;
    let mut topics = console.with_timeout(console.admin().list_topics_with_internal(with_internal)).await?;

    let jobs = super::jobs::available(&console).await;
    let job_topics: HashSet<String> = jobs.iter().flat_map(StreamingJobDescription::internal_topics).collect();
    topics.retain(|topic| with_internal || !job_topics.contains(&*topic.name));
    topics.retain(|topic| !query.unhealthy || topic.partitions.iter().any(is_unhealthy));
    if let Some(search) = query.search.map(|search| search.to_lowercase()) {
        topics.retain(|topic| topic.name.to_lowercase().contains(&search));
    }
    let total = topics.len();

    let sizes = Sizes::fetch(&console).await;
    if query.by_size.unwrap_or(false) {
        let sizes = sizes.topics();
        topics.sort_by_key(|topic| std::cmp::Reverse(sizes.get(&*topic.name).copied()));
    }

    let mut rows = rows(&console, &page.slice(topics), &sizes).await;
    for row in &mut rows {
        row.is_internal |= job_topics.contains(&row.name);
    }
    Ok(Json(Rows { total, rows }))
}

/// Handles `GET /api/topics/{name}`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
) -> Result<Json<TopicRow>, Problem> {
    let topic = find(&console, &name).await?;
    let sizes = Sizes::fetch(&console).await;
    let row = rows(&console, &[topic], &sizes).await.pop();
    let row = row.ok_or_else(|| Problem::missing(format!("there is no topic {name:?}")))?;
    // Ignore errors, because the user may not have permission to read configs.
    let configs = console.with_timeout(console.admin().describe_configs(&[ConfigResource::Topic(name)])).await;
    let mirror = configs.ok().and_then(|mut described| mirror_state(&described.pop()?.1.ok()?));
    let mirror = mirror.map(|mirror| (mirror.source_cluster_id, mirror.state));
    Ok(Json(TopicRow { mirror, ..row }))
}

/// Returns whether a partition is leaderless or under-replicated.
pub(super) fn is_unhealthy(partition: &CachedPartitionMetadata) -> bool {
    partition.leader.is_none() || partition.isr.len() < partition.replicas.len()
}

/// Returns the metadata of a topic.
pub(super) async fn find(console: &Console, name: &str) -> Result<Arc<CachedTopicMetadata>, Problem> {
    let names = [name.to_owned()];
    let described = console.with_timeout(console.admin().describe_topics(&names)).await?.pop();
    let (_, topic) = described.ok_or_else(|| Problem::missing(format!("there is no topic {name:?}")))?;
    Ok(topic?)
}

async fn rows(console: &Console, topics: &[Arc<CachedTopicMetadata>], sizes: &Sizes) -> Vec<TopicRow> {
    let mut partitions = Vec::new();
    for topic in topics {
        // Limit the offset lookups. The remaining topics are listed without record counts.
        if partitions.len() + topic.partitions.len() > MAX_PARTITIONS {
            break;
        }
        partitions.extend((0..).zip(&topic.partitions).map(|(index, _)| TopicPartition::new(&*topic.name, index)));
    }

    let offsets = |timestamp| {
        let queries: Vec<_> = partitions.iter().map(|partition| (partition.clone(), timestamp)).collect();
        async move {
            console.admin().list_offsets_best_effort(&queries, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT).await
        }
    };
    let (starts, ends) = tokio::join!(offsets(EARLIEST), offsets(LATEST));

    let range = |(name, end): (&TopicPartition, &ListedOffset)| {
        Some(OffsetRange { partition: name.clone(), start: starts.get(name)?.offset, end: end.offset })
    };
    let ranges: Vec<OffsetRange> = ends.iter().filter_map(range).collect();
    let counts = console.admin().estimate_records(&ranges, OPTIONAL_TIMEOUT).await;

    let mut estimated = Vec::new();
    // For each topic: the records that it retains, and the sum of its end offsets.
    let mut sums: HashMap<&str, (i64, Offset)> = HashMap::new();
    for (OffsetRange { partition, end, .. }, count) in ranges.iter().zip(counts) {
        let (records, written) = sums.entry(&partition.topic).or_default();
        *records += count.records;
        *written += end;
        if !count.is_exact {
            estimated.push(partition.topic.as_str());
        }
    }

    let counted = partition_counts(ranges.iter().map(|range| &range.partition));
    let sized = partition_counts(sizes.partitions().into_keys());
    let remote = sizes.remote();
    let lags = sizes.table_lags();
    let sizes = sizes.topics();
    let row = |topic: &Arc<CachedTopicMetadata>| {
        let (records, written) = sums.get(&*topic.name).copied().unzip();
        let is_partial = counted.get(&*topic.name) != Some(&topic.partitions.len());
        let leaderless = topic.partitions.iter().filter(|partition| partition.leader.is_none());
        let out_of_sync = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader.is_some() && partition.isr.len() < partition.replicas.len());
        TopicRow {
            name: topic.name.to_string(),
            is_internal: topic.internal,
            partitions: topic.partitions.len(),
            replicas: topic.partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or(0),
            leaderless: leaderless.count(),
            out_of_sync: out_of_sync.count(),
            records,
            is_estimate: estimated.contains(&&*topic.name),
            is_partial,
            is_size_partial: sized.get(&*topic.name) != Some(&topic.partitions.len()),
            written: if is_partial { None } else { written },
            size: sizes.get(&*topic.name).copied(),
            remote_size: remote.get(&*topic.name).copied().filter(|size| *size > 0),
            table: lags.get(&*topic.name).map(|lag| TableRow { name: format!("topics.{}", topic.name), lag_ms: *lag }),
            mirror: None,
        }
    };
    topics.iter().map(row).collect()
}

/// Returns the number of partitions of each topic.
fn partition_counts<'a>(partitions: impl Iterator<Item = &'a TopicPartition>) -> HashMap<&'a str, usize> {
    let mut counts = HashMap::new();
    for partition in partitions {
        *counts.entry(partition.topic.as_str()).or_insert(0) += 1;
    }
    counts
}
