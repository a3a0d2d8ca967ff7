//! ShareAcknowledge (key 79): acknowledges records that a share group member has acquired (KIP-932).
//!
//! Versions 1-2.
//!
//! ```text
//!  2  lock renewal (KIP-1222)
//! ```
//! Tags 10000 and above are Strandline extensions, which other brokers ignore.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// The acknowledgements.
    ShareAcknowledgeRequest (request of ShareAcknowledge, answered by ShareAcknowledgeResponse) {
        group_id: Option<Str>,
        member_id: Option<Str>,
        /// The request's sequence number within the share session, or -1 to close the session.
        share_session_epoch: i32,
        is_renew_ack: bool [2+],
        topics: Vec<AcknowledgeTopic>,
    }

    /// Acknowledgements for one topic.
    AcknowledgeTopic {
        topic_id: Uuid,
        partitions: Vec<AcknowledgePartition>,
    }

    /// Acknowledgements for one partition.
    AcknowledgePartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    /// The acknowledgements for a contiguous range of offsets.
    AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        /// One type for the whole range, or one per offset: 0 = gap, 1 = accept, 2 = release, 3 = reject, 4 = renew.
        acknowledge_types: Vec<i8>,
        /// For a release: the member is shutting down or never started on these records, so the delivery attempt is not
        /// counted.
        is_handed_back: bool [1+] tag 10000 ignorable,
        /// For an accept: the member wrote these records to a dead-letter topic, so they count as given up.
        is_dead_letter: bool [1+] tag 10001 ignorable,
    }

    /// The results.
    ShareAcknowledgeResponse (response of ShareAcknowledge) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// How long a renewed lock lasts.
        acquisition_lock_timeout_ms: i32 [2+] ignorable,
        responses: Vec<ShareAcknowledgeTopicResponse>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    /// The results for one topic.
    ShareAcknowledgeTopicResponse {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// The result for one partition.
    PartitionData {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        current_leader: LeaderIdAndEpoch,
    }

    /// A partition's current leader. Set when the error is NOT_LEADER_OR_FOLLOWER or FENCED_LEADER_EPOCH.
    LeaderIdAndEpoch {
        leader_id: i32,
        leader_epoch: i32,
    }

    /// The address of a broker.
    NodeEndpoint {
        node_id: i32,
        host: Str,
        port: i32,
        rack: Option<Str>,
    }
}
