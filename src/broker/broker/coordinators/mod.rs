//! Coordinator runtimes. Each runs a state machine from `coordinator/` on top of its internal topic.
//!
//! | file | content |
//! |---|---|
//! | [`topics`] | the internal topics: their names, settings and replicas |
//! | [`runtime`] | loads, unloads and routes requests to the partitions of an internal topic that this broker leads |
//! | [`shard`] | one such partition: runs state machine steps, writes records and fires timers |
//! | [`loading`] | replays the records of a partition |
//! | [`groups`] | sends requests to the coordinator of a group id |
//! | [`share`] | sends requests to the coordinator of a share partition's state |
//! | [`share_groups`] | executes the group coordinator's calls for share groups |
//! | [`transactions`] | sends requests to the coordinator of a transactional id |
//! | [`markers`] | writes transaction markers to partition leaders |
//! | [`copy_finalizer`] | ends transactions and group memberships in a copy of a cluster |
//! | [`initial_rebalance`] | waits for members that are about to join a new group |
//! | [`streams_topics`] | creates the internal topics of streams applications |
//!
//! To add a coordinator, implement [`Coordinator`] and [`CoordinatorRpcDispatcher`], declare its topic in [`topics`],
//! and add a type that owns its [`CoordinatorRuntime`](runtime::CoordinatorRuntime) to [`Coordinators`]. The rules
//! belong in the coordinator, and only the handlers know the request formats.

pub(crate) mod copy_finalizer;
mod disconnected_members;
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

    /// Handles a leader change in `topic`. Unloads the coordinators of partitions that this broker no longer leads, and
    /// loads those of newly led partitions in the background.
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
            let internal = image.topics().filter(|topic| InternalTopic::find_by_name(&topic.name).is_some());
            internal.map(|topic| (topic.name.clone(), indexes(topic))).collect()
        });
        internal.iter().for_each(|(topic, indexes)| self.leaders_changed(topic, indexes));
    }

    /// Handles a change of the cluster's features.
    pub(super) fn features_changed(&self) {
        self.transactions.runtime.metadata_changed();
        self.group_configs_changed();
    }

    /// Handles a change of group configs, or of the broker configs that groups inherit.
    pub(super) fn group_configs_changed(&self) {
        self.share.configs_changed();
        self.groups.runtime.metadata_changed();
    }

    /// Handles the deletion of topics.
    pub(super) fn topics_deleted(&self, topics: &[&str]) {
        topics.iter().for_each(|topic| self.leaders_changed(topic, &[]));
        self.groups.runtime.metadata_changed();
        self.share.runtime.metadata_changed();
    }
}

#[cfg(test)]
mod tests;
