//! Errors from partition appends and fetches.

use std::fmt;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset};
use strandline_log::{AppendError, ReadError, StorageError};
use strandline_protocol::ErrorCode;

/// The leader of a partition, as far as this broker knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node id, -1 if there is none.
    pub leader_id: NodeId,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
}

impl fmt::Display for LeaderHint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LeaderHint { leader_id, leader_epoch } = *self;
        if leader_id < 0 {
            write!(formatter, "the partition has no leader in epoch {leader_epoch}")
        } else {
            write!(formatter, "broker {leader_id} leads the partition in epoch {leader_epoch}, not this one")
        }
    }
}

/// Why an append failed.
#[derive(Debug, thiserror::Error)]
pub enum PartitionAppendError {
    /// This broker is not the partition's leader.
    #[error("{0}")]
    NotLeader(LeaderHint),
    /// The partition is being drained for a planned handover.
    #[error("the leader is handing over the partition")]
    Draining,
    /// Too few replicas are in sync for acks=all.
    #[error("{in_sync} replicas are in sync: min.insync.replicas requires {needed}")]
    NotEnoughReplicas {
        /// The number of in-sync replicas.
        in_sync: usize,
        /// The required number.
        needed: usize,
    },
    /// A producer wrote to a read-only mirror topic, or a mirror wrote to a topic that is not a mirror.
    #[error("{0}")]
    Mirror(String),
    /// A mirror's append expected a different log end offset.
    #[error("the log ends at offset {end}")]
    OtherEnd {
        /// The actual log end offset.
        end: Offset,
        /// The source's leader epoch of the last batch; -1 if it is not known.
        source_epoch: LeaderEpoch,
    },
    /// A mirror appended to a topic that is being failed over.
    #[error("the topic is in a failover")]
    Stopping {
        /// The final end offset of the mirrored log, or -1 until all in-sync replicas have reached it.
        end: Offset,
    },
    /// The disk is full on this broker, or on a replica that acks=all requires.
    #[error("the disk of {0} is full: delete topics, or enlarge it")]
    DiskFull(String),
    /// The log dir is in an object store, and the local cache has no space for records awaiting upload.
    #[error("the disk that holds bucket.cache.dir is full: free up space, or move the cache to a larger disk")]
    CacheFull,
    /// The log dir is in an object store, and the upload backlog is too large.
    #[error("the object store holding the data directory is unreachable, or slower than the producers")]
    StoreBehind,
    /// The log rejected the batch.
    #[error(transparent)]
    Log(#[from] AppendError),
}

impl PartitionAppendError {
    /// Returns the error code to send to the client.
    pub fn code(&self) -> ErrorCode {
        let error = match self {
            PartitionAppendError::NotLeader(_) | PartitionAppendError::Draining => {
                return ErrorCode::NOT_LEADER_OR_FOLLOWER;
            }
            PartitionAppendError::NotEnoughReplicas { .. } => return ErrorCode::NOT_ENOUGH_REPLICAS,
            PartitionAppendError::Mirror(_) => return ErrorCode::POLICY_VIOLATION,
            PartitionAppendError::OtherEnd { .. } => return ErrorCode::OFFSET_OUT_OF_RANGE,
            PartitionAppendError::Stopping { .. } => return ErrorCode::OFFSET_NOT_AVAILABLE,
            PartitionAppendError::DiskFull(_) | PartitionAppendError::CacheFull | PartitionAppendError::StoreBehind => {
                return ErrorCode::KAFKA_STORAGE_ERROR;
            }
            PartitionAppendError::Log(error) => error,
        };
        match error {
            AppendError::CorruptMessage(_) => ErrorCode::CORRUPT_MESSAGE,
            AppendError::UnsupportedMagic(_) | AppendError::InvalidRecord { .. } => ErrorCode::INVALID_RECORD,
            AppendError::InvalidTimestamp { .. } => ErrorCode::INVALID_TIMESTAMP,
            AppendError::MessageTooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            AppendError::RecordListTooLarge { .. } => ErrorCode::RECORD_LIST_TOO_LARGE,
            AppendError::UnsupportedCompression(_) => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            AppendError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            AppendError::RetriableSequenceGap { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
            AppendError::InvalidProducerEpoch(_) => ErrorCode::INVALID_PRODUCER_EPOCH,
            AppendError::InvalidTxnState(_) => ErrorCode::INVALID_TXN_STATE,
            AppendError::CoordinatorFenced(_) => ErrorCode::TRANSACTION_COORDINATOR_FENCED,
            // Only followers append at a given offset, and they do not use this code.
            AppendError::UnexpectedOffset { .. } => ErrorCode::UNKNOWN_SERVER_ERROR,
            AppendError::Storage(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

/// Why a fetch failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The client's leader epoch differs from the current one.
    #[error("the requested leader epoch is {requested}: the current one is {}", .hint.leader_epoch)]
    LeaderEpoch {
        /// The client's leader epoch.
        requested: LeaderEpoch,
        /// The current leader.
        hint: LeaderHint,
    },
    /// This broker is not the partition's leader.
    #[error("{0}")]
    NotLeader(LeaderHint),
    /// The fetching broker is not a known replica, or has restarted since.
    #[error("broker {node} has no replica of the partition")]
    NotReplica {
        /// The fetching broker.
        node: NodeId,
        /// Whether the fetch request included a leader epoch.
        has_epoch: bool,
    },
    /// The epoch of the client's last record is unknown here, so its fetch position cannot be checked.
    #[error("this broker does not know leader epoch {0} of the client's last record")]
    UnknownEpoch(LeaderEpoch),
    /// The offset is no longer on the leader's disk, but is in the object store.
    #[error("offset {0} is in the object store")]
    Tiered(Offset),
    /// The offset is not in the log, or the log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The records are damaged, and no other replica exists, so a retry cannot succeed.
    #[error(transparent)]
    Unrepairable(ReadError),
}

impl FetchError {
    /// Returns the error code for the response.
    pub fn code(&self) -> ErrorCode {
        match self {
            FetchError::LeaderEpoch { requested, hint } if *requested < hint.leader_epoch => {
                ErrorCode::FENCED_LEADER_EPOCH
            }
            FetchError::LeaderEpoch { .. } | FetchError::NotReplica { has_epoch: true, .. } => {
                ErrorCode::UNKNOWN_LEADER_EPOCH
            }
            FetchError::NotLeader(_) | FetchError::NotReplica { .. } => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            FetchError::UnknownEpoch(_) | FetchError::Read(ReadError::OffsetOutOfRange { .. }) => {
                ErrorCode::OFFSET_OUT_OF_RANGE
            }
            FetchError::Tiered(_) => ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE,
            FetchError::Unrepairable(_) => ErrorCode::CORRUPT_MESSAGE,
            FetchError::Read(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }

    /// Returns the current leader if the client should ask it instead.
    pub fn hint(&self) -> Option<LeaderHint> {
        match self {
            FetchError::LeaderEpoch { hint, .. } | FetchError::NotLeader(hint) => Some(*hint),
            _ => None,
        }
    }
}

/// Why a follower cannot use a leader's response.
#[derive(Debug, thiserror::Error)]
pub enum FollowerAppendError {
    /// The response is stale: the partition's role, leader epoch or log end offset changed while it was in flight.
    #[error("the partition changed its leader or offset during the fetch")]
    Overtaken,
    /// The batches are corrupt or not contiguous with the follower's log, and must be fetched again.
    #[error("could not append the leader's batches: {0}")]
    Refused(AppendError),
    /// A disk error. Unless the disk is merely full, fetching stops until the next leader epoch.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<AppendError> for FollowerAppendError {
    fn from(error: AppendError) -> FollowerAppendError {
        match error {
            AppendError::Storage(error) => FollowerAppendError::Storage(error),
            error => FollowerAppendError::Refused(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_leader_error_names_the_leader_only_if_there_is_one() {
        let cases = [
            (2, "broker 2 leads the partition in epoch 7, not this one"),
            (-1, "the partition has no leader in epoch 7"),
        ];
        for (leader_id, expected) in cases {
            let hint = LeaderHint { leader_id, leader_epoch: 7 };
            assert_eq!(PartitionAppendError::NotLeader(hint).to_string(), expected);
            assert_eq!(FetchError::NotLeader(hint).to_string(), expected);
        }
    }
}
