//! DescribeLogDirs (key 35): returns a broker's log directories and the sizes of the partitions in them.
//!
//! Versions 1-5.
//!
//! ```text
//!  2  flexible                                       4  the size and free space of the disk (KIP-827)
//!  3  an error for the whole response                5  whether a directory is cordoned (KIP-1066)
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

    /// The description of each log directory.
    DescribeLogDirsResponse (response of DescribeLogDirs) {
        throttle_time_ms: i32,
        error_code: ErrorCode [3+] ignorable,
        results: Vec<DescribeLogDirsResult>,
    }

    /// One log directory.
    DescribeLogDirsResult {
        error_code: ErrorCode,
        log_dir: Str,
        topics: Vec<DescribeLogDirsTopic>,
        /// The total size of the directory's volume, or -1 if unknown.
        total_bytes: i64  [4+] ignorable = -1,
        /// The free space on the directory's volume, or -1 if unknown.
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
        /// The total size of the partition's segments, in bytes.
        partition_size: i64,
        /// How far the replica lags behind the high watermark or, for a future replica, behind the replica it will
        /// replace.
        offset_lag: i64,
        /// Whether this is a future replica, which will replace the replica in another log directory.
        is_future_key: bool,
        /// Strandline extension, set by the leader: the size of the records held only in the object store, or -1 if
        /// unknown.
        remote_size: i64 [2+] tag 10000 ignorable,
        /// Strandline extension, set by the leader of partition 0: the lag of the topic's Iceberg table, or -1 if there
        /// is no table.
        table_lag_ms: i64 [2+] tag 10001 ignorable = -1,
        /// Strandline extension: the size of the replica's cached columns, which `partition_size` excludes.
        column_cache_size: i64 [2+] tag 10002 ignorable,
    }
}
