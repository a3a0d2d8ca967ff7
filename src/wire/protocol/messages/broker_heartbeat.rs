//! BrokerHeartbeat (key 63): keeps a broker's session with the controller alive, and returns the broker's state.
//!
//! Versions 0-1 (KIP-631, KIP-858), flexible from the start; between brokers and controllers only.

use strandline_common::ids::Uuid;

use crate::{ErrorCode, Str, message};

message! {
    /// A broker's heartbeat.
    BrokerHeartbeatRequest (request of BrokerHeartbeat, answered by BrokerHeartbeatResponse) {
        broker_id: i32,
        broker_epoch: i64 = -1,
        /// The metadata log offset up to which the broker has applied records.
        current_metadata_offset: i64,
        want_fence: bool,
        want_shut_down: bool,
        offline_log_dirs: Vec<Uuid> [1+] tag 0,
        /// Strandline extension: whether the broker reports `log_ends`. Older releases do not.
        reports_log_ends: bool [0+] tag 10000,
        /// Strandline extension: the log ends of the broker's replicas of leaderless partitions.
        log_ends: Vec<ReplicaLogEnd> [0+] tag 10001,
        /// Strandline extension: whether the broker's disk is too full to accept records.
        is_full: bool [0+] tag 10002,
        /// Strandline extension: the broker's wall clock time, or 0 from older releases.
        time_ms: i64 [0+] tag 10003,
        /// Strandline extension: the broker's replicas that have corrupt or missing records.
        damaged_replicas: Vec<ReplicaDamage> [0+] tag 10004,
        /// Strandline extension: why the broker is slow, or null if it is not.
        slowness: Option<Str> [0+] tag 10005,
        /// Strandline extension: the session timeout that the broker uses, or 0 if the controller should choose.
        session_timeout_ms: i32 [0+] tag 10006,
        /// Strandline extension: whether the broker is slow because a write has not returned.
        has_stuck_write: bool [0+] tag 10007,
        /// Strandline extension: whether the broker's disk is near its limit.
        is_disk_busy: bool [0+] tag 10008,
        /// Strandline extension: the drains that the broker has completed, or null from older releases.
        completed_drains: Option<Vec<PartitionDrain>> [0+] tag 10009,
    }

    /// A request that a leader stop appending to a partition, and let its followers catch up.
    PartitionDrain {
        /// Identifies the handover that waits for this drain.
        handover_id: i64,
        topic_id: Uuid,
        partition_index: i32,
        leader_epoch: i32,
    }

    /// A replica that has corrupt or missing records.
    ReplicaDamage {
        topic_id: Uuid,
        partition_index: i32,
        /// The last leader epoch in which the replica fetches until the controller decides how to repair it.
        max_fetch_epoch: i32,
        can_replace: bool,
        /// The first surviving offset if only the oldest segments are missing, otherwise -1.
        missing_before: i64,
    }

    /// What a broker must do with a damaged replica.
    ReplicaRepair {
        /// The leader epoch in which to replace the log, or -1 to keep the log.
        replace_in_epoch: i32,
        accept_missing_start: bool,
    }

    /// Where the log of a replica ends.
    ReplicaLogEnd {
        topic_id: Uuid,
        partition_index: i32,
        current_leader_epoch: i32,
        /// The epoch of the last record; -1 if unknown.
        last_epoch: i32,
        end_offset: i64,
        is_estimate: bool,
    }

    /// The state of the broker.
    BrokerHeartbeatResponse (response of BrokerHeartbeat) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        is_caught_up: bool,
        is_fenced: bool = true,
        should_shut_down: bool,
        /// Strandline extension: the median wall clock time of the cluster's nodes, or 0 if unknown.
        cluster_time_ms: i64 [0+] tag 10000,
        /// Strandline extension: the repair decision for each damaged replica in the request.
        repairs: Vec<ReplicaRepair> [0+] tag 10001,
        /// Strandline extension: the slow broker that has stepped aside, or -1.
        slow_broker_id: i32 [0+] tag 10002 = -1,
        /// Strandline extension: the metadata offset from which that broker knows its partitions' new leaders.
        handover_offset: i64 [0+] tag 10003,
        /// Strandline extension: the metadata offset that the controller has applied, or 0 from older releases.
        metadata_offset: i64 [0+] tag 10004,
        /// Strandline extension: the metadata offset of a fencing that the broker must announce to its clients, or 0.
        fencing_offset: i64 [0+] tag 10005,
        /// Strandline extension: all partitions that the broker must drain.
        drains: Vec<PartitionDrain> [0+] tag 10006,
    }
}
