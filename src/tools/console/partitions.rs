//! `/api/topics/{name}/partitions`: a paginated list of a topic's partitions.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use serde::{Deserialize, Serialize};
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, TopicPartition};
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST};

use super::answer::{Page, Params, Problem, Rows};
use super::sizes::Sizes;
use super::{Console, OPTIONAL_TIMEOUT, topics};

#[derive(Debug, Deserialize)]
pub(super) struct Selection {
    /// Whether to list only leaderless and under-replicated partitions.
    #[serde(default)]
    unhealthy: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct PartitionRow {
    partition: i32,
    leader: Option<NodeId>,
    leader_epoch: LeaderEpoch,
    replicas: Vec<NodeId>,
    /// The replicas that are in sync.
    isr: Vec<NodeId>,
    /// The offset of the first record, or `None` if the leader does not respond.
    start: Option<Offset>,
    /// The offset after the last record.
    end: Option<Offset>,
    /// The size of the largest replica, in bytes.
    size: Option<i64>,
}

/// Handles `GET /api/topics/{name}/partitions`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    Params(selection): Params<Selection>,
    Params(page): Params<Page>,
) -> Result<Json<Rows<PartitionRow>>, Problem> {
    let topic = topics::find(&console, &name).await?;
    let mut partitions: Vec<_> = (0..).zip(&topic.partitions).collect();
    partitions.retain(|(_, partition)| !selection.unhealthy || topics::is_unhealthy(partition));
    let total = partitions.len();
    let shown = page.slice(partitions);

    let offsets = async |timestamp| {
        let queries = shown.iter().map(|(index, _)| (TopicPartition::new(&*name, *index), timestamp));
        console
            .admin()
            .list_offsets_best_effort(&queries.collect::<Vec<_>>(), IsolationLevel::ReadUncommitted, OPTIONAL_TIMEOUT)
            .await
    };
    let (starts, ends, sizes) = tokio::join!(offsets(EARLIEST), offsets(LATEST), Sizes::fetch(&console));
    let sizes = sizes.partitions();

    let rows = shown.iter().map(|(index, partition)| {
        let id = TopicPartition::new(&*name, *index);
        PartitionRow {
            partition: *index,
            leader: partition.leader,
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas.clone(),
            isr: partition.isr.clone(),
            start: starts.get(&id).map(|listed| listed.offset),
            end: ends.get(&id).map(|listed| listed.offset),
            size: sizes.get(&id).copied(),
        }
    });
    Ok(Json(Rows { total, rows: rows.collect() }))
}
