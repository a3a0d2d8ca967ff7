//! Checks whether a client is a member of its share group.
//!
//! A removed member must not acquire records, because that would delay their delivery. The leader therefore queries the
//! group coordinator, locally or on another broker, and briefly caches remote responses. If the coordinator does not
//! respond, the client is assumed to be a member.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_coordinator::partition_for;
use strandline_protocol::Str;
use strandline_protocol::messages::share_group_describe::ShareGroupDescribeRequest;

use super::SharePartitionManager;
use crate::coordinators::topics::OFFSETS;

/// How long a remote coordinator's member list is cached.
const CACHE_TTL: Duration = Duration::from_secs(3);
/// How long a cached list is trusted if it does not include the member, which may just have joined.
const NEGATIVE_CACHE_TTL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct CachedMembers {
    requested_at: Duration,
    member_ids: HashSet<String>,
}

/// Cached member lists of groups that other brokers coordinate.
#[derive(Debug, Default)]
pub(super) struct ShareGroupMemberCache {
    members_by_group: Mutex<HashMap<String, CachedMembers>>,
}

impl SharePartitionManager {
    /// Returns whether the member belongs to the share group. A remote coordinator's response is cached briefly. If the
    /// coordinator does not respond, the client is assumed to be a member.
    pub(crate) async fn is_member(&self, group_id: &str, member_id: &str) -> bool {
        let coordinator = self.groups.metadata.read(|image| {
            let partition_count = i32::try_from(image.topic(OFFSETS.name)?.partitions.len()).ok()?;
            Some(image.partition(OFFSETS.name, partition_for(group_id, partition_count))?.leader)
        });
        let Some(coordinator) = coordinator else { return false };

        if coordinator == self.node.id {
            let is_member = self.groups.read(group_id, |shard| {
                shard.share_group(group_id).is_some_and(|group| group.members.contains_key(member_id))
            });
            return is_member.await.unwrap_or(true);
        }

        let now = self.node.socket_clock.monotonic();
        let cached = {
            let cached = self.members.members_by_group.lock();
            cached
                .get(group_id)
                .map(|group| (now.saturating_sub(group.requested_at), group.member_ids.contains(member_id)))
        };
        if let Some((age, is_member)) = cached
            && age < if is_member { CACHE_TTL } else { NEGATIVE_CACHE_TTL }
        {
            return is_member;
        }

        let request = ShareGroupDescribeRequest { group_ids: vec![Str::from(group_id)], ..Default::default() };
        let Ok(response) = self.broker_channel.send_request(coordinator, &request).await else { return true };
        let Some(group) = response.groups.into_iter().next().filter(|group| group.error_code.is_none()) else {
            return true;
        };
        let members: HashSet<String> = group.members.into_iter().map(|member| member.member_id.into()).collect();
        let is_member = members.contains(member_id);

        let mut cached = self.members.members_by_group.lock();
        cached.retain(|_, group| now.saturating_sub(group.requested_at) < CACHE_TTL);
        cached.insert(group_id.to_owned(), CachedMembers { requested_at: now, member_ids: members });
        is_member
    }
}
