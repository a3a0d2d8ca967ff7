//! DescribeTopicPartitions (key 75): returns topics and partitions in pages, for clusters with large metadata.
//!
//! Version 0 is served.
//!
//! Rules
//!   order        topics by name, partitions by index
//!   cursor       the first partition of the next page; topics before it are skipped
//!   limit        the number of partitions per page, at most `max.request.partition.size.limit` (2000)
//!   permissions  Describe on each topic, or TOPIC_AUTHORIZATION_FAILED. A request for all topics omits such topics

use strandline_common::ids::NodeId;
use strandline_config::broker as key;
use strandline_metadata::MetadataImage;
use strandline_metadata::image::TopicImage;
use strandline_metadata::topic_name;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::authorizer::AuthorizerResource;
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> ApiHandlerOutcome<DescribeTopicPartitionsResponse> {
    let lists_all_topics = request.topics.is_empty();
    let mut names: Vec<Str> = if lists_all_topics {
        metadata.read(|image| image.topics().map(|topic| Str::from(topic.name.as_str())).collect())
    } else {
        request.topics.into_iter().map(|topic| topic.name).collect()
    };
    // A listing omits unauthorized topics, whereas a topic that the request names gets an error below.
    if lists_all_topics {
        names.retain(|name| context.may(Operation::Describe, AuthorizerResource::topic(name)));
    }
    // The pagination cursor relies on this order.
    names.sort_unstable();
    names.dedup();

    let (first_topic, first_partition) = match &request.cursor {
        Some(cursor) => (cursor.topic_name.clone(), cursor.partition_index),
        None => (Str::default(), 0),
    };
    let max_partitions = metadata.node.values().get(key::MAX_REQUEST_PARTITION_SIZE_LIMIT).max(1);
    let mut remaining = request.response_partition_limit.clamp(1, max_partitions);

    let mut topics = Vec::new();
    let mut next_cursor = None;
    for name in names.into_iter().filter(|name| *name >= first_topic) {
        let first_index = if name == first_topic { first_partition.max(0) } else { 0 };
        if remaining == 0 {
            next_cursor = Some(Cursor { topic_name: name, partition_index: first_index });
            break;
        }

        if !lists_all_topics && !context.authorize(Operation::Describe, AuthorizerResource::topic(&name)) {
            topics.push(topic_error(name, ErrorCode::TOPIC_AUTHORIZATION_FAILED));
            continue;
        }

        let found =
            metadata.read(|image| image.topic(&name).map(|topic| describe(image, topic, first_index, remaining)));
        let Some(TopicPage { mut topic, has_more }) = found else {
            topics.push(topic_error(name, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
            continue;
        };

        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        topic.topic_authorized_operations = context.authorized_operations(AuthorizerResource::topic(&name));
        topics.push(topic);
        if has_more {
            next_cursor = Some(Cursor { topic_name: name, partition_index: first_index + count });
            break;
        }
        remaining -= count;
    }
    ApiHandlerOutcome::Reply(DescribeTopicPartitionsResponse { topics, next_cursor, ..Default::default() })
}

fn topic_error(name: Str, error_code: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic {
        error_code,
        is_internal: topic_name::is_internal(&name),
        name: Some(name),
        ..Default::default()
    }
}

/// The partitions of a topic that fit in one response.
struct TopicPage {
    topic: DescribeTopicPartitionsResponseTopic,
    has_more: bool,
}

/// Returns at most `limit` partitions of a topic, starting at `first_index`.
fn describe(image: &MetadataImage, topic: &TopicImage, first_index: i32, limit: i32) -> TopicPage {
    let is_live = |id: NodeId| image.broker(id).is_some_and(|broker| !broker.fenced);
    let partitions = (0..).zip(&topic.partitions).skip(first_index as usize).take(limit as usize);
    let partitions: Vec<_> = partitions
        .map(|(index, partition)| DescribeTopicPartitionsResponsePartition {
            partition_index: index,
            leader_id: partition.leader,
            leader_epoch: partition.leader_epoch,
            replica_nodes: partition.replicas.clone(),
            isr_nodes: partition.isr.clone(),
            error_code: if is_live(partition.leader) { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE },
            eligible_leader_replicas: Some(partition.eligible.clone()),
            last_known_elr: Some(partition.last_known_eligible.clone()),
            offline_replicas: partition.replicas.iter().copied().filter(|id| !is_live(*id)).collect(),
        })
        .collect();

    let has_more = first_index as usize + partitions.len() < topic.partitions.len();
    let described = DescribeTopicPartitionsResponseTopic {
        name: Some(Str::from(topic.name.as_str())),
        topic_id: topic.id,
        is_internal: topic_name::is_internal(&topic.name),
        partitions,
        ..Default::default()
    };
    TopicPage { topic: described, has_more }
}
