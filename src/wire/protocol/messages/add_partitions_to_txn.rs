//! AddPartitionsToTxn (key 24): adds partitions to a transaction, or verifies that they are in it.
//!
//! Versions 0-5. Clients use 0-3, brokers 4 and 5.
//!
//! ```text
//!  1  no change on the wire          4  several transactions; verify only (KIP-890)
//!  2  PRODUCER_FENCED                5  TRANSACTION_ABORTABLE (KIP-890)
//!  3  flexible
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The partitions to add. Up to version 3 the request has the fields of one transaction.
    AddPartitionsToTxnRequest (request of AddPartitionsToTxn, answered by AddPartitionsToTxnResponse) {
        transactions: Vec<AddPartitionsToTxnTransaction>      [4+],
        v3_and_below_transactional_id: Str                    [0-3],
        v3_and_below_producer_id: i64                         [0-3],
        v3_and_below_producer_epoch: i16                      [0-3],
        v3_and_below_topics: Vec<AddPartitionsToTxnTopic>     [0-3],
    }

    /// The partitions of one transaction.
    AddPartitionsToTxnTransaction {
        transactional_id: Str,
        producer_id: i64,
        producer_epoch: i16,
        /// Whether to verify that the partitions are in the transaction, instead of adding them.
        verify_only: bool,
        topics: Vec<AddPartitionsToTxnTopic>,
    }

    /// Partitions of one topic.
    AddPartitionsToTxnTopic {
        name: Str,
        partitions: Vec<i32>,
    }

    /// The results.
    AddPartitionsToTxnResponse (response of AddPartitionsToTxn) {
        throttle_time_ms: i32,
        error_code: ErrorCode                                                [4+] ignorable,
        results_by_transaction: Vec<AddPartitionsToTxnResult>                [4+],
        results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult>    [0-3],
    }

    /// The results for one transaction.
    AddPartitionsToTxnResult {
        transactional_id: Str,
        topic_results: Vec<AddPartitionsToTxnTopicResult>,
    }

    /// The results for one topic.
    AddPartitionsToTxnTopicResult {
        name: Str,
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }

    /// The result for one partition.
    AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: ErrorCode,
    }
}
