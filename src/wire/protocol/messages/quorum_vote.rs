//! QuorumVote (key 10000): a candidate requests the vote of another controller.
//!
//! Version 0. This API is not Kafka's. Only this implementation's controllers use it, and it is not advertised to
//! clients. A term is Kafka's leader epoch. A node id of -1 means none.
//!
//! A request for no candidate is a pre-vote. It has term 0, so it changes nothing on a controller of any release.

use strandline_common::ids::Uuid;

use crate::Str;
use crate::{ErrorCode, message};

message! {
    /// A candidate's request.
    QuorumVoteRequest (request of QuorumVote, answered by QuorumVoteResponse) {
        way: QuorumWay,
        vote: QuorumTerm,
        last_entry: Option<QuorumEntryId>,
        /// The generations that the sender knows. Earlier releases send none.
        generations: Vec<QuorumGeneration> [0+] tag 0,
    }

    /// In how many runs a voter has caught up with a leader. An old copy of its log dir has a lower number.
    QuorumGeneration {
        node_id: i32,
        directory_id: Uuid,
        generation: i64,
    }

    /// The sender and the intended receiver, because another node may have taken over an address.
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

    /// An entry of the metadata log: the term of the leader that wrote it, and its number.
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
        /// In the response to a pre-vote: the generations that the receiver knows.
        generations: Vec<QuorumGeneration> [0+] tag 1,
        /// Whether the receiver must not count towards a majority, because it may have lost entries.
        abstains: bool [0+] tag 2,
    }
}
