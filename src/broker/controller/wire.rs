//! Converts between openraft's requests and responses and the quorum protocol's messages.
//!
//! Received votes, log IDs and entries are validated here. Negative terms and indexes, CRC mismatches and undecodable
//! records are rejected. A snapshot's content is validated in `state_machine`, once all chunks have arrived.

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, VoteRequest, VoteResponse};
use strandline_common::ids::NodeId;
use strandline_protocol::Str;
use strandline_protocol::messages::quorum_append::{QuorumAppendRequest, QuorumAppendResponse};
use strandline_protocol::messages::quorum_snapshot::QuorumSnapshotRequest;
use strandline_protocol::messages::quorum_vote::{
    QuorumEntryId, QuorumTerm, QuorumVoteRequest, QuorumVoteResponse, QuorumWay,
};
use strandline_protocol::primitives::Records;

use super::error::ControllerError;
use super::types::{
    EntryPayload, LogEntry, LogId, RaftTypeConfig, SnapshotMeta, StoredMembership, Vote, epoch, log_id,
};
use super::{batches, control, vote};

/// The highest accepted term. No real quorum reaches it, and the limit leaves room for later elections.
const MAX_TERM: u64 = 1 << 30;

fn invalid(problem: impl Into<String>) -> ControllerError {
    ControllerError::Mismatch { offset: -1, problem: problem.into() }
}

pub(super) fn encode_vote(vote: &Vote) -> QuorumTerm {
    QuorumTerm {
        term: epoch(vote.leader_id.term),
        voted_for: vote.leader_id.voted_for.unwrap_or(-1),
        leads: vote.committed,
    }
}

pub(super) fn read_vote(message: &QuorumTerm) -> Result<Vote, ControllerError> {
    let term = u64::try_from(message.term).ok().filter(|term| *term <= MAX_TERM);
    let term = term.ok_or_else(|| invalid(format!("a vote has the invalid term {}", message.term)))?;
    match (message.voted_for, message.leads) {
        (id, true) if id >= 0 => Ok(Vote::new_committed(term, id)),
        (id, false) if id >= 0 => Ok(Vote::new(term, id)),
        (_, false) => Ok(vote::undecided(term)),
        (id, true) => Err(invalid(format!("the leader of term {term} has the invalid id {id}"))),
    }
}

pub(super) fn encode_id(id: &LogId) -> QuorumEntryId {
    QuorumEntryId { term: epoch(id.leader_id.term), index: i64::try_from(id.index).unwrap_or(i64::MAX) }
}

fn read_id(message: &QuorumEntryId) -> Result<LogId, ControllerError> {
    match u64::try_from(message.index) {
        // The next index must be valid too.
        Ok(index) if message.term >= 0 && message.index < i64::MAX => Ok(log_id(message.term, index)),
        _ => {
            let term = message.term;
            let index = message.index;
            Err(invalid(format!("an entry has term {term} and index {index}: one of them is out of range")))
        }
    }
}

pub(super) fn read_optional_id(message: &Option<QuorumEntryId>) -> Result<Option<LogId>, ControllerError> {
    message.as_ref().map(read_id).transpose()
}

pub(super) fn encode_vote_request(way: QuorumWay, request: &VoteRequest<NodeId>) -> QuorumVoteRequest {
    let last_entry = request.last_log_id.as_ref().map(encode_id);
    QuorumVoteRequest { way, vote: encode_vote(&request.vote), last_entry, ..Default::default() }
}

pub(super) fn read_vote_request(message: &QuorumVoteRequest) -> Result<VoteRequest<NodeId>, ControllerError> {
    Ok(VoteRequest { vote: read_vote(&message.vote)?, last_log_id: read_optional_id(&message.last_entry)? })
}

pub(super) fn encode_vote_response(response: &VoteResponse<NodeId>) -> QuorumVoteResponse {
    QuorumVoteResponse {
        vote: encode_vote(&response.vote),
        granted: response.vote_granted,
        last_entry: response.last_log_id.as_ref().map(encode_id),
        ..Default::default()
    }
}

pub(super) fn read_vote_response(message: &QuorumVoteResponse) -> Result<VoteResponse<NodeId>, ControllerError> {
    Ok(VoteResponse {
        vote: read_vote(&message.vote)?,
        vote_granted: message.granted,
        last_log_id: read_optional_id(&message.last_entry)?,
    })
}

pub(super) fn encode_append(way: QuorumWay, request: &AppendEntriesRequest<RaftTypeConfig>) -> QuorumAppendRequest {
    let entries = match request.entries.as_slice() {
        [entry] => entry.batch.clone(),
        many => many.iter().flat_map(|entry| entry.batch.iter().copied()).collect::<Vec<u8>>().into(),
    };
    QuorumAppendRequest {
        way,
        vote: encode_vote(&request.vote),
        previous: request.prev_log_id.as_ref().map(encode_id),
        committed: request.leader_commit.as_ref().map(encode_id),
        entries: Records(entries),
    }
}

/// Builds a keepalive: an empty append request that does not refer to any log position.
pub(super) fn keepalive_request(vote: Vote) -> AppendEntriesRequest<RaftTypeConfig> {
    AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() }
}

pub(super) fn is_keepalive(request: &AppendEntriesRequest<RaftTypeConfig>) -> bool {
    request.prev_log_id.is_none() && request.leader_commit.is_none() && request.entries.is_empty()
}

pub(super) fn read_append(
    message: &QuorumAppendRequest,
) -> Result<AppendEntriesRequest<RaftTypeConfig>, ControllerError> {
    let vote = read_vote(&message.vote)?;
    if !vote.committed {
        return Err(invalid(format!(
            "controller {} sends entries for term {}, in which it does not lead",
            message.way.sender_id, message.vote.term
        )));
    }

    let previous = read_optional_id(&message.previous)?;
    let mut index = previous.map_or(0, |id| id.index + 1);
    let bytes = &message.entries.0;
    let mut entries = Vec::new();
    let mut position = 0;
    while position < bytes.len() {
        let unknown_offset = -1;
        let size = batches::parse(&bytes[position..], unknown_offset)?.size_in_bytes();
        entries.push(read_entry(bytes.slice(position..position + size), index)?);
        position += size;
        index += 1;
    }

    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: previous,
        leader_commit: read_optional_id(&message.committed)?,
        entries,
    })
}

/// Parses an entry from a leader, and decodes all of its records.
fn read_entry(bytes: bytes::Bytes, index: u64) -> Result<LogEntry, ControllerError> {
    let unknown_offset = -1;
    let batch = batches::parse(&bytes, unknown_offset)?;
    let batch_error = |source| ControllerError::Batch { offset: batch.base_offset(), source };
    batch.verify_crc().map_err(batch_error)?;
    let mut scratch = Vec::new();
    batch.validate(batches::MAX_BATCH, &mut scratch).map_err(batch_error)?;

    if batch.base_offset() < 0 || batch.partition_leader_epoch() < 0 {
        let offset = batch.base_offset();
        let epoch = batch.partition_leader_epoch();
        return Err(invalid(format!("a batch has offset {offset} and epoch {epoch}: both must be at least 0")));
    }

    let mut entry = batches::entry(bytes, index)?;
    if let EntryPayload::Records(records @ None) = &mut entry.content {
        *records = Some(batches::records(&entry.batch)?.into());
    }
    Ok(entry)
}

pub(super) fn encode_append_response(response: &AppendEntriesResponse<NodeId>) -> QuorumAppendResponse {
    let message = QuorumAppendResponse::default();
    match response {
        AppendEntriesResponse::Success => message,
        AppendEntriesResponse::PartialSuccess(matching) => {
            QuorumAppendResponse { outcome: 1, matching: matching.as_ref().map(encode_id), ..message }
        }
        AppendEntriesResponse::Conflict => QuorumAppendResponse { outcome: 2, ..message },
        AppendEntriesResponse::HigherVote(vote) => {
            QuorumAppendResponse { outcome: 3, vote: encode_vote(vote), ..message }
        }
    }
}

pub(super) fn read_append_response(
    message: &QuorumAppendResponse,
) -> Result<AppendEntriesResponse<NodeId>, ControllerError> {
    Ok(match message.outcome {
        0 => AppendEntriesResponse::Success,
        1 => AppendEntriesResponse::PartialSuccess(read_optional_id(&message.matching)?),
        2 => AppendEntriesResponse::Conflict,
        3 => AppendEntriesResponse::HigherVote(read_vote(&message.vote)?),
        other => return Err(invalid(format!("the response to an append has the unknown outcome {other}"))),
    })
}

pub(super) fn encode_snapshot(
    way: QuorumWay,
    request: InstallSnapshotRequest<RaftTypeConfig>,
) -> Result<QuorumSnapshotRequest, ControllerError> {
    let last = request.meta.last_log_id.ok_or_else(|| invalid("a snapshot has no last entry"))?;
    let membership = &request.meta.last_membership;
    Ok(QuorumSnapshotRequest {
        way,
        vote: encode_vote(&request.vote),
        name: Str::from(request.meta.snapshot_id),
        last_entry: encode_id(&last),
        voters: Records(control::membership_batch(membership.membership(), 0)?),
        voters_entry: membership.log_id().as_ref().map(encode_id),
        position: i64::try_from(request.offset).unwrap_or(i64::MAX),
        piece: request.data.into(),
        is_last: request.done,
    })
}

pub(super) fn read_snapshot(
    message: &QuorumSnapshotRequest,
) -> Result<InstallSnapshotRequest<RaftTypeConfig>, ControllerError> {
    let voters = batches::membership_of(&message.voters.0)?;
    let voters = voters.ok_or_else(|| invalid("a snapshot has no voters"))?;
    let invalid_position = || invalid(format!("a part of a snapshot has the invalid position {}", message.position));

    Ok(InstallSnapshotRequest {
        vote: read_vote(&message.vote)?,
        meta: SnapshotMeta {
            last_log_id: Some(read_id(&message.last_entry)?),
            last_membership: StoredMembership::new(read_optional_id(&message.voters_entry)?, voters),
            snapshot_id: message.name.to_string(),
        },
        offset: u64::try_from(message.position).map_err(|_| invalid_position())?,
        data: message.piece.to_vec(),
        done: message.is_last,
    })
}
