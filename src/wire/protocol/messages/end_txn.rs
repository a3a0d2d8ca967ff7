//! EndTxn (key 26): commits or aborts a transaction.
//!
//! Versions 0-5.
//!
//! ```text
//!  1  no change on the wire       4  TRANSACTION_ABORTABLE (KIP-890)
//!  2  PRODUCER_FENCED             5  bumps and returns the epoch on each transaction (KIP-890)
//!  3  flexible
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// The transaction and its outcome.
    EndTxnRequest (request of EndTxn, answered by EndTxnResponse) {
        transactional_id: Str,
        producer_id: i64,
        producer_epoch: i16,
        /// Whether to commit. Otherwise the transaction is aborted.
        committed: bool,
    }

    /// The result, with the producer ID and epoch to use for the next transaction.
    EndTxnResponse (response of EndTxn) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64    [5+] ignorable = -1,
        producer_epoch: i16 [5+] ignorable = -1,
    }
}
