//! The permission and the Kafka release that a request requires, for error messages.

use strandline_protocol::acl::Operation;
use strandline_protocol::api::RequiredAclResource;
use strandline_protocol::{ApiKey, ErrorCode};

/// Describes the permission whose absence makes `api` fail with `code`.
pub(super) fn permission(api: ApiKey, code: ErrorCode) -> Option<String> {
    let (resource, name) = match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => (RequiredAclResource::Topic, "topic"),
        ErrorCode::GROUP_AUTHORIZATION_FAILED => (RequiredAclResource::Group, "group"),
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => (RequiredAclResource::Cluster, "cluster"),
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => (RequiredAclResource::TransactionalId, "transactional ID"),
        _ => return None,
    };

    let declared = api
        .spec()
        .required_permissions
        .iter()
        .find(|need| need.resource == resource || need.resource == RequiredAclResource::Config);
    let operation = match (declared, api) {
        (Some(need), _) => need.operation,
        // The API table omits the permissions that handlers check themselves.
        (None, ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::ShareAcknowledge) => Operation::Read,
        (None, ApiKey::InitProducerId | ApiKey::AddPartitionsToTxn) => Operation::Write,
        (None, ApiKey::Metadata | ApiKey::OffsetFetch | ApiKey::DescribeTransactions) => Operation::Describe,
        (None, _) => return None,
    };

    // A lookup is usually the first step of reading or writing, so granting only DESCRIBE would lead to a second
    // denial.
    let advice = match (operation, resource) {
        (Operation::Describe, RequiredAclResource::Topic) => ", or READ to also consume it, or WRITE to also produce",
        (Operation::Describe, RequiredAclResource::Group) => ", or READ to also use it for a consumer or job",
        _ => "",
    };
    Some(format!("this requires {operation} permission on the {name}{advice}"))
}

/// Names the first Kafka release that enables `api` by default. Returns `None` for the APIs of Kafka 2.1.
pub(super) fn release(api: ApiKey) -> Option<&'static str> {
    use ApiKey::*;

    Some(match api {
        ElectLeaders => "leader elections require Kafka 2.2 or later",
        IncrementalAlterConfigs => "changing configs requires Kafka 2.3 or later",
        AlterPartitionReassignments | ListPartitionReassignments => "reassignments require Kafka 2.4 or later",
        OffsetDelete => "deleting offsets requires Kafka 2.4 or later",
        DescribeClientQuotas | AlterClientQuotas => "managing quotas requires Kafka 2.6 or later",
        DescribeUserScramCredentials | AlterUserScramCredentials => "managing users requires Kafka 2.7 or later",
        DescribeCluster | DescribeProducers => "this requires Kafka 2.8 or later",
        DescribeTransactions | ListTransactions => "inspecting transactions requires Kafka 3.0 or later",
        DescribeQuorum | UnregisterBroker => "this requires Kafka 3.3 or later in KRaft mode",
        AddRaftVoter | RemoveRaftVoter => "changing voters requires Kafka 3.9 or later in KRaft mode",
        ConsumerGroupHeartbeat | ConsumerGroupDescribe => "group.protocol=consumer requires Kafka 4.0 or later",
        ShareGroupHeartbeat
        | ShareGroupDescribe
        | ShareFetch
        | ShareAcknowledge
        | DescribeShareGroupOffsets
        | AlterShareGroupOffsets
        | DeleteShareGroupOffsets => "queues (share groups) require Kafka 4.2 or later",
        StreamsGroupDescribe => "streams groups require Kafka 4.2 or later",
        _ => return None,
    })
}
