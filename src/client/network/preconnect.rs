//! Opens connections before they are needed, so that their logins overlap. A login with TLS and SCRAM takes six round
//! trips.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_common::ids::{NodeId, TopicPartition};

use crate::network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};

/// The largest cluster in which to connect to every broker. In a larger cluster, a call probably needs only some of
/// them.
const SMALL_CLUSTER_BROKERS: usize = 8;

/// Starts opening fetch connections to the leaders of these partitions.
pub fn to_leaders(network: &Arc<NetworkClient>, partitions: &[TopicPartition]) {
    let view = network.view();
    let leader_of = |partition: &TopicPartition| Some(view.leader(&partition.topic, partition.partition)?.0);
    open(network, &partitions.iter().filter_map(leader_of).collect(), &[BrokerConnectionPurpose::Fetch]);
}

/// Starts opening connections to every known broker, if the cluster is small.
pub fn to_small_cluster(network: &Arc<NetworkClient>, purposes: &[BrokerConnectionPurpose]) {
    let brokers: BTreeSet<NodeId> = network.view().brokers.keys().copied().collect();
    if brokers.len() <= SMALL_CLUSTER_BROKERS {
        open(network, &brokers, purposes);
    }
}

/// Starts opening the connections that a new transactional producer needs: to the brokers of a small cluster, and to
/// the coordinator of the group whose offsets it will commit. This does not fence other producers.
pub fn for_transactions(network: &Arc<NetworkClient>, group: Option<String>) {
    let client = network.clone();
    // Ignore failures: the request that needs a connection will report them.
    network.spawn(async move {
        if client.refresh(MetadataRequestScope::Topics(&[])).await.is_err() {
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

/// Starts opening connections to a partition's leader, if the leader is known.
pub fn to_leader(network: &Arc<NetworkClient>, partition: &TopicPartition, purposes: &[BrokerConnectionPurpose]) {
    if let Some((leader, _)) = network.view().leader(&partition.topic, partition.partition) {
        start(network, leader, purposes);
    }
}

/// Starts opening connections to `brokers`, unless the client already has a main connection to each of them.
fn open(network: &Arc<NetworkClient>, brokers: &BTreeSet<NodeId>, purposes: &[BrokerConnectionPurpose]) {
    if brokers.iter().all(|broker| network.ready_connection(*broker).is_some()) {
        return;
    }
    for &broker in brokers {
        start(network, broker, purposes);
    }
}

fn start(network: &Arc<NetworkClient>, broker: NodeId, purposes: &[BrokerConnectionPurpose]) {
    for &purpose in purposes {
        let client = network.clone();
        // Ignore failures: the request that needs the connection will report them.
        network.spawn(async move { drop(client.connection_for(broker, purpose).await) });
    }
}
