//! QuorumAppend (key 10001): the active controller sends log entries, or a heartbeat without entries.
//!
//! Version 0. This API is private to Strandline's controllers and is not advertised to clients. Each entry is one
//! unmodified batch of the metadata log. Entry indexes continue from `previous`.

use super::quorum_vote::{QuorumEntryId, QuorumTerm, QuorumWay};
use crate::primitives::Records;
use crate::{ErrorCode, message};

message! {
    /// The leader's term, commit position and entries.
    QuorumAppendRequest (request of QuorumAppend, answered by QuorumAppendResponse) {
        way: QuorumWay,
        vote: QuorumTerm,
        previous: Option<QuorumEntryId>,
        committed: Option<QuorumEntryId>,
        entries: Records,
    }

    /// The result of an append. `outcome` is 0 if all entries were stored, 1 if the entries up to `matching` were
    /// stored, 2 if `previous` conflicts with the receiver's log, or 3 if the receiver has a higher term, given in
    /// `vote`.
    QuorumAppendResponse (response of QuorumAppend) {
        error_code: ErrorCode,
        outcome: i8,
        matching: Option<QuorumEntryId>,
        vote: QuorumTerm,
        /// Whether a broker has just reported to this node that it cannot reach the active controller.
        has_disconnected_broker: bool [0+] tag 0,
    }
}
