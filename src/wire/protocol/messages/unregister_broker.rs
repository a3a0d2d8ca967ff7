//! UnregisterBroker (key 64): removes the registration of a broker that will not return.
//!
//! Version 0, flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The broker to remove.
    UnregisterBrokerRequest (request of UnregisterBroker, answered by UnregisterBrokerResponse) {
        broker_id: i32,
    }

    /// The result.
    UnregisterBrokerResponse (response of UnregisterBroker) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
