//! Finds out which brokers are up, and which node is the active controller.
//!
//! Metadata alone tells neither. It omits a fenced broker, lists a dead one until a controller fences it, and names an
//! arbitrary broker as the controller. So a broker counts as running only if it has just answered a request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use serde::Serialize;
use strandline_admin::health::ClusterHealth;
use strandline_common::address::HostPort;
use strandline_common::ids::NodeId;
use strandline_network::metadata::{CachedTopicMetadata, MetadataSnapshot};
use strandline_protocol::messages::metadata::MetadataRequest;

use super::answer::Problem;
use super::{Console, OPTIONAL_TIMEOUT};

/// Whether a broker serves clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BrokerStatus {
    Running,
    /// It answers, but may not lead partitions, for example because it is starting.
    Fenced,
    /// It does not answer.
    Down,
}

#[derive(Debug)]
pub(super) struct SurveyedBroker {
    pub(super) id: NodeId,
    pub(super) address: Option<HostPort>,
    pub(super) status: BrokerStatus,
}

/// The state of the cluster, according to the broker with the freshest metadata.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) health: ClusterHealth,
    pub(super) view: Arc<MetadataSnapshot>,
    pub(super) topics: Vec<Arc<CachedTopicMetadata>>,
    /// Every broker that is registered or has a replica, sorted by id.
    pub(super) brokers: Vec<SurveyedBroker>,
    pub(super) controller: Option<NodeId>,
}

impl Survey {
    /// Queries all brokers.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub(super) async fn take(console: &Console) -> Result<Survey, Problem> {
        let admin = console.admin();
        let health = console.with_timeout(admin.health()).await?;
        // The shared client sends one metadata request at a time, and retries to a dead broker would delay this one.
        let has_dead_broker = health.brokers.iter().any(|broker| broker.response.is_err());
        let source = if has_dead_broker { health.new_client(admin) } else { health.freshest_client(admin) };
        let source = source.as_ref().unwrap_or(admin);
        let topics = console.with_timeout(source.list_all_topics()).await?;
        let view = source.network().view();

        // Apache Kafka does not report its health.
        let (registered, controller) = if health.brokers.is_empty() {
            tokio::join!(probe_brokers(console, &view), quorum_leader(console, &view))
        } else {
            (reported_brokers(&health, &view), health.controller())
        };

        let mut brokers: BTreeMap<_, _> = registered.into_iter().map(|broker| (broker.id, broker)).collect();
        for id in topics.iter().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.replicas) {
            brokers.entry(*id).or_insert(SurveyedBroker { id: *id, address: None, status: BrokerStatus::Down });
        }

        // The other brokers keep naming a dead controller until they notice.
        let controller = controller.filter(|id| brokers.get(id).is_none_or(|node| node.status != BrokerStatus::Down));
        Ok(Survey { health, view, topics, brokers: brokers.into_values().collect(), controller })
    }
}

fn reported_brokers(health: &ClusterHealth, view: &MetadataSnapshot) -> Vec<SurveyedBroker> {
    let brokers = health.brokers.iter().map(|broker| {
        let status = match &broker.response {
            Err(_) => BrokerStatus::Down,
            Ok(_) if view.brokers.contains_key(&broker.id) => BrokerStatus::Running,
            Ok(_) => BrokerStatus::Fenced,
        };
        SurveyedBroker { id: broker.id, address: Some(broker.address.clone()), status }
    });
    brokers.collect()
}

/// Sends a request to each unfenced broker. Fenced brokers count as down.
async fn probe_brokers(console: &Console, view: &MetadataSnapshot) -> Vec<SurveyedBroker> {
    let admin = console.admin();
    let request = &MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let probes = view.brokers.values().map(|broker| async move {
        let response = console.within(OPTIONAL_TIMEOUT, admin.network().call(broker.id, request)).await;
        let status = if matches!(response, Some(Ok(_))) { BrokerStatus::Running } else { BrokerStatus::Down };
        SurveyedBroker { id: broker.id, address: Some(HostPort::new(&broker.host, broker.port)), status }
    });
    let (mut brokers, described) =
        tokio::join!(join_all(probes), console.within(OPTIONAL_TIMEOUT, admin.describe_brokers()));

    // Clusters older than Kafka 4.0 do not return fenced brokers. The replica lists still name them.
    for broker in described.into_iter().flatten().flatten().map(|described| described.broker) {
        if !view.brokers.contains_key(&broker.id) {
            let address = Some(HostPort::new(&broker.host, broker.port));
            brokers.push(SurveyedBroker { id: broker.id, address, status: BrokerStatus::Down });
        }
    }
    brokers
}

/// Returns the leader of the metadata quorum, if the cluster reveals it.
async fn quorum_leader(console: &Console, view: &MetadataSnapshot) -> Option<NodeId> {
    if console.is_quorum_hidden.load(Ordering::Relaxed) {
        return None;
    }
    match console.within(OPTIONAL_TIMEOUT, console.admin().describe_quorum()).await? {
        Ok(quorum) => Some(quorum.leader).filter(|id| *id >= 0),
        // A ZooKeeper cluster has no quorum, and its metadata names the real controller.
        Err(error) if error.is_unsupported() => view.controller,
        Err(error) => {
            console.is_quorum_hidden.store(!error.retriable(), Ordering::Relaxed);
            None
        }
    }
}
