//! Tests of writes that wait for replication.

use super::consumers::{Reader, image_of_size};
use super::offsets::{CHECK, RETENTION, image_of};
use super::*;
use crate::groups::consumer::heartbeat::{ConsumerHeartbeat, TopicResolver};

/// Returns a `World` in which group `g` has committed offset 5, and later writes stay unreplicated.
fn lagging() -> World {
    let mut world = World::new();
    world.commit("g", "", -1, "t", 5);
    world.lag();
    world
}

impl World {
    /// Sends a commit for a group without members. The reply waits for replication.
    fn begin_commit(&mut self, group: &str, topic: &str, offset: i64) -> PendingRequestId {
        let token = self.token();
        let request = self.commit_of(group, "", -1, topic, offset);
        let step = self.shard.commit(token.into(), request, self.now);
        self.take(step);
        assert!(self.waits(token));
        token
    }

    #[track_caller]
    fn commit_error(&self, token: PendingRequestId) -> ErrorCode {
        match &self.replies[&token] {
            Reply::Commit(reply) => reply.topics[0].1[0].1,
            other => panic!("{other:?} is no answer to OffsetCommit"),
        }
    }

    /// Sends a consumer heartbeat. The reply may wait for replication.
    fn send_beat(&mut self, request: &ConsumerHeartbeat) -> PendingRequestId {
        let token = self.token();
        let image = self.image.clone();
        let topics = TopicResolver { image: &image, may_describe: &|_| true };
        let step = self.shard.consumer_heartbeat(token.into(), request, topics, self.now);
        self.take(step);
        token
    }
}

#[test]
fn offset_becomes_visible_only_once_replicated() {
    let mut world = lagging();
    let tokens = [(6, "t"), (7, "t"), (8, "u")].map(|(offset, topic)| world.begin_commit("g", topic, offset));
    let all = |world: &World| -> Vec<(String, i64)> {
        let all = world.shard.fetch_offsets("g", &OffsetFetchSelection::All, &world.image).into_iter();
        all.map(|(topic, partitions)| (topic, partitions[0].1.as_ref().unwrap().offset)).collect()
    };
    assert_eq!((world.offset("g", "t"), world.offset("g", "u"), all(&world)), (Some(5), None, vec![("t".into(), 5)]));
    let first = world.unreplicated.as_mut().unwrap().pop_front().unwrap();
    let step = world.shard.on_written(first, Ok(()), world.now);
    world.take(step);
    assert_eq!((world.commit_error(tokens[0]), world.offset("g", "t")), (ErrorCode::NONE, Some(6)));
    world.replicate();
    assert_eq!(all(&world), [("t".into(), 7), ("u".into(), 8)]);
    assert_eq!(world.shard.offsets, world.restarted().offsets);
}

#[test]
fn offset_with_unreplicated_commit_does_not_expire() {
    let mut world = lagging();
    world.wait(RETENTION - CHECK / 2);
    let token = world.begin_commit("g", "t", 10);
    world.wait(2 * CHECK);
    world.replicate();
    assert_eq!((world.commit_error(token), world.offset("g", "t")), (ErrorCode::NONE, Some(10)));
    assert_eq!(world.restarted().offsets, world.shard.offsets);
}

#[test]
fn offset_with_unreplicated_transactional_commit_does_not_expire() {
    let mut world = lagging();
    world.wait(RETENTION - CHECK / 2);
    let token = world.token();
    let request = world.commit_of("g", "", -1, "t", 10);
    let producer = ProducerIdAndEpoch { id: 1, epoch: 0 };
    let step =
        world.shard.commit_in_transaction(token.into(), request, producer, TxnVerificationGuard::Open, world.now);
    world.take(step);
    world.wait(2 * CHECK);
    world.replicate();
    assert_eq!((world.commit_error(token), world.offset("g", "t")), (ErrorCode::NONE, Some(5)));
    let token = world.token();
    let end = CoordinatorEndTxnMarker { producer, committed: true, coordinator_epoch: 0, version: 0 };
    let step = world.shard.end_transaction(token.into(), end);
    world.take(step);
    assert_eq!(world.offset("g", "t"), Some(10));
}

#[test]
fn deletions_also_remove_unreplicated_offsets() {
    for what in ["group", "offsets", "topic"] {
        let mut world = lagging();
        world.begin_commit("g", "t", 6);
        world.begin_commit("g", "u", 6);
        let token = world.token();
        let step = match what {
            "group" => world.shard.delete_groups(token.into(), &["g".to_owned()]),
            "offsets" => {
                let topics = [("t".to_owned(), vec![0]), ("u".to_owned(), vec![0])];
                world.shard.delete_offsets(token.into(), "g", &topics)
            }
            _ => world.shard.on_metadata(&image_of(&[]), world.now),
        };
        world.take(step);
        assert_eq!(world.offset("g", "t"), Some(5), "the deletion of the {what} may still be lost");
        world.replicate();
        assert_eq!((world.shard.offset_count(), world.restarted().offset_count()), (0, 0), "{what}");
        assert_eq!((world.offset("g", "t"), world.offset("g", "u")), (None, None), "{what}");
    }
}

#[test]
fn timed_out_commit_fails_but_takes_effect_once_replicated() {
    let mut world = lagging();
    let token = world.begin_commit("g", "t", 6);
    world.time_out_writes();
    assert_eq!(world.commit_error(token), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(world.offset("g", "t"), Some(5));
    world.replicate();
    assert_eq!((world.offset("g", "t"), world.restarted().offsets == world.shard.offsets), (Some(6), true));
}

#[test]
fn assignment_replication_timeout_triggers_a_rebalance() {
    let mut world = World::new();
    let (id, join) = world.join("g");
    world.wait(DELAY * 2);
    let generation = world.joined(join).generation_id;
    world.lag();
    let sync = world.send_sync("g", &id, generation, &[(&id, "all")]);
    world.time_out_writes();
    assert_eq!(world.synced(sync).error, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
    world.replicate();
    assert_eq!(world.state("g"), ClassicGroupState::PreparingRebalance);
}

#[test]
fn consumer_stays_a_member_while_replicas_lag() {
    let mut world = World::new();
    world.image = image_of_size(2, 0);
    world.lag();
    let reader = Reader::new("a", &["t"]);
    let joined = world.send_beat(&reader.request());
    world.time_out_writes();
    let refused = |world: &World, token| match &world.replies[&token] {
        Reply::ConsumerHeartbeat(Err(refused)) => refused.code,
        other => panic!("{other:?} is no error of ConsumerGroupHeartbeat"),
    };
    assert_eq!(refused(&world, joined), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    // The consumer keeps rejoining. Every reply waits, because it depends on the unreplicated change.
    let mut last = joined;
    for _ in 0..20 {
        world.wait(5_000);
        last = world.send_beat(&reader.request());
        assert!(world.waits(last));
    }
    world.replicate();
    let Reply::ConsumerHeartbeat(Ok(reply)) = &world.replies[&last] else { panic!("{:?}", world.replies[&last]) };
    assert_eq!(reply.assignment.as_ref().unwrap().values().next().unwrap().len(), 2);
    assert_eq!(world.shard.consumer_group("g").unwrap().members.len(), 1);
}
