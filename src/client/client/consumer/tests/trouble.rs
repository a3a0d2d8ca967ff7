//! Tests for members that leave, commit or are removed while one of their requests is pending.

use strandline_common::clock::Clock;
use strandline_protocol::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};

use super::*;

/// Longer than any consumer call may take in these tests.
const LONG: Duration = Duration::from_secs(600);
/// An upper bound for a call that does not block.
const SHORT: Duration = Duration::from_secs(1);

/// Returns a member of group `g` that has received its assignment.
async fn joined(connector: &ConnectionFactory, clock: &ManualClock, pairs: &[(&str, &str)]) -> Consumer {
    let pairs: Vec<_> = [("group.id", "g"), ("auto.offset.reset", "earliest")].iter().chain(pairs).copied().collect();
    let mut consumer = consumer(connector, &pairs);
    consumer.subscribe(["t"]).unwrap();
    while poll(clock, &mut consumer).await.events.is_empty() {}
    consumer
}

/// Makes the coordinator delay every JoinGroup response, as if it were waiting for another member.
fn hold_joins(broker: &FakeBroker) {
    broker.on(|_: JoinGroupRequest, _| ScriptedResponse::Later(LONG, JoinGroupResponse::default()));
}

/// Starts a rebalance that never completes.
async fn rebalance(broker: &FakeBroker, state: &Mutex<FakeState>, clock: &ManualClock, consumer: &mut Consumer) {
    hold_joins(broker);
    state.lock().heartbeat.push(ErrorCode::REBALANCE_IN_PROGRESS);
    let joins = broker.count(ApiKey::JoinGroup);
    while broker.count(ApiKey::JoinGroup) == joins {
        while_time_passes(clock, consumer.poll(Some(1), Duration::from_millis(100))).await.unwrap();
    }
}

#[tokio::test]
async fn a_member_commits_and_leaves_while_its_group_rebalances() {
    for assignor in ["range", "cooperative-sticky"] {
        let broker = FakeBroker::new(1);
        let state = serve(&broker, logs(&[(0, 8)]));
        let (connector, clock) = connector(&broker);
        let pairs = [("partition.assignment.strategy", assignor), ("enable.auto.commit", "false")];
        let mut consumer = joined(&connector, &clock, &pairs).await;
        rebalance(&broker, &state, &clock, &mut consumer).await;
        let began = clock.monotonic();
        let offsets = HashMap::from([(name(0), CommittedOffset::new(3))]);
        while_time_passes(&clock, consumer.commit(Some(offsets))).await.unwrap();
        while_time_passes(&clock, consumer.close(LONG)).await;
        assert_eq!(state.lock().committed[&0], 3);
        assert_eq!(state.lock().left, 1);
        assert!(clock.monotonic() - began < SHORT, "{assignor}: {:?}", clock.monotonic() - began);
    }
}

#[tokio::test]
async fn a_consumer_that_is_closed_during_its_first_join_leaves() {
    let broker = FakeBroker::new(1);
    let state = serve(&broker, logs(&[(0, 8)]));
    broker.on(|request: JoinGroupRequest, _| match &*request.member_id {
        "" => {
            let error_code = ErrorCode::MEMBER_ID_REQUIRED;
            let response = JoinGroupResponse { error_code, member_id: "m-1".into(), ..Default::default() };
            ScriptedResponse::Later(Duration::from_millis(50), response)
        }
        _ => ScriptedResponse::Later(LONG, JoinGroupResponse::default()),
    });
    let (connector, clock) = connector(&broker);
    for timeout in [1, 20, 2000].map(Duration::from_millis) {
        let mut consumer = consumer(&connector, &[("group.id", "g")]);
        consumer.subscribe(["t"]).unwrap();
        let joins = broker.count(ApiKey::JoinGroup);
        while broker.count(ApiKey::JoinGroup) == joins {
            while_time_passes(&clock, consumer.poll(None, timeout)).await.unwrap();
        }
        let left = state.lock().left;
        while_time_passes(&clock, consumer.close(LONG)).await;
        assert_eq!(state.lock().left, left + 1, "{timeout:?}");
    }
}

#[tokio::test]
async fn close_is_immediate_if_coordinator_was_never_found() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    broker.on(|_: FindCoordinatorRequest, _| ScriptedResponse::Silence);
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("group.id", "g")]);
    consumer.subscribe(["t"]).unwrap();
    while_time_passes(&clock, consumer.poll(None, Duration::from_secs(2))).await.unwrap();
    let began = clock.monotonic();
    while_time_passes(&clock, consumer.close(LONG)).await;
    assert!(clock.monotonic() - began < SHORT);
}

#[tokio::test]
async fn commit_fails_after_poll_timeout() {
    let broker = FakeBroker::new(1);
    let state = serve(&broker, logs(&[(0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = joined(&connector, &clock, &[("max.poll.interval.ms", "60000")]).await;
    assert_eq!(read(&clock, &mut consumer, 8).await.len(), 8);
    let committer = consumer.committer().unwrap();
    while_time_passes(&clock, clock.sleep(Duration::from_secs(70))).await;
    assert_eq!(state.lock().left, 1);
    let commits = state.lock().commits;
    let error = while_time_passes(&clock, consumer.commit(None)).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UNKNOWN_MEMBER_ID));
    assert!(error.to_string().contains("not polled for max.poll.interval.ms (60000 ms)"), "{error}");
    // A transactional commit would send this stale identity, which the coordinator rejects.
    assert_eq!((consumer.committer().unwrap(), committer.member_id.as_str()), (committer.clone(), "m-1"));
    while_time_passes(&clock, consumer.close(LONG)).await;
    assert_eq!(state.lock().commits, commits);
}

#[tokio::test]
async fn rejected_commit_ends_the_membership() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = joined(&connector, &clock, &[("enable.auto.commit", "false")]).await;
    assert_eq!(read(&clock, &mut consumer, 8).await.len(), 8);
    broker.on(|request: OffsetCommitRequest, _| {
        assert_eq!((&*request.member_id, request.generation_id_or_member_epoch), ("m-1", 1));
        let error_code = ErrorCode::UNKNOWN_MEMBER_ID;
        let partitions = vec![OffsetCommitResponsePartition { partition_index: 0, error_code }];
        let topic = OffsetCommitResponseTopic { name: "t".into(), partitions, ..Default::default() };
        ScriptedResponse::Reply(OffsetCommitResponse { topics: vec![topic], ..Default::default() })
    });
    let error = while_time_passes(&clock, consumer.commit(None)).await.unwrap_err();
    assert!(error.to_string().contains("max.poll.interval.ms"), "{error}");
    assert_eq!(poll(&clock, &mut consumer).await.events, [RebalanceEvent::Lost(vec![name(0)])]);
}

#[tokio::test]
async fn seek_works_without_reset_policy() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("auto.offset.reset", "none")]);
    consumer.assign([name(0)]).unwrap();
    while_time_passes(&clock, clock.sleep(SHORT)).await;
    consumer.seek(&name(0), 5).unwrap();
    assert_eq!(read(&clock, &mut consumer, 3).await, [5, 6, 7]);
}

/// Scripts a coordinator that assigns partition 0 to every member. Returns a log of each heartbeat's member id and
/// epoch.
fn coordinate(broker: &FakeBroker, delay: Duration) -> Arc<Mutex<Vec<(String, i32)>>> {
    let heartbeats = Arc::new(Mutex::new(Vec::new()));
    let kept = heartbeats.clone();
    broker.on(move |request: ConsumerGroupHeartbeatRequest, _| {
        kept.lock().push((request.member_id.to_string(), request.member_epoch));
        let joins = request.member_epoch == 0;
        let topic = TopicPartitions { topic_id: TOPIC_ID, partitions: vec![0] };
        let response = ConsumerGroupHeartbeatResponse {
            member_epoch: if joins { 2 } else { request.member_epoch },
            heartbeat_interval_ms: 5_000,
            assignment: joins.then(|| Assignment { topic_partitions: vec![topic] }),
            ..Default::default()
        };
        ScriptedResponse::Later(delay, response)
    });
    heartbeats
}

#[tokio::test]
async fn close_during_pending_join_heartbeat_leaves_group() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    let heartbeats = coordinate(&broker, Duration::from_millis(300));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("group.id", "g"), ("group.protocol", "consumer")]);
    consumer.subscribe(["t"]).unwrap();
    while heartbeats.lock().is_empty() {
        while_time_passes(&clock, consumer.poll(None, Duration::from_millis(10))).await.unwrap();
    }
    while_time_passes(&clock, consumer.close(LONG)).await;
    let heartbeats = heartbeats.lock().clone();
    assert_eq!(heartbeats.iter().map(|(_, epoch)| *epoch).collect::<Vec<_>>(), [0, -1]);
    assert_eq!(heartbeats[0].0, heartbeats[1].0);
}

#[tokio::test]
async fn member_rejoins_with_same_id_after_poll_timeout() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    let heartbeats = coordinate(&broker, Duration::ZERO);
    let (connector, clock) = connector(&broker);
    let pairs = [("group.protocol", "consumer"), ("max.poll.interval.ms", "20000"), ("enable.auto.commit", "false")];
    let mut consumer = joined(&connector, &clock, &pairs).await;
    assert_eq!(read(&clock, &mut consumer, 8).await.len(), 8);
    while_time_passes(&clock, clock.sleep(Duration::from_secs(30))).await;
    let error = while_time_passes(&clock, consumer.commit(None)).await.unwrap_err();
    assert!(error.to_string().contains("max.poll.interval.ms (20000 ms)"), "{error}");
    assert_eq!(consumer.committer().unwrap().generation, 2);
    assert_eq!(poll(&clock, &mut consumer).await.events, [RebalanceEvent::Lost(vec![name(0)])]);
    assert_eq!(poll(&clock, &mut consumer).await.events, [RebalanceEvent::Assigned(vec![name(0)])]);
    let heartbeats = heartbeats.lock();
    let outside: Vec<_> = heartbeats.iter().map(|(_, epoch)| *epoch).filter(|epoch| *epoch <= 0).collect();
    assert_eq!(outside, [0, -1, 0]);
    assert!(heartbeats.iter().all(|(id, _)| *id == heartbeats[0].0));
}
