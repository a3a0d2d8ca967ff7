//! One member of a classic group.

use bytes::Bytes;

use super::join::JoinGroupReply;
use super::sync::SyncGroupReply;
use crate::machine::TypedPendingRequestId;

/// A protocol that a member supports, with its metadata for the leader (for a consumer: its subscription).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMemberProtocol {
    /// Its name (`range`).
    pub name: String,
    /// The member's metadata for it.
    pub metadata: Bytes,
}

/// One member.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassicGroupMember {
    /// Its id, given by the coordinator.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The address of the client.
    pub client_host: String,
    /// How long a rebalance waits for it, in milliseconds.
    pub rebalance_timeout_ms: i32,
    /// The session timeout, in milliseconds.
    pub session_timeout_ms: i32,
    /// The protocols that it supports, in order of preference.
    pub protocols: Vec<ClassicMemberProtocol>,
    /// What the leader assigned; empty until then.
    pub assignment: Bytes,
    /// The JoinGroup that waits for the join phase to end.
    pub(super) awaiting_join: Option<TypedPendingRequestId<JoinGroupReply>>,
    /// The SyncGroup that waits for the leader's assignment.
    pub(super) awaiting_sync: Option<TypedPendingRequestId<SyncGroupReply>>,
    /// Whether it has never received a JoinGroup response, and so cannot send heartbeats.
    pub(super) is_new: bool,
}

impl ClassicGroupMember {
    /// Returns its metadata for a protocol; empty if it does not support the protocol.
    pub fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|known| known.name == protocol)
            .map(|known| known.metadata.clone())
            .unwrap_or_default()
    }

    /// Returns the candidate that it prefers.
    pub(super) fn vote(&self, candidates: &[&str]) -> Option<&str> {
        self.protocols.iter().map(|protocol| protocol.name.as_str()).find(|name| candidates.contains(name))
    }

    /// Returns whether the member may be silent because it waits for the coordinator. This does not hold for a new
    /// member, which may be gone.
    pub(super) fn is_excused(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}
