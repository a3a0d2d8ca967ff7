//! Elections on slow disks, slow links, and links that fail in one direction.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::quorum::Quorum;
use super::*;

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn epoch(quorum: &Quorum, id: NodeId) -> u64 {
    quorum.nodes[&id].core.raft().server_metrics().borrow().vote.leader_id.term
}

/// Kills the leader and returns how long it takes for a successor to become active.
async fn fail_over(quorum: &mut Quorum) -> Duration {
    let clock = SystemClock::shared();
    let leader = quorum.leader(&quorum.ids).await;
    let name = Uuid::random().to_string();
    soon(create_topic(&quorum.nodes[&leader], &name)).await.unwrap();
    quorum.wait_for_topic(&name).await;
    quorum.kill(leader).await;
    let killed = clock.monotonic();
    quorum.leader(&quorum.others(leader)).await;
    let took = clock.monotonic() - killed;
    quorum.run(leader).await;
    took
}

#[tokio::test(start_paused = true)]
async fn failover_time_is_bounded_by_disk_and_link_latency() {
    for voters in [3, 5] {
        for (sync, latency, limit) in
            [(0, 0, 460), (30, 0, 1_200), (200, 0, 4_000), (0, 100, 2_000), (200, 100, 6_000), (500, 0, 8_000)]
        {
            let mut quorum = Quorum::start(voters, NEVER).await;
            quorum.ids.clone().into_iter().for_each(|id| quorum.slow_down(id, millis(sync)));
            *quorum.net.latency.lock() = millis(latency);
            let mut took = Vec::new();
            for _ in 0..10 {
                took.push(fail_over(&mut quorum).await);
            }
            took.sort();
            // On slow links, candidates sometimes split the vote, and each lost election adds another round.
            let longest = if latency == 0 { limit } else { limit * 5 / 2 };
            let is_in_time = took[5] < millis(limit) && took[9] < millis(longest);
            assert!(is_in_time, "{voters} voters, syncs of {sync} ms, {latency} ms each way: {took:?}");
            quorum.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voters_with_a_fast_and_a_slow_disk_elect_a_leader() {
    let mut quorum = Quorum::start(3, NEVER).await;
    quorum.slow_down(2, millis(400));
    for _ in 0..10 {
        assert!(fail_over(&mut quorum).await < millis(6_000));
    }
    quorum.stop().await;
}

/// Validates the slow-disk tests: they must fail if candidates simply start openraft's election after every timeout.
#[tokio::test(start_paused = true)]
#[should_panic(expected = "it takes longer than")]
async fn candidates_that_do_not_wait_for_slow_disks_never_win() {
    let mut quorum = Quorum::start(3, NEVER).await;
    quorum.leader(&[1, 2, 3]).await;
    for id in [1, 2, 3] {
        quorum.slow_down(id, millis(200));
        let core = quorum.nodes[&id].core.clone();
        let mut random = StdRng::seed_from_u64(id.unsigned_abs().into());
        tokio::spawn(async move {
            loop {
                core.clock.sleep(millis(random.random_range(75..225))).await;
                if core.clock.monotonic() > *core.last_contact.lock() + core.timeouts.election {
                    let _ = core.raft().trigger().elect().await;
                }
            }
        });
    }
    fail_over(&mut quorum).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_followers_voted_for_it_in_a_later_term_campaigns_again() {
    let quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let ballot = types::Vote::new(epoch(&quorum, leader) + 1, leader);

    // The followers grant a vote only after their lease has expired.
    quorum.net.cut.lock().extend([(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)]);
    let stranded = quorum.nodes[&leader].clone();
    let proposal = tokio::spawn(async move { create_topic(&stranded, "only on the leader").await });
    sleep_secs(2).await;
    for follower in quorum.others(leader) {
        let core = &quorum.nodes[&follower].core;
        let last_log_id = core.own_state().await.unwrap().last_log_id;
        let response = core.raft().vote(openraft::raft::VoteRequest { vote: ballot, last_log_id }).await.unwrap();
        assert!(response.vote_granted);
    }

    // With one follower left, only the node with the longer log can win.
    let absent = quorum.others(leader)[0];
    quorum.net.heal();
    quorum.net.cut(absent, &quorum.others(absent));
    sleep_secs(5).await;
    soon(create_topic(&quorum.nodes[&quorum.leader(&[leader]).await], "tide")).await.unwrap();
    proposal.abort();
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_was_cut_off_does_not_raise_the_term() {
    let quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let before = epoch(&quorum, leader);
    let away = quorum.others(leader)[0];
    for from in [quorum.others(away), vec![leader]] {
        quorum.net.cut(away, &from);
        SystemClock::shared().sleep(Duration::from_secs(30)).await;
        quorum.net.heal();
        let name = format!("without {from:?}");
        soon(create_topic(&quorum.nodes[&leader], &name)).await.unwrap();
        quorum.wait_for_topic(&name).await;
        assert_eq!([1, 2, 3].map(|id| epoch(&quorum, id)), [before; 3]);
    }
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_receives_nothing_resigns() {
    for voters in [3, 5] {
        let quorum = Quorum::start(voters, NEVER).await;
        let deaf = quorum.leader(&quorum.ids).await;
        let others = quorum.others(deaf);
        quorum.net.cut.lock().extend(others.iter().map(|other| (*other, deaf)));
        let next = within(Duration::from_secs(2), quorum.leader(&others)).await;
        assert!(!quorum.nodes[&deaf].leader().borrow().is_us);
        soon(create_topic(&quorum.nodes[&next], "tide")).await.unwrap();
        quorum.net.heal();
        quorum.wait_for_topic("tide").await;
        quorum.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_successor_of_a_slow_leader_does_not_wait_for_its_vote() {
    let mut quorum = Quorum::start(3, NEVER).await;
    for _ in 0..6 {
        let slow = quorum.leader(&quorum.ids).await;
        quorum.slow_down(slow, Duration::from_secs(2));
        assert!(quorum.nodes[&slow].resign_as_slow());
        within(Duration::from_secs(1), quorum.leader(&quorum.others(slow))).await;

        quorum.slow_down(slow, Duration::ZERO);
        sleep_secs(10).await;
    }
    quorum.stop().await;
}

#[tokio::test(start_paused = true)]
async fn resigned_leader_resumes_if_only_it_has_the_last_entry() {
    let mut quorum = Quorum::start(3, NEVER).await;
    let leader = quorum.leader(&[1, 2, 3]).await;
    let others = quorum.others(leader);
    for id in &others {
        quorum.kill(*id).await;
    }
    let node = quorum.nodes[&leader].clone();
    let proposal = tokio::spawn(async move { create_topic(&node, "tide").await });
    SystemClock::shared().sleep(Duration::from_secs(5)).await;
    assert!(quorum.nodes[&leader].core.peers.has_resigned());
    quorum.run(others[0]).await;
    soon(proposal).await.unwrap().unwrap();
    quorum.stop().await;
}
