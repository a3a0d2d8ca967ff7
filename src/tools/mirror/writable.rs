//! Code shared by promotion and failover: deciding when `_schemas` becomes writable, and probing leaders for a topic's
//! state.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use strandline_admin::Admin;
use strandline_common::ids::{NodeId, TopicPartition};
use strandline_config::mirror::STOPPED;
use strandline_config::topic as key;
use strandline_connection::ClientError;
use strandline_network::{MetadataRequestScope, NetworkClient, offsets};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::produce::PartitionProduceResponse;

use super::configs;
use super::partition_copy::Append;
use super::requests::{self, Ticket};
use super::topics::{Copies, partitions_of};
use super::{CALL_TIMEOUT, MirrorError, SCHEMAS};

/// Each partition leader's response, by topic and in partition order. An entry is `None` if the leader did not respond.
pub(super) type Responses = BTreeMap<String, Vec<Option<PartitionProduceResponse>>>;

/// Fails with these per-topic error messages, unless there are none.
pub(super) fn fail_with(topics: BTreeMap<String, String>) -> Result<(), MirrorError> {
    if topics.is_empty() { Ok(()) } else { Err(MirrorError::Topics(topics)) }
}

/// Returns `chosen`, with `_schemas` included if it should stop too. `_schemas` stops if it was named explicitly, or
/// together with the last other mirror topic, ignoring topics `deleted` on the source.
pub(super) fn with_schemas(
    copies: &Copies,
    mut chosen: BTreeSet<String>,
    names_schemas: bool,
    deleted: &BTreeSet<String>,
) -> Vec<String> {
    chosen.remove(SCHEMAS);
    let left: Vec<&String> =
        copies.read_only_topics().filter(|name| !chosen.contains(*name) && !deleted.contains(*name)).collect();
    if left.iter().any(|name| *name == SCHEMAS) && (names_schemas || left.len() == 1) {
        chosen.insert(SCHEMAS.to_owned());
    }
    Vec::from_iter(chosen)
}

/// Sets `mirror.state` of topics, and returns the errors by topic.
pub(super) async fn set_state(
    target: &Admin,
    topics: &[String],
    state: &str,
) -> Result<BTreeMap<String, ClientError>, MirrorError> {
    let edits = topics.iter().map(|name| (name.clone(), configs::setting([(key::MIRROR_STATE.name(), state)])));
    configs::alter(target, &edits.collect()).await
}

/// Stops mirror topics without recording their end offsets.
pub(super) async fn stop(target: &Admin, topics: &[String]) -> Result<(), MirrorError> {
    let errors = set_state(target, topics, STOPPED).await?;
    fail_with(errors.into_iter().map(|(name, error)| (name, format!("the target: {error}"))).collect())
}

/// Waits until each leader of these stopped topics accepts writes.
pub(super) async fn until_writable(target: &Admin, topics: &[String]) -> Result<(), MirrorError> {
    let writable =
        offsets::retrying(target.network(), 3 * CALL_TIMEOUT, || check_writable(target.network(), topics)).await;
    writable.map_err(MirrorError::Target)
}

/// Fails with a retriable error unless every leader of these topics rejects mirror appends.
async fn check_writable(target: &NetworkClient, topics: &[String]) -> Result<(), ClientError> {
    for (topic, responses) in probe_leaders(target, topics).await? {
        for (index, response) in (0..).zip(responses) {
            let id = TopicPartition::new(topic.as_str(), index);
            match response.map(|response| response.error_code) {
                Some(ErrorCode::POLICY_VIOLATION) => {}
                Some(code @ ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                    return Err(ClientError::kafka(code, format!("{id} is stopped, but cannot be checked")));
                }
                _ => {
                    let message = "it is stopped, but has no leader that accepts writes yet";
                    return Err(ClientError::with_message(
                        ErrorCode::LEADER_NOT_AVAILABLE,
                        id.to_string(),
                        Some(message),
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Probes the leaders of these topics with an append that can never succeed. Each response's error code reveals the
/// state of its partition. Topics that do not exist are omitted.
pub(super) async fn probe_leaders(target: &NetworkClient, topics: &[String]) -> Result<Responses, ClientError> {
    let names: Vec<Arc<str>> = topics.iter().map(|name| name.as_str().into()).collect();
    let view = target.refresh(MetadataRequestScope::Topics(&names)).await?;
    let topics: Vec<_> = names.iter().filter_map(|name| view.topics.get(name)).collect();

    let mut by_leader: BTreeMap<NodeId, Vec<Ticket>> = BTreeMap::new();
    for topic in &topics {
        for id in partitions_of(&topic.name, topic.partitions.len() as i32) {
            let Some((leader, leader_epoch)) = view.leader(&id.topic, id.partition) else { continue };
            let ticket = Ticket { id: Arc::new(id), topic_id: topic.id, generation: 0, leader_epoch, offset: -1 };
            by_leader.entry(leader).or_default().push(ticket);
        }
    }

    let probes = join_all(by_leader.iter().map(|(leader, tickets)| probe_leader(target, *leader, tickets))).await;
    let mut by_partition: HashMap<&TopicPartition, _> = HashMap::new();
    for (tickets, leader_probes) in by_leader.values().zip(probes) {
        by_partition.extend(tickets.iter().map(|ticket| &*ticket.id).zip(leader_probes));
    }

    let mut responses = Responses::new();
    for topic in topics {
        let ids = partitions_of(&topic.name, topic.partitions.len() as i32);
        responses.insert(topic.name.to_string(), ids.map(|id| by_partition.remove(&id).flatten()).collect());
    }
    Ok(responses)
}

/// Probes one leader. Returns no responses if the leader fails or hangs, so that it cannot block the others.
async fn probe_leader(
    target: &NetworkClient,
    leader: NodeId,
    tickets: &[Ticket],
) -> Vec<Option<PartitionProduceResponse>> {
    let probe = Append { expected_end: -1, log_start: 0, batches: Bytes::new(), records: 0 };
    tokio::select! {
        answers = requests::append(target, leader, tickets, vec![probe; tickets.len()]) => answers.unwrap_or_default(),
        () = target.connector().clock.sleep(CALL_TIMEOUT) => Vec::new(),
    }
}
