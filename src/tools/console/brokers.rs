//! `/api/brokers`: lists each broker's address, partition counts and disks.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;

use super::answer::Problem;
use super::sizes::Sizes;
use super::{Console, OPTIONAL_TIMEOUT};

#[derive(Debug, Serialize)]
pub(super) struct BrokerRow {
    id: NodeId,
    address: String,
    rack: Option<String>,
    is_controller: bool,
    /// Whether the broker is fenced because it is down or starting, and so cannot lead partitions or serve clients.
    is_fenced: bool,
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
    let admin = console.admin();
    let topics = console.with_timeout(admin.list_all_topics()).await?;
    let view = admin.network().view();

    let clock = &admin.network().connector().clock;
    let described = async {
        // Older clusters do not return fenced brokers, and some users lack permission to describe the cluster.
        tokio::select! {
            brokers = admin.describe_brokers() => brokers.unwrap_or_default(),
            () = clock.sleep(OPTIONAL_TIMEOUT) => Vec::new(),
        }
    };
    let (described, sizes) = tokio::join!(described, Sizes::fetch(&console));

    // Each entry is a broker and whether it is fenced. Client metadata lists only unfenced brokers.
    let mut brokers: HashMap<NodeId, _> = view.brokers.values().map(|broker| (broker.id, (broker, false))).collect();
    for broker in described.iter().filter(|broker| broker.is_fenced) {
        brokers.insert(broker.broker.id, (&broker.broker, true));
    }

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

    let rows = brokers.into_values().map(|(broker, is_fenced)| {
        let dirs = sizes.0.get(&broker.id);
        let disks = dirs.into_iter().flatten().map(|dir| Disk {
            path: dir.path.clone(),
            total: dir.total_bytes,
            free: dir.usable_bytes,
        });
        BrokerRow {
            id: broker.id,
            address: HostPort::new(&broker.host, broker.port).to_string(),
            rack: broker.rack.clone(),
            is_controller: view.controller == Some(broker.id),
            is_fenced,
            leads: leader_counts.get(&broker.id).copied().unwrap_or(0),
            replicas: replica_counts.get(&broker.id).copied().unwrap_or(0),
            size: dirs.map(|dirs| dirs.iter().flat_map(|dir| &dir.replicas).map(|replica| replica.size).sum()),
            disks: disks.collect(),
        }
    });
    let mut rows: Vec<BrokerRow> = rows.collect();
    rows.sort_by_key(|row| row.id);
    Ok(Json(rows))
}
