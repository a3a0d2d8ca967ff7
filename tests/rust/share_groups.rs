//! Tests for share groups over TCP: each record goes to one member at a time, and the broker persists acknowledgements.

use std::sync::Arc;
use std::time::Duration;

use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::clock::{ManualClock, SystemClock};
use strandline_common::ids::Uuid;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use strandline_protocol::messages::delete_groups::DeleteGroupsRequest;
use strandline_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use strandline_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use strandline_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use strandline_protocol::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use strandline_protocol::messages::share_fetch::{
    AcquiredRecords, FetchPartition, FetchTopic, ShareFetchRequest, ShareFetchResponse,
};
use strandline_protocol::messages::share_group_describe::ShareGroupDescribeRequest;
use strandline_protocol::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use strandline_record::batches;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::wire::{Wire, batch};

const GROUP: &str = "senders";
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

/// A restartable broker with a manual clock.
struct Server {
    runtime: Runtime,
    dir: TempDir,
    clock: Arc<ManualClock>,
    broker: Option<RunningBroker>,
}

impl Server {
    fn new() -> Server {
        let runtime = Runtime::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server { runtime, dir, clock: ManualClock::new(1_700_000_000_000), broker: None };
        server.start();
        server
    }

    fn start(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.runtime.block_on(broker.kill());
        }
        let mut settings = BrokerSettings::new().with_clock(SystemClock::shared()).with_moved_clock(self.clock.clone());
        settings.set("log.dirs", &self.dir.path().display().to_string());
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        settings.set("errors.deadletterqueue.auto.create.topics.enable", "true");
        self.broker = Some(self.runtime.block_on(RunningBroker::start(settings)).unwrap());
    }

    fn wire(&self) -> Wire {
        Wire::connect(self.broker.as_ref().unwrap().address())
    }

    fn set(&self, key: &str, value: &str) {
        let config = AlterableConfig { name: key.into(), value: Some(value.into()), ..Default::default() };
        let resource = AlterConfigsResource { resource_type: 32, resource_name: GROUP.into(), configs: vec![config] };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        let response = self.wire().call(&request, 1).unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::NONE, "{response:?}");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.runtime.block_on(broker.kill());
        }
    }
}

/// Joins the group and fetches once. The broker keeps the share partitions loaded while the returned connection is
/// open.
pub(crate) fn read_as_member(wire: Wire, topic: &str) -> Wire {
    let mut member = Member::join_on(wire, "reader", topic);
    let request = member.request(0);
    assert_eq!(member.wire.call(&request, 2).unwrap().error_code, ErrorCode::NONE);
    member.wire
}

/// A member of the group.
struct Member {
    wire: Wire,
    id: &'static str,
    topic: Uuid,
    partitions: Vec<i32>,
    epoch: i32,
}

impl Member {
    fn join(server: &Server, id: &'static str, topic: &str) -> Member {
        Member::join_on(server.wire(), id, topic)
    }

    fn join_on(mut wire: Wire, id: &'static str, topic: &str) -> Member {
        let response = send_heartbeat(&mut wire, id, 0, Some(topic));
        assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
        let assignment = response.assignment.unwrap().topic_partitions.remove(0);
        Member { wire, id, topic: assignment.topic_id, partitions: assignment.partitions, epoch: 0 }
    }

    fn request(&mut self, max_wait_ms: i32) -> ShareFetchRequest {
        let partition = |index: &i32| FetchPartition { partition_index: *index, ..Default::default() };
        let partitions = self.partitions.iter().map(partition).collect();
        let topics = vec![FetchTopic { topic_id: self.topic, partitions }];
        let epoch = self.epoch;
        self.epoch += 1;
        ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.id.into()),
            share_session_epoch: epoch,
            max_wait_ms,
            min_bytes: 1,
            max_records: 500,
            batch_size: 500,
            topics: if epoch == 0 { topics } else { Vec::new() },
            ..Default::default()
        }
    }

    /// Fetches records, and returns the offset, value and delivery count of each acquired record.
    fn fetch(&mut self, max_wait_ms: i32) -> Vec<(i64, String, i16)> {
        let request = self.request(max_wait_ms);
        let response = self.wire.call(&request, 2).unwrap();
        assert_eq!((response.error_code, response.acquisition_lock_timeout_ms), (ErrorCode::NONE, 30_000));
        records(&response)
    }

    fn acknowledge(&mut self, first: i64, last: i64, kind: i8) -> ErrorCode {
        let batch = AcknowledgementBatch {
            first_offset: first,
            last_offset: last,
            acknowledge_types: vec![kind],
            ..Default::default()
        };
        let partitions = vec![AcknowledgePartition { partition_index: 0, acknowledgement_batches: vec![batch] }];
        let request = ShareAcknowledgeRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.id.into()),
            share_session_epoch: self.epoch,
            topics: vec![AcknowledgeTopic { topic_id: self.topic, partitions }],
            ..Default::default()
        };
        self.epoch += 1;
        let response = self.wire.call(&request, 2).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE);
        response.responses[0].partitions[0].error_code
    }

    fn leave(&mut self) {
        assert_eq!(send_heartbeat(&mut self.wire, self.id, -1, None).member_epoch, -1);
    }
}

fn send_heartbeat(wire: &mut Wire, id: &str, epoch: i32, topic: Option<&str>) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: id.into(),
        member_epoch: epoch,
        subscribed_topic_names: topic.map(|topic| vec![topic.into()]),
        ..Default::default()
    };
    wire.call(&request, 1).unwrap()
}

fn records(response: &ShareFetchResponse) -> Vec<(i64, String, i16)> {
    let mut found = Vec::new();
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        assert_eq!(partition.error_code, ErrorCode::NONE, "{partition:?}");
        for batch in batches(&partition.records) {
            for record in batch.unwrap().body(1 << 20).unwrap().iter().map(Result::unwrap) {
                let range =
                    |range: &&AcquiredRecords| (range.first_offset..=range.last_offset).contains(&record.offset);
                if let Some(range) = partition.acquired_records.iter().find(range) {
                    let value = String::from_utf8_lossy(record.value.unwrap_or(b"-")).into_owned();
                    found.push((record.offset, value, range.delivery_count));
                }
            }
        }
    }
    found
}

/// Returns the group's start offset and lag for each partition.
fn progress(wire: &mut Wire) -> Vec<(i64, i64)> {
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: GROUP.into(), ..Default::default() };
    let response = wire.call(&DescribeShareGroupOffsetsRequest { groups: vec![group] }, 1).unwrap();
    assert_eq!(response.groups[0].error_code, ErrorCode::NONE, "{response:?}");
    let partitions = response.groups[0].topics.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| (partition.start_offset, partition.lag)).collect()
}

fn values(records: &[(i64, String, i16)]) -> Vec<(&str, i16)> {
    records.iter().map(|(_, value, count)| (value.as_str(), *count)).collect()
}

#[test]
fn each_record_goes_to_one_member_until_it_is_accepted() {
    let mut server = Server::new();
    let mut wire = server.wire();
    wire.create("emails");
    wire.produce("emails", batch(&["before"]));
    // The first heartbeat assigns the partition, and every record produced afterwards is delivered.
    let mut a = Member::join(&server, "a", "emails");
    wire.produce("emails", batch(&["1", "2"]));
    wire.produce("emails", batch(&["3"]));
    let mut b = Member::join(&server, "b", "emails");
    assert_eq!((&*a.partitions, &*b.partitions), (&[0][..], &[0][..]));

    assert_eq!(values(&a.fetch(0)), [("1", 1), ("2", 1), ("3", 1)]);
    assert_eq!(b.fetch(0), []);
    assert_eq!(b.acknowledge(1, 1, ACCEPT), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(a.acknowledge(1, 1, ACCEPT), ErrorCode::NONE);
    assert_eq!(a.acknowledge(2, 2, RELEASE), ErrorCode::NONE);
    assert_eq!(values(&b.fetch(0)), [("2", 2)]);
    assert_eq!(progress(&mut wire), [(2, 2)]);

    // When a member disconnects, its records go to a member with a waiting fetch.
    let request = b.request(20_000);
    let waiting = std::thread::spawn(move || (b.wire.call(&request, 2).unwrap(), b));
    drop(a);
    let (response, mut b) = waiting.join().unwrap();
    assert_eq!(values(&records(&response)), [("3", 2)]);

    // The acquisition lock expires if the member does not acknowledge in time.
    server.runtime.block_on(server.clock.pass(Duration::from_secs(30)));
    assert_eq!(b.acknowledge(2, 2, ACCEPT), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(values(&b.fetch(0)), [("2", 3), ("3", 3)]);
    assert_eq!(b.acknowledge(3, 3, ACCEPT), ErrorCode::NONE);

    // Acknowledgements survive a broker restart.
    server.start();
    let mut c = Member::join(&server, "c", "emails");
    assert_eq!(values(&c.fetch(0)), [("2", 3)], "the last delivery was not written, and 3 is done");
    assert_eq!(c.acknowledge(2, 2, ACCEPT), ErrorCode::NONE);
    assert_eq!(progress(&mut server.wire()), [(4, 0)]);
}

#[test]
fn admin_can_alter_and_delete_a_share_group_only_when_empty() {
    let server = Server::new();
    let mut wire = server.wire();
    wire.create("emails");
    wire.produce("emails", batch(&["0", "1", "2"]));
    let mut a = Member::join(&server, "a", "emails");
    assert_eq!(a.fetch(0), []);

    let partitions = vec![AlterShareGroupOffsetsRequestPartition { partition_index: 0, start_offset: 1 }];
    let topics = vec![AlterShareGroupOffsetsRequestTopic { topic_name: "emails".into(), partitions }];
    let alter = AlterShareGroupOffsetsRequest { group_id: GROUP.into(), topics };
    assert_eq!(wire.call(&alter, 0).unwrap().error_code, ErrorCode::NON_EMPTY_GROUP);
    a.leave();
    let altered = wire.call(&alter, 0).unwrap();
    assert_eq!((altered.error_code, altered.responses[0].partitions[0].error_code), (ErrorCode::NONE, ErrorCode::NONE));
    assert_eq!(progress(&mut wire), [(1, 2)]);
    let mut b = Member::join(&server, "b", "emails");
    assert_eq!(values(&b.fetch(0)), [("1", 1), ("2", 1)]);

    let describe = ShareGroupDescribeRequest { group_ids: vec![GROUP.into(), "other".into()], ..Default::default() };
    let groups = wire.call(&describe, 1).unwrap().groups;
    assert_eq!((&*groups[0].group_state, groups[0].members.len()), ("Stable", 1));
    assert_eq!(groups[1].error_code, ErrorCode::GROUP_ID_NOT_FOUND);

    let delete = DeleteGroupsRequest { groups_names: vec![GROUP.into()] };
    assert_eq!(wire.call(&delete, 2).unwrap().results[0].error_code, ErrorCode::NON_EMPTY_GROUP);
    b.leave();
    let topics = vec![DeleteShareGroupOffsetsRequestTopic { topic_name: "emails".into() }];
    let forget = DeleteShareGroupOffsetsRequest { group_id: GROUP.into(), topics };
    assert_eq!(wire.call(&forget, 0).unwrap().responses[0].error_code, ErrorCode::NONE);
    assert_eq!(progress(&mut wire), []);
    assert_eq!(wire.call(&delete, 2).unwrap().results[0].error_code, ErrorCode::NONE);
    let described = wire.call(&describe, 1).unwrap();
    assert_eq!(described.groups[0].error_code, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn rejected_records_go_to_the_dead_letter_topic() {
    let server = Server::new();
    let mut wire = server.wire();
    wire.create("emails");
    server.set("share.auto.offset.reset", "earliest");
    server.set("errors.deadletterqueue.topic.name", "dlq.emails");
    server.set("errors.deadletterqueue.copy.record.enable", "true");
    wire.produce("emails", batch(&["good", "bad"]));
    let mut a = Member::join(&server, "a", "emails");
    assert_eq!(values(&a.fetch(0)), [("good", 1), ("bad", 1)]);
    assert_eq!(a.acknowledge(0, 0, ACCEPT), ErrorCode::NONE);
    assert_eq!(a.acknowledge(1, 1, REJECT), ErrorCode::NONE);
    while progress(&mut wire) != [(2, 0)] {
        std::thread::yield_now();
    }
    assert_eq!(wire.fetch("dlq.emails", 0).1, ["bad"]);
}

#[test]
fn empty_share_fetch_responses_match_kafka() {
    let server = Server::new();
    server.wire().create("emails");
    let mut member = Member::join(&server, "a", "emails");
    // `max_wait_ms` exceeds the connection's read timeout, so the test fails if the fetch waits.
    let request = ShareFetchRequest { min_bytes: 0, ..member.request(600_000) };
    let opened = member.wire.call(&request, 2).unwrap();
    assert_eq!((opened.responses[0].topic_id, opened.responses[0].partitions.len()), (member.topic, 1));
    let request = member.request(0);
    assert_eq!(member.wire.call(&request, 2).unwrap().responses, []);
    let request = ShareFetchRequest { share_session_epoch: -1, ..member.request(0) };
    assert_eq!(member.wire.call(&request, 2).unwrap().acquisition_lock_timeout_ms, 30_000);
}
