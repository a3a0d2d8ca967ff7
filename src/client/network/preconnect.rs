//! Opens connections before they are needed, so that their logins overlap. A login with TLS and SCRAM takes six round trips.
//!
//! Nothing is opened for a client that already has its main connection to each of the brokers.

use std::collections::BTreeSet;
use std::sync::Arc;

use strandline_common::ids::{NodeId, TopicPartition};

use crate::network::{BrokerConnectionPurpose, NetworkClient};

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

fn open(network: &Arc<NetworkClient>, brokers: &BTreeSet<NodeId>, purposes: &[BrokerConnectionPurpose]) {
    if brokers.iter().all(|broker| network.ready(*broker).is_some()) {
        return;
    }
    for &broker in brokers {
        for &purpose in purposes {
            let client = network.clone();
            // The request that needs the connection reports a failure.
            network.spawn(async move { drop(client.connection_for(broker, purpose).await) });
        }
    }
}
