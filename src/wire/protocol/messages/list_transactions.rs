//! ListTransactions (key 66): returns the transactional ids that a broker coordinates (KIP-664).
//!
//! Versions 0-2.
//!   1  filter by transaction duration (KIP-994)     2  filter by transactional ID pattern (KIP-1152)

use crate::{ErrorCode, Str, message};

message! {
    /// Filters for the transactions to list. An empty filter matches everything.
    ListTransactionsRequest (request of ListTransactions, answered by ListTransactionsResponse) {
        state_filters: Vec<Str>,
        producer_id_filters: Vec<i64>,
        /// Lists only transactions that have been open longer than this, in milliseconds. Negative disables the filter.
        duration_filter: i64                  [1+] = -1,
        transactional_id_pattern: Option<Str> [2+],
    }

    /// The transactional ids.
    ListTransactionsResponse (response of ListTransactions) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        unknown_state_filters: Vec<Str>,
        transaction_states: Vec<TransactionState>,
    }

    /// One transactional id.
    TransactionState {
        transactional_id: Str,
        producer_id: i64,
        transaction_state: Str,
    }
}
