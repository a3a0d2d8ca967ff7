//! Tests for leaderless partitions, and for new leaders that are missing records the consumer has read.

use std::sync::atomic::{AtomicI32, Ordering};

use strandline_connection::testing::metadata;
use strandline_network::MetadataRequestScope;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataResponseBroker};
use strandline_protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};

use super::*;

#[tokio::test]
async fn leaderless_partition_does_not_block_others() {
    let broker = FakeBroker::new(2);
    serve(&broker, logs(&[(0, 8), (0, 8)]));
    let leader = Arc::new(AtomicI32::new(-1));
    let elected = leader.clone();
    broker.on(move |request: MetadataRequest, _| {
        let mut response = metadata(&request, 2);
        response.topics[0].partitions[1].leader_id = leader.load(Ordering::SeqCst);
        ScriptedResponse::Reply(response)
    });
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("auto.offset.reset", "earliest")]);
    consumer.assign([name(0), name(1)]).unwrap();
    assert_eq!(read(&clock, &mut consumer, 8).await, (0..8).collect::<Vec<_>>());
    elected.store(1, Ordering::SeqCst);
    assert_eq!(read(&clock, &mut consumer, 8).await, (0..8).collect::<Vec<_>>());
}

/// Scripts a broker whose log diverges at offset 4 in leader epoch 2. Returns the leader epoch, initially 1, for the
/// test to bump.
fn truncated(broker: &FakeBroker) -> Arc<AtomicI32> {
    let epoch = Arc::new(AtomicI32::new(1));
    let leads = epoch.clone();
    broker.on(move |request: MetadataRequest, _| {
        let mut response = metadata(&request, 1);
        response.topics[0].partitions[0].leader_epoch = leads.load(Ordering::SeqCst);
        ScriptedResponse::Reply(response)
    });
    broker.on(|request: OffsetForLeaderEpochRequest, _| {
        let requested = &request.topics[0].partitions[0];
        assert_eq!((request.replica_id, requested.leader_epoch, requested.current_leader_epoch), (-1, 1, 2));
        let end = EpochEndOffset { leader_epoch: 1, end_offset: 4, ..Default::default() };
        let topic = OffsetForLeaderTopicResult { topic: "t".into(), partitions: vec![end] };
        ScriptedResponse::Reply(OffsetForLeaderEpochResponse { topics: vec![topic], ..Default::default() })
    });
    epoch
}

#[tokio::test]
async fn unclean_election_resumes_at_divergence_offset() {
    let broker = FakeBroker::new(1);
    let state = serve(&broker, logs(&[(0, 8)]));
    let epoch = truncated(&broker);
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("auto.offset.reset", "earliest"), ("metadata.max.age.ms", "1000")]);
    consumer.assign([name(0)]).unwrap();
    assert_eq!(read(&clock, &mut consumer, 8).await.len(), 8);
    epoch.store(2, Ordering::SeqCst);
    while_time_passes(&clock, consumer.network().refresh(MetadataRequestScope::All)).await.unwrap();
    state.lock().logs.insert(0, (0, 12));
    assert_eq!(read(&clock, &mut consumer, 8).await, (4..12).collect::<Vec<_>>());
}

#[tokio::test]
async fn truncation_without_reset_policy_reports_lost_offsets() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    let epoch = truncated(&broker);
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("auto.offset.reset", "none")]);
    consumer.assign([name(0)]).unwrap();
    consumer.seek(&name(0), 0).unwrap();
    assert_eq!(read(&clock, &mut consumer, 8).await.len(), 8);
    epoch.store(2, Ordering::SeqCst);
    while_time_passes(&clock, consumer.network().refresh(MetadataRequestScope::All)).await.unwrap();
    let error = while_time_passes(&clock, consumer.poll(None, Duration::from_secs(5))).await.unwrap_err();
    assert!(error.to_string().contains("t-0 lost records that this consumer has read, from offset 4 to 7"), "{error}");
}

#[tokio::test]
async fn a_missing_topic_is_read_once_it_exists() {
    let broker = FakeBroker::new(1);
    serve(&broker, logs(&[(0, 8)]));
    let exists = Arc::new(AtomicI32::new(0));
    let created = exists.clone();
    broker.on(move |mut request: MetadataRequest, _| {
        let mut response = metadata(&request, 1);
        if exists.load(Ordering::SeqCst) == 0 {
            request.topics.iter_mut().flatten().for_each(|topic| topic.name = Some("other".into()));
            response = metadata(&request, 1);
            response.topics.iter_mut().for_each(|topic| topic.name = Some("t".into()));
        }
        ScriptedResponse::Reply(response)
    });
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[]);
    let missing = while_time_passes(&clock, consumer.assign_topics(&["t".to_owned()])).await.unwrap();
    assert_eq!(missing, ["t".into()]);
    assert!(while_time_passes(&clock, consumer.poll(None, Duration::from_secs(1))).await.unwrap().batches.is_empty());
    created.store(1, Ordering::SeqCst);
    // This includes records from before the consumer noticed the topic.
    assert_eq!(read(&clock, &mut consumer, 8).await, (0..8).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_poll_waits_for_a_commit_only_until_its_timeout() {
    let broker = FakeBroker::new(1);
    let state = serve(&broker, logs(&[(0, 8)]));
    let (connector, clock) = connector(&broker);
    let mut consumer = consumer(&connector, &[("group.id", "g"), ("auto.offset.reset", "earliest")]);
    consumer.subscribe(["t"]).unwrap();
    poll(&clock, &mut consumer).await;
    read(&clock, &mut consumer, 8).await;
    broker.on(|_: OffsetCommitRequest, _| ScriptedResponse::Silence);
    state.lock().heartbeat.push(ErrorCode::REBALANCE_IN_PROGRESS);
    let began = strandline_common::clock::Clock::monotonic(&*clock);
    while_time_passes(&clock, consumer.poll(None, Duration::from_secs(8))).await.unwrap();
    let took = strandline_common::clock::Clock::monotonic(&*clock) - began;
    assert!(took < Duration::from_secs(10), "{took:?}");
}

#[tokio::test]
async fn a_preferred_replica_that_is_missing_from_the_metadata_is_looked_up() {
    let leader = FakeBroker::new(1);
    let follower = FakeBroker::new(1);
    leader.join("follower", &follower);
    serve(&follower, logs(&[(0, 8)]));
    leader.on(|_: FetchRequest, _| {
        let partitions = vec![PartitionData { preferred_read_replica: 2, ..Default::default() }];
        let topic = FetchableTopicResponse { topic_id: TOPIC_ID, partitions, ..Default::default() };
        ScriptedResponse::Reply(FetchResponse { responses: vec![topic], ..Default::default() })
    });
    let (connector, clock) = connector(&leader);
    let mut consumer = consumer(&connector, &[("client.rack", "b")]);
    consumer.partitions("t").await.unwrap();

    leader.on(|request: MetadataRequest, _| {
        let mut response = metadata(&request, 1);
        response.brokers.push(MetadataResponseBroker { node_id: 2, host: "follower".into(), port: 9092, rack: None });
        ScriptedResponse::Reply(response)
    });
    consumer.assign_from([(name(0), Some(0))]).unwrap();
    assert_eq!(read(&clock, &mut consumer, 8).await, (0..8).collect::<Vec<_>>());
    assert_eq!(leader.count(ApiKey::Fetch), 1);
}
