//! Voters whose disks are restored from old copies.

use strandline_log::fs::OpenMode;

use super::quorum::Quorum;
use super::*;

/// Stops a node, copies its disk, and starts it again.
async fn back_up(quorum: &mut Quorum, id: NodeId) -> MemoryFs {
    sleep_secs(2).await;
    quorum.kill(id).await;
    let disk = &quorum.disks[&id];
    let copy = disk.crash(disk.operations(), &mut |_| 0);
    quorum.run(id).await;
    sleep_secs(2).await;
    copy
}

/// Returns a stopped quorum in which only node 2 has the topic "new": node 3 was down, and node 1 was restored.
async fn rolled_back() -> Quorum {
    let mut quorum = Quorum::start(3, NEVER).await;
    quorum.commit("old").await;
    let copy = back_up(&mut quorum, 1).await;
    quorum.kill(3).await;
    quorum.commit("new").await;
    quorum.kill(1).await;
    quorum.kill(2).await;
    quorum.disks.insert(1, copy);
    quorum
}

async fn assert_no_leader(quorum: &Quorum) {
    sleep_secs(10).await;
    assert!(quorum.nodes.values().all(|node| !node.leader().borrow().is_us));
}

#[tokio::test(start_paused = true)]
async fn restored_voter_does_not_elect_a_lagging_voter() {
    let mut quorum = rolled_back().await;
    // Restarts without a quorum must not make the copy look recent.
    for _ in 0..3 {
        quorum.run(1).await;
        sleep_secs(3).await;
        quorum.kill(1).await;
    }
    quorum.run(3).await;
    for _ in 0..2 {
        quorum.run(1).await;
        assert_no_leader(&quorum).await;
        quorum.kill(1).await;
    }

    quorum.run(1).await;
    quorum.run(2).await;
    quorum.wait_for_topic("new").await;
    sleep_secs(2).await;
    quorum.kill(2).await;
    quorum.commit("with its vote").await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_voter_does_not_revive_a_deposed_leader() {
    let mut quorum = Quorum::start(3, NEVER).await;
    assert_eq!(quorum.leader(&[1, 2, 3]).await, 1);
    let copy = back_up(&mut quorum, 2).await;
    quorum.net.cut(1, &[2, 3]);
    sleep_secs(3).await;
    create_topic(&quorum.nodes[&quorum.leader(&[2, 3]).await], "new").await.unwrap();
    quorum.kill(2).await;
    quorum.kill(3).await;

    quorum.disks.insert(2, copy);
    quorum.net.heal();
    quorum.run(2).await;
    assert_no_leader(&quorum).await;
    quorum.run(3).await;
    quorum.wait_for_topic("new").await;
}

#[tokio::test(start_paused = true)]
async fn force_vote_file_allows_an_election_without_a_lost_voter() {
    let mut quorum = rolled_back().await;
    quorum.run(1).await;
    quorum.run(3).await;
    assert_no_leader(&quorum).await;

    quorum.disks[&1].open(&Path::new(METADATA_DIR).join(staleness::FORCE_VOTE), OpenMode::Create).unwrap();
    quorum.commit("without node 2").await;
    sleep_secs(2).await;
    assert!(files(&quorum.disks[&1], staleness::FORCE_VOTE).is_empty(), "the override applies once");
}

#[tokio::test(start_paused = true)]
async fn cluster_restored_from_mixed_age_copies_uses_the_newest() {
    let mut quorum = Quorum::start(3, NEVER).await;
    let mut copies = HashMap::new();
    for id in [1, 2, 3] {
        quorum.commit(&format!("before copy {id}")).await;
        copies.insert(id, back_up(&mut quorum, id).await);
    }
    for id in [1, 2, 3] {
        quorum.kill(id).await;
    }

    quorum.disks = copies;
    for id in [1, 2, 3] {
        quorum.run(id).await;
        sleep_secs(3).await;
    }
    quorum.wait_for_topic("before copy 3").await;
}

#[tokio::test(start_paused = true)]
async fn voter_missing_vote_or_generations_file_abstains_until_caught_up() {
    for file in [vote::FILE, generations::FILE] {
        let mut quorum = Quorum::start(3, NEVER).await;
        sleep_secs(3).await;
        for id in [1, 2, 3] {
            quorum.kill(id).await;
        }
        quorum.disks[&1].remove_file(&Path::new(METADATA_DIR).join(file)).unwrap();

        quorum.run(1).await;
        quorum.run(2).await;
        assert_no_leader(&quorum).await;
        quorum.run(3).await;
        sleep_secs(3).await;
        assert!(!quorum.nodes[&1].core.peers.staleness.is_stale(), "{file}");
    }
}
