//! OffsetFetch (key 9): returns the committed offsets of groups.
//!
//! Versions 1-10.
//!
//! ```text
//!  1  offsets come from the coordinator    6  flexible
//!  2  null means all partitions;           7  whether to wait for open transactions (KIP-447)
//!     an error for the whole response      8  batched groups (KIP-709)
//!  3  throttle time                        9  consumer groups' member epochs (KIP-848)
//!  4  no change on the wire               10  topic ids in place of names (KIP-848)
//!  5  the leader epoch
//! ```
//!
//! Up to version 7, the request and response describe a single group in their top-level fields. Since version 8, both
//! list any number of groups in `groups`.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The groups and partitions to fetch.
    OffsetFetchRequest (request of OffsetFetch, answered by OffsetFetchResponse) {
        group_id: Str                                [0-7],
        /// Null means all.
        topics: Option<Vec<OffsetFetchRequestTopic>> [0-7] null [2-7],
        groups: Vec<OffsetFetchRequestGroup>         [8+],
        /// Return UNSTABLE_OFFSET_COMMIT while a transaction on the partition is open.
        require_stable: bool                         [7+],
    }

    /// Partitions of one topic.
    OffsetFetchRequestTopic {
        name: Str,
        partition_indexes: Vec<i32>,
    }

    /// One group.
    OffsetFetchRequestGroup {
        group_id: Str,
        member_id: Option<Str> [9+] ignorable,
        member_epoch: i32      [9+] ignorable = -1,
        /// Null means all.
        topics: Option<Vec<OffsetFetchRequestTopics>>,
    }

    /// Partitions of one topic.
    OffsetFetchRequestTopics {
        name: Str      [8-9] ignorable,
        topic_id: Uuid [10+] ignorable,
        partition_indexes: Vec<i32>,
    }

    /// The committed offsets.
    OffsetFetchResponse (response of OffsetFetch) {
        throttle_time_ms: i32                 [3+] ignorable,
        topics: Vec<OffsetFetchResponseTopic> [0-7],
        error_code: ErrorCode                 [2-7] ignorable,
        groups: Vec<OffsetFetchResponseGroup> [8+],
    }

    /// The offsets of one topic.
    OffsetFetchResponseTopic {
        name: Str,
        partitions: Vec<OffsetFetchResponsePartition>,
    }

    /// The offset of one partition.
    OffsetFetchResponsePartition {
        partition_index: i32,
        /// -1 if there is none.
        committed_offset: i64 = -1,
        committed_leader_epoch: i32 [5-7] ignorable = -1,
        metadata: Option<Str>,
        error_code: ErrorCode,
    }

    /// The offsets of one group.
    OffsetFetchResponseGroup {
        group_id: Str,
        topics: Vec<OffsetFetchResponseTopics>,
        error_code: ErrorCode,
    }

    /// The offsets of one topic.
    OffsetFetchResponseTopics {
        name: Str      [8-9] ignorable,
        topic_id: Uuid [10+] ignorable,
        partitions: Vec<OffsetFetchResponsePartitions>,
    }

    /// The offset of one partition.
    OffsetFetchResponsePartitions {
        partition_index: i32,
        /// -1 if there is none.
        committed_offset: i64 = -1,
        committed_leader_epoch: i32 = -1,
        metadata: Option<Str>,
        error_code: ErrorCode,
    }
}
