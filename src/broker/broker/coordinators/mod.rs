//! Coordinators: each runs a state machine of `coordinator/` over its internal topic.
//!
//! | file | content |
//! |---|---|
//! | [`topics`] | the internal topics: their names, settings and replicas |
//! | [`runtime`] | the partitions of one internal topic that this broker leads: loading, requests, release |
//! | [`shard`] | one of these partitions: it runs steps, writes records and keeps deadlines |
//! | [`loading`] | replays the records of a partition |
//! | [`groups`] | sends requests to the coordinator of a group id |
//! | [`share`] | sends requests to the coordinator of a share partition's state |
//! | [`share_groups`] | carries out what the coordinator of a share group asks of the cluster |
//! | [`transactions`] | sends requests to the coordinator of a transactional id |
//! | [`markers`] | writes the markers of transactions to the leaders of their partitions |
//! | [`copy_finalizer`] | ends transactions and memberships in the files of a copy |
//! | [`initial_rebalance`] | waits for members that are about to join a new group |
//! | [`streams_topics`] | creates the internal topics of streams applications |
//!
//! To add a coordinator, implement [`Coordinator`] and [`CoordinatorRpcDispatcher`], add its topic to the table, and a type with its
//! [`CoordinatorRuntime`](runtime::CoordinatorRuntime) to [`Coordinators`]. The coordinator contains the rules. Only the handlers know the
//! request formats.

pub(crate) mod copy_finalizer;
mod groups;
mod initial_rebalance;
pub mod loading;
mod markers;
pub(super) mod producer_ids;
mod runtime;
pub mod shard;
mod share;
mod share_groups;
mod streams_topics;
pub(super) mod topics;
mod transactions;
pub mod txn_verification;

use std::fmt::Debug;
use std::future::Future;
use std::sync::Arc;

use strandline_coordinator::Coordinator;
use strandline_metadata::image::TopicImage;

use self::topics::InternalTopic;
use super::partitions::LocalPartitions;
use super::peers::broker_channel::InterBrokerChannel;
use super::peers::controller_channel::ControllerChannel;

pub(super) use self::groups::GroupCoordinator;
pub(super) use self::share::{LoadedShareState, ShareStatePersister};
pub(super) use self::transactions::TransactionCoordinator;

/// Sends the calls of a coordinator to the rest of the cluster.
pub trait CoordinatorRpcDispatcher: Coordinator {
    /// The parts of the broker that the calls need.
    type Caller: Debug + Send + Sync + 'static;

    /// Sends a call, and waits for the response.
    fn call(caller: Arc<Self::Caller>, call: Self::Call) -> impl Future<Output = Self::Answer> + Send;
}

/// The coordinators of a broker.
#[derive(Debug, Clone)]
pub(super) struct Coordinators {
    pub(super) groups: Arc<GroupCoordinator>,
    pub(super) share: Arc<ShareStatePersister>,
    pub(super) transactions: Arc<TransactionCoordinator>,
}

impl Coordinators {
    pub(super) fn new(
        partitions: &Arc<LocalPartitions>,
        to_controller: &Arc<ControllerChannel>,
        broker_channel: &Arc<InterBrokerChannel>,
    ) -> Coordinators {
        let share = Arc::new(ShareStatePersister::new(partitions, to_controller, broker_channel));
        let groups = Arc::new(GroupCoordinator::new(partitions, to_controller, broker_channel, &share));
        let transactions = Arc::new(TransactionCoordinator::new(partitions, to_controller, broker_channel, &groups));
        Coordinators { groups, share, transactions }
    }

    /// Handles a change of partition leaders of `topic`. Coordinators of partitions that this broker no longer leads
    /// end. Coordinators of partitions that it was elected for are loaded in the background.
    pub(super) fn leaders_changed(&self, topic: &str, partitions: &[i32]) {
        if topic == topics::OFFSETS.name {
            self.groups.runtime.leaders_changed(partitions);
        } else if topic == topics::TRANSACTIONS.name {
            self.transactions.runtime.leaders_changed(partitions);
        } else if topic == topics::SHARE_STATE.name {
            self.share.runtime.leaders_changed(partitions);
        }
    }

    /// Loads the coordinators of all partitions that this broker leads, in the background.
    pub(super) fn load_all(&self) {
        let indexes = |topic: &TopicImage| (0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)).collect();
        let internal: Vec<(String, Vec<i32>)> = self.groups.metadata.read(|image| {
            let internal = image.topics().filter(|topic| InternalTopic::named(&topic.name).is_some());
            internal.map(|topic| (topic.name.clone(), indexes(topic))).collect()
        });
        internal.iter().for_each(|(topic, indexes)| self.leaders_changed(topic, indexes));
    }

    /// Handles a change of the cluster's features.
    pub(super) fn features_changed(&self) {
        self.transactions.runtime.metadata_changed(&[]);
        self.group_configs_changed();
    }

    /// Handles a change of the configs of groups, or of the broker's that they inherit.
    pub(super) fn group_configs_changed(&self) {
        self.share.configs_changed();
        self.groups.runtime.metadata_changed(&[]);
    }

    /// Handles the deletion of topics.
    pub(super) fn topics_deleted(&self, topics: &[&str]) {
        topics.iter().for_each(|topic| self.leaders_changed(topic, &[]));
        self.groups.runtime.metadata_changed(topics);
        self.share.runtime.metadata_changed(topics);
    }
}

#[cfg(test)]
mod tests;
