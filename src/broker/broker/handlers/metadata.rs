//! Metadata (key 3): returns the brokers, and the partitions and leaders of the requested topics.
//!
//! Versions 0-13 are served.
//!   1  a null list means all topics; controller id       8  authorized operations (only with an authorizer)
//!   4  the client may forbid auto-creation              10  topic ids; 12 a request may identify a topic by id alone
//!
//! Rules
//!   all topics     an empty list in version 0, and null since version 1, where an empty list returns only the brokers
//!   unknown topic  is created if both the client and `auto.create.topics.enable` allow it. The response contains the
//!                  new topic, or LEADER_NOT_AVAILABLE if its creation is not finished. With
//!                  `auto.create.topics.wait=false` the error is UNKNOWN_TOPIC_OR_PARTITION, as in Apache Kafka, and
//!                  further auto-creating requests get the same error for [`NEW_TOPIC_HIDDEN_FOR`]
//!   internal topic is created with its own settings; LEADER_NOT_AVAILABLE while there are too few brokers for it
//!   unknown id     UNKNOWN_TOPIC_ID
//!   permissions    Describe on each topic, and Create to create it. Otherwise TOPIC_AUTHORIZATION_FAILED, whether or
//!                  not the topic exists. A request for all topics omits unauthorized topics
//!   no leader      LEADER_NOT_AVAILABLE for that partition; replicas on fenced brokers are listed as offline
//!   no listener    LISTENER_NOT_FOUND (LEADER_NOT_AVAILABLE before version 6) for a partition whose leader has no
//!                  listener with the same name as the client's listener
//!   brokers        unfenced brokers are listed with their address on that listener, and so, briefly, are brokers that
//!                  this broker has just lost its connection to. If all brokers are fenced, stopping or unreachable,
//!                  all registered brokers are listed. Instead of sending an empty list, which would make librdkafka
//!                  forget all addresses, the broker closes the connection
//!   replaced       a broker that may have been replaced closes the connection of a client that it has just rejected:
//!                  `stale_leader.rs`
//!   stalled disk   this broker cannot learn of new leaders, so the client must use another. A response about known
//!                  topics omits this broker once it is fenced, and any other request closes the connection
//!
//! A client that loses a leader requests metadata immediately, often before the controller has reacted. If the response
//! contains the old leader, or no leader, librdkafka retries only after a second. So in a multi-broker cluster:
//!   - The response on a long-lived connection is delayed by [`FAILURE_DETECTION_LAG`]. Such a client has most likely
//!     just lost another broker, and this broker is about to notice that too. Strandline's own client is exempt,
//!     because it retries quickly and requests metadata for each scan.
//!   - If this broker has lost its connection to an unfenced broker, the response waits until the controller has fenced
//!     that broker or the connection recovers, for up to [`MAX_FENCING_WAIT`].
//!   - A lost broker briefly stays in the broker list, because librdkafka also waits for a second if one response
//!     contains both a new leader and the removal of the old leader.

use std::collections::HashSet;
use std::time::Duration;

use strandline_common::ids::{NodeId, Uuid};
use strandline_config::broker::AUTO_CREATE_TOPICS_WAIT;
use strandline_metadata::MetadataImage;
use strandline_metadata::image::{BrokerImage, PartitionImage, TopicImage};
use strandline_metadata::plan::CreateTopic;
use strandline_metadata::topic_name;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext, stale_leader};
use crate::LocalNode;
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::topics::InternalTopic;
use crate::metadata::ClusterMetadata;
use crate::partitions::LocalPartitions;
use crate::peers::controller_channel::ControllerChannel;

/// How much later than a client this broker may notice that another broker has stopped.
const FAILURE_DETECTION_LAG: Duration = Duration::from_millis(10);
/// Only connections at least this old have their responses delayed by [`FAILURE_DETECTION_LAG`].
const LONG_LIVED_CONNECTION_AGE: Duration = Duration::from_secs(1);
/// The maximum time to wait for the controller to fence a lost broker. The controller may have to be elected first.
const MAX_FENCING_WAIT: Duration = Duration::from_millis(600);

/// Roughly the time that Apache Kafka takes to create a topic. It covers both requests that librdkafka sends for one
/// lookup.
const NEW_TOPIC_HIDDEN_FOR: Duration = Duration::from_millis(200);

pub(super) async fn handle(
    controller_channel: &ControllerChannel,
    context: &RequestContext,
    request: MetadataRequest,
) -> ApiHandlerOutcome<MetadataResponse> {
    let partitions: &LocalPartitions = context.component();
    let is_disk_hung = *partitions.node.is_disk_hung.borrow();
    // With a stalled disk, this broker cannot apply new metadata. Closing makes the client ask another broker.
    if is_disk_hung && !names_known_topics(&partitions.metadata, &request) {
        return ApiHandlerOutcome::Close("the disk is stalled, so this broker's metadata is stale".to_owned());
    }

    if stale_leader::rejects_metadata(context) {
        return ApiHandlerOutcome::Close("this broker may have been replaced, so its metadata may be stale".to_owned());
    }

    delay_during_failover(partitions, context).await;
    let mut topics = match request.topics {
        None => all(&partitions.metadata, context),
        Some(topics) if context.version == 0 && topics.is_empty() => all(&partitions.metadata, context),
        Some(topics) => {
            let mut described = Vec::with_capacity(topics.len());
            let mut seen = HashSet::with_capacity(topics.len());
            for topic in topics {
                // As in Apache Kafka, a repeated topic is returned once.
                if !seen.insert((topic.name.clone(), topic.topic_id)) {
                    continue;
                }
                let may_create = request.allow_auto_topic_creation || context.version < 4;
                described.push(describe_or_create_topic(controller_channel, topic, may_create, context).await);
            }
            described
        }
    };

    context.connection.usage.note_metadata(partitions.metadata.published_offset());

    // The other brokers list this one until it is fenced. If responses disagree, librdkafka repeatedly removes and adds
    // the broker, which can stall a consumer permanently.
    let omits_itself = is_disk_hung && partitions.node.lease.is_fencing_confirmed();
    let (brokers, controller_id) = partitions.metadata.read(|image| {
        let with_fenced = partitions.lists_fenced_brokers(image, context.listener());
        let listed = image
            .brokers()
            .filter(|broker| with_fenced || !broker.fenced || partitions.is_leader_unreachable(broker.id));
        let listed = listed.filter(|broker| !omits_itself || broker.id != partitions.node.id);
        let brokers: Vec<_> = listed.filter_map(|broker| address_of(broker, context.listener())).collect();
        (brokers, partitions.controller_for_clients(image))
    });

    // An empty broker list would make librdkafka forget all addresses.
    if brokers.is_empty() {
        return ApiHandlerOutcome::Close(format!(
            "no broker with the listener {} has joined the cluster",
            context.listener()
        ));
    }

    for topic in topics.iter_mut().filter(|topic| topic.error_code != ErrorCode::UNKNOWN_TOPIC_ID) {
        let resource = AuthorizerResource::topic(topic.name.as_deref().unwrap_or_default());
        topic.topic_authorized_operations = context.operations(resource, request.include_topic_authorized_operations);
    }

    ApiHandlerOutcome::Reply(MetadataResponse {
        cluster_authorized_operations: context
            .operations(AuthorizerResource::CLUSTER, request.include_cluster_authorized_operations),
        brokers,
        cluster_id: Some(partitions.node.cluster_id.clone()),
        controller_id,
        topics,
        ..Default::default()
    })
}

/// Returns whether a request names at least one topic, and this broker knows them all.
fn names_known_topics(metadata: &ClusterMetadata, request: &MetadataRequest) -> bool {
    let topics = request.topics.as_deref().unwrap_or_default();
    metadata.read(|image| {
        let is_known = |topic: &MetadataRequestTopic| {
            image.topic_by_id(topic.topic_id).or_else(|| image.topic(topic.name.as_deref()?)).is_some()
        };
        !topics.is_empty() && topics.iter().all(is_known)
    })
}

/// Delays the response while the metadata may be about to change. See the module documentation.
async fn delay_during_failover(partitions: &LocalPartitions, context: &RequestContext) {
    let clock = &partitions.node.socket_clock;
    let has_several_brokers = partitions.metadata.read(|image| image.live_brokers().nth(1).is_some());
    // A request on a long-lived connection suggests that the client has just lost another broker, which this broker is
    // about to notice too. librdkafka waits a second after a stale response, but Strandline's client retries quickly.
    if has_several_brokers
        && !context.connection.is_strandline_client()
        && clock.monotonic() >= context.connection.opened_at + LONG_LIVED_CONNECTION_AGE
    {
        clock.sleep(FAILURE_DETECTION_LAG).await;
    }

    // Wait for the controller to fence an unreachable broker, so that the response names the new leaders.
    let deadline = clock.monotonic() + MAX_FENCING_WAIT;
    let has_unfenced_lost_broker = || {
        partitions.metadata.read(|image| image.live_brokers().any(|other| partitions.is_leader_unreachable(other.id)))
    };
    while has_unfenced_lost_broker() && clock.monotonic() < deadline {
        clock.sleep(FAILURE_DETECTION_LAG).await;
    }
}

fn address_of(broker: &BrokerImage, listener: &str) -> Option<MetadataResponseBroker> {
    let endpoint = broker.endpoint(listener)?;
    Some(MetadataResponseBroker {
        node_id: broker.id,
        host: Str::from(endpoint.host.as_str()),
        port: i32::from(endpoint.port),
        rack: broker.rack.as_deref().map(Str::from),
    })
}

fn all(metadata: &ClusterMetadata, context: &RequestContext) -> Vec<MetadataResponseTopic> {
    let mut topics: Vec<MetadataResponseTopic> =
        metadata.read(|image| image.topics().map(|topic| describe(image, topic, context)).collect());
    topics.retain(|topic| {
        context.may(Operation::Describe, AuthorizerResource::topic(topic.name.as_deref().unwrap_or_default()))
    });
    topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    topics
}

async fn describe_or_create_topic(
    controller_channel: &ControllerChannel,
    requested: MetadataRequestTopic,
    may_create: bool,
    context: &RequestContext,
) -> MetadataResponseTopic {
    let metadata = &controller_channel.metadata;
    // If a request identifies a topic by id, the Java client sends an empty name, and others send null.
    let by_name = requested.topic_id == Uuid::ZERO;
    let name = match &requested.name {
        Some(name) if by_name => name.clone(),
        _ => return describe_by_id(metadata, requested, context),
    };

    // The response does not reveal whether the topic exists.
    if !context.authorize(Operation::Describe, AuthorizerResource::topic(&name)) {
        return refuse(requested, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }
    let now = || controller_channel.node.socket_clock.monotonic();
    // With `auto.create.topics.wait=false`, a topic that was just created is briefly reported as unknown.
    if may_create && controller_channel.hidden_topics.lock().get(&name).is_some_and(|until| now() < *until) {
        return refuse(requested, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }

    if let Some(found) = find(metadata, &name, context) {
        return found;
    }
    if topic_name::validate(&name).is_err() {
        return refuse(requested, ErrorCode::INVALID_TOPIC_EXCEPTION);
    }

    if !may_create || !metadata.auto_creates_topics() {
        return refuse(requested, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }
    if !context.may(Operation::Create, AuthorizerResource::CLUSTER)
        && !context.authorize(Operation::Create, AuthorizerResource::topic(&name))
    {
        return refuse(requested, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }

    if let Some(internal) = InternalTopic::find_by_name(&name) {
        if controller_channel.ensure_internal_topic(internal).await.is_err() {
            return refuse(requested, ErrorCode::LEADER_NOT_AVAILABLE);
        }
        return find(metadata, &name, context).unwrap_or_else(|| refuse(requested, ErrorCode::LEADER_NOT_AVAILABLE));
    }

    match controller_channel.create_topic(CreateTopic::auto_created(&name, &controller_channel.node.values())).await {
        // Another client may have created the topic concurrently, which is fine.
        Ok(()) => {}
        Err(refusal) if refusal.code == ErrorCode::TOPIC_ALREADY_EXISTS => {}
        Err(refusal) => return refuse(requested, refusal.code),
    }

    // Emulate Apache Kafka, which creates the topic asynchronously and reports it as unknown in the meantime.
    if !controller_channel.node.values().get(AUTO_CREATE_TOPICS_WAIT) {
        let mut hidden_topics = controller_channel.hidden_topics.lock();
        let now = now();
        hidden_topics.retain(|_, until| now < *until);
        hidden_topics.insert(name, now + NEW_TOPIC_HIDDEN_FOR);
        return refuse(requested, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }

    find(metadata, &name, context).unwrap_or_else(|| refuse(requested, ErrorCode::LEADER_NOT_AVAILABLE))
}

fn describe_by_id(
    metadata: &ClusterMetadata,
    requested: MetadataRequestTopic,
    context: &RequestContext,
) -> MetadataResponseTopic {
    let found =
        metadata.read(|image| image.topic_by_id(requested.topic_id).map(|topic| describe(image, topic, context)));
    let Some(topic) = found else { return refuse(requested, ErrorCode::UNKNOWN_TOPIC_ID) };

    let resource = AuthorizerResource::topic(topic.name.as_deref().unwrap_or_default());
    if !context.authorize(Operation::Describe, resource) {
        let error_code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        // Before version 12 the name may not be null.
        let name = (context.version < 12).then(Str::default);
        return MetadataResponseTopic { error_code, name, topic_id: topic.topic_id, ..Default::default() };
    }
    topic
}

fn refuse(requested: MetadataRequestTopic, error_code: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code,
        is_internal: requested.name.as_deref().is_some_and(topic_name::is_internal),
        name: requested.name,
        topic_id: requested.topic_id,
        ..Default::default()
    }
}

fn find(metadata: &ClusterMetadata, name: &str, context: &RequestContext) -> Option<MetadataResponseTopic> {
    metadata.read(|image| image.topic(name).map(|topic| describe(image, topic, context)))
}

fn describe(image: &MetadataImage, topic: &TopicImage, context: &RequestContext) -> MetadataResponseTopic {
    let node: &LocalNode = context.component();
    // A broker with a stalled disk reports itself as offline.
    let hung_broker_id = node.is_disk_hung.borrow().then_some(node.id);
    let live = |id: NodeId| image.broker(id).filter(|broker| !broker.fenced && Some(id) != hung_broker_id);
    let is_live = |id: NodeId| live(id).is_some();

    let leader_error = |leader: NodeId| match live(leader) {
        None => ErrorCode::LEADER_NOT_AVAILABLE,
        Some(leader) if leader.endpoint(context.listener()).is_some() => ErrorCode::NONE,
        Some(_) if context.version < 6 => ErrorCode::LEADER_NOT_AVAILABLE,
        Some(_) => ErrorCode::LISTENER_NOT_FOUND,
    };

    let describe_partition = |(index, partition): (i32, &PartitionImage)| {
        let leader = partition.leader;
        MetadataResponsePartition {
            partition_index: index,
            error_code: leader_error(leader),
            leader_id: if leader_error(leader).is_none() { leader } else { -1 },
            leader_epoch: partition.leader_epoch,
            replica_nodes: partition.replicas.clone(),
            isr_nodes: partition.isr.clone(),
            offline_replicas: partition.replicas.iter().copied().filter(|id| !is_live(*id)).collect(),
        }
    };

    MetadataResponseTopic {
        name: Some(Str::from(topic.name.as_str())),
        topic_id: topic.id,
        is_internal: topic_name::is_internal(&topic.name),
        partitions: (0..).zip(&topic.partitions).map(describe_partition).collect(),
        ..Default::default()
    }
}
