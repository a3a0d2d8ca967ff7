//! AddOffsetsToTxn (key 25): adds the committed offsets of a group to a transaction.
//!
//! Versions 0-4.
//!
//! ```text
//!  1  no change on the wire       3  flexible
//!  2  PRODUCER_FENCED             4  TRANSACTION_ABORTABLE (KIP-890)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// A request to add a group's offsets to a transaction.
    AddOffsetsToTxnRequest (request of AddOffsetsToTxn, answered by AddOffsetsToTxnResponse) {
        transactional_id: Str,
        producer_id: i64,
        producer_epoch: i16,
        group_id: Str,
    }

    /// The result.
    AddOffsetsToTxnResponse (response of AddOffsetsToTxn) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
    }
}
