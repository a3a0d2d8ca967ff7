//! Single-node quorum tests: the metadata log and its snapshots survive a power loss at any point.

use strandline_common::ids::TopicPartition;
use strandline_log::fs::memory::{MemoryFsFault, choices};
use strandline_log::fs::read_file;
use strandline_log::{AppendOrigin, LogConfig};
use strandline_metadata::records::RemoveTopicRecord;
use strandline_record::{BatchBuilder, BatchOptions, ControlRecordType, batches as batches_in};

use super::*;

async fn open(fs: &MemoryFs, clock: &Arc<ManualClock>, limits: SnapshotThresholds) -> Arc<Controller> {
    start(fs, clock, limits, (&Arc::default(), 1, &[1])).await.unwrap()
}

async fn remove(controller: &Controller, name: &str) {
    let name = name.to_owned();
    let gone = move |image: &MetadataImage| RemoveTopicRecord { topic_id: image.topic(&name).unwrap().id };
    controller.propose(move |image| Ok(((), vec![MetadataRecord::RemoveTopic(gone(image))]))).await.unwrap();
}

/// Lets all tasks run, so that any due snapshot is written.
async fn settled() {
    SystemClock::shared().sleep(Duration::from_millis(1)).await;
}

/// The disk usage stays small after many changes that cancel each other out.
#[tokio::test(start_paused = true)]
async fn snapshots_keep_the_log_size_bounded() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, OFTEN).await;
    create_topic(&controller, "stays").await.unwrap();
    for _ in 0..100 {
        create_topic(&controller, "comes").await.unwrap();
        remove(&controller, "comes").await;
    }
    settled().await;
    assert_eq!(files(&fs, ".checkpoint").len(), 1, "{:?}", files(&fs, ""));
    assert!(files(&fs, ".log").len() <= 2 && files(&fs, ".deleted").is_empty(), "{:?}", files(&fs, ""));
    let before = image(&controller);
    controller.close().await.unwrap();
    drop(controller);
    let mut controller = open(&fs, &clock, OFTEN).await;
    assert_eq!(image(&controller), before);
    // A restarted controller accepts new changes, even when the snapshot covers the whole log.
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        create_topic(&controller, name).await.unwrap();
        let before = image(&controller);
        controller.kill().await;
        let crashed = fs.crash(fs.operations(), &mut |_| 0);
        let found = open(&crashed, &clock, OFTEN).await;
        assert_eq!(image(&found), before, "{name}");
        create_topic(&found, "more").await.unwrap();
        assert!(has_topic(&found, "more"));
        found.kill().await;
        controller = open(&fs, &clock, OFTEN).await;
    }
}

/// A pending change may never get its response. Shutdown then fails the change instead of waiting for it.
#[tokio::test(start_paused = true)]
async fn a_pending_change_does_not_delay_the_shutdown() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, NEVER).await;
    let turn = controller.core.proposal_lock.clone().lock_owned().await;
    let (made, closed) = tokio::join!(
        create_topic(&controller, "late"),
        soon(async {
            settled().await;
            controller.close().await
        })
    );
    assert_eq!(made.unwrap_err().code, ErrorCode::NOT_CONTROLLER);
    closed.unwrap();
    drop((turn, controller));
    let controller = open(&fs, &clock, NEVER).await;
    assert!(!has_topic(&controller, "late"));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_written_when_the_last_one_is_old() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let limits = SnapshotThresholds { bytes: u64::MAX, interval_ms: 1000 };
    let controller = open(&fs, &clock, limits).await;
    create_topic(&controller, "tide").await.unwrap();
    controller.snapshot_if_due();
    settled().await;
    assert_eq!(files(&fs, ".checkpoint").len(), 0);
    clock.advance(Duration::from_secs(1));
    controller.snapshot_if_due();
    settled().await;
    let first = files(&fs, ".checkpoint");
    // Two membership records, then the blank entry, the features and the topic.
    assert_eq!(first, ["00000000000000000005-0000000001.checkpoint"]);
    clock.advance(Duration::from_secs(10));
    controller.snapshot_if_due();
    settled().await;
    assert_eq!(files(&fs, ".checkpoint"), first, "nothing came since");
    create_topic(&controller, "ebb").await.unwrap();
    settled().await;
    assert_eq!(files(&fs, ".checkpoint"), ["00000000000000000006-0000000001.checkpoint"]);
}

#[tokio::test(start_paused = true)]
async fn snapshot_has_kafka_header_footer_and_voters() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, OFTEN).await;
    for name in ["a", "b", "c", "d", "e", "f", "g"] {
        create_topic(&controller, name).await.unwrap();
    }
    settled().await;
    let names = files(&fs, ".checkpoint");
    assert_eq!(names.len(), 1, "{names:?}");
    let bytes = read_file(&fs, &Path::new(METADATA_DIR).join(&names[0]), 1 << 20).unwrap().unwrap();
    let mut kinds = Vec::new();
    let mut next = 0;
    for batch in batches_in(&bytes) {
        let batch = batch.unwrap();
        batch.verify_crc().unwrap();
        assert_eq!((batch.base_offset(), batch.partition_leader_epoch()), (next, 1));
        next = batch.next_offset();
        let body = batch.body(1 << 20).unwrap();
        if batch.is_control() {
            for record in body.iter() {
                kinds.push(ControlRecordType::from_key(record.unwrap().key.unwrap()).unwrap());
            }
        }
    }
    let begin = ControlRecordType::SnapshotHeader;
    let end = ControlRecordType::SnapshotFooter;
    assert_eq!(kinds, [begin, ControlRecordType::KRaftVersion, ControlRecordType::KRaftVoters, end]);
    let (_, members) = snapshot::decode(&bytes).unwrap().position.unwrap();
    assert_eq!(members.nodes().collect::<Vec<_>>(), [(&1, &voter(1))]);
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_write_loses_no_acknowledged_change() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, OFTEN).await;
    // For each acknowledged change, the disk operation count and the image at that point.
    let mut history = vec![(fs.operations(), image(&controller))];
    let begin = fs.operations();
    for n in 0..12 {
        match n % 3 {
            2 => remove(&controller, &format!("tide {}", n - 1)).await,
            _ => create_topic(&controller, &format!("tide {n}")).await.unwrap(),
        }
        history.push((fs.operations(), image(&controller)));
    }
    controller.kill().await;
    let mut snapshots = HashSet::new();
    for at in begin..=fs.operations() {
        for seed in 0..2 {
            let crashed = fs.crash(at, &mut choices(seed * 7919 + at as u64));
            let found = open(&crashed, &clock, OFTEN).await;
            let acknowledged = history.iter().rposition(|(operations, _)| *operations <= at).unwrap();
            let now = image(&found);
            let reached = history[acknowledged..].iter().any(|(_, image)| *image == now);
            assert!(reached, "at {at}, seed {seed}: what was answered last is not there");
            snapshots.extend(files(&crashed, ".checkpoint"));
            assert!(files(&crashed, ".part").is_empty());
            // The recovered controller accepts new changes and persists them too.
            create_topic(&found, "last").await.unwrap();
            let after = image(&found);
            found.kill().await;
            let again = open(&crashed, &clock, OFTEN).await;
            assert_eq!(image(&again), after, "at {at}, seed {seed}");
            again.kill().await;
        }
    }
    assert!(snapshots.len() > 3, "{snapshots:?}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_write_failure_does_not_block_changes() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, OFTEN).await;
    // Create directories at the snapshots' temporary paths, so that writing them fails.
    for offset in 1..60 {
        let name = snapshot::SnapshotId { offset, epoch: 1 }.name();
        fs.create_dir_all(&Path::new(METADATA_DIR).join(format!("{name}.part"))).unwrap();
    }
    for n in 0..20 {
        create_topic(&controller, &format!("tide {n}")).await.unwrap();
    }
    settled().await;
    let before = image(&controller);
    assert_eq!((before.topics().len(), files(&fs, ".checkpoint").len()), (20, 0));
    controller.kill().await;
    let found = open(&fs.crash(fs.operations(), &mut |_| 0), &clock, OFTEN).await;
    assert_eq!(image(&found), before);
}

/// The log of an earlier Strandline version or a single Apache Kafka node has batches without entry indexes.
#[tokio::test(start_paused = true)]
async fn a_metadata_log_without_quorum_entries_is_taken_over() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    {
        let dir = LogDir::open(FileCache::new(Arc::new(fs.clone()), 64), Path::new("/data"), "1").unwrap();
        let id = TopicPartition::new("__cluster_metadata", 0);
        let mut log = dir.create_log(id, Uuid::METADATA_TOPIC, LogConfig::default(), NOW).unwrap();
        let mut leader = BatchBuilder::new(BatchOptions { control: true, ..BatchOptions::default() });
        control::put(&mut leader, ControlRecordType::LeaderChange, &[0; 9], NOW);
        log.append(leader.build().unwrap(), 4, AppendOrigin::Coordinator, NOW).unwrap();
        for name in ["old", "older"] {
            let batch = batches::records_batch(&topic(name), NOW).unwrap();
            log.append(batch, 5, AppendOrigin::Coordinator, NOW).unwrap();
        }
        log.close().unwrap();
    }
    let controller = open(&fs, &clock, NEVER).await;
    assert!(has_topic(&controller, "old") && has_topic(&controller, "older"));
    assert!(files(&fs, ".checkpoint").is_empty(), "the snapshot is not among the files of Kafka");
    let own_files = fs.list(&Path::new(METADATA_DIR).join("strandline")).unwrap();
    assert_eq!(own_files.iter().filter(|entry| entry.name.ends_with(".checkpoint")).count(), 1);
    assert_eq!(controller.leader().borrow().epoch, 6, "its terms go on");
    create_topic(&controller, "new").await.unwrap();
    let before = image(&controller);
    controller.kill().await;
    let found = open(&fs.crash(fs.operations(), &mut |_| 0), &clock, NEVER).await;
    assert_eq!(image(&found), before);
    assert_eq!(found.leader().borrow().epoch, 7);
}

#[tokio::test(start_paused = true)]
async fn proposal_from_another_term_is_dropped() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, NEVER).await;
    let before = image(&controller);
    let records = topic("late");
    let batch = batches::records_batch(&records, NOW).unwrap();
    let term = controller.core.active_term().unwrap();
    let proposal = MetadataProposal { term: term - 1, records: records.into(), batch };
    let written = controller.core.raft().client_write(proposal).await.unwrap();
    assert_eq!(written.data, RaftApplyOutcome::Nothing);
    assert_eq!(image(&controller), before);
    controller.kill().await;
    let found = open(&fs, &clock, NEVER).await;
    assert_eq!(image(&found), before, "neither when it is read again");
}

#[tokio::test(start_paused = true)]
async fn a_change_is_applied_even_if_its_caller_stops_waiting() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, NEVER).await;
    for name in ["a", "b"] {
        let proposal = create_topic(&controller, name);
        tokio::pin!(proposal);
        assert!(futures_util::poll!(proposal.as_mut()).is_pending());
    }
    create_topic(&controller, "c").await.unwrap();
    assert!(has_topic(&controller, "a") && has_topic(&controller, "b"));
}

#[tokio::test(start_paused = true)]
async fn metadata_changes_fail_until_the_disk_is_writable_again() {
    let fs = MemoryFs::new();
    let clock = ManualClock::new(NOW);
    let controller = open(&fs, &clock, NEVER).await;
    create_topic(&controller, "before").await.unwrap();
    let kind = std::io::ErrorKind::StorageFull;
    fs.fail_at(Some(MemoryFsFault { at: fs.operations(), kind, is_permanent: true, partial_write_bytes: 20 }));
    for _ in 0..3 {
        assert_eq!(create_topic(&controller, "lost").await.unwrap_err().code, ErrorCode::KAFKA_STORAGE_ERROR);
    }
    fs.fail_at(None);
    create_topic(&controller, "after").await.unwrap();
    let before = image(&controller);
    assert!(before.topic("lost").is_none());
    controller.close().await.unwrap();
    let found = open(&fs, &clock, NEVER).await;
    assert_eq!(image(&found), before);
}
