//! Administrative requests for groups: describe, list, delete.

use bytes::Bytes;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_protocol::ErrorCode;

use super::classic::group::{ClassicGroup, ClassicGroupState};
use super::kind::GroupOperations;

/// A group for the response of DescribeGroups.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedGroup {
    /// GROUP_ID_NOT_FOUND if there is no such group (the API reports this only from version 6 on).
    pub error: ErrorCode,
    /// Its id.
    pub group_id: String,
    /// Its state; Dead if there is no such group.
    pub state: ClassicGroupState,
    /// Its protocol type; empty if it never had members.
    pub protocol_type: String,
    /// The protocol that was chosen; empty unless the group is stable.
    pub protocol_name: String,
    /// Its members.
    pub members: Vec<DescribedMember>,
}

/// A member for the response of DescribeGroups.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedMember {
    /// Its id.
    pub member_id: String,
    /// Its `group.instance.id`, if it is a static member.
    pub group_instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The address of the client.
    pub client_host: String,
    /// Its metadata under the chosen protocol; empty unless the group is stable.
    pub metadata: Bytes,
    /// Its assignment.
    pub assignment: Bytes,
}

/// A group for the response of ListGroups.
#[derive(Debug, Clone, PartialEq)]
pub struct ListedGroup {
    /// Its id.
    pub group_id: String,
    /// Its protocol type; empty if it never had members.
    pub protocol_type: String,
    /// Kafka's name for its state.
    pub state: &'static str,
    /// Kafka's name for its type.
    pub group_type: &'static str,
}

/// A group with what it has read, for metrics.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupMetricsSnapshot {
    /// Its id.
    pub group_id: String,
    /// Kafka's name for its state.
    pub state: &'static str,
    /// The number of its members.
    pub members: usize,
    /// Its committed offsets by topic and partition.
    pub offsets: Vec<(TopicPartition, Offset)>,
}

/// The result of DeleteGroups for one group.
#[derive(Debug, Clone, PartialEq)]
pub struct DeleteGroupOutcome {
    /// Its id.
    pub group_id: String,
    /// The error, if any.
    pub error: ErrorCode,
}

/// Describes a group, or reports that there is none.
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
    let protocol = group.protocol_name().filter(|_| group.state() == ClassicGroupState::Stable);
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

/// Returns the group for a list if it passes the filters. Case does not matter, and an empty filter accepts all groups.
pub(crate) fn list(group: &dyn GroupOperations, states: &[String], types: &[String]) -> Option<ListedGroup> {
    let passes =
        |filter: &[String], word: &str| filter.is_empty() || filter.iter().any(|w| w.trim().eq_ignore_ascii_case(word));
    (passes(states, group.state_name()) && passes(types, group.type_name())).then(|| ListedGroup {
        group_id: group.id().to_owned(),
        protocol_type: group.protocol_type_name().to_owned(),
        state: group.state_name(),
        group_type: group.type_name(),
    })
}
