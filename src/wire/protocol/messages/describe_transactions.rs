//! DescribeTransactions (key 65): returns the state of transactional ids (KIP-664).
//!
//! Version 0.

use crate::{ErrorCode, Str, message};

message! {
    /// The ids to describe.
    DescribeTransactionsRequest (request of DescribeTransactions, answered by DescribeTransactionsResponse) {
        transactional_ids: Vec<Str>,
    }

    /// The state of each id.
    DescribeTransactionsResponse (response of DescribeTransactions) {
        throttle_time_ms: i32,
        transaction_states: Vec<TransactionState>,
    }

    /// The state of one id.
    TransactionState {
        error_code: ErrorCode,
        transactional_id: Str,
        transaction_state: Str,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        /// The partitions in the transaction. While markers are being written, only the partitions still awaiting a
        /// marker.
        topics: Vec<TopicData>,
    }

    /// Partitions of one topic.
    TopicData {
        topic: Str,
        partitions: Vec<i32>,
    }
}
