//! QuorumHello (key 10003): a node sends its id and address, asks for the leader of the metadata quorum, and may ask to
//! join.
//!
//! Version 0. This API is private to Strandline's controllers and is not advertised to clients.

use strandline_common::ids::Uuid;

use super::quorum_vote::{QuorumEntryId, QuorumWay};
use crate::{ErrorCode, Str, message};

message! {
    /// Identifies the sender and the role that it requests in the quorum.
    QuorumHelloRequest (request of QuorumHello, answered by QuorumHelloResponse) {
        way: QuorumWay,
        cluster_id: Str,
        /// Whether the sender wants to replicate the log from the leader.
        joins: bool,
        /// Whether the sender wants to become a voter after catching up.
        wants_vote: bool,
        /// Whether the sender may have lost entries that it has acknowledged.
        is_stale: bool [0+] tag 0,
        /// Whether the sender prefers to receive the log through QuorumFetch.
        wants_fetch: bool [0+] tag 1,
        /// Whether the sender is a broker that cannot reach the active controller.
        is_disconnected: bool [0+] tag 2,
    }

    /// The receiver's view of the quorum.
    QuorumHelloResponse (response of QuorumHello) {
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// The latest term known to the receiver. `leader_id` is that term's leader, or -1 if there is none.
        term: i32,
        leader_id: i32 = -1,
        leader_host: Str,
        leader_port: u16,
        /// Whether the receiver's log contains any entries.
        has_entries: bool,
        /// The ID of the receiver's log directory. Older releases omit this field, `voters` and `log_end_offset`.
        directory_id: Uuid  [0+] tag 0,
        voters: i32         [0+] tag 1,
        log_end_offset: i64 [0+] tag 2,
        /// The last entry in the receiver's log, whether or not it has been applied.
        last_entry: Option<QuorumEntryId> [0+] tag 3,
        /// Whether the sender receives the log through QuorumFetch. Otherwise the leader connects to the sender.
        accepts_fetch: bool [0+] tag 4,
    }
}
