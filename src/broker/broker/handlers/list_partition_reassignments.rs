//! ListPartitionReassignments (key 46): returns the partitions that are being reassigned, and their replicas.
//!
//! Version 0 is served; flexible.
//!
//! Rules
//!   null topics   all partitions that are being reassigned
//!   a topic list  only the listed partitions. Unknown partitions and partitions that are not being reassigned are
//!                 omitted, as in Apache Kafka

use strandline_metadata::image::TopicImage;
use strandline_protocol::Str;
use strandline_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, OngoingPartitionReassignment,
    OngoingTopicReassignment,
};

use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ApiHandlerOutcome<ListPartitionReassignmentsResponse> {
    let topics = metadata.read(|image| match &request.topics {
        None => image.topics().filter_map(|topic| ongoing_reassignment(topic, |_| true)).collect(),
        Some(requested) => {
            let known = requested
                .iter()
                .filter_map(|requested| Some((image.topic(&requested.name)?, &requested.partition_indexes)));
            known.filter_map(|(topic, indexes)| ongoing_reassignment(topic, |index| indexes.contains(&index))).collect()
        }
    });
    ApiHandlerOutcome::Reply(ListPartitionReassignmentsResponse { topics, ..Default::default() })
}

/// Returns the ongoing reassignments of a topic among the requested partitions; `None` if there are none.
fn ongoing_reassignment(topic: &TopicImage, is_requested: impl Fn(i32) -> bool) -> Option<OngoingTopicReassignment> {
    let moving =
        (0..).zip(&topic.partitions).filter(|(index, partition)| partition.is_reassigning() && is_requested(*index));
    let reported = moving.map(|(partition_index, partition)| OngoingPartitionReassignment {
        partition_index,
        replicas: partition.replicas.clone(),
        adding_replicas: partition.adding.clone(),
        removing_replicas: partition.removing.clone(),
    });
    let partitions: Vec<_> = reported.collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment { name: Str::from(topic.name.as_str()), partitions })
}
