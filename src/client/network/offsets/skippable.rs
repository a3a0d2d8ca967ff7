//! Asks partition leaders which offsets a time range scan can skip, through a Strandline extension of ListOffsets.

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::future::{BoxFuture, join_all};
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition};
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic, TimeRangeScan};

use super::{EARLIEST, list_offsets_at};
use crate::network::NetworkClient;

/// Returns, for each partition in `offsets`, ascending ranges that are known to have no record in `times`.
///
/// Each leader is asked once. A leader that fails or lacks the extension, such as Apache Kafka, contributes no ranges, so
/// the scan reads all of its offsets.
pub fn skippable_offsets<'a>(
    network: &'a NetworkClient,
    topic: &'a str,
    offsets: &'a BTreeMap<i32, Range<Offset>>,
    times: &'a Range<Timestamp>,
) -> BoxFuture<'a, BTreeMap<i32, Vec<Range<Offset>>>> {
    Box::pin(async move {
        let view = network.view();
        let mut requests: BTreeMap<NodeId, Vec<ListOffsetsPartition>> = BTreeMap::new();
        for (&partition, range) in offsets {
            let Ok((leader, epoch)) = view.leader_or_error(&TopicPartition::new(topic, partition)) else { continue };
            requests.entry(leader).or_default().push(ListOffsetsPartition {
                partition_index: partition,
                current_leader_epoch: epoch,
                // The ordinary result is unused, so request the cheapest.
                timestamp: EARLIEST,
                time_range_scan: TimeRangeScan {
                    start_offset: range.start,
                    end_offset: range.end,
                    start_timestamp: times.start,
                    end_timestamp: times.end,
                },
            });
        }

        let calls = requests.into_iter().map(|(leader, partitions)| {
            let read_committed = false;
            list_offsets_at(network, leader, vec![ListOffsetsTopic { name: topic.into(), partitions }], read_committed)
        });
        let responses = join_all(calls).await.into_iter().flatten();

        let mut found = BTreeMap::new();
        for listed in responses.flat_map(|response| response.topics).flat_map(|topic| topic.partitions) {
            let ranges = listed.skippable.iter().map(|range| range.start_offset..range.end_offset);
            found.insert(listed.partition_index, ranges.collect());
        }
        found
    })
}
