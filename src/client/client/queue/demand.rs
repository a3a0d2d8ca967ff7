//! Decides how many records to prefetch, and from which broker. An I/O-free state machine.
//!
//! A prefetched record is locked for this member even while other members are idle. Prefetching is therefore limited to
//! the number of records taken recently, plus the number of waiting callers. A waiting caller that processes
//! batches gets at least one batch.
//!
//! Brokers that recently returned records are fetched from in turn, so that a single worker does not lock a record on
//! each of them. All other brokers get a long-polling fetch, which returns when a record arrives.

use std::collections::VecDeque;
use std::time::Duration;

use strandline_common::ids::NodeId;

/// The prefetch window: about as many records are locked ahead as callers took in this time.
const PREFETCH_WINDOW: Duration = Duration::from_millis(250);
/// How long after its last call the caller is assumed to need no more records.
const DEMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the callers' demand for records and the outstanding fetches.
#[derive(Debug, Default)]
pub(super) struct ShareFetchDemand {
    /// The number of callers waiting for a record.
    waiting_callers: usize,
    /// The number of records that a caller processes at a time, or 0 if it has not declared one.
    batch_size: usize,
    /// When a caller last waited for a record, or took one.
    last_demand_at: Duration,
    recent_takes: VecDeque<TakenRecords>,
    /// The brokers whose last response contained records, in round-robin order.
    brokers_with_records: VecDeque<BrokerWithRecords>,
}

/// The records that callers took at about the same time.
#[derive(Debug)]
struct TakenRecords {
    taken_at: Duration,
    count: usize,
}

#[derive(Debug)]
struct BrokerWithRecords {
    node: NodeId,
    /// The number of records requested from the broker and not yet returned.
    requested_records: usize,
}

/// The limits for one ShareFetch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShareFetchRequestLimits {
    pub(super) max_records: usize,
    /// Whether the broker should wait for records if it has none.
    pub(super) should_wait: bool,
}

impl ShareFetchDemand {
    /// Sets the number of records that a caller processes at a time.
    pub(super) fn set_batch_size(&mut self, records: usize) {
        self.batch_size = records;
    }

    /// Records that a caller has started waiting.
    pub(super) fn begin_wait(&mut self) {
        self.waiting_callers += 1;
    }

    /// Records that a caller has stopped waiting.
    pub(super) fn end_wait(&mut self, now: Duration) {
        self.waiting_callers -= 1;
        self.last_demand_at = now;
    }

    /// Returns whether any caller is waiting for a record.
    pub(super) fn has_waiting_callers(&self) -> bool {
        self.waiting_callers > 0
    }

    /// Returns the number of callers waiting for a record.
    pub(super) fn waiting_callers(&self) -> usize {
        self.waiting_callers
    }

    /// Returns when demand lapses unless another record is taken; `None` while a caller is waiting.
    pub(super) fn lapses_at(&self) -> Option<Duration> {
        (self.waiting_callers == 0).then(|| self.last_demand_at + DEMAND_TIMEOUT)
    }

    /// Records that a caller has taken a record.
    pub(super) fn on_record_taken(&mut self, now: Duration) {
        self.last_demand_at = now;
        match self.recent_takes.back_mut() {
            // Merge nearby samples, because the exact time does not matter.
            Some(taken) if now.saturating_sub(taken.taken_at) < PREFETCH_WINDOW / 25 => taken.count += 1,
            _ => self.recent_takes.push_back(TakenRecords { taken_at: now, count: 1 }),
        }
    }

    /// Returns the limits for the next fetch from `node`, given `ready` buffered records and a prefetch limit of
    /// `max_records`. Returns `None` if enough records are buffered or it is another broker's turn.
    pub(super) fn next_fetch_limits(
        &mut self,
        node: NodeId,
        ready: usize,
        max_records: usize,
        now: Duration,
    ) -> Option<ShareFetchRequestLimits> {
        while self.recent_takes.front().is_some_and(|taken| now.saturating_sub(taken.taken_at) > PREFETCH_WINDOW) {
            self.recent_takes.pop_front();
        }

        // Prefetch as many records as were taken recently, plus one for each waiting caller.
        let recent: usize = self.recent_takes.iter().map(|taken| taken.count).sum();
        let batch = if self.has_waiting_callers() { self.batch_size } else { 0 };
        let wanted = (recent + self.waiting_callers).max(batch).min(max_records);
        let position = self.brokers_with_records.iter().position(|broker| broker.node == node);
        let requested: usize = if position.is_some() {
            self.brokers_with_records.iter().map(|broker| broker.requested_records).sum()
        } else {
            0
        };
        let available = ready + requested;

        // Refill only once less than half of the target is buffered or requested.
        if 2 * available >= wanted {
            return None;
        }

        let records = wanted - available;
        let mut should_wait = true;
        if let Some(position) = position {
            // Brokers that have records take turns. The next is the first one without an outstanding request.
            let turn = self.brokers_with_records.iter().position(|broker| broker.requested_records == 0);
            if turn != Some(position) {
                return None;
            }
            self.brokers_with_records.remove(position);
            // Disable long polling only if another broker is known to have records.
            if !self.brokers_with_records.is_empty() {
                self.brokers_with_records.push_back(BrokerWithRecords { node, requested_records: records });
                should_wait = false;
            }
        }
        Some(ShareFetchRequestLimits { max_records: records, should_wait })
    }

    /// Records whether a broker's response contained records.
    pub(super) fn on_fetch_response(&mut self, node: NodeId, has_records: bool) {
        let position = self.brokers_with_records.iter().position(|broker| broker.node == node);
        match (position, has_records) {
            (Some(position), true) => self.brokers_with_records[position].requested_records = 0,
            (Some(position), false) => drop(self.brokers_with_records.remove(position)),
            (None, true) => self.brokers_with_records.push_front(BrokerWithRecords { node, requested_records: 0 }),
            (None, false) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_RECORDS: usize = 500;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn want(max_records: usize, should_wait: bool) -> Option<ShareFetchRequestLimits> {
        Some(ShareFetchRequestLimits { max_records, should_wait })
    }

    #[test]
    fn nothing_is_prefetched_before_a_caller_waits() {
        let mut demand = ShareFetchDemand::default();
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(0)), None);
        demand.begin_wait();
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(0)), want(1, true));
        assert_eq!((demand.has_waiting_callers(), demand.lapses_at()), (true, None));
        demand.end_wait(ms(1));
        demand.on_record_taken(ms(1));
        assert_eq!((demand.has_waiting_callers(), demand.lapses_at()), (false, Some(ms(5_001))));
        assert_eq!(
            demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(1)),
            want(1, true),
            "the next one, while this one is processed"
        );
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(300)), None, "it takes long");
    }

    #[test]
    fn prefetch_size_follows_recent_consumption_rate() {
        let mut demand = ShareFetchDemand::default();
        (0..1000).for_each(|n| demand.on_record_taken(ms(n)));
        let Some(ShareFetchRequestLimits { max_records: records, .. }) =
            demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(1000))
        else {
            panic!("nothing is asked for")
        };
        assert!((240..=260).contains(&records), "{records}");
        assert_eq!(demand.next_fetch_limits(1, 200, MAX_RECORDS, ms(1000)), None);
        assert_eq!(demand.next_fetch_limits(1, 0, 100, ms(1000)), want(100, true));
    }

    #[test]
    fn waiting_caller_gets_a_whole_batch() {
        let mut demand = ShareFetchDemand::default();
        demand.set_batch_size(32);
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(0)), None);

        demand.begin_wait();
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(0)), want(32, true));
        assert_eq!(demand.next_fetch_limits(1, 0, 1, ms(0)), want(1, true));
    }

    #[test]
    fn brokers_with_records_take_turns() {
        let mut demand = ShareFetchDemand::default();
        demand.begin_wait();
        for node in [1, 2, 3] {
            assert_eq!(demand.next_fetch_limits(node, 0, MAX_RECORDS, ms(0)), want(1, true));
        }
        demand.on_fetch_response(1, true);
        demand.on_fetch_response(2, true);
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(1)), None);
        assert_eq!(demand.next_fetch_limits(2, 0, MAX_RECORDS, ms(1)), want(1, false));
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(1)), None, "the other one will have a record");
        demand.on_fetch_response(2, false);
        assert_eq!(demand.next_fetch_limits(1, 0, MAX_RECORDS, ms(2)), want(1, true));
        assert_eq!(
            demand.next_fetch_limits(2, 0, MAX_RECORDS, ms(2)),
            want(1, true),
            "it answers when a record arrives"
        );
    }
}
