//! QuorumAppend (key 10001): the active controller sends log entries, or a heartbeat without entries.
//!
//! Version 0. This API is not Kafka's. Only this implementation's controllers use it, and it is not advertised to
//! clients. The entries are the unchanged batches of the metadata log, one batch per entry. Their numbers begin after
//! `previous`.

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

    /// The result: 0 all entries are stored; 1 the entries up to `matching` are stored; 2 the previous entry is a
    /// different one here; 3 there is a higher term, `vote`.
    QuorumAppendResponse (response of QuorumAppend) {
        error_code: ErrorCode,
        outcome: i8,
        matching: Option<QuorumEntryId>,
        vote: QuorumTerm,
        /// Whether a broker has just reported to this node that it cannot reach the active controller.
        has_disconnected_broker: bool [0+] tag 0,
    }
}
