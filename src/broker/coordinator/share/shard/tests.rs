//! Tests of the share coordinator with a simulated log.

use strandline_common::ids::Uuid;
use strandline_common::runs::OffsetRun;

use super::*;
use crate::machine::{Coordinator, EncodedRecord};
use crate::share::states::{DeliveryState, ShareRecordState};

/// A shard with a simulated log.
struct World {
    shard: ShareCoordinatorShard,
    log: Vec<ShareStateRecord>,
    start: usize,
    replies: Vec<Reply>,
    /// Writes that are not replicated yet.
    held: Vec<CoordinatorWriteId>,
    holds: bool,
}

impl World {
    fn new(updates_per_snapshot: i32) -> World {
        let shard = ShareCoordinatorShard::new(updates_per_snapshot);
        World { shard, log: Vec::new(), start: 0, replies: Vec::new(), held: Vec::new(), holds: false }
    }

    fn follow(&mut self, step: ShareCoordinatorResult) {
        self.replies.extend(step.replies.into_iter().map(|(_, reply)| reply));
        for write in step.writes {
            self.log.extend(write.records);
            self.held.push(write.id);
        }
        for call in step.calls {
            let answer = match call {
                ShareStateLogRequest::End(_) => ShareStateLogResponse::End(Some(self.log.len() as Offset)),
                ShareStateLogRequest::Cut(_, offset) => {
                    self.start = offset as usize;
                    ShareStateLogResponse::Cut
                }
            };
            let step = self.shard.on_answer(answer, 0);
            self.follow(step);
        }
        if !self.holds {
            self.release();
        }
    }

    fn release(&mut self) {
        while !self.held.is_empty() {
            let step = self.shard.on_written(self.held.remove(0), Ok(()), 0);
            self.follow(step);
        }
    }

    fn initialize(&mut self, partition: i32, epoch: i32, start: Offset) -> Result<(), ErrorCode> {
        let step = self.shard.initialize(PendingRequestId(0).into(), key(partition), epoch, start, 0);
        self.follow(step);
        self.changed()
    }

    fn change(&mut self, partition: i32, (leader, state): (i32, i32), start_offset: Offset) -> Result<(), ErrorCode> {
        let update = ShareUpdate {
            leader_epoch: leader,
            start_offset,
            completed_count: 1,
            batches: vec![accepted(start_offset + 1)],
        };
        let step = self.shard.change(PendingRequestId(0).into(), key(partition), state, update, 0);
        self.follow(step);
        self.changed()
    }

    fn changed(&mut self) -> Result<(), ErrorCode> {
        match self.replies.pop() {
            Some(Reply::Change(ShareStateChangeResult(result))) => result,
            other => panic!("{other:?}"),
        }
    }

    fn read(&mut self, partition: i32, leader_epoch: i32) -> Result<StoredShareState, ErrorCode> {
        let step = self.shard.read(PendingRequestId(0).into(), key(partition), leader_epoch);
        self.follow(step);
        match self.replies.pop() {
            Some(Reply::Read(ShareStateReadResult(result))) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Rebuilds the shard from the retained log, as a new coordinator would.
    fn reloaded(&self) -> ShareCoordinatorShard {
        let mut next = ShareCoordinatorShard::new(500);
        for record in &self.log[self.start..] {
            let EncodedRecord { key, value } = record.encode().unwrap();
            next.replay(key, value, None).unwrap();
        }
        let _ = next.on_loaded(0, 0);
        next
    }
}

fn key(partition: i32) -> SharePartitionKey {
    SharePartitionKey { group_id: "g".to_owned(), topic_id: Uuid([1; 16]), partition }
}

fn accepted(offset: Offset) -> OffsetRun<DeliveryState> {
    OffsetRun {
        first: offset,
        last: offset,
        value: DeliveryState { delivery_count: 1, state: ShareRecordState::Acknowledged },
    }
}

#[test]
fn new_leader_fences_the_old_one_and_reads_its_last_write() {
    let mut world = World::new(500);
    assert_eq!(world.read(0, 1), Err(ErrorCode::INVALID_REQUEST), "there is no state yet");
    assert_eq!(world.initialize(0, 3, 5), Ok(()));
    assert_eq!(world.read(0, 1).map(|state| state.start_offset), Ok(5));

    world.holds = true;
    let update = ShareUpdate { leader_epoch: 1, start_offset: 6, completed_count: 0, batches: Vec::new() };
    let step = world.shard.change(PendingRequestId(1).into(), key(0), 3, update.clone(), 0);
    world.follow(step);
    let step = world.shard.read(PendingRequestId(2).into(), key(0), 2);
    world.follow(step);
    let step = world.shard.change(PendingRequestId(3).into(), key(0), 3, update, 0);
    world.follow(step);
    assert_eq!(world.changed(), Err(ErrorCode::FENCED_LEADER_EPOCH), "the new leader is about to read");
    world.release();
    assert!(
        matches!(&world.replies[1], Reply::Read(ShareStateReadResult(Ok(state))) if state.start_offset == 6),
        "{:?}",
        world.replies
    );
    world.holds = false;
    assert_eq!(world.read(0, 1), Err(ErrorCode::FENCED_LEADER_EPOCH));
}

#[test]
fn initialize_replaces_state_only_with_a_newer_group_epoch() {
    let mut world = World::new(500);
    assert_eq!((world.initialize(0, 3, 5), world.change(0, (0, 3), 7)), (Ok(()), Ok(())));
    assert_eq!(world.initialize(0, 3, 5), Ok(()), "a repeated request");
    assert_eq!(world.shard.state(&key(0)).unwrap().start_offset, 7);
    assert_eq!(world.initialize(0, 2, 0), Err(ErrorCode::FENCED_STATE_EPOCH));
    assert_eq!(world.initialize(0, 4, 1), Ok(()));
    let state = world.shard.state(&key(0)).unwrap();
    assert_eq!((state.start_offset, state.states.batches().len()), (1, 0));
    assert_eq!(world.change(0, (0, 3), 8), Err(ErrorCode::FENCED_STATE_EPOCH));
    let step = world.shard.delete(PendingRequestId(0).into(), key(0));
    world.follow(step);
    assert_eq!((world.changed(), world.change(0, (0, 4), 8)), (Ok(()), Err(ErrorCode::INVALID_REQUEST)));
}

#[test]
fn pruning_bounds_the_log_and_preserves_every_state() {
    let mut world = World::new(10);
    for partition in 0..20 {
        assert_eq!(world.initialize(partition, 1, 0), Ok(()));
    }
    for start in 1..4_000 {
        assert_eq!(world.change(i32::try_from(start % 7).unwrap(), (0, 1), start), Ok(()));
    }
    assert!(world.log.len() - world.start < 1_500, "{} records from {} on", world.log.len(), world.start);
    let next = world.reloaded();
    assert_eq!(next.states.len(), 20);
    for (key, state) in &world.shard.states {
        let loaded = next.state(key).unwrap();
        assert_eq!(
            (loaded.start_offset, loaded.completed_count, &loaded.states),
            (state.start_offset, state.completed_count, &state.states)
        );
        assert_eq!((loaded.state_epoch, loaded.leader_epoch), (state.state_epoch, state.leader_epoch));
    }
}
