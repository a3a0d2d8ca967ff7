//! ListOffsets (key 2): returns the offset for a timestamp, or for a special position such as the latest.
//!
//! Versions 1-11.
//!
//! ```text
//!  1  one offset and timestamp per partition          7  timestamp -3: the record with the highest timestamp (KIP-734)
//!  2  isolation level                                 8  timestamp -4: the earliest offset on local disk (KIP-405)
//!  3  no change on the wire                           9  timestamp -5: the last offset in the remote tier (KIP-1005)
//!  4  leader epochs (KIP-320)                        10  a timeout, for the remote tier (KIP-1075)
//!  5  the response may be OFFSET_NOT_AVAILABLE       11  timestamp -6: first offset not in the remote tier (KIP-1023)
//!  6  flexible
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// Requests an offset for each partition.
    ListOffsetsRequest (request of ListOffsets, answered by ListOffsetsResponse) {
        /// -1 for a consumer.
        replica_id: i32     = -1,
        /// With 1 (read_committed), the latest offset is the last stable offset.
        isolation_level: i8 [2+],
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32     [10+] ignorable,
    }

    /// The partitions of one topic.
    ListOffsetsTopic {
        name: Str,
        partitions: Vec<ListOffsetsPartition>,
    }

    /// The requested timestamp for one partition.
    ListOffsetsPartition {
        partition_index: i32,
        /// The client's leader epoch; -1 to skip the check.
        current_leader_epoch: i32 [4+] ignorable = -1,
        /// Milliseconds since 1970, or -1 for the latest, -2 for the earliest offset, and so on.
        timestamp: i64,
        /// Strandline extension: also requests the offsets that this scan can skip.
        time_range_scan: TimeRangeScan [6+] tag 10000 ignorable,
    }

    /// A scan of the records that are in both half-open ranges.
    TimeRangeScan {
        start_offset: i64,
        end_offset: i64,
        start_timestamp: i64,
        end_timestamp: i64,
    }

    /// The offset for each partition.
    ListOffsetsResponse (response of ListOffsets) {
        throttle_time_ms: i32 [2+] ignorable,
        topics: Vec<ListOffsetsTopicResponse>,
    }

    /// The partitions of one topic.
    ListOffsetsTopicResponse {
        name: Str,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }

    /// The result for one partition.
    ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        /// The timestamp of the record at `offset`; -1 for special positions.
        timestamp: i64    = -1,
        /// -1 if there is no record with this timestamp or a later one.
        offset: i64       = -1,
        leader_epoch: i32 [4+] = -1,
        /// Strandline extension: whether DeleteRecords is known to have deleted a record at or after the timestamp.
        has_deleted_match: bool [6+] tag 10000 ignorable,
        /// Strandline extension: ascending ranges that are known to contain no record of `time_range_scan`.
        skippable: Vec<SkippableOffsets> [6+] tag 10001 ignorable,
    }

    /// A half-open range of offsets.
    SkippableOffsets {
        start_offset: i64,
        end_offset: i64,
    }
}
