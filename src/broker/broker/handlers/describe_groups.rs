//! DescribeGroups (key 15): returns the state, protocol and members of classic groups.
//!
//! Versions 0-6 are served.
//!   3  authorized operations (only with an authorizer)     4  static members     5  flexible     6  an error message
//!
//! Rules
//!   an unknown group   is reported as Dead with no error. Starting at version 6 it gets GROUP_ID_NOT_FOUND, with
//!                      Kafka's exact message, because tools print it

use std::collections::HashSet;

use strandline_coordinator::groups::admin::DescribedGroup as Group;
use strandline_protocol::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> ApiHandlerOutcome<DescribeGroupsResponse> {
    let mut results = Vec::with_capacity(request.groups.len());
    let mut seen = HashSet::with_capacity(request.groups.len());
    for group_id in request.groups {
        // A repeated group is returned only once. Apache Kafka repeats it, which lets a small request produce a huge
        // response.
        if !seen.insert(group_id.clone()) {
            continue;
        }

        results.push(match groups.read(&group_id, |shard| shard.describe(&group_id)).await {
            Err(error_code) => DescribedGroup { error_code, group_id, ..Default::default() },
            Ok(group) => DescribedGroup {
                authorized_operations: context
                    .operations(AuthorizerResource::group(&group_id), request.include_authorized_operations),
                ..describe(group, context.version)
            },
        });
    }
    ApiHandlerOutcome::Reply(DescribeGroupsResponse { groups: results, ..Default::default() })
}

fn describe(group: Group, version: i16) -> DescribedGroup {
    // Before version 6, an unknown group is reported as a Dead group without an error.
    let error_code = if version >= 6 { group.error } else { ErrorCode::NONE };
    let message = || Str::from(format!("Group {} not found.", group.group_id));
    let members = group.members.iter().map(|member| DescribedGroupMember {
        member_id: Str::from(member.member_id.as_str()),
        group_instance_id: member.group_instance_id.as_deref().map(Str::from),
        client_id: Str::from(member.client_id.as_str()),
        client_host: Str::from(member.client_host.as_str()),
        member_metadata: member.metadata.clone(),
        member_assignment: member.assignment.clone(),
    });

    DescribedGroup {
        error_code,
        error_message: (error_code != ErrorCode::NONE).then(message),
        group_state: Str::from(group.state.name()),
        protocol_type: Str::from(group.protocol_type.as_str()),
        protocol_data: Str::from(group.protocol_name.as_str()),
        members: members.collect(),
        group_id: Str::from(group.group_id.as_str()),
        ..Default::default()
    }
}
