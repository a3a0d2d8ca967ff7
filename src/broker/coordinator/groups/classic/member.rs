//! A member of a classic group.

use bytes::Bytes;

use super::join::JoinGroupReply;
use super::sync::SyncGroupReply;
use crate::machine::TypedPendingRequestId;

/// A protocol that a member supports, with the metadata to pass to the leader. A consumer's metadata is its
/// subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMemberProtocol {
    /// The protocol name, such as `range`.
    pub name: String,
    /// The member's metadata for this protocol.
    pub metadata: Bytes,
}

/// A member of a classic group.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassicGroupMember {
    /// The member ID, which the coordinator assigns.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// How long a rebalance waits for this member, in milliseconds.
    pub rebalance_timeout_ms: i32,
    /// The session timeout, in milliseconds.
    pub session_timeout_ms: i32,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<ClassicMemberProtocol>,
    /// The assignment from the leader. Empty until the leader has sent one.
    pub assignment: Bytes,
    /// The member's JoinGroup request, while it waits for the join phase to end.
    pub(super) awaiting_join: Option<TypedPendingRequestId<JoinGroupReply>>,
    /// The member's SyncGroup request, while it waits for the leader's assignment.
    pub(super) awaiting_sync: Option<TypedPendingRequestId<SyncGroupReply>>,
    /// Whether the member is still waiting for its first JoinGroup response, and so cannot send heartbeats.
    pub(super) is_new: bool,
}

impl ClassicGroupMember {
    /// Returns the member's metadata for `protocol`, or empty bytes if the member does not support it.
    pub fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|known| known.name == protocol)
            .map(|known| known.metadata.clone())
            .unwrap_or_default()
    }

    /// Returns the member's most preferred protocol among `candidates`.
    pub(super) fn vote(&self, candidates: &[&str]) -> Option<&str> {
        self.protocols.iter().map(|protocol| protocol.name.as_str()).find(|name| candidates.contains(name))
    }

    /// Returns whether the member is exempt from the session timeout because it is waiting for the coordinator. New
    /// members are never exempt, because their clients may be gone.
    pub(super) fn is_exempt_from_session_timeout(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}
