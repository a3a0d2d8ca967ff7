//! Maps member endpoints to the partitions that they host, so that applications can route interactive queries.

use std::collections::BTreeMap;

use strandline_protocol::messages::streams_group_heartbeat::{EndpointToPartitions, TopicPartition};

use super::group::StreamsGroup;
use super::records;
use super::tasks::StreamsTaskId;
use super::topology::sources;
use crate::groups::share::heartbeat::TopicPartitionCounts;

/// Returns one entry per member that has an endpoint. Threads of the same process share an endpoint, but get separate
/// entries.
pub fn by_endpoint(group: &StreamsGroup, sizes: &TopicPartitionCounts) -> Vec<EndpointToPartitions> {
    let entry = |member: &super::group::StreamsMember| {
        let held = &member.current.assigned;
        Some(EndpointToPartitions {
            user_endpoint: records::endpoint(member.metadata.endpoint.as_ref()?),
            active_partitions: partitions(group, sizes, held.active.keys()),
            standby_partitions: partitions(group, sizes, held.standby.iter().chain(held.warmup.iter())),
        })
    };
    group.members.values().filter_map(|member| entry(member)).collect()
}

/// Returns the partitions that these tasks read.
fn partitions<'a>(
    group: &StreamsGroup,
    sizes: &TopicPartitionCounts,
    tasks: impl Iterator<Item = &'a StreamsTaskId>,
) -> Vec<TopicPartition> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    let parts = || group.topology.iter().flat_map(|topology| &topology.subtopologies);
    for task in tasks {
        for topic in parts().filter(|part| *part.subtopology_id == *task.subtopology).flat_map(sources) {
            // A topic may have fewer partitions than its subtopology has tasks.
            if sizes.get(topic).copied().flatten().is_some_and(|known| task.partition < known.partitions) {
                topics.entry(topic).or_default().push(task.partition);
            }
        }
    }
    topics.into_iter().map(|(topic, partitions)| TopicPartition { topic: topic.into(), partitions }).collect()
}
