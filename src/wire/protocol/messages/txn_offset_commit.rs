//! TxnOffsetCommit (key 28): commits a group's consumed offsets as part of a transaction.
//!
//! Versions 0-6.
//!
//! ```text
//!  1  no change on the wire                 4  TRANSACTION_ABORTABLE (KIP-890)
//!  2  the leader epoch of the last record   5  implicitly adds the group to the transaction (KIP-890)
//!  3  flexible; member identity (KIP-447)   6  topic ids in place of names (KIP-1319)
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The offsets of a group.
    TxnOffsetCommitRequest (request of TxnOffsetCommit, answered by TxnOffsetCommitResponse) {
        transactional_id: Str,
        group_id: Str,
        producer_id: i64,
        producer_epoch: i16,
        generation_id_or_member_epoch: i32 [3+] = -1,
        member_id: Str                     [3+],
        group_instance_id: Option<Str>     [3+],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    /// The offsets of one topic.
    TxnOffsetCommitRequestTopic {
        name: Str      [0-5] ignorable,
        topic_id: Uuid [6+] ignorable,
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    /// The offset of one partition.
    TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2+] ignorable = -1,
        committed_metadata: Option<Str>,
    }

    /// The results.
    TxnOffsetCommitResponse (response of TxnOffsetCommit) {
        throttle_time_ms: i32,
        topics: Vec<TxnOffsetCommitResponseTopic>,
    }

    /// The results for one topic.
    TxnOffsetCommitResponseTopic {
        name: Str      [0-5] ignorable,
        topic_id: Uuid [6+] ignorable,
        partitions: Vec<TxnOffsetCommitResponsePartition>,
    }

    /// The result for one partition.
    TxnOffsetCommitResponsePartition {
        partition_index: i32,
        error_code: ErrorCode,
    }
}
