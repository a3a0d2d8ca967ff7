//! ShareFetch (key 78): acquires and returns records for a share group member, and acknowledges previously acquired
//! records (KIP-932).
//!
//! Versions 1-2.
//!
//! ```text
//!  2  a strict record limit (KIP-1206), lock renewal (KIP-1222)
//! ```

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Records, Str, message};

message! {
    /// The partitions to read, and the acknowledgements of earlier records.
    ShareFetchRequest (request of ShareFetch, answered by ShareFetchResponse) {
        group_id: Option<Str>,
        member_id: Option<Str>,
        /// 0 opens a share session and -1 closes it. Any other value is the request's sequence number within the
        /// session.
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        /// The maximum number of records to acquire. Mode 0 acquires whole batches, so it may exceed this limit.
        max_records: i32,
        /// The preferred number of records per range in `acquired_records`, subject to the log's batch boundaries.
        batch_size: i32,
        /// 0 acquires whole batches. 1 never acquires more than `max_records`.
        share_acquire_mode: i8 [2+] ignorable,
        /// Whether an acknowledgement renews locks.
        is_renew_ack: bool [2+],
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic>,
        /// The delivery count at which the member stops, or writes a record to its own dead-letter topic, instead of
        /// processing it. 0 means never.
        dead_letter_delivery: i16 [1+] tag 10000 ignorable,
    }

    /// Partitions of one topic.
    FetchTopic {
        topic_id: Uuid,
        partitions: Vec<FetchPartition>,
    }

    /// A partition to read, or only to acknowledge.
    FetchPartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    /// The acknowledgements for a contiguous range of offsets.
    AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        /// One type for the whole range, or one per offset: 0 = gap, 1 = accept, 2 = release, 3 = reject, 4 = renew.
        acknowledge_types: Vec<i8>,
    }

    /// Partitions to remove from the session.
    ForgottenTopic {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// The records, and the results of the acknowledgements.
    ShareFetchResponse (response of ShareFetch) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// How long the records are locked.
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ShareFetchableTopicResponse>,
        node_endpoints: Vec<NodeEndpoint>,
        /// Whether the broker honors the request's `dead_letter_delivery`, and does not count handed back deliveries.
        keeps_last_deliveries: bool [1+] tag 10000 ignorable,
    }

    /// The records of one topic.
    ShareFetchableTopicResponse {
        topic_id: Uuid,
        partitions: Vec<PartitionData>,
    }

    /// The records of one partition.
    PartitionData {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        acknowledge_error_code: ErrorCode,
        acknowledge_error_message: Option<Str>,
        current_leader: LeaderIdAndEpoch,
        /// Complete batches. Only the records in `acquired_records` are for the member.
        records: Records,
        acquired_records: Vec<AcquiredRecords>,
    }

    /// A partition's current leader. Set when the error is NOT_LEADER_OR_FOLLOWER or FENCED_LEADER_EPOCH.
    LeaderIdAndEpoch {
        leader_id: i32,
        leader_epoch: i32,
    }

    /// A contiguous range of records that the member has acquired.
    AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    /// The address of a broker.
    NodeEndpoint {
        node_id: i32,
        host: Str,
        port: i32,
        rack: Option<Str>,
    }
}
