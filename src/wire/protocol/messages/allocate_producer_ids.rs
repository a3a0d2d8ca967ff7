//! AllocateProducerIds (key 67): a broker requests a block of producer ids from the controller.
//!
//! Version 0, flexible; between brokers and controllers only.

use crate::{ErrorCode, message};

message! {
    /// The broker that needs producer ids.
    AllocateProducerIdsRequest (request of AllocateProducerIds, answered by AllocateProducerIdsResponse) {
        broker_id: i32,
        broker_epoch: i64 = -1,
    }

    /// A block of unused ids.
    AllocateProducerIdsResponse (response of AllocateProducerIds) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id_start: i64,
        producer_id_len: i32,
    }
}
