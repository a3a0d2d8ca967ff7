//! ListGroups (key 16): returns all groups that this broker coordinates.
//!
//! Versions 0-5 are served.
//!   3  flexible     4  by state     5  by type
//!
//! Rules
//!   permission   Describe on the cluster lists all groups. Otherwise only groups with Describe are listed

use strandline_coordinator::groups::admin::ListedGroup as Listed;
use strandline_protocol::Str;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: ListGroupsRequest,
) -> ApiHandlerOutcome<ListGroupsResponse> {
    let states: Vec<String> = request.states_filter.into_iter().map(String::from).collect();
    let types: Vec<String> = request.types_filter.into_iter().map(String::from).collect();
    let listed = match groups.list(&states, &types).await {
        Ok(listed) => listed,
        Err(error_code) => return ApiHandlerOutcome::Reply(ListGroupsResponse { error_code, ..Default::default() }),
    };

    let sees_all = context.may(Operation::Describe, AuthorizerResource::CLUSTER);
    let listed = listed
        .into_iter()
        .filter(|group| sees_all || context.may(Operation::Describe, AuthorizerResource::group(&group.group_id)));
    let now = groups.metadata.node.clock.now();
    let idle_ms = |group: &Listed| group.idle_since.map_or(0, |since| now.saturating_sub(since).max(0));
    let group = |group: Listed| ListedGroup {
        idle_ms: if request.includes_idle_time { idle_ms(&group) } else { -1 },
        group_id: Str::from(group.group_id),
        protocol_type: Str::from(group.protocol_type),
        group_state: Str::from(group.state),
        group_type: Str::from(group.group_type),
    };
    let groups = listed.map(group).collect();
    ApiHandlerOutcome::Reply(ListGroupsResponse { groups, ..Default::default() })
}
