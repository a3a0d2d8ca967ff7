//! Tests of coordinator shards on an in-memory `__consumer_offsets` partition. Followers are simulated by direct calls.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::clock::ManualClock;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_config::ConfigValues;
use strandline_coordinator::groups::classic::join::ClassicJoinRequest;
use strandline_coordinator::groups::classic::member::ClassicMemberProtocol;
use strandline_coordinator::groups::offsets::{
    CommitOffsetsRequest, OffsetFetchSelection, PartitionOffsetCommit, TopicOffsetCommit,
};
use strandline_coordinator::machine::EncodedRecord;
use strandline_coordinator::records::CoordinatorRecordError;
use strandline_coordinator::{
    CoordinatorResultOf, CoordinatorWriteId, GroupCoordinatorConfig, GroupCoordinatorShard, PendingRequestId,
    ProducerIdAndEpoch, Reply, TypedPendingRequestId,
};
use strandline_log::fs::memory::MemoryFs;
use strandline_log::{FileCache, LogConfig, LogDir};
use strandline_metadata::MetadataImage;
use strandline_protocol::{EncodeError, ErrorCode};
use strandline_replica::{Partition, PartitionSpec, ReplicaManager, ThrottledReplicaRoles};
use tokio::sync::Notify;

use super::loading::{CoordinatorLoadError, load};
use super::shard::CoordinatorShard;
use super::topics::OFFSETS;
use super::*;

const NOW: Timestamp = 1_700_000_000_000;

/// Returns the partition spec as broker 1 sees it. Broker 2 holds the other replica.
fn spec(leader: i32, epoch: LeaderEpoch) -> PartitionSpec {
    PartitionSpec {
        id: TopicPartition::new(OFFSETS.name, 0),
        topic_id: Uuid([7; 16]),
        local_id: 1,
        leader,
        leader_epoch: epoch,
        partition_epoch: epoch,
        replicas: vec![1, 2],
        isr: vec![1, 2],
        assignment_epoch: None,
        config: LogConfig::default(),
        min_in_sync_replicas: 1,
        throttled: ThrottledReplicaRoles::default(),
    }
}

fn partition() -> Arc<Partition> {
    let dir = LogDir::open(FileCache::new(Arc::new(MemoryFs::new()), 8), Path::new("/data"), "test").unwrap();
    let manager = ReplicaManager::new(dir, ManualClock::new(NOW)).unwrap();
    manager.open_blocking(spec(1, 0)).unwrap()
}

fn groups() -> GroupCoordinatorShard {
    let none: [(&str, &str); 0] = [];
    GroupCoordinatorShard::new(GroupCoordinatorConfig::new(&strandline_config::ConfigValues::broker(none).unwrap().0))
}

fn commit(offset: Offset) -> CommitOffsetsRequest {
    let partition = PartitionOffsetCommit { partition: 0, offset, leader_epoch: -1, metadata: None };
    CommitOffsetsRequest {
        group_id: "pilots".into(),
        generation_id: -1,
        member_id: String::new(),
        group_instance_id: None,
        knows_member_epochs: true,
        retention_time_ms: -1,
        topics: vec![TopicOffsetCommit { name: "flights".into(), topic_id: Uuid::ZERO, partitions: vec![partition] }],
    }
}

fn join() -> ClassicJoinRequest {
    ClassicJoinRequest {
        group_id: "pilots".into(),
        member_id: String::new(),
        group_instance_id: None,
        client_id: "client".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![ClassicMemberProtocol { name: "range".into(), metadata: Bytes::new() }],
        reason: None,
        new_member_id: Uuid([1; 16]),
        requires_known_member_id: true,
        supports_skipping_assignment: true,
    }
}

/// Returns the offset that the group has committed.
fn committed(groups: &GroupCoordinatorShard) -> Option<Offset> {
    let fetched = groups.fetch_offsets("pilots", &OffsetFetchSelection::All, &MetadataImage::default());
    fetched.first().and_then(|(_, partitions)| partitions[0].1.as_ref()).map(|committed| committed.offset)
}

fn shard(partition: &Arc<Partition>) -> Arc<CoordinatorShard<GroupCoordinatorShard>> {
    CoordinatorShard::new(groups(), partition.clone(), ManualClock::new(NOW)).0
}

#[test]
fn load_includes_commits_above_the_high_watermark() {
    let partition = partition();
    shard(&partition).step(NOW, |groups, now| groups.commit(PendingRequestId(1).into(), commit(42), now));
    assert_eq!((partition.high_watermark(), partition.log_end_offset()), (0, 1));
    let mut next = groups();
    load(&partition, 0, &mut next).unwrap();
    assert_eq!(committed(&next), Some(42));
}

#[test]
fn load_fails_unless_broker_leads_in_that_epoch() {
    let partition = partition();
    let load = |epoch| load(&partition, epoch, &mut groups());
    assert!(matches!(load(1), Err(CoordinatorLoadError::NotLed(1))));
    partition.apply(&spec(2, 1), Duration::ZERO);
    assert!(matches!(load(1), Err(CoordinatorLoadError::NotLed(1))));
    partition.apply(&spec(1, 2), Duration::ZERO);
    assert!(matches!(load(1), Err(CoordinatorLoadError::NotLed(1))));
    load(2).unwrap();
}

#[test]
fn unloaded_shard_fails_requests_and_stops_writing() {
    let partition = partition();
    let shard = shard(&partition);
    let mut waiting = shard.send_request(PendingRequestId(1), |groups, token, now| {
        groups.join(token.into(), join(), &MetadataImage::default(), now)
    });
    shard.end();
    // The group had not been replicated yet.
    let Reply::Join(reply) = waiting.try_recv().unwrap() else { panic!("another reply") };
    assert_eq!(reply.error, ErrorCode::NOT_COORDINATOR);
    let end = partition.log_end_offset();
    let mut reply =
        shard.send_request(PendingRequestId(2), |groups, token, now| groups.commit(token.into(), commit(42), now));
    assert!(reply.try_recv().is_err(), "the request is sent to the next coordinator");
    assert_eq!(shard.read(committed), Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(partition.log_end_offset(), end);
}

#[tokio::test]
async fn each_commit_has_its_own_replication_timeout() {
    let partition = partition();
    let clock = ManualClock::new(NOW);
    let (shard, inbox) = CoordinatorShard::new(groups(), partition.clone(), clock.clone());
    let reporting = shard.clone().report_writes(inbox.writes, Duration::from_secs(1), clock.clone(), Shutdown::new());
    let reporting = tokio::spawn(reporting);
    let send = |number| {
        let commit = commit(number);
        shard.send_request(PendingRequestId(number as u64), |groups, token, now| {
            groups.commit(token.into(), commit, now)
        })
    };
    let error = |reply| match reply {
        Ok(Reply::Commit(reply)) => reply.topics[0].1[0].1,
        other => panic!("{other:?} is no answer to OffsetCommit"),
    };
    let first = send(1);
    tokio::task::yield_now().await;
    clock.advance(Duration::from_millis(600));
    let mut second = send(2);
    let third = send(3);
    tokio::task::yield_now().await;
    clock.advance(Duration::from_millis(400));
    assert_eq!(error(first.await), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert!(second.try_recv().is_err());
    clock.advance(Duration::from_millis(600));
    assert_eq!(error(second.await), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(error(third.await), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(shard.read(committed), Ok(None));
    // Shrink the ISR to this replica, so that writes need no follower.
    partition.apply(&PartitionSpec { isr: vec![1], partition_epoch: 1, ..spec(1, 0) }, Duration::ZERO);
    assert_eq!(error(send(4).await), ErrorCode::NONE);
    assert_eq!(shard.read(committed), Ok(Some(4)));
    shard.end();
    reporting.await.unwrap();
}

/// A coordinator that calls another broker before it replies. It stores nothing.
#[derive(Debug, Default)]
struct CallingCoordinator {
    waiting: Vec<(u32, TypedPendingRequestId<u32>)>,
}

impl CallingCoordinator {
    fn ask(&mut self, token: TypedPendingRequestId<u32>, number: u32) -> CoordinatorResultOf<CallingCoordinator> {
        self.waiting.push((number, token));
        CoordinatorResultOf::<CallingCoordinator> { calls: vec![number], ..Default::default() }
    }
}

impl Coordinator for CallingCoordinator {
    type Record = Infallible;
    type Reply = u32;
    type Call = u32;
    type Answer = (u32, u32);

    fn configured(_: &ConfigValues) -> CallingCoordinator {
        CallingCoordinator::default()
    }

    fn encode(record: &Infallible) -> Result<EncodedRecord, EncodeError> {
        match *record {}
    }

    fn replay(
        &mut self,
        _: Bytes,
        _: Option<Bytes>,
        _: Option<ProducerIdAndEpoch>,
    ) -> Result<(), CoordinatorRecordError> {
        Ok(())
    }

    fn replay_marker(&mut self, _: ProducerIdAndEpoch, _: bool) {}

    fn on_loaded(&mut self, _: LeaderEpoch, _: Timestamp) -> CoordinatorResultOf<CallingCoordinator> {
        CoordinatorResultOf::<CallingCoordinator>::default()
    }

    fn on_metadata(&mut self, _: &MetadataImage, _: Timestamp) -> CoordinatorResultOf<CallingCoordinator> {
        CoordinatorResultOf::<CallingCoordinator>::default()
    }

    fn on_late(
        &mut self,
        _: CoordinatorWriteId,
        _: ErrorCode,
        _: Timestamp,
    ) -> CoordinatorResultOf<CallingCoordinator> {
        CoordinatorResultOf::<CallingCoordinator>::default()
    }

    fn on_written(
        &mut self,
        _: CoordinatorWriteId,
        _: Result<(), ErrorCode>,
        _: Timestamp,
    ) -> CoordinatorResultOf<CallingCoordinator> {
        CoordinatorResultOf::<CallingCoordinator>::default()
    }

    fn on_answer(&mut self, (number, answer): (u32, u32), _: Timestamp) -> CoordinatorResultOf<CallingCoordinator> {
        let mut step = CoordinatorResultOf::<CallingCoordinator>::default();
        self.waiting.retain(|(called, token)| {
            if *called == number {
                step.reply(*token, answer);
            }
            *called != number
        });
        step
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        None
    }

    fn on_time(&mut self, _: Timestamp) -> CoordinatorResultOf<CallingCoordinator> {
        CoordinatorResultOf::<CallingCoordinator>::default()
    }

    fn unload(&mut self, _: Timestamp) -> CoordinatorResultOf<CallingCoordinator> {
        std::mem::take(self);
        CoordinatorResultOf::<CallingCoordinator>::default()
    }
}

#[tokio::test]
async fn shard_passes_call_responses_to_the_coordinator() {
    let (shard, inbox) = CoordinatorShard::new(CallingCoordinator::default(), partition(), ManualClock::new(NOW));
    // The first call gets its response only after the second.
    let second = Arc::new(Notify::new());
    let answered = Arc::new(Notify::new());
    let may_answer = second.clone();
    let has_answered = answered.clone();
    let send = move |number: u32| {
        let may_answer = may_answer.clone();
        let has_answered = has_answered.clone();
        async move {
            if number == 1 {
                may_answer.notified().await
            } else {
                has_answered.notify_one()
            }
            (number, 10 * number)
        }
    };
    let calling = tokio::spawn(shard.clone().make_calls(inbox.calls, send, Shutdown::new()));
    let ask = |number| {
        shard.send_request(PendingRequestId(number), |coordinator, token, _| {
            coordinator.ask(token.into(), number as u32)
        })
    };
    let first = ask(1);
    let last = ask(2);
    answered.notified().await;
    assert_eq!(last.await, Ok(20));
    second.notify_one();
    assert_eq!(first.await, Ok(10));
    shard.end();
    calling.await.unwrap();
}
