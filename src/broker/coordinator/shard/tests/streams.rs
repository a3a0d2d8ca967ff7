//! Tests of streams groups (KIP-1071), with simulated members that behave like Kafka Streams.

use strandline_metadata::MetadataRecord;
use strandline_metadata::records::{PartitionRecord, TopicRecord};
use strandline_protocol::messages::streams_group_heartbeat::{Subtopology, TopicInfo, Topology};

use super::*;
use crate::groups::streams::heartbeat::{StreamsHeartbeat, StreamsHeartbeatReply, StreamsHeartbeatResult};
use crate::groups::streams::tasks::StreamsTaskAssignment;
use crate::groups::streams::topology;

/// Returns metadata with these topics, of two partitions each.
fn image(names: &[&str]) -> MetadataImage {
    let mut image = MetadataImage::default();
    for (number, name) in (1..).zip(names) {
        let topic_id = Uuid([number; 16]);
        image.apply(&MetadataRecord::Topic(TopicRecord { name: (*name).into(), topic_id })).unwrap();
        for partition_id in 0..2 {
            let record = PartitionRecord { partition_id, topic_id, ..Default::default() };
            image.apply(&MetadataRecord::Partition(record)).unwrap();
        }
    }
    image
}

/// Returns a word count topology.
fn program() -> Topology {
    let info = |name: &str| TopicInfo { name: name.into(), ..TopicInfo::default() };
    let split = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["lines".into()],
        repartition_sink_topics: vec!["words".into()],
        ..Subtopology::default()
    };
    let count = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![info("words")],
        state_changelog_topics: vec![info("counts")],
        ..Subtopology::default()
    };
    Topology { epoch: 0, subtopologies: vec![split, count] }
}

/// A simulated stream thread.
struct Thread {
    id: &'static str,
    epoch: i32,
    tasks: StreamsTaskAssignment,
    /// Whether the next heartbeat reports the thread's tasks.
    reports: bool,
    program: Topology,
}

impl Thread {
    fn new(id: &'static str) -> Thread {
        Thread { id, epoch: 0, tasks: StreamsTaskAssignment::default(), reports: true, program: program() }
    }

    /// Sends a heartbeat, and applies the response.
    fn beat(&mut self, world: &mut World, image: &MetadataImage) -> Result<StreamsHeartbeatReply, ErrorCode> {
        let joins = self.epoch == 0;
        let request = StreamsHeartbeat {
            group_id: "g".to_owned(),
            member_id: self.id.to_owned(),
            epoch: self.epoch,
            rebalance_timeout_ms: if joins { REBALANCE } else { -1 },
            topology: joins.then(|| self.program.clone()),
            owned_tasks: self.reports.then(|| self.tasks.clone()),
            process_id: joins.then(|| self.id.to_owned()),
            ..StreamsHeartbeat::default()
        };
        let token = world.token();
        let step = world.shard.streams_heartbeat(token.into(), &request, image, world.now);
        world.take(step);
        let Some(Reply::StreamsHeartbeat(StreamsHeartbeatResult(result))) = world.replies.get(&token) else {
            panic!("there is no answer to StreamsGroupHeartbeat");
        };
        let reply = result.clone().map_err(|refused| refused.code)?;
        (self.epoch, self.reports) = (reply.epoch, false);
        if let Some(tasks) = &reply.tasks {
            self.reports = *tasks != self.tasks;
            self.tasks = tasks.clone();
        }
        Ok(reply)
    }

    fn active(&self) -> Vec<String> {
        self.tasks.active.iter().map(|task| format!("{}_{}", task.subtopology, task.partition)).collect()
    }
}

fn codes(reply: &StreamsHeartbeatReply) -> Vec<i8> {
    reply.statuses.iter().map(|condition| condition.code).collect()
}

/// Sends 20 rounds of heartbeats from all threads, and asserts that the group is stable.
fn settle(world: &mut World, image: &MetadataImage, threads: &mut [&mut Thread]) {
    for _ in 0..20 {
        world.wait(500);
        for thread in threads.iter_mut() {
            thread.beat(world, image).unwrap();
        }
    }
    assert_eq!(world.shard.streams_group("g").unwrap().state_name(), "Stable");
}

#[test]
fn tasks_are_assigned_once_all_topology_topics_exist() {
    let mut world = World::new();
    let mut a = Thread::new("a");
    let waits = a.beat(&mut world, &image(&[])).unwrap();
    assert_eq!(
        (codes(&waits), waits.tasks),
        (vec![topology::ASSIGNMENT_DELAYED, 1], Some(StreamsTaskAssignment::default()))
    );
    let missing = a.beat(&mut world, &image(&["lines"])).unwrap();
    assert!(codes(&missing).contains(&topology::MISSING_INTERNAL_TOPICS), "{:?}", missing.statuses);
    let named: Vec<_> = missing.missing_topics.iter().map(|topic| (&*topic.name, topic.partitions)).collect();
    assert_eq!(named, [("counts", 2), ("words", 2)]);

    let image = image(&["lines", "words", "counts"]);
    let mut b = Thread::new("b");
    b.beat(&mut world, &image).unwrap();
    settle(&mut world, &image, &mut [&mut a, &mut b]);
    let mut all = [a.active(), b.active()].concat();
    all.sort();
    assert_eq!((a.active().len(), all), (2, ["0_0", "0_1", "1_0", "1_1"].map(str::to_owned).to_vec()));
}

#[test]
fn tasks_survive_a_restart_and_move_when_a_thread_leaves() {
    let mut world = World::new();
    let image = image(&["lines", "words", "counts"]);
    let mut a = Thread::new("a");
    let mut b = Thread::new("b");
    settle_all(&mut world, &image, &mut a, &mut b);
    let before = (a.active(), b.active());
    world.restart();
    let reply = a.beat(&mut world, &image).unwrap();
    assert!(reply.tasks.is_none() && reply.statuses.is_empty(), "{reply:?}");
    settle(&mut world, &image, &mut [&mut a, &mut b]);
    assert_eq!((a.active(), b.active()), before);
    a.epoch = -1;
    a.beat(&mut world, &image).unwrap();
    settle(&mut world, &image, &mut [&mut b]);
    assert_eq!(b.active().len(), 4);
    // A thread that stops sending heartbeats is removed.
    world.wait(45_000);
    assert_eq!(b.beat(&mut world, &image).unwrap_err(), ErrorCode::UNKNOWN_MEMBER_ID);
}

fn settle_all(world: &mut World, image: &MetadataImage, a: &mut Thread, b: &mut Thread) {
    a.beat(world, image).unwrap();
    b.beat(world, image).unwrap();
    settle(world, image, &mut [a, b]);
}

#[test]
fn heartbeat_rejects_topology_that_differs_from_the_group() {
    let mut world = World::new();
    let image = image(&["lines", "words", "counts"]);
    Thread::new("a").beat(&mut world, &image).unwrap();
    let mut other = Thread::new("b");
    other.program.subtopologies.pop();
    other.program.subtopologies[0].repartition_sink_topics.clear();
    assert_eq!(other.beat(&mut world, &image).unwrap_err(), ErrorCode::INVALID_REQUEST);
    let ids = [("g".to_owned())];
    let token = world.token();
    let step = world.shard.delete_groups(token.into(), &ids);
    world.take(step);
    assert!(
        matches!(&world.replies[&token], Reply::DeleteGroups(groups) if groups[0].error == ErrorCode::NON_EMPTY_GROUP)
    );
}
