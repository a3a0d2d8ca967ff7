//! The state and members of a classic group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::{Buf, Bytes};
use strandline_common::ids::Timestamp;
use strandline_protocol::ErrorCode;

use super::member::{ClassicGroupMember, ClassicMemberProtocol};
use crate::records::{ClassicGroupSnapshot, ClassicMemberSnapshot};

/// The protocol type of consumers, whose subscriptions the coordinator can read.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// The state of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ClassicGroupState {
    /// No members. The group may still have offsets.
    Empty,
    /// Members are joining.
    PreparingRebalance,
    /// All members have joined, and the group is waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member has an assignment, or can fetch it.
    Stable,
    /// The group is gone, or has moved to another coordinator.
    Dead,
}

impl ClassicGroupState {
    /// Returns Kafka's name for the state.
    pub fn name(self) -> &'static str {
        match self {
            ClassicGroupState::Empty => "Empty",
            ClassicGroupState::PreparingRebalance => "PreparingRebalance",
            ClassicGroupState::CompletingRebalance => "CompletingRebalance",
            ClassicGroupState::Stable => "Stable",
            ClassicGroupState::Dead => "Dead",
        }
    }
}

impl fmt::Display for ClassicGroupState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The delay of an empty group's first rebalance, which gives more members time to join.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct InitialRebalanceDelay {
    pub(super) delay_ms: i64,
    pub(super) remaining_ms: i64,
    pub(super) member_added: bool,
}

/// A classic group.
#[derive(Debug, Clone)]
pub struct ClassicGroup {
    /// The group ID.
    pub group_id: String,
    pub(super) state: ClassicGroupState,
    /// When the group entered its current state. `None` if it was loaded from an old record without this field.
    pub(super) state_since: Option<Timestamp>,
    pub(super) generation_id: i32,
    pub(super) protocol_type: Option<String>,
    pub(super) protocol_name: Option<String>,
    pub(super) leader_id: Option<String>,
    pub(super) members: BTreeMap<String, ClassicGroupMember>,
    /// Member IDs by `group.instance.id`.
    pub(super) static_members: BTreeMap<String, String>,
    /// Member IDs that were issued to clients (KIP-394) but have not been used to join yet.
    pub(super) pending_join: BTreeSet<String>,
    /// Members that have not sent SyncGroup in this generation.
    pub(super) pending_sync: BTreeSet<String>,
    /// The topics that the members subscribe to, or `None` if they cannot be determined.
    pub(super) subscribed_topics: Option<BTreeSet<String>>,
    pub(super) initial_wait: Option<InitialRebalanceDelay>,
    /// Whether the group was empty, and no member has received an assignment since.
    pub(super) is_forming: bool,
}

impl ClassicGroup {
    /// Creates a group without members, for the first JoinGroup or for a commit to a group that does not exist.
    pub(crate) fn new(group_id: &str, now: Timestamp) -> ClassicGroup {
        ClassicGroup {
            group_id: group_id.to_owned(),
            state: ClassicGroupState::Empty,
            state_since: Some(now),
            generation_id: 0,
            protocol_type: None,
            protocol_name: None,
            leader_id: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_join: BTreeSet::new(),
            pending_sync: BTreeSet::new(),
            subscribed_topics: None,
            initial_wait: None,
            is_forming: false,
        }
    }

    /// Restores a group from its record.
    pub(crate) fn from_snapshot(group_id: &str, snapshot: &ClassicGroupSnapshot) -> ClassicGroup {
        let mut group = ClassicGroup::new(group_id, 0);
        group.state = if snapshot.members.is_empty() { ClassicGroupState::Empty } else { ClassicGroupState::Stable };
        group.state_since = (snapshot.state_since != -1).then_some(snapshot.state_since);
        group.generation_id = snapshot.generation_id;
        group.protocol_type = Some(snapshot.protocol_type.clone()).filter(|kind| !kind.is_empty());
        group.protocol_name.clone_from(&snapshot.protocol_name);
        group.leader_id.clone_from(&snapshot.leader_id);

        for member in &snapshot.members {
            let name = snapshot.protocol_name.clone().unwrap_or_default();
            group.add(ClassicGroupMember {
                member_id: member.member_id.clone(),
                group_instance_id: member.group_instance_id.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                // The oldest records have one timeout for both purposes.
                rebalance_timeout_ms: match member.rebalance_timeout_ms {
                    -1 => member.session_timeout_ms,
                    timeout => timeout,
                },
                session_timeout_ms: member.session_timeout_ms,
                protocols: vec![ClassicMemberProtocol { name, metadata: member.subscription.clone() }],
                assignment: member.assignment.clone(),
                awaiting_join: None,
                awaiting_sync: None,
                is_new: false,
            });
        }

        group.subscribed_topics = group.compute_subscribed_topics();
        group
    }

    /// Returns the state to store in the group's record. If `assignments` is given, it replaces the members' current
    /// assignments, and members missing from it get an empty assignment.
    pub(crate) fn snapshot(&self, assignments: Option<&BTreeMap<String, Bytes>>) -> ClassicGroupSnapshot {
        let protocol = self.protocol_name.as_deref().unwrap_or_default();
        let member_snapshot = |member: &ClassicGroupMember| ClassicMemberSnapshot {
            member_id: member.member_id.clone(),
            group_instance_id: member.group_instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout_ms,
            subscription: member.metadata(protocol),
            assignment: match assignments {
                Some(assignments) => assignments.get(&member.member_id).cloned().unwrap_or_default(),
                None => member.assignment.clone(),
            },
        };

        ClassicGroupSnapshot {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation_id: self.generation_id,
            protocol_name: self.protocol_name.clone(),
            leader_id: self.leader_id.clone(),
            state_since: self.state_since.unwrap_or(-1),
            members: self.members.values().map(member_snapshot).collect(),
        }
    }

    /// Returns the record content of a newly created group.
    pub(crate) fn empty_snapshot(&self) -> ClassicGroupSnapshot {
        ClassicGroupSnapshot { state_since: self.state_since.unwrap_or(-1), ..ClassicGroupSnapshot::default() }
    }

    /// Returns the state of the group.
    pub fn state(&self) -> ClassicGroupState {
        self.state
    }

    /// Returns the generation, which increases with each rebalance.
    pub fn generation_id(&self) -> i32 {
        self.generation_id
    }

    /// Returns the members' protocol type, such as `consumer` or `connect`. `None` until the first member joins, as in
    /// a group that only stores offsets.
    pub fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// Returns the protocol that was chosen for this generation.
    pub fn protocol_name(&self) -> Option<&str> {
        self.protocol_name.as_deref()
    }

    /// Returns the members by id.
    pub fn members(&self) -> &BTreeMap<String, ClassicGroupMember> {
        &self.members
    }

    /// Returns the id of the leader, which computes the assignment; empty if there is none.
    pub fn leader(&self) -> &str {
        self.leader_id.as_deref().unwrap_or_default()
    }

    /// Returns when the group entered its current state. `None` if it was loaded from an old record without this field.
    pub fn state_since(&self) -> Option<Timestamp> {
        self.state_since
    }

    /// Returns whether any member subscribes to `topic`. If the subscriptions cannot be determined, a group of
    /// consumers is assumed to subscribe to every topic.
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscribed_topics.as_ref().map_or(self.has_consumers(), |topics| topics.contains(topic))
    }

    /// Returns whether the group's protocol type is `consumer`.
    pub fn has_consumers(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    /// Returns the topics that the members subscribe to, or `None` if they cannot be determined.
    pub fn subscribed_topics(&self) -> Option<&BTreeSet<String>> {
        self.subscribed_topics.as_ref()
    }

    /// Returns whether the leader is computing the first assignment since the group was empty.
    pub fn is_forming(&self) -> bool {
        self.is_forming && self.state == ClassicGroupState::CompletingRebalance
    }

    pub(super) fn is_leader(&self, member_id: &str) -> bool {
        self.leader_id.as_deref() == Some(member_id)
    }

    pub(super) fn transition(&mut self, state: ClassicGroupState, now: Timestamp) {
        self.state = state;
        self.state_since = Some(now);
    }

    pub(super) fn can_rebalance(&self) -> bool {
        matches!(
            self.state,
            ClassicGroupState::Empty | ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable
        )
    }

    pub(super) fn add(&mut self, member: ClassicGroupMember) {
        if let Some(instance) = &member.group_instance_id {
            self.static_members.insert(instance.clone(), member.member_id.clone());
        }
        if self.leader_id.is_none() {
            self.leader_id = Some(member.member_id.clone());
        }
        self.pending_join.remove(&member.member_id);
        self.members.insert(member.member_id.clone(), member);
    }

    /// Removes a member or a pending member ID. The caller must already have responded to the member's waiting
    /// requests.
    pub(super) fn remove(&mut self, member_id: &str) -> Option<ClassicGroupMember> {
        let removed = self.members.remove(member_id);
        if let Some(instance) = removed.as_ref().and_then(|member| member.group_instance_id.as_ref())
            && self.static_members.get(instance).is_some_and(|holder| holder == member_id)
        {
            self.static_members.remove(instance);
        }

        if self.is_leader(member_id) {
            self.leader_id = self.members.keys().next().cloned();
        }
        self.pending_join.remove(member_id);
        self.pending_sync.remove(member_id);
        removed
    }

    pub(super) fn awaiting_join(&self) -> usize {
        self.members.values().filter(|member| member.awaiting_join.is_some()).count()
    }

    pub(super) fn has_all_joined(&self) -> bool {
        self.pending_join.is_empty() && self.members.values().all(|member| member.awaiting_join.is_some())
    }

    pub(super) fn rebalance_timeout_ms(&self) -> i64 {
        self.members.values().map(|member| i64::from(member.rebalance_timeout_ms)).max().unwrap_or(0).max(0)
    }

    /// Keeps the current leader if it has rejoined, and otherwise elects the first member that has. Returns `false` if
    /// no member has rejoined.
    pub(super) fn elect_joined_leader(&mut self) -> bool {
        let has_joined = |member: &ClassicGroupMember| member.awaiting_join.is_some();
        let current_leader = self.leader_id.as_ref().and_then(|leader| self.members.get(leader));
        if current_leader.is_some_and(has_joined) {
            return true;
        }

        match self.members.values().find(|member| has_joined(member)) {
            Some(member) => {
                self.leader_id = Some(member.member_id.clone());
                true
            }
            None => false,
        }
    }

    /// Returns an error if the member id is unknown, or if another member has taken over its `group.instance.id`.
    pub(crate) fn check_member(&self, member_id: &str, group_instance_id: Option<&str>) -> Result<(), ErrorCode> {
        if let Some(instance) = group_instance_id {
            match self.static_members.get(instance) {
                None => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
                Some(holder) if holder != member_id => return Err(ErrorCode::FENCED_INSTANCE_ID),
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    }

    /// Returns whether a joining member has the group's protocol type and at least one protocol that all current
    /// members support.
    pub(super) fn supports(&self, protocol_type: &str, protocols: &[ClassicMemberProtocol]) -> bool {
        if self.state == ClassicGroupState::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let supported_by_all =
            |name: &str| self.members.values().all(|member| member.protocols.iter().any(|known| known.name == name));
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|protocol| supported_by_all(&protocol.name))
    }

    /// Selects a protocol by vote among those that all members support. Ties go to the first name in sort order.
    pub(super) fn select_protocol(&self) -> Option<String> {
        let mut members = self.members.values();
        let first = members.next()?;
        let others: Vec<&ClassicGroupMember> = members.collect();
        let is_common =
            |name: &str| others.iter().all(|member| member.protocols.iter().any(|protocol| protocol.name == name));
        let names = first.protocols.iter().map(|protocol| protocol.name.as_str());
        let candidates: Vec<&str> = names.filter(|name| is_common(name)).collect();

        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for vote in self.members.values().filter_map(|member| member.vote(&candidates)) {
            *votes.entry(vote).or_default() += 1;
        }

        let max_votes = votes.values().copied().max()?;
        votes.into_iter().find(|(_, count)| *count == max_votes).map(|(name, _)| name.to_owned())
    }

    /// Returns the topics that a member subscribes to, or `None` if they cannot be determined.
    pub(super) fn topics_of(&self, member: &ClassicGroupMember) -> Option<BTreeSet<String>> {
        if !self.has_consumers() {
            return None;
        }
        let protocol = self.protocol_name.as_deref()?;
        subscription_topics(member.metadata(protocol)).map(BTreeSet::from_iter)
    }

    /// Returns the union of the members' subscribed topics, or `None` if they cannot be determined.
    pub(super) fn compute_subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if !self.has_consumers() {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }

        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.extend(self.topics_of(member)?);
        }
        Some(topics)
    }
}

/// Decodes the topics from a consumer subscription. Every version starts with an i16 version and an array of topic
/// names. Returns `None` if the bytes are malformed.
fn subscription_topics(mut bytes: Bytes) -> Option<Vec<String>> {
    let _version = bytes.try_get_i16().ok()?;
    let count = usize::try_from(bytes.try_get_i32().ok()?).ok()?;
    // Each topic takes at least the two bytes of its length.
    if count > bytes.len() / 2 {
        return None;
    }

    let mut topics = Vec::with_capacity(count);
    for _ in 0..count {
        let length = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
        if length > bytes.len() {
            return None;
        }
        topics.push(String::from_utf8(bytes.split_to(length).to_vec()).ok()?);
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_topics_ignores_trailing_bytes() {
        let bytes = b"\0\x03\0\0\0\x02\0\x01a\0\x02bc\0\0\0\0rest";
        assert_eq!(subscription_topics(Bytes::from_static(bytes)), Some(vec!["a".to_owned(), "bc".to_owned()]));
    }

    #[test]
    fn subscription_topics_rejects_malformed_bytes() {
        for bytes in [
            &b""[..],
            b"\0",
            b"\0\0\x7f\xff\xff\xff",
            b"\0\0\xff\xff\xff\xff",
            b"\0\0\0\0\0\x01\0\x09a",
            b"\0\0\0\0\0\x01\xff\xff",
        ] {
            assert_eq!(subscription_topics(Bytes::from_static(bytes)), None, "{bytes:?}");
        }
    }
}
