//! Nothing is acknowledged, read or reported to the leader before it is stored. These tests run the rounds and syncs
//! themselves, except where they call `start_storing`.

use std::io;

use strandline_log::fs::memory::MemoryFsFault;

use super::*;
use crate::RequiredAcks;
use crate::partition::NON_TRANSACTIONAL;

fn durable() -> LogConfig {
    LogConfig { write_caching: false, ..LogConfig::default() }
}

fn sole_replica(index: i32, config: LogConfig) -> PartitionSpec {
    PartitionSpec {
        id: TopicPartition::new(TOPIC, index),
        topic_id: TOPIC_ID,
        local_id: 1,
        leader: 1,
        leader_epoch: 0,
        partition_epoch: 0,
        replicas: vec![1],
        isr: vec![1],
        assignment_epoch: None,
        config,
        min_in_sync_replicas: 1,
        throttled: ThrottledReplicaRoles::default(),
    }
}

/// Starts a broker that has the only replica of a partition.
fn start_alone(fs: &MemoryFs, clock: Arc<ManualClock>, config: LogConfig) -> (Arc<ReplicaManager>, Arc<Partition>) {
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new("/data"), "test").unwrap();
    let manager = Arc::new(ReplicaManager::new(dir, clock).unwrap());
    let partition = manager.open_blocking(sole_replica(0, config)).unwrap();
    (manager, partition)
}

fn append(partition: &Partition, value: &str) -> Option<PendingProduceAck> {
    partition.append_as_leader(batch(value), NON_TRANSACTIONAL, NOW, RequiredAcks::Leader).unwrap().1
}

fn store_all(manager: &ReplicaManager) {
    while manager.run_round() || manager.run_disk_task() {}
}

fn fail_next_operation(fs: &MemoryFs, kind: io::ErrorKind) {
    fs.fail_at(Some(MemoryFsFault { at: fs.operations(), kind, is_permanent: false, partial_write_bytes: 0 }));
}

#[tokio::test]
async fn the_high_watermark_waits_until_every_in_sync_replica_has_stored_a_record() {
    for last in 1..=3 {
        let trio = Trio::with(durable(), 2);
        let append = trio.append("EWR").unwrap();
        // The followers fetch the record before the leader has stored it.
        until(|| (2..=3).all(|node| trio.partition(node).log_end_offset() == 1), String::new).await;

        (1..=3).filter(|node| *node != last).for_each(|node| store_all(&trio.brokers[&node].manager));
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
        }
        assert_eq!(trio.leader().high_watermark(), 0, "broker {last} has not stored it");
        assert_eq!(trio.leader().is_stored(append), (last != 1).then_some(true));

        store_all(&trio.brokers[&last].manager);
        trio.leader().await_replication(append).await.unwrap();
    }
}

#[test]
fn a_leader_with_unstored_records_is_blocked_by_its_disk() {
    let (manager, partition) = start_alone(&MemoryFs::new(), ManualClock::new(NOW), durable());
    append(&partition, "EWR");
    assert!(manager.has_blocked_leader(Duration::ZERO));

    store_all(&manager);
    assert!(!manager.has_blocked_leader(Duration::ZERO));
}

#[test]
fn a_failed_sync_acknowledges_nothing_and_ends_the_wait() {
    let fs = MemoryFs::new();
    let (manager, partition) = start_alone(&fs, ManualClock::new(NOW), durable());
    append(&partition, "EWR");
    store_all(&manager);

    let pending = append(&partition, "JFK").unwrap();
    assert!(manager.run_round(), "there is no journal yet, so the round requests a sync");
    fail_next_operation(&fs, io::ErrorKind::Other);
    store_all(&manager);

    assert_eq!(partition.high_watermark(), 1);
    assert_eq!(partition.is_stored(pending), Some(false));
    assert_eq!(partition.replication_result(pending), Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)));
    assert!(partition.append(batch("LGA"), NOW).is_err());
}

#[test]
fn a_record_whose_journal_write_fails_is_acknowledged_only_after_its_segment_is_synced() {
    let fs = MemoryFs::new();
    let (manager, partition) = start_alone(&fs, ManualClock::new(NOW), durable());
    for value in ["EWR", "JFK"] {
        append(&partition, value);
        store_all(&manager);
    }

    append(&partition, "LGA");
    fail_next_operation(&fs, io::ErrorKind::StorageFull);
    manager.run_round();
    assert_eq!(partition.high_watermark(), 2);

    store_all(&manager);
    assert_eq!(partition.high_watermark(), 3);
    let (_, recovered) = start_alone(&fs.crash(fs.operations(), &mut |_| 0), ManualClock::new(NOW), durable());
    assert_eq!(values(&recovered), ["EWR", "JFK", "LGA"]);
}

#[test]
fn a_killed_broker_stores_its_cached_records_before_it_serves_them() {
    let fs = MemoryFs::new();
    append(&start_alone(&fs, ManualClock::new(NOW), durable()).1, "EWR");

    assert_eq!(start_alone(&fs, ManualClock::new(NOW), durable()).1.high_watermark(), 1);
    let image = fs.crash(fs.operations(), &mut |_| 0);
    assert_eq!(values(&start_alone(&image, ManualClock::new(NOW), durable()).1), ["EWR"]);
}

#[test]
fn a_removed_partition_does_not_return_after_a_power_loss() {
    let fs = MemoryFs::new();
    let (manager, partition) = start_alone(&fs, ManualClock::new(NOW), durable());
    append(&partition, "EWR");
    store_all(&manager);

    manager.remove(vec![sole_replica(0, durable())]).unwrap();

    let image = fs.crash(fs.operations(), &mut |_| 0);
    let mut dir = LogDir::open(FileCache::new(Arc::new(image), 64), Path::new("/data"), "test").unwrap();
    assert_eq!(dir.partitions().unwrap(), []);
}

#[test]
fn with_write_caching_only_every_flush_messages_record_waits() {
    let config = LogConfig { flush_messages: 3, ..LogConfig::default() };
    let (manager, partition) = start_alone(&MemoryFs::new(), ManualClock::new(NOW), config);
    for number in 1..=7 {
        assert_eq!(append(&partition, "EWR").is_some(), number % 3 == 0);
        store_all(&manager);
        assert_eq!(partition.high_watermark(), number);
    }
}

#[test]
fn enabling_write_caching_acknowledges_the_waiting_records() {
    let (_manager, partition) = start_alone(&MemoryFs::new(), ManualClock::new(NOW), durable());
    let pending = append(&partition, "EWR").unwrap();
    partition.reconfigure(LogConfig::default(), 1, ThrottledReplicaRoles::default());
    assert_eq!(partition.replication_result(pending), Some(Ok(())));
}

#[tokio::test]
async fn with_write_caching_a_record_is_stored_after_flush_ms() {
    let clock = ManualClock::new(NOW);
    let config = LogConfig { flush_ms: 100, ..LogConfig::default() };
    let (manager, partition) = start_alone(&MemoryFs::new(), clock.clone(), config);
    let shutdown = Shutdown::new();
    manager.start_storing(shutdown.clone());
    let stored_end = || partition.with_log(|log| log.stored_end());

    for end in 1..=2 {
        assert_eq!(append(&partition, "EWR"), None);
        clock.advance(Duration::from_millis(99));
        tokio::task::yield_now().await;
        assert_eq!(stored_end(), end - 1);

        clock.advance(Duration::from_millis(1));
        partition.store_waiters.until(end, || (stored_end() == end).then_some(())).await;
    }
    shutdown.finish().await;
}

#[test]
fn a_deferrable_append_shares_the_sync_of_the_next_one() {
    let (manager, partition) = start_alone(&MemoryFs::new(), ManualClock::new(NOW), durable());
    partition.append_deferrable(batch("EWR"), NON_TRANSACTIONAL, NOW).unwrap();
    store_all(&manager);
    assert_eq!(partition.high_watermark(), 0);

    append(&partition, "JFK");
    assert!(manager.run_disk_task());
    assert_eq!(partition.high_watermark(), 2);
}

#[tokio::test]
async fn a_deferrable_append_is_stored_without_a_later_one() {
    let clock = ManualClock::new(NOW);
    let (manager, partition) = start_alone(&MemoryFs::new(), clock.clone(), durable());
    let shutdown = Shutdown::new();
    manager.start_storing(shutdown.clone());

    for value in ["EWR", "JFK"] {
        let (_, pending) = partition.append_deferrable(batch(value), NON_TRANSACTIONAL, NOW).unwrap();
        clock.advance(Duration::from_millis(10));
        partition.await_replication(pending.unwrap()).await.unwrap();
    }
    shutdown.finish().await;
}

/// Starts a broker with `count` partitions, and a journal that has space for a round of any size below 1 MiB.
fn start_with_journal(fs: &MemoryFs, count: i32) -> (Arc<ReplicaManager>, Vec<Arc<Partition>>) {
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new("/data"), "test").unwrap();
    let manager = Arc::new(ReplicaManager::new(dir.with_journal_file_bytes(8 << 20), ManualClock::new(NOW)).unwrap());
    let partitions: Vec<_> =
        (0..count).map(|index| manager.open_blocking(sole_replica(index, durable())).unwrap()).collect();

    for value in ["EWR", "JFK"] {
        for partition in &partitions {
            append(partition, value);
        }
        store_all(&manager);
    }
    (manager, partitions)
}

#[test]
fn a_larger_write_uses_the_journal_only_while_the_disk_has_capacity_to_spare() {
    // The KiB that each partition appends, and whether the round stores them.
    let cases: [&[(usize, bool)]; 5] = [
        &[(250, true)],
        &[(120, true), (120, true)],
        &[(120, true), (150, false), (100, false), (60, true)],
        &[(300, false), (100, false), (60, true)],
        &[(60, true); 8],
    ];
    for case in cases {
        let fs = MemoryFs::new();
        let (manager, partitions) = start_with_journal(&fs, case.len() as i32);
        for (partition, (kib, _)) in partitions.iter().zip(case) {
            append(partition, &"x".repeat(kib << 10));
        }

        manager.run_round();
        for (partition, (_, is_journaled)) in partitions.iter().zip(case) {
            assert_eq!(partition.high_watermark() == 3, *is_journaled, "{} of {case:?}", partition.id());
        }

        store_all(&manager);
        let (_, recovered) = start_alone(&fs.crash(fs.operations(), &mut |_| 0), ManualClock::new(NOW), durable());
        assert_eq!(values(&recovered), values(&partitions[0]));
        assert!(partitions.iter().all(|partition| partition.high_watermark() == 3));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn rounds_on_workers_store_concurrent_appends_before_acknowledging_them() {
    const APPENDS: usize = 200;
    let fs = MemoryFs::new();
    // No time passes on the manual clock, so the disk always counts as fast.
    let (manager, partitions) = start_with_journal(&fs, 4);
    let shutdown = Shutdown::new();
    manager.start_storing(shutdown.clone());

    let mut producers = tokio::task::JoinSet::new();
    for partition in partitions {
        producers.spawn(async move {
            for _ in 0..APPENDS {
                let pending = append(&partition, "LGA").unwrap();
                partition.await_replication(pending).await.unwrap();
            }
        });
    }
    producers.join_all().await;

    let (_, recovered) = start_alone(&fs.crash(fs.operations(), &mut |_| 0), ManualClock::new(NOW), durable());
    assert_eq!(values(&recovered).len(), 2 + APPENDS);
    shutdown.finish().await;
}

#[test]
fn a_locked_partition_does_not_delay_the_others() {
    let (manager, locked) = start_alone(&MemoryFs::new(), ManualClock::new(NOW), durable());
    let other = manager.open_blocking(sole_replica(1, durable())).unwrap();
    for value in ["EWR", "JFK", "LGA"] {
        store_all(&manager);
        append(&locked, value);
        append(&other, value);
    }

    locked.with_log(|_| assert!(manager.run_round()));
    assert_eq!([locked.high_watermark(), other.high_watermark()], [2, 3]);
    store_all(&manager);
    assert_eq!(locked.high_watermark(), 3);
}
