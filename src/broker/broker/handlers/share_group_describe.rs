//! ShareGroupDescribe (key 77): returns the state, epochs and members of share groups (KIP-932).
//!
//! Version 1 is served.
//!
//! Rules
//!   other types   GROUP_ID_NOT_FOUND for a group that is not a share group
//!   topics        TOPIC_AUTHORIZATION_FAILED if a member subscribes to a topic that the client may not describe

use strandline_coordinator::GroupCoordinatorShard;
use strandline_coordinator::groups::share::group::ShareMember;
use strandline_coordinator::groups::share::{ShareGroup, assignor};
use strandline_metadata::MetadataImage;
use strandline_protocol::Str;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::share_group_describe::{
    Assignment, DescribedGroup, Member, ShareGroupDescribeRequest, ShareGroupDescribeResponse, TopicPartitions,
};

use super::{ApiHandlerOutcome, RequestContext, found_groups};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> ApiHandlerOutcome<ShareGroupDescribeResponse> {
    let get_group = |shard: &GroupCoordinatorShard, group_id: &str| shard.share_group(group_id).cloned();
    let may_describe_topics = |group: &_| may_describe_topics(context, group);
    let found = found_groups::find(groups, request.group_ids, "share", get_group, may_describe_topics).await;

    let described = found.into_iter().map(|(group_id, group)| match group {
        Err((error_code, error_message)) => {
            DescribedGroup { error_code, error_message, group_id, ..Default::default() }
        }
        Ok(group) => DescribedGroup {
            authorized_operations: context
                .operations(AuthorizerResource::group(&group_id), request.include_authorized_operations),
            ..groups.metadata.read(|image| describe(&group, image))
        },
    });
    ApiHandlerOutcome::Reply(ShareGroupDescribeResponse { groups: described.collect(), ..Default::default() })
}

fn may_describe_topics(context: &RequestContext, group: &ShareGroup) -> bool {
    let may = |operation, resource| context.may(operation, resource);
    // ClusterAction is enough, because partition leaders use this API to look up a group's members.
    may(Operation::ClusterAction, AuthorizerResource::CLUSTER)
        || group.subscribed_topics().into_iter().all(|name| may(Operation::Describe, AuthorizerResource::topic(name)))
}

fn describe(group: &ShareGroup, image: &MetadataImage) -> DescribedGroup {
    DescribedGroup {
        group_id: Str::from(group.group_id.as_str()),
        group_state: Str::from(if group.members.is_empty() { "Empty" } else { "Stable" }),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: Str::from(assignor::NAME),
        members: group.members.iter().map(|(id, member)| describe_member(id, member, image)).collect(),
        ..Default::default()
    }
}

fn describe_member(id: &str, member: &ShareMember, image: &MetadataImage) -> Member {
    let subscriber = &member.metadata;
    let current = &member.current;

    // Deleted topics are omitted.
    let topics = current.assigned.iter().filter_map(|(topic_id, partitions)| {
        Some(TopicPartitions {
            topic_id: *topic_id,
            topic_name: Str::from(image.topic_by_id(*topic_id)?.name.as_str()),
            partitions: partitions.iter().copied().collect(),
        })
    });

    Member {
        member_id: Str::from(id),
        rack_id: subscriber.rack_id.as_deref().map(Str::from),
        member_epoch: current.epoch,
        client_id: Str::from(subscriber.client_id.as_str()),
        client_host: Str::from(subscriber.client_host.as_str()),
        subscribed_topic_names: subscriber.topics.iter().map(|name| Str::from(name.as_str())).collect(),
        assignment: Assignment { topic_partitions: topics.collect() },
    }
}
