//! QuorumSnapshot (key 10002): the active controller sends its snapshot in chunks to a node that is far behind.
//!
//! Version 0. This API is not Kafka's. Only this implementation's controllers use it, and it is not advertised to
//! clients. The chunks together are the snapshot file in the metadata log's folder, with the same name.

use bytes::Bytes;

use super::quorum_vote::{QuorumEntryId, QuorumTerm, QuorumWay};
use crate::primitives::Records;
use crate::{ErrorCode, Str, message};

message! {
    /// One chunk.
    QuorumSnapshotRequest (request of QuorumSnapshot, answered by QuorumSnapshotResponse) {
        way: QuorumWay,
        vote: QuorumTerm,
        name: Str,
        /// The last entry that the snapshot includes.
        last_entry: QuorumEntryId,
        /// The batch with the voters, and its entry.
        voters: Records,
        voters_entry: Option<QuorumEntryId>,
        position: i64,
        piece: Bytes,
        is_last: bool,
    }

    /// Whether to continue, or to start again (`mismatch`).
    QuorumSnapshotResponse (response of QuorumSnapshot) {
        error_code: ErrorCode,
        vote: QuorumTerm,
        mismatch: bool,
    }
}
