//! DescribeLogDirs (key 35): returns the partitions on the broker's disk and their sizes.
//!
//! Versions 1-5 are served.
//!   2  flexible     3  error code     4  the volume's total and usable bytes     5  whether the dir is cordoned
//!
//! Rules
//!   a null topic list returns all partitions; partitions that were never written to report 0 bytes
//!   a leader adds Strandline-specific tagged fields: the size of the remote records, and the lag of the topic's table
//!   another tagged field has the size of a partition's column cache

use std::sync::Arc;

use strandline_protocol::Str;
use strandline_protocol::messages::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic,
};

use super::{ApiHandlerOutcome, RequestContext};
use crate::Broker;

pub(super) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DescribeLogDirsRequest,
) -> ApiHandlerOutcome<DescribeLogDirsResponse> {
    let partitions = &broker.partitions;
    let deadline = partitions
        .remote_segments
        .as_ref()
        .map(|segments| partitions.node.socket_clock.monotonic() + segments.fetch_wait());

    let requested: Vec<(String, Vec<i32>)> = match request.topics {
        None => partitions.metadata.read(|image| {
            image.topics().map(|topic| (topic.name.clone(), (0..topic.partitions.len() as i32).collect())).collect()
        }),
        Some(topics) => topics.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions)).collect(),
    };

    let mut topics = Vec::with_capacity(requested.len());
    for (name, indexes) in requested {
        let mut results = Vec::with_capacity(indexes.len());
        for index in indexes {
            // A partition that this broker does not host is skipped, as in Apache Kafka.
            let Ok(partition) = partitions.find(&name, index).await else { continue };

            // Only a leader reports the size of its remote records. -1 means that the lookup failed or timed out.
            let remote_size = match partitions.remote_segments.as_ref().zip(deadline) {
                Some((remote_segments, deadline)) if partition.is_leader() => {
                    remote_segments.remote_size(&partition, deadline).await.unwrap_or(-1)
                }
                _ => 0,
            };
            let table_lag_ms = broker.tables().and_then(|tables| tables.lag_ms(partition.topic_id()));

            results.push(DescribeLogDirsPartition {
                partition_index: index,
                partition_size: partition.size() as i64,
                offset_lag: 0,
                remote_size,
                column_cache_size: partition.log_reader().cached_columns_size() as i64,
                // The lag of the topic's table applies to the whole topic, so only partition 0 reports it.
                table_lag_ms: if index == 0 { table_lag_ms.unwrap_or(-1) } else { -1 },
                ..Default::default()
            });
        }

        if !results.is_empty() {
            topics.push(DescribeLogDirsTopic { name: Str::from(name), partitions: results });
        }
    }
    topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));

    let volume = partitions.log_dir_volume();
    let result = DescribeLogDirsResult {
        log_dir: Str::from(partitions.absolute_log_dir().display().to_string()),
        topics,
        total_bytes: volume.map_or(-1, |volume| volume.total_bytes),
        usable_bytes: volume.map_or(-1, |volume| volume.usable_bytes),
        is_cordoned: partitions.metadata.read(|image| image.is_cordoned(partitions.node.id)),
        ..Default::default()
    };
    ApiHandlerOutcome::Reply(DescribeLogDirsResponse { results: vec![result], ..Default::default() })
}
