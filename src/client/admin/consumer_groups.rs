//! Describes consumer groups that use broker-side partition assignment (KIP-848), which DescribeGroups does not cover.

use strandline_common::ids::TopicPartition;
use strandline_connection::{ClientError, Result};
use strandline_network::offsets::group_error;
use strandline_protocol::messages::consumer_group_describe::{ConsumerGroupDescribeRequest, Member};
use strandline_protocol::{ApiKey, ErrorCode};

use super::Admin;
use super::groups::{GroupDescription, GroupMember};

impl Admin {
    /// Describes a KIP-848 consumer group. Returns `None` if the group does not exist or the broker does not support
    /// the protocol.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error for the group.
    pub(super) async fn describe_consumer_group(&self, id: &str) -> Result<Option<GroupDescription>> {
        let request = ConsumerGroupDescribeRequest { group_ids: vec![id.into()], ..Default::default() };
        let response = match self.call_coordinator(id, &request).await {
            Err(ClientError::UnsupportedVersion { .. }) => return Ok(None),
            response => response?,
        };

        let Some(group) = response.groups.into_iter().next() else { return Ok(None) };
        // UNSUPPORTED_VERSION: the feature `group.version` is disabled.
        if [ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNSUPPORTED_VERSION].contains(&group.error_code) {
            return Ok(None);
        }
        group_error(ApiKey::ConsumerGroupDescribe, &self.network, id, group.error_code, || {
            format!("describe group {id}")
        })?;

        Ok(Some(GroupDescription {
            id: id.to_owned(),
            state: group.group_state.to_string(),
            protocol_type: "consumer".to_owned(),
            protocol: group.assignor_name.to_string(),
            members: group.members.into_iter().map(group_member).collect(),
        }))
    }
}

fn group_member(member: Member) -> GroupMember {
    let topics = member.assignment.topic_partitions.iter();
    let assignment =
        topics.flat_map(|topic| topic.partitions.iter().map(|index| TopicPartition::new(&*topic.topic_name, *index)));
    GroupMember {
        id: member.member_id.to_string(),
        instance_id: member.instance_id.map(String::from),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        assignment: assignment.collect(),
    }
}
