//! Tests of EndTxn and transaction markers, with both protocols.

use super::*;
use crate::transactions::transaction::LAST_EPOCH;

const INVALID: EndTransactionReply = Err(ErrorCode::INVALID_TXN_STATE);
const FENCED: EndTransactionReply = Err(ErrorCode::PRODUCER_FENCED);

#[test]
fn end_txn_responds_before_markers_are_written() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0, 1], 2);
    world.holds_markers = true;
    assert_eq!(world.end("a", producer, true, 2), Ok(Some(epoch(producer, 1))));
    assert_eq!((world.state("a"), world.markers.len()), (TransactionState::PrepareCommit, 2));
    assert_eq!(world.join("a", epoch(producer, 1), &[5], 2), ErrorCode::CONCURRENT_TRANSACTIONS);
    let marker = world.markers.pop_front().unwrap();
    let step = world.shard.on_answer(TxnCoordinatorRpcResult::Marked(marker.clone()), world.now);
    world.take(step);
    let described = world.shard.describe("a").unwrap();
    assert_eq!(described.partitions.into_iter().collect::<Vec<_>>(), [TopicPartition::new("t", 1)]);
    world.deliver();
    assert_eq!(world.state("a"), TransactionState::CompleteCommit);
    assert_eq!((marker.committed, marker.coordinator_epoch, marker.version), (true, COORDINATOR_EPOCH, 2));
    assert_eq!(world.join("a", epoch(producer, 1), &[5], 2), ErrorCode::NONE);
}

#[test]
fn settle_replies_after_the_last_marker() {
    let mut world = World::at(2);
    assert!(world.settles("a"), "an unknown id has no change under way");
    let producer = world.begin("a", &[0, 1], 2);
    assert!(world.settles("a"), "an open transaction is no change");
    world.holds_markers = true;
    world.end("a", producer, true, 2).unwrap();
    let first = world.settle("a");
    let second = world.settle("a");
    let marker = world.markers.pop_front().unwrap();
    let step = world.shard.on_answer(TxnCoordinatorRpcResult::Marked(marker), world.now);
    world.take(step);
    assert!(!world.replies.contains_key(&first), "one partition lacks its marker");
    // The write that completes the transaction fails once.
    world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
    world.deliver();
    assert_eq!([&world.replies[&first], &world.replies[&second]], [&Reply::Settle(TxnCompletedReply); 2]);
    assert!(world.settles("a"));
}

#[test]
fn a_transaction_completes_without_a_sync_after_its_markers() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 2);
    world.end("a", producer, true, 2).unwrap();

    assert_eq!(world.deferred_writes.len(), 1);
    assert!(world.settles("a"));
    assert_eq!(world.join("a", epoch(producer, 1), &[0], 2), ErrorCode::NONE);
}

#[test]
fn a_lost_completion_repeats_its_markers_only_before_the_next_transaction() {
    // Old clients keep their epoch, so a repeated marker would end their next transaction.
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 0);
    world.end("a", producer, true, 0).unwrap();

    world.lose_power();
    assert_eq!(world.state("a"), TransactionState::CompleteCommit);
    assert_eq!(world.written.len(), 2);

    assert_eq!(world.join("a", producer, &[0], 0), ErrorCode::NONE);
    world.lose_power();
    assert_eq!(world.state("a"), TransactionState::Ongoing);
    assert_eq!(world.written.len(), 2);
}

#[test]
fn end_txn_keeps_the_epoch_for_old_clients() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 0);
    assert_eq!(world.end("a", producer, true, 0), Ok(None));
    assert_eq!(world.end("a", producer, true, 0), Ok(None), "a repeat");
    assert_eq!(world.end("a", producer, false, 0), INVALID);
    assert_eq!(world.join("a", producer, &[0], 0), ErrorCode::NONE);
    assert_eq!(world.end("a", producer, false, 0), Ok(None));
    assert_eq!(world.end("a", producer, false, 0), Ok(None), "a repeat");
    assert_eq!(world.end("a", producer, true, 0), INVALID);
    let markers: Vec<_> = world.written.iter().map(|marker| (marker.producer.epoch, marker.version)).collect();
    assert_eq!(markers, [(0, 0), (0, 0)]);
    let mut world = World::at(0);
    let producer = world.init("a", None).unwrap();
    assert_eq!([world.end("a", producer, true, 0), world.end("a", producer, false, 0)], [INVALID, INVALID]);
}

#[test]
fn end_txn_distinguishes_retries_by_their_older_epoch() {
    // For each prior state (committed, aborted, no transaction), test a commit, a retried commit, a retried abort and
    // an abort.
    for (before, commit, repeat, aborts) in
        [(Some(true), INVALID, true, INVALID), (Some(false), INVALID, false, Ok(None)), (None, INVALID, false, FENCED)]
    {
        let begun = || {
            let mut world = World::at(2);
            let mut producer = world.begin("a", &[0], 2);
            match before {
                Some(committed) => producer = world.end("a", producer, committed, 2).unwrap().unwrap(),
                None => {
                    world.end("a", producer, true, 2).unwrap();
                    producer = world.init("a", None).unwrap();
                }
            }
            (world, producer)
        };
        let (mut world, producer) = begun();
        let earlier = epoch(producer, producer.epoch - 1);
        assert_eq!(world.end("a", producer, true, 2), commit, "{before:?}");
        let expected = match (before, repeat) {
            (_, true) => Ok(Some(producer)),
            (None, _) => FENCED,
            _ => INVALID,
        };
        assert_eq!(world.end("a", earlier, true, 2), expected, "{before:?}");
        let expected = if aborts == Ok(None) { Ok(Some(producer)) } else { aborts };
        assert_eq!(world.end("a", earlier, false, 2), expected, "{before:?}");
        // A client whose first write failed sends an abort, although the transaction has no partitions.
        assert_eq!(world.end("a", producer, false, 2), Ok(Some(epoch(producer, producer.epoch + 1))), "{before:?}");
        assert_eq!(world.state("a"), TransactionState::CompleteAbort);
    }
}

#[test]
fn end_txn_rotates_producer_id_when_epochs_are_exhausted() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 2);
    world.shard.entries.get_mut("a").unwrap().stored.as_mut().unwrap().producer.epoch = LAST_EPOCH;
    let last = epoch(producer, LAST_EPOCH);
    world.holds_markers = true;
    let next = world.end("a", last, true, 2).unwrap().unwrap();
    assert!(next.id != producer.id && next.epoch == 0);
    assert_eq!(world.join("a", next, &[0], 2), ErrorCode::CONCURRENT_TRANSACTIONS, "not fenced");
    world.deliver();
    assert_eq!(world.written[0].producer, epoch(producer, i16::MAX));
    assert_eq!(world.end("a", last, true, 2), Ok(Some(next)), "a repeat");
    assert_eq!(world.join("a", next, &[0], 2), ErrorCode::NONE);
}

#[test]
fn failed_write_changes_nothing_and_retry_succeeds() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 2);
    world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND);
    assert_eq!(world.end("a", producer, true, 2), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!((world.state("a"), world.written.len()), (TransactionState::Ongoing, 0));
    assert_eq!(world.end("a", producer, true, 2), Ok(Some(epoch(producer, 1))));
    world.write_error = Some(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    assert_eq!(world.init("b", None), Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(world.init("b", None).map(|producer| producer.epoch), Ok(0));
}

#[test]
fn failed_completion_write_is_retried() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 2);
    world.holds_markers = true;
    world.end("a", producer, true, 2).unwrap();
    world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
    world.deliver();
    assert_eq!(world.state("a"), TransactionState::CompleteCommit);
}

#[test]
fn new_coordinator_resends_all_markers() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0, 1], 2);
    world.holds_markers = true;
    world.end("a", producer, true, 2).unwrap();
    let marker = world.markers.pop_front().unwrap();
    let step = world.shard.on_answer(TxnCoordinatorRpcResult::Marked(marker), world.now);
    world.take(step);
    world.restart();
    assert_eq!(world.markers.len(), 2);
    assert!(world.markers.iter().all(|marker| marker.coordinator_epoch == COORDINATOR_EPOCH + 1));
    assert_eq!(world.join("a", epoch(producer, 1), &[0], 2), ErrorCode::CONCURRENT_TRANSACTIONS);
    world.deliver();
    assert_eq!(world.end("a", producer, true, 2), Ok(Some(epoch(producer, 1))), "the answer may have been lost");
}

#[test]
fn verify_reports_which_partitions_are_in_the_transaction() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 0);
    let verify = |world: &World, producer| world.shard.verify(&join("a", producer, &[0, 1], 0));
    let answers = verify(&world, producer).unwrap();
    let codes: Vec<_> = answers.into_iter().map(|(_, code)| code).collect();
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::TRANSACTION_ABORTABLE]);
    assert_eq!(verify(&world, epoch(producer, 1)), Err(ErrorCode::PRODUCER_FENCED));
    world.holds_markers = true;
    world.end("a", producer, true, 0).unwrap();
    assert_eq!(verify(&world, producer), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
}
