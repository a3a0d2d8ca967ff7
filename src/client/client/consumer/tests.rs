//! Consumer tests against a fake broker with a log and a scripted group coordinator.

mod leaders;
mod trouble;

use std::collections::HashMap;

use strandline_common::clock::ManualClock;
use strandline_config::ConfigScope;
use strandline_connection::testing::{FakeBroker, ScriptedResponse, TOPIC_ID, connector, values, while_time_passes};
use strandline_network::offsets::{CommittedOffset, LATEST};
use strandline_protocol::messages::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use strandline_protocol::messages::find_coordinator::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use strandline_protocol::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use strandline_protocol::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use strandline_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
};
use strandline_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_record::{BatchBuilder, BatchOptions};

use super::assignor::PartitionAssignor;
use super::*;

/// The number of records in each batch of the log.
const PER_BATCH: i64 = 4;

/// The state of the broker, and its scripted responses.
#[derive(Default)]
pub(super) struct FakeState {
    /// The start and end offset of each partition's log.
    logs: HashMap<i32, (i64, i64)>,
    committed: HashMap<i32, i64>,
    generation: i32,
    /// The responses to the next heartbeats.
    heartbeat: Vec<ErrorCode>,
    /// If set, the partitions that SyncGroup returns instead of the assignment that the member computed as leader.
    share: Option<Vec<i32>>,
    owned: Vec<Vec<TopicPartition>>,
    commits: usize,
    left: usize,
}

fn batch(base_offset: i64) -> bytes::Bytes {
    let mut builder = BatchBuilder::new(BatchOptions { base_offset, leader_epoch: 1, ..BatchOptions::default() });
    for offset in base_offset..base_offset + PER_BATCH {
        builder.append(offset, None, Some(offset.to_string().as_bytes()), std::iter::empty());
    }
    builder.build().unwrap()
}

pub(super) fn serve(broker: &FakeBroker, state: FakeState) -> Arc<Mutex<FakeState>> {
    let state = Arc::new(Mutex::new(state));
    let shared = || state.clone();
    broker.on(|request: FindCoordinatorRequest, _| {
        let key = request.coordinator_keys[0].clone();
        let found = Coordinator { key, node_id: 1, host: "fake".into(), port: 9092, ..Default::default() };
        ScriptedResponse::Reply(FindCoordinatorResponse { coordinators: vec![found], ..Default::default() })
    });
    let handler_state = shared();
    broker.on(move |request: ListOffsetsRequest, _| {
        let state = handler_state.lock();
        let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
            name: topic.name.clone(),
            partitions: topic
                .partitions
                .iter()
                .map(|requested| {
                    let (start, end) = state.logs[&requested.partition_index];
                    // Timestamps equal offsets here.
                    let offset = match requested.timestamp {
                        LATEST => end,
                        EARLIEST => start,
                        time if time < end => time.max(start),
                        _ => -1,
                    };
                    let partition_index = requested.partition_index;
                    ListOffsetsPartitionResponse { partition_index, offset, ..Default::default() }
                })
                .collect(),
        });
        ScriptedResponse::Reply(ListOffsetsResponse { topics: topics.collect(), ..Default::default() })
    });
    let handler_state = shared();
    let mut session: HashMap<i32, i64> = HashMap::new();
    broker.on(move |request: FetchRequest, _| {
        let state = handler_state.lock();
        if request.session_epoch == 0 {
            session.clear();
        }
        for topic in &request.forgotten_topics_data {
            for index in &topic.partitions {
                session.remove(index);
            }
        }
        for topic in &request.topics {
            assert_eq!(topic.topic_id, TOPIC_ID);
            session.extend(topic.partitions.iter().map(|requested| (requested.partition, requested.fetch_offset)));
        }
        let mut partitions = Vec::new();
        for (index, from) in &session {
            let (start, end) = state.logs[index];
            let mut data = PartitionData { partition_index: *index, ..Default::default() };
            (data.high_watermark, data.last_stable_offset, data.log_start_offset) = (end, end, start);
            if *from < start || *from > end {
                data.error_code = ErrorCode::OFFSET_OUT_OF_RANGE;
            } else if *from < end {
                data.records = Some(batch(from - from % PER_BATCH).into());
            } else if request.session_epoch > 0 {
                continue;
            }
            partitions.push(data);
        }
        let has_data = partitions.iter().any(|data| data.records.is_some() || data.error_code != ErrorCode::NONE);
        let topic = FetchableTopicResponse { topic_id: TOPIC_ID, partitions, ..Default::default() };
        let response = FetchResponse { session_id: 77, responses: vec![topic], ..Default::default() };
        let wait = Duration::from_millis(if has_data { 0 } else { request.max_wait_ms as u64 });
        ScriptedResponse::Later(wait, response)
    });
    let handler_state = shared();
    broker.on(move |request: OffsetFetchRequest, _| {
        assert!(request.require_stable, "offsets of open transactions are waited for");
        let state = handler_state.lock();
        let group = &request.groups[0];
        let topics = group.topics.iter().flatten().map(|topic| OffsetFetchResponseTopics {
            name: topic.name.clone(),
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| OffsetFetchResponsePartitions {
                    partition_index: *index,
                    committed_offset: state.committed.get(index).copied().unwrap_or(-1),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        });
        let answer = OffsetFetchResponseGroup { topics: topics.collect(), ..Default::default() };
        ScriptedResponse::Reply(OffsetFetchResponse { groups: vec![answer], ..Default::default() })
    });
    let handler_state = shared();
    broker.on(move |request: OffsetCommitRequest, _| {
        let mut state = handler_state.lock();
        state.commits += 1;
        let mut topics = Vec::new();
        for topic in &request.topics {
            let mut partitions = Vec::new();
            for requested in &topic.partitions {
                state.committed.insert(requested.partition_index, requested.committed_offset);
                let partition_index = requested.partition_index;
                partitions.push(OffsetCommitResponsePartition { partition_index, ..Default::default() });
            }
            topics.push(OffsetCommitResponseTopic { name: topic.name.clone(), partitions, ..Default::default() });
        }
        ScriptedResponse::Reply(OffsetCommitResponse { topics, ..Default::default() })
    });
    let handler_state = shared();
    broker.on(move |request: JoinGroupRequest, _| {
        if request.member_id.is_empty() {
            let error_code = ErrorCode::MEMBER_ID_REQUIRED;
            return ScriptedResponse::Reply(JoinGroupResponse {
                error_code,
                member_id: "m-1".into(),
                ..Default::default()
            });
        }
        let mut state = handler_state.lock();
        state.generation += 1;
        let offered = &request.protocols[0];
        let member =
            protocol::read_subscription(PartitionAssignor::CooperativeSticky, "m-1", None, offered.metadata.clone())
                .unwrap();
        state.owned.push(member.owned);
        let metadata = offered.metadata.clone();
        let members = vec![JoinGroupResponseMember { member_id: "m-1".into(), metadata, ..Default::default() }];
        ScriptedResponse::Reply(JoinGroupResponse {
            generation_id: state.generation,
            protocol_type: Some("consumer".into()),
            protocol_name: Some(offered.name.clone()),
            leader: "m-1".into(),
            member_id: "m-1".into(),
            members,
            ..Default::default()
        })
    });
    let handler_state = shared();
    broker.on(move |request: SyncGroupRequest, _| {
        let state = handler_state.lock();
        assert_eq!(request.generation_id, state.generation);
        let assignment = match &state.share {
            Some(share) => {
                let share: Vec<_> = share.iter().map(|index| TopicPartition::new("t", *index)).collect();
                protocol::write_assignment(&share)
            }
            None => request.assignments[0].assignment.clone(),
        };
        ScriptedResponse::Reply(SyncGroupResponse { assignment, ..Default::default() })
    });
    let handler_state = shared();
    broker.on(move |_: HeartbeatRequest, _| {
        let error_code = handler_state.lock().heartbeat.pop().unwrap_or(ErrorCode::NONE);
        ScriptedResponse::Reply(HeartbeatResponse { error_code, ..Default::default() })
    });
    let handler_state = shared();
    broker.on(move |request: LeaveGroupRequest, _| {
        assert_eq!(&*request.members[0].member_id, "m-1");
        handler_state.lock().left += 1;
        ScriptedResponse::Reply(LeaveGroupResponse::default())
    });
    state
}

pub(super) fn logs(logs: &[(i64, i64)]) -> FakeState {
    let logs = logs.iter().enumerate().map(|(index, log)| (index as i32, *log));
    FakeState { logs: logs.collect(), ..FakeState::default() }
}

pub(super) fn name(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

fn consumer(connector: &ConnectionFactory, pairs: &[(&str, &str)]) -> Consumer {
    Consumer::new(connector.clone(), &values(ConfigScope::Consumer, pairs)).unwrap()
}

async fn poll(clock: &ManualClock, consumer: &mut Consumer) -> PollResult {
    while_time_passes(clock, consumer.poll(None, Duration::from_secs(10))).await.unwrap()
}

/// Polls until at least `count` records have arrived or a poll returns none, and returns their offsets.
async fn read(clock: &ManualClock, consumer: &mut Consumer, count: usize) -> Vec<i64> {
    let mut offsets = Vec::new();
    while offsets.len() < count {
        let polled = poll(clock, consumer).await;
        assert!(polled.events.is_empty(), "{:?}", polled.events);
        if polled.batches.is_empty() {
            break;
        }
        for batch in &polled.batches {
            for record in batch.records() {
                assert_eq!(record.value, Some(record.offset.to_string().as_bytes()));
                offsets.push(record.offset);
            }
        }
    }
    offsets
}

#[tokio::test]
async fn assigned_partitions_start_according_to_auto_offset_reset() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(4, 20)]));
    let (connector, clock) = connector(&broker);
    let mut earliest = consumer(&connector, &[("auto.offset.reset", "earliest")]);
    earliest.assign([name(0)]).unwrap();
    assert_eq!(read(&clock, &mut earliest, 16).await, (4..20).collect::<Vec<_>>());
    assert_eq!(earliest.lag(&name(0)), Some(0));
    assert_eq!((earliest.high_watermark(&name(0)), earliest.log_start(&name(0))), (Some(20), Some(4)));
    let mut latest = consumer(&connector, &[]);
    latest.assign([name(0)]).unwrap();
    assert_eq!(while_time_passes(&clock, latest.position(&name(0), Duration::from_secs(5))).await.unwrap(), 20);
    let mut none = consumer(&connector, &[("auto.offset.reset", "none")]);
    none.assign([name(0)]).unwrap();
    let error = while_time_passes(&clock, none.poll(None, Duration::from_secs(5))).await.unwrap_err();
    assert_eq!(error.to_string(), "no offset to start from for t-0: commit one, seek, or set auto.offset.reset");
}

#[tokio::test]
async fn seek_by_offset_beginning_and_timestamp() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(4, 20)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("max.poll.records", "2")]);
    consumer.assign([name(0)]).unwrap();
    consumer.seek(&name(0), 13).unwrap();
    assert_eq!(read(&clock, &mut consumer, 2).await, [13, 14]);
    consumer.seek_to_beginning(&[]).unwrap();
    assert_eq!(read(&clock, &mut consumer, 2).await, [4, 5]);
    consumer.seek_to_timestamp(&[name(0)], 17).unwrap();
    assert_eq!(read(&clock, &mut consumer, 9).await, [17, 18, 19]);
    consumer.seek_to_timestamp(&[name(0)], 99).unwrap();
    assert_eq!(while_time_passes(&clock, consumer.position(&name(0), Duration::from_secs(5))).await.unwrap(), 20);
    assert!(consumer.seek(&name(7), 0).is_err() && consumer.seek(&name(0), -5).is_err());
}

#[tokio::test]
async fn out_of_range_offset_is_reset_by_policy() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(8, 20)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("auto.offset.reset", "earliest")]);
    consumer.assign([name(0)]).unwrap();
    consumer.seek(&name(0), 2).unwrap();
    assert_eq!(read(&clock, &mut consumer, 3).await[..3], [8, 9, 10]);
}

#[tokio::test]
async fn paused_partition_returns_no_records_until_resumed() {
    let broker = FakeBroker::new(2);
    serve(&broker, logs(&[(0, 8), (0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("auto.offset.reset", "earliest")]);
    consumer.assign([name(0), name(1)]).unwrap();
    consumer.pause(&[name(1)]).unwrap();
    assert_eq!(consumer.paused(), [name(1)]);
    assert_eq!(read(&clock, &mut consumer, 99).await, (0..8).collect::<Vec<_>>());
    consumer.resume(&[name(1)]).unwrap();
    assert_eq!(read(&clock, &mut consumer, 99).await, (0..8).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_member_joins_reads_commits_and_leaves() {
    let broker = FakeBroker::new(2);
    let state = serve(&broker, FakeState { committed: HashMap::from([(1, 6)]), ..logs(&[(0, 8), (0, 8)]) });
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("group.id", "g"), ("auto.offset.reset", "earliest")]);
    consumer.subscribe(["t"]).unwrap();
    let polled = poll(&clock, &mut consumer).await;
    assert_eq!(polled.events, [RebalanceEvent::Assigned(vec![name(0), name(1)])]);
    assert_eq!(read(&clock, &mut consumer, 99).await.len(), 10);
    // Auto-commit runs every five seconds.
    assert!(state.lock().commits >= 1);
    assert_eq!(state.lock().committed, HashMap::from([(0, 8), (1, 8)]));
    consumer.commit(Some(HashMap::from([(name(0), CommittedOffset::new(3))]))).await.unwrap();
    assert_eq!(consumer.committed(&[name(0)]).await.unwrap()[&name(0)].offset, 3);
    while_time_passes(&clock, consumer.close(Duration::from_secs(5))).await;
    {
        let state = state.lock();
        assert_eq!((state.left, state.committed[&0]), (1, 8));
    }
    assert!(matches!(consumer.poll(None, Duration::ZERO).await, Err(ClientError::Closed(_))));
}

#[tokio::test]
async fn an_eager_member_revokes_all_partitions_before_it_rejoins() {
    let broker = FakeBroker::new(2);
    let state = serve(&broker, logs(&[(0, 8), (0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("group.id", "g"), ("auto.offset.reset", "earliest")]);
    consumer.subscribe(["t"]).unwrap();
    poll(&clock, &mut consumer).await;
    read(&clock, &mut consumer, 99).await;
    {
        let mut state = state.lock();
        state.heartbeat.push(ErrorCode::REBALANCE_IN_PROGRESS);
        state.share = Some(vec![1]);
    }
    let polled = poll(&clock, &mut consumer).await;
    assert_eq!(polled.events, [RebalanceEvent::Revoked(vec![name(0), name(1)])]);
    // The positions were committed before the event was returned, and the caller can still commit.
    assert_eq!(state.lock().committed, HashMap::from([(0, 8), (1, 8)]));
    assert_eq!(consumer.assignment().len(), 2);
    let polled = poll(&clock, &mut consumer).await;
    assert_eq!(polled.events, [RebalanceEvent::Assigned(vec![name(1)])]);
    assert_eq!((consumer.assignment(), state.lock().generation), (vec![name(1)], 2));
    assert!(read(&clock, &mut consumer, 1).await.is_empty());
}

#[tokio::test]
async fn a_cooperative_member_reads_its_kept_partitions_during_a_rebalance() {
    let broker = FakeBroker::new(2);
    let state = serve(&broker, logs(&[(0, 8), (0, 8)]));
    let (connector, clock) = connector(&broker);
    let pairs = [
        ("group.id", "g"),
        ("auto.offset.reset", "earliest"),
        ("partition.assignment.strategy", "cooperative-sticky"),
        ("max.poll.records", "1"),
    ];
    let mut consumer = consumer(&connector, &pairs);
    consumer.subscribe(["t"]).unwrap();
    poll(&clock, &mut consumer).await;
    read(&clock, &mut consumer, 3).await;
    {
        let mut state = state.lock();
        state.heartbeat.push(ErrorCode::REBALANCE_IN_PROGRESS);
        state.share = Some(vec![1]);
    }
    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend(while_time_passes(&clock, consumer.poll(None, Duration::from_secs(1))).await.unwrap().events);
    }
    let [revoked, assigned, again] = &events[..] else { panic!("{events:?}") };
    assert_eq!(revoked, &RebalanceEvent::Revoked(vec![name(0)]));
    assert_eq!((assigned, again), (&RebalanceEvent::Assigned(vec![]), &RebalanceEvent::Assigned(vec![])));
    assert_eq!(consumer.assignment(), [name(1)]);
    // The member joined three times: with nothing, with both partitions, and with the one left after the revocation.
    assert_eq!(state.lock().owned, [vec![], vec![name(0), name(1)], vec![name(1)]]);
}

#[tokio::test]
async fn a_removed_member_loses_its_partitions_and_rejoins() {
    let broker = FakeBroker::new(1);
    let state = serve(&broker, logs(&[(0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer =
        consumer(&connector, &[("group.id", "g"), ("enable.auto.commit", "false"), ("auto.offset.reset", "latest")]);
    consumer.subscribe(["t"]).unwrap();
    poll(&clock, &mut consumer).await;
    state.lock().heartbeat.push(ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(poll(&clock, &mut consumer).await.events, [RebalanceEvent::Lost(vec![name(0)])]);
    assert_eq!(poll(&clock, &mut consumer).await.events, [RebalanceEvent::Assigned(vec![name(0)])]);
    let state = state.lock();
    assert_eq!((state.generation, state.commits), (2, 0));
}

#[tokio::test]
async fn a_member_that_is_not_polled_leaves() {
    let broker = FakeBroker::new(1);
    let state = serve(&broker, logs(&[(0, 8)]));
    let (connector, clock) = connector(&broker);
    let pairs = [("group.id", "g"), ("max.poll.interval.ms", "60000"), ("session.timeout.ms", "45000")];
    let mut consumer = consumer(&connector, &pairs);
    consumer.subscribe(["t"]).unwrap();
    poll(&clock, &mut consumer).await;
    use strandline_common::clock::Clock;
    while_time_passes(&clock, clock.sleep(Duration::from_secs(50))).await;
    assert_eq!(state.lock().left, 0);
    assert!(broker.count(ApiKey::Heartbeat) >= 10);
    while_time_passes(&clock, clock.sleep(Duration::from_secs(30))).await;
    assert_eq!(state.lock().left, 1);
    assert_eq!(poll(&clock, &mut consumer).await.events, [RebalanceEvent::Lost(vec![name(0)])]);
}

#[tokio::test]
async fn invalid_calls_are_rejected_with_a_hint() {
    let broker = FakeBroker::new(1);
    let (connector, _clock) = connector(&broker);
    let mut alone = consumer(&connector, &[]);
    assert!(alone.subscribe(["t"]).unwrap_err().to_string().contains("group.id is not set"));
    let nothing = alone.poll(None, Duration::ZERO).await.unwrap_err();
    assert!(nothing.to_string().contains("assign partitions, before polling"));
    assert!(alone.commit(None).await.is_err());
    let mut member = consumer(&connector, &[("group.id", "g")]);
    member.subscribe(["t"]).unwrap();
    assert!(member.assign([name(0)]).unwrap_err().to_string().contains("unsubscribe"));
    assert!(member.subscribe_pattern("(").is_err());
    let values = values(ConfigScope::Consumer, &[("group.id", "g"), ("partition.assignment.strategy", "fair")]);
    let error = Consumer::new(connector, &values).unwrap_err();
    assert!(error.to_string().contains("\"fair\": each must be one of range, roundrobin"), "{error}");
}
