//! RemoveRaftVoter (key 81): removes a voter from the metadata quorum (KIP-853).
//!
//! Version 0.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The voter to remove.
    RemoveRaftVoterRequest (request of RemoveRaftVoter, answered by RemoveRaftVoterResponse) {
        cluster_id: Option<Str>,
        voter_id: i32,
        voter_directory_id: Uuid,
    }

    /// The result.
    RemoveRaftVoterResponse (response of RemoveRaftVoter) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
