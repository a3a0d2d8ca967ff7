//! Tests of committing, fetching, deleting and expiring offsets.

use strandline_metadata::records::TopicRecord;
use strandline_metadata::{MetadataImage, MetadataRecord};

use super::*;
use crate::ProducerIdAndEpoch;

pub(super) const RETENTION: i64 = 7 * 24 * 3_600_000;
pub(super) const CHECK: i64 = 600_000;

#[test]
fn commit_without_generation_creates_a_simple_group() {
    let mut world = World::new();
    assert_eq!(world.commit("g", "", -1, "t", 5), ErrorCode::NONE);
    assert_eq!((world.offset("g", "t"), world.offset("g", "u"), world.offset("h", "t")), (Some(5), None, None));
    assert_eq!((world.state("g"), world.shard.group("g").unwrap().protocol_type()), (ClassicGroupState::Empty, None));
    assert_eq!(world.commit("h", "m", 3, "t", 5), ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn offset_takes_effect_only_after_it_is_written() {
    let mut world = World::new();
    world.write_error = Some(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    assert_eq!(world.commit("g", "", -1, "t", 5), ErrorCode::NOT_COORDINATOR);
    assert_eq!((world.offset("g", "t"), group_and_offset_counts(&world.shard)), (None, (0, 0)));
    let request = world.commit_of("g", "", -1, "t", 6);
    let step = world.shard.commit(PendingRequestId(99).into(), request, world.now);
    assert_eq!((step.replies.len(), step.writes.len(), world.offset("g", "t")), (0, 1, None));
    world.take(step);
    assert_eq!(world.offset("g", "t"), Some(6));
}

#[test]
fn commit_requires_known_member_and_current_generation() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    assert_eq!(world.commit("g", &ids[0], 1, "t", 5), ErrorCode::NONE);
    assert_eq!(world.commit("g", &ids[0], 2, "t", 6), ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(world.commit("g", "stranger", 1, "t", 6), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(world.commit("g", "", -1, "t", 6), ErrorCode::UNKNOWN_MEMBER_ID);
    world.rejoin("g", &ids[0]);
    assert_eq!(world.commit("g", &ids[1], 1, "t", 7), ErrorCode::NONE);
    world.rejoin("g", &ids[1]);
    assert_eq!(world.state("g"), ClassicGroupState::CompletingRebalance);
    assert_eq!(world.commit("g", &ids[1], 2, "t", 8), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(world.offset("g", "t"), Some(7));
}

#[test]
fn commit_keeps_the_session_alive() {
    let mut world = World::new();
    let ids = world.stable("g", 1);
    world.wait(i64::from(SESSION) - 1);
    assert_eq!(world.commit("g", &ids[0], 1, "t", 5), ErrorCode::NONE);
    world.wait(i64::from(SESSION) - 1);
    assert_eq!(world.heartbeat("g", &ids[0], 1), ErrorCode::NONE);
}

#[test]
fn oversized_metadata_fails_only_its_own_partition() {
    let mut world = World::new();
    let mut request = world.commit_of("g", "", -1, "t", 5);
    let fits = "\u{20ac}".repeat(4_096);
    let partition =
        |partition, text: String| PartitionOffsetCommit { partition, offset: 1, leader_epoch: 3, metadata: Some(text) };
    request.topics[0].partitions = vec![partition(0, "x".repeat(4_097)), partition(1, fits.clone())];
    let token = world.token();
    let step = world.shard.commit(token.into(), request, world.now);
    world.take(step);
    let Reply::Commit(reply) = &world.replies[&token] else { panic!("another reply") };
    assert_eq!(reply.topics[0].1, [(0, ErrorCode::OFFSET_METADATA_TOO_LARGE), (1, ErrorCode::NONE)]);
    let all = world.shard.fetch_offsets("g", &OffsetFetchSelection::All, &world.image);
    let committed = all[0].1[0].1.clone().unwrap();
    assert_eq!((all.len(), all[0].1.len(), committed.metadata, committed.leader_epoch), (1, 1, fits, 3));
}

#[test]
fn a_recreated_topic_does_not_inherit_committed_offsets() {
    let fetch_all = |world: &World| world.shard.fetch_offsets("g", &OffsetFetchSelection::All, &world.image);

    // Offsets that Kafka or a restore wrote may have no topic ID.
    for stored_topic_id in [Uuid([1; 16]), Uuid::ZERO] {
        let mut world = World::new();
        let mut request = world.commit_of("g", "", -1, "t", 5);
        request.topics[0].topic_id = stored_topic_id;
        world.send_commit(request);
        assert_eq!(world.restarted().offsets, world.shard.offsets);

        world.image = image_of(&[("t", Uuid([1; 16]))]);
        let step = world.shard.on_metadata(&world.image, world.now);
        world.take(step);
        assert_eq!(world.offset("g", "t"), Some(5));

        // Requests see the new image before the coordinator is notified.
        world.image = image_of(&[("t", Uuid([2; 16]))]);
        assert_eq!(world.offset("g", "t"), None, "{stored_topic_id}");
        assert_eq!(fetch_all(&world), [], "{stored_topic_id}");

        // The tombstone is written, but not yet replicated.
        world.lag();
        let step = world.shard.on_metadata(&world.image, world.now);
        world.take(step);
        assert_eq!(world.offset("g", "t"), None, "{stored_topic_id}");
        assert_eq!(fetch_all(&world), [], "{stored_topic_id}");
    }
}

#[test]
fn empty_group_offsets_expire_relative_to_when_it_became_empty() {
    let mut world = World::new();
    let ids = world.stable("g", 1);
    world.commit("g", &ids[0], 1, "t", 5);
    for _ in 0..200 {
        world.wait(5_000);
        world.heartbeat("g", &ids[0], 1);
    }
    world.leave("g", &[(&ids[0], None)]);
    world.wait(RETENTION - CHECK);
    assert_eq!(world.offset("g", "t"), Some(5));
    world.wait(2 * CHECK);
    assert_eq!(world.offset("g", "t"), None);
    assert!(world.shard.group("g").is_none());
    assert_eq!(group_and_offset_counts(&world.restarted()), (0, 0));
}

#[test]
fn simple_group_offsets_expire_relative_to_commit_time() {
    let mut world = World::new();
    world.commit("g", "", -1, "old", 5);
    world.wait(RETENTION / 2);
    world.commit("g", "", -1, "new", 6);
    world.wait(RETENTION / 2 + CHECK);
    assert_eq!((world.offset("g", "old"), world.offset("g", "new")), (None, Some(6)));
    assert!(world.shard.group("g").is_some());
    world.wait(RETENTION);
    assert!(world.shard.group("g").is_none());
}

#[test]
fn offsets_do_not_expire_by_default() {
    let (values, _) = ConfigValues::broker([("offsets.retention.check.interval.ms", "86400000")]).unwrap();
    let mut world = World::with(GroupCoordinatorConfig::new(&values));
    world.commit("g", "", -1, "t", 5);
    world.wait(100 * RETENTION);
    assert_eq!(world.offset("g", "t"), Some(5));
}

#[test]
fn offsets_of_subscribed_topics_do_not_expire() {
    let quick = GroupCoordinatorConfig {
        offsets_retention_ms: Some(60_000),
        offsets_retention_check_interval_ms: 10_000,
        ..config()
    };
    let mut world = World::with(quick);
    let ids = world.stable("g", 1);
    world.commit("g", &ids[0], 1, "t", 5);
    world.commit("g", &ids[0], 1, "unloved", 5);
    for _ in 0..20 {
        world.wait(5_000);
        assert_eq!(world.heartbeat("g", &ids[0], 1), ErrorCode::NONE);
    }
    assert_eq!((world.offset("g", "t"), world.offset("g", "unloved")), (Some(5), None));
    assert_eq!(world.state("g"), ClassicGroupState::Stable);
}

#[test]
fn commit_retention_time_overrides_broker_retention() {
    let mut world = World::new();
    let request = CommitOffsetsRequest { retention_time_ms: 1_000, ..world.commit_of("g", "", -1, "t", 5) };
    assert_eq!(world.send_commit(request), ErrorCode::NONE);
    assert_eq!(
        world.restarted().fetch_offsets("g", &OffsetFetchSelection::All, &world.image),
        world.shard.fetch_offsets("g", &OffsetFetchSelection::All, &world.image)
    );
    world.wait(CHECK + 1_000);
    assert_eq!(world.offset("g", "t"), None);
}

impl World {
    fn delete_offsets(&mut self, group: &str, topics: &[(&str, Vec<i32>)]) -> DeleteOffsetsReply {
        let token = self.token();
        let topics: Vec<_> = topics.iter().map(|(name, partitions)| ((*name).to_owned(), partitions.clone())).collect();
        let step = self.shard.delete_offsets(token.into(), group, &topics);
        self.take(step);
        match &self.replies[&token] {
            Reply::DeleteOffsets(reply) => reply.clone(),
            other => panic!("{other:?} is no answer to OffsetDelete"),
        }
    }
}

#[test]
fn offsets_are_deleted_unless_a_consumer_subscribes_to_the_topic() {
    let mut world = World::new();
    let ids = world.stable("g", 1);
    world.commit("g", &ids[0], 1, "t", 5);
    world.commit("g", &ids[0], 1, "u", 6);
    let reply = world.delete_offsets("g", &[("t", vec![0]), ("u", vec![0, 1])]);
    assert_eq!(reply.error, ErrorCode::NONE);
    assert_eq!(reply.topics[0].1, [(0, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC)]);
    assert_eq!(reply.topics[1].1, [(0, ErrorCode::NONE), (1, ErrorCode::NONE)]);
    assert_eq!((world.offset("g", "t"), world.offset("g", "u")), (Some(5), None));
    assert_eq!(world.delete_offsets("none", &[]).error, ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn delete_offsets_rejects_active_non_consumer_group() {
    let mut world = World::new();
    let protocol_type = "connect".to_owned();
    let request = ClassicJoinRequest { protocol_type, requires_known_member_id: false, ..world.request("g", "") };
    world.send_join(request);
    assert_eq!(world.delete_offsets("g", &[]).error, ErrorCode::NON_EMPTY_GROUP);
}

/// Returns a metadata image that contains only these topics.
pub(super) fn image_of(topics: &[(&str, Uuid)]) -> MetadataImage {
    let mut image = MetadataImage::default();
    for (name, topic_id) in topics {
        let record = TopicRecord { name: (*name).into(), topic_id: *topic_id };
        image.apply(&MetadataRecord::Topic(record)).unwrap();
    }
    image
}

#[test]
fn deleting_a_topic_deletes_its_offsets() {
    let mut world = World::new();
    world.commit("g", "", -1, "t", 5);
    world.commit("h", "", -1, "t", 5);
    world.commit("h", "", -1, "u", 5);
    world.image = image_of(&[("u", Uuid([1; 16]))]);
    let step = world.shard.on_metadata(&world.image, world.now);
    world.take(step);
    assert_eq!((world.offset("g", "t"), world.offset("h", "t"), world.offset("h", "u")), (None, None, Some(5)));
}

#[test]
fn metadata_update_deletes_offsets_of_recreated_topics() {
    let mut world = World::new();
    let old = Uuid([1; 16]);
    let new = Uuid([2; 16]);
    for (topic, topic_id) in [("t", old), ("u", Uuid([6; 16])), ("v", Uuid::ZERO), ("w", Uuid::ZERO)] {
        let mut request = world.commit_of("g", "", -1, topic, 5);
        request.topics[0].topic_id = topic_id;
        world.send_commit(request);
    }
    // The offsets for `v` and `w` have no topic ID. Only `v` is never deleted.
    let kept = ("v", Uuid([3; 16]));
    let before = image_of(&[("t", old), kept, ("w", Uuid([4; 16]))]);
    let after = image_of(&[("t", new), kept, ("w", Uuid([5; 16]))]);
    for image in [before, after] {
        world.image = image;
        let step = world.shard.on_metadata(&world.image, world.now);
        world.take(step);
    }
    let left: Vec<_> = ["t", "u", "v", "w"].into_iter().filter(|topic| world.offset("g", topic).is_some()).collect();
    assert_eq!(left, ["v"]);
    assert_eq!(world.restarted().offset_count(), 1);
}

#[test]
fn replayed_transactional_offsets_apply_only_on_commit() {
    let mut world = World::new();
    world.commit("g", "", -1, "t", 5);
    world.commit("g", "", -1, "t", 6);
    let first = world.log[0].clone();
    let second = world.log[1].clone();
    let mut shard = GroupCoordinatorShard::new(config());
    let [one, other] = [1, 2].map(|id| ProducerIdAndEpoch { id, epoch: 0 });
    let offset = |shard: &GroupCoordinatorShard| {
        let fetched = shard.fetch_offsets("g", &OffsetFetchSelection::All, &world.image);
        fetched.first().and_then(|(_, partitions)| partitions[0].1.clone()).map(|committed| committed.offset)
    };
    shard.replay(first.key, first.value, Some(one)).unwrap();
    shard.replay(second.key, second.value, Some(other)).unwrap();
    assert_eq!(offset(&shard), None);
    shard.replay_marker(one, true);
    assert_eq!(offset(&shard), Some(5));
    shard.replay_marker(other, false);
    assert_eq!(offset(&shard), Some(5));
}

impl World {
    fn commit_in(&mut self, producer: i64, offset: i64) -> ErrorCode {
        let token = self.token();
        let request = self.commit_of("g", "", -1, "t", offset);
        let producer = ProducerIdAndEpoch { id: producer, epoch: 0 };
        let step =
            self.shard.commit_in_transaction(token.into(), request, producer, TxnVerificationGuard::Open, self.now);
        self.take(step);
        match &self.replies[&token] {
            Reply::Commit(reply) => reply.topics[0].1[0].1,
            other => panic!("{other:?} is no answer to TxnOffsetCommit"),
        }
    }

    fn end(&mut self, producer: i64, committed: bool) {
        let token = self.token();
        let producer = ProducerIdAndEpoch { id: producer, epoch: 0 };
        let end = CoordinatorEndTxnMarker { producer, committed, coordinator_epoch: 0, version: 0 };
        let step = self.shard.end_transaction(token.into(), end);
        self.take(step);
        assert_eq!(self.replies[&token], Reply::EndTransaction(TxnMarkerWriteResult(ErrorCode::NONE)));
    }
}

#[test]
fn an_offset_is_unstable_until_its_transaction_ends() {
    let mut world = World::new();
    world.commit("g", "", -1, "t", 5);
    assert_eq!(world.commit_in(1, 6), ErrorCode::NONE);
    assert!(world.shard.is_unstable("g", "t", 0) && !world.shard.is_unstable("g", "t", 1));
    assert_eq!(world.offset("g", "t"), Some(5));
    world.end(1, true);
    assert_eq!((world.offset("g", "t"), world.shard.is_unstable("g", "t", 0)), (Some(6), false));
    world.commit_in(1, 7);
    world.end(1, false);
    assert_eq!(world.offset("g", "t"), Some(6));
}

#[test]
fn later_plain_commit_supersedes_pending_offset() {
    let mut world = World::new();
    world.commit_in(1, 6);
    world.commit("g", "", -1, "t", 9);
    assert!(world.shard.is_unstable("g", "t", 0));
    world.end(1, true);
    assert_eq!((world.offset("g", "t"), world.shard.is_unstable("g", "t", 0)), (Some(9), false));
}

#[test]
fn transactional_commit_succeeds_during_a_rebalance() {
    let mut world = World::new();
    let ids = world.stable("g", 2);
    for id in &ids {
        world.rejoin("g", id);
    }
    assert_eq!(world.state("g"), ClassicGroupState::CompletingRebalance);
    assert_eq!(world.commit_in(1, 5), ErrorCode::NONE);
    world.end(1, true);
    assert_eq!(world.offset("g", "t"), Some(5));
}

#[test]
fn pending_offset_prevents_offset_and_group_expiry() {
    let mut world = World::new();
    world.commit("g", "", -1, "t", 5);
    world.commit_in(1, 6);
    world.wait(RETENTION + CHECK);
    assert_eq!(world.offset("g", "t"), Some(5));
    world.end(1, false);
    world.wait(CHECK);
    assert!(world.shard.group("g").is_none());
}

#[test]
fn transaction_commit_does_not_restore_a_deleted_offset() {
    let mut world = World::new();
    world.commit_in(1, 6);
    assert_eq!(world.delete_offsets("g", &[("t", vec![0])]).error, ErrorCode::NONE);
    world.end(1, true);
    assert_eq!((world.offset("g", "t"), world.shard.is_unstable("g", "t", 0)), (None, false));
}
