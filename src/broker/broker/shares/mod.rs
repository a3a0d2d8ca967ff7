//! The share partitions that this broker leads: which records are locked by which member of a share group.
//!
//! ```text
//! ShareFetch, ShareAcknowledge
//!   session       which partitions a member reads here            [`sessions`]
//!   membership    a member that the group does not know gets nothing     [`members`]
//!   locks         `coordinator::share::partition`, driven by      [`leader`]
//!   records       from the log of the partition; a fetch without any waits   [`fetching`]
//!   dead letters  records that the group gives up                 [`dead_letters`]
//!   counts        how many records are locked, and were given up  [`counts`]
//! ```
//! A share partition is loaded from the share coordinator by the first fetch of a member. It is dropped when no member of the
//! group reads from this broker any more, or when another broker leads the partition.

mod counts;
mod dead_letters;
mod fetching;
mod leader;
mod members;
pub(super) mod sessions;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Uuid};
use strandline_config::share;
use strandline_coordinator::share::SharePartitionKey;
use strandline_protocol::ErrorCode;
use strandline_replica::Partition;
use tokio::sync::OnceCell;

use self::counts::ArchivedShareRecordCounts;
use self::members::ShareGroupMemberCache;
use self::sessions::ShareSessions;
use super::LocalNode;
use super::coordinators::{Coordinators, GroupCoordinator, ShareStatePersister};
use super::partitions::LocalPartitions;
use super::peers::broker_channel::InterBrokerChannel;
use super::peers::controller_channel::ControllerChannel;

pub(super) use self::fetching::{ShareFetch, ShareFetchPartitionResult};
pub(super) use self::leader::SharePartitionLeader;

/// The share partitions of this broker, and the members that read them.
#[derive(Debug)]
pub(super) struct SharePartitionManager {
    pub(super) node: Arc<LocalNode>,
    pub(super) partitions: Arc<LocalPartitions>,
    states: Arc<ShareStatePersister>,
    groups: Arc<GroupCoordinator>,
    to_controller: Arc<ControllerChannel>,
    broker_channel: Arc<InterBrokerChannel>,
    pub(super) sessions: ShareSessions,
    members: ShareGroupMemberCache,
    given_up: ArchivedShareRecordCounts,
    led: Mutex<BTreeMap<SharePartitionKey, Arc<SharePartitionCacheEntry>>>,
}

/// A share partition that is loaded, or being loaded.
#[derive(Debug)]
struct SharePartitionCacheEntry {
    leader_epoch: LeaderEpoch,
    led: OnceCell<Arc<SharePartitionLeader>>,
}

impl SharePartitionManager {
    pub(super) fn new(
        partitions: &Arc<LocalPartitions>,
        coordinators: &Coordinators,
        to_controller: &Arc<ControllerChannel>,
        broker_channel: &Arc<InterBrokerChannel>,
    ) -> Arc<SharePartitionManager> {
        Arc::new(SharePartitionManager {
            node: partitions.node.clone(),
            partitions: partitions.clone(),
            states: coordinators.share.clone(),
            groups: coordinators.groups.clone(),
            to_controller: to_controller.clone(),
            broker_channel: broker_channel.clone(),
            sessions: ShareSessions::default(),
            members: ShareGroupMemberCache::default(),
            given_up: ArchivedShareRecordCounts::default(),
            led: Mutex::default(),
        })
    }

    /// Returns the limit of share sessions.
    pub(super) fn most_sessions(&self) -> usize {
        usize::try_from(self.node.values().get(share::MAX_SHARE_SESSIONS)).unwrap_or(usize::MAX)
    }

    /// Returns a share partition that this broker leads, and loads it if needed.
    ///
    /// # Errors
    /// The partition is not led here, or its state cannot be loaded now.
    pub(super) async fn led(self: &Arc<Self>, key: &SharePartitionKey) -> Result<Arc<SharePartitionLeader>, ErrorCode> {
        let partition = self.partitions.find_by_id(key.topic_id, key.partition).await?;
        partition.check_leader().map_err(|error| error.code())?;
        let slot = self.slot(key, partition.leader_epoch());
        let led =
            slot.led.get_or_try_init(|| SharePartitionLeader::load(self, key, partition, slot.leader_epoch)).await;
        led.cloned().inspect_err(|_| self.evict(key, &slot))
    }

    /// Returns a share partition if it is loaded.
    pub(super) fn loaded(&self, key: &SharePartitionKey) -> Option<Arc<SharePartitionLeader>> {
        let slot = self.led.lock().get(key).cloned()?;
        slot.led.get().filter(|led| !led.has_ended()).cloned()
    }

    fn slot(&self, key: &SharePartitionKey, leader_epoch: LeaderEpoch) -> Arc<SharePartitionCacheEntry> {
        let mut slots = self.led.lock();
        let is_current = |slot: &&Arc<SharePartitionCacheEntry>| {
            slot.leader_epoch == leader_epoch && slot.led.get().is_none_or(|led| !led.has_ended())
        };
        if let Some(slot) = slots.get(key).filter(is_current) {
            return slot.clone();
        }
        let slot = Arc::new(SharePartitionCacheEntry { leader_epoch, led: OnceCell::new() });
        if let Some(led) = slots.insert(key.clone(), slot.clone()).and_then(|old| old.led.get().cloned()) {
            led.end();
        }
        slot
    }

    /// Removes a share partition that could not be loaded, or that has ended.
    fn evict(&self, key: &SharePartitionKey, slot: &Arc<SharePartitionCacheEntry>) {
        let mut slots = self.led.lock();
        if slots.get(key).is_some_and(|known| Arc::ptr_eq(known, slot)) {
            slots.remove(key);
        }
    }

    /// Returns the loaded share partitions of a group.
    fn of_group(&self, group_id: &str) -> Vec<Arc<SharePartitionLeader>> {
        let first = SharePartitionKey { group_id: group_id.to_owned(), topic_id: Uuid::ZERO, partition: i32::MIN };
        let slots = self.led.lock();
        let of_group = slots.range(first..).take_while(|(key, _)| key.group_id == group_id);
        of_group.filter_map(|(_, slot)| slot.led.get().cloned()).collect()
    }

    /// Releases the records of a member whose session has ended. Without any session, the group's share partitions are
    /// dropped.
    pub(super) fn release(&self, group_id: &str, member_id: &str) {
        self.of_group(group_id).iter().for_each(|leader| leader.release(member_id));
        if !self.sessions.has_group(group_id) {
            self.retire(group_id);
        }
    }

    /// Drops the share partitions of a group as soon as their state is stored, unless a member reads them before.
    fn retire(&self, group_id: &str) {
        self.of_group(group_id).iter().for_each(|leader| leader.retire());
        let mut slots = self.led.lock();
        slots.retain(|key, slot| key.group_id != group_id || slot.led.get().is_none_or(|leader| !leader.has_ended()));
    }

    /// Ends the sessions of members that have left the group, but not closed their connection. If no other member reads from
    /// this broker, the states are loaded again, because an admin client may have changed them while the group was empty.
    async fn begin(&self, group_id: &str, member_id: &str) {
        let mut has_others = false;
        for other in self.sessions.members(group_id).iter().filter(|other| ***other != *member_id) {
            if self.is_member(group_id, other).await {
                has_others = true;
            } else {
                self.sessions.end(group_id, other);
                self.release(group_id, other);
            }
        }
        if !has_others {
            self.retire(group_id);
        }
    }

    /// Handles the end of a connection: its sessions end.
    pub(super) fn disconnected(&self, connection: u64) {
        for (group_id, member_id) in self.sessions.end_of(connection) {
            self.release(&group_id, &member_id);
        }
    }

    /// Returns the partition that a share partition belongs to, if this broker leads it.
    pub(super) async fn partition(&self, key: &SharePartitionKey) -> Result<Arc<Partition>, ErrorCode> {
        let partition = self.partitions.find_by_id(key.topic_id, key.partition).await?;
        partition.check_leader().map_err(|error| error.code())?;
        Ok(partition)
    }
}
