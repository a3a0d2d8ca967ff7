//! Tests for the coordinator lifecycle: a coordinator loads after a leader election, unloads when its topic is deleted,
//! and uses no resources while unused.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::clock::{ManualClock, SystemClock};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use strandline_protocol::messages::find_coordinator::FindCoordinatorRequest;
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use strandline_protocol::messages::list_groups::ListGroupsRequest;
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use strandline_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use strandline_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::wire::Wire;

const SESSION: i32 = 10_000;

/// A restartable broker with a manual clock.
struct RestartableBroker {
    runtime: Runtime,
    dir: TempDir,
    clock: Arc<ManualClock>,
    broker: Option<RunningBroker>,
}

impl RestartableBroker {
    fn new() -> RestartableBroker {
        let runtime = Runtime::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut started = RestartableBroker { runtime, dir, clock: ManualClock::new(1_700_000_000_000), broker: None };
        started.start();
        started
    }

    fn start(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.runtime.block_on(broker.stop()).unwrap();
        }
        let mut settings = BrokerSettings::new().with_clock(SystemClock::shared()).with_moved_clock(self.clock.clone());
        settings.set("log.dirs", &self.dir.path().display().to_string());
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        settings.set("group.initial.rebalance.delay.ms", "0");
        self.broker = Some(self.runtime.block_on(RunningBroker::start(settings)).unwrap());
    }

    fn wire(&self) -> Wire {
        Wire::connect(self.broker.as_ref().unwrap().address())
    }

    fn pass(&self, time: Duration) {
        self.runtime.block_on(self.clock.pass(time));
    }

    /// Returns the number of partition directories of the offsets topic.
    fn dir_count(&self) -> usize {
        let names = std::fs::read_dir(self.dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("__consumer_offsets-")).count()
    }
}

impl Drop for RestartableBroker {
    fn drop(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.runtime.block_on(broker.kill());
        }
    }
}

fn delete(wire: &mut Wire, topic: &str) -> ErrorCode {
    let topics = vec![DeleteTopicState { name: Some(topic.into()), ..Default::default() }];
    let request = DeleteTopicsRequest { topics, timeout_ms: 10_000, ..Default::default() };
    wire.call(&request, 6).unwrap().responses[0].error_code
}

fn commit(wire: &mut Wire, group: &str, topic: &str, offset: i64) -> ErrorCode {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: -1,
        retention_time_ms: -1,
        topics: vec![OffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }],
        ..Default::default()
    };
    wire.call(&request, 7).unwrap().topics[0].partitions[0].error_code
}

fn committed(wire: &mut Wire, group: &str, topic: &str) -> i64 {
    let topics = vec![OffsetFetchRequestTopic { name: topic.into(), partition_indexes: vec![0] }];
    let request = OffsetFetchRequest { group_id: group.into(), topics: Some(topics), ..Default::default() };
    wire.call(&request, 5).unwrap().topics[0].partitions[0].committed_offset
}

/// Joins a group with `JoinGroup` v3, which assigns the member ID without an extra round trip.
fn join(wire: &mut Wire, group: &str) -> JoinGroupResponse {
    rejoin(wire, group, "")
}

fn rejoin(wire: &mut Wire, group: &str, member_id: &str) -> JoinGroupResponse {
    let protocol = JoinGroupRequestProtocol { name: "range".into(), metadata: Bytes::new() };
    let request = JoinGroupRequest {
        group_id: group.into(),
        session_timeout_ms: SESSION,
        rebalance_timeout_ms: 300_000,
        member_id: member_id.into(),
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
        ..Default::default()
    };
    wire.call(&request, 3).unwrap()
}

#[test]
fn deleting_the_offsets_topic_leaves_groups_working() {
    let started = RestartableBroker::new();
    let mut wire = started.wire();
    assert_eq!(wire.create("t"), ErrorCode::NONE);
    for round in 1..=3 {
        assert_eq!(committed(&mut wire, "pilots", "t"), -1, "round {round}");
        assert_eq!(commit(&mut wire, "pilots", "t", round), ErrorCode::NONE, "round {round}");
        assert_eq!(committed(&mut wire, "pilots", "t"), round);
        assert_eq!(delete(&mut wire, "__consumer_offsets"), ErrorCode::NONE);
    }
}

#[test]
fn offsets_of_a_deleted_topic_do_not_come_back_after_a_restart() {
    let mut started = RestartableBroker::new();
    let mut wire = started.wire();
    for topic in ["t", "u"] {
        assert_eq!(wire.create(topic), ErrorCode::NONE);
        assert_eq!(commit(&mut wire, "pilots", topic, 42), ErrorCode::NONE);
    }
    started.start();
    let mut wire = started.wire();
    assert_eq!(delete(&mut wire, "t"), ErrorCode::NONE);
    assert_eq!(wire.create("t"), ErrorCode::NONE);
    assert_eq!((committed(&mut wire, "pilots", "t"), committed(&mut wire, "pilots", "u")), (-1, 42));
    started.start();
    let mut wire = started.wire();
    assert_eq!((committed(&mut wire, "pilots", "t"), committed(&mut wire, "pilots", "u")), (-1, 42));
}

/// Sends the assignment of a group's first generation, as its leader.
fn assign(wire: &mut Wire, group: &str, member_id: &str) -> ErrorCode {
    let assignments = vec![SyncGroupRequestAssignment { member_id: member_id.into(), ..Default::default() }];
    let request = SyncGroupRequest {
        group_id: group.into(),
        generation_id: 1,
        member_id: member_id.into(),
        assignments,
        ..Default::default()
    };
    wire.call(&request, 3).unwrap().error_code
}

#[test]
fn consecutive_joins_to_a_new_group_rebalance_immediately() {
    let started = RestartableBroker::new();
    let mut first = started.wire();
    let mut second = started.wire();
    for wire in [&mut first, &mut second] {
        let request = FindCoordinatorRequest { key: "pilots".into(), ..Default::default() };
        assert_eq!(wire.call(&request, 2).unwrap().error_code, ErrorCode::NONE);
    }
    let leader = join(&mut first, "pilots").member_id;
    let joining = std::thread::spawn(move || join(&mut second, "pilots"));
    assert_eq!(assign(&mut first, "pilots", &leader), ErrorCode::REBALANCE_IN_PROGRESS, "it is called back");
    assert_eq!(rejoin(&mut first, "pilots", &leader).members.len(), 2);
    assert_eq!(joining.join().unwrap().generation_id, 2);
}

#[test]
fn dead_members_expire_one_session_timeout_after_a_restart() {
    let mut started = RestartableBroker::new();
    let mut wire = started.wire();
    let joined = join(&mut wire, "pilots");
    assert_eq!((joined.error_code, joined.generation_id), (ErrorCode::NONE, 1));
    assert_eq!(assign(&mut wire, "pilots", &joined.member_id), ErrorCode::NONE);
    started.start();
    started.pass(Duration::from_millis(SESSION.unsigned_abs().into()));
    let joined = join(&mut started.wire(), "pilots");
    assert_eq!((joined.error_code, joined.members.len()), (ErrorCode::NONE, 1), "nobody waits for the dead member");
}

#[test]
fn offsets_partitions_without_groups_are_not_opened() {
    let mut started = RestartableBroker::new();
    let mut wire = started.wire();
    assert_eq!(wire.create("t"), ErrorCode::NONE);
    assert_eq!(commit(&mut wire, "pilots", "t", 1), ErrorCode::NONE);
    let groups = |wire: &mut Wire| wire.call(&ListGroupsRequest::default(), 4).unwrap().groups.len();
    assert_eq!((groups(&mut wire), started.dir_count()), (1, 1));
    started.start();
    assert_eq!((groups(&mut started.wire()), started.dir_count()), (1, 1));
}
