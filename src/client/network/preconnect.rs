//! Opens connections before they are needed, so that their logins overlap. A login with TLS and SCRAM takes six round trips.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_common::ids::{NodeId, TopicPartition};

use crate::network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};

/// In a larger cluster, a call probably needs only some of the brokers.
const SMALL_CLUSTER_BROKERS: usize = 8;

/// Starts to open the fetch connections to the leaders of these partitions.
pub fn to_leaders(network: &Arc<NetworkClient>, partitions: &[TopicPartition]) {
    let view = network.view();
    let leader_of = |partition: &TopicPartition| Some(view.leader(&partition.topic, partition.partition)?.0);
    open(network, &partitions.iter().filter_map(leader_of).collect(), &[BrokerConnectionPurpose::Fetch]);
}

/// Starts to open connections to every known broker, if the cluster is small.
pub fn to_small_cluster(network: &Arc<NetworkClient>, purposes: &[BrokerConnectionPurpose]) {
    let brokers: BTreeSet<NodeId> = network.view().brokers.keys().copied().collect();
    if brokers.len() <= SMALL_CLUSTER_BROKERS {
        open(network, &brokers, purposes);
    }
}

/// Starts to open what a new transactional producer needs: connections to the brokers of a small cluster, and to the
/// coordinator of the group whose offsets it will commit. This fences no other producer.
pub fn for_transactions(network: &Arc<NetworkClient>, group: Option<String>) {
    let client = network.clone();
    // The request that needs a connection reports a failure.
    network.spawn(async move {
        if client.refresh(MetadataRequestScope::Topics(&[]), false).await.is_err() {
            return;
        }
        to_small_cluster(&client, &[BrokerConnectionPurpose::Main]);
        if let Some(group) = group
            && let Ok(coordinator) = client.coordinator(&group).await
        {
            drop(client.connection_for(coordinator, BrokerConnectionPurpose::Group).await);
        }
    });
}

/// Starts to open connections to a partition's leader, if that is known.
pub fn to_leader(network: &Arc<NetworkClient>, partition: &TopicPartition, purposes: &[BrokerConnectionPurpose]) {
    if let Some((leader, _)) = network.view().leader(&partition.topic, partition.partition) {
        start(network, leader, purposes);
    }
}

/// Opens nothing for a client that already has its main connection to each of the brokers.
fn open(network: &Arc<NetworkClient>, brokers: &BTreeSet<NodeId>, purposes: &[BrokerConnectionPurpose]) {
    if brokers.iter().all(|broker| network.ready(*broker).is_some()) {
        return;
    }
    for &broker in brokers {
        start(network, broker, purposes);
    }
}

fn start(network: &Arc<NetworkClient>, broker: NodeId, purposes: &[BrokerConnectionPurpose]) {
    for &purpose in purposes {
        let client = network.clone();
        // The request that needs the connection reports a failure.
        network.spawn(async move { drop(client.connection_for(broker, purpose).await) });
    }
}
