//! The copier's requests. Each goes to one leader, covers many partitions, and is not retried here.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};
use strandline_connection::{ClientError, Result};
use strandline_network::fetch::FetchBatchesRequest;
use strandline_network::offsets::{EARLIEST, IsolationLevel, LATEST, list_offsets};
use strandline_network::{BrokerConnectionPurpose, NetworkClient};
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use strandline_protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use strandline_protocol::messages::produce::{
    MirrorAppend, PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use strandline_protocol::{ApiKey, ErrorCode};

use super::CALL_TIMEOUT;
use super::partition_copy::Append;

/// The first version of Fetch that identifies topics by id.
const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 13;
/// The maximum size of a fetch response, in bytes. `PARTITION_BYTES` is the limit per partition.
const FETCH_BYTES: i32 = 8 << 20;
pub(super) const PARTITION_BYTES: i32 = 2 << 20;

/// Identifies a partition in a request, with a snapshot of its copy's state when the request was sent.
#[derive(Debug, Clone)]
pub(super) struct Ticket {
    pub(super) id: Arc<TopicPartition>,
    /// The topic id in the cluster that receives the request.
    pub(super) topic_id: Uuid,
    pub(super) generation: u64,
    /// The leader's epoch.
    pub(super) leader_epoch: LeaderEpoch,
    /// The copy's next fetch offset.
    pub(super) offset: Offset,
}

/// Each partition's response, in request order. An entry is `None` if the broker omitted that partition.
pub(super) type PartitionResponses<T> = Result<Vec<Option<T>>>;

/// Groups consecutive request items by topic.
fn by_topic<T>(items: impl IntoIterator<Item = (Ticket, T)>) -> Vec<(Ticket, Vec<T>)> {
    let mut topics: Vec<(Ticket, Vec<T>)> = Vec::new();
    for (ticket, item) in items {
        match topics.last_mut().filter(|(first, _)| first.id.topic == ticket.id.topic) {
            Some((_, items)) => items.push(item),
            None => topics.push((ticket, vec![item])),
        }
    }
    topics
}

/// Appends to mirror partitions, and waits for their replicas.
pub(super) async fn append(
    target: &NetworkClient,
    leader: NodeId,
    tickets: &[Ticket],
    appends: Vec<Append>,
) -> PartitionResponses<PartitionProduceResponse> {
    let partition = |(ticket, append): (&Ticket, Append)| {
        let mirror = MirrorAppend { is_set: true, expected_end: append.expected_end, log_start: append.log_start };
        let data = PartitionProduceData { index: ticket.id.partition, records: Some(append.batches.into()), mirror };
        (ticket.clone(), data)
    };
    let topic = |(first, partition_data): (Ticket, _)| TopicProduceData {
        name: first.id.topic.as_str().into(),
        topic_id: first.topic_id,
        partition_data,
    };
    let topic_data = by_topic(tickets.iter().zip(appends).map(partition)).into_iter().map(topic).collect();
    let request =
        ProduceRequest { transactional_id: None, acks: -1, timeout_ms: CALL_TIMEOUT.as_millis() as i32, topic_data };

    // Use the connection for long-running requests, because this one waits for replication.
    let response = target.connection_for(leader, BrokerConnectionPurpose::Fetch).await?.call(&request).await?;

    let mut responses = HashMap::new();
    for topic in response.responses {
        responses.extend(
            topic.partition_responses.into_iter().map(|partition| ((topic.topic_id, partition.index), partition)),
        );
    }
    Ok(tickets.iter().map(|ticket| responses.remove(&(ticket.topic_id, ticket.id.partition))).collect())
}

/// Queries the end offset of a leader epoch in each partition.
pub(super) async fn epoch_ends(
    source: &NetworkClient,
    leader: NodeId,
    tickets: &[Ticket],
    epochs: Vec<LeaderEpoch>,
) -> PartitionResponses<EpochEndOffset> {
    let partition = |(ticket, leader_epoch): (&Ticket, LeaderEpoch)| {
        let partition = ticket.id.partition;
        let current_leader_epoch = ticket.leader_epoch;
        (ticket.clone(), OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch })
    };
    let topic =
        |(first, partitions): (Ticket, _)| OffsetForLeaderTopic { topic: first.id.topic.as_str().into(), partitions };
    let topics = by_topic(tickets.iter().zip(epochs).map(partition)).into_iter().map(topic).collect();
    // A replica id of -1 identifies a consumer.
    let response = source.call(leader, &OffsetForLeaderEpochRequest { replica_id: -1, topics }).await?;

    let mut responses = HashMap::new();
    for topic in response.topics {
        let named = |end: EpochEndOffset| (TopicPartition::new(&*topic.topic, end.partition), end);
        responses.extend(topic.partitions.into_iter().map(named));
    }
    Ok(tickets.iter().map(|ticket| responses.remove(&*ticket.id)).collect())
}

/// Fetches committed records. The broker waits for them up to `max_wait`.
pub(super) async fn fetch(
    source: &NetworkClient,
    leader: NodeId,
    tickets: &[Ticket],
    max_wait: Duration,
) -> PartitionResponses<PartitionData> {
    let connection = source.connection_for(leader, BrokerConnectionPurpose::Fetch).await?;
    let mut version = connection.version(ApiKey::Fetch)?;
    // A topic without an id must be fetched by name, which only older Fetch versions support.
    if tickets.iter().any(|ticket| ticket.topic_id.is_zero()) {
        version = version.min(FIRST_VERSION_WITH_TOPIC_IDS - 1);
    }

    let partition = |ticket: &Ticket| {
        let partition = FetchPartition {
            partition: ticket.id.partition,
            current_leader_epoch: ticket.leader_epoch,
            fetch_offset: ticket.offset,
            partition_max_bytes: PARTITION_BYTES,
            ..FetchPartition::default()
        };
        (ticket.clone(), partition)
    };
    let topic = |(first, partitions): (Ticket, _)| FetchTopic {
        topic: first.id.topic.as_str().into(),
        topic_id: first.topic_id,
        partitions,
    };
    let request = FetchRequest {
        max_wait_ms: max_wait.as_millis() as i32,
        min_bytes: 1,
        max_bytes: FETCH_BYTES,
        // Isolation level 1 is READ_COMMITTED.
        isolation_level: 1,
        topics: by_topic(tickets.iter().map(partition)).into_iter().map(topic).collect(),
        ..FetchRequest::default()
    };

    let response = connection.call_at(&request, version, source.config().request_timeout + max_wait).await?;
    if response.error_code != ErrorCode::NONE {
        return Err(ClientError::kafka(response.error_code, "Fetch"));
    }

    // Depending on the version, a response identifies topics by id or by name.
    let names: HashMap<Uuid, &str> = tickets.iter().map(|ticket| (ticket.topic_id, ticket.id.topic.as_str())).collect();
    let (keys, partitions): (Vec<_>, Vec<_>) =
        response.responses.into_iter().map(|topic| ((topic.topic, topic.topic_id), topic.partitions)).unzip();
    let mut responses = HashMap::with_capacity(tickets.len());
    for ((name, id), partitions) in keys.iter().zip(partitions) {
        let name =
            if version >= FIRST_VERSION_WITH_TOPIC_IDS { names.get(id).copied().unwrap_or_default() } else { &**name };
        responses.extend(partitions.into_iter().map(|data| ((name, data.partition_index), data)));
    }
    Ok(tickets.iter().map(|ticket| responses.remove(&(ticket.id.topic.as_str(), ticket.id.partition))).collect())
}

/// Returns each partition's range from its log start to its high watermark.
pub(super) async fn ranges(source: &NetworkClient, tickets: &[Ticket]) -> PartitionResponses<Range<Offset>> {
    let list = async |time| {
        let wanted = tickets.iter().map(|ticket| (TopicPartition::clone(&ticket.id), time)).collect();
        list_offsets(source, &wanted, IsolationLevel::ReadUncommitted, CALL_TIMEOUT).await
    };
    let starts = list(EARLIEST).await?;
    let ends = list(LATEST).await?;
    Ok(tickets.iter().map(|ticket| Some(starts.get(&*ticket.id)?.offset..ends.get(&*ticket.id)?.offset)).collect())
}

/// Returns the partition's last stable offset if there are no batches between the ticket's offset and that offset.
pub(super) async fn end_of_gap(source: &Arc<NetworkClient>, ticket: &Ticket) -> Result<Option<Offset>> {
    let partition = TopicPartition::clone(&ticket.id);
    let offset = ticket.offset;
    let fetch = FetchBatchesRequest { partition, offset, max_bytes: 1, read_committed: true, check_crcs: false };
    let fetched = fetch.fetch(source, CALL_TIMEOUT).await?;
    Ok(fetched.batches.is_empty().then_some(fetched.end))
}
