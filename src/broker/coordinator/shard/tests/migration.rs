//! Tests of groups with members of both protocols, and of migration between the protocols.

use std::collections::BTreeSet;

use proptest::prelude::*;
use strandline_protocol::embedded::{self, Assignment, Subscription, TopicIndexes};

use super::consumers::{Reader, image_of_size};
use super::*;
use crate::groups::classic::join::JoinGroupReplyMember;
use crate::groups::consumer::heartbeat::{ConsumerHeartbeat, TopicResolver};

/// A simulated classic protocol consumer that rebalances eagerly: it revokes all partitions before rejoining.
#[derive(Debug, Clone, Default)]
struct Classic {
    id: String,
    instance: Option<String>,
    generation: i32,
    owned: BTreeSet<i32>,
    joining: Option<PendingRequestId>,
    syncing: Option<PendingRequestId>,
}

impl Classic {
    fn join(&mut self, world: &mut World) {
        self.owned.clear();
        let subscription = Subscription { topics: vec!["t".into()], ..Subscription::default() };
        let metadata = embedded::write(&subscription, 1);
        let request = ClassicJoinRequest {
            protocols: vec![ClassicMemberProtocol { name: "range".to_owned(), metadata }],
            group_instance_id: self.instance.clone(),
            ..world.request("g", &self.id)
        };
        self.syncing = None;
        self.joining = Some(world.send_join(request));
    }

    /// Sends a heartbeat, and joins or rejoins if necessary.
    fn act(&mut self, world: &mut World) {
        if self.joining.is_none() && self.syncing.is_none() {
            let is_member = !self.id.is_empty();
            match is_member.then(|| world.heartbeat("g", &self.id, self.generation)) {
                Some(ErrorCode::NONE) => {}
                Some(ErrorCode::UNKNOWN_MEMBER_ID) => {
                    self.id.clear();
                    self.join(world);
                }
                _ => self.join(world),
            }
        }
        self.receive(world);
    }

    /// Handles any responses that have arrived. Returns whether there were any.
    fn receive(&mut self, world: &mut World) -> bool {
        let mut has_received = false;
        loop {
            if let Some(token) = self.joining.filter(|token| !world.waits(*token)) {
                self.joined(world, token);
            } else if let Some(token) = self.syncing.filter(|token| !world.waits(*token)) {
                self.synced(world, token);
            } else {
                return has_received;
            }
            has_received = true;
        }
    }

    fn joined(&mut self, world: &mut World, token: PendingRequestId) {
        let reply = world.joined(token);
        match reply.error {
            ErrorCode::NONE => {
                (self.id, self.generation, self.joining) = (reply.member_id, reply.generation_id, None);
                let shares = assign_round_robin(&world.image, &reply.members);
                let shares: Vec<(&str, &str)> = shares.iter().map(|(id, to)| (id.as_str(), to.as_str())).collect();
                self.syncing = Some(world.send_sync("g", &self.id, self.generation, &shares));
            }
            ErrorCode::MEMBER_ID_REQUIRED => {
                self.id = reply.member_id;
                self.join(world);
            }
            // Retry at the next event, like a client that backs off.
            _ => *self = Classic { instance: self.instance.clone(), ..Classic::default() },
        }
    }

    fn synced(&mut self, world: &mut World, token: PendingRequestId) {
        let reply = world.synced(token);
        self.syncing = None;
        if reply.error == ErrorCode::NONE {
            let (_, assignment): (_, Assignment) = embedded::read(reply.assignment).unwrap();
            self.owned = assignment.assigned_partitions.into_iter().flat_map(|topic| topic.partitions).collect();
        }
    }
}

/// Computes the leader's round-robin assignment. Each member's encoded assignment is returned as a string.
fn assign_round_robin(image: &MetadataImage, members: &[JoinGroupReplyMember]) -> Vec<(String, String)> {
    let partitions = image.topic("t").map_or(0, |topic| topic.partitions.len() as i32);
    let share = |(at, member): (usize, &JoinGroupReplyMember)| {
        let partitions = (0..partitions).filter(|index| *index as usize % members.len() == at).collect();
        let assigned_partitions = vec![TopicIndexes { topic: "t".into(), partitions }];
        let bytes = embedded::write(&Assignment { assigned_partitions, user_data: Some(Bytes::new()) }, 1);
        (member.member_id.clone(), String::from_utf8(bytes.to_vec()).unwrap())
    };
    members.iter().enumerate().map(share).collect()
}

fn world(partitions: i32) -> World {
    let mut world = World::new();
    world.image = image_of_size(partitions, 0);
    world
}

/// Asserts that no partition has two owners, and returns the number of owned partitions.
#[track_caller]
fn owned(classic: &[Classic], readers: &[Reader]) -> usize {
    let all: Vec<i32> = classic
        .iter()
        .flat_map(|member| member.owned.clone())
        .chain(readers.iter().flat_map(Reader::partitions))
        .collect();
    let distinct: BTreeSet<i32> = all.iter().copied().collect();
    assert_eq!(all.len(), distinct.len(), "a partition has two owners: {classic:?} {readers:?}");
    distinct.len()
}

/// Runs all members long enough for the group to stabilize.
fn settle(world: &mut World, classic: &mut [Classic], readers: &mut [Reader]) {
    let image = world.image.clone();
    for _ in 0..60 {
        world.wait(500);
        for member in classic.iter_mut() {
            member.act(world);
            owned(std::slice::from_ref(member), readers);
        }
        for reader in readers.iter_mut() {
            let _ = reader.beat(world, &image);
        }
        owned(classic, readers);
    }
}

#[test]
fn classic_join_does_not_add_unauthorized_topics_to_a_regex_subscription() {
    let mut world = World::new();
    let image = image_of_size(1, 1);
    world.image = image.clone();

    let request = ConsumerHeartbeat { topic_regex: Some(".*".to_owned()), ..Reader::new("a", &[]).request() };
    let topics = TopicResolver { image: &image, may_describe: &|name| name == "t" };
    let token = world.token();
    let step = world.shard.consumer_heartbeat(token.into(), &request, topics, world.now);
    world.take(step);

    // The cached matches expire before the member's session does.
    world.wait(20_000);
    Classic::default().act(&mut world);

    let group = world.shard.consumer_group("g").unwrap();
    assert_eq!(group.members.len(), 2);
    assert_eq!(group.resolved_regexes[".*"].topics, BTreeSet::from(["t".to_owned()]));
}

#[test]
fn group_migrates_to_consumer_protocol_and_back_member_by_member() {
    let mut world = world(6);
    let mut classic = vec![Classic::default(); 3];
    settle(&mut world, &mut classic, &mut []);
    assert_eq!((owned(&classic, &[]), world.state("g")), (6, ClassicGroupState::Stable));
    world.commit("g", &classic[0].id, classic[0].generation, "t", 7);

    let mut readers = vec![Reader::new("new", &["t"])];
    settle(&mut world, &mut classic, &mut readers);
    assert_eq!((owned(&classic, &readers), world.shard.consumer_group("g").unwrap().state_name()), (6, "Stable"));
    assert!(!readers[0].partitions().is_empty() && classic.iter().all(|member| !member.owned.is_empty()));
    // Both kinds of members survive a restart of the coordinator.
    world.restart();
    settle(&mut world, &mut classic, &mut readers);
    assert_eq!(owned(&classic, &readers), 6);

    while let Some(member) = classic.pop() {
        world.leave("g", &[(&member.id, None)]);
        readers.push(Reader::new(&format!("new{}", classic.len()), &["t"]));
        settle(&mut world, &mut classic, &mut readers);
        assert_eq!(owned(&classic, &readers), 6);
    }

    classic.push(Classic::default());
    settle(&mut world, &mut classic, &mut readers);
    let image = world.image.clone();
    for reader in readers.drain(..) {
        world.consumer_heartbeat(ConsumerHeartbeat { epoch: -1, ..reader.request() }, &image).unwrap();
    }
    settle(&mut world, &mut classic, &mut []);
    assert_eq!((owned(&classic, &[]), world.state("g")), (6, ClassicGroupState::Stable));
    assert_eq!(world.offset("g", "t"), Some(7));
}

#[test]
fn static_member_changes_protocol_without_leaving() {
    let mut world = world(2);
    let mut classic = vec![Classic { instance: Some("a".to_owned()), ..Classic::default() }, Classic::default()];
    settle(&mut world, &mut classic, &mut []);
    let before = classic.remove(0).owned;
    let mut reader = Reader::new("new", &["t"]);
    reader.instance = Some("a".to_owned());
    let image = world.image.clone();
    reader.beat(&mut world, &image).unwrap();
    assert_eq!(reader.partitions(), before.into_iter().collect::<Vec<_>>());
    assert_eq!(world.shard.consumer_group("g").unwrap().members.len(), 2);
}

#[test]
fn static_member_returning_as_classic_triggers_no_rebalance() {
    let mut world = world(2);
    let image = world.image.clone();
    let mut reader = Reader::new("new", &["t"]);
    reader.instance = Some("a".to_owned());
    let mut classic = vec![Classic::default()];
    reader.beat(&mut world, &image).unwrap();
    settle(&mut world, &mut classic, std::slice::from_mut(&mut reader));
    let before = (reader.partitions(), classic[0].clone());
    world.consumer_heartbeat(ConsumerHeartbeat { epoch: -2, ..reader.request() }, &image).unwrap();
    classic.push(Classic { instance: Some("a".to_owned()), ..Classic::default() });
    classic[1].act(&mut world);
    assert_eq!(world.state("g"), ClassicGroupState::Stable);
    assert_eq!(classic[1].owned.iter().copied().collect::<Vec<_>>(), before.0);
    assert_eq!(world.heartbeat("g", &before.1.id, before.1.generation), ErrorCode::NONE);
    assert_eq!(world.restarted().group("g").unwrap().state(), ClassicGroupState::Stable);
}

#[test]
fn migration_policy_can_disable_upgrade_and_downgrade() {
    let mut config = config();
    (config.consumer.may_upgrade, config.consumer.may_downgrade) = (false, false);
    let mut world = World::with(config);
    world.image = image_of_size(2, 0);
    let image = world.image.clone();
    let mut classic = vec![Classic::default()];
    settle(&mut world, &mut classic, &mut []);
    let refused = Reader::new("new", &["t"]).beat(&mut world, &image).unwrap_err();
    assert_eq!(refused.code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert!(refused.reason.contains("group.consumer.migration.policy"), "{}", refused.reason);
    world.leave("g", &[(&classic[0].id, None)]);
    Reader::new("new", &["t"]).beat(&mut world, &image).unwrap();
    let request = world.request("g", "");
    let join = world.send_join(request);
    assert_eq!(world.joined(join).error, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
}

#[derive(Debug, Clone)]
enum Event {
    Classic(usize),
    Reader(usize),
    ClassicLeaves(usize),
    ReaderLeaves(usize),
    Wait(i64),
    Restart,
    FailNextWrite,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => (0..3usize).prop_map(Event::Classic),
        8 => (0..2usize).prop_map(Event::Reader),
        1 => (0..3usize).prop_map(Event::ClassicLeaves),
        1 => (0..2usize).prop_map(Event::ReaderLeaves),
        6 => prop_oneof![Just(100i64), Just(1_000), Just(4_000)].prop_map(Event::Wait),
        1 => Just(Event::Restart),
        1 => Just(Event::FailNextWrite),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn members_of_both_protocols_never_share_a_partition(events in proptest::collection::vec(event(), 1..120)) {
        let mut world = world(5);
        let image = world.image.clone();
        let mut classic = vec![Classic::default(); 3];
        let mut readers = vec![Reader::new("x", &["t"]), Reader::new("y", &["t"])];
        // With either protocol, a member whose session has expired still believes that it owns its partitions until its
        // next request.
        let mut last_seen = [0i64; 5];
        for event in events {
            match event {
                Event::Classic(at) => {
                    classic[at].act(&mut world);
                    last_seen[at] = world.now;
                }
                Event::Reader(at) => {
                    let _ = readers[at].beat(&mut world, &image);
                    last_seen[3 + at] = world.now;
                }
                Event::ClassicLeaves(at) => {
                    world.leave("g", &[(&classic[at].id, None)]);
                    classic[at] = Classic::default();
                }
                Event::ReaderLeaves(at) => {
                    let _ = world.consumer_heartbeat(ConsumerHeartbeat { epoch: -1, ..readers[at].request() }, &image);
                    readers[at] = Reader::new(&readers[at].id, &["t"]);
                }
                Event::Wait(ms) => world.wait(ms),
                Event::Restart => world.restart(),
                Event::FailNextWrite => world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS),
            }
            for (at, member) in classic.iter_mut().enumerate() {
                if member.receive(&mut world) {
                    last_seen[at] = world.now;
                }
            }
            let alive = |at: usize| world.now - last_seen[at] < i64::from(SESSION);
            let classic: Vec<Classic> = (0..3).filter(|at| alive(*at)).map(|at| classic[at].clone()).collect();
            let readers: Vec<Reader> = (0..2).filter(|at| alive(3 + at)).map(|at| readers[at].clone()).collect();
            owned(&classic, &readers);
        }
        world.write_error = None;
        // Let members whose sessions have expired find out.
        classic.iter_mut().for_each(|member| member.act(&mut world));
        readers.iter_mut().for_each(|reader| drop(reader.beat(&mut world, &image)));
        settle(&mut world, &mut classic, &mut readers);
        prop_assert_eq!(owned(&classic, &readers), 5);
    }
}
