//! Converts the partitions of a Fetch request to the form in which fetch sessions store them.

use strandline_common::ids::Uuid;
use strandline_protocol::Str;
use strandline_protocol::messages::fetch::FetchRequest;

use crate::fetching::fetch_session::{FetchTopicKey, PartitionFetchTarget};

/// Returns the partitions that `request` lists.
pub(super) fn fetch_targets(request: &FetchRequest, by_id: bool) -> Vec<PartitionFetchTarget> {
    let targets = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| PartitionFetchTarget {
            topic: topic_key(&topic.topic, topic.topic_id, by_id),
            partition: partition.partition,
            current_leader_epoch: partition.current_leader_epoch,
            fetch_offset: partition.fetch_offset,
            last_fetched_epoch: partition.last_fetched_epoch,
            max_bytes: partition.partition_max_bytes,
            end_offset: (partition.end_offset >= 0).then_some(partition.end_offset),
            log_start_offset: partition.log_start_offset,
            high_watermark: partition.high_watermark,
            last_sent: None,
        })
    });
    targets.collect()
}

/// Returns the partitions that `request` removes from its fetch session.
pub(super) fn forgotten_partitions(request: &FetchRequest, by_id: bool) -> Vec<(FetchTopicKey, i32)> {
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        for partition in &topic.partitions {
            forgotten.push((topic_key(&topic.topic, topic.topic_id, by_id), *partition));
        }
    }
    forgotten
}

fn topic_key(name: &Str, id: Uuid, by_id: bool) -> FetchTopicKey {
    if by_id { FetchTopicKey::Id(id) } else { FetchTopicKey::Name(name.clone()) }
}
