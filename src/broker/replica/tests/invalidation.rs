//! Tests that no state outlives a log that was truncated, replaced or removed.

use strandline_common::ids::Timestamp;
use strandline_log::fs::{FileSystem, OpenMode};
use strandline_log::{checkpoint, manifest};
use strandline_record::BatchProducerFields;

use super::*;
use crate::LeaderFetchData;

const LOG_DIR: &str = "/data/flights-0";

fn start(fs: &MemoryFs) -> ReplicaManager {
    let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new("/data"), "test").unwrap();
    ReplicaManager::new(dir, ManualClock::new(NOW)).unwrap()
}

/// Returns the state of a compacted partition that broker 1 leads alone. Each batch fills a segment.
fn leading() -> PartitionSpec {
    PartitionSpec {
        id: TopicPartition::new(TOPIC, 0),
        topic_id: TOPIC_ID,
        local_id: 1,
        leader: 1,
        leader_epoch: 0,
        partition_epoch: 0,
        replicas: vec![1, 2],
        isr: vec![1],
        assignment_epoch: None,
        config: LogConfig { compact: true, segment_bytes: 100, ..LogConfig::default() },
        min_in_sync_replicas: 1,
        throttled: ThrottledReplicaRoles::default(),
    }
}

fn following() -> PartitionSpec {
    PartitionSpec { leader: 2, leader_epoch: 1, partition_epoch: 1, isr: vec![2], ..leading() }
}

fn assigned_back() -> PartitionSpec {
    PartitionSpec { leader_epoch: 2, partition_epoch: 3, assignment_epoch: Some(3), ..following() }
}

/// Opens the partition, and commits five records.
fn fill(manager: &ReplicaManager, spec: PartitionSpec) -> Arc<Partition> {
    let partition = manager.open_blocking(spec).unwrap();
    for value in ["a", "b", "c", "d", "e"] {
        partition.append(batch(value), NOW).unwrap();
    }
    partition
}

/// Returns the disk of a stopped broker that has committed five records.
fn filled_disk() -> MemoryFs {
    let fs = MemoryFs::new();
    let manager = start(&fs);
    fill(&manager, leading());
    manager.close().unwrap();
    fs
}

fn compact(manager: &ReplicaManager) {
    manager.clean(1 << 16, &|| false, |_| None);
}

#[test]
fn the_cleaner_opens_a_quiet_log_only_once_its_compaction_is_overdue() {
    let config = LogConfig { compact: true, max_compaction_lag_ms: 1000, ..LogConfig::default() };
    let spec = PartitionSpec { config, replicas: vec![1], ..leading() };
    let fs = MemoryFs::new();
    let manager = start(&fs);
    fill(&manager, spec.clone());
    manager.close().unwrap();
    drop(manager);

    let clock = ManualClock::new(NOW + 1000);
    let dir = LogDir::open(FileCache::new(Arc::new(fs), 64), Path::new("/data"), "test").unwrap();
    let manager = ReplicaManager::new(dir, clock.clone()).unwrap();
    manager.clean(1 << 16, &|| false, |_| Some(spec.clone()));
    assert!(manager.get(TOPIC, 0).is_none());

    clock.advance(Duration::from_millis(1));
    manager.clean(1 << 16, &|| false, |_| Some(spec.clone()));
    assert_eq!(manager.get(TOPIC, 0).unwrap().with_log(|log| log.cleaned_to()), 5);
}

fn truncate(manager: &ReplicaManager, to: Offset) {
    manager.apply(vec![following()]);
    let partition = manager.get(TOPIC, 0).unwrap();
    let position = partition.begin_following(NOW).unwrap();
    partition.truncate_diverging(&position, 0, to, NOW).unwrap();
}

fn saved(fs: &MemoryFs, name: &str) -> Offset {
    checkpoint::read(fs, Path::new("/data"), name).unwrap()[&leading().id]
}

fn names(fs: &MemoryFs, dir: &str, suffix: &str) -> BTreeSet<String> {
    let names = fs.list(Path::new(dir)).unwrap().into_iter().map(|entry| entry.name);
    names.filter(|name| name.ends_with(suffix)).collect()
}

fn log_end(manager: &ReplicaManager) -> Offset {
    manager.get(TOPIC, 0).unwrap().log_end_offset()
}

/// Applies a fetch response with at most one record.
fn receive(manager: &ReplicaManager, records: Bytes, high_watermark: Offset) {
    let partition = manager.get(TOPIC, 0).unwrap();
    let position = partition.begin_following(NOW).unwrap();
    partition.append_fetched(&position, LeaderFetchData { records, high_watermark, log_start_offset: 0 }, NOW).unwrap();
}

#[test]
fn truncation_lowers_every_checkpoint() {
    let fs = MemoryFs::new();
    let manager = start(&fs);
    let partition = fill(&manager, leading());
    compact(&manager);
    partition.delete_records(3).unwrap();
    manager.checkpoint().unwrap();
    let checkpoints =
        [checkpoint::RECOVERY_POINT, checkpoint::HIGH_WATERMARK, checkpoint::LOG_START, checkpoint::CLEANER];
    assert_eq!(checkpoints.map(|name| saved(&fs, name)), [4, 5, 3, 4]);

    truncate(&manager, 2);

    assert_eq!(checkpoints.map(|name| saved(&fs, name)), [2; 4]);
}

#[test]
fn opening_lowers_a_cleaner_offset_beyond_the_log_end() {
    let fs = filled_disk();
    checkpoint::write(&fs, Path::new("/data"), checkpoint::CLEANER, &[(leading().id, 9)].into()).unwrap();

    start(&fs).open_blocking(leading()).unwrap();

    assert_eq!(saved(&fs, checkpoint::CLEANER), 5);
}

#[test]
fn a_compaction_that_overlaps_a_truncation_has_no_effect() {
    let manager = start(&MemoryFs::new());
    let partition = fill(&manager, leading());
    let job = partition.with_log(|log| log.compaction(NOW, 5)).unwrap().unwrap();
    let mut rewrite = job.read(1 << 16, &|| false).unwrap();
    let first_group = rewrite.next(&|| false).unwrap().unwrap();

    truncate(&manager, 2);

    assert!(partition.with_log(|log| log.install(first_group)).unwrap().is_none());
    partition.with_log(|log| log.compacted(&rewrite));
    assert_eq!(partition.with_log(|log| log.cleaned_to()), 0);
}

#[test]
fn delayed_deletions_spare_a_recreated_topic() {
    let fs = MemoryFs::new();
    let manager = start(&fs);
    fill(&manager, leading()).delete_records(4).unwrap();
    manager.enforce_retention(NOW);
    manager.remove(vec![leading()]).unwrap();
    fill(&manager, PartitionSpec { topic_id: Uuid([8; 16]), ..leading() });
    let files = names(&fs, LOG_DIR, "");

    manager.empty_trash(Timestamp::MAX);

    assert_eq!(names(&fs, LOG_DIR, ""), files);
    assert_eq!(names(&fs, "/data", "-delete"), BTreeSet::new());
}

#[test]
fn delayed_deletions_spare_the_segments_written_after_a_truncation() {
    let fs = MemoryFs::new();
    let manager = start(&fs);
    fill(&manager, leading()).delete_records(4).unwrap();
    manager.enforce_retention(NOW);
    truncate(&manager, 0);
    let reelected = PartitionSpec { leader_epoch: 2, partition_epoch: 2, ..leading() };
    manager.apply(vec![reelected.clone()]);
    fill(&manager, reelected);
    let snapshots = names(&fs, LOG_DIR, ".snapshot");

    manager.empty_trash(Timestamp::MAX);

    assert_eq!(names(&fs, LOG_DIR, ".snapshot"), snapshots);
    assert_eq!(names(&fs, LOG_DIR, ".log.deleted"), BTreeSet::new());
}

#[test]
fn an_emptied_log_forgets_the_producers_of_its_last_snapshot() {
    let fs = MemoryFs::new();
    let manager = start(&fs);
    let producer = BatchProducerFields { id: 7, epoch: 0, base_sequence: 0 };
    let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    builder.append(NOW, Some(b"k"), Some(b"v"), std::iter::empty());
    manager.open_blocking(leading()).unwrap().append(builder.build().unwrap(), NOW).unwrap();
    manager.close().unwrap();
    drop(manager);

    let manager = start(&fs);
    let partition = manager.open_blocking(following()).unwrap();
    assert_eq!(partition.producers().len(), 1);
    partition.with_log(|log| log.truncate_fully_and_start_at(1, NOW)).unwrap();

    assert_eq!(partition.producers().len(), 0);
}

#[test]
fn an_isr_response_for_a_deleted_topic_is_ignored() {
    let manager = start(&MemoryFs::new());
    let partition = manager.open_blocking(leading()).unwrap();

    let state = IsrState { leader_epoch: 0, partition_epoch: 7, isr: vec![1, 2] };
    manager.handle_isr_response(partition.id(), Uuid([6; 16]), Ok(state));

    assert_eq!(partition.isr(), [1]);
}

#[test]
fn an_outdated_log_is_replaced_and_deleted_once_the_leader_covers_it() {
    let fs = filled_disk();
    let manager = start(&fs);
    manager.apply(vec![following()]);
    manager.apply(vec![assigned_back()]);
    assert_eq!(log_end(&manager), 0);

    receive(&manager, batch("a"), 4);
    manager.finish_repairs().unwrap();
    assert_eq!(names(&fs, "/data", "-stray").len(), 1);
    assert!(manager.strays().unwrap().is_empty());

    // A restart keeps both the quarantined log and the progress of the new one.
    drop(manager);
    let manager = start(&fs);
    manager.apply(vec![assigned_back()]);
    assert_eq!(log_end(&manager), 1);

    receive(&manager, Bytes::new(), 5);
    manager.finish_repairs().unwrap();
    assert_eq!(names(&fs, "/data", "-stray"), BTreeSet::new());
}

#[test]
fn an_outdated_log_can_be_elected_while_there_is_no_leader() {
    let manager = start(&filled_disk());

    manager.apply(vec![PartitionSpec { leader: -1, isr: Vec::new(), ..assigned_back() }]);
    manager.apply(vec![PartitionSpec { leader_epoch: 3, partition_epoch: 4, ..leading() }]);

    assert_eq!(log_end(&manager), 5);
}

#[test]
fn an_outdated_log_is_kept_if_the_leader_is_lost_before_it_responds() {
    let manager = start(&filled_disk());
    manager.apply(vec![assigned_back()]);

    manager.apply(vec![PartitionSpec { leader_epoch: 3, partition_epoch: 4, ..leading() }]);
    manager.finish_repairs().unwrap();

    assert_eq!(manager.strays().unwrap().len(), 1);
    assert!(!manager.may_have_repairs());
}

#[test]
fn stale_metadata_replaces_no_log() {
    let mut manager = start(&filled_disk());
    manager.begin_deferring();

    manager.apply(vec![assigned_back()]);

    assert_eq!(log_end(&manager), 5);
    assert_eq!(manager.end_deferring(), BTreeSet::from([leading().id]));
}

#[test]
fn the_manifest_survives_a_power_loss_after_a_checkpoint_or_a_clean_shutdown() {
    for is_shutdown in [false, true] {
        let fs = MemoryFs::new();
        let manager = start(&fs);
        fill(&manager, leading());
        if is_shutdown {
            manager.close().unwrap();
        } else {
            manager.advance_recovery_points(|| false);
        }

        let path = Path::new(LOG_DIR).join(manifest::FILE);
        let length = |fs: &MemoryFs| fs.open(&path, OpenMode::Read).unwrap().len().unwrap();
        assert_eq!(length(&fs.crash(fs.operations(), &mut |_| 0)), length(&fs));
    }
}

#[test]
fn a_lost_manifest_is_rebuilt_after_an_unclean_shutdown() {
    let fs = filled_disk();
    drop(start(&fs));
    fs.remove_file(&Path::new(LOG_DIR).join(manifest::FILE)).unwrap();
    let manager = start(&fs);
    manager.open_blocking(leading()).unwrap();

    // No CRC covers the leader epoch, which ends at byte 15.
    fs.damage(&Path::new(LOG_DIR).join("00000000000000000001.log"), 15);
    crate::LogScrubProgress::new(&manager, 0).step(&manager, u64::MAX);

    assert_eq!(manager.damaged().len(), 1);
}
