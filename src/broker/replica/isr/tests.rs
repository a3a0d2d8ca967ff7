//! Tests of the ISR rules: examples, and a simulated controller that accepts, rejects and delays requests.

use proptest::prelude::*;

use super::*;

const LAG: Duration = Duration::from_secs(30);
const ANY: IsrEligibilityFn<'static> = &|_, _| true;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn led(isr: &[NodeId]) -> LeaderAndIsr {
    LeaderAndIsr {
        leader_epoch: 5,
        partition_epoch: 10,
        replicas: vec![1, 2, 3],
        isr: isr.to_vec(),
        min_in_sync_replicas: 1,
    }
}

/// Returns the state of broker 1 after becoming leader at offset 100, with a known high watermark of 90.
fn leading(isr: &[NodeId]) -> LeaderState {
    LeaderState::new(1, &led(isr), 90, LogEnds::stored(100), LAG, at(0), ANY).0
}

fn fetch(leadership: &mut LeaderState, node: NodeId, offset: Offset, seconds: u64) -> IsrUpdateOutcome {
    let fetch = FollowerFetch { node, broker_epoch: 7, offset, log_start: 0 };
    leadership.handle_fetch(fetch, at(seconds), ANY).unwrap()
}

fn nodes(proposal: &Option<IsrProposal>) -> Vec<NodeId> {
    proposal.iter().flat_map(|proposal| &proposal.isr).map(|member| member.id).collect()
}

#[test]
fn the_high_watermark_waits_for_the_leader_to_store_what_its_followers_have() {
    let ends = LogEnds { log_end: 100, committable_end: 95 };
    let (mut leadership, _) = LeaderState::new(1, &led(&[1, 2, 3]), 90, ends, LAG, at(0), ANY);
    for node in [2, 3] {
        let _ = leadership.handle_fetch(FollowerFetch { node, broker_epoch: 1, offset: 100, log_start: 0 }, at(0), ANY);
    }
    assert_eq!(leadership.high_watermark(), 95);

    assert!(leadership.handle_append(LogEnds::stored(100), at(0), ANY).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 100);
}

#[test]
fn sole_replica_commits_immediately() {
    let alone = LeaderAndIsr { replicas: vec![1], isr: vec![1], min_in_sync_replicas: 2, ..led(&[]) };
    let (mut leadership, effects) = LeaderState::new(1, &alone, 0, LogEnds::stored(100), LAG, at(0), ANY);
    assert!(effects.high_watermark_advanced && leadership.high_watermark() == 100);
    assert!(
        leadership.handle_append(LogEnds::stored(101), at(0), ANY).high_watermark_advanced
            && leadership.high_watermark() == 101
    );
    // The minimum is capped at the number of replicas.
    assert_eq!(leadership.effective_min_isr(), 1);
}

#[test]
fn high_watermark_is_the_lowest_log_end_in_the_isr() {
    let mut leadership = leading(&[1, 2, 3]);
    assert_eq!(leadership.high_watermark(), 90);
    assert!(!fetch(&mut leadership, 2, 100, 1).high_watermark_advanced);
    assert!(fetch(&mut leadership, 3, 95, 1).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 95);
    assert!(!leadership.handle_append(LogEnds::stored(110), at(0), ANY).high_watermark_advanced);
    assert!(fetch(&mut leadership, 3, 110, 2).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 100);
}

#[test]
fn high_watermark_never_decreases() {
    let mut leadership = leading(&[1, 2]);
    let _ = fetch(&mut leadership, 2, 100, 1);
    // A follower that lost the end of its log fetches from a lower offset.
    assert!(!fetch(&mut leadership, 2, 40, 2).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 100);
}

#[test]
fn high_watermark_does_not_advance_below_min_isr() {
    let few = LeaderAndIsr { min_in_sync_replicas: 2, ..led(&[1]) };
    let (mut leadership, effects) = LeaderState::new(1, &few, 90, LogEnds::stored(100), LAG, at(0), ANY);
    assert!(
        !effects.high_watermark_advanced
            && !leadership.handle_append(LogEnds::stored(120), at(0), ANY).high_watermark_advanced
    );
    assert_eq!(leadership.high_watermark(), 90);
    let enough = LeaderAndIsr { partition_epoch: 11, isr: vec![1, 2], ..few };
    let _ = leadership.apply_metadata(&enough, at(1), ANY);
    assert!(fetch(&mut leadership, 2, 120, 2).high_watermark_advanced);
}

#[test]
fn only_a_lagging_follower_is_removed_from_the_isr() {
    let mut leadership = leading(&[1, 2, 3]);
    let _ = fetch(&mut leadership, 2, 100, 1);
    let _ = fetch(&mut leadership, 3, 100, 1);
    let _ = leadership.handle_append(LogEnds::stored(101), at(0), ANY);
    let _ = fetch(&mut leadership, 2, 101, 2);
    assert_eq!(leadership.maybe_shrink_isr(at(31), LAG, ANY).proposal, None);
    let proposal = leadership.maybe_shrink_isr(at(33), LAG, ANY).proposal.unwrap();
    let members: Vec<_> = proposal.isr.iter().map(|member| (member.id, member.broker_epoch)).collect();
    assert_eq!((proposal.leader_epoch, proposal.partition_epoch, members), (5, 10, vec![(1, -1), (2, 7)]));
    // Until the controller confirms the change, the high watermark waits for the follower, and no other change is
    // requested.
    assert_eq!(leadership.high_watermark(), 100);
    assert_eq!(leadership.maybe_shrink_isr(at(99), LAG, ANY).proposal, None);
    let state = IsrState { leader_epoch: 5, partition_epoch: 11, isr: vec![1, 2] };
    assert!(leadership.handle_isr_response(Ok(&state), at(99), ANY).high_watermark_advanced);
    assert_eq!((leadership.high_watermark(), leadership.isr()), (101, &[1, 2][..]));
}

#[test]
fn follower_reaching_previous_log_end_counts_as_caught_up() {
    let mut leadership = leading(&[1, 2]);
    for second in 1..100 {
        // The follower is always one append behind.
        let _ = fetch(&mut leadership, 2, 99 + second as Offset, second);
        let _ = leadership.handle_append(LogEnds::stored(100 + second as Offset), at(second), ANY);
        assert_eq!(leadership.maybe_shrink_isr(at(second), LAG, ANY).proposal, None);
    }
}

#[test]
fn a_follower_at_the_log_end_stays_in_sync_without_fetches() {
    let mut leadership = leading(&[1, 2]);
    let _ = fetch(&mut leadership, 2, 100, 1);
    let third = FollowerFetch { node: 3, broker_epoch: 7, offset: 100, log_start: 0 };
    let _ = leadership.handle_fetch(third, at(1), &|node, _| node != 3);
    assert_eq!(leadership.maybe_shrink_isr(at(1_000), LAG, ANY).proposal, None);
    // After this append the followers lag. The high watermark does not wait for follower 3, which is outside the ISR
    // and has stopped fetching, even though it was at the log end.
    let _ = leadership.handle_append(LogEnds::stored(101), at(1_000), ANY);
    assert!(fetch(&mut leadership, 2, 101, 1_000).high_watermark_advanced);
    let _ = leadership.handle_append(LogEnds::stored(102), at(1_000), ANY);
    assert_eq!(leadership.maybe_shrink_isr(at(1_030), LAG, ANY).proposal, None);
    assert_eq!(nodes(&leadership.maybe_shrink_isr(at(1_031), LAG, ANY).proposal), [1]);
}

#[test]
fn a_follower_at_the_high_watermark_is_added_to_the_isr() {
    let mut leadership = leading(&[1]);
    assert_eq!(leadership.high_watermark(), 100);
    assert_eq!(fetch(&mut leadership, 2, 99, 1).proposal, None);
    let proposal = fetch(&mut leadership, 2, 100, 2).proposal;
    assert_eq!(nodes(&proposal), [1, 2]);
    // One request at a time.
    assert_eq!(fetch(&mut leadership, 3, 100, 2).proposal, None);
    // The follower may already be in the ISR.
    assert!(!leadership.handle_append(LogEnds::stored(105), at(0), ANY).high_watermark_advanced);
    assert_eq!((leadership.isr_size(), leadership.maximal_isr_size()), (1, 2));
    let state = IsrState { leader_epoch: 5, partition_epoch: 11, isr: vec![1, 2] };
    let _ = leadership.handle_isr_response(Ok(&state), at(3), ANY);
    // Replica 3 was recently at the log end and is about to join, so the high watermark waits for it.
    assert!(!fetch(&mut leadership, 2, 105, 3).high_watermark_advanced);
    let at_end = fetch(&mut leadership, 3, 105, 3);
    assert!(at_end.high_watermark_advanced);
    assert_eq!(nodes(&at_end.proposal), [1, 2, 3]);
}

#[test]
fn follower_must_reach_the_epoch_start_offset_to_join_the_isr() {
    // Any record from before this leader epoch may already be committed, so a follower that is missing some must not
    // become electable.
    let (mut leadership, _) = LeaderState::new(1, &led(&[1, 2]), 50, LogEnds::stored(100), LAG, at(0), ANY);
    assert_eq!(fetch(&mut leadership, 3, 60, 1).proposal, None);
    assert_eq!(nodes(&fetch(&mut leadership, 3, 100, 1).proposal), [1, 2, 3]);
}

#[test]
fn a_fenced_broker_is_not_added_to_the_isr() {
    let mut leadership = leading(&[1]);
    let fenced: IsrEligibilityFn<'_> = &|node, _| node != 2;
    let fetched = FollowerFetch { node: 2, broker_epoch: 7, offset: 100, log_start: 0 };
    assert_eq!(leadership.handle_fetch(fetched, at(1), fenced).unwrap().proposal, None);
    assert!(leadership.handle_append(LogEnds::stored(101), at(0), fenced).high_watermark_advanced);
}

#[test]
fn rejected_isr_change_is_retried_after_a_backoff() {
    let mut leadership = leading(&[1]);
    let first = fetch(&mut leadership, 2, 100, 10).proposal;
    assert!(first.is_some());
    let _ = leadership.handle_isr_response(Err(ErrorCode::INELIGIBLE_REPLICA), at(10), ANY);
    assert_eq!(fetch(&mut leadership, 2, 100, 10).proposal, None);
    assert_eq!(fetch(&mut leadership, 2, 100, 11).proposal, first);
    // No controller answered.
    let _ = leadership.handle_isr_response(Err(ErrorCode::NOT_CONTROLLER), at(11), ANY);
    assert_eq!(fetch(&mut leadership, 2, 100, 11).proposal, None);
    assert_eq!(leadership.maybe_shrink_isr(at(12), LAG, ANY).proposal, first);
    assert_eq!(leadership.maybe_shrink_isr(at(12), LAG, ANY).proposal, None);
}

#[test]
fn an_isr_request_that_may_have_succeeded_waits_for_the_image() {
    let mut leadership = leading(&[1]);
    let _ = fetch(&mut leadership, 2, 100, 1);
    let _ = leadership.handle_isr_response(Err(ErrorCode::INVALID_UPDATE_VERSION), at(2), ANY);
    let _ = leadership.handle_append(LogEnds::stored(105), at(0), ANY);
    assert_eq!((leadership.high_watermark(), leadership.maximal_isr_size()), (100, 2));
    let image = LeaderAndIsr { partition_epoch: 11, isr: vec![1], ..led(&[]) };
    // Replica 2 was not added to the ISR, but it is about to catch up, so the high watermark still waits for it.
    let _ = leadership.apply_metadata(&image, at(3), ANY);
    assert_eq!(leadership.maximal_isr_size(), 1);
    assert_eq!(nodes(&fetch(&mut leadership, 2, 105, 4).proposal), [1, 2]);
}

#[test]
fn a_replica_removed_from_the_isr_is_not_waited_for() {
    let mut leadership = leading(&[1, 2, 3]);
    let _ = fetch(&mut leadership, 2, 100, 1);
    let _ = fetch(&mut leadership, 3, 100, 1);
    let _ = leadership.handle_append(LogEnds::stored(105), at(0), ANY);
    let _ = fetch(&mut leadership, 2, 105, 1);
    // Broker 3 died. Judging only by its lag, the high watermark would still wait for it.
    let image = LeaderAndIsr { partition_epoch: 11, isr: vec![1, 2], ..led(&[]) };
    assert!(leadership.apply_metadata(&image, at(2), ANY).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 105);
    // Broker 3 returns and resumes from its last fetch offset.
    let _ = leadership.handle_append(LogEnds::stored(200), at(10), ANY);
    let _ = fetch(&mut leadership, 3, 100, 11);
    assert!(fetch(&mut leadership, 2, 200, 11).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 200);
}

#[test]
fn follower_offsets_from_an_earlier_leader_epoch_are_ignored() {
    let mut leadership = leading(&[1, 2, 3]);
    assert!(!fetch(&mut leadership, 2, 100, 1).high_watermark_advanced);
    // Broker 3 led epoch 6 without the ten records after offset 90, and this broker missed that epoch.
    let led = LeaderAndIsr { leader_epoch: 7, partition_epoch: 12, ..led(&[1, 2]) };
    assert!(!leadership.apply_metadata(&led, at(2), ANY).high_watermark_advanced);
    assert_eq!(leadership.high_watermark(), 90);
    assert!(!fetch(&mut leadership, 2, 90, 3).high_watermark_advanced);
    assert!(fetch(&mut leadership, 2, 100, 4).high_watermark_advanced);
}

#[test]
fn an_outdated_partition_state_is_ignored() {
    let mut leadership = leading(&[1, 2]);
    let old = LeaderAndIsr { partition_epoch: 9, isr: vec![1], ..led(&[]) };
    let _ = leadership.apply_metadata(&old, at(1), ANY);
    let stale = IsrState { leader_epoch: 4, partition_epoch: 99, isr: vec![1] };
    let _ = leadership.handle_isr_response(Ok(&stale), at(1), ANY);
    assert_eq!((leadership.isr(), leadership.partition_epoch()), (&[1, 2][..], 10));
}

#[test]
fn fetch_from_non_replica_or_stale_broker_epoch_is_rejected() {
    let mut leadership = leading(&[1, 2]);
    let fetch_from = |node, broker_epoch| FollowerFetch { node, broker_epoch, offset: 100, log_start: 0 };
    assert!(leadership.handle_fetch(fetch_from(9, 7), at(1), ANY).is_none());
    assert!(leadership.handle_fetch(fetch_from(2, 7), at(1), ANY).is_some());
    assert!(leadership.handle_fetch(fetch_from(2, 6), at(1), ANY).is_none());
}

#[test]
fn the_low_watermark_is_the_lowest_log_start_of_all_replicas() {
    let mut leadership = leading(&[1, 2, 3]);
    let fetch_from = |node, log_start| FollowerFetch { node, broker_epoch: 7, offset: 100, log_start };
    assert!(leadership.handle_fetch(fetch_from(2, 20), at(1), ANY).unwrap().low_watermark_changed);
    assert_eq!(leadership.low_watermark(50, |_| true), -1);
    let _ = leadership.handle_fetch(fetch_from(3, 60), at(1), ANY).unwrap();
    assert_eq!(leadership.low_watermark(50, |_| true), 20);
    assert_eq!(leadership.low_watermark(50, |node| node == 3), 50);
}

#[test]
fn in_sync_followers_with_returns_followers_containing_the_offset() {
    let mut leadership = leading(&[1, 2, 3]);
    let fetch_from = |node, offset, log_start| FollowerFetch { node, broker_epoch: 7, offset, log_start };
    let _ = leadership.handle_fetch(fetch_from(2, 100, 20), at(1), ANY);
    let _ = leadership.handle_fetch(fetch_from(3, 95, 0), at(1), ANY);
    let at = |offset| leadership.in_sync_followers_with(offset).map(|follower| follower.node).collect::<Vec<_>>();
    assert_eq!((at(10), at(95), at(98), at(101)), (vec![3], vec![2, 3], vec![2], vec![]));
}

/// A random event.
#[derive(Debug, Clone)]
enum Event {
    Append(Offset),
    /// A follower fetches this far behind the log end, but never below the offset that it has already reached.
    Fetch(NodeId, Offset),
    Pass(u64),
    Shrink,
    /// The controller processes the pending request, and accepts a valid one if the flag is set.
    Decide(bool),
    /// The controller's response arrives (`true`), or the request times out (`false`).
    Answer(bool),
    /// The metadata image arrives.
    Image,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..5i64).prop_map(Event::Append),
        6 => (2..4i32, 0..4i64).prop_map(|(node, behind)| Event::Fetch(node, behind)),
        2 => (1..40u64).prop_map(Event::Pass),
        1 => Just(Event::Shrink),
        2 => any::<bool>().prop_map(Event::Decide),
        2 => any::<bool>().prop_map(Event::Answer),
        1 => Just(Event::Image),
    ]
}

/// A leader with a simulated controller, the in-flight request and response, and each replica's true log end offset.
struct World {
    leadership: LeaderState,
    truth: LeaderAndIsr,
    sent: Option<IsrProposal>,
    answer: Option<Result<IsrState, ErrorCode>>,
    ends: [Offset; 4],
    now: Duration,
}

impl World {
    fn take(&mut self, effects: IsrUpdateOutcome) {
        if let Some(proposal) = effects.proposal {
            assert!(self.sent.is_none() && self.answer.is_none(), "one request at a time");
            let mut isr = nodes(&Some(proposal.clone()));
            assert!(isr.contains(&1) && isr.iter().all(|node| self.truth.replicas.contains(node)));
            for node in isr.iter().filter(|node| !self.leadership.isr().contains(node)) {
                assert!(self.ends[*node as usize] >= self.leadership.high_watermark(), "{node} is not in sync");
            }
            isr.dedup();
            assert_eq!(isr.len(), proposal.isr.len());
            self.sent = Some(proposal);
        }
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Append(count) => {
                self.ends[1] += count;
                let effects = self.leadership.handle_append(LogEnds::stored(self.ends[1]), self.now, ANY);
                self.take(effects);
            }
            Event::Fetch(node, behind) => {
                let end = (self.ends[1] - behind).max(self.ends[node as usize]);
                self.ends[node as usize] = end;
                let fetch = FollowerFetch { node, broker_epoch: 7, offset: end, log_start: 0 };
                let effects = self.leadership.handle_fetch(fetch, self.now, ANY).unwrap();
                self.take(effects);
            }
            Event::Pass(seconds) => self.now += at(seconds),
            Event::Shrink => {
                let effects = self.leadership.maybe_shrink_isr(self.now, LAG, ANY);
                self.take(effects);
            }
            Event::Decide(grant) => {
                let Some(proposal) = self.sent.take() else { return };
                self.answer = Some(if proposal.partition_epoch != self.truth.partition_epoch {
                    Err(ErrorCode::INVALID_UPDATE_VERSION)
                } else if grant {
                    self.truth.isr = nodes(&Some(proposal));
                    self.truth.partition_epoch += 1;
                    let LeaderAndIsr { leader_epoch, partition_epoch, isr, .. } = self.truth.clone();
                    Ok(IsrState { leader_epoch, partition_epoch, isr })
                } else {
                    Err(ErrorCode::INELIGIBLE_REPLICA)
                });
            }
            Event::Answer(arrives) => {
                let Some(answer) = self.answer.take() else { return };
                let answer = if arrives { answer } else { Err(ErrorCode::REQUEST_TIMED_OUT) };
                let effects = self.leadership.handle_isr_response(answer.as_ref().map_err(|code| *code), self.now, ANY);
                self.take(effects);
            }
            Event::Image => {
                let effects = self.leadership.apply_metadata(&self.truth, self.now, ANY);
                self.take(effects);
            }
        }
    }
}

proptest! {
    #[test]
    fn committed_records_are_on_the_whole_isr_after_any_events(events in prop::collection::vec(event(), 1..200)) {
        let mut world = World {
            leadership: leading(&[1, 2, 3]),
            truth: led(&[1, 2, 3]),
            sent: None,
            answer: None,
            ends: [0, 100, 0, 0],
            now: at(0),
        };
        for event in events {
            let before = world.leadership.high_watermark();
            world.step(event);
            let high_watermark = world.leadership.high_watermark();
            prop_assert!(high_watermark >= before && high_watermark <= world.ends[1]);
            if high_watermark > 90 {
                for node in &world.truth.isr {
                    prop_assert!(world.ends[*node as usize] >= high_watermark, "{node} has not what is safe");
                }
            }
        }
    }
}

#[test]
fn a_follower_joins_an_undersized_isr_only_with_the_records_acknowledged_to_acks_one() {
    let undersized = LeaderAndIsr { min_in_sync_replicas: 2, ..led(&[1]) };
    let (mut leadership, _) = LeaderState::new(1, &undersized, 100, LogEnds::stored(100), LAG, at(0), ANY);
    assert_eq!(leadership.handle_append(LogEnds::stored(110), at(0), ANY).replicated_end, Some(110));
    assert_eq!(leadership.high_watermark(), 100);

    assert_eq!(fetch(&mut leadership, 2, 105, 1).proposal, None);
    assert_eq!(nodes(&fetch(&mut leadership, 2, 110, 1).proposal), [1, 2]);
}
