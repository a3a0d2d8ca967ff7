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
//!  8  which records were refused, and why (KIP-467)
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
        /// Not Kafka's: makes this an append to a mirror topic, with any number of batches that have their offsets.
        mirror: MirrorAppend [9+] tag 10000,
    }

    /// The conditions of an append to a mirror topic.
    MirrorAppend {
        is_set: bool,
        /// The end that the log must have. Otherwise nothing is appended, and the error is OFFSET_OUT_OF_RANGE.
        expected_end: i64,
        /// The log start offset of the source. If it is after the end, the log continues there.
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
        /// The offset of the first record; -1 with an error.
        base_offset: i64                              = -1,
        /// The broker's time if the topic uses LogAppendTime, otherwise -1.
        log_append_time_ms: i64                       = -1,
        log_start_offset: i64                         [5+] ignorable = -1,
        /// The records because of which the whole batch was refused.
        record_errors: Vec<BatchIndexAndErrorMessage> [8+] ignorable,
        error_message: Option<Str>                    [8+] ignorable,
        /// The current leader, with NOT_LEADER_OR_FOLLOWER.
        current_leader: LeaderIdAndEpoch              [10+] tag 0,
        /// Not Kafka's: the end of the log after an append to a mirror topic, also one that expected another end.
        mirror_end: i64                               [9+] tag 10000 ignorable = -1,
        /// Not Kafka's: if the end was another, the source's leader epoch of the last batch; -1 if it is not known.
        mirror_epoch: i32                             [9+] tag 10001 ignorable = -1,
    }

    /// A record because of which its batch was refused.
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
