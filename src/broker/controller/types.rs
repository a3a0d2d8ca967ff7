//! The quorum's types for openraft: voters, entries, proposed changes and their outcomes.
//!
//! A [`LogEntry`] is one batch of the metadata log, and its term is the batch's leader epoch. Its index counts entries
//! from the start of the log, whereas offsets count records. `journal` maps between the two.
//!
//! A [`MetadataProposal`] records the term in which it was computed, but openraft assigns its entry the term that is
//! current when it is appended. That may be a later term of the same leader, after other changes. Such an entry is
//! written as a no-op (see `batches`), so no reader of the log ever applies it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Cursor, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use openraft::CommittedLeaderId;
use openraft::entry::{FromAppData, RaftEntry, RaftPayload};
use openraft::log_id::RaftLogId;
use strandline_common::ids::{LeaderEpoch, NodeId, Uuid};
use strandline_metadata::MetadataRecord;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};

use super::snapshot::MAX_LEN;

/// A controller or an observer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QuorumNode {
    /// `node.id`
    pub id: NodeId,
    /// The ID of the node's metadata log dir, or zero if unknown.
    pub directory_id: Uuid,
    /// The host of the node's controller listener. Empty for an observer that fetches the log.
    pub host: String,
    /// The port of the node's controller listener.
    pub port: u16,
}

impl QuorumNode {
    /// Returns whether `directory_id` can be this node's log dir. A zero ID, on either side, matches any directory.
    pub(super) fn matches_directory(&self, directory_id: Uuid) -> bool {
        self.directory_id == directory_id || self.directory_id.is_zero() || directory_id.is_zero()
    }

    /// Returns whether a node that joins with `directory_id` lacks the log dir that the quorum knows. Unlike in
    /// [`QuorumNode::matches_directory`], a zero `directory_id` does not prove that the node has kept its votes.
    pub(super) fn has_lost_directory(&self, directory_id: Uuid) -> bool {
        !self.directory_id.is_zero() && self.directory_id != directory_id
    }

    /// Returns the node ID, or `None` for a bootstrap server.
    pub fn known_id(&self) -> Option<NodeId> {
        (self.id >= 0).then_some(self.id)
    }
}

impl fmt::Display for QuorumNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "controller {} at {}:{}", self.id, self.host, self.port)
    }
}

pub(super) type LogId = openraft::LogId<NodeId>;
pub(super) type Vote = openraft::Vote<NodeId>;
pub(super) type Membership = openraft::Membership<NodeId, QuorumNode>;
pub(super) type StoredMembership = openraft::StoredMembership<NodeId, QuorumNode>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<NodeId, QuorumNode>;
pub(super) type RaftStorageError = openraft::StorageError<NodeId>;
pub(super) type Raft = openraft::Raft<RaftTypeConfig>;

/// The types that openraft is configured with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RaftTypeConfig;

impl openraft::RaftTypeConfig for RaftTypeConfig {
    type D = MetadataProposal;
    type R = RaftApplyOutcome;
    type NodeId = NodeId;
    type Node = QuorumNode;
    type Entry = LogEntry;
    type SnapshotData = SnapshotBytes;
    type AsyncRuntime = super::runtime::PanicReportingRaftRuntime;
    type Responder = openraft::impls::OneshotResponder<RaftTypeConfig>;
}

/// Returns the id of the entry with this term and index.
pub(super) fn log_id(term: LeaderEpoch, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(u64::from(term.max(0).unsigned_abs()), 0), index)
}

/// Converts a term to Kafka's leader epoch.
pub(super) fn epoch(term: u64) -> LeaderEpoch {
    LeaderEpoch::try_from(term).unwrap_or(LeaderEpoch::MAX)
}

/// Builds a membership from one or two voter sets. `nodes` must contain every voter.
pub(super) fn membership(voters: &[BTreeSet<NodeId>], nodes: BTreeMap<NodeId, QuorumNode>) -> Membership {
    Membership::new(voters.to_vec(), nodes)
}

/// A proposed change with its records.
#[derive(Debug, Clone)]
pub(super) struct MetadataProposal {
    /// The term in which the change was computed.
    pub(super) term: u64,
    /// The records to apply.
    pub(super) records: Arc<[MetadataRecord]>,
    /// The records encoded as a batch, without a base offset or leader epoch yet.
    pub(super) batch: Bytes,
}

/// The outcome of an applied entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RaftApplyOutcome {
    /// The entry's records were applied to the image.
    Applied,
    /// The entry was a leader change, a membership change or a no-op, such as the replacement for an outdated proposal.
    Nothing,
}

/// The content of an entry.
#[derive(Debug, Clone)]
pub(super) enum EntryPayload {
    /// A leader's first entry.
    Blank,
    /// A membership change, effective from this entry.
    Membership(Membership),
    /// A proposed change that is not in the log yet.
    Proposal(MetadataProposal),
    /// Records in the log; `None` if they have not been decoded from the batch.
    Records(Option<Arc<[MetadataRecord]>>),
}

/// One entry: a batch of the metadata log.
#[derive(Debug, Clone)]
pub(super) struct LogEntry {
    pub(super) log_id: LogId,
    pub(super) content: EntryPayload,
    /// The batch in the log; empty if it was not written yet.
    pub(super) batch: Bytes,
}

impl LogEntry {
    pub(super) fn new(log_id: LogId, content: EntryPayload) -> LogEntry {
        LogEntry { log_id, content, batch: Bytes::new() }
    }

    /// Returns the entry's term as a Kafka leader epoch.
    pub(super) fn epoch(&self) -> LeaderEpoch {
        epoch(self.log_id.leader_id.term)
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = match &self.content {
            EntryPayload::Blank => "blank",
            EntryPayload::Membership(_) => "membership",
            EntryPayload::Proposal(_) => "proposal",
            EntryPayload::Records(_) => "records",
        };
        write!(f, "{}:{content}", self.log_id)
    }
}

impl FromAppData<MetadataProposal> for LogEntry {
    fn from_app_data(proposal: MetadataProposal) -> LogEntry {
        LogEntry::new(LogId::default(), EntryPayload::Proposal(proposal))
    }
}

impl RaftPayload<NodeId, QuorumNode> for LogEntry {
    fn is_blank(&self) -> bool {
        matches!(self.content, EntryPayload::Blank)
    }

    fn get_membership(&self) -> Option<&Membership> {
        match &self.content {
            EntryPayload::Membership(membership) => Some(membership),
            _ => None,
        }
    }
}

impl RaftLogId<NodeId> for LogEntry {
    fn get_log_id(&self) -> &LogId {
        &self.log_id
    }

    fn set_log_id(&mut self, log_id: &LogId) {
        self.log_id = *log_id;
    }
}

impl RaftEntry<NodeId, QuorumNode> for LogEntry {
    fn new_blank(log_id: LogId) -> LogEntry {
        LogEntry::new(log_id, EntryPayload::Blank)
    }

    fn new_membership(log_id: LogId, membership: Membership) -> LogEntry {
        LogEntry::new(log_id, EntryPayload::Membership(membership))
    }
}

/// A buffer for snapshot data. Writes may not leave gaps, and the total size is limited.
#[derive(Debug, Default)]
pub(super) struct SnapshotBytes(Cursor<Vec<u8>>);

impl SnapshotBytes {
    pub(super) fn new(bytes: Vec<u8>) -> SnapshotBytes {
        SnapshotBytes(Cursor::new(bytes))
    }

    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from(self.0.into_inner())
    }
}

impl AsyncRead for SnapshotBytes {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for SnapshotBytes {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.0.position() + bytes.len() as u64 > MAX_LEN as u64 {
            let text = format!("a snapshot of the metadata has more than {MAX_LEN} bytes");
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, text)));
        }
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncSeek for SnapshotBytes {
    fn start_seek(mut self: Pin<&mut Self>, position: SeekFrom) -> io::Result<()> {
        let len = self.0.get_ref().len();
        if let SeekFrom::Start(start) = position
            && start > len as u64
        {
            let text = format!("a part of the metadata snapshot begins at byte {start}: the snapshot has {len} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Pin::new(&mut self.0).start_seek(position)
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Pin::new(&mut self.0).poll_complete(cx)
    }
}
