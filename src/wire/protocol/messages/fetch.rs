//! Fetch (key 1): reads record batches, for consumers and for followers.
//!
//! Versions 4-18.
//!
//! ```text
//!  4  isolation level, aborted transactions           14  no change on the wire (tiered logs)
//!  5  the log start offset                            15  the replica id moves to a tagged field (KIP-903)
//!  6  no change on the wire                           16  tagged: the leaders' addresses (KIP-951)
//!  7  fetch sessions (KIP-227)                        17  tagged: a follower's log dir (KIP-853)
//!  8  no change on the wire                           18  tagged: a follower's high watermark (KIP-1166)
//!  9  the client's leader epoch (KIP-320)
//! 10  the response may have zstd batches (KIP-110)
//! 11  the consumer's rack, the replica to prefer (KIP-392)
//! 12  flexible; diverging epochs (KIP-595)
//! 13  topic ids in place of names (KIP-516)
//! ```
//!
//! The first batch of a response is complete even if it exceeds every limit. The client must ignore bytes after the
//! last complete batch, and records before the requested offset.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Records, Str, message};

message! {
    /// The partitions to read, and how long to wait for records.
    FetchRequest (request of Fetch, answered by FetchResponse) {
        /// The cluster id that the sender expects. Followers of the metadata log set it.
        cluster_id: Option<Str>                    [12+] tag 0 ignorable,
        /// The follower that fetches; -1 for a consumer.
        replica_id: i32                            [0-14] = -1,
        replica_state: ReplicaState                [15+] tag 1,
        /// How long the broker may wait for `min_bytes`, in milliseconds.
        max_wait_ms: i32,
        /// The response is sent before the timeout if it has at least this many bytes.
        min_bytes: i32,
        /// The maximum size of all records in the response (except for the first batch).
        max_bytes: i32                             = i32::MAX,
        /// 0 reads up to the high watermark, 1 (read_committed) up to the last stable offset.
        isolation_level: i8,
        /// The fetch session; 0 for none yet.
        session_id: i32                            [7+] ignorable,
        /// 0 creates a session, and -1 closes the session or fetches without one. Any other value is the request's
        /// sequence number within the session.
        session_epoch: i32                         [7+] ignorable = -1,
        /// All partitions, or within a session only new or changed ones.
        topics: Vec<FetchTopic>,
        /// Partitions to remove from the session.
        forgotten_topics_data: Vec<ForgottenTopic> [7+],
        /// The consumer's rack, so that it can read from a replica there.
        rack_id: Str                               [11+] ignorable,
    }

    /// The follower that fetches.
    ReplicaState {
        /// -1 for a consumer.
        replica_id: i32    = -1,
        replica_epoch: i64 = -1,
    }

    /// The partitions to read of one topic.
    FetchTopic {
        topic: Str     [0-12] ignorable,
        topic_id: Uuid [13+] ignorable,
        partitions: Vec<FetchPartition>,
    }

    /// The position and limits for one partition.
    FetchPartition {
        partition: i32,
        /// The client's leader epoch; -1 to skip the check.
        current_leader_epoch: i32  [9+] ignorable = -1,
        fetch_offset: i64,
        /// The leader epoch of the last record that the client fetched, or -1 to skip the check.
        last_fetched_epoch: i32    [12+] = -1,
        /// A follower's log start offset; -1 from a consumer.
        log_start_offset: i64      [5+] ignorable = -1,
        /// The maximum size of this partition's records (except for the first batch).
        partition_max_bytes: i32,
        replica_directory_id: Uuid [17+] tag 0 ignorable,
        high_watermark: i64        [18+] tag 1 ignorable = i64::MAX,
        /// Strandline extension: the client needs only the records before this offset, so it accepts an excerpt of a
        /// large batch. -1 asks for whole batches.
        end_offset: i64            [12+] tag 10000 ignorable = -1,
    }

    /// Partitions to remove from the session.
    ForgottenTopic {
        topic: Str     [7-12] ignorable,
        topic_id: Uuid [13+] ignorable,
        partitions: Vec<i32>,
    }

    /// The records that were read.
    FetchResponse (response of Fetch) {
        throttle_time_ms: i32,
        error_code: ErrorCode             [7+] ignorable,
        session_id: i32                   [7+],
        responses: Vec<FetchableTopicResponse>,
        /// The addresses of the leaders in `current_leader`.
        node_endpoints: Vec<NodeEndpoint> [16+] tag 0,
    }

    /// The records of one topic.
    FetchableTopicResponse {
        topic: Str     [0-12] ignorable,
        topic_id: Uuid [13+] ignorable,
        partitions: Vec<PartitionData>,
    }

    /// The records of one partition.
    PartitionData {
        partition_index: i32,
        error_code: ErrorCode,
        high_watermark: i64 = -1,
        /// All transactions below this offset are complete; -1 if not requested.
        last_stable_offset: i64          = -1,
        log_start_offset: i64            [5+] ignorable = -1,
        /// The point where the client's log diverges from the leader's, if `last_fetched_epoch` shows that it does.
        diverging_epoch: EpochEndOffset  [12+] tag 0,
        /// The current leader. Set when the error is NOT_LEADER_OR_FOLLOWER or FENCED_LEADER_EPOCH.
        current_leader: LeaderIdAndEpoch [12+] tag 1,
        snapshot_id: SnapshotId          [12+] tag 2,
        /// Strandline extension: if the log is corrupt, names the damaged file and explains how to recover.
        error_message: Option<Str>       [12+] tag 10000 ignorable,
        /// Strandline extension: whether `records` is an excerpt of a stored batch.
        is_excerpt: bool                 [12+] tag 10001 ignorable,
        /// For `read_committed` consumers: the producer ID and first offset of each aborted transaction to skip.
        aborted_transactions: Option<Vec<AbortedTransaction>>,
        /// The replica that the consumer should fetch from next, or -1 to stay on this broker.
        preferred_read_replica: i32      [11+] = -1,
        /// Complete batches, except that the last one may be truncated. They are slices of the log.
        records: Option<Records>,
    }

    /// The end of an epoch in the leader's log.
    EpochEndOffset {
        epoch: i32      = -1,
        end_offset: i64 = -1,
    }

    /// A partition's leader, as far as the broker knows it.
    LeaderIdAndEpoch {
        leader_id: i32    = -1,
        leader_epoch: i32 = -1,
    }

    /// The snapshot to load first.
    SnapshotId {
        end_offset: i64 = -1,
        epoch: i32      = -1,
    }

    /// A producer's transaction that was aborted.
    AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }

    /// The address of a broker.
    NodeEndpoint {
        node_id: i32,
        host: Str,
        port: i32,
        rack: Option<Str>,
    }
}
