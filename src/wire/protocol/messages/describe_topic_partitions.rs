//! DescribeTopicPartitions (key 75): returns topics and their partitions in pages (KIP-966).
//!
//! Version 0. Unlike Metadata, it returns eligible leader replicas, creates no topics, and ends an incomplete response
//! with a cursor.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The topics to describe.
    DescribeTopicPartitionsRequest (request of DescribeTopicPartitions, answered by DescribeTopicPartitionsResponse) {
        /// Empty for all.
        topics: Vec<TopicRequest>,
        /// The maximum number of partitions in one response.
        response_partition_limit: i32 = 2000,
        /// The cursor of the last response; null for the first page.
        cursor: Option<Cursor>,
    }

    /// One topic.
    TopicRequest {
        name: Str,
    }

    /// The first partition of the next response.
    Cursor {
        topic_name: Str,
        partition_index: i32,
    }

    /// One page.
    DescribeTopicPartitionsResponse (response of DescribeTopicPartitions) {
        throttle_time_ms: i32,
        topics: Vec<DescribeTopicPartitionsResponseTopic>,
        /// The start of the next page; null on the last page.
        next_cursor: Option<Cursor>,
    }

    /// One topic, or an error.
    DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode,
        name: Option<Str>,
        topic_id: Uuid,
        is_internal: bool,
        partitions: Vec<DescribeTopicPartitionsResponsePartition>,
        /// One bit for each allowed operation.
        topic_authorized_operations: i32 = i32::MIN,
    }

    /// One partition: its leader and its replicas.
    DescribeTopicPartitionsResponsePartition {
        error_code: ErrorCode,
        partition_index: i32,
        /// -1 if there is no leader.
        leader_id: i32,
        leader_epoch: i32 = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        eligible_leader_replicas: Option<Vec<i32>>,
        last_known_elr: Option<Vec<i32>>,
        offline_replicas: Vec<i32>,
    }
}
