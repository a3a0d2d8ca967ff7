//! Tests of share groups (KIP-932), in which the tests play the share coordinator.

use super::consumers::image_of_size;
use super::*;
use crate::groups::share::heartbeat::{ShareHeartbeat, ShareHeartbeatReply, ShareHeartbeatResult};
use crate::groups::share::states::ShareStartPosition;
use crate::groups::share::{ShareCoordinatorRpc, ShareCoordinatorRpcResult};

impl World {
    fn send_share(&mut self, member: &str, epoch: i32, image: &MetadataImage) -> PendingRequestId {
        let request = ShareHeartbeat {
            group_id: "g".to_owned(),
            member_id: member.to_owned(),
            epoch,
            topics: (epoch == 0).then(|| ["t".to_owned()].into()),
            ..ShareHeartbeat::default()
        };
        let token = self.token();
        let step = self.shard.share_heartbeat(token.into(), request, image, self.now);
        self.take(step);
        token
    }

    #[track_caller]
    fn shared(&self, token: PendingRequestId) -> Result<ShareHeartbeatReply, ErrorCode> {
        match self.replies.get(&token) {
            Some(Reply::ShareHeartbeat(ShareHeartbeatResult(result))) => result.clone().map_err(|refused| refused.code),
            other => panic!("{other:?} is no answer to ShareGroupHeartbeat"),
        }
    }

    /// Completes the pending `Create` RPC, and returns the start position of each partition.
    fn create_states(&mut self) -> Vec<(i32, ShareStartPosition)> {
        let Some(ShareCoordinatorRpc::Create { group_id, partitions, .. }) = self.calls.pop() else {
            panic!("no state is to be created")
        };
        let created = partitions.iter().map(|(id, start_position)| (id.partition, *start_position)).collect();
        let answer = ShareCoordinatorRpcResult::Created { group_id, partitions: partitions.into_keys().collect() };
        let step = self.shard.on_answer(answer, self.now);
        self.take(step);
        created
    }
}

fn count(reply: &ShareHeartbeatReply) -> Option<usize> {
    reply.assignment.as_ref().map(|topics| topics.values().map(std::collections::BTreeSet::len).sum())
}

#[test]
fn first_heartbeat_waits_for_share_state_and_returns_partitions() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let a = world.send_share("a", 0, &image);
    assert!(world.waits(a));
    assert_eq!(world.create_states(), [(0, ShareStartPosition::Reset), (1, ShareStartPosition::Reset)]);
    let joined = world.shared(a).unwrap();
    assert_eq!(count(&joined), Some(2));
    let b = world.send_share("b", 0, &image);
    assert_eq!(world.shared(b).map(|reply| count(&reply)), Ok(Some(2)), "members share the partitions");
    // The previous epoch is accepted, because a response may have been lost.
    for _ in 0..2 {
        let again = world.send_share("a", joined.epoch, &image);
        assert!(world.shared(again).unwrap().epoch > joined.epoch);
    }
    let fenced = world.send_share("a", 99, &image);
    assert_eq!(world.shared(fenced), Err(ErrorCode::FENCED_MEMBER_EPOCH));
}

#[test]
fn unsubscribed_topic_is_removed_before_the_next_assignment() {
    let mut world = World::new();
    let image = image_of_size(2, 0);
    let joining = world.send_share("a", 0, &image);
    world.create_states();
    let joined = world.shared(joining).unwrap();
    let request = ShareHeartbeat {
        group_id: "g".to_owned(),
        member_id: "a".to_owned(),
        epoch: joined.epoch,
        topics: Some(["missing".to_owned()].into()),
        ..ShareHeartbeat::default()
    };
    let token = world.token();
    let step = world.shard.share_heartbeat(token.into(), request, &image, world.now);
    world.take(step);
    let changed = world.shared(token).unwrap();
    assert_eq!(changed.epoch, joined.epoch, "the next assignment waits for its interval");
    assert_eq!(count(&changed), Some(0));
}

#[test]
fn heartbeat_stops_waiting_for_a_slow_share_coordinator() {
    let mut world = World::new();
    let image = image_of_size(1, 0);
    let a = world.send_share("a", 0, &image);
    world.wait(2_000);
    let early = world.shared(a).unwrap();
    assert!(count(&early) == Some(0) && early.interval_ms <= 500, "{early:?}");
    world.create_states();
    let next = world.send_share("a", early.epoch, &image);
    assert_eq!(world.shared(next).map(|reply| count(&reply)), Ok(Some(1)));
}

#[test]
fn share_group_survives_restart_and_new_partitions_start_at_zero() {
    let mut world = World::new();
    let image = image_of_size(1, 0);
    let a = world.send_share("a", 0, &image);
    world.create_states();
    let epoch = world.shared(a).unwrap().epoch;
    world.restart();
    let more = image_of_size(3, 0);
    world.send_share("a", epoch, &more);
    let zero = ShareStartPosition::Offset(0);
    assert_eq!(world.create_states(), [(1, zero), (2, zero)]);
    world.wait(1_000);
    let next = world.send_share("a", epoch, &more);
    assert_eq!(world.shared(next).map(|reply| count(&reply)), Ok(Some(3)));
    world.wait(45_000);
    assert_eq!(world.shard.share_group("g").unwrap().members.len(), 0, "it was silent");
    assert!(world.shard.share_group("g").is_some(), "the group knows what is done");
}
