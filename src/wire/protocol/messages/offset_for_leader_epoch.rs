//! OffsetForLeaderEpoch (key 23): returns the end offset of an epoch, so that a client can find where logs diverge
//! (KIP-320).
//!
//! Versions 2-4.
//!
//! ```text
//!  2  the client's leader epoch                      4  flexible
//!  3  the replica id (-1 for a consumer)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The epochs to look up.
    OffsetForLeaderEpochRequest (request of OffsetForLeaderEpoch, answered by OffsetForLeaderEpochResponse) {
        /// The follower that sends the request; -1 for a consumer, -2 for a debugger.
        replica_id: i32 [3+] ignorable = -2,
        topics: Vec<OffsetForLeaderTopic>,
    }

    /// The partitions of one topic.
    OffsetForLeaderTopic {
        topic: Str,
        partitions: Vec<OffsetForLeaderPartition>,
    }

    /// One partition.
    OffsetForLeaderPartition {
        partition: i32,
        /// The client's leader epoch; -1 to skip the check.
        current_leader_epoch: i32 = -1,
        /// The epoch to look up.
        leader_epoch: i32,
    }

    /// The end of each epoch.
    OffsetForLeaderEpochResponse (response of OffsetForLeaderEpoch) {
        throttle_time_ms: i32,
        topics: Vec<OffsetForLeaderTopicResult>,
    }

    /// The partitions of one topic.
    OffsetForLeaderTopicResult {
        topic: Str,
        partitions: Vec<EpochEndOffset>,
    }

    /// The end of an epoch in one partition.
    EpochEndOffset {
        error_code: ErrorCode,
        partition: i32,
        /// The highest epoch up to the requested one; -1 if there is none.
        leader_epoch: i32 = -1,
        /// The offset after that epoch's last record, or -1 if there is none.
        end_offset: i64   = -1,
    }
}
