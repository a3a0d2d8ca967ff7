//! Administrative requests for groups: describe, list, delete.

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_protocol::ErrorCode;

use super::classic::group::{ClassicGroup, ClassicGroupState};
use super::kind::GroupOperations;

/// A group in a DescribeGroups response.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedGroup {
    /// GROUP_ID_NOT_FOUND if the group does not exist. The API reports this only in version 6 and later.
    pub error: ErrorCode,
    /// The group ID.
    pub group_id: String,
    /// The group's state, or `Dead` if the group does not exist.
    pub state: ClassicGroupState,
    /// The protocol type. Empty if the group has never had members.
    pub protocol_type: String,
    /// The selected protocol. Empty unless the group is stable.
    pub protocol_name: String,
    /// The group's members.
    pub members: Vec<DescribedMember>,
}

/// A member in a DescribeGroups response.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedMember {
    /// The member ID.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// The member's metadata for the selected protocol. Empty unless the group is stable.
    pub metadata: Bytes,
    /// The member's assignment.
    pub assignment: Bytes,
}

/// A group in a ListGroups response.
#[derive(Debug, Clone, PartialEq)]
pub struct ListedGroup {
    /// The group ID.
    pub group_id: String,
    /// The protocol type. Empty if the group has never had members.
    pub protocol_type: String,
    /// Kafka's name for the group's state.
    pub state: &'static str,
    /// Kafka's name for the group's type.
    pub group_type: &'static str,
    /// When the group last had a member or committed an offset. `None` if it has members, or no offsets.
    pub idle_since: Option<Timestamp>,
}

/// A group's state and committed offsets, for metrics.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupMetricsSnapshot {
    /// The group ID.
    pub group_id: String,
    /// Kafka's name for the group's state.
    pub state: &'static str,
    /// The number of members.
    pub members: usize,
    /// The committed offset of each partition.
    pub offsets: Vec<(TopicPartition, Offset)>,
    /// See [`ListedGroup::idle_since`].
    pub idle_since: Option<Timestamp>,
}

/// The result of DeleteGroups for one group.
#[derive(Debug, Clone, PartialEq)]
pub struct DeleteGroupOutcome {
    /// The group ID.
    pub group_id: String,
    /// The error, if any.
    pub error: ErrorCode,
}

/// Describes a group, or reports GROUP_ID_NOT_FOUND if `group` is `None`.
pub(crate) fn describe(group_id: &str, group: Option<&ClassicGroup>) -> DescribedGroup {
    let Some(group) = group else {
        return DescribedGroup {
            error: ErrorCode::GROUP_ID_NOT_FOUND,
            group_id: group_id.to_owned(),
            state: ClassicGroupState::Dead,
            protocol_type: String::new(),
            protocol_name: String::new(),
            members: Vec::new(),
        };
    };

    // A rebalance may select another protocol, so only a stable group reports one.
    let protocol = if group.state() == ClassicGroupState::Stable { group.protocol_name() } else { None };
    let members = group.members().values().map(|member| DescribedMember {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        metadata: protocol.map(|name| member.metadata(name)).unwrap_or_default(),
        assignment: member.assignment.clone(),
    });

    DescribedGroup {
        error: ErrorCode::NONE,
        group_id: group_id.to_owned(),
        state: group.state(),
        protocol_type: group.protocol_type().unwrap_or_default().to_owned(),
        protocol_name: protocol.unwrap_or_default().to_owned(),
        members: members.collect(),
    }
}

/// Returns the group's ListGroups entry if it matches both filters. Matching is case-insensitive, and an empty filter
/// matches every group.
pub(crate) fn list(
    group: &dyn GroupOperations,
    states: &[String],
    types: &[String],
    idle_since: Option<Timestamp>,
) -> Option<ListedGroup> {
    let passes =
        |filter: &[String], word: &str| filter.is_empty() || filter.iter().any(|w| w.trim().eq_ignore_ascii_case(word));
    (passes(states, group.state_name()) && passes(types, group.type_name())).then(|| ListedGroup {
        group_id: group.id().to_owned(),
        protocol_type: group.protocol_type_name().to_owned(),
        state: group.state_name(),
        group_type: group.type_name(),
        idle_since,
    })
}
