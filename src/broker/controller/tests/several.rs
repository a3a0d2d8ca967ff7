//! Quorums of three and five voters: elections, network partitions and restarts.

use strandline_log::fs::memory::MemoryFsFault;

use super::quorum::Quorum;
use super::*;

#[tokio::test(start_paused = true)]
async fn controllers_with_slow_links_agree_and_keep_their_leader() {
    let mut quorum = Quorum::start(3, NEVER).await;
    quorum.leader(&[1, 2, 3]).await;
    // Intercontinental latency: a round trip takes longer than the heartbeat interval.
    *quorum.net.latency.lock() = Duration::from_millis(45);
    let leader = quorum.leader(&[1, 2, 3]).await;
    let epoch = quorum.nodes[&leader].leader().borrow().epoch;
    for number in 0..50 {
        soon(create_topic(&quorum.nodes[&leader], &format!("tide-{number}"))).await.unwrap();
    }
    // An idle leader must also send heartbeats often enough to prevent an election.
    SystemClock::shared().sleep(Duration::from_secs(60)).await;
    assert_eq!(quorum.nodes[&leader].leader().borrow().epoch, epoch, "no other node started an election");
    quorum.wait_for_topic("tide-49").await;
    quorum.kill(leader).await;
    let next = quorum.leader(&quorum.others(leader)).await;
    soon(create_topic(&quorum.nodes[&next], "ebb")).await.unwrap();
    quorum.wait_for_topic("ebb").await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_disk_triggers_no_election_unless_it_hangs() {
    let mut quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let epoch = quorum.nodes[&leader].leader().borrow().epoch;
    let others = quorum.others(leader);
    for (slow, name) in [(vec![leader], "leader"), (others.clone(), "followers"), (vec![1, 2, 3], "all")] {
        let delay =
            |ids: &[NodeId], time| ids.iter().for_each(|id| *quorum.nodes[id].core.store.sync_delay.lock() = time);
        delay(&slow, Duration::from_secs(1));
        let mut announced = quorum.nodes[&leader].leader();
        announced.mark_unchanged();
        soon(create_topic(&quorum.nodes[&leader], name)).await.unwrap();
        assert!(!announced.has_changed().unwrap(), "the leader was always known, with a slow disk of {name}");
        delay(&slow, Duration::ZERO);
        quorum.wait_for_topic(name).await;
    }
    assert_eq!(quorum.nodes[&leader].leader().borrow().epoch, epoch);

    *quorum.nodes[&leader].core.store.sync_delay.lock() = Duration::from_secs(20);
    let node = quorum.nodes[&leader].clone();
    let proposal = tokio::spawn(async move { create_topic(&node, "lost").await });
    let next = within(Duration::from_secs(7), quorum.leader(&others)).await;
    soon(create_topic(&quorum.nodes[&next], "ebb")).await.unwrap();
    let mut known = quorum.nodes[&leader].leader();
    soon(known.wait_for(|known| !known.is_us)).await.unwrap();
    tokio::select! {
        _ = known.wait_for(|known| known.is_us) => panic!("it leads again, although its disk still hangs"),
        () = SystemClock::shared().sleep(Duration::from_secs(10)) => {}
    }
    proposal.abort();
    quorum.kill(leader).await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn three_voters_elect_one_leader_and_have_the_same_image() {
    let quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let epoch = quorum.nodes[&leader].leader().borrow().epoch;
    for node in quorum.nodes.values() {
        let seen = |known: &QuorumLeadership| known.leader.as_ref().is_some_and(|known| known.id == leader);
        let known = soon(async { node.leader().wait_for(seen).await.unwrap().clone() }).await;
        assert_eq!((known.epoch, known.is_us), (epoch, node.core.node.id == leader));
    }
    create_topic(&quorum.nodes[&leader], "tide").await.unwrap();
    assert!(has_topic(&quorum.nodes[&leader], "tide"), "it is applied when it is answered");
    quorum.wait_for_topic("tide").await;
    let images: Vec<MetadataImage> = quorum.nodes.values().map(|node| image(node)).collect();
    assert!(images.iter().all(|other| *other == images[0]));
    assert_eq!(images[0].features().len(), 1, "what a cluster begins with is there once");
    for id in quorum.others(leader) {
        assert_eq!(create_topic(&quorum.nodes[&id], "ebb").await.unwrap_err().code, ErrorCode::NOT_CONTROLLER);
    }
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_forms_without_its_first_voter() {
    let mut quorum = Quorum::start(0, NEVER).await;
    quorum.ids = vec![1, 2, 3];
    for id in [2, 3] {
        quorum.disks.insert(id, MemoryFs::new());
        quorum.run(id).await;
    }
    let leader = quorum.leader(&[2, 3]).await;
    create_topic(&quorum.nodes[&leader], "tide").await.unwrap();
    quorum.disks.insert(1, MemoryFs::new());
    quorum.run(1).await;
    quorum.wait_for_topic("tide").await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_and_its_pending_change_is_discarded() {
    let quorum = Quorum::start(3, NEVER).await;
    let old = quorum.leader(&[1, 2, 3]).await;
    create_topic(&quorum.nodes[&old], "before").await.unwrap();
    quorum.wait_for_topic("before").await;
    let others = quorum.others(old);
    quorum.net.cut(old, &others);
    let lonely = topic("lonely");
    let node = quorum.nodes[&old].clone();
    let proposal = tokio::spawn(async move { node.propose(move |_| Ok(((), lonely))).await });
    let new = within(Duration::from_secs(1), quorum.leader(&others)).await;
    let crate::Predecessor { id: predecessor, silence: silent } = quorum.nodes[&new].take_predecessor().unwrap();
    let given_up = QuorumTimeouts::default().election;
    assert!(predecessor == old && silent >= given_up, "{predecessor} {silent:?}");
    assert_eq!(quorum.nodes[&new].take_predecessor(), None);
    let mut known = quorum.nodes[&old].leader();
    soon(known.wait_for(|known| !known.is_us)).await.unwrap();
    create_topic(&quorum.nodes[&new], "after").await.unwrap();
    assert!(!has_topic(&quorum.nodes[&old], "after"));

    quorum.net.heal();
    quorum.wait_for_topic("after").await;
    let refused = soon(proposal).await.unwrap().unwrap_err();
    assert_eq!(refused.code, ErrorCode::NOT_CONTROLLER, "{refused}");
    create_topic(&quorum.nodes[&new], "last").await.unwrap();
    quorum.wait_for_topic("last").await;
    assert!(quorum.nodes.values().all(|node| !has_topic(node, "lonely")));
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_without_a_majority_times_out_and_may_be_applied_later() {
    let quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    for id in quorum.others(leader) {
        // Isolate each follower, so that it neither receives requests nor can elect a leader.
        quorum.net.cut(id, &quorum.others(id));
    }
    let refused = create_topic(&quorum.nodes[&leader], "late").await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::REQUEST_TIMED_OUT, "{refused}");
    quorum.net.heal();
    // Whichever node is the leader now, the change is applied on all nodes or on none.
    let leader = quorum.leader(&[1, 2, 3]).await;
    create_topic(&quorum.nodes[&leader], "next").await.unwrap();
    quorum.wait_for_topic("next").await;
    let late: Vec<bool> = quorum.nodes.values().map(|node| has_topic(node, "late")).collect();
    assert!(late.iter().all(|has| *has == late[0]), "{late:?}");
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_lost_power_catches_up() {
    for limits in [NEVER, OFTEN] {
        let mut quorum = Quorum::start(3, limits).await;
        let leader = quorum.leader(&[1, 2, 3]).await;
        create_topic(&quorum.nodes[&leader], "before").await.unwrap();
        quorum.wait_for_topic("before").await;
        let gone = quorum.others(leader)[0];
        let vote = quorum.nodes[&gone].core.store.journal.lock().vote().unwrap().unwrap();
        quorum.kill(gone).await;
        for n in 0..40 {
            create_topic(&quorum.nodes[&leader], &format!("tide {n}")).await.unwrap();
        }
        let disk = &quorum.disks[&gone];
        let image_of_disk = disk.crash(disk.operations(), &mut |_| 0);
        quorum.disks.insert(gone, image_of_disk);
        quorum.run(gone).await;
        let found = quorum.nodes[&gone].core.store.journal.lock().vote().unwrap().unwrap();
        assert!(found.leader_id.term >= vote.leader_id.term, "a vote is not forgotten");
        quorum.wait_for_topic("tide 39").await;
        assert_eq!(image(&quorum.nodes[&gone]), image(&quorum.nodes[&leader]));
        quorum.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn voter_restored_from_a_backup_catches_up() {
    let mut quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let restored = quorum.others(leader)[0];
    let mut backup = 0;
    for name in ["before", "after"] {
        backup = quorum.disks[&restored].operations();
        create_topic(&quorum.nodes[&leader], name).await.unwrap();
        quorum.wait_for_topic(name).await;
    }
    quorum.kill(restored).await;
    let disk = quorum.disks[&restored].crash(backup, &mut |count| count - 1);
    quorum.disks.insert(restored, disk);
    quorum.run(restored).await;
    quorum.wait_for_topic("after").await;
    soon(create_topic(&quorum.nodes[&leader], "last")).await.unwrap();
    quorum.wait_for_topic("last").await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_far_behind_installs_a_snapshot() {
    let mut quorum = Quorum::start(3, OFTEN).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let gone = quorum.others(leader)[0];
    quorum.kill(gone).await;
    for n in 0..RETAINED_ENTRIES + 200 {
        create_topic(&quorum.nodes[&leader], &format!("tide {n}")).await.unwrap();
    }
    assert!(quorum.nodes[&leader].core.store.journal.lock().last_purged().is_some());
    quorum.run(gone).await;
    let mut applied = quorum.nodes[&gone].subscribe();
    assert!(matches!(applied.recv().await, Some(MetadataUpdate::Snapshot)), "the first is to look at all");
    // The node first replays its own records, then installs the leader's snapshot.
    while let MetadataUpdate::Records { offset, .. } = soon(applied.recv()).await.unwrap() {
        assert!(offset < 200, "{offset} came as records");
    }
    create_topic(&quorum.nodes[&leader], "last").await.unwrap();
    quorum.wait_for_topic("last").await;
    assert_eq!(image(&quorum.nodes[&gone]), image(&quorum.nodes[&leader]));
    // The same holds after a restart.
    quorum.kill(gone).await;
    quorum.run(gone).await;
    quorum.wait_for_topic("last").await;
    assert_eq!(image(&quorum.nodes[&gone]), image(&quorum.nodes[&leader]));
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_could_not_be_written_is_sent_again() {
    let mut quorum = Quorum::start(3, OFTEN).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let gone = quorum.others(leader)[0];
    quorum.kill(gone).await;
    for n in 0..RETAINED_ENTRIES + 100 {
        create_topic(&quorum.nodes[&leader], &format!("tide {n}")).await.unwrap();
    }
    quorum.run(gone).await;
    let disk = quorum.disks[&gone].clone();
    let kind = std::io::ErrorKind::StorageFull;
    disk.fail_at(Some(MemoryFsFault { at: disk.operations(), kind, is_permanent: true, partial_write_bytes: 0 }));
    SystemClock::shared().sleep(Duration::from_millis(500)).await;
    assert!(quorum.nodes[&gone].core.store.failure.lock().is_some(), "the disk failed");
    disk.fail_at(None);
    quorum.wait_for_topic(&format!("tide {}", RETAINED_ENTRIES + 99)).await;
    create_topic(&quorum.nodes[&leader], "last").await.unwrap();
    quorum.wait_for_topic("last").await;
    assert_eq!(image(&quorum.nodes[&gone]), image(&quorum.nodes[&leader]));
    quorum.stop().await;
}

/// One disk operation (possibly the sync) fails on a follower that the leader needs for a majority. Any change that is
/// still acknowledged must survive a power loss.
#[tokio::test(start_paused = true)]
async fn a_follower_does_not_acknowledge_entries_that_it_could_not_sync() {
    for (operation, restarts) in (0..8).flat_map(|operation| [(operation, false), (operation, true)]) {
        let mut quorum = Quorum::start(3, NEVER).await;
        let leader = quorum.leader(&[1, 2, 3]).await;
        create_topic(&quorum.nodes[&leader], "before").await.unwrap();
        quorum.wait_for_topic("before").await;
        let others = quorum.others(leader);
        let [follower, away] = others[..] else { panic!("{others:?}") };
        quorum.net.cut(away, &quorum.others(away));
        let disk = quorum.disks[&follower].clone();
        let kind = std::io::ErrorKind::StorageFull;
        disk.fail_at(Some(MemoryFsFault {
            at: disk.operations() + operation,
            kind,
            is_permanent: false,
            partial_write_bytes: 0,
        }));
        let node = quorum.nodes[&leader].clone();
        let records = topic("proposal");
        let proposal = tokio::spawn(async move { node.propose(move |_| Ok(((), records))).await });
        SystemClock::shared().sleep(Duration::from_millis(100)).await;
        if restarts {
            quorum.kill(follower).await;
            disk.fail_at(None);
            quorum.run(follower).await;
        }
        SystemClock::shared().sleep(Duration::from_secs(3)).await;
        let answered = proposal.is_finished() && proposal.await.unwrap().is_ok();
        assert!(answered || !restarts, "a disk that is well again takes it: {operation}");
        quorum.kill(leader).await;
        quorum.kill(follower).await;
        let left = disk.crash(disk.operations(), &mut |_| 0);
        quorum.disks.insert(follower, left);
        quorum.run(follower).await;
        quorum.net.heal();
        let next = quorum.leader(&[follower, away]).await;
        assert!(
            !answered || has_topic(&quorum.nodes[&next], "proposal"),
            "operation {operation}, restarts: {restarts}"
        );
        quorum.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn five_voters_continue_without_two() {
    let mut quorum = Quorum::start(5, NEVER).await;
    let first = quorum.leader(&[1, 2, 3, 4, 5]).await;
    create_topic(&quorum.nodes[&first], "before").await.unwrap();
    let second = quorum.others(first)[0];
    quorum.kill(first).await;
    quorum.kill(second).await;
    let left: Vec<NodeId> = quorum.nodes.keys().copied().collect();
    let leader = quorum.leader(&left).await;
    assert!(has_topic(&quorum.nodes[&leader], "before"), "what was answered is there");
    create_topic(&quorum.nodes[&leader], "after").await.unwrap();
    quorum.wait_for_topic("after").await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn acknowledged_changes_survive_a_power_loss_on_all_voters() {
    let mut quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    create_topic(&quorum.nodes[&leader], "tide").await.unwrap();
    let epoch = quorum.nodes[&leader].leader().borrow().epoch;
    for id in [1, 2, 3] {
        quorum.kill(id).await;
        let disk = &quorum.disks[&id];
        let left = disk.crash(disk.operations(), &mut |_| 0);
        quorum.disks.insert(id, left);
    }
    for id in [1, 2, 3] {
        quorum.run(id).await;
    }
    let leader = quorum.leader(&[1, 2, 3]).await;
    assert!(has_topic(&quorum.nodes[&leader], "tide"));
    assert!(quorum.nodes[&leader].leader().borrow().epoch > epoch, "each reign has a term of its own");
    quorum.wait_for_topic("tide").await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_as_an_observer_becomes_a_voter_and_leaves() {
    let mut quorum = Quorum::start(1, NEVER).await;
    let lead = quorum.nodes[&1].clone();
    create_topic(&lead, "before").await.unwrap();
    for id in [2, 3] {
        quorum.disks.insert(id, MemoryFs::new());
        quorum.run(id).await;
    }
    soon(lead.add_observer(voter(2))).await.unwrap();
    soon(wait_for_topic(&quorum.nodes[&2], "before")).await;
    let ids = |replicas: &[QuorumReplicaStatus]| replicas.iter().map(|replica| replica.voter.id).collect::<Vec<_>>();
    let view = lead.quorum();
    assert_eq!(ids(&view.voters), [1]);
    assert!(ids(&view.observers).contains(&2));
    assert_eq!(create_topic(&quorum.nodes[&2], "ebb").await.unwrap_err().code, ErrorCode::NOT_CONTROLLER);
    soon(lead.add_observer(voter(2))).await.unwrap();

    for id in [2, 3] {
        soon(lead.add_voter(voter(id), Duration::from_secs(5))).await.unwrap();
        assert_eq!(
            soon(lead.add_voter(voter(id), Duration::from_secs(5))).await.unwrap_err().code,
            ErrorCode::DUPLICATE_VOTER
        );
    }
    create_topic(&lead, "three").await.unwrap();
    quorum.wait_for_topic("three").await;
    let view = lead.quorum();
    assert_eq!((ids(&view.voters), view.leader), (vec![1, 2, 3], 1));
    assert!(view.voters.iter().all(|replica| replica.log_end_offset == view.high_watermark), "{view:?}");

    // Nodes 2 and 3 are voters, so they elect a new leader when node 1 stops.
    quorum.kill(1).await;
    let next = quorum.leader(&[2, 3]).await;
    create_topic(&quorum.nodes[&next], "two").await.unwrap();
    quorum.run(1).await;
    quorum.wait_for_topic("two").await;
    let removed = soon(quorum.nodes[&next].remove_voter(1, voter(1).directory_id)).await;
    removed.unwrap();
    let view = quorum.nodes[&next].quorum();
    assert_eq!((ids(&view.voters), ids(&view.observers)), (vec![2, 3], vec![1]));
    create_topic(&quorum.nodes[&next], "last").await.unwrap();
    quorum.wait_for_topic("last").await;
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn vote_request_for_another_directory_id_is_rejected() {
    let quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let other = quorum.others(leader)[0];
    let way = |directory_id| strandline_protocol::messages::quorum_vote::QuorumWay {
        sender_id: leader,
        target_id: other,
        target_directory_id: directory_id,
        ..Default::default()
    };
    let request = QuorumVoteRequest { way: way(Uuid([9; 16])), ..Default::default() };
    let answer = quorum.nodes[&other].handle_vote(request).await;
    assert_eq!(answer.error_code, ErrorCode::INVALID_VOTER_KEY);
    let request = QuorumVoteRequest { way: way(voter(other).directory_id), ..Default::default() };
    assert_eq!(quorum.nodes[&other].handle_vote(request).await.error_code, ErrorCode::NONE);
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn malformed_quorum_request_is_rejected_without_effect() {
    let quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    create_topic(&quorum.nodes[&leader], "tide").await.unwrap();
    quorum.wait_for_topic("tide").await;
    let other = quorum.others(leader)[0];
    let node = &quorum.nodes[&other];
    let way = strandline_protocol::messages::quorum_vote::QuorumWay { target_id: other, ..Default::default() };
    let of_term =
        |term| strandline_protocol::messages::quorum_vote::QuorumTerm { term, voted_for: leader, leads: true };
    for term in [-1, i32::MAX] {
        let request = QuorumVoteRequest { way: way.clone(), vote: of_term(term), ..Default::default() };
        assert_eq!(node.handle_vote(request).await.error_code, ErrorCode::INVALID_REQUEST);
    }
    // Truncate or corrupt the batch at each position. Skip the first 16 bytes, which the CRC does not cover.
    let good = batches::records_batch(&topic("ebb"), NOW).unwrap();
    for at in 16..good.len() {
        let mut damaged = good.to_vec();
        damaged[at] ^= 0x55;
        for bytes in [damaged, good[..at].to_vec()] {
            let entries = bytes::Bytes::from(bytes).into();
            let request = QuorumAppendRequest { way: way.clone(), vote: of_term(1), entries, ..Default::default() };
            let answer = node.handle_append(request).await;
            let stale = answer.error_code == ErrorCode::NONE && answer.outcome > 1;
            assert!(stale || answer.error_code == ErrorCode::INVALID_REQUEST, "byte {at}: {answer:?}");
        }
    }
    let request = QuorumSnapshotRequest { way, vote: of_term(1), ..Default::default() };
    assert_eq!(node.handle_snapshot(request).await.error_code, ErrorCode::INVALID_REQUEST);
    create_topic(&quorum.nodes[&leader], "after").await.unwrap();
    quorum.wait_for_topic("after").await;
    assert!(!has_topic(node, "ebb"));
    quorum.stop().await;
}
