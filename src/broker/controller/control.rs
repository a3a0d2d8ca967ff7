//! Encodes Raft's own entries (leader changes and voter sets) as Kafka control records.
//!
//! ```text
//! blank entry   LeaderChange (2)                    the leader and its voters
//! membership    KRaftVersion (5), KRaftVoters (6)   the voters and their addresses; tag 10000 holds the rest of
//!                                                   openraft's state (joint voter sets and observers)
//! snapshot      SnapshotHeader (3), the two         tag 10000 in the header holds the term and index of the last
//!               membership records, ...,            entry and of the membership entry
//!               SnapshotFooter (4)
//! ```
//! The tagged fields are Strandline extensions, which Kafka's tools ignore. A voters record without the tag was written
//! by Apache Kafka, except in a snapshot at offset 0: that snapshot comes from formatting the log dir and lists the
//! initial voters.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};
use strandline_protocol::{Message, Str, message};
use strandline_record::{BatchBuilder, BatchOptions, ControlRecordType};

use super::error::ControllerError;
use super::types::{LogId, Membership, QuorumNode, StoredMembership, epoch, log_id, membership};

/// Kafka's name for the controller listener, used in the voters record.
const LISTENER: &str = "CONTROLLER";

message! {
    /// The start of a leader epoch.
    LeaderChangeMessage (versions 0, flexible 0+) {
        version: i16,
        leader_id: i32,
        voters: Vec<LeaderChangeVoter>,
        granting_voters: Vec<LeaderChangeVoter>,
    }

    /// A voter in a leader change.
    LeaderChangeVoter {
        voter_id: i32,
    }

    /// The version of Kafka's quorum protocol. Version 1 supports dynamic voter changes.
    KRaftVersionRecord (versions 0, flexible 0+) {
        version: i16,
        k_raft_version: i16,
    }

    /// The voter set.
    VotersRecord (versions 0, flexible 0+) {
        version: i16,
        voters: Vec<VoterRecord>,
        quorum: Option<QuorumRecord> [0+] tag 10000,
    }

    /// A voter.
    VoterRecord {
        voter_id: i32,
        voter_directory_id: Uuid,
        endpoints: Vec<VoterEndpoint>,
        k_raft_version_feature: VoterFeature,
    }

    /// A voter's network endpoint.
    VoterEndpoint {
        name: Str,
        host: Str,
        port: u16,
    }

    /// The quorum versions that a voter supports.
    VoterFeature {
        min_supported_version: i16,
        max_supported_version: i16,
    }

    /// The state that openraft stores in addition to the voters.
    QuorumRecord {
        configs: Vec<QuorumConfig>,
        observers: Vec<VoterRecord>,
    }

    /// One voter set of a joint configuration. A decision requires a majority of each set.
    QuorumConfig {
        voters: Vec<i32>,
    }

    /// The start of a snapshot.
    SnapshotHeaderRecord (versions 0, flexible 0+) {
        version: i16,
        last_contained_log_timestamp: i64,
        position: Option<SnapshotPosition> [0+] tag 10000,
    }

    /// The Raft log IDs of a snapshot's last entry and of its membership entry.
    SnapshotPosition {
        term: i32,
        index: i64,
        membership_term: i32,
        membership_index: i64 = -1,
    }
}

/// Builds the LeaderChange batch that a leader writes as its first entry.
pub(super) fn leader_change(
    leader: NodeId,
    voters: impl Iterator<Item = NodeId>,
    now: Timestamp,
) -> Result<Bytes, ControllerError> {
    let voters: Vec<_> = voters.map(|voter_id| LeaderChangeVoter { voter_id }).collect();
    let message =
        LeaderChangeMessage { leader_id: leader, granting_voters: voters.clone(), voters, ..Default::default() };
    let mut batch = control_batch();
    put(&mut batch, ControlRecordType::LeaderChange, &encode(&message)?, now);
    build(batch)
}

/// Builds the control batch for a membership change.
pub(super) fn membership_batch(membership: &Membership, now: Timestamp) -> Result<Bytes, ControllerError> {
    let mut batch = control_batch();
    put_membership(&mut batch, membership, now)?;
    build(batch)
}

/// Appends the initial voter records to a control batch, as Kafka's `kafka-storage.sh format` does.
pub(super) fn put_initial_voters(
    batch: &mut BatchBuilder,
    voters: &[QuorumNode],
    now: Timestamp,
) -> Result<(), ControllerError> {
    let version = KRaftVersionRecord { k_raft_version: 1, ..Default::default() };
    put(batch, ControlRecordType::KRaftVersion, &encode(&version)?, now);
    let voters = voters.iter().map(voter_record).collect();
    put(batch, ControlRecordType::KRaftVoters, &encode(&VotersRecord { voters, ..Default::default() })?, now);
    Ok(())
}

/// Returns the initial voters from a KRaftVoters record, or an empty list if the record contains openraft's membership
/// state.
pub(super) fn read_initial_voters(value: &[u8], offset: Offset) -> Result<Vec<QuorumNode>, ControllerError> {
    let message: VotersRecord = decode(value, offset)?;
    Ok(match message.quorum {
        Some(_) => Vec::new(),
        None => message.voters.into_iter().map(|record| voter(record).1).collect(),
    })
}

/// Appends a membership to a control batch, as a KRaftVersion and a KRaftVoters record.
pub(super) fn put_membership(
    batch: &mut BatchBuilder,
    membership: &Membership,
    now: Timestamp,
) -> Result<(), ControllerError> {
    let version = KRaftVersionRecord { k_raft_version: 1, ..Default::default() };
    put(batch, ControlRecordType::KRaftVersion, &encode(&version)?, now);

    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let record = |(id, voter): (&NodeId, &QuorumNode)| VoterRecord { voter_id: *id, ..voter_record(voter) };
    let configs = membership.get_joint_config().iter();
    let message = VotersRecord {
        voters: membership.nodes().filter(|(id, _)| voters.contains(id)).map(record).collect(),
        // Kafka's voter list cannot express joint configurations or observers, so they are stored separately.
        quorum: Some(QuorumRecord {
            configs: configs.map(|ids| QuorumConfig { voters: ids.iter().copied().collect() }).collect(),
            observers: membership.nodes().filter(|(id, _)| !voters.contains(id)).map(record).collect(),
        }),
        ..Default::default()
    };

    put(batch, ControlRecordType::KRaftVoters, &encode(&message)?, now);
    Ok(())
}

/// Returns the membership in a KRaftVoters record, or `None` if Apache Kafka wrote it.
pub(super) fn read_membership(value: &[u8], offset: Offset) -> Result<Option<Membership>, ControllerError> {
    let message: VotersRecord = decode(value, offset)?;
    let Some(quorum) = message.quorum else { return Ok(None) };
    let nodes: BTreeMap<NodeId, QuorumNode> = message.voters.into_iter().chain(quorum.observers).map(voter).collect();
    let configs: Vec<BTreeSet<NodeId>> =
        quorum.configs.into_iter().map(|config| config.voters.into_iter().collect()).collect();

    if configs.iter().flatten().any(|id| !nodes.contains_key(id)) {
        let problem = "the record has a voter without an address".to_owned();
        return Err(ControllerError::Mismatch { offset, problem });
    }
    Ok(Some(membership(&configs, nodes)))
}

fn voter_record(voter: &QuorumNode) -> VoterRecord {
    let host = Str::from(voter.host.as_str());
    VoterRecord {
        voter_id: voter.id,
        voter_directory_id: voter.directory_id,
        endpoints: vec![VoterEndpoint { name: Str::from(LISTENER), host, port: voter.port }],
        k_raft_version_feature: VoterFeature { min_supported_version: 0, max_supported_version: 1 },
    }
}

fn voter(record: VoterRecord) -> (NodeId, QuorumNode) {
    let endpoint = record.endpoints.into_iter().next().unwrap_or_default();
    let id = record.voter_id;
    let directory_id = record.voter_directory_id;
    (id, QuorumNode { id, directory_id, host: endpoint.host.to_string(), port: endpoint.port })
}

/// Returns the value of a snapshot's header record.
pub(super) fn snapshot_header(
    last: LogId,
    membership: &StoredMembership,
    now: Timestamp,
) -> Result<Bytes, ControllerError> {
    let membership_log_id = *membership.log_id();
    let position = SnapshotPosition {
        term: epoch(last.leader_id.term),
        index: index(last.index),
        membership_term: membership_log_id.map_or(0, |id| epoch(id.leader_id.term)),
        membership_index: membership_log_id.map_or(-1, |id| index(id.index)),
    };
    encode(&SnapshotHeaderRecord { last_contained_log_timestamp: now, position: Some(position), ..Default::default() })
}

/// Returns the value of the header record for a snapshot of an empty log.
pub(super) fn bootstrap_header(now: Timestamp) -> Result<Bytes, ControllerError> {
    encode(&SnapshotHeaderRecord { last_contained_log_timestamp: now, ..Default::default() })
}

/// The log IDs in a snapshot's header.
pub(super) struct SnapshotLogIds {
    pub(super) last_entry: LogId,
    pub(super) membership_entry: Option<LogId>,
}

/// Returns the log IDs of a snapshot's last entry and membership entry, or `None` if the header lacks Strandline's
/// tagged field.
pub(super) fn read_snapshot_header(value: &[u8]) -> Result<Option<SnapshotLogIds>, ControllerError> {
    let header: SnapshotHeaderRecord = decode(value, 0)?;
    let Some(position) = header.position else { return Ok(None) };
    let id = |term: LeaderEpoch, index: i64| u64::try_from(index).ok().map(|index| log_id(term, index));

    let last = id(position.term, position.index).ok_or_else(|| ControllerError::Mismatch {
        offset: 0,
        problem: format!("the last entry of a snapshot has index {}: it must be at least 0", position.index),
    })?;
    Ok(Some(SnapshotLogIds {
        last_entry: last,
        membership_entry: id(position.membership_term, position.membership_index),
    }))
}

fn index(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}

/// Returns the key of a control record.
pub(super) fn key(kind: ControlRecordType) -> [u8; 4] {
    let code: i16 = match kind {
        ControlRecordType::Abort => 0,
        ControlRecordType::Commit => 1,
        ControlRecordType::LeaderChange => 2,
        ControlRecordType::SnapshotHeader => 3,
        ControlRecordType::SnapshotFooter => 4,
        ControlRecordType::KRaftVersion => 5,
        ControlRecordType::KRaftVoters => 6,
        ControlRecordType::Unknown(code) => code,
    };
    let [high, low] = code.to_be_bytes();
    [0, 0, high, low]
}

/// Adds a control record to a batch.
pub(super) fn put(batch: &mut BatchBuilder, kind: ControlRecordType, value: &[u8], now: Timestamp) {
    batch.append(now, Some(&key(kind)), Some(value), std::iter::empty());
}

fn control_batch() -> BatchBuilder {
    BatchBuilder::new(BatchOptions { control: true, capacity: 512, ..BatchOptions::default() })
}

fn build(batch: BatchBuilder) -> Result<Bytes, ControllerError> {
    batch.build().map_err(|source| ControllerError::Batch { offset: -1, source })
}

fn encode<M: Message>(message: &M) -> Result<Bytes, ControllerError> {
    message.to_bytes(0).map_err(|error| ControllerError::Encode { offset: 0, problem: error.to_string() })
}

fn decode<M: Message>(value: &[u8], offset: Offset) -> Result<M, ControllerError> {
    M::from_bytes(Bytes::copy_from_slice(value), 0)
        .map_err(|error| ControllerError::Mismatch { offset, problem: error.to_string() })
}
