//! Tests of InitProducerId: epochs, fencing, and new producer ids.

use super::*;
use crate::transactions::transaction::LAST_EPOCH;

#[test]
fn init_fences_the_previous_producer_epoch() {
    let mut world = World::at(2);
    let first = world.init("a", None).unwrap();
    assert_eq!((first.epoch, world.state("a")), (0, TransactionState::Empty));
    let second = world.init("a", None).unwrap();
    assert_eq!(second, epoch(first, 1));
    assert_eq!(world.join("a", first, &[0], 2), ErrorCode::PRODUCER_FENCED);
    assert_eq!(world.end("a", first, true, 0), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(world.join("a", second, &[0], 2), ErrorCode::NONE);
}

#[test]
fn invalid_requests_are_rejected_without_a_write() {
    let mut world = World::at(2);
    assert_eq!(world.init("", None), Err(ErrorCode::INVALID_REQUEST));
    let unknown = ProducerIdAndEpoch { id: 5, epoch: 0 };
    assert_eq!(world.join("a", unknown, &[0], 2), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    assert_eq!(world.end("a", unknown, true, 2), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    for (timeout_ms, expected) in [(0, false), (-1, false), (900_000, true), (900_001, false)] {
        let token = world.token();
        let request = InitTxnProducerRequest { transactional_id: "a".to_owned(), timeout_ms, current: None };
        let step = world.shard.init(token.into(), request, world.now);
        world.take(step);
        let accepted = matches!(world.replies[&token], Reply::Init(Ok(_)));
        assert_eq!(accepted, expected, "{timeout_ms}");
    }
    assert_eq!(world.log.len(), 1);
}

#[test]
fn init_aborts_the_open_transaction_and_succeeds_on_retry() {
    for level in [0, 2] {
        let mut world = World::at(level);
        let old = world.begin("a", &[0, 1], level);
        world.holds_markers = true;
        assert_eq!(world.init("a", None), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        assert_eq!(world.state("a"), TransactionState::PrepareAbort);
        assert_eq!(world.init("a", None), Err(ErrorCode::CONCURRENT_TRANSACTIONS), "markers are under way");
        world.deliver();
        // The epoch is bumped once for the abort and once for the new producer.
        assert_eq!(world.init("a", None), Ok(epoch(old, 2)));
        let markers: Vec<_> = world.written.iter().map(|marker| (marker.committed, marker.producer.epoch)).collect();
        assert_eq!(markers, [(false, 1), (false, 1)]);
    }
}

#[test]
fn retried_init_returns_the_same_producer_epoch() {
    let mut world = World::at(2);
    let first = world.init("a", None).unwrap();
    let second = world.init("a", Some(first)).unwrap();
    assert_eq!(second.epoch, 1);
    assert_eq!(world.init("a", Some(first)), Ok(second));
    // After another producer has initialized, the old epoch is fenced.
    let third = world.init("a", None).unwrap();
    assert_eq!(world.init("a", Some(second)), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(
        world.init("a", Some(ProducerIdAndEpoch { id: 1, epoch: third.epoch })),
        Err(ErrorCode::PRODUCER_FENCED)
    );
}

#[test]
fn init_rotates_producer_id_when_epochs_are_exhausted() {
    let mut world = World::at(2);
    let producer = world.init("a", None).unwrap();
    world.shard.entries.get_mut("a").unwrap().stored.as_mut().unwrap().producer.epoch = LAST_EPOCH;
    let last = epoch(producer, LAST_EPOCH);
    let next = world.init("a", Some(last)).unwrap();
    assert!(next.id != producer.id && next.epoch == 0);
    assert_eq!(world.init("a", Some(last)), Ok(next), "the answer was lost");
    assert_eq!(world.init("a", Some(epoch(producer, 7))), Err(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn init_returns_retriable_error_if_id_allocation_fails() {
    let mut world = World::at(2);
    let request = InitTxnProducerRequest { transactional_id: "a".to_owned(), timeout_ms: TIMEOUT, current: None };
    let step = world.shard.init(PendingRequestId(1).into(), request, world.now);
    assert_eq!((step.calls, step.replies.len()), (vec![TxnCoordinatorRpc::AllocateProducerId], 0));
    let step = world.shard.on_answer(TxnCoordinatorRpcResult::ProducerId(Err(ErrorCode::REQUEST_TIMED_OUT)), world.now);
    assert_eq!(step.replies, [(PendingRequestId(1), Reply::Init(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)))]);
    assert!(world.shard.stored("a").is_none());
}
