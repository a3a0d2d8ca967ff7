//! AddRaftVoter (key 80): promotes an observer of the metadata quorum to a voter (KIP-853).
//!
//! Versions 0-1.
//!   1  whether to wait until the change is committed

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The new voter.
    AddRaftVoterRequest (request of AddRaftVoter, answered by AddRaftVoterResponse) {
        cluster_id: Option<Str>,
        timeout_ms: i32,
        voter_id: i32,
        voter_directory_id: Uuid,
        listeners: Vec<Listener>,
        ack_when_committed: bool [1+] = true,
    }

    /// An address of the new voter.
    Listener {
        name: Str,
        host: Str,
        port: u16,
    }

    /// The result.
    AddRaftVoterResponse (response of AddRaftVoter) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
