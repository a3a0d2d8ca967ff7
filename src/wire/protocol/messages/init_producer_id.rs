//! InitProducerId (key 22): returns an id for an idempotent or transactional producer.
//!
//! Versions 0-5.
//!
//! ```text
//!  1  no change on the wire       3  the producer's current id and epoch, for an epoch bump (KIP-360)
//!  2  flexible                    4  the response may be PRODUCER_FENCED      5  TRANSACTION_ABORTABLE (KIP-890)
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// Requests a producer id.
    InitProducerIdRequest (request of InitProducerId, answered by InitProducerIdResponse) {
        /// Null for an idempotent producer without transactions.
        transactional_id: Option<Str>,
        /// The time after which an open transaction may be aborted, in milliseconds.
        transaction_timeout_ms: i32,
        producer_id: i64    [3+] = -1,
        producer_epoch: i16 [3+] = -1,
    }

    /// The producer's id and epoch.
    InitProducerIdResponse (response of InitProducerId) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64 = -1,
        producer_epoch: i16 = -1,
    }
}
