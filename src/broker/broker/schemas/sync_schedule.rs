//! Decides when a broker synchronizes with the leader of `_schemas`, and which reads each round satisfies.
//!
//! A read needs a round that started after the read arrived, because only such a round covers every write that was
//! acknowledged before it. All waiting reads share the next round, and a token bucket limits the rate of rounds. The
//! load on the leader therefore depends on the number of brokers, and not on the number of reads.

use std::time::Duration;

/// The minimum average interval between the rounds of one broker.
const ROUND_INTERVAL: Duration = Duration::from_millis(10);
/// Token bucket capacity, in rounds.
const MAX_BURST: u32 = 10;
/// How long a broker without an in-sync replica serves known schemas before it checks for deletions.
const MAX_CACHE_AGE: Duration = Duration::from_secs(5);
/// How long a lookup of a known schema waits for a round.
pub(super) const OPTIONAL_SYNC_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
struct CompletedRound<T> {
    number: u64,
    result: T,
}

/// The state of a broker's synchronization rounds, which run one at a time. `T` is the result of a round.
#[derive(Debug)]
pub(super) struct SyncSchedule<T> {
    started_rounds: u64,
    last_success: Option<CompletedRound<T>>,
    last_start: Option<Duration>,
    /// When the first round since the last successful one started.
    pending_since: Option<Duration>,
    /// When the token bucket will be full again.
    refilled_at: Duration,
}

impl<T: Copy> SyncSchedule<T> {
    pub(super) fn new() -> SyncSchedule<T> {
        SyncSchedule {
            started_rounds: 0,
            last_success: None,
            last_start: None,
            pending_since: None,
            refilled_at: Duration::ZERO,
        }
    }

    /// Returns the number of the first round that satisfies a read that arrives now.
    pub(super) fn next_round(&self) -> u64 {
        self.started_rounds + 1
    }

    /// Returns the result of `round` or of a later round, once one has succeeded.
    pub(super) fn result_since(&self, round: u64) -> Option<T> {
        let CompletedRound { number, result } = self.last_success?;
        (number >= round).then_some(result)
    }

    /// Takes a token for a request to another node, and returns how long to wait before sending the request.
    pub(super) fn throttle(&mut self, now: Duration) -> Duration {
        self.refilled_at = self.refilled_at.max(now) + ROUND_INTERVAL;
        self.refilled_at.saturating_sub(now + MAX_BURST * ROUND_INTERVAL)
    }

    pub(super) fn start_round(&mut self, now: Duration) {
        self.started_rounds += 1;
        self.last_start = Some(now);
        self.pending_since.get_or_insert(now);
    }

    /// Records that the round that started last has succeeded.
    pub(super) fn complete_round(&mut self, result: T) {
        self.last_success = Some(CompletedRound { number: self.started_rounds, result });
        self.pending_since = None;
    }

    /// Returns whether a round started recently, whatever its result.
    pub(super) fn has_recent_round(&self, now: Duration) -> bool {
        self.last_start.is_some_and(|start| now < start + MAX_CACHE_AGE)
    }

    /// Returns whether the leader seems unavailable, so that lookups of known schemas should not wait for it.
    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        self.has_recent_round(now) && self.pending_since.is_some_and(|since| now >= since + OPTIONAL_SYNC_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_satisfies_only_reads_that_arrived_before_it_started() {
        let mut schedule = SyncSchedule::new();
        let early = schedule.next_round();
        schedule.start_round(Duration::ZERO);
        let late = schedule.next_round();
        assert_eq!(schedule.result_since(early), None);

        schedule.complete_round("first");
        assert_eq!(schedule.result_since(early), Some("first"));
        assert_eq!(schedule.result_since(late), None);
    }

    #[test]
    fn a_flood_gets_one_burst_and_then_a_fixed_rate() {
        let mut schedule = SyncSchedule::<()>::new();
        let start = Duration::from_secs(3600);
        let mut now = start;
        for _ in 0..MAX_BURST + 100 {
            now += schedule.throttle(now);
        }
        assert_eq!(now - start, 100 * ROUND_INTERVAL);
    }

    #[test]
    fn an_unavailable_leader_is_tried_again_after_a_while() {
        let mut schedule = SyncSchedule::<()>::new();
        schedule.start_round(Duration::ZERO);

        assert!(!schedule.is_stalled(Duration::ZERO));
        assert!(schedule.is_stalled(OPTIONAL_SYNC_TIMEOUT));
        assert!(!schedule.is_stalled(MAX_CACHE_AGE));
    }
}
