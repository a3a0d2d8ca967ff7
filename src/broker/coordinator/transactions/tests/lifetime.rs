//! Tests of transaction timeouts, transactional ID expiry and administrative requests.

use super::*;

const WEEK: i64 = 7 * 24 * 3_600_000;
const HOUR: i64 = 3_600_000;

#[test]
fn transaction_is_aborted_after_its_timeout() {
    for level in [0, 2] {
        let mut world = World::at(level);
        let producer = world.begin("a", &[0], level);
        world.wait(i64::from(TIMEOUT) - 1);
        assert_eq!(world.join("a", producer, &[1], level), ErrorCode::NONE, "more partitions do not prolong it");
        assert_eq!(world.state("a"), TransactionState::Ongoing);
        world.wait(1);
        assert_eq!((world.state("a"), world.written.len()), (TransactionState::CompleteAbort, 2));
        let next = epoch(producer, 1);
        assert!(world.written.iter().all(|marker| !marker.committed && marker.producer == next));
        match level {
            0 => assert_eq!(world.end("a", producer, false, 0), Err(ErrorCode::PRODUCER_FENCED)),
            _ => {
                assert_eq!(world.end("a", producer, true, 2), Err(ErrorCode::INVALID_TXN_STATE));
                assert_eq!(world.end("a", producer, false, 2), Ok(Some(next)), "the client goes on");
            }
        }
    }
}

#[test]
fn timeout_abort_is_retried_after_a_failed_write() {
    let mut world = World::at(2);
    world.begin("a", &[0], 2);
    world.write_error = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
    world.wait(i64::from(TIMEOUT));
    assert_eq!(world.state("a"), TransactionState::Ongoing);
    world.wait(10_000);
    assert_eq!(world.state("a"), TransactionState::CompleteAbort);
}

#[test]
fn restart_does_not_reset_the_transaction_timeout() {
    let mut world = World::at(2);
    world.begin("a", &[0], 2);
    world.wait(i64::from(TIMEOUT) / 2);
    world.restart();
    world.wait(i64::from(TIMEOUT) / 2);
    assert_eq!(world.state("a"), TransactionState::CompleteAbort);
}

#[test]
fn idle_transactional_id_expires() {
    let mut world = World::at(2);
    let producer = world.begin("a", &[0], 2);
    let next = world.end("a", producer, true, 2).unwrap().unwrap();
    world.wait(WEEK - HOUR);
    world.init("b", None).unwrap();
    world.wait(2 * HOUR);
    assert!(world.shard.stored("a").is_none() && world.shard.stored("b").is_some());
    assert_eq!(world.join("a", next, &[0], 2), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    assert!(world.restarted().stored("a").is_none());
    assert_ne!(world.init("a", Some(next)).unwrap().id, producer.id);
}

#[test]
fn list_returns_transactions_that_match_all_filters() {
    let mut world = World::at(2);
    let billing = world.begin("billing", &[0], 2);
    world.init("idle", None).unwrap();
    world.wait(5_000);
    let list = |filter: TransactionFilter| -> Vec<String> {
        world.shard.list(&filter, world.now).into_iter().map(|listed| listed.transactional_id).collect()
    };
    let all = || TransactionFilter { longer_than_ms: -1, ..Default::default() };
    assert_eq!(list(all()), ["billing", "idle"]);
    assert_eq!(list(TransactionFilter { producer_ids: vec![billing.id], ..all() }), ["billing"]);
    let states = vec!["Ongoing".to_owned(), "Dead".to_owned(), "Sleeping".to_owned()];
    let filter = TransactionFilter { states, ..all() };
    assert_eq!(filter.unknown_states(), ["Sleeping"]);
    assert_eq!(list(filter), ["billing"]);
    // As in Kafka, a transactional ID without a transaction counts as very old.
    assert_eq!(list(TransactionFilter { longer_than_ms: 5_000, ..all() }), ["idle"]);
    assert_eq!(list(TransactionFilter { longer_than_ms: 4_999, ..all() }), ["billing", "idle"]);
    assert!(world.shard.describe("unknown").is_none());
}

#[test]
fn unload_fails_waiting_requests_with_not_coordinator() {
    let mut world = World::at(2);
    let request = InitTxnProducerRequest { transactional_id: "a".to_owned(), timeout_ms: TIMEOUT, current: None };
    let _ = world.shard.init(PendingRequestId(1).into(), request, world.now);
    let step = world.shard.on_answer(TxnCoordinatorRpcResult::ProducerId(Ok(7)), world.now);
    assert_eq!((step.writes.len(), step.replies.len()), (1, 0));
    let unloaded = world.shard.unload(world.now);
    assert_eq!(unloaded.replies, [(PendingRequestId(1), Reply::Init(Err(ErrorCode::NOT_COORDINATOR)))]);
    assert_eq!(world.shard.next_deadline(), None);
}
