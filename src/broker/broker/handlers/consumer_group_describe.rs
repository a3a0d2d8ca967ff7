//! ConsumerGroupDescribe (key 69): returns the state, epochs and members of consumer groups (KIP-848).
//!
//! Versions 0-1 are served.
//!   1  whether a member uses the classic protocol
//!
//! Rules
//!   other types    GROUP_ID_NOT_FOUND, including for classic groups
//!   topics         TOPIC_AUTHORIZATION_FAILED if a member subscribes to a topic that the client may not describe

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{TopicIdPartition, Uuid};
use strandline_config::broker as key;
use strandline_coordinator::GroupCoordinatorShard;
use strandline_coordinator::groups::consumer::assignor::ServerSideAssignor;
use strandline_coordinator::groups::consumer::group::ConsumerGroupMember;
use strandline_coordinator::groups::consumer::{ConsumerGroup, PartitionsByTopic, target};
use strandline_metadata::MetadataImage;
use strandline_protocol::Str;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::consumer_group_describe::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup, Member, TopicPartitions,
};

use super::{ApiHandlerOutcome, RequestContext, found_groups};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

/// The member type code for the classic protocol.
const CLASSIC: i8 = 0;
/// The member type code for the consumer protocol (ConsumerGroupHeartbeat).
const CONSUMER: i8 = 1;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> ApiHandlerOutcome<ConsumerGroupDescribeResponse> {
    let values = groups.metadata.node.values();
    let assignors: Vec<ServerSideAssignor> =
        values.get(key::GROUP_CONSUMER_ASSIGNORS).iter().filter_map(|name| ServerSideAssignor::named(name)).collect();

    let get_group = |shard: &GroupCoordinatorShard, group_id: &str| shard.consumer_group(group_id).cloned();
    let may_describe_topics = |group: &_| may_describe_topics(context, group);
    let found = found_groups::find(groups, request.group_ids, "consumer", get_group, may_describe_topics).await;

    let described = found.into_iter().map(|(group_id, group)| match group {
        Err((error_code, error_message)) => {
            DescribedGroup { error_code, error_message, group_id, ..Default::default() }
        }
        Ok(group) => DescribedGroup {
            authorized_operations: context
                .operations(AuthorizerResource::group(&group_id), request.include_authorized_operations),
            ..groups.metadata.read(|image| describe(&group, image, &assignors))
        },
    });
    ApiHandlerOutcome::Reply(ConsumerGroupDescribeResponse { groups: described.collect(), ..Default::default() })
}

fn may_describe_topics(context: &RequestContext, group: &ConsumerGroup) -> bool {
    group
        .all_subscribed_topics()
        .into_iter()
        .all(|name| context.may(Operation::Describe, AuthorizerResource::topic(name)))
}

fn describe(group: &ConsumerGroup, image: &MetadataImage, assignors: &[ServerSideAssignor]) -> DescribedGroup {
    let members = group.members.iter().map(|(id, member)| describe_member(group, id, member, image));
    DescribedGroup {
        group_id: Str::from(group.group_id.as_str()),
        group_state: Str::from(group.state_name()),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: Str::from(target::assignor(group, assignors).name()),
        members: members.collect(),
        ..Default::default()
    }
}

fn describe_member(group: &ConsumerGroup, id: &str, member: &ConsumerGroupMember, image: &MetadataImage) -> Member {
    let subscription = &member.subscription;
    let current = &member.current;

    let mut owned = PartitionsByTopic::new();
    for TopicIdPartition { topic_id: topic, partition } in current.assigned.keys().chain(current.revoked.keys()) {
        owned.entry(*topic).or_default().insert(*partition);
    }

    Member {
        member_id: Str::from(id),
        instance_id: subscription.instance_id.as_deref().map(Str::from),
        rack_id: subscription.rack_id.as_deref().map(Str::from),
        member_epoch: current.epoch,
        client_id: Str::from(subscription.client_id.as_str()),
        client_host: Str::from(subscription.client_host.as_str()),
        subscribed_topic_names: subscription.topics.iter().map(|name| Str::from(name.as_str())).collect(),
        subscribed_topic_regex: Some(subscription.topic_regex.as_deref().map_or(Str::EMPTY, Str::from)),
        assignment: assignment(&owned, image),
        target_assignment: group.target_assignment.get(id).map(|target| assignment(target, image)).unwrap_or_default(),
        member_type: if subscription.classic.is_some() { CLASSIC } else { CONSUMER },
    }
}

/// Converts partitions to an assignment with topic names. Deleted topics are omitted.
fn assignment(partitions: &BTreeMap<Uuid, BTreeSet<i32>>, image: &MetadataImage) -> Assignment {
    let topics = partitions.iter().filter_map(|(topic_id, partitions)| {
        Some(TopicPartitions {
            topic_id: *topic_id,
            topic_name: Str::from(image.topic_by_id(*topic_id)?.name.as_str()),
            partitions: partitions.iter().copied().collect(),
        })
    });
    Assignment { topic_partitions: topics.collect() }
}
