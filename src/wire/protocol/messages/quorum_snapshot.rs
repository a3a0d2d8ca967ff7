//! QuorumSnapshot (key 10002): the active controller sends its snapshot in chunks to a node that is far behind.
//!
//! Version 0. This API is private to Strandline's controllers and is not advertised to clients. Concatenated, the
//! chunks form the snapshot file called `name` in the metadata log directory.

use bytes::Bytes;

use super::quorum_vote::{QuorumEntryId, QuorumTerm, QuorumWay};
use crate::primitives::Records;
use crate::{ErrorCode, Str, message};

message! {
    /// One chunk of a snapshot.
    QuorumSnapshotRequest (request of QuorumSnapshot, answered by QuorumSnapshotResponse) {
        way: QuorumWay,
        vote: QuorumTerm,
        name: Str,
        /// The last entry that the snapshot includes.
        last_entry: QuorumEntryId,
        /// The batch that defines the voter set. `voters_entry` identifies its log entry.
        voters: Records,
        voters_entry: Option<QuorumEntryId>,
        position: i64,
        piece: Bytes,
        is_last: bool,
    }

    /// The result for a chunk. If `mismatch` is set, the sender must restart the transfer.
    QuorumSnapshotResponse (response of QuorumSnapshot) {
        error_code: ErrorCode,
        vote: QuorumTerm,
        mismatch: bool,
    }
}
