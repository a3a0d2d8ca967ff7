//! `/api/find`: searches all topics for records that contain a string, and reports each hit's transaction state and
//! consumer groups.
//!
//! Topics are searched in name order. Each request searches for about a second, and returns the oldest hits along with
//! a `topic:partition:offset` cursor for the next request. Unavailable partitions are skipped, with a note.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use serde_json::{Value, json};
use strandline_common::ids::{Timestamp, TopicPartition};
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{IsolationLevel, LATEST};
use strandline_scan::find::{GroupOffsetsByTopic, SearchResult, TopicSearcher};
use strandline_scan::scan::ScanBound;
use strandline_scan::{KafkaFetchSource, RecordPosition, ScanError};

use crate::answer::{Params, Problem};
use crate::groups::GroupsByActivity;
use crate::{Console, OPTIONAL_TIMEOUT, REQUEST_TIMEOUT};

/// The time budget of one request, after which it returns the hits found so far.
const SEARCH_BUDGET: Duration = Duration::from_secs(1);
/// The number of topics to read concurrently.
const CONCURRENT_TOPICS: usize = 100;
/// The maximum number of hits in a response.
const MAX_HITS: usize = 200;
/// The number of characters to which keys, values and headers are truncated.
const PREVIEW_CHARS: usize = 300;
/// The maximum number of unavailable partitions that a note names.
const MAX_NAMED_PARTITIONS: usize = 10;
/// The maximum number of groups in each list of a hit.
const MAX_NAMED_GROUPS: usize = 20;
const GROUPS_UNKNOWN: &str = "The groups' offsets could not be read, so Committed by and Waiting for are incomplete.";

#[derive(Debug, Deserialize)]
pub(super) struct Search {
    text: String,
    /// Skip records older than this time, in milliseconds since the Unix epoch.
    since: Option<Timestamp>,
    /// The cursor from the previous response.
    next: Option<String>,
}

/// Handles `GET /api/find`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Params(search): Params<Search>,
) -> Result<Json<Value>, Problem> {
    let finder = TopicSearcher::new(&search.text, MAX_HITS)?;
    // `next` is the previous page's cursor, `topic:partition:offset`. Without it, start before the first topic.
    let (first_topic, resume) = search.next.as_deref().map_or(Ok(("", RecordPosition::default())), parse)?;

    let topics = console.with_timeout(console.admin().list_topics()).await?;
    let remaining: Vec<_> = topics.iter().filter(|topic| *topic.name >= *first_topic).cloned().collect();
    // The position does not apply if its topic has been deleted since.
    let resume = remaining.first().filter(|topic| *topic.name == *first_topic).map(|_| resume);

    let task_console = console.clone();
    let start = search.since.map_or(ScanBound::Earliest, ScanBound::Time);
    let reading = tokio::task::spawn_blocking(move || read(&task_console, finder, &remaining, &start, resume));
    let (mut found, next) = reading.await.map_err(|_| Problem::failed("the search failed"))??;

    let groups = if found.hits.is_empty() {
        GroupOffsetsByTopic::default()
    } else {
        look_up_groups(&console, &mut found.notes).await
    };

    let truncate = |text: &String| text.chars().take(PREVIEW_CHARS).collect::<String>();
    let hits = found.hits.iter().map(|hit| {
        let [committed_by, waiting_for] = groups.split_by_progress(hit);
        let headers: Vec<_> =
            hit.headers.iter().take(10).map(|(key, value)| (truncate(key), value.as_ref().map(truncate))).collect();
        json!({
            "topic": hit.partition.topic.as_str(),
            "partition": hit.partition.partition,
            "offset": hit.offset,
            "timestamp": hit.timestamp,
            "key": hit.key.as_ref().map(truncate),
            "value": hit.value.as_ref().map(truncate),
            "headers": headers,
            "transaction": hit.transaction,
            "committed_by": committed_by.iter().take(MAX_NAMED_GROUPS).collect::<Vec<_>>(),
            "committed_count": committed_by.len(),
            "waiting_for": waiting_for.iter().take(MAX_NAMED_GROUPS).collect::<Vec<_>>(),
            "waiting_count": waiting_for.len(),
        })
    });

    let searched_topics =
        next.as_ref().map_or(topics.len(), |(next, _)| topics.partition_point(|topic| topic.name < *next));
    Ok(Json(json!({
        "hits": hits.collect::<Vec<_>>(),
        "has_more": found.has_more,
        "unreadable": found.unreadable,
        "notes": found.notes.iter().cloned().chain(groups.warning()).collect::<Vec<_>>(),
        "searched_topics": searched_topics,
        "topics": topics.len(),
        "next": next.map(|(topic, RecordPosition { partition, offset })| format!("{topic}:{partition}:{offset}")),
    })))
}

/// Returns the groups' offsets. Hits are useful without them, so a failure only adds a note.
async fn look_up_groups(console: &Console, notes: &mut Vec<String>) -> GroupOffsetsByTopic {
    let Ok(groups) = console.with_timeout(console.admin().list_groups_with_idle_times()).await else {
        notes.push(GROUPS_UNKNOWN.to_owned());
        return GroupOffsetsByTopic::default();
    };
    let GroupsByActivity { recent, dormant } = GroupsByActivity::new(groups);
    if !dormant.is_empty() {
        notes.push(format!("Committed by and Waiting for omit the {} longest idle groups.", dormant.len()));
    }

    let ids: Vec<String> = recent.into_iter().map(|group| group.id).collect();
    let lookup = console.with_timeout(GroupOffsetsByTopic::from_groups(console.admin(), ids)).await;
    lookup.unwrap_or_else(|_| {
        notes.push(GROUPS_UNKNOWN.to_owned());
        GroupOffsetsByTopic::default()
    })
}

/// Returns a source for each topic's available partitions, and adds a note about the other partitions.
async fn available_sources(
    console: &Console,
    topics: &[Arc<CachedTopicMetadata>],
    notes: &mut Vec<String>,
) -> Vec<KafkaFetchSource> {
    // Metadata may name a dead broker as the leader, so a partition is available only if its leader answers.
    let mut queries = Vec::new();
    for topic in topics {
        let with_leader = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.leader.is_some());
        queries.extend(with_leader.map(|(index, _)| (TopicPartition::new(&*topic.name, index), LATEST)));
    }
    let admin = console.admin();
    let ends = admin.list_offsets_best_effort(&queries, IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT).await;

    let mut sources = Vec::new();
    let mut skipped_names = Vec::new();
    for topic in topics {
        let mut skipped: Vec<i32> = (0..).zip(&topic.partitions).map(|(index, _)| index).collect();
        skipped.retain(|index| !ends.contains_key(&TopicPartition::new(&*topic.name, *index)));
        skipped_names.extend(skipped.iter().map(|index| format!("{}-{index}", topic.name)));
        if skipped.len() < topic.partitions.len() {
            let source = KafkaFetchSource::new(admin.network().clone(), &topic.name, REQUEST_TIMEOUT);
            sources.push(source.without_partitions(skipped));
        }
    }

    if !skipped_names.is_empty() {
        let more = if skipped_names.len() > MAX_NAMED_PARTITIONS { " and others" } else { "" };
        skipped_names.truncate(MAX_NAMED_PARTITIONS);
        notes.push(format!(
            "No leader answers for {}{more}, whose records were not searched.",
            skipped_names.join(", ")
        ));
    }
    sources
}

/// The hits of one response, and the position at which the search resumes.
type Page = (SearchResult, Option<(Arc<str>, RecordPosition)>);

/// Searches `topics` until the time budget runs out, starting the first topic at `resume`. Every call makes progress.
fn read(
    console: &Console,
    mut finder: TopicSearcher,
    topics: &[Arc<CachedTopicMetadata>],
    start: &ScanBound,
    mut resume: Option<RecordPosition>,
) -> Result<Page, ScanError> {
    let network = console.admin().network();
    let catalog = console.catalog();
    let clock = &network.connector().clock;
    let mut deadline = clock.monotonic() + SEARCH_BUDGET;
    let mut notes = Vec::new();
    let mut next: Option<(Arc<str>, RecordPosition)> = None;

    'search: for (index, group) in topics.chunks(CONCURRENT_TOPICS).enumerate() {
        if index > 0 && clock.monotonic() >= deadline {
            next = Some((group[0].name.clone(), RecordPosition::default()));
            break;
        }

        let sources = network.connector().runtime.block_on(available_sources(console, group, &mut notes));
        if index == 0 {
            // Waiting for a dead leader must not use up the budget of every request.
            deadline = clock.monotonic() + SEARCH_BUDGET;
        }

        let sources = sources.into_iter().map(Arc::new);
        let searches = sources.map(|source| (source as _, catalog.clone(), [start.clone(), ScanBound::Latest]));
        finder.add_all(searches.collect())?;
        if let Some(RecordPosition { partition, offset }) = resume.take() {
            finder.skip_to(&group[0].name, partition, offset);
        }

        while finder.step()? {
            if let Some((topic, position)) = finder.position()
                && clock.monotonic() >= deadline
            {
                next = Some((topic.into(), position));
                break 'search;
            }
        }
    }

    let mut found = finder.finish();
    found.notes.append(&mut notes);
    Ok((found, next))
}

fn parse(next: &str) -> Result<(&str, RecordPosition), Problem> {
    let parts = || {
        let (topic, rest) = next.split_once(':')?;
        let (partition, offset) = rest.split_once(':')?;
        Some((topic, RecordPosition { partition: partition.parse().ok()?, offset: offset.parse().ok()? }))
    };
    parts().ok_or_else(|| {
        Problem::invalid(format!("next is {next:?}: it must be the value of next in an earlier response"))
    })
}
