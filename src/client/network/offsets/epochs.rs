//! Looks up where leader epochs end, which tells a reader whether records that it has read were truncated (KIP-320).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use strandline_common::ids::{LeaderEpoch, NodeId, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use strandline_protocol::{ApiKey, ErrorCode};

use super::retrying;
use crate::network::{MetadataRequestScope, NetworkClient};

/// The first version of OffsetForLeaderEpoch that clients may send.
const MIN_CLIENT_VERSION: i16 = 3;

/// A request for the end offset of one leader epoch.
#[derive(Debug, Clone)]
pub struct EpochQuery {
    /// The partition.
    pub partition: TopicPartition,
    /// The partition's current leader epoch, as far as the caller knows. An earlier leader does not answer.
    pub leader_epoch: LeaderEpoch,
    /// The epoch to look up.
    pub epoch: LeaderEpoch,
}

/// Returns, for each partition, the leader's largest epoch up to the requested one, and its end offset. Both are -1 if
/// there is none. A partition is omitted if its leader is too old to support the request.
///
/// # Errors
/// The last attempt's error, if no attempt succeeds before `within` has elapsed.
pub fn epoch_ends<'a>(
    network: &'a NetworkClient,
    queries: &'a [EpochQuery],
    within: Duration,
) -> BoxFuture<'a, Result<HashMap<TopicPartition, EpochEndOffset>>> {
    Box::pin(async move {
        let names: BTreeSet<&str> = queries.iter().map(|query| query.partition.topic.as_str()).collect();
        let topics: Vec<Arc<str>> = names.into_iter().map(Arc::from).collect();
        retrying(network, within, || epoch_ends_once(network, &topics, queries)).await
    })
}

async fn epoch_ends_once(
    network: &NetworkClient,
    topics: &[Arc<str>],
    queries: &[EpochQuery],
) -> Result<HashMap<TopicPartition, EpochEndOffset>> {
    let error = |code, partition: &TopicPartition| ClientError::kafka(code, format!("leader epochs of {partition}"));
    let view = network.refresh(MetadataRequestScope::Topics(topics)).await?;

    let mut queries_by_leader: HashMap<NodeId, Vec<EpochQuery>> = HashMap::new();
    for query in queries {
        let (leader, epoch) = view.leader_or_error(&query.partition).map_err(|code| error(code, &query.partition))?;
        let leader_epoch = epoch.max(query.leader_epoch);
        queries_by_leader.entry(leader).or_default().push(EpochQuery { leader_epoch, ..query.clone() });
    }

    let calls = queries_by_leader.iter().map(|(leader, queries)| epoch_ends_at(network, *leader, queries));
    let ends: HashMap<_, _> = try_join_all(calls).await?.into_iter().flatten().flatten().collect();
    match ends.iter().find(|(_, end)| end.error_code != ErrorCode::NONE) {
        Some((partition, end)) => Err(error(end.error_code, partition)),
        None => Ok(ends),
    }
}

/// Sends one OffsetForLeaderEpoch request to a leader. Returns `None` if the broker is too old to support it.
///
/// # Errors
/// Connection errors. A partition's own error is in its result.
pub async fn epoch_ends_at(
    network: &NetworkClient,
    leader: NodeId,
    queries: &[EpochQuery],
) -> Result<Option<HashMap<TopicPartition, EpochEndOffset>>> {
    let connection = network.connection(leader).await?;
    let version = match connection.version(ApiKey::OffsetForLeaderEpoch) {
        Ok(version) if version >= MIN_CLIENT_VERSION => version,
        _ => return Ok(None),
    };

    let mut topics: BTreeMap<&str, Vec<OffsetForLeaderPartition>> = BTreeMap::new();
    for query in queries {
        topics.entry(&query.partition.topic).or_default().push(OffsetForLeaderPartition {
            partition: query.partition.partition,
            current_leader_epoch: query.leader_epoch,
            leader_epoch: query.epoch,
        });
    }
    let topics = topics.into_iter().map(|(topic, partitions)| OffsetForLeaderTopic { topic: topic.into(), partitions });
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: topics.collect() };
    let response = connection.call_at(&request, version, network.config().request_timeout).await?;

    let ends = response.topics.into_iter().flat_map(|topic| {
        let name = topic.topic.to_string();
        topic.partitions.into_iter().map(move |end| (TopicPartition::new(name.clone(), end.partition), end))
    });
    Ok(Some(ends.collect()))
}
