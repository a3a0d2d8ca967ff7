//! Tests that followers converge to the leader's log after any sequence of failures.

use std::io::ErrorKind;

use strandline_log::checkpoint;
use strandline_log::fs::memory::MemoryFsFault;

use super::*;
use crate::{FollowerAppendError, LeaderFetchData, ReplicationThrottleRates};

#[tokio::test]
async fn an_append_is_replicated_when_all_followers_have_it() {
    let trio = Trio::start();
    let append = trio.append("a").expect("the others have it not yet");
    trio.append("b");
    trio.leader().await_replication(append).await.unwrap();
    trio.all_until_committed(2).await;
    trio.assert_same();
    assert_eq!(values(&trio.partition(3)), ["a", "b"]);
    assert_eq!(trio.partition(2).leader_hint().leader_id, 1);
}

#[tokio::test]
async fn a_follower_replicates_producers_and_epochs() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.elect(1, &[1, 2, 3]);
    trio.update_all();
    trio.append("b");
    trio.all_until_committed(2).await;
    for node in 1..=3 {
        let epochs: Vec<_> = trio.partition(node).with_log(|log| {
            log.leader_epochs().entries().iter().map(|entry| (entry.epoch, entry.start_offset)).collect()
        });
        assert_eq!(epochs, [(0, 0), (1, 1)]);
    }
}

#[tokio::test]
async fn high_watermark_waits_for_lagging_follower_until_it_leaves_the_isr() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    trio.net.cut.lock().insert(3);
    let append = trio.append("b").unwrap();
    trio.append("c");
    let leader = trio.leader();
    until(|| trio.partition(2).log_end_offset() == 3, || "2 does not follow".to_owned()).await;
    assert_eq!((leader.high_watermark(), leader.replication_result(append)), (1, None));

    // After `replica.lag.time.max.ms`, the leader asks to remove broker 3 from the ISR.
    trio.clock.advance(Duration::from_secs(31));
    trio.brokers[&1].manager.shrink_isrs(trio.clock.monotonic());
    assert_eq!(trio.grant().await, [1, 2]);
    leader.await_replication(append).await.unwrap();
    trio.until_committed(2, 3).await;

    // Once broker 3 has caught up, the leader asks to add it back.
    trio.net.cut.lock().clear();
    trio.skip_backoff().await;
    assert_eq!(trio.grant().await, [1, 2, 3]);
    trio.all_until_committed(3).await;
    trio.assert_same();
}

#[tokio::test]
async fn follower_reports_a_recently_unreachable_leader() {
    let trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    let has_lost = |node| trio.brokers[&node].manager.is_leader_unreachable(1, trio.clock.monotonic());
    trio.net.cut.lock().insert(2);
    trio.append("b");
    until(|| has_lost(2), || "2 lost 1 and does not know".to_owned()).await;
    assert!(!has_lost(3));
    trio.net.cut.lock().clear();
    trio.skip_backoff().await;
    until(|| !has_lost(2), || "2 has found 1 and does not know".to_owned()).await;
}

#[tokio::test]
async fn acks_all_is_rejected_below_min_isr() {
    let mut trio = Trio::with(LogConfig::default(), 2);
    trio.elect(1, &[1]);
    for node in [2, 3] {
        trio.net.cut.lock().insert(node);
    }
    trio.update(1);
    let refused = trio.leader().append_acks_all(batch("a"), NOW).unwrap_err();
    assert!(matches!(refused, crate::PartitionAppendError::NotEnoughReplicas { in_sync: 1, needed: 2 }));
    // Without acks=all the append succeeds. It is committed once enough replicas have it.
    trio.leader().append(batch("b"), NOW).unwrap();
    assert_eq!(trio.leader().high_watermark(), 0);
    trio.net.cut.lock().remove(&2);
    trio.update(2);
    trio.skip_backoff().await;
    assert_eq!(trio.grant().await, [1, 2]);
    trio.until_committed(1, 1).await;
}

#[tokio::test]
async fn an_append_fails_when_the_leader_changes() {
    let mut trio = Trio::start();
    trio.net.cut.lock().extend([2, 3]);
    let append = trio.append("a").unwrap();
    let leader = trio.leader();
    let waiting = tokio::spawn({
        let leader = leader.clone();
        async move { leader.await_replication(append).await }
    });
    tokio::task::yield_now().await;
    trio.elect(2, &[2, 3]);
    trio.update(1);
    assert_eq!(waiting.await.unwrap(), Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    // The append still fails if this broker is reelected, because its log may have been truncated in between.
    trio.elect(1, &[1]);
    trio.update(1);
    assert_eq!(leader.replication_result(append), Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)));
    let refused = trio.partition(1).append(batch("b"), NOW);
    assert!(refused.is_ok());
}

#[tokio::test]
async fn a_former_leader_truncates_unreplicated_records() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    // The old leader keeps appending while partitioned.
    trio.net.cut.lock().insert(1);
    trio.append("lost");
    trio.append("lost too");
    trio.elect(2, &[2, 3]);
    trio.update(2);
    trio.update(3);
    trio.append("b");
    trio.until_committed(3, 2).await;
    // The old leader returns with more records than the new leader.
    trio.net.cut.lock().clear();
    trio.update(1);
    trio.until_committed(1, 2).await;
    assert_eq!(values(&trio.partition(1)), ["a", "b"]);
    trio.assert_same();
}

#[tokio::test]
async fn an_epoch_without_records_does_not_stop_followers() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    // Broker 2 is elected but writes no records in its epoch. Broker 3 is elected next, and has never seen that epoch.
    trio.net.cut.lock().insert(2);
    trio.elect(2, &[2]);
    trio.update(2);
    trio.elect(3, &[3, 1]);
    trio.update(3);
    trio.update(1);
    trio.append("b");
    trio.until_committed(1, 2).await;
    trio.net.cut.lock().clear();
    trio.update(2);
    trio.until_committed(2, 2).await;
    trio.assert_same();
}

#[tokio::test]
async fn high_watermark_does_not_regress_on_a_new_leader() {
    let mut trio = Trio::start();
    for value in ["a", "b", "c"] {
        trio.append(value);
    }
    trio.all_until_committed(3).await;
    let before = trio.partition(2).high_watermark();
    trio.elect(2, &[1, 2, 3]);
    trio.update(2);
    let leader = trio.leader();
    assert!(leader.is_leader() && leader.high_watermark() >= before && !leader.is_catching_up());
}

#[tokio::test]
async fn follower_behind_leader_log_start_restarts_its_log_there() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    trio.net.cut.lock().insert(3);
    trio.append("b");
    trio.append("c");
    trio.evict_lagging_followers().await;
    trio.until_committed(1, 3).await;
    trio.leader().delete_records(2).unwrap();
    trio.net.cut.lock().clear();
    trio.skip_backoff().await;
    trio.until_committed(3, 3).await;
    assert_eq!((trio.partition(3).log_start_offset(), values(&trio.partition(3))), (2, vec!["c".to_owned()]));
}

#[tokio::test]
async fn a_restarted_follower_log_has_no_old_epochs() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    trio.net.cut.lock().insert(3);
    trio.append("b");
    trio.evict_lagging_followers().await;
    trio.until_committed(2, 2).await;
    trio.elect(1, &[1, 2]);
    trio.update_all();
    trio.append("c");
    trio.skip_backoff().await;
    trio.until_committed(1, 3).await;
    // The leader still knows where the first epoch ended, but no longer has any of its records.
    assert_eq!(trio.leader().delete_records(3), Ok(3));
    trio.net.cut.lock().clear();
    trio.skip_backoff().await;
    trio.until_committed(3, 3).await;
    trio.append("d");
    trio.until_committed(3, 4).await;
    assert_eq!(values(&trio.partition(3)), ["d"]);
}

#[tokio::test]
async fn records_deleted_by_the_leader_are_deleted_by_its_followers() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.append("b");
    trio.all_until_committed(2).await;
    let leader = trio.leader();
    assert_eq!(leader.delete_records(-1), Ok(2));
    until(|| leader.low_watermark() == Ok(2), || format!("{:?}", leader.low_watermark())).await;
    assert_eq!(trio.partition(2).log_start_offset(), 2);
    trio.elect(1, &[1, 2, 3]);
    trio.update_all();
    trio.append("c");
    trio.skip_backoff().await;
    trio.all_until_committed(3).await;
    assert_eq!(leader.delete_records(-1), Ok(3));
    // For a deleted epoch, the log start offset is returned.
    assert_eq!(leader.end_offset_for(0), (0, 3));
}

#[tokio::test]
async fn followers_of_an_unclean_leader_truncate_committed_records() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    trio.net.cut.lock().insert(3);
    trio.append("b");
    trio.evict_lagging_followers().await;
    trio.until_committed(2, 2).await;
    // Broker 3 is missing "b", but is elected anyway.
    trio.net.cut.lock().clear();
    trio.elect(3, &[3]);
    trio.update_all();
    trio.append("other");
    trio.skip_backoff().await;
    until(|| values(&trio.partition(2)) == ["a", "other"], || format!("{:?}", values(&trio.partition(2)))).await;
    assert_eq!(trio.grant().await.len(), 2);
}

#[tokio::test]
async fn a_restarted_follower_continues_with_its_high_watermark() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    let fs = trio.stop(3).await;
    trio.elect(1, &[1, 2]);
    trio.update_all();
    trio.append("b");
    trio.until_committed(1, 2).await;
    trio.boot(3, fs);
    trio.net.cut.lock().insert(3);
    trio.update(3);
    assert_eq!((trio.partition(3).log_end_offset(), trio.partition(3).high_watermark()), (1, 1));
    trio.net.cut.lock().clear();
    trio.skip_backoff().await;
    assert_eq!(trio.grant().await, [1, 2, 3]);
    trio.all_until_committed(2).await;
    trio.assert_same();
}

#[tokio::test]
async fn a_failed_disk_stops_only_its_own_replica() {
    let mut trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    let fs = trio.brokers[&3].fs.clone();
    fs.fail_at(Some(MemoryFsFault {
        at: fs.operations(),
        kind: ErrorKind::StorageFull,
        is_permanent: true,
        partial_write_bytes: 0,
    }));
    trio.append("b");
    until(|| trio.partition(2).log_end_offset() == 2, || "2 does not follow".to_owned()).await;
    trio.clock.advance(Duration::from_secs(31));
    trio.brokers[&1].manager.shrink_isrs(trio.clock.monotonic());
    assert_eq!(trio.grant().await, [1, 2]);
    trio.until_committed(2, 2).await;
    assert_eq!(trio.partition(3).log_end_offset(), 1);
}

#[tokio::test]
async fn a_follower_serves_consumers_up_to_its_high_watermark() {
    let trio = Trio::start();
    trio.append("a");
    trio.all_until_committed(1).await;
    let from = PartitionReadParams {
        offset: 0,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        max_bytes: 1 << 20,
        min_one: true,
        read_committed: false,
    };
    let follower = trio.partition(2);
    let nearby = follower.fetch_nearby(from).unwrap();
    assert_eq!((nearby.high_watermark, batches(&nearby.records).count()), (1, 1));
    assert_eq!(follower.fetch(from).unwrap_err().code(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    // Only the leader knows which replica is near.
    assert_eq!(trio.leader().nearest(0, |node| node != 2), Some(3));
    assert_eq!((trio.leader().nearest(0, |_| false), follower.nearest(0, |_| true)), (None, None));
    let fenced = PartitionReadParams { current_leader_epoch: 1, ..from };
    assert_eq!(follower.fetch_nearby(fenced).unwrap_err().code(), ErrorCode::UNKNOWN_LEADER_EPOCH);
}

#[tokio::test]
async fn a_broker_without_a_replica_cannot_fetch_as_a_follower() {
    let trio = Trio::start();
    let from = PartitionReadParams {
        offset: 0,
        current_leader_epoch: 0,
        last_fetched_epoch: -1,
        max_bytes: 1,
        min_one: true,
        read_committed: false,
    };
    let replica = FetchRequestReplicaState { node: 9, broker_epoch: -1, log_start_offset: 0 };
    let refused = trio.leader().fetch_as_replica(replica, from, Duration::ZERO).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::UNKNOWN_LEADER_EPOCH);
    let blind = PartitionReadParams { current_leader_epoch: -1, ..from };
    let refused = trio.leader().fetch_as_replica(replica, blind, Duration::ZERO).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

/// Creates a follower with one record. The test acts as the leader.
fn follower() -> (Trio, Arc<Partition>) {
    let trio = Trio::start();
    trio.net.cut.lock().extend([1, 2, 3]);
    let follower = trio.partition(2);
    let at = follower.begin_following(NOW).unwrap();
    let records = stamped(batch("first"), 0, 0);
    follower.append_fetched(&at, data(records), NOW).unwrap();
    (trio, follower)
}

fn data(records: Bytes) -> LeaderFetchData {
    LeaderFetchData { records, high_watermark: 1, log_start_offset: 0 }
}

/// Sets a batch's base offset and leader epoch, as a leader would.
fn stamped(batch: Bytes, offset: Offset, leader_epoch: i32) -> Bytes {
    let prefix = strandline_record::Batch::parse(&batch).unwrap().stamped_prefix(offset, leader_epoch);
    [&prefix[..], &batch[prefix.len()..]].concat().into()
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]
    #[test]
    fn arbitrary_bytes_from_a_leader_do_not_damage_a_follower(
        flips in proptest::collection::vec((0usize..200, proptest::prelude::any::<u8>()), 0..6),
        cut in 0usize..200,
        offset in -2i64..4,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _in = runtime.enter();
        let (_trio, follower) = follower();
        let at = follower.begin_following(NOW).unwrap();
        let mut bytes = [&stamped(batch("a"), offset, 0)[..], &stamped(batch("b"), offset + 1, 0)[..]].concat();
        for (place, value) in flips {
            let place = place % bytes.len();
            bytes[place] ^= value;
        }
        bytes.truncate(bytes.len() - cut.min(bytes.len()));
        let before = stored(&follower);
        let taken = follower.append_fetched(&at, data(bytes.into()), NOW);
        let after = stored(&follower);
        proptest::prop_assert!(after.starts_with(&before) && follower.high_watermark() == 1);
        match taken {
            Ok(position) => proptest::prop_assert_eq!(position.offset, follower.log_end_offset()),
            Err(error) => proptest::prop_assert!(after == before, "{}", error),
        }
        // After any input, valid records can still be appended.
        let at = follower.begin_following(NOW).unwrap();
        let next = follower.append_fetched(&at, data(stamped(batch("next"), at.offset, 0)), NOW).unwrap();
        proptest::prop_assert_eq!(next.offset, at.offset + 1);
    }
}

#[tokio::test]
async fn a_late_fetch_response_is_ignored() {
    let (_trio, follower) = follower();
    let old = follower.begin_following(NOW).unwrap();
    follower.append_fetched(&old, data(stamped(batch("a"), 1, 0)), NOW).unwrap();
    let late = follower.append_fetched(&old, data(stamped(batch("a"), 1, 0)), NOW);
    assert!(matches!(late, Err(FollowerAppendError::Overtaken)));
    assert!(matches!(follower.truncate_diverging(&old, 0, 0, NOW), Err(FollowerAppendError::Overtaken)));
    assert!(matches!(follower.handle_offset_out_of_range(&old, 0..0, NOW), Err(FollowerAppendError::Overtaken)));
    assert_eq!(values(&follower), ["first", "a"]);
}

#[tokio::test]
async fn a_partial_last_batch_is_fetched_again() {
    let config = LogConfig { segment_bytes: 200, ..LogConfig::default() };
    let trio = Trio::with(config, 1);
    trio.net.cut.lock().extend([1, 2, 3]);
    let follower = trio.partition(2);
    let at = follower.begin_following(NOW).unwrap();
    let whole: Vec<u8> = (0..10).flat_map(|n| stamped(batch(&n.to_string()), n, 0).to_vec()).collect();
    let cut = Bytes::copy_from_slice(&whole[..whole.len() - 3]);
    let position = follower.append_fetched(&at, data(cut), NOW).unwrap();
    assert_eq!((position.offset, values(&follower).len()), (9, 9));
    assert!(follower.log_reader().segment_count() > 2);
}

#[tokio::test]
async fn leader_throttle_applies_only_to_out_of_sync_followers() {
    let mut trio = Trio::start();
    trio.elect(1, &[1, 2]);
    trio.update_all();
    let leader = trio.leader();
    let second = Duration::from_secs(1);
    let manager = trio.brokers[&1].manager.clone();
    manager.set_throttle_rates(ReplicationThrottleRates { leader: 1_000, follower: u64::MAX });
    manager.record_throttled_bytes(3_000, Duration::ZERO);
    assert_eq!(leader.withheld_from(3, second), None, "the partition is not throttled");
    trio.throttled = ThrottledReplicaRoles { as_leader: true, as_follower: false };
    trio.update(1);
    assert_eq!(leader.withheld_from(3, second), Some(3 * second));
    assert_eq!((leader.withheld_from(2, second), leader.withheld_from(3, 3 * second)), (None, None));
    manager.set_throttle_rates(ReplicationThrottleRates { leader: 3_000, follower: u64::MAX });
    assert_eq!(leader.withheld_from(3, second), None);
}

#[tokio::test]
async fn a_truncation_lowers_the_recovery_point_checkpoint() {
    let (trio, partition) = follower();
    let mut position = partition.begin_following(NOW).unwrap();
    for offset in 1..10 {
        position = partition.append_fetched(&position, data(stamped(batch("a"), offset, 0)), NOW).unwrap();
    }
    partition.with_log(|log| log.flush()).unwrap();
    assert_eq!(partition.log_end_offset(), 10);
    let broker = &trio.brokers[&2];
    broker.manager.checkpoint().unwrap();
    let written = || {
        let points = checkpoint::read(broker.fs.as_ref(), broker.manager.root(), checkpoint::RECOVERY_POINT).unwrap();
        points[partition.id()]
    };
    assert_eq!(written(), 10);
    // The records that the new leader lacks are truncated, and their replacements are not synced.
    let position = partition.truncate_diverging(&position, 0, 4, NOW).unwrap();
    assert_eq!((position.offset, written()), (4, 4));
    partition.append_fetched(&position, data(stamped(batch("b"), 4, 0)), NOW).unwrap();
    broker.manager.checkpoint().unwrap();
    assert_eq!(written(), 4);
}

#[tokio::test]
async fn closed_segments_are_synced() {
    let (trio, partition) = follower();
    let mut position = partition.begin_following(NOW).unwrap();
    for offset in 1..10 {
        position = partition.append_fetched(&position, data(stamped(batch("a"), offset, 0)), NOW).unwrap();
        if offset == 6 {
            partition.with_log(|log| log.roll(NOW)).unwrap();
        }
    }
    let manager = &trio.brokers[&2].manager;
    manager.advance_recovery_points(|| false);
    assert_eq!(partition.with_log(|log| log.recovery_point()), 7);
}

#[tokio::test]
async fn records_before_leader_log_start_do_not_reappear_after_a_crash() {
    let (mut trio, partition) = follower();
    trio.elect(3, &[3]);
    trio.update(2);
    let position = partition.begin_following(NOW).unwrap();
    assert_eq!((position.offset, position.last_fetched_epoch), (1, 0));
    // The leader had a different record at offset 0 and deleted it, so its epoch history starts after that offset.
    let data = LeaderFetchData { records: stamped(batch("second"), 1, 1), high_watermark: 2, log_start_offset: 1 };
    partition.append_fetched(&position, data, NOW).unwrap();
    assert_eq!((partition.log_start_offset(), values(&partition)), (1, vec!["second".to_owned()]));
    drop(partition);
    let killed = trio.brokers.remove(&2).unwrap();
    trio.net.brokers.lock().remove(&2);
    killed.shutdown.finish().await;
    let fs = killed.fs.clone();
    drop(killed);
    trio.boot(2, fs);
    let partition = trio.brokers[&2].manager.open_blocking(trio.spec(2)).unwrap();
    assert_eq!((partition.log_start_offset(), values(&partition)), (1, vec!["second".to_owned()]));
}
