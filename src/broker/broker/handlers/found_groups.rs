//! Shared group lookup for the APIs that describe groups of one type.

use std::collections::HashSet;

use strandline_coordinator::GroupCoordinatorShard;
use strandline_protocol::{ErrorCode, Str};

use crate::coordinators::GroupCoordinator;

/// An error code and an optional error message.
pub(super) type DescribeGroupError = (ErrorCode, Option<Str>);

/// Looks up each requested group, skipping duplicates as DescribeGroups does. `kind` names the expected group type in
/// the error message for a group of another type.
pub(super) async fn find<G>(
    groups: &GroupCoordinator,
    group_ids: Vec<Str>,
    kind: &str,
    get_group: impl Fn(&GroupCoordinatorShard, &str) -> Option<G>,
    may_describe_topics: impl Fn(&G) -> bool,
) -> Vec<(Str, Result<G, DescribeGroupError>)> {
    let mut found = Vec::with_capacity(group_ids.len());
    let mut seen = HashSet::with_capacity(group_ids.len());
    for group_id in group_ids {
        if !seen.insert(group_id.clone()) {
            continue;
        }

        let lookup = groups.read(&group_id, |shard| get_group(shard, &group_id).ok_or(shard.has_group(&group_id)));
        let group = match lookup.await {
            Err(error) => Err((error, None)),
            Ok(Err(exists)) => {
                let message = if exists {
                    format!("Group {group_id} is not a {kind} group.")
                } else {
                    format!("Group {group_id} not found.")
                };
                Err((ErrorCode::GROUP_ID_NOT_FOUND, Some(Str::from(message))))
            }
            Ok(Ok(group)) if !may_describe_topics(&group) => {
                let message = "The group has topics that the client is not authorized to describe.";
                Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, Some(Str::from_static(message))))
            }
            Ok(Ok(group)) => Ok(group),
        };
        found.push((group_id, group));
    }
    found
}
