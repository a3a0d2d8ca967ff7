//! The share partitions that this broker leads, which track the records that each share group member has locked.
//!
//! ```text
//! ShareFetch, ShareAcknowledge
//!   session       the partitions that a member reads from this broker         [`sessions`]
//!   membership    unknown members receive no records                          [`members`]
//!   locks         drives `coordinator::share::partition`                      [`leader`]
//!   records       read from the partition's log, waiting if there are none    [`fetching`]
//!   dead letters  records that the group gives up on                          [`dead_letters`]
//!   counts        the numbers of locked and archived records                  [`counts`]
//! ```
//! The first fetch loads a share partition from the share coordinator. The share partition is dropped when no member of
//! the group reads from this broker any more, or when another broker becomes the partition's leader.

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

/// This broker's share partitions, and the members that read them.
#[derive(Debug)]
pub(super) struct SharePartitionManager {
    pub(super) node: Arc<LocalNode>,
    pub(super) partitions: Arc<LocalPartitions>,
    persister: Arc<ShareStatePersister>,
    groups: Arc<GroupCoordinator>,
    controller_channel: Arc<ControllerChannel>,
    broker_channel: Arc<InterBrokerChannel>,
    pub(super) sessions: ShareSessions,
    members: ShareGroupMemberCache,
    given_up: ArchivedShareRecordCounts,
    leaders: Mutex<BTreeMap<SharePartitionKey, Arc<SharePartitionCacheEntry>>>,
}

/// A share partition that is loaded, or being loaded.
#[derive(Debug)]
struct SharePartitionCacheEntry {
    leader_epoch: LeaderEpoch,
    leader: OnceCell<Arc<SharePartitionLeader>>,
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
            persister: coordinators.share.clone(),
            groups: coordinators.groups.clone(),
            controller_channel: to_controller.clone(),
            broker_channel: broker_channel.clone(),
            sessions: ShareSessions::default(),
            members: ShareGroupMemberCache::default(),
            given_up: ArchivedShareRecordCounts::default(),
            leaders: Mutex::default(),
        })
    }

    /// Returns the maximum number of share sessions.
    pub(super) fn max_sessions(&self) -> usize {
        usize::try_from(self.node.values().get(share::MAX_SHARE_SESSIONS)).unwrap_or(usize::MAX)
    }

    /// Returns a share partition that this broker leads, loading it if necessary.
    ///
    /// # Errors
    /// This broker is not the partition's leader, or the state cannot be loaded at the moment.
    pub(super) async fn get_or_load(
        self: &Arc<Self>,
        key: &SharePartitionKey,
    ) -> Result<Arc<SharePartitionLeader>, ErrorCode> {
        let partition = self.partitions.find_by_id(key.topic_id, key.partition).await?;
        partition.check_leader().map_err(|error| error.code())?;
        let slot = self.slot(key, partition.leader_epoch());
        let led =
            slot.leader.get_or_try_init(|| SharePartitionLeader::load(self, key, partition, slot.leader_epoch)).await;
        led.cloned().inspect_err(|_| self.evict(key, &slot))
    }

    /// Returns a share partition if it is loaded.
    pub(super) fn get_if_loaded(&self, key: &SharePartitionKey) -> Option<Arc<SharePartitionLeader>> {
        let slot = self.leaders.lock().get(key).cloned()?;
        slot.leader.get().filter(|led| !led.has_ended()).cloned()
    }

    /// Returns a share partition's cache entry, replacing one that has ended or belongs to another leader epoch.
    fn slot(&self, key: &SharePartitionKey, leader_epoch: LeaderEpoch) -> Arc<SharePartitionCacheEntry> {
        let mut slots = self.leaders.lock();
        let is_current = |slot: &&Arc<SharePartitionCacheEntry>| {
            slot.leader_epoch == leader_epoch && slot.leader.get().is_none_or(|led| !led.has_ended())
        };
        if let Some(slot) = slots.get(key).filter(is_current) {
            return slot.clone();
        }

        let slot = Arc::new(SharePartitionCacheEntry { leader_epoch, leader: OnceCell::new() });
        if let Some(replaced) = slots.insert(key.clone(), slot.clone()).and_then(|old| old.leader.get().cloned()) {
            replaced.end();
        }
        slot
    }

    /// Removes a share partition that failed to load or has been closed.
    fn evict(&self, key: &SharePartitionKey, slot: &Arc<SharePartitionCacheEntry>) {
        let mut slots = self.leaders.lock();
        if slots.get(key).is_some_and(|known| Arc::ptr_eq(known, slot)) {
            slots.remove(key);
        }
    }

    /// Returns the loaded share partitions of a group.
    fn loaded_for_group(&self, group_id: &str) -> Vec<Arc<SharePartitionLeader>> {
        let first = SharePartitionKey { group_id: group_id.to_owned(), topic_id: Uuid::ZERO, partition: i32::MIN };
        let slots = self.leaders.lock();
        let entries = slots.range(first..).take_while(|(key, _)| key.group_id == group_id);
        entries.filter_map(|(_, slot)| slot.leader.get().cloned()).collect()
    }

    /// Releases the records of a member whose session has ended. If the group has no sessions left, drops its share
    /// partitions.
    pub(super) fn release(&self, group_id: &str, member_id: &str) {
        self.loaded_for_group(group_id).iter().for_each(|leader| leader.release(member_id));
        if !self.sessions.has_group(group_id) {
            self.retire(group_id);
        }
    }

    /// Drops a group's share partitions as soon as their state is persisted, unless a member reads them first.
    fn retire(&self, group_id: &str) {
        self.loaded_for_group(group_id).iter().for_each(|leader| leader.retire());
        let mut slots = self.leaders.lock();
        slots
            .retain(|key, slot| key.group_id != group_id || slot.leader.get().is_none_or(|leader| !leader.has_ended()));
    }

    /// Ends the sessions of members that have left the group without closing their connection. If no other member reads
    /// from this broker, forces the state to be reloaded, because an admin client may have changed it while the group
    /// was empty.
    async fn end_stale_sessions(&self, group_id: &str, member_id: &str) {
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

    /// Ends the sessions of a closed connection.
    pub(super) fn handle_disconnect(&self, connection: u64) {
        for (group_id, member_id) in self.sessions.end_for_connection(connection) {
            self.release(&group_id, &member_id);
        }
    }

    /// Returns a share partition's underlying partition, if this broker leads it.
    pub(super) async fn partition(&self, key: &SharePartitionKey) -> Result<Arc<Partition>, ErrorCode> {
        let partition = self.partitions.find_by_id(key.topic_id, key.partition).await?;
        partition.check_leader().map_err(|error| error.code())?;
        Ok(partition)
    }
}
