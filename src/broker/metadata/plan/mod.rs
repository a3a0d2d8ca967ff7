//! Converts requests to metadata records, or rejects them with a message.
//!
//! Each function reads the image and writes nothing. The caller first makes the records durable, and then applies them.
//! So a request with "validate only" is the same call, and its records are discarded.

mod acls;
mod balance;
mod brokers;
mod change;
mod configs;
mod delegation_tokens;
mod failover;
mod features;
mod full_disks;
mod heartbeat;
mod placement;
mod reassign;
mod recovery;
mod repair;
mod replicas;
mod scram;
mod topics;

pub use acls::{check_acl, create_acls, delete_acls};
pub use balance::prefer_leaders;
pub use brokers::{NewBrokerRegistration, allocate_producer_ids, elect_leaders, register_broker, unregister_broker};
pub use configs::{
    alter_configs, altered, broker_values, client_metrics_values, group_values, replace_configs, topic_values,
};
pub use delegation_tokens::{
    DelegationTokenConfig, NewDelegationToken, check_renewers, create_token, expire_token, may_use_tokens,
    remove_expired_tokens, renew_token,
};
pub use failover::{
    AlterIsr, ElectionType, NO_LEADER, alter_isr, elect_leader, elect_unclean, fence_broker, leave, unfence_broker,
};
pub use features::{
    FEATURES, FeatureUpdate, GROUP_FEATURE, SHARE_FEATURE, STREAMS_FEATURE, UpgradeType, bootstrap, served_level,
    supported_by_all, supported_features, update_features,
};
pub use full_disks::{DiskFullReplicas, report_room, shortage};
pub use heartbeat::{BrokerHeartbeatState, BrokerStatus, heartbeat};
pub use reassign::{ReassignmentTarget, reassign};
pub use recovery::{LeaderlessPartition, ReportedReplicaLogEnd, ReportedReplicaLogEnds, elect_last_leader, leaderless};
pub use repair::{CorruptReplicaReport, CorruptReplicaReports, ReplicaRepairAction};
pub use replicas::add_replicas;
pub use scram::{AlterScramResults, NewScramCredential, ScramCredentialChange, alter_scram, credential_record};
pub use topics::{CreateTopic, create_partitions, create_topic, delete_topic};

use strandline_protocol::ErrorCode;

/// Why a request is rejected: the error code, and a message that explains it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The error code for the response.
    pub code: ErrorCode,
    /// What is wrong, where, and what would be correct.
    pub message: String,
}

impl ApiError {
    /// Creates a refusal with `code`.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError { code, message: message.into() }
    }
}

/// The records for a request, or why it is rejected.
pub type MetadataRecordsResult = Result<Vec<super::MetadataRecord>, ApiError>;
