//! Finds the followers that delay a partition's writes, long before `replica.lag.time.max.ms` has passed.
//!
//! A follower is *slow* if it has lacked records for 1.5 s that the *ISR floor*, `max(2, min.insync.replicas)`
//! replicas, already had. It is compared with the other followers and not only with the leader, because a slow leader
//! makes all its followers lag (KIP-501). Slow followers leave the ISR only if a floor of caught-up replicas remains.
//!
//! Durations are counted in checks, so neither a pause of the leader nor a jump of a test's clock counts against a
//! follower.

use std::time::Duration;

use strandline_common::ids::{NodeId, Offset};

use super::{FollowerState, IsrEligibilityFn, IsrUpdateOutcome, LeaderState};

/// The time between two checks.
pub const SLOWNESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of checks after which a follower that lacks a record is slow.
const SLOW_FOLLOWER_CHECKS: u32 = 6;

/// Counts the checks for which a follower has failed to reach an offset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct LagCounter {
    target_offset: Option<Offset>,
    check_count: u32,
}

impl LagCounter {
    /// Counts a check. Once the follower has reached its target, `next_target` replaces it.
    fn count(&mut self, log_end: Offset, next_target: Offset) {
        if self.target_offset.is_some_and(|target| log_end < target) {
            self.check_count = self.check_count.saturating_add(1);
        } else {
            *self = LagCounter { target_offset: Some(next_target), check_count: 0 };
        }
    }
}

/// How long a follower has been behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FollowerLag {
    behind_leader: LagCounter,
    behind_floor: LagCounter,
}

impl LeaderState {
    /// Returns the smallest ISR that the removal of slow replicas may leave.
    fn isr_floor(&self) -> usize {
        usize::try_from(self.min_in_sync_replicas).unwrap_or(0).max(2)
    }

    /// Returns whether the ISR is large enough to do without the replicas that are on probation.
    pub(crate) fn meets_isr_floor(&self) -> bool {
        self.isr.len() >= self.isr_floor()
    }

    /// Updates each follower's lag. Call it every [`SLOWNESS_CHECK_INTERVAL`] while records are uncommitted.
    pub(crate) fn count_lag(&mut self, eligible: IsrEligibilityFn<'_>) {
        let mut log_ends: Vec<Offset> = self.in_sync_followers().map(|follower| follower.log_end).collect();
        log_ends.push(self.log_end);
        log_ends.sort_unstable_by(|a, b| b.cmp(a));
        // The ISR floor is `max(2, min.insync.replicas)`, and this is the offset that so many replicas have reached.
        // Followers are compared with it too, because a slow leader makes all of them lag.
        let floor_end = log_ends.get(self.isr_floor() - 1).copied().unwrap_or(-1);

        for index in 0..self.followers.len() {
            let follower = &self.followers[index];
            let holds_watermark = self.is_in_maximal_isr(follower.node) || self.is_about_to_join(follower, eligible);

            let follower = &mut self.followers[index];
            if holds_watermark {
                follower.lag.behind_leader.count(follower.log_end, self.log_end);
                follower.lag.behind_floor.count(follower.log_end, floor_end);
            } else {
                follower.lag = FollowerLag::default();
            }
        }
    }

    /// Returns the slow followers, if the partition can do without them.
    pub(crate) fn slow_followers(&self) -> Vec<NodeId> {
        let is_slow = |follower: &FollowerState| follower.lag.behind_floor.check_count >= SLOW_FOLLOWER_CHECKS;
        let is_caught_up = |follower: &&FollowerState| {
            !is_slow(follower) && follower.lag.behind_leader.check_count < SLOW_FOLLOWER_CHECKS
        };
        if 1 + self.in_sync_followers().filter(is_caught_up).count() < self.isr_floor() {
            return Vec::new();
        }
        self.followers.iter().filter(|follower| is_slow(follower)).map(|follower| follower.node).collect()
    }

    /// Proposes an ISR without the [slow followers](Self::slow_followers). The high watermark also stops waiting for
    /// any follower outside the ISR that has become ineligible.
    pub(crate) fn evict_slow_followers(&mut self, now: Duration, eligible: IsrEligibilityFn<'_>) -> IsrUpdateOutcome {
        self.now = self.now.max(now);
        let slow = self.slow_followers();
        let remaining: Vec<NodeId> = self.isr.iter().copied().filter(|node| !slow.contains(node)).collect();

        let mut proposal = None;
        if remaining.len() < self.isr.len() && self.may_propose() {
            debug_assert!(remaining.len() >= self.isr_floor());
            proposal = Some(self.propose(remaining, None));
        }
        IsrUpdateOutcome { proposal, ..self.advance_high_watermark(eligible) }
    }

    fn in_sync_followers(&self) -> impl Iterator<Item = &FollowerState> {
        self.followers.iter().filter(|follower| self.isr.contains(&follower.node))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{FollowerFetch, LeaderAndIsr, LogEnds};
    use super::*;

    const ANY: IsrEligibilityFn<'static> = &|_, _| true;
    const NOW: Duration = Duration::ZERO;

    /// Appends a record before each check. Follower `n + 1` trails the leader, broker 0, by `delays[n]` checks. Returns
    /// the first proposed ISR, with the number of its check.
    fn run(delays: &[i64], min_in_sync_replicas: i32) -> Option<(i64, Vec<NodeId>)> {
        let replicas: Vec<NodeId> = (0..=delays.len() as NodeId).collect();
        let metadata =
            LeaderAndIsr { leader_epoch: 0, partition_epoch: 0, isr: replicas.clone(), replicas, min_in_sync_replicas };
        let (mut leadership, _) =
            LeaderState::new(0, &metadata, 0, LogEnds::stored(0), Duration::from_secs(30), NOW, ANY);

        for check in 1..100 {
            let _ = leadership.handle_append(LogEnds::stored(check), NOW, ANY);
            for (node, delay) in (1..).zip(delays) {
                let fetch = FollowerFetch { node, broker_epoch: 1, offset: (check - delay).max(0), log_start: 0 };
                let _ = leadership.handle_fetch(fetch, NOW, ANY);
            }

            leadership.count_lag(ANY);
            if let Some(proposal) = leadership.evict_slow_followers(NOW, ANY).proposal {
                return Some((check, proposal.isr.iter().map(|member| member.id).collect()));
            }
        }
        None
    }

    #[test]
    fn a_follower_leaves_once_it_has_held_back_the_high_watermark_for_six_checks() {
        assert_eq!(run(&[0, 99], 2), Some((7, vec![0, 1])));
        assert_eq!(run(&[0, 6], 2), None);
    }

    #[test]
    fn a_slow_leader_evicts_nobody() {
        assert_eq!(run(&[20, 20], 1), None);
        assert_eq!(run(&[20, 23], 1), None);
    }

    proptest! {
        #[test]
        fn evictions_remove_only_slow_followers_and_never_break_the_floor(
            delays in prop::collection::vec(prop_oneof![0..3i64, 0..30i64], 1..5),
            min_in_sync_replicas in 1..5i32,
        ) {
            let floor = min_in_sync_replicas.max(2) as usize;
            let eviction = run(&delays, min_in_sync_replicas);
            if let Some((_, isr)) = &eviction {
                prop_assert!(isr.len() >= floor);
                for (node, delay) in (1..).zip(&delays) {
                    prop_assert!(isr.contains(&node) || *delay > 6);
                }
            }

            let healthy_count = 1 + delays.iter().filter(|delay| **delay < 3).count();
            let must_evict = healthy_count >= floor && delays.iter().any(|delay| *delay > 10);
            prop_assert!(eviction.is_some() || !must_evict);
        }
    }
}
