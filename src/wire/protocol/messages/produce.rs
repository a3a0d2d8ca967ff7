//! Produce (key 0): appends record batches to the partitions that this broker leads.
//!
//! Versions 3-13. 0-2 are advertised, because librdkafka looks for them, but not served: a request in these versions
//! closes the connection.
//!
//! ```text
//!  3  batches of magic 2; transactional ids           10  tagged: the current leader (KIP-951)
//!  4  the response may be KAFKA_STORAGE_ERROR         11  the response may be TRANSACTION_ABORTABLE (KIP-890)
//!  5  the log start offset in the response            12  implicitly joins the transaction (KIP-890)
//!  7  batches may use zstd (KIP-110)                  13  topic ids in place of names (KIP-516)
//!  8  per-record errors (KIP-467)
//!  9  flexible
//! ```
//!
//! With `acks` 0 there is no response.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Records, Str, message};

message! {
    /// Batches for any number of partitions.
    ProduceRequest (request of Produce, answered by ProduceResponse) {
        transactional_id: Option<Str>,
        /// The replicas that must have the batch before the response: 0 none (and no response), 1 the leader, -1 all
        /// in-sync replicas.
        acks: i16,
        /// How long the leader may wait for the followers, in milliseconds.
        timeout_ms: i32,
        topic_data: Vec<TopicProduceData>,
    }

    /// The batches for one topic.
    TopicProduceData {
        name: Str      [0-12] ignorable,
        topic_id: Uuid [13+] ignorable,
        partition_data: Vec<PartitionProduceData>,
    }

    /// One partition's batches, exactly as the producer built them.
    PartitionProduceData {
        index: i32,
        /// A slice of the frame.
        records: Option<Records>,
        /// Strandline extension: marks an append to a mirror topic, which may contain any number of batches with
        /// preassigned offsets.
        mirror: MirrorAppend [9+] tag 10000,
    }

    /// The conditions of an append to a mirror topic.
    MirrorAppend {
        is_set: bool,
        /// The expected log end offset. On a mismatch, nothing is appended and the error is OFFSET_OUT_OF_RANGE.
        expected_end: i64,
        /// The source's log start offset. If it is past the mirror's log end, the mirror's log skips ahead to it.
        log_start: i64,
    }

    /// The result for each partition.
    ProduceResponse (response of Produce) {
        responses: Vec<TopicProduceResponse>,
        throttle_time_ms: i32,
        /// The addresses of the leaders in `current_leader`.
        node_endpoints: Vec<NodeEndpoint> [10+] tag 0,
    }

    /// The results for one topic.
    TopicProduceResponse {
        name: Str      [0-12] ignorable,
        topic_id: Uuid [13+] ignorable,
        partition_responses: Vec<PartitionProduceResponse>,
    }

    /// The result for one partition.
    PartitionProduceResponse {
        index: i32,
        error_code: ErrorCode,
        /// The offset of the first record, or -1 on error.
        base_offset: i64                              = -1,
        /// The broker's time if the topic uses LogAppendTime, otherwise -1.
        log_append_time_ms: i64                       = -1,
        log_start_offset: i64                         [5+] ignorable = -1,
        /// The records that caused the whole batch to be rejected.
        record_errors: Vec<BatchIndexAndErrorMessage> [8+] ignorable,
        error_message: Option<Str>                    [8+] ignorable,
        /// The current leader. Set when the error is NOT_LEADER_OR_FOLLOWER.
        current_leader: LeaderIdAndEpoch              [10+] tag 0,
        /// Strandline extension: the log end offset after an append to a mirror topic, even if `expected_end` did not
        /// match.
        mirror_end: i64                               [9+] tag 10000 ignorable = -1,
        /// Strandline extension: if `expected_end` did not match, the source leader epoch of the log's last batch, or
        /// -1 if unknown.
        mirror_epoch: i32                             [9+] tag 10001 ignorable = -1,
    }

    /// A record that caused its batch to be rejected.
    BatchIndexAndErrorMessage {
        /// The record's index in its batch, from 0.
        batch_index: i32,
        batch_index_error_message: Option<Str>,
    }

    /// A partition's leader, as far as the broker knows it.
    LeaderIdAndEpoch {
        leader_id: i32    = -1,
        leader_epoch: i32 = -1,
    }

    /// The address of a broker.
    NodeEndpoint {
        node_id: i32,
        host: Str,
        port: i32,
        rack: Option<Str>,
    }
}
