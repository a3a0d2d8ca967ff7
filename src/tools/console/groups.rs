//! `/api/groups` lists groups and their lag. `/api/group` returns one group's members and partitions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use strandline_admin::groups::GroupListing;
use strandline_admin::share_groups::SharePartitionBacklog;
use strandline_common::ids::Offset;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_scan::find::OFFSETS_TOPIC;

use super::answer::{Page, Params, Problem, Rows};
use super::jobs::group_state;
use super::lag::{self, GroupProgress, Lags, Total};
use super::{Console, REQUEST_TIMEOUT};

/// The number of groups to describe concurrently.
const CONCURRENCY: usize = 64;
/// The maximum number of idle groups whose offsets are read to sort by lag, or to annotate search hits.
const MAX_IDLE_GROUPS: usize = 500;

#[derive(Debug, Default, Deserialize)]
pub(super) struct Selection {
    /// A substring of the group id.
    search: Option<String>,
    /// Whether to list the groups with the most lag first.
    #[serde(default)]
    by_lag: bool,
}

/// The query parameters of `/api/group`. The id is not a path segment, because a group may be named `..`.
#[derive(Debug, Deserialize)]
pub(super) struct GroupQuery {
    #[serde(default)]
    id: String,
    /// Whether to list the partitions with the most lag first.
    by_lag: Option<bool>,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupRow {
    id: String,
    /// `Stable`, `Empty`, ...
    state: String,
    /// `Running`, `Stopped`, `Failed` or `Lost` if the group belongs to a pipeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pipeline: Option<&'static str>,
    /// `Classic`, `Consumer`, ...; empty if the broker does not return it.
    kind: String,
    /// The member count, or `None` if the coordinator does not respond.
    members: Option<usize>,
    topics: Vec<String>,
    /// The number of records after the group's committed offsets, or `None` if it is unknown.
    lag: Option<i64>,
    /// Whether `lag` omits partitions.
    is_partial: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct Groups {
    total: usize,
    rows: Vec<GroupRow>,
    /// Why groups may be missing or out of order.
    notes: Vec<String>,
}

/// Handles `GET /api/groups`.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Params(selection): Params<Selection>,
    Params(page): Params<Page>,
) -> Result<Json<Groups>, Problem> {
    let topics = all_topics(&console).await?;
    let mut groups = console.with_timeout(console.admin().list_groups_with_idle_times()).await?;
    if let Some(search) = selection.search.map(|search| search.to_lowercase()) {
        groups.retain(|(group, _)| group.id.to_lowercase().contains(&search));
    }
    let total = groups.len();

    let mut notes = Vec::new();
    let offsets_topic = topics.iter().find(|topic| *topic.name == *OFFSETS_TOPIC);
    if offsets_topic.is_some_and(|topic| topic.partitions.iter().any(|partition| partition.leader.is_none())) {
        notes.push(format!("Groups may be missing, because a partition of {OFFSETS_TOPIC} has no leader."));
    }

    let mut rows = if selection.by_lag {
        // Sorting requires the lag of every sorted group. The dormant groups are measured only on their own pages.
        let GroupsByActivity { recent, dormant } = GroupsByActivity::new(groups);
        let mut sorted = measure(&console, recent, &topics).await;
        sorted.sort_by_key(|row| Reverse(row.lag));
        if sorted.iter().any(|row| row.lag.is_none() && row.is_partial) {
            notes.push("Groups whose lag is unknown are listed last.".to_owned());
        }
        if !dormant.is_empty() {
            notes.push(format!("The {} longest idle groups are not sorted by lag, and come last.", dormant.len()));
        }

        let sorted_count = sorted.len();
        let indexes: Vec<usize> = page.slice((0..total).collect());
        let dormant_on_page: Vec<GroupListing> =
            indexes.into_iter().filter_map(|index| dormant.get(index.checked_sub(sorted_count)?).cloned()).collect();
        let mut rows = page.slice(sorted);
        rows.extend(measure(&console, dormant_on_page, &topics).await);
        rows
    } else {
        let on_page: Vec<GroupListing> = page.slice(groups).into_iter().map(|(group, _)| group).collect();
        measure(&console, on_page, &topics).await
    };

    let states = join_all(rows.iter().map(|row| group_state(&console, &row.id))).await;
    for (row, state) in rows.iter_mut().zip(states) {
        row.pipeline = state;
    }
    Ok(Json(Groups { total, rows, notes }))
}

/// Returns a row for each group, with its members and lag.
async fn measure(console: &Console, groups: Vec<GroupListing>, topics: &[Arc<CachedTopicMetadata>]) -> Vec<GroupRow> {
    if groups.is_empty() {
        return Vec::new();
    }
    let progress = describe_all(console, groups.iter().map(|group| group.id.clone()).collect(), topics).await;
    let lags = Lags::count(console, &Vec::from_iter(progress.values())).await;

    let mut rows = Vec::new();
    for group in groups {
        let progress = progress.get(&group.id);
        let lag = progress.map_or(Total::UNKNOWN, |progress| lags.total(progress));
        let partitions = progress.iter().flat_map(|progress| &progress.partitions);
        let mut topics: Vec<String> = partitions.map(|name| name.topic.clone()).collect();
        topics.dedup();

        rows.push(GroupRow {
            id: group.id,
            state: group.state,
            pipeline: None,
            kind: group.group_type,
            members: progress.map(|progress| progress.description.members.len()),
            topics,
            lag: lag.value,
            is_partial: lag.is_partial,
        });
    }
    rows
}

/// Groups, split so that the cost of a request does not grow with the number of abandoned groups.
#[derive(Debug)]
pub(super) struct GroupsByActivity {
    /// The active groups, and the [`MAX_IDLE_GROUPS`] most recently active others, sorted by id.
    pub(super) recent: Vec<GroupListing>,
    /// The remaining groups, with the longest idle one last.
    pub(super) dormant: Vec<GroupListing>,
}

impl GroupsByActivity {
    /// Splits groups by their idle times.
    pub(super) fn new(mut groups: Vec<(GroupListing, Duration)>) -> GroupsByActivity {
        groups.sort_by_key(|(_, idle_time)| *idle_time);
        let active_count = groups.partition_point(|(_, idle_time)| idle_time.is_zero());

        let mut recent: Vec<GroupListing> = groups.into_iter().map(|(group, _)| group).collect();
        let dormant = recent.split_off(recent.len().min(active_count + MAX_IDLE_GROUPS));
        recent.sort();
        GroupsByActivity { recent, dormant }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Group {
    id: String,
    state: String,
    /// `Running`, `Stopped`, `Failed` or `Lost` if the group belongs to a pipeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pipeline: Option<&'static str>,
    /// The assignor.
    protocol: String,
    members: Vec<Member>,
    /// The number of records after the group's committed offsets, or `None` if it is unknown.
    lag: Option<i64>,
    /// Whether `lag` omits partitions.
    is_partial: bool,
    /// The largest time lag of any partition: how much older the next record is than the newest record, in
    /// milliseconds.
    behind: Option<i64>,
    /// Whether `behind` omits partitions.
    is_behind_partial: bool,
    /// For a share group, the job counts summed over all partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    jobs: Option<JobCounts>,
    partitions: Rows<LagRow>,
}

/// A share group's job counts. A count is `None` if a broker does not report it.
#[derive(Debug, Serialize)]
struct JobCounts {
    waiting: Option<i64>,
    locked: Option<i64>,
    given_up: Option<i64>,
}

impl JobCounts {
    fn sum<'a>(jobs: impl Iterator<Item = &'a SharePartitionBacklog> + Clone) -> JobCounts {
        JobCounts {
            waiting: jobs.clone().map(SharePartitionBacklog::waiting).sum(),
            locked: jobs.clone().map(|jobs| jobs.locked).sum(),
            given_up: jobs.map(|jobs| jobs.given_up).sum(),
        }
    }
}

#[derive(Debug, Serialize)]
struct Member {
    id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    /// The assigned partition indexes, by topic.
    partitions: BTreeMap<String, Vec<i32>>,
}

/// A group's offsets and lag in one partition.
#[derive(Debug, Serialize)]
struct LagRow {
    topic: String,
    partition: i32,
    /// `None` if the group has never committed an offset.
    committed: Option<Offset>,
    /// `None` if the leader does not respond.
    end: Option<Offset>,
    lag: Option<i64>,
    behind: Option<i64>,
    /// The client id of the member that is assigned this partition.
    client_id: Option<String>,
    /// For a share group, this partition's job counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    jobs: Option<JobCounts>,
}

/// Handles `GET /api/group`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Params(GroupQuery { id, by_lag }): Params<GroupQuery>,
    Params(page): Params<Page>,
) -> Result<Json<Group>, Problem> {
    let group = describe(&console, &id, &all_topics(&console).await?).await?;
    let described = &group.description;
    let offsets = &group.offsets;
    let committed = &offsets.committed;
    let jobs = described.is_share_group().then(|| JobCounts::sum(offsets.jobs.values()));
    // Brokers describe an unknown group as "Dead".
    if described.state == "Dead" && committed.is_empty() {
        return Err(Problem::missing(format!("there is no group {id:?}")));
    }

    let mut client_ids = HashMap::new();
    for member in &described.members {
        client_ids.extend(member.assignment.iter().map(|partition| (partition, &member.client_id)));
    }

    let lags = Lags::count(&console, &[&group]).await;
    let lagging = committed.iter().filter(|(name, _)| lags.get(&group, name).is_some_and(|lag| lag > 0));
    let behind = lag::behind(&console, lagging.map(|(name, next)| (name.clone(), next.offset)).collect()).await;

    let mut rows: Vec<LagRow> = Vec::new();
    for name in &group.partitions {
        let lag = lags.get(&group, name);
        rows.push(LagRow {
            topic: name.topic.clone(),
            partition: name.partition,
            committed: committed.get(name).map(|committed| committed.offset),
            end: lags.end(name),
            lag,
            behind: if lag == Some(0) { Some(0) } else { behind.get(name).copied() },
            client_id: client_ids.get(name).map(|client_id| (*client_id).clone()),
            jobs: offsets.jobs.get(name).map(|jobs| JobCounts::sum(std::iter::once(jobs))),
        });
    }

    let lag = lags.total(&group);
    let behind = Total::of(rows.iter().map(|row| row.behind), i64::max);
    if by_lag.unwrap_or(false) {
        rows.sort_by_key(|row| Reverse(row.lag));
    }

    let described = group.description;
    let pipeline = group_state(&console, &id).await;
    let members = described.members.into_iter().map(|member| {
        let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for name in member.assignment {
            partitions.entry(name.topic).or_default().push(name.partition);
        }
        Member {
            id: member.id,
            instance_id: member.instance_id,
            client_id: member.client_id,
            host: member.host,
            partitions,
        }
    });

    Ok(Json(Group {
        id,
        state: described.state,
        pipeline,
        protocol: described.protocol,
        members: members.collect(),
        lag: lag.value,
        is_partial: lag.is_partial,
        jobs,
        behind: behind.value,
        is_behind_partial: behind.is_partial,
        partitions: Rows { total: rows.len(), rows: page.slice(rows) },
    }))
}

/// Returns all topics, sorted by name. This refreshes the leaders, which looking up end offsets requires.
async fn all_topics(console: &Console) -> Result<Vec<Arc<CachedTopicMetadata>>, Problem> {
    let mut topics = console.with_timeout(console.admin().list_all_topics()).await?;
    topics.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(topics)
}

/// Returns the groups whose coordinators respond in time, by id.
async fn describe_all(
    console: &Console,
    ids: Vec<String>,
    topics: &[Arc<CachedTopicMetadata>],
) -> HashMap<String, GroupProgress> {
    let requests = ids.into_iter().map(|id| async move {
        let progress = describe(console, &id, topics).await.ok()?;
        Some((id, progress))
    });
    let deadline = console.admin().network().connector().clock.sleep(REQUEST_TIMEOUT);
    let responses: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENCY).take_until(deadline).collect().await;
    responses.into_iter().flatten().collect()
}

/// Returns a group and its offsets.
async fn describe(console: &Console, id: &str, topics: &[Arc<CachedTopicMetadata>]) -> Result<GroupProgress, Problem> {
    let described = console.with_timeout(console.admin().describe_groups(&[id.to_owned()])).await?.pop();
    let (_, described) = described.ok_or_else(|| Problem::missing(format!("there is no group {id:?}")))?;
    let described = described?;
    let offsets = console.with_timeout(console.admin().offsets_of(&described)).await?;
    Ok(GroupProgress::new(described, offsets, topics))
}
