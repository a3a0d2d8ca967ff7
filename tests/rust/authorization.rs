//! Tests for the permissions that the authorizer requires, and for the responses to denied operations.
//!
//! The broker runs in-process with an in-memory disk. The tests set each connection's principal directly, so no login
//! is needed.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use strandline_broker::{Broker, BrokerOptions, Connection, Listener, ResponseAction};
use strandline_common::clock::SystemClock;
use strandline_common::principal::Principal;
use strandline_common::transport::TcpTransport;
use strandline_config::ConfigValues;
use strandline_log::fs::memory::MemoryFs;
use strandline_metadata::records::BrokerEndpoint;
use strandline_metrics::Metrics;
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use strandline_protocol::messages::add_partitions_to_txn::*;
use strandline_protocol::messages::add_raft_voter::AddRaftVoterRequest;
use strandline_protocol::messages::alter_partition_reassignments::AlterPartitionReassignmentsRequest;
use strandline_protocol::messages::alter_replica_log_dirs::*;
use strandline_protocol::messages::create_acls::{AclCreation, CreateAclsRequest};
use strandline_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use strandline_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use strandline_protocol::messages::delete_groups::DeleteGroupsRequest;
use strandline_protocol::messages::delete_records::*;
use strandline_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use strandline_protocol::messages::describe_acls::DescribeAclsRequest;
use strandline_protocol::messages::describe_cluster::DescribeClusterRequest;
use strandline_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use strandline_protocol::messages::describe_groups::DescribeGroupsRequest;
use strandline_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use strandline_protocol::messages::describe_topic_partitions::{DescribeTopicPartitionsRequest, TopicRequest};
use strandline_protocol::messages::describe_transactions::DescribeTransactionsRequest;
use strandline_protocol::messages::elect_leaders::ElectLeadersRequest;
use strandline_protocol::messages::end_txn::EndTxnRequest;
use strandline_protocol::messages::envelope::{EnvelopeRequest, PrincipalData};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
use strandline_protocol::messages::heartbeat::HeartbeatRequest;
use strandline_protocol::messages::incremental_alter_configs::*;
use strandline_protocol::messages::init_producer_id::InitProducerIdRequest;
use strandline_protocol::messages::join_group::JoinGroupRequest;
use strandline_protocol::messages::list_groups::ListGroupsRequest;
use strandline_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use strandline_protocol::messages::offset_commit::*;
use strandline_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use strandline_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use strandline_protocol::messages::txn_offset_commit::*;
use strandline_protocol::messages::unregister_broker::UnregisterBrokerRequest;
use strandline_protocol::messages::unregister_controller::UnregisterControllerRequest;
use strandline_protocol::messages::{ForRequest, for_api};
use strandline_protocol::primitives::SeededRng;
use strandline_protocol::{
    ApiKey, ErrorCode, Message, Records, Request, Str, decode_response, encode_request, error_response,
};

use crate::wire::batch;

pub(crate) const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
pub(crate) const DENIED: [ErrorCode; 4] = [
    ErrorCode::TOPIC_AUTHORIZATION_FAILED,
    ErrorCode::GROUP_AUTHORIZATION_FAILED,
    ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
];

pub(crate) struct Server {
    pub(crate) broker: Arc<Broker>,
}

impl Server {
    pub(crate) async fn start(fs: &MemoryFs, properties: &[(&str, &str)]) -> Server {
        let all = [("log.dirs", "/data"), ("offsets.topic.num.partitions", "2")];
        let values = ConfigValues::broker(all.into_iter().chain(properties.iter().copied())).unwrap().0;
        let options = BrokerOptions {
            properties: Arc::new(values),
            clock: SystemClock::shared(),
            socket_clock: SystemClock::shared(),
            transport: TcpTransport::shared(),
            metrics: Metrics::default(),
            file_system: Arc::new(fs.clone()),
            is_durable: false,
            cluster_id: None,
            controller_listener: None,
            voters: Vec::new(),
            iceberg_sink_factory: None,
            object_store: None,
        };
        let broker = Broker::open(options).await.unwrap();
        let endpoint =
            BrokerEndpoint { name: "PLAINTEXT".into(), host: "localhost".into(), port: 9092, security_protocol: 0 };
        broker.join(vec![endpoint]).await.unwrap();
        Server { broker }
    }

    /// Starts a broker with an authorizer, the super user `admin` and a topic `t`.
    async fn with_authorizer() -> Server {
        let properties = [("authorizer.class.name", AUTHORIZER), ("super.users", "User:admin;User:other")];
        let server = Server::start(&MemoryFs::new(), &properties).await;
        let topic = CreatableTopic { name: "t".into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        assert_eq!(server.client("admin").codes(&request, 7).await, BTreeSet::from([ErrorCode::NONE]));
        server
    }

    pub(crate) fn client(&self, user: &str) -> Client<'_> {
        self.connect(user, Listener::Client, "PLAINTEXT")
    }

    /// Connects to the controller listener, as another broker does.
    pub(crate) fn controller_client(&self, user: &str) -> Client<'_> {
        self.connect(user, Listener::Controller, "CONTROLLER")
    }

    pub(crate) fn connect(&self, user: &str, listener: Listener, name: &str) -> Client<'_> {
        let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let connection = self.broker.connect(peer, listener, name.into());
        connection.authenticate(Principal::user(user));
        Client { server: self, connection }
    }

    /// Grants a user a permission, such as `READ TOPIC t`.
    pub(crate) async fn allow(&self, user: &str, permission: &str) {
        let words: Vec<&str> = permission.split(' ').collect();
        let [operation, kind, name] = words[..] else { panic!("{permission}") };
        let creation = AclCreation {
            resource_type: kind.parse::<strandline_protocol::acl::ResourceKind>().unwrap() as i8,
            resource_name: name.into(),
            principal: format!("User:{user}").into(),
            host: "*".into(),
            operation: operation.parse::<strandline_protocol::acl::Operation>().unwrap() as i8,
            permission_type: 3,
            ..Default::default()
        };
        let request = CreateAclsRequest { creations: vec![creation] };
        assert_eq!(self.client("admin").codes(&request, 3).await, BTreeSet::from([ErrorCode::NONE]), "{permission}");
    }
}

pub(crate) struct Client<'a> {
    server: &'a Server,
    pub(crate) connection: Arc<Connection>,
}

impl Client<'_> {
    pub(crate) async fn reply<R: Request>(&self, request: &R, version: i16) -> ResponseAction {
        let frame = encode_request(request, version, 7, None).unwrap().into_bytes().slice(4..);
        let reply = self.server.broker.handle(&self.connection, frame);
        tokio::time::timeout(Duration::from_secs(30), reply).await.unwrap()
    }

    pub(crate) async fn call<R: Request>(&self, request: &R, version: i16) -> R::Response {
        match self.reply(request, version).await {
            ResponseAction::Send(frame) => {
                decode_response::<R>(frame.into_bytes().slice(4..), version).unwrap().message
            }
            other => panic!("{} {version}: {other:?}", R::KEY),
        }
    }

    async fn codes<R: Request>(&self, request: &R, version: i16) -> BTreeSet<ErrorCode> {
        let mut codes = BTreeSet::new();
        collect(&mut self.call(request, version).await, version, &mut codes);
        codes
    }
}

/// Collects the error codes of a response. `NONE` is omitted if there are other codes.
pub(crate) fn collect(fields: &mut dyn VisitMessageFields, version: i16, codes: &mut BTreeSet<ErrorCode>) {
    fields.each_field(version, &mut |field| match field.value {
        FieldValueMut::Error(code) => drop(codes.insert(*code)),
        FieldValueMut::Struct(inner) => collect(inner, version, codes),
        FieldValueMut::List(list) => list.each_item(&mut |item| {
            if let FieldValueMut::Struct(item) = item {
                collect(item, version, codes);
            }
        }),
        _ => {}
    });
    if codes.len() > 1 {
        codes.remove(&ErrorCode::NONE);
    }
}

/// Sends a request without permissions, and again after granting `permissions`. The first response must contain only
/// the code `denied`, and the second must contain no authorization error.
async fn check<R: Request>(server: &Server, request: R, version: i16, denied: ErrorCode, permissions: &[&str]) {
    let user = format!("user-of-{}-{version}-{}", R::KEY, permissions.concat().replace(' ', "-"));
    let client = server.client(&user);
    assert_eq!(client.codes(&request, version).await, BTreeSet::from([denied]), "{} {version}", R::KEY);
    for permission in permissions {
        server.allow(&user, permission).await;
    }
    let codes = client.codes(&request, version).await;
    assert!(codes.iter().all(|code| !DENIED.contains(code)), "{} {version} with {permissions:?}: {codes:?}", R::KEY);
}

const TOPIC: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
const GROUP: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const CLUSTER: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

fn produce(acks: i16) -> ProduceRequest {
    let partition_data =
        vec![PartitionProduceData { index: 0, records: Some(Records(batch(&["1"]))), ..Default::default() }];
    let topic_data = vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
    ProduceRequest { acks, timeout_ms: 1000, topic_data, ..Default::default() }
}

fn metadata(topics: Option<&str>) -> MetadataRequest {
    let topic = |name: &str| MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
    MetadataRequest { topics: topics.map(|name| vec![topic(name)]), ..Default::default() }
}

fn fetch() -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 1000, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".into(), partitions, ..Default::default() }];
    FetchRequest { max_bytes: 1000, topics, ..Default::default() }
}

#[tokio::test]
async fn topic_apis_require_the_same_acls_as_kafka() {
    let server = Server::with_authorizer().await;
    let server = &server;
    check(server, produce(-1), 9, TOPIC, &["WRITE TOPIC t"]).await;
    check(server, fetch(), 12, TOPIC, &["READ TOPIC t"]).await;
    check(server, metadata(Some("t")), 12, TOPIC, &["DESCRIBE TOPIC t"]).await;
    let topics = vec![ListOffsetsTopic { name: "t".into(), partitions: vec![ListOffsetsPartition::default()] }];
    check(server, ListOffsetsRequest { topics, ..Default::default() }, 7, TOPIC, &["DESCRIBE TOPIC t"]).await;
    let create = |name: &str| {
        let topic =
            CreatableTopic { name: name.into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
        CreateTopicsRequest { topics: vec![topic], validate_only: true, ..Default::default() }
    };
    check(server, create("new"), 7, TOPIC, &["CREATE TOPIC new", "DESCRIBE_CONFIGS TOPIC new"]).await;
    check(server, create("other"), 4, TOPIC, &["CREATE CLUSTER kafka-cluster"]).await;
    let topics = vec![DeleteTopicState { name: Some("missing".into()), ..Default::default() }];
    check(server, DeleteTopicsRequest { topics, ..Default::default() }, 6, TOPIC, &["DELETE TOPIC missing"]).await;
    let partitions = vec![DeleteRecordsPartition::default()];
    let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
    check(server, DeleteRecordsRequest { topics, timeout_ms: 100 }, 2, TOPIC, &["DELETE TOPIC t"]).await;
    let topics = vec![CreatePartitionsTopic { name: "t".into(), count: 2, assignments: None }];
    let more = CreatePartitionsRequest { topics, validate_only: true, ..Default::default() };
    check(server, more, 3, TOPIC, &["ALTER TOPIC t"]).await;
    let topics = vec![TopicRequest { name: "t".into() }];
    let pages = DescribeTopicPartitionsRequest { topics, response_partition_limit: 10, ..Default::default() };
    check(server, pages, 0, TOPIC, &["DESCRIBE TOPIC t"]).await;
}

#[tokio::test]
async fn group_apis_require_the_same_acls_as_kafka() {
    let server = Server::with_authorizer().await;
    let server = &server;
    let find = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
    check(server, find, 4, GROUP, &["DESCRIBE GROUP g"]).await;
    let join = JoinGroupRequest { group_id: "g".into(), session_timeout_ms: 10_000, ..Default::default() };
    check(server, join, 5, GROUP, &["READ GROUP g"]).await;
    check(server, HeartbeatRequest { group_id: "g".into(), ..Default::default() }, 4, GROUP, &["READ GROUP g"]).await;
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: 3, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
    check(server, commit.clone(), 8, GROUP, &["READ GROUP g", "READ TOPIC t"]).await;
    server.allow("half", "READ GROUP g").await;
    assert_eq!(server.client("half").codes(&commit, 8).await, BTreeSet::from([TOPIC]));
    let groups = vec![OffsetFetchRequestGroup { group_id: "g".into(), ..Default::default() }];
    check(server, OffsetFetchRequest { groups, ..Default::default() }, 8, GROUP, &["DESCRIBE GROUP g"]).await;
    let old = OffsetFetchRequest { group_id: "g".into(), ..Default::default() };
    check(server, old, 5, GROUP, &["DESCRIBE GROUP g"]).await;
    let describe = DescribeGroupsRequest { groups: vec!["g".into()], ..Default::default() };
    check(server, describe, 5, GROUP, &["DESCRIBE GROUP g"]).await;
    check(server, DeleteGroupsRequest { groups_names: vec!["g".into()] }, 2, GROUP, &["DELETE GROUP g"]).await;
}

#[tokio::test]
async fn cluster_apis_require_the_same_acls_as_kafka() {
    let server = Server::with_authorizer().await;
    let server = &server;
    const ALTER: &[&str] = &["ALTER CLUSTER kafka-cluster"];
    const DESCRIBE: &[&str] = &["DESCRIBE CLUSTER kafka-cluster"];
    check(server, InitProducerIdRequest::default(), 4, CLUSTER, &["IDEMPOTENT_WRITE CLUSTER kafka-cluster"]).await;
    check(server, InitProducerIdRequest::default(), 4, CLUSTER, &["WRITE TOPIC any"]).await;
    let filter =
        DescribeAclsRequest { resource_type_filter: 1, operation: 1, permission_type: 1, ..Default::default() };
    check(server, filter, 3, CLUSTER, DESCRIBE).await;
    let filter = DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: Some("nothing".into()),
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    check(server, DeleteAclsRequest { filters: vec![filter] }, 3, CLUSTER, ALTER).await;
    check(server, DescribeLogDirsRequest::default(), 3, CLUSTER, DESCRIBE).await;
    let topics = vec![AlterReplicaLogDirTopic { name: "t".into(), partitions: vec![0] }];
    let dirs = vec![AlterReplicaLogDir { path: "/data".into(), topics }];
    check(server, AlterReplicaLogDirsRequest { dirs }, 2, CLUSTER, ALTER).await;
    check(server, ElectLeadersRequest::default(), 2, CLUSTER, ALTER).await;
    check(server, AlterPartitionReassignmentsRequest::default(), 1, CLUSTER, ALTER).await;
    check(server, UnregisterBrokerRequest { broker_id: 99 }, 0, CLUSTER, ALTER).await;
    check(server, UnregisterControllerRequest { controller_id: 99 }, 0, CLUSTER, ALTER).await;
    // A voter from another cluster is rejected before the controller tries to connect to it.
    let voter = AddRaftVoterRequest { cluster_id: Some("other".into()), voter_id: 99, ..Default::default() };
    check(server, voter, 0, CLUSTER, ALTER).await;

    let describe = |resource_type, name: &str| {
        let resource = DescribeConfigsResource { resource_type, resource_name: name.into(), ..Default::default() };
        DescribeConfigsRequest { resources: vec![resource], ..Default::default() }
    };
    check(server, describe(2, "t"), 4, TOPIC, &["DESCRIBE_CONFIGS TOPIC t"]).await;
    check(server, describe(4, ""), 4, CLUSTER, &["DESCRIBE_CONFIGS CLUSTER kafka-cluster"]).await;
    let config = AlterableConfig { name: "retention.ms".into(), config_operation: 0, value: Some("5".into()) };
    let resource = AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs: vec![config] };
    let alter = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: true };
    check(server, alter, 1, TOPIC, &["ALTER_CONFIGS TOPIC t"]).await;
}

#[tokio::test]
async fn transaction_apis_require_the_same_acls_as_kafka() {
    const ID: ErrorCode = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
    const WRITE: &str = "WRITE TRANSACTIONAL_ID x";
    let server = Server::with_authorizer().await;
    let server = &server;
    let init = InitProducerIdRequest { transactional_id: Some("x".into()), ..Default::default() };
    check(server, init, 4, ID, &[WRITE]).await;
    let find = FindCoordinatorRequest { key_type: 1, coordinator_keys: vec!["x".into()], ..Default::default() };
    check(server, find, 4, ID, &["DESCRIBE TRANSACTIONAL_ID x"]).await;
    let topics = vec![AddPartitionsToTxnTopic { name: "t".into(), partitions: vec![0] }];
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "x".into(),
        v3_and_below_topics: topics.clone(),
        ..Default::default()
    };
    check(server, add.clone(), 3, ID, &[WRITE, "WRITE TOPIC t"]).await;
    server.allow("half", WRITE).await;
    assert_eq!(server.client("half").codes(&add, 3).await, BTreeSet::from([TOPIC]));
    let transaction = AddPartitionsToTxnTransaction { transactional_id: "x".into(), topics, ..Default::default() };
    let add = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
    check(server, add, 4, CLUSTER, &["CLUSTER_ACTION CLUSTER kafka-cluster"]).await;
    let add = AddOffsetsToTxnRequest { transactional_id: "x".into(), group_id: "g".into(), ..Default::default() };
    check(server, add, 3, ID, &[WRITE, "READ GROUP g"]).await;
    for version in [5, 6] {
        let partitions = vec![TxnOffsetCommitRequestPartition::default()];
        let topics = vec![TxnOffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
        let commit =
            TxnOffsetCommitRequest { transactional_id: "x".into(), group_id: "g".into(), topics, ..Default::default() };
        check(server, commit, version, ID, &[WRITE, "READ GROUP g", "READ TOPIC t"]).await;
    }
    check(server, EndTxnRequest { transactional_id: "x".into(), ..Default::default() }, 5, ID, &[WRITE]).await;
    let describe = DescribeTransactionsRequest { transactional_ids: vec!["x".into()] };
    check(server, describe, 0, ID, &["DESCRIBE TRANSACTIONAL_ID x"]).await;
}

/// Sends the largest of 64 random requests in the given version, and returns the response's error codes.
struct Sample(i16);

impl ForRequest for Sample {
    type Output =
        Box<dyn for<'a> Fn(&'a Client<'a>) -> std::pin::Pin<Box<dyn Future<Output = BTreeSet<ErrorCode>> + 'a>>>;

    fn run<R: Request>(self) -> Self::Output {
        let samples = (0..64).map(|seed| R::sample(&mut SeededRng(seed), R::version(self.0)));
        // Skip requests whose response cannot carry an error, such as some with empty lists.
        let samples = samples.filter(|request| {
            let refused = error_response::refuse(&mut request.clone(), self.0, ErrorCode::REQUEST_TIMED_OUT);
            let mut codes = BTreeSet::new();
            refused.into_iter().for_each(|mut response| collect(&mut response, self.0, &mut codes));
            !codes.is_empty()
        });
        let largest = samples.max_by_key(|request| request.to_bytes(self.0).unwrap().len()).unwrap();
        let largest = Arc::new(largest);
        Box::new(move |client| {
            let largest = largest.clone();
            Box::pin(async move { client.codes(&*largest, self.0).await })
        })
    }
}

#[tokio::test]
async fn apis_that_declare_permissions_reject_clients_without_acls() {
    let server = Server::with_authorizer().await;
    let client = server.client("nobody");
    for api in ApiKey::ALL.iter().filter(|api| !api.is_internal() && !api.spec().required_permissions.is_empty()) {
        let version = api.spec().served.max;
        let codes = for_api(*api, Sample(version))(&client).await;
        // An unknown topic ID cannot be resolved to a name, so its permissions cannot be checked.
        let is_denied = |code: &ErrorCode| DENIED.contains(code) || *code == ErrorCode::UNKNOWN_TOPIC_ID;
        assert!(!codes.is_empty() && codes.iter().all(is_denied), "{api} {version}: {codes:?}");
    }
}

#[tokio::test]
async fn listings_omit_unauthorized_topics_and_groups() {
    let server = Server::with_authorizer().await;
    let client = server.client("alice");
    let names = async |client: &Client<'_>| -> Vec<Str> {
        client.call(&metadata(None), 12).await.topics.into_iter().filter_map(|topic| topic.name).collect()
    };
    assert_eq!(names(&client).await, [] as [&str; 0]);
    server.allow("alice", "READ TOPIC t").await;
    assert_eq!(names(&client).await, ["t"]);

    let commit = OffsetCommitRequest { group_id: "g".into(), ..Default::default() };
    server.client("admin").codes(&commit, 8).await;
    let topic =
        |name: &str, partitions| OffsetCommitRequestTopic { name: name.into(), partitions, ..Default::default() };
    let topics = vec![topic("t", vec![OffsetCommitRequestPartition::default()])];
    server.client("admin").codes(&OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() }, 8).await;
    let groups = async |client: &Client<'_>| client.call(&ListGroupsRequest::default(), 4).await.groups.len();
    assert_eq!((groups(&client).await, groups(&server.client("admin")).await), (0, 1));
    server.allow("alice", "DESCRIBE GROUP g").await;
    assert_eq!(groups(&client).await, 1);
}

#[tokio::test]
async fn responses_report_authorized_operations() {
    let server = Server::with_authorizer().await;
    let operations = async |user: &str| {
        let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
        let cluster = server.client(user).call(&request, 0).await.cluster_authorized_operations;
        let request = MetadataRequest { include_topic_authorized_operations: true, ..metadata(Some("t")) };
        let topic = server.client(user).call(&request, 12).await.topics.remove(0).topic_authorized_operations;
        (cluster, topic)
    };
    assert_eq!(operations("admin").await, (8096, 3576));
    server.allow("alice", "READ TOPIC t").await;
    // Read implies Describe.
    assert_eq!(operations("alice").await, (0, 1 << 3 | 1 << 8));
}

#[tokio::test]
async fn forwarded_request_uses_the_original_clients_permissions() {
    let server = Server::with_authorizer().await;
    // Sends the envelope that the broker `node` would forward on behalf of `user`.
    let forward = async |node: &str, user: &str| {
        let topics = vec![DeleteTopicState { name: Some("missing".into()), ..Default::default() }];
        let request = DeleteTopicsRequest { topics, ..Default::default() };
        let principal = PrincipalData { kind: "User".into(), name: user.into(), token_authenticated: false };
        let envelope = EnvelopeRequest {
            request_data: encode_request(&request, 6, 7, None).unwrap().into_bytes().slice(4..),
            request_principal: Some(principal.to_bytes_with_version(0).unwrap()),
            client_host_address: vec![10, 0, 0, 1].into(),
        };
        let response = server.controller_client(node).call(&envelope, 0).await;
        let response_data = response.response_data.ok_or(response.error_code)?;
        let deleted = decode_response::<DeleteTopicsRequest>(response_data, 6).unwrap().message;
        Ok::<_, ErrorCode>(deleted.responses[0].error_code)
    };
    assert_eq!(forward("other", "admin").await, Ok(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(forward("other", "alice").await, Ok(TOPIC));
    assert_eq!(forward("alice", "admin").await, Err(CLUSTER), "it is not a broker");
}

#[tokio::test]
async fn denied_produce_with_acks_zero_closes_the_connection() {
    let server = Server::with_authorizer().await;
    assert!(matches!(server.client("alice").reply(&produce(0), 9).await, ResponseAction::Close(_)));
    server.allow("alice", "WRITE TOPIC t").await;
    assert!(matches!(server.client("alice").reply(&produce(0), 9).await, ResponseAction::Nothing));
    // The records for the authorized topic are still written.
    let mut both = produce(0);
    both.topic_data.push(TopicProduceData { name: "secret".into(), ..both.topic_data[0].clone() });
    assert!(matches!(server.client("alice").reply(&both, 9).await, ResponseAction::Close(_)));
    let fetched = server.client("admin").call(&fetch(), 12).await;
    assert_eq!(fetched.responses[0].partitions[0].high_watermark, 2);
}

#[tokio::test]
async fn acls_survive_a_restart() {
    let fs = MemoryFs::new();
    let properties = [("authorizer.class.name", AUTHORIZER), ("super.users", "User:admin")];
    let server = Server::start(&fs, &properties).await;
    server.allow("alice", "DESCRIBE CLUSTER kafka-cluster").await;
    server.broker.stop(false).await.unwrap();
    drop(server);
    let server = Server::start(&fs, &properties).await;
    assert_eq!(server.client("alice").codes(&DescribeLogDirsRequest::default(), 3).await, [ErrorCode::NONE].into());
    assert_eq!(server.client("bob").codes(&DescribeLogDirsRequest::default(), 3).await, [CLUSTER].into());
}

#[tokio::test]
async fn without_authorizer_requests_are_allowed_and_acl_apis_disabled() {
    let server = Server::start(&MemoryFs::new(), &[]).await;
    let client = server.client("alice");
    assert_eq!(client.codes(&DescribeLogDirsRequest::default(), 3).await, [ErrorCode::NONE].into());
    let disabled = BTreeSet::from([ErrorCode::SECURITY_DISABLED]);
    let filter =
        DescribeAclsRequest { resource_type_filter: 1, operation: 1, permission_type: 1, ..Default::default() };
    assert_eq!(client.codes(&filter, 3).await, disabled);
    let creations = vec![AclCreation::default()];
    assert_eq!(client.codes(&CreateAclsRequest { creations }, 3).await, disabled);
    let filters = vec![DeleteAclsFilter::default()];
    assert_eq!(client.codes(&DeleteAclsRequest { filters }, 3).await, disabled);
}

#[tokio::test]
async fn allow_everyone_if_no_acl_found_opens_resources_without_acls() {
    let open = [
        ("authorizer.class.name", AUTHORIZER),
        ("super.users", "User:admin"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let server = Server::start(&MemoryFs::new(), &open).await;
    assert_eq!(server.client("bob").codes(&DescribeLogDirsRequest::default(), 3).await, [ErrorCode::NONE].into());
    server.allow("alice", "DESCRIBE CLUSTER kafka-cluster").await;
    assert_eq!(server.client("bob").codes(&DescribeLogDirsRequest::default(), 3).await, [CLUSTER].into());
}

#[tokio::test]
async fn denied_find_coordinator_does_not_create_the_offsets_topic() {
    let server = Server::with_authorizer().await;
    let request = FindCoordinatorRequest { coordinator_keys: vec!["g".into()], ..Default::default() };
    let exists = || server.broker.controller().read(|image| image.topic("__consumer_offsets").is_some());
    let denied = BTreeSet::from([ErrorCode::GROUP_AUTHORIZATION_FAILED]);
    assert_eq!(server.client("alice").codes(&request, 4).await, denied);
    assert!(!exists());
    server.allow("alice", "DESCRIBE GROUP g").await;
    assert_eq!(server.client("alice").codes(&request, 4).await, [ErrorCode::NONE].into());
    assert!(exists());
}
