//! DescribeLogDirs (key 35): returns a broker's log dirs, and the sizes of the partitions in them.
//!
//! Versions 1-5.
//!
//! ```text
//!  2  flexible                                       4  the size and free space of the disk (KIP-827)
//!  3  an error for the whole response                5  whether a dir takes no new replicas (KIP-1066)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions to describe.
    DescribeLogDirsRequest (request of DescribeLogDirs, answered by DescribeLogDirsResponse) {
        /// Null for all.
        topics: Option<Vec<DescribableLogDirTopic>>,
    }

    /// Partitions of one topic.
    DescribableLogDirTopic {
        topic: Str,
        partitions: Vec<i32>,
    }

    /// Each log dir.
    DescribeLogDirsResponse (response of DescribeLogDirs) {
        throttle_time_ms: i32,
        error_code: ErrorCode [3+] ignorable,
        results: Vec<DescribeLogDirsResult>,
    }

    /// One log dir.
    DescribeLogDirsResult {
        error_code: ErrorCode,
        log_dir: Str,
        topics: Vec<DescribeLogDirsTopic>,
        /// The size of its disk; -1 if unknown.
        total_bytes: i64  [4+] ignorable = -1,
        /// The free space on its disk; -1 if unknown.
        usable_bytes: i64 [4+] ignorable = -1,
        is_cordoned: bool [5+] ignorable,
    }

    /// The partitions of one topic.
    DescribeLogDirsTopic {
        name: Str,
        partitions: Vec<DescribeLogDirsPartition>,
    }

    /// One partition.
    DescribeLogDirsPartition {
        partition_index: i32,
        /// The size of its segments in bytes.
        partition_size: i64,
        /// How far it is behind the high watermark, or behind the replica that it will replace.
        offset_lag: i64,
        /// Whether it will replace the replica in another log dir.
        is_future_key: bool,
        /// Only from Strandline's leaders: the size of the records that are only in the object store; -1 if unknown.
        remote_size: i64 [2+] tag 10000 ignorable,
        /// Only from Strandline's leader of partition 0: how far the topic's Iceberg table is behind; -1 if there is none.
        table_lag_ms: i64 [2+] tag 10001 ignorable = -1,
    }
}
