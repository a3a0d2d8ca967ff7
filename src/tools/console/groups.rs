//! `/api/groups` lists groups and their lag. `/api/group` returns one group's members and partitions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use futures_util::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use strandline_admin::groups::GroupDescription;
use strandline_admin::share_groups::{GroupOffsets, SharePartitionBacklog};
use strandline_common::ids::{Offset, TopicPartition};

use super::Console;
use super::answer::{Page, Params, Problem, Rows};
use super::jobs::group_state;
use super::lag::{self, Lags};

/// The number of groups to describe concurrently.
const CONCURRENCY: usize = 8;

#[derive(Debug, Default, Deserialize)]
pub(super) struct Selection {
    /// A substring of the group id.
    search: Option<String>,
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
    /// `Running` or `Stopped` if the group belongs to a pipeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pipeline: Option<&'static str>,
    /// `Classic`, `Consumer`, ...; empty if the broker does not return it.
    kind: String,
    /// The member count, or `None` if the coordinator does not respond.
    members: Option<usize>,
    topics: Vec<String>,
    /// The number of records after the group's committed offsets.
    lag: Option<i64>,
}

/// Handles `GET /api/groups`.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Params(selection): Params<Selection>,
    Params(page): Params<Page>,
) -> Result<Json<Rows<GroupRow>>, Problem> {
    // Refresh the metadata first, because looking up end offsets requires each partition's leader.
    console.with_timeout(console.admin().list_all_topics()).await?;
    let mut groups = console.with_timeout(console.admin().list_groups()).await?;
    if let Some(search) = selection.search.map(|search| search.to_lowercase()) {
        groups.retain(|group| group.id.to_lowercase().contains(&search));
    }
    let total = groups.len();

    let requests = page.slice(groups).into_iter().map(|group| async {
        let described = describe(&console, &group.id).await;
        let pipeline = group_state(&console, &group.id).await;
        ((group, pipeline), described.ok())
    });
    let groups: Vec<_> = stream::iter(requests).buffered(CONCURRENCY).collect().await;

    let mut partitions: Vec<&TopicPartition> = Vec::new();
    for (_, offsets) in groups.iter().filter_map(|(_, described)| described.as_ref()) {
        partitions.extend(offsets.committed.keys());
    }
    let ends = lag::ends(&console, partitions).await;
    let offsets = groups.iter().filter_map(|(_, described)| described.as_ref()).map(|(_, offsets)| offsets);
    let lags = Lags::count(&console, offsets.collect(), &ends).await;

    let rows = groups.into_iter().map(|((group, pipeline), described)| {
        let (members, offsets) = match described {
            Some((described, offsets)) => (Some(described.members.len()), Some(offsets)),
            None => (None, None),
        };

        let names = offsets.iter().flat_map(|offsets| offsets.committed.keys());
        let mut topics: Vec<String> = names.map(|name| name.topic.clone()).collect();
        topics.sort_unstable();
        topics.dedup();

        GroupRow {
            id: group.id,
            state: group.state,
            pipeline,
            kind: group.group_type,
            members,
            topics,
            lag: offsets.map(|offsets| lags.total(&offsets)),
        }
    });
    Ok(Json(Rows { total, rows: rows.collect() }))
}

#[derive(Debug, Serialize)]
pub(super) struct Group {
    id: String,
    state: String,
    /// `Running` or `Stopped` if the group belongs to a pipeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pipeline: Option<&'static str>,
    /// The assignor.
    protocol: String,
    members: Vec<Member>,
    /// The number of records after the group's committed offsets.
    lag: i64,
    /// The largest time lag among this page's partitions: how much older the next record is than the newest record, in
    /// milliseconds.
    behind: Option<i64>,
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
    // Refresh the metadata first, because looking up end offsets requires each partition's leader.
    console.with_timeout(console.admin().list_all_topics()).await?;
    let (described, offsets) = describe(&console, &id).await?;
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
    let mut names: Vec<&TopicPartition> = committed.keys().chain(client_ids.keys().copied()).collect();
    names.sort_unstable();
    names.dedup();

    let ends = lag::ends(&console, names.clone()).await;
    let lags = Lags::count(&console, vec![&offsets], &ends).await;

    let mut rows: Vec<LagRow> = Vec::new();
    for name in names {
        let committed = committed.get(name).map(|committed| committed.offset);
        let end = ends.get(name).copied();
        rows.push(LagRow {
            topic: name.topic.clone(),
            partition: name.partition,
            committed,
            end,
            lag: lags.get(&offsets, name),
            behind: None,
            client_id: client_ids.get(name).map(|client_id| (*client_id).clone()),
            jobs: offsets.jobs.get(name).map(|jobs| JobCounts::sum(std::iter::once(jobs))),
        });
    }

    if by_lag.unwrap_or(false) {
        rows.sort_by_key(|row| std::cmp::Reverse(row.lag));
    }
    let total = rows.len();
    let mut rows = page.slice(rows);

    // The lag in time costs a fetch per partition, so it is measured only for the lagging rows of this page.
    let lagging = rows.iter().filter(|row| row.lag.is_some_and(|lag| lag > 0));
    let lagging = lagging.map(|row| (TopicPartition::new(&row.topic, row.partition), row.committed.unwrap_or(0)));
    let behind = lag::behind(&console, lagging.collect()).await;
    for row in &mut rows {
        let is_done = row.lag == Some(0);
        row.behind =
            if is_done { Some(0) } else { behind.get(&TopicPartition::new(&row.topic, row.partition)).copied() };
    }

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
        lag: lags.total(&offsets),
        jobs,
        behind: rows.iter().filter_map(|row| row.behind).max(),
        partitions: Rows { total, rows },
    }))
}

/// Returns a group and its offsets.
async fn describe(console: &Console, id: &str) -> Result<(GroupDescription, GroupOffsets), Problem> {
    let described = console.with_timeout(console.admin().describe_groups(&[id.to_owned()])).await?.pop();
    let (_, described) = described.ok_or_else(|| Problem::missing(format!("there is no group {id:?}")))?;
    let described = described?;
    let offsets = console.with_timeout(console.admin().offsets_of(&described)).await?;
    Ok((described, offsets))
}
