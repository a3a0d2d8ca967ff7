//! Describes streams groups (KIP-1071), which commit offsets like consumer groups but assign tasks to their members.

use strandline_common::ids::TopicPartition;
use strandline_connection::{ClientError, Result};
use strandline_network::offsets::group_error;
use strandline_protocol::messages::streams_group_describe::{
    DescribedSubtopology, Member, StreamsGroupDescribeRequest,
};
use strandline_protocol::{ApiKey, ErrorCode};

use super::Admin;
use super::groups::{GroupDescription, GroupMember};

impl Admin {
    /// Describes a streams group. Returns `None` if the group does not exist or the broker does not support streams
    /// groups.
    pub(super) async fn describe_streams_group(&self, id: &str) -> Result<Option<GroupDescription>> {
        let request = StreamsGroupDescribeRequest { group_ids: vec![id.into()], ..Default::default() };
        let response = match self.call_coordinator(id, &request).await {
            Err(ClientError::UnsupportedVersion { .. }) => return Ok(None),
            response => response?,
        };

        let Some(group) = response.groups.into_iter().next() else { return Ok(None) };
        if matches!(group.error_code, ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION) {
            return Ok(None);
        }
        group_error(ApiKey::StreamsGroupDescribe, &self.network, id, group.error_code, || {
            format!("describe group {id}")
        })?;

        let subtopologies = group.topology.and_then(|topology| topology.subtopologies).unwrap_or_default();
        let members = group.members.iter().map(|member| GroupMember {
            id: member.member_id.to_string(),
            instance_id: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            assignment: partitions(member, &subtopologies),
        });
        Ok(Some(GroupDescription {
            id: id.to_owned(),
            state: group.group_state.to_string(),
            protocol_type: "streams".to_owned(),
            protocol: group.assignor_name.map(String::from).unwrap_or_default(),
            members: members.collect(),
        }))
    }
}

/// Returns the partitions that the active tasks of a member read: task N reads partition N of its subtopology's
/// sources.
fn partitions(member: &Member, subtopologies: &[DescribedSubtopology]) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for tasks in &member.assignment.active_tasks {
        for subtopology in subtopologies.iter().filter(|known| known.subtopology_id == tasks.subtopology_id) {
            let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
            for topic in subtopology.source_topics.iter().chain(repartitioned) {
                partitions.extend(tasks.partitions.iter().map(|index| TopicPartition::new(&**topic, *index)));
            }
        }
    }
    partitions
}
