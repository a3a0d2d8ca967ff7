//! Fetches and commits the offsets of groups.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::{LeaderEpoch, Offset, TopicPartition, Uuid};
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use strandline_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics, OffsetFetchResponse,
};
use strandline_protocol::{ApiKey, ErrorCode, Str};

use super::retrying;
use crate::metadata::MetadataSnapshot;
use crate::network::{BrokerConnectionPurpose, MetadataRequestScope, NetworkClient};

/// The last OffsetCommit and OffsetFetch version that identifies topics by name instead of by id.
const COMMIT_BY_NAME: i16 = 9;
/// The last version of OffsetCommit in which the client can choose the retention time.
const COMMIT_WITH_RETENTION: i16 = 4;
/// The first version of OffsetFetch that can wait for open transactions.
const REQUIRE_STABLE_MIN_VERSION: i16 = 7;

/// A committed offset of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the record before `offset`; -1 if unknown.
    pub leader_epoch: LeaderEpoch,
    /// The committer's metadata.
    pub metadata: String,
    /// The id of the topic that the offset was read from. [`Uuid::ZERO`] means whichever topic has the name at commit
    /// time.
    pub topic_id: Uuid,
}

impl CommittedOffset {
    /// Creates a committed offset without metadata.
    pub fn new(offset: Offset) -> CommittedOffset {
        CommittedOffset { offset, leader_epoch: -1, metadata: String::new(), topic_id: Uuid::ZERO }
    }
}

/// The identity under which offsets are committed: a group member, or a client outside the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupMetadata {
    /// The group.
    pub group: String,
    /// The group generation; -1 for a non-member.
    pub generation: i32,
    /// The member id; empty for a non-member.
    pub member_id: String,
    /// `group.instance.id`
    pub instance_id: Option<String>,
}

impl ConsumerGroupMetadata {
    /// Creates the identity of a non-member, such as a consumer with manually assigned partitions or an admin client.
    pub fn non_member(group: impl Into<String>) -> ConsumerGroupMetadata {
        ConsumerGroupMetadata { group: group.into(), generation: -1, member_id: String::new(), instance_id: None }
    }
}

/// How a lookup treats offsets that are pending in an open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PendingOffsets {
    /// Returns the offsets that were committed before them.
    Ignore,
    /// Waits for the transaction to end (if the broker supports that), so that no record is read twice.
    Await,
}

/// Returns a group's committed offsets for `partitions`, or for all partitions if `None`.
///
/// # Errors
/// The group's error, or the first partition error.
pub fn committed<'a>(
    network: &'a NetworkClient,
    group: &'a str,
    partitions: Option<&'a [TopicPartition]>,
    pending: PendingOffsets,
    within: Duration,
) -> BoxFuture<'a, Result<HashMap<TopicPartition, CommittedOffset>>> {
    let stable = pending == PendingOffsets::Await;
    Box::pin(async move { retrying(network, within, || committed_once(network, group, partitions, stable)).await })
}

/// Fetches committed offsets without retries. With `stable`, pending transactional commits cause a retriable error.
async fn committed_once(
    network: &NetworkClient,
    group: &str,
    partitions: Option<&[TopicPartition]>,
    stable: bool,
) -> Result<HashMap<TopicPartition, CommittedOffset>> {
    let coordinator = network.coordinator(group).await?;
    let connection = network
        .connection_for(coordinator, BrokerConnectionPurpose::Group)
        .await
        .inspect_err(|_| network.forget_coordinator(group))?;

    let version = connection.version_up_to(ApiKey::OffsetFetch, COMMIT_BY_NAME)?;
    let request = committed_request(group, partitions, stable, version);
    let response = connection
        .call_at(&request, version, network.config().request_timeout)
        .await
        .inspect_err(|_| network.forget_coordinator(group))?;
    read_committed(group, response).inspect_err(|error| forget_if_moved(network, group, error))
}

/// Builds the OffsetFetch request for `partitions`, or for all partitions if `None`.
pub fn committed_request(
    group: &str,
    partitions: Option<&[TopicPartition]>,
    stable: bool,
    version: i16,
) -> OffsetFetchRequest {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for partition in partitions.unwrap_or_default() {
        topics.entry(&partition.topic).or_default().push(partition.partition);
    }

    // Version 8 moved the topics into a list of groups.
    if version >= 8 {
        let topics = topics.into_iter().map(|(name, partition_indexes)| OffsetFetchRequestTopics {
            name: name.into(),
            partition_indexes,
            ..Default::default()
        });
        let topics = partitions.is_some().then(|| topics.collect());
        let group = OffsetFetchRequestGroup { group_id: group.into(), topics, ..Default::default() };
        OffsetFetchRequest { groups: vec![group], require_stable: stable, ..Default::default() }
    } else {
        let topics = topics
            .into_iter()
            .map(|(name, partition_indexes)| OffsetFetchRequestTopic { name: name.into(), partition_indexes });
        let topics = partitions.is_some().then(|| topics.collect());
        OffsetFetchRequest {
            group_id: group.into(),
            topics,
            require_stable: stable && version >= REQUIRE_STABLE_MIN_VERSION,
            ..Default::default()
        }
    }
}

/// Returns the committed offsets in a response.
///
/// # Errors
/// The group's error, or the first partition error.
pub fn read_committed(group: &str, response: OffsetFetchResponse) -> Result<HashMap<TopicPartition, CommittedOffset>> {
    // Depending on the version, the topics are either at the top level or inside the only group.
    let mut code = response.error_code;
    let mut entries: Vec<(Str, i32, Offset, LeaderEpoch, Option<Str>, ErrorCode)> = Vec::new();
    for topic in response.topics {
        for partition in topic.partitions {
            let name = topic.name.clone();
            let epoch = partition.committed_leader_epoch;
            entries.push((
                name,
                partition.partition_index,
                partition.committed_offset,
                epoch,
                partition.metadata,
                partition.error_code,
            ));
        }
    }
    for group in response.groups {
        code = group.error_code;
        for topic in group.topics {
            for partition in topic.partitions {
                let name = topic.name.clone();
                let epoch = partition.committed_leader_epoch;
                entries.push((
                    name,
                    partition.partition_index,
                    partition.committed_offset,
                    epoch,
                    partition.metadata,
                    partition.error_code,
                ));
            }
        }
    }
    check(ApiKey::OffsetFetch, code, || format!("offsets of group {group}"))?;

    let mut found = HashMap::new();
    for (topic, partition, offset, leader_epoch, metadata, code) in entries {
        let partition = TopicPartition::new(topic.to_string(), partition);
        check(ApiKey::OffsetFetch, code, || format!("offset of group {group} in {partition}"))?;
        // An offset of -1 means that nothing is committed.
        if offset >= 0 {
            let metadata = metadata.map(String::from).unwrap_or_default();
            found.insert(partition, CommittedOffset { offset, leader_epoch, metadata, topic_id: Uuid::ZERO });
        }
    }
    Ok(found)
}

/// Drops the offsets of topics that have been recreated, because committing them would skip records in the new topics.
pub fn of_current_topics(
    view: &MetadataSnapshot,
    mut offsets: HashMap<TopicPartition, CommittedOffset>,
) -> HashMap<TopicPartition, CommittedOffset> {
    let is_recreated =
        |read_from: Uuid, current: Uuid| read_from != current && !read_from.is_zero() && !current.is_zero();
    for (partition, _) in offsets.extract_if(|name, offset| is_recreated(offset.topic_id, view.topic_id(&name.topic))) {
        tracing::warn!(%partition, "the topic was recreated, so the old topic's offset was not committed");
    }
    offsets
}

/// Commits the offsets [of current topics](of_current_topics), without retries. The cached metadata may be stale, so
/// topic ids are also sent for the broker to check, if it supports them.
///
/// # Errors
/// The first partition error. After [`ErrorCode::REBALANCE_IN_PROGRESS`], [`ErrorCode::ILLEGAL_GENERATION`] or
/// [`ErrorCode::UNKNOWN_MEMBER_ID`], the member may no longer own these partitions.
pub fn commit_once<'a>(
    network: &'a NetworkClient,
    committer: &'a ConsumerGroupMetadata,
    offsets: &'a HashMap<TopicPartition, CommittedOffset>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let view = network.view();
        let offsets = &of_current_topics(&view, offsets.clone());
        if offsets.is_empty() {
            return Ok(());
        }

        let group = committer.group.as_str();
        let coordinator = network.coordinator(group).await?;
        let connection = network
            .connection_for(coordinator, BrokerConnectionPurpose::Group)
            .await
            .inspect_err(|_| network.forget_coordinator(group))?;

        let topic_ids = offsets.iter().filter(|(_, offset)| !offset.topic_id.is_zero());
        let topic_ids: HashMap<&str, Uuid> =
            topic_ids.map(|(name, offset)| (name.topic.as_str(), offset.topic_id)).collect();
        let id_of = |topic: &str| topic_ids.get(topic).copied().unwrap_or_else(|| view.topic_id(topic));
        let by_id = !topic_ids.is_empty() && offsets.keys().all(|name| !id_of(&name.topic).is_zero());
        let retention = network.config().offset_retention;
        // Only old versions have a retention time. The version after `COMMIT_BY_NAME` needs every topic's id.
        let max_version = if retention.is_some() { COMMIT_WITH_RETENTION } else { COMMIT_BY_NAME + i16::from(by_id) };
        let version = connection.version_up_to(ApiKey::OffsetCommit, max_version)?;

        let mut request = commit_request(committer, offsets, version);
        if let Some(retention) = retention {
            request.retention_time_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
        }
        for topic in &mut request.topics {
            topic.topic_id = id_of(&topic.name);
        }

        let mut response = connection
            .call_at(&request, version, network.config().request_timeout)
            .await
            .inspect_err(|_| network.forget_coordinator(group))?;

        // A response by id has no topic names, which error messages need.
        let names: HashMap<Uuid, &Str> = request.topics.iter().map(|topic| (topic.topic_id, &topic.name)).collect();
        for topic in response.topics.iter_mut().filter(|topic| topic.name.is_empty()) {
            topic.name = names.get(&topic.topic_id).copied().cloned().unwrap_or_default();
        }
        check_committed(group, &response).inspect_err(|error| forget_if_moved(network, group, error))
    })
}

/// Builds the OffsetCommit request.
pub fn commit_request(
    committer: &ConsumerGroupMetadata,
    offsets: &HashMap<TopicPartition, CommittedOffset>,
    version: i16,
) -> OffsetCommitRequest {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for (partition, committed) in offsets {
        topics.entry(&partition.topic).or_default().push(OffsetCommitRequestPartition {
            partition_index: partition.partition,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch,
            committed_metadata: Some(committed.metadata.as_str().into()),
        });
    }

    let topics = topics.into_iter().map(|(name, partitions)| OffsetCommitRequestTopic {
        name: name.into(),
        partitions,
        ..Default::default()
    });
    OffsetCommitRequest {
        group_id: committer.group.as_str().into(),
        generation_id_or_member_epoch: committer.generation,
        member_id: committer.member_id.as_str().into(),
        // Version 7 added static membership (KIP-345).
        group_instance_id: if version >= 7 { committer.instance_id.as_deref().map(Str::from) } else { None },
        topics: topics.collect(),
        ..Default::default()
    }
}

/// Checks that every partition in the response was committed.
///
/// # Errors
/// The error of the first partition that was not committed.
pub fn check_committed(group: &str, response: &OffsetCommitResponse) -> Result<()> {
    for topic in &response.topics {
        for partition in &topic.partitions {
            let name = &topic.name;
            let index = partition.partition_index;
            // Report a deleted topic with the same error, whether the request used topic ids or names.
            let code = match partition.error_code {
                ErrorCode::UNKNOWN_TOPIC_ID => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                code => code,
            };
            check(ApiKey::OffsetCommit, code, || format!("commit of group {group} in {name}-{index}"))?;
        }
    }
    Ok(())
}

/// Commits offsets, retrying for up to `within`. Fails immediately if a topic has been deleted.
///
/// # Errors
/// The errors of [`commit_once`].
pub fn commit<'a>(
    network: &'a NetworkClient,
    committer: &'a ConsumerGroupMetadata,
    offsets: &'a HashMap<TopicPartition, CommittedOffset>,
    within: Duration,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let topics: Vec<Arc<str>> = {
            let names: BTreeSet<&str> = offsets.keys().map(|partition| partition.topic.as_str()).collect();
            names.into_iter().map(Arc::from).collect()
        };

        // An outer error is retried, whereas an inner error is final.
        let attempt = || async {
            let Err(error) = commit_once(network, committer, offsets).await else { return Ok(Ok(())) };
            if error.is_missing_topic() {
                // The coordinator may not know a new topic yet, so check the metadata before giving up.
                let view = network.refresh(MetadataRequestScope::Topics(&topics)).await?;
                if topics.iter().any(|topic| !view.topics.contains_key(topic)) {
                    return Ok(Err(error));
                }
            }
            Err(error)
        };
        retrying(network, within, attempt).await?
    })
}

/// Adds the likely cause and a remedy to the error for a member's rejected commit.
pub fn with_commit_advice(error: ClientError) -> ClientError {
    let advice = match error.code() {
        Some(
            ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::STALE_MEMBER_EPOCH
            | ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::GROUP_ID_NOT_FOUND,
        ) => {
            "the group has rebalanced without this consumer, and other members may read its records again. This \
             happens if it is not polled for max.poll.interval.ms: poll more often, lower max.poll.records, or raise \
             the interval"
        }
        Some(ErrorCode::REBALANCE_IN_PROGRESS) => "poll to complete the rebalance, then commit again",
        _ => return error,
    };

    match error {
        ClientError::Kafka { code, context, message: None } => {
            ClientError::Kafka { code, context, message: Some(advice.into()) }
        }
        other => other,
    }
}

/// Converts a coordinator's error code to an error, and removes the coordinator from the cache if the broker is not the
/// coordinator.
pub fn group_error(
    api: ApiKey,
    network: &NetworkClient,
    group: &str,
    code: ErrorCode,
    context: impl FnOnce() -> String,
) -> Result<()> {
    check(api, code, context).inspect_err(|error| forget_if_moved(network, group, error))
}

fn check(api: ApiKey, code: ErrorCode, context: impl FnOnce() -> String) -> Result<()> {
    if code == ErrorCode::NONE { Ok(()) } else { Err(ClientError::kafka(code, context()).for_request(api)) }
}

fn forget_if_moved(network: &NetworkClient, group: &str, error: &ClientError) {
    if matches!(error.code(), Some(ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE)) {
        network.forget_coordinator(group);
    }
}
