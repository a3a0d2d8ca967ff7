//! The access table for Kafka APIs.

use std::any::Any;
use std::collections::BTreeSet;
use std::time::Instant;

use futures_util::future::LocalBoxFuture;
use strandline_broker::{Listener, ResponseAction};
use strandline_common::ids::Uuid;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use strandline_protocol::messages::elect_leaders::ElectLeadersRequest;
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
use strandline_protocol::messages::metadata::MetadataRequest;
use strandline_protocol::messages::offset_fetch::OffsetFetchRequest;
use strandline_protocol::messages::{ForRequest, for_api};
use strandline_protocol::{ApiKey, ErrorCode, Request, decode_response};

use super::{Access, OWNER, Outcome, RESOURCE};
use crate::authorization::{Client, DENIED, Server, collect};

/// Returns who may call an API. The match has no wildcard arm, so adding an API without listing it here is a compile
/// error.
fn access(api: ApiKey, version: i16) -> Access {
    use ApiKey::*;
    match api {
        SaslHandshake
        | SaslAuthenticate
        | ApiVersions
        | DescribeCluster
        | GetTelemetrySubscriptions
        | PushTelemetry => Access::Public,
        RenewDelegationToken | ExpireDelegationToken | DescribeDelegationToken => Access::Users,
        // Starting at version 3, the test request names another user as the token's owner.
        CreateDelegationToken if version < 3 => Access::Users,
        ListGroups | ListTransactions => Access::Filtered,
        // Starting at version 4, only brokers send this request.
        AddPartitionsToTxn if version < 4 => Access::Team,
        Produce
        | Fetch
        | ListOffsets
        | Metadata
        | OffsetCommit
        | OffsetFetch
        | FindCoordinator
        | JoinGroup
        | Heartbeat
        | LeaveGroup
        | SyncGroup
        | DescribeGroups
        | CreateTopics
        | DeleteTopics
        | DeleteRecords
        | InitProducerId
        | OffsetForLeaderEpoch
        | AddOffsetsToTxn
        | EndTxn
        | TxnOffsetCommit
        | DescribeConfigs
        | AlterConfigs
        | CreatePartitions
        | DeleteGroups
        | IncrementalAlterConfigs
        | OffsetDelete
        | DescribeProducers
        | DescribeTransactions
        | ConsumerGroupHeartbeat
        | ConsumerGroupDescribe
        | DescribeTopicPartitions
        | ShareGroupHeartbeat
        | ShareGroupDescribe
        | ShareFetch
        | ShareAcknowledge
        | StreamsGroupHeartbeat
        | StreamsGroupDescribe
        | DescribeShareGroupOffsets
        | AlterShareGroupOffsets
        | DeleteShareGroupOffsets => Access::Team,
        AddPartitionsToTxn
        | CreateDelegationToken
        | WriteTxnMarkers
        | DescribeAcls
        | CreateAcls
        | DeleteAcls
        | AlterReplicaLogDirs
        | DescribeLogDirs
        | ElectLeaders
        | AlterPartitionReassignments
        | ListPartitionReassignments
        | DescribeClientQuotas
        | AlterClientQuotas
        | DescribeUserScramCredentials
        | AlterUserScramCredentials
        | DescribeQuorum
        | AlterPartition
        | UpdateFeatures
        | Envelope
        | BrokerRegistration
        | BrokerHeartbeat
        | UnregisterBroker
        | AllocateProducerIds
        | ListConfigResources
        | AddRaftVoter
        | RemoveRaftVoter
        | InitializeShareGroupState
        | ReadShareGroupState
        | WriteShareGroupState
        | DeleteShareGroupState
        | ReadShareGroupStateSummary
        | UnregisterController
        | QuorumVote
        | QuorumAppend
        | QuorumSnapshot
        | QuorumHello
        | QuorumFetch
        | SchemaRegistry => Access::Cluster,
    }
}

/// Fills a request field so that it refers to team A's resources. Each list gets one item.
fn fill(name: &str, value: FieldValueMut<'_>, version: i16, topic_id: Uuid) {
    match (name, value) {
        ("member_id" | "group_instance_id" | "forgotten_topics_data" | "transactional_id_pattern", _) => {}
        (name, _) if name.contains("filter") && name != "filters" => {}
        ("resource_type", FieldValueMut::I8(kind)) => *kind = 2,
        ("acks", FieldValueMut::I16(acks)) => *acks = 1,
        ("transaction_timeout_ms", FieldValueMut::I32(timeout)) => *timeout = 60_000,
        ("owner_principal_type" | "principal_type", FieldValueMut::NullableText(text)) => *text = Some("User".into()),
        (_, FieldValueMut::Text(text)) => *text = RESOURCE.into(),
        (_, FieldValueMut::NullableText(text)) => *text = Some(RESOURCE.into()),
        (_, FieldValueMut::Id(id)) => *id = topic_id,
        (_, FieldValueMut::Struct(fields)) => fill_fields(fields, version, topic_id),
        (_, FieldValueMut::List(list)) => {
            list.push_default();
            fill(name, list.item(0), version, topic_id);
        }
        _ => {}
    }
}

fn fill_fields(fields: &mut dyn VisitMessageFields, version: i16, topic_id: Uuid) {
    fields.each_field(version, &mut |field| fill(field.name, field.value, version, topic_id));
}

/// Replaces a null topic list, which means all topics, with an explicit list.
fn replace_null_topics(request: &mut dyn Any, version: i16) {
    if let Some(request) = request.downcast_mut::<MetadataRequest>() {
        request.topics = Some(Vec::new());
    } else if let Some(request) = request.downcast_mut::<ElectLeadersRequest>() {
        request.topic_partitions = Some(Vec::new());
    } else if let Some(request) = request.downcast_mut::<OffsetFetchRequest>().filter(|_| version < 8) {
        request.topics = Some(Vec::new());
    }
}

struct Call<'a> {
    client: Client<'a>,
    version: i16,
    topic_id: Uuid,
}

impl<'a> ForRequest for Call<'a> {
    type Output = LocalBoxFuture<'a, Outcome>;

    fn run<R: Request>(self) -> Self::Output {
        let Call { client, version, topic_id } = self;
        Box::pin(async move {
            let mut request = R::default();
            replace_null_topics(&mut request, version);
            fill_fields(&mut request, version, topic_id);
            let frame = match client.reply(&request, version).await {
                ResponseAction::Send(frame) => frame,
                other => return Outcome { is_denied: false, text: format!("{other:?}") },
            };

            let mut response = decode_response::<R>(frame.into_bytes().slice(4..), version).unwrap().message;
            let mut codes = BTreeSet::new();
            collect(&mut response, version, &mut codes);
            let token_denials =
                [ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED];
            let has_denial = DENIED.iter().chain(&token_denials).any(|code| codes.contains(code));

            // A response that has no error field signals denial by being empty.
            let text = format!("{response:?}");
            let is_blank = codes.is_empty() && text == format!("{:?}", R::Response::default());
            Outcome { is_denied: has_denial || is_blank, text }
        })
    }
}

/// Creates team A's topic, group and transactional ID. Returns the topic's ID.
pub(super) async fn create_resources(server: &Server) -> Uuid {
    let configs = vec![CreatableTopicConfig { name: "iceberg.mode".into(), value: Some("key_value".into()) }];
    let topic = CreatableTopic {
        name: RESOURCE.into(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let topic_id = server.client(OWNER).call(&request, 7).await.topics[0].topic_id;

    let call = |api| for_api(api, Call { client: server.client(OWNER), version: 2, topic_id });
    for (key_type, create, list) in
        [(0, ApiKey::OffsetCommit, ApiKey::ListGroups), (1, ApiKey::InitProducerId, ApiKey::ListTransactions)]
    {
        let find = FindCoordinatorRequest { key_type, key: RESOURCE.into(), ..Default::default() };
        let deadline = Instant::now() + crate::cluster::PATIENCE;
        // Retry, because each coordinator must first create and load its internal topic.
        while !call(list).await.text.contains(RESOURCE) {
            let found = server.client(OWNER).call(&find, 3).await;
            let created = call(create).await;
            assert!(Instant::now() < deadline, "{found:?} {created:?}");
        }
    }
    topic_id
}

/// Calls every version of every API, and returns a description of each unexpected result.
pub(super) async fn check_all(server: &Server, topic_id: Uuid) -> Vec<String> {
    let mut apis = ApiKey::ALL.to_vec();
    apis.sort_by_key(|api| *api == ApiKey::DeleteTopics);

    let mut failures = Vec::new();
    for api in apis {
        for version in (api.spec().served.min..=api.spec().served.max).rev() {
            let access = access(api, version);
            for (user, is_allowed) in access.callers() {
                let client = if api.spec().is_internal {
                    server.controller_client(user)
                } else {
                    server.connect(user, Listener::Client, "SASL_PLAINTEXT")
                };
                let outcome = for_api(api, Call { client, version, topic_id }).await;
                if access.is_success(&outcome) != is_allowed {
                    failures.push(format!("{api} {version} as {user}: {outcome:?}"));
                }
            }
        }
    }
    failures
}
