//! FindCoordinator (key 10): returns the broker that coordinates a group or a transactional id.
//!
//! Versions 0-6.
//!
//! ```text
//!  0  groups only                         4  batched keys (KIP-699)
//!  1  transactional ids too               5  the response may be TRANSACTION_ABORTABLE (KIP-890)
//!  2  no change on the wire               6  share groups (KIP-932)
//!  3  flexible
//! ```

use crate::{ErrorCode, Str, message};

message! {
    /// Requests the coordinator of one key or, since version 4, of several keys.
    FindCoordinatorRequest (request of FindCoordinator, answered by FindCoordinatorResponse) {
        key: Str                   [0-3],
        /// 0 = group, 1 = transactional ID, 2 = share partition.
        key_type: i8               [1+],
        coordinator_keys: Vec<Str> [4+],
    }

    /// The coordinator of the requested key or, since version 4, of each requested key.
    FindCoordinatorResponse (response of FindCoordinator) {
        throttle_time_ms: i32          [1+] ignorable,
        error_code: ErrorCode          [0-3],
        error_message: Option<Str>     [1-3] ignorable,
        node_id: i32                   [0-3] = -1,
        host: Str                      [0-3],
        port: i32                      [0-3] = -1,
        coordinators: Vec<Coordinator> [4+],
    }

    /// The coordinator of one key.
    Coordinator {
        key: Str,
        node_id: i32 = -1,
        host: Str,
        port: i32 = -1,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
