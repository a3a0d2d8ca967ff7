//! QuorumVote (key 10000): a candidate requests the vote of another controller.
//!
//! Version 0. This API is private to Strandline's controllers and is not advertised to clients. A Raft term corresponds
//! to Kafka's leader epoch. A node ID of -1 means none.
//!
//! A request without a candidate is a pre-vote. Its term is 0, so it does not change a controller's state in any
//! release.

use strandline_common::ids::Uuid;

use crate::Str;
use crate::{ErrorCode, message};

message! {
    /// A candidate's request.
    QuorumVoteRequest (request of QuorumVote, answered by QuorumVoteResponse) {
        way: QuorumWay,
        vote: QuorumTerm,
        last_entry: Option<QuorumEntryId>,
        /// The voter generations known to the sender. Older releases send none.
        generations: Vec<QuorumGeneration> [0+] tag 0,
    }

    /// Counts the process runs in which a voter caught up with a leader. A stale copy of the voter's log directory has
    /// a lower generation.
    QuorumGeneration {
        node_id: i32,
        directory_id: Uuid,
        generation: i64,
    }

    /// Identifies the sender and the intended receiver, because another node may have taken over the receiver's
    /// address.
    QuorumWay {
        sender_id: i32 = -1,
        sender_directory_id: Uuid,
        sender_host: Str,
        sender_port: u16,
        target_id: i32 = -1,
        target_directory_id: Uuid,
    }

    /// A term, and the node that the sender follows or has voted for in it.
    QuorumTerm {
        term: i32,
        voted_for: i32 = -1,
        leads: bool,
    }

    /// Identifies a metadata log entry by its index and the term of the leader that wrote it.
    QuorumEntryId {
        term: i32,
        index: i64,
    }

    /// The vote of the receiver.
    QuorumVoteResponse (response of QuorumVote) {
        error_code: ErrorCode,
        vote: QuorumTerm,
        granted: bool,
        last_entry: Option<QuorumEntryId>,
        /// In the response to a pre-vote: whether the receiver has a leader, or an election is under way.
        has_leader: bool [0+] tag 0,
        /// In the response to a pre-vote: the voter generations known to the receiver.
        generations: Vec<QuorumGeneration> [0+] tag 1,
        /// Whether the receiver must not count towards a majority, because it may have lost entries.
        abstains: bool [0+] tag 2,
    }
}
