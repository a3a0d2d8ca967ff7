//! Converts requests to metadata records, or rejects them with a message.
//!
//! Each function only reads the image. The caller persists the returned records and then applies them. A validate-only
//! request makes the same call and discards the records.

mod acls;
mod balance;
mod brokers;
mod change;
mod configs;
mod delegation_tokens;
mod failover;
mod features;
mod full_disks;
mod handover;
mod heartbeat;
mod min_isr;
mod placement;
mod reassign;
mod recovery;
mod repair;
mod replicas;
mod scram;
mod slow_brokers;
mod topics;

pub use acls::{check_acl, create_acls, delete_acls};
pub use balance::prefer_leaders;
pub use brokers::{
    NewBrokerRegistration, ProducerIdBlock, allocate_producer_ids, elect_leaders, register_broker, unregister_broker,
};
pub(crate) use configs::config_record;
pub use configs::{
    alter_configs, apply_changes, broker_values, client_metrics_values, group_values, replace_configs, topic_values,
};
pub use delegation_tokens::{
    DelegationTokenConfig, NewDelegationToken, check_renewers, create_token, expire_token, may_use_tokens,
    remove_expired_tokens, renew_token,
};
pub use failover::{
    AlterIsr, ElectionType, IsrMember, NO_LEADER, alter_isr, elect_leader, elect_unclean, fence_broker, leave_isrs,
    unfence_broker,
};
pub use features::{
    FEATURES, FeatureUpdate, GROUP_FEATURE, SHARE_FEATURE, STREAMS_FEATURE, SupportedFeature, UpgradeType, bootstrap,
    served_level, supported_by_all, supported_features, update_features,
};
pub use full_disks::{DiskFullReplicas, leave_full_disk, report_disk_state, shortage};
pub use handover::{Leadership, replaced_leader};
pub use heartbeat::{BrokerHeartbeatState, BrokerStatus, heartbeat, register_session};
pub use min_isr::{default_min_in_sync, leader_min_in_sync, min_in_sync_feature, remove_copied_min_in_sync};
pub use reassign::{ReassignmentTarget, complete_reassignments, reassign};
#[cfg(any(test, feature = "test-util"))]
pub use recovery::elect_last_leader;
pub use recovery::{LeaderlessPartition, ReportedReplicaLogEnd, ReportedReplicaLogEnds, leaderless};
pub use repair::{CorruptReplicaReport, CorruptReplicaReports, ReplicaRepairAction};
pub use replicas::{add_default_replicas, add_replicas, default_replication_factor, topics_awaiting_replicas};
pub use scram::{AlterScramResults, NewScramCredential, ScramCredentialChange, alter_scram, credential_record};
pub use slow_brokers::{HandoverScope, check_stays_aside, step_aside};
pub use topics::{CreateTopic, create_partitions, create_topic, delete_topic};

use strandline_protocol::ErrorCode;

/// The error for a rejected request: a Kafka error code and a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The error code for the response.
    pub code: ErrorCode,
    /// A message that states what is wrong, where, and how to fix it.
    pub message: String,
}

impl ApiError {
    /// Creates an error with this code and message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError { code, message: message.into() }
    }
}

/// The records that implement a request, or the error that rejects it.
pub type MetadataRecordsResult = Result<Vec<super::MetadataRecord>, ApiError>;
