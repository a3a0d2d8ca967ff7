//! DeleteGroups (key 42): deletes empty groups and their offsets.
//!
//! Versions 0-3 are served. 2 is flexible, and 3 adds an error message for each group.
//!
//! Rules
//!   NON_EMPTY_GROUP if the group has members, GROUP_ID_NOT_FOUND if there is no such group

use strandline_protocol::messages::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    _context: &RequestContext,
    request: DeleteGroupsRequest,
) -> ApiHandlerOutcome<DeleteGroupsResponse> {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group_id in request.groups_names {
        let ids = [group_id.to_string()];
        let delete = groups.send_request(&group_id, |shard, token, now| match shard.share_group(&group_id) {
            Some(_) => shard.delete_share_group(token, &group_id, now),
            None => shard.delete_groups(token, &ids),
        });

        let error_code = match delete.await {
            Ok(groups) => groups.first().map_or(ErrorCode::NONE, |group| group.error),
            Err(code) => code,
        };
        let error_message = (error_code != ErrorCode::NONE).then(|| Str::from(error_code.message()));
        results.push(DeletableGroupResult { group_id, error_code, error_message });
    }
    ApiHandlerOutcome::Reply(DeleteGroupsResponse { results, ..Default::default() })
}
