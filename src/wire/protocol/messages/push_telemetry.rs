//! PushTelemetry (key 72): the metrics of a client (KIP-714).
//!
//! Version 0, flexible from the start.

use bytes::Bytes;
use strandline_common::ids::Uuid;

use crate::{ErrorCode, message};

message! {
    /// Metrics in OpenTelemetry's format.
    PushTelemetryRequest (request of PushTelemetry, answered by PushTelemetryResponse) {
        client_instance_id: Uuid,
        subscription_id: i32,
        /// Whether this is the client's last push.
        terminating: bool,
        /// The compression codec of `metrics`, as a record batch codec ID.
        compression_type: i8,
        metrics: Bytes,
    }

    /// Whether the metrics were accepted.
    PushTelemetryResponse (response of PushTelemetry) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
    }
}
