//! OffsetCommit (key 8): commits a group's consumed offsets.
//!
//! Versions 2-10.
//!
//! ```text
//!  2  (the oldest supported)               7  static members (KIP-345)
//!  3  throttle time                        8  flexible
//!  4  no change on the wire                9  consumer groups' member epochs (KIP-848)
//!  5  no retention time                   10  topic ids in place of names (KIP-848)
//!  6  the leader epoch of the last record
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The offsets of a group.
    OffsetCommitRequest (request of OffsetCommit, answered by OffsetCommitResponse) {
        group_id: Str,
        /// -1 (with no member id) for a commit from outside the group.
        generation_id_or_member_epoch: i32 = -1,
        member_id: Str,
        group_instance_id: Option<Str>     [7+],
        /// How long to retain the offsets, or -1 for the broker's default. Removed in version 5.
        retention_time_ms: i64             [2-4] ignorable = -1,
        topics: Vec<OffsetCommitRequestTopic>,
    }

    /// The offsets of one topic.
    OffsetCommitRequestTopic {
        name: Str      [0-9] ignorable,
        topic_id: Uuid [10+] ignorable,
        partitions: Vec<OffsetCommitRequestPartition>,
    }

    /// The offset of one partition.
    OffsetCommitRequestPartition {
        partition_index: i32,
        /// The next offset to read.
        committed_offset: i64,
        /// The epoch of the last record that was read; -1 if unknown.
        committed_leader_epoch: i32 [6+] ignorable = -1,
        /// The client's metadata for the offset.
        committed_metadata: Option<Str>,
    }

    /// The result for each offset.
    OffsetCommitResponse (response of OffsetCommit) {
        throttle_time_ms: i32 [3+] ignorable,
        topics: Vec<OffsetCommitResponseTopic>,
    }

    /// The results for one topic.
    OffsetCommitResponseTopic {
        name: Str      [0-9] ignorable,
        topic_id: Uuid [10+] ignorable,
        partitions: Vec<OffsetCommitResponsePartition>,
    }

    /// The result for one partition.
    OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: ErrorCode,
    }
}
