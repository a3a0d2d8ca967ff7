//! Tests that corrupt metadata files are detected, preserved, and replaced from peers or from memory.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::PathBuf;

use strandline_log::fs::memory::choices;
use strandline_log::fs::{OpenMode, read_file};
use strandline_record::batches as batches_in;

use super::joining::TestCluster;
use super::quorum::Quorum;
use super::*;
use crate::committed::RaftCommitPosition;

type Fault = fn(&MemoryFs);

const FAULTS: [(&str, Fault); 12] = [
    ("record", |fs| fs.damage(&newest(fs, ".log"), second_batch(fs, ".log") + 70)),
    ("offset", |fs| fs.damage(&newest(fs, ".log"), second_batch(fs, ".log") + 6)),
    ("length", |fs| fs.damage(&newest(fs, ".log"), second_batch(fs, ".log") + 11)),
    ("term", |fs| fs.damage(&newest(fs, ".log"), second_batch(fs, ".log") + 15)),
    ("cut in a batch", |fs| cut(fs, ".log", second_batch(fs, ".log") + 30)),
    ("cut between batches", |fs| cut(fs, ".log", second_batch(fs, ".log"))),
    ("missing segment", |fs| fs.remove_file(&newest(fs, ".log")).unwrap()),
    ("snapshot record", |fs| fs.damage(&newest(fs, ".checkpoint"), second_batch(fs, ".checkpoint") + 70)),
    ("cut snapshot", |fs| cut(fs, ".checkpoint", second_batch(fs, ".checkpoint"))),
    ("empty snapshot", |fs| cut(fs, ".checkpoint", 0)),
    ("missing snapshot", |fs| fs.remove_file(&newest(fs, ".checkpoint")).unwrap()),
    ("vote", |fs| fs.damage(&newest(fs, vote::FILE), 0)),
];

fn newest(fs: &MemoryFs, suffix: &str) -> PathBuf {
    Path::new(METADATA_DIR).join(files(fs, suffix).last().unwrap())
}

fn read(fs: &MemoryFs, path: &Path) -> Vec<u8> {
    read_file(fs, path, usize::MAX).unwrap().unwrap()
}

fn second_batch(fs: &MemoryFs, suffix: &str) -> usize {
    batches_in(&read(fs, &newest(fs, suffix))).next().unwrap().unwrap().size_in_bytes()
}

fn cut(fs: &MemoryFs, suffix: &str, len: usize) {
    fs.open(&newest(fs, suffix), OpenMode::Create).unwrap().set_len(len as u64).unwrap();
}

fn contents(fs: &MemoryFs, dir: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = fs.list(Path::new(dir)).unwrap().into_iter();
    entries.map(|entry| (entry.name.clone(), read(fs, &Path::new(dir).join(entry.name)))).collect()
}

/// Returns the directories that were set aside.
pub(super) fn strays(fs: &MemoryFs) -> Vec<String> {
    let names = fs.list(Path::new("/data")).unwrap().into_iter().map(|entry| format!("/data/{}", entry.name));
    names.filter(|name| name.ends_with("-stray")).collect()
}

/// Starts a quorum in which each node has a snapshot, and only the entries after it.
async fn quorum_with_snapshots(voters: NodeId) -> Quorum {
    let quorum = Quorum::start(voters, NEVER).await;
    quorum.commit("in the snapshot").await;
    for node in quorum.nodes.values() {
        node.core.raft().trigger().snapshot().await.unwrap();
        sleep_secs(1).await;
        node.core.raft().trigger().purge_log(u64::MAX).await.unwrap();
    }
    for name in ["a", "b", "c", "d"] {
        quorum.commit(name).await;
    }
    quorum
}

/// Returns a single node after a clean shutdown. Its segment is long enough to have index entries.
async fn stopped_cleanly() -> Quorum {
    let quorum = quorum_with_snapshots(1).await;
    for number in 0..40 {
        quorum.commit(&format!("{number:0200}")).await;
    }
    quorum.nodes[&1].close().await.unwrap();

    let file_cache = FileCache::new(Arc::new(quorum.disks[&1].clone()), 64);
    LogDir::open(file_cache, Path::new("/data"), "1").unwrap().mark_clean(1).unwrap();
    quorum
}

async fn start_error(quorum: &Quorum, id: NodeId) -> String {
    start(&quorum.disks[&id], &quorum.clock, NEVER, (&quorum.net, id, &quorum.ids)).await.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn a_damaged_voter_keeps_its_files_and_recovers_from_its_peers() {
    for ((name, fault), id) in FAULTS.into_iter().zip([1, 2].into_iter().cycle()) {
        let mut quorum = quorum_with_snapshots(3).await;
        quorum.kill(id).await;
        fault(&quorum.disks[&id]);
        let damaged = contents(&quorum.disks[&id], METADATA_DIR);

        quorum.run(id).await;
        quorum.wait_for_topic("d").await;
        assert_eq!(image(&quorum.nodes[&id]), image(&quorum.nodes[&3]), "{name}");
        let kept: Vec<_> = strays(&quorum.disks[&id]).iter().map(|dir| contents(&quorum.disks[&id], dir)).collect();
        assert!(kept == [damaged], "{name}");

        // The next election needs the repaired node's vote.
        sleep_secs(2).await;
        quorum.kill(3).await;
        quorum.kill(3 - id).await;
        sleep_secs(2).await;
        quorum.run(3).await;
        sleep_secs(2).await;
        quorum.commit("repaired").await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_voters_recovers_without_a_leader() {
    let mut quorum = quorum_with_snapshots(2).await;
    quorum.kill(1).await;
    quorum.kill(2).await;
    cut(&quorum.disks[&1], ".log", 0);

    quorum.run(2).await;
    quorum.run(1).await;
    quorum.wait_for_topic("d").await;
}

#[tokio::test(start_paused = true)]
async fn the_first_voter_of_a_grown_quorum_recovers_with_its_vote() {
    let servers = ["host-1:9093", "host-2:9093"];
    let mut cluster = TestCluster::default();
    cluster.format(&[1]);
    cluster.run(1, &servers).await;
    // Write more entries than fit in one request while node 1 is still the only voter.
    for number in 0..400 {
        create_topic(cluster.leader(&[1]).await, &format!("topic {number}")).await.unwrap();
    }
    for id in [2, 3] {
        cluster.run_with(id, &servers, |options| options.wants_vote = true).await;
    }
    sleep_secs(5).await;
    cluster.kill(1).await;
    cut(&cluster.disks[&1], ".log", 30);

    cluster.run(1, &servers).await;
    soon(wait_for_topic(&cluster.nodes[&1], "topic 399")).await;
    sleep_secs(2).await;
    assert_eq!(cluster.leader(&[2, 3]).await.core.voter(1), Some(voter(1)));
    assert!(!cluster.nodes[&1].core.peers.staleness.is_stale());
}

#[tokio::test(start_paused = true)]
async fn last_copy_of_damaged_metadata_is_never_modified() {
    for ((name, fault), voters) in FAULTS.into_iter().flat_map(|fault| [(fault, 1), (fault, 3)]) {
        let mut quorum = quorum_with_snapshots(voters).await;
        for id in 1..=voters {
            quorum.kill(id).await;
        }
        fault(&quorum.disks[&1]);
        let damaged = contents(&quorum.disks[&1], METADATA_DIR);

        let error = start_error(&quorum, 1).await;
        assert!(error.contains("__cluster_metadata-0") && error.contains("from a backup"), "{name}: {error}");
        assert!(contents(&quorum.disks[&1], METADATA_DIR) == damaged, "{name}");

        if let Some((_, advice)) = error.split_once("remove ")
            && voters == 1
        {
            quorum.disks[&1].remove_file(Path::new(advice.split(' ').next().unwrap())).unwrap();
            quorum.run(1).await;
            assert!(has_topic(&quorum.nodes[&1], "in the snapshot"), "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_startup_does_not_make_damage_look_like_a_torn_write() {
    let quorum = stopped_cleanly().await;
    let disk = &quorum.disks[&1];
    // A single node from an earlier release has no `committed-offset` file.
    disk.remove_file(&newest(disk, committed::FILE)).unwrap();
    disk.damage(&newest(disk, ".log"), 70);

    for _ in 0..2 {
        assert!(start_error(&quorum, 1).await.contains(".log is damaged"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_during_a_repair_never_leaves_a_trusted_partial_log() {
    let mut quorum = quorum_with_snapshots(3).await;
    quorum.kill(2).await;
    let disk = quorum.disks[&2].clone();
    let segment = disk.open(&newest(&disk, ".log"), OpenMode::Create).unwrap();
    segment.write_at(0, &mut [IoSlice::new(&[0; 100])]).unwrap();
    disk.lock(Path::new("/data/.lock")).unwrap().sync_volume().unwrap();

    let begin = disk.operations();
    quorum.run(2).await;
    sleep_secs(3).await;
    quorum.kill(2).await;

    for at in begin..=disk.operations() {
        let crashed = disk.crash(at, &mut choices(at as u64));
        // The broker assigns a new directory ID to a node that has lost its metadata.
        if has_lost_metadata(&crashed, Path::new("/data")).unwrap() {
            continue;
        }
        quorum.disks.insert(2, crashed.clone());
        quorum.run(2).await;
        let core = &quorum.nodes[&2].core;
        let has_entries = core.store.journal.lock().end()
            >= RaftCommitPosition::read(&crashed, Path::new(&strays(&crashed)[0])).end_offset;
        assert!(has_entries || core.peers.staleness.is_stale(), "at {at}");
        assert_eq!(strays(&crashed).len(), 1, "at {at}");

        quorum.commit(&format!("after {at}")).await;
        quorum.kill(2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn running_leader_repairs_damage_instead_of_replicating_it() {
    for name in ["record", "term", "snapshot record", "cut snapshot", "missing snapshot"] {
        let mut quorum = quorum_with_snapshots(1).await;
        // Evicts the first entries from the cache.
        let evicting = if name.contains("snapshot") { 0 } else { journal::RECENT.1 };
        for number in 0..evicting {
            create_topic(&quorum.nodes[&1], &format!("topic {number}")).await.unwrap();
        }
        let expected = image(&quorum.nodes[&1]);
        let (_, fault) = FAULTS.into_iter().find(|(known, _)| *known == name).unwrap();
        fault(&quorum.disks[&1]);

        quorum.disks.insert(2, MemoryFs::new());
        quorum.run(2).await;
        sleep_secs(5).await;
        assert!(image(&quorum.nodes[&2]) == expected, "{name}");

        quorum.kill(1).await;
        quorum.run(1).await;
        assert!(image(&quorum.nodes[&1]) == expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_node_starts_despite_damage_to_derived_files() {
    for suffix in [".index", ".timeindex", ".snapshot", "epoch-checkpoint", "partition.metadata", committed::FILE] {
        let mut quorum = stopped_cleanly().await;
        let expected = image(&quorum.nodes[&1]);
        let disk = &quorum.disks[&1];
        let path = newest(disk, suffix);
        disk.damage(&path, read(disk, &path).len() - 1);

        quorum.run(1).await;
        assert!(image(&quorum.nodes[&1]) == expected, "{suffix}");
    }
}
