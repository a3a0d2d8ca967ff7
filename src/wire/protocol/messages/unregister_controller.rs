//! UnregisterController (key 94): removes the registration of a controller that will not return.
//!
//! Version 0, flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The controller to remove.
    UnregisterControllerRequest (request of UnregisterController, answered by UnregisterControllerResponse) {
        controller_id: i32,
    }

    /// The result.
    UnregisterControllerResponse (response of UnregisterController) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
