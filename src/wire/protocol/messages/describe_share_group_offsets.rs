//! DescribeShareGroupOffsets (key 90): returns the start offsets and lag of share groups (KIP-932).
//!
//! Versions 0-1.
//!
//! ```text
//!  1  the lag (KIP-1226)
//! ```
//! Tags 10000 and above are Strandline extensions, which other brokers ignore.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The groups to describe.
    DescribeShareGroupOffsetsRequest (request of DescribeShareGroupOffsets, answered by DescribeShareGroupOffsetsResponse) {
        groups: Vec<DescribeShareGroupOffsetsRequestGroup>,
    }

    /// A group to describe. Null `topics` means all topics that the group has read.
    DescribeShareGroupOffsetsRequestGroup {
        group_id: Str,
        topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
        /// Whether the request is for the leader of the partitions, which returns `locked` and `given_up` only.
        is_for_leader: bool [1+] tag 10000 ignorable,
    }

    /// Partitions of one topic.
    DescribeShareGroupOffsetsRequestTopic {
        topic_name: Str,
        partitions: Vec<i32>,
    }

    /// The groups.
    DescribeShareGroupOffsetsResponse (response of DescribeShareGroupOffsets) {
        throttle_time_ms: i32,
        groups: Vec<DescribeShareGroupOffsetsResponseGroup>,
    }

    /// The topics of a group.
    DescribeShareGroupOffsetsResponseGroup {
        group_id: Str,
        topics: Vec<DescribeShareGroupOffsetsResponseTopic>,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }

    /// The partitions of one topic.
    DescribeShareGroupOffsetsResponseTopic {
        topic_name: Str,
        topic_id: Uuid,
        partitions: Vec<DescribeShareGroupOffsetsResponsePartition>,
    }

    /// The group's progress in one partition.
    DescribeShareGroupOffsetsResponsePartition {
        partition_index: i32,
        /// The offset of the first unfinished record, or -1 if the group has never read the partition.
        start_offset: i64,
        leader_epoch: i32,
        /// The number of unfinished records, or -1 if unknown.
        lag: i64 [1+] ignorable = -1,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// The number of records that members have locked; -1 if unknown.
        locked: i64 [1+] tag 10000 ignorable = -1,
        /// The number of records that the group has given up on since this broker started, or -1 if unknown.
        given_up: i64 [1+] tag 10001 ignorable = -1,
    }
}
