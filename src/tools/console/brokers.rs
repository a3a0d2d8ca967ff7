//! `/api/brokers`: lists each broker's address, partition counts and disks.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use strandline_common::ids::NodeId;

use super::Console;
use super::answer::Problem;
use super::sizes::Sizes;
use super::survey::{BrokerStatus, Survey};

#[derive(Debug, Serialize)]
pub(super) struct BrokerRow {
    id: NodeId,
    /// `None` if only the partitions' replica lists mention the broker.
    address: Option<String>,
    rack: Option<String>,
    /// Whether the broker is the active controller.
    is_controller: bool,
    state: BrokerStatus,
    /// The number of partitions that the broker leads.
    leads: usize,
    /// The number of replicas on the broker.
    replicas: usize,
    /// The total size of the broker's replicas in bytes, or `None` if it does not respond.
    size: Option<i64>,
    disks: Vec<Disk>,
}

#[derive(Debug, Serialize)]
struct Disk {
    path: String,
    total: Option<i64>,
    free: Option<i64>,
}

/// Handles `GET /api/brokers`.
pub(super) async fn get(State(console): State<Arc<Console>>) -> Result<Json<Vec<BrokerRow>>, Problem> {
    let (survey, sizes) = tokio::join!(Survey::take(&console), Sizes::fetch(&console));
    let Survey { topics, brokers, controller, view, .. } = survey?;

    let mut leader_counts = HashMap::new();
    let mut replica_counts = HashMap::new();
    for partition in topics.iter().flat_map(|topic| &topic.partitions) {
        if let Some(leader) = partition.leader {
            *leader_counts.entry(leader).or_insert(0) += 1;
        }
        for id in &partition.replicas {
            *replica_counts.entry(*id).or_insert(0) += 1;
        }
    }

    let rows = brokers.into_iter().map(|broker| {
        let dirs = sizes.0.get(&broker.id);
        let disks = dirs.into_iter().flatten().map(|dir| Disk {
            path: dir.path.clone(),
            total: dir.total_bytes,
            free: dir.usable_bytes,
        });
        BrokerRow {
            id: broker.id,
            address: broker.address.map(|address| address.to_string()),
            rack: view.brokers.get(&broker.id).and_then(|listed| listed.rack.clone()),
            is_controller: controller == Some(broker.id),
            state: broker.status,
            leads: leader_counts.get(&broker.id).copied().unwrap_or(0),
            replicas: replica_counts.get(&broker.id).copied().unwrap_or(0),
            size: dirs.map(|dirs| dirs.iter().flat_map(|dir| &dir.replicas).map(|replica| replica.size).sum()),
            disks: disks.collect(),
        }
    });
    Ok(Json(rows.collect()))
}
