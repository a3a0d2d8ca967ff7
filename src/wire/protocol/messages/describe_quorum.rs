//! DescribeQuorum (key 55): returns the leader of the metadata quorum, and the log end offsets of its voters and
//! observers.
//!
//! Versions 0-2.
//!   1  when a replica last fetched and last caught up     2  error messages, directory ids, the voters' listeners

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The partition to describe, which must be the metadata log's partition.
    DescribeQuorumRequest (request of DescribeQuorum, answered by DescribeQuorumResponse) {
        topics: Vec<TopicData>,
    }

    /// Partitions of one topic.
    TopicData {
        topic_name: Str,
        partitions: Vec<PartitionData>,
    }

    /// One partition.
    PartitionData {
        partition_index: i32,
    }

    /// The quorum.
    DescribeQuorumResponse (response of DescribeQuorum) {
        error_code: ErrorCode,
        error_message: Option<Str> [2+] ignorable,
        topics: Vec<TopicQuorum>,
        nodes: Vec<Node> [2+] ignorable,
    }

    /// The partitions of one topic.
    TopicQuorum {
        topic_name: Str,
        partitions: Vec<PartitionQuorum>,
    }

    /// The quorum of one partition.
    PartitionQuorum {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Str> [2+] ignorable,
        leader_id: i32,
        leader_epoch: i32,
        high_watermark: i64,
        current_voters: Vec<ReplicaState>,
        observers: Vec<ReplicaState>,
    }

    /// One replica.
    ReplicaState {
        replica_id: i32,
        replica_directory_id: Uuid [2+] ignorable,
        log_end_offset: i64,
        last_fetch_timestamp: i64 [1+] ignorable = -1,
        last_caught_up_timestamp: i64 [1+] ignorable = -1,
    }

    /// The listeners of a voter.
    Node {
        node_id: i32,
        listeners: Vec<Listener>,
    }

    /// One listener.
    Listener {
        name: Str,
        host: Str,
        port: u16,
    }
}
