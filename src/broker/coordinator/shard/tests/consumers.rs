//! Tests of consumer groups (KIP-848), with simulated members that behave like Apache Kafka's consumer.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use strandline_common::ids::TopicIdPartition;
use strandline_metadata::records::{ConfigRecord, PartitionRecord, TopicRecord};
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType};

use super::*;
use crate::groups::consumer::heartbeat::{ConsumerHeartbeat, ConsumerHeartbeatResult, HeartbeatError, TopicResolver};
use crate::groups::consumer::reconcile::OwnedPartitions;

const TOPIC: Uuid = Uuid([1; 16]);
const OTHER: Uuid = Uuid([2; 16]);
const INTERVAL: i64 = 5_000;

/// Returns metadata in which topic `t` has `partitions` partitions, and topic `u` has `others`.
pub(super) fn image_of_size(partitions: i32, others: i32) -> MetadataImage {
    let mut image = MetadataImage::default();
    for (name, topic_id, count) in [("t", TOPIC, partitions), ("u", OTHER, others)] {
        image.apply(&MetadataRecord::Topic(TopicRecord { name: name.into(), topic_id })).unwrap();
        for partition_id in 0..count {
            let record =
                PartitionRecord { partition_id, topic_id, replicas: vec![1], isr: vec![1], ..Default::default() };
            image.apply(&MetadataRecord::Partition(record)).unwrap();
        }
    }
    image
}

/// A simulated consumer that uses the consumer protocol.
#[derive(Debug, Clone)]
pub(super) struct Reader {
    pub(super) id: String,
    pub(super) instance: Option<String>,
    epoch: i32,
    topics: BTreeSet<String>,
    owned: OwnedPartitions,
    /// Whether the next heartbeat lists the owned partitions.
    reports: bool,
}

impl Reader {
    pub(super) fn new(id: &str, topics: &[&str]) -> Reader {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        Reader { id: id.to_owned(), instance: None, epoch: 0, topics, owned: OwnedPartitions::new(), reports: true }
    }

    pub(super) fn request(&self) -> ConsumerHeartbeat {
        let joins = self.epoch == 0;
        ConsumerHeartbeat {
            group_id: "g".to_owned(),
            member_id: self.id.clone(),
            epoch: self.epoch,
            instance_id: self.instance.clone(),
            rebalance_timeout_ms: if joins { REBALANCE } else { -1 },
            topics: joins.then(|| self.topics.clone()),
            owned_partitions: self.reports.then(|| self.owned.clone()),
            ..ConsumerHeartbeat::default()
        }
    }

    /// Sends a heartbeat, and applies the response.
    pub(super) fn beat(&mut self, world: &mut World, image: &MetadataImage) -> ConsumerHeartbeatResult {
        let result = world.consumer_heartbeat(self.request(), image);
        match &result {
            Ok(reply) => {
                self.epoch = reply.epoch;
                self.reports = false;
                if let Some(assignment) = &reply.assignment {
                    let partitions = assignment.iter().flat_map(|(id, all)| {
                        all.iter().map(|index| TopicIdPartition { topic_id: *id, partition: *index })
                    });
                    let owned: OwnedPartitions = partitions.collect();
                    self.reports = owned != self.owned;
                    self.owned = owned;
                }
            }
            // After an error, the consumer drops all its partitions and rejoins.
            Err(_) => *self = Reader { id: self.id.clone(), topics: self.topics.clone(), ..Reader::new("", &[]) },
        }
        result
    }

    pub(super) fn partitions(&self) -> Vec<i32> {
        self.owned.iter().map(|owned| owned.partition).collect()
    }
}

impl World {
    pub(super) fn consumer_heartbeat(
        &mut self,
        request: ConsumerHeartbeat,
        image: &MetadataImage,
    ) -> ConsumerHeartbeatResult {
        let token = self.token();
        let topics = TopicResolver { image, may_describe: &|_| true };
        let step = self.shard.consumer_heartbeat(token.into(), &request, topics, self.now);
        self.take(step);
        match self.replies.get(&token) {
            Some(Reply::ConsumerHeartbeat(result)) => result.clone(),
            None if self.unreplicated.is_some() => {
                Err(HeartbeatError::new(ErrorCode::REQUEST_TIMED_OUT, "it still waits"))
            }
            other => panic!("{other:?} is no answer to ConsumerGroupHeartbeat"),
        }
    }

    fn group_state(&self) -> &'static str {
        self.shard.consumer_group("g").unwrap().state_name()
    }
}

/// Sends 20 rounds of heartbeats from all consumers, and asserts that the group is stable.
fn settle(world: &mut World, image: &MetadataImage, readers: &mut [&mut Reader]) {
    for _ in 0..20 {
        world.wait(500);
        for reader in readers.iter_mut() {
            let _ = reader.beat(world, image);
        }
    }
    assert_eq!(world.group_state(), "Stable");
}

#[test]
fn new_member_gets_partitions_only_after_they_are_revoked() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let mut a = Reader::new("a", &["t"]);
    let mut b = Reader::new("b", &["t"]);
    assert_eq!(a.beat(&mut world, &image).unwrap().epoch, 2);
    assert_eq!(a.partitions(), [0, 1]);
    a.beat(&mut world, &image).unwrap();
    world.wait(1_000);
    let joined = b.beat(&mut world, &image).unwrap();
    assert_eq!((joined.epoch, joined.assignment.unwrap().len()), (3, 0));
    assert_eq!(world.group_state(), "Reconciling");
    // Member `a` stays at its epoch until it has revoked one partition.
    assert_eq!(a.beat(&mut world, &image).unwrap().epoch, 2);
    assert_eq!(a.partitions(), [0]);
    assert_eq!(b.beat(&mut world, &image).unwrap().assignment, None);
    let released = a.beat(&mut world, &image).unwrap();
    assert_eq!((released.epoch, released.assignment), (3, None));
    b.beat(&mut world, &image).unwrap();
    assert_eq!(b.partitions(), [1]);
    assert_eq!(world.group_state(), "Stable");
}

#[test]
fn delayed_assignment_is_computed_by_a_coordinator_timer() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let mut a = Reader::new("a", &["t"]);
    let mut b = Reader::new("b", &["t"]);
    a.beat(&mut world, &image).unwrap();
    let joined = b.beat(&mut world, &image).unwrap();
    assert_eq!(world.group_state(), "Assigning");
    assert!(joined.interval_ms <= 100, "members ask often while partitions move: {}", joined.interval_ms);
    world.wait(1_000);
    assert_eq!(world.group_state(), "Reconciling");
    settle(&mut world, &image, &mut [&mut a, &mut b]);
    assert_eq!((a.partitions().len(), b.partitions().len()), (1, 1));
    assert_eq!(a.beat(&mut world, &image).unwrap().interval_ms, INTERVAL);
}

#[test]
fn leaving_or_timed_out_member_releases_its_partitions() {
    let mut world = World::new();
    let image = image_of_size(3, 0);
    let mut readers = ["a", "b", "c"].map(|id| Reader::new(id, &["t"]));
    let [a, b, c] = &mut readers;
    settle(&mut world, &image, &mut [a, b, c]);
    let left = world.consumer_heartbeat(ConsumerHeartbeat { epoch: -1, ..c.request() }, &image).unwrap();
    assert_eq!((left.epoch, left.assignment), (-1, None));
    for _ in 0..10 {
        world.wait(INTERVAL);
        a.beat(&mut world, &image).unwrap();
    }
    assert_eq!(a.partitions(), [0, 1, 2]);
    assert_eq!(b.beat(&mut world, &image).unwrap_err().code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn member_that_never_revokes_is_removed_after_rebalance_timeout() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let mut a = Reader::new("a", &["t"]);
    let mut b = Reader::new("b", &["t"]);
    settle(&mut world, &image, &mut [&mut a]);
    b.beat(&mut world, &image).unwrap();
    world.wait(1_000);
    a.beat(&mut world, &image).unwrap();
    // Simulate a hung revocation callback: heartbeats continue, but never report the owned partitions.
    a.reports = false;
    for _ in 0..=REBALANCE as i64 / INTERVAL {
        world.wait(INTERVAL);
        let _ = world.consumer_heartbeat(a.request(), &image);
        b.beat(&mut world, &image).unwrap();
    }
    assert_eq!(b.partitions(), [0, 1]);
    assert_eq!(a.beat(&mut world, &image).unwrap_err().code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn previous_epoch_is_accepted_after_a_lost_response() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let mut a = Reader::new("a", &["t"]);
    settle(&mut world, &image, &mut [&mut a]);
    let before = a.clone();
    // The group epoch increases, but the member loses the response.
    world.wait(1_000);
    a.beat(&mut world, &image_of_size(4, 0)).unwrap();
    let complete = ConsumerHeartbeat {
        rebalance_timeout_ms: REBALANCE,
        topics: Some(before.topics.clone()),
        owned_partitions: Some(before.owned.clone()),
        ..before.request()
    };
    let reply = world.consumer_heartbeat(complete, &image_of_size(4, 0)).unwrap();
    assert_eq!(reply.assignment.unwrap()[&TOPIC].len(), 4);
    let stale = ConsumerHeartbeat { epoch: before.epoch, ..before.request() };
    let error = world.consumer_heartbeat(stale, &image).unwrap_err();
    assert_eq!(error.code, ErrorCode::FENCED_MEMBER_EPOCH);
}

#[test]
fn returning_static_member_gets_its_partitions_back() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let static_request = |reader: &Reader| ConsumerHeartbeat { instance_id: Some("i".to_owned()), ..reader.request() };
    let mut a = Reader::new("a", &["t"]);
    let mut b = Reader::new("b", &["t"]);
    a.epoch = world.consumer_heartbeat(static_request(&a), &image).unwrap().epoch;
    settle(&mut world, &image, &mut [&mut a, &mut b]);
    let other = Reader::new("a2", &["t"]);
    let error = world.consumer_heartbeat(static_request(&other), &image).unwrap_err();
    assert_eq!(error.code, ErrorCode::UNRELEASED_INSTANCE_ID);
    let epoch = world.shard.consumer_group("g").unwrap().epoch;
    world.consumer_heartbeat(ConsumerHeartbeat { epoch: -2, ..static_request(&a) }, &image).unwrap();
    let back = world.consumer_heartbeat(static_request(&other), &image).unwrap();
    assert_eq!(back.assignment.unwrap()[&TOPIC].iter().copied().collect::<Vec<_>>(), a.partitions());
    assert_eq!(world.shard.consumer_group("g").unwrap().epoch, epoch);
    let error = world.consumer_heartbeat(static_request(&a), &image).unwrap_err();
    assert_eq!(error.code, ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn group_configs_override_broker_timeouts() {
    let mut world = World::new();
    let mut image = image_of_size(1, 0);
    for (name, value) in [("consumer.heartbeat.interval.ms", "9000"), ("consumer.session.timeout.ms", "1")] {
        let config = ConfigRecord {
            resource_type: ResourceType::Group as i8,
            resource_name: "g".into(),
            name: name.into(),
            value: Some(value.into()),
        };
        image.apply(&MetadataRecord::Config(config)).unwrap();
    }
    let step = world.shard.on_metadata(&image, world.now);
    world.take(step);
    let mut a = Reader::new("a", &["t"]);
    settle(&mut world, &image, &mut [&mut a]);
    assert_eq!(a.beat(&mut world, &image).unwrap().interval_ms, 9_000);
    // The group's session timeout is below the broker's minimum, so it is clamped to that minimum.
    world.wait(44_000);
    assert_eq!(world.group_state(), "Stable");
    world.wait(2_000);
    assert_eq!(world.group_state(), "Empty");
}

#[test]
fn regex_subscription_matches_whole_topic_names() {
    let mut world = World::new();
    let image = image_of_size(1, 1);
    let reader = Reader::new("a", &[]);
    let request = ConsumerHeartbeat { topic_regex: Some("[a-t]".to_owned()), ..reader.request() };
    let reply = world.consumer_heartbeat(request.clone(), &image).unwrap();
    assert_eq!(reply.assignment.unwrap().into_keys().collect::<Vec<_>>(), [TOPIC]);
    let refused = world.consumer_heartbeat(ConsumerHeartbeat { topic_regex: Some("[".to_owned()), ..request }, &image);
    assert_eq!(refused.unwrap_err().code, ErrorCode::INVALID_REGULAR_EXPRESSION);
}

#[test]
fn subscription_change_takes_effect_with_the_next_heartbeat() {
    let mut world = World::new();
    let image = image_of_size(2, 1);
    let mut a = Reader::new("a", &["t"]);
    settle(&mut world, &image, &mut [&mut a]);
    let topics = Some(BTreeSet::from(["u".to_owned()]));
    let changed = world.consumer_heartbeat(ConsumerHeartbeat { topics, ..a.request() }, &image).unwrap();
    assert_eq!(changed.assignment, None, "the client may change its mind at once");
    settle(&mut world, &image, &mut [&mut a]);
    assert_eq!(a.owned, OwnedPartitions::from([TopicIdPartition { topic_id: OTHER, partition: 0 }]));
}

#[test]
fn old_epoch_commit_succeeds_only_for_partitions_held_since_then() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let mut a = Reader::new("a", &["t"]);
    let mut b = Reader::new("b", &["t"]);
    settle(&mut world, &image, &mut [&mut a]);
    let old = a.epoch;
    settle(&mut world, &image, &mut [&mut a, &mut b]);
    assert_eq!((a.partitions(), b.partitions()), (vec![0], vec![1]));
    assert_eq!(world.commit("g", "a", old, "t", 5), ErrorCode::NONE);
    assert_eq!(world.commit("g", "b", old, "t", 5), ErrorCode::STALE_MEMBER_EPOCH);
    assert_eq!(world.commit("g", "a", a.epoch + 1, "t", 5), ErrorCode::STALE_MEMBER_EPOCH);
    assert_eq!(world.commit("g", "", -1, "t", 5), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn empty_group_changes_type_and_keeps_its_offsets() {
    let mut world = World::new();
    let image = image_of_size(1, 0);
    let id = world.stable("g", 1).remove(0);
    let refused = Reader::new("a", &["t"]).beat(&mut world, &image).unwrap_err();
    assert_eq!(refused.code, ErrorCode::GROUP_ID_NOT_FOUND);
    world.commit("g", &id, 1, "t", 7);
    world.leave("g", &[(&id, None)]);
    let mut reader = Reader::new("a", &["t"]);
    reader.beat(&mut world, &image).unwrap();
    assert_eq!(world.offset("g", "t"), Some(7));
    world.consumer_heartbeat(ConsumerHeartbeat { epoch: -1, ..reader.request() }, &image).unwrap();
    world.restart();
    world.stable("g", 1);
    world.restart();
    assert_eq!((world.offset("g", "t"), world.state("g")), (Some(7), ClassicGroupState::Stable));
}

#[derive(Debug, Clone)]
enum Event {
    Beat {
        reader: usize,
    },
    /// A heartbeat whose response is lost.
    BeatWithLostResponse {
        reader: usize,
    },
    Leave {
        reader: usize,
    },
    Grow,
    Wait {
        ms: i64,
    },
    Restart,
    FailNextWrite,
    /// The replicas lag until `Replicate` or `FailOver`.
    Lag,
    BeLate,
    Replicate,
    FailOver,
}

fn event() -> impl Strategy<Value = Event> {
    let reader = 0..4usize;
    prop_oneof![
        12 => reader.clone().prop_map(|reader| Event::Beat { reader }),
        2 => reader.clone().prop_map(|reader| Event::BeatWithLostResponse { reader }),
        1 => reader.prop_map(|reader| Event::Leave { reader }),
        1 => Just(Event::Grow),
        4 => prop_oneof![Just(100i64), Just(1_000), Just(20_000)].prop_map(|ms| Event::Wait { ms }),
        1 => Just(Event::Restart),
        1 => Just(Event::FailNextWrite),
        2 => Just(Event::Lag),
        1 => Just(Event::BeLate),
        1 => Just(Event::Replicate),
        1 => Just(Event::FailOver),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn partitions_never_have_two_owners_and_are_eventually_assigned(events in proptest::collection::vec(event(), 1..80)) {
        let mut world = World::new();
        let mut sizes = (3, 2);
        let mut readers: Vec<Reader> =
            (0..4).map(|id| Reader::new(&id.to_string(), if id % 2 == 0 { &["t", "u"] } else { &["t"] })).collect();
        let mut last_beat = BTreeMap::new();
        for event in events {
            let image = image_of_size(sizes.0, sizes.1);
            match event {
                Event::Beat { reader } => {
                    let _ = readers[reader].beat(&mut world, &image);
                    last_beat.insert(reader, world.now);
                }
                Event::BeatWithLostResponse { reader } => {
                    let _ = world.consumer_heartbeat(readers[reader].request(), &image);
                    // A real client would resend all fields after an error. This one simply rejoins.
                    readers[reader] = Reader { epoch: 0, owned: OwnedPartitions::new(), reports: true, ..readers[reader].clone() };
                    last_beat.insert(reader, world.now);
                }
                Event::Leave { reader } => {
                    let _ = world.consumer_heartbeat(ConsumerHeartbeat { epoch: -1, ..readers[reader].request() }, &image);
                    readers[reader] = Reader { epoch: 0, owned: OwnedPartitions::new(), reports: true, ..readers[reader].clone() };
                }
                Event::Grow => sizes = (sizes.0 + 1, sizes.1 + 1),
                Event::Wait { ms } => world.wait(ms),
                Event::Restart | Event::FailOver => world.fail_over(),
                Event::FailNextWrite => world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS),
                Event::Lag if world.unreplicated.is_none() => world.lag(),
                Event::Lag => {}
                Event::BeLate => world.time_out_writes(),
                Event::Replicate => world.replicate(),
            }
            let mut owners = BTreeMap::new();
            for (index, reader) in readers.iter().enumerate() {
                // A consumer stops reading when its session has expired.
                let is_alive = last_beat.get(&index).is_some_and(|last| world.now - last < 45_000);
                if !is_alive { continue; } for partition in &reader.owned {
                    let other = owners.insert(*partition, index);
                    prop_assert!(other.is_none(), "{:?} is read by {} and {:?}", partition, index, other);
                }
            }
        }
        world.write_error = None;
        world.replicate();
        let image = image_of_size(sizes.0, sizes.1);
        for _ in 0..40 {
            world.wait(1_000);
            for reader in &mut readers {
                let _ = reader.beat(&mut world, &image);
            }
        }
        let owned: usize = readers.iter().map(|reader| reader.owned.len()).sum();
        prop_assert_eq!(owned, usize::try_from(sizes.0 + sizes.1).unwrap());
        let restarted = world.restarted();
        let members = |shard: &GroupCoordinatorShard| shard.consumer_group("g").unwrap().members.clone();
        prop_assert_eq!(members(&restarted), members(&world.shard));
    }
}
