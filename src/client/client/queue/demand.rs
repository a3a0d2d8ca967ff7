//! How many records are locked ahead, and which broker is asked for them. A state machine without I/O.
//!
//! A record that is locked here waits for this member, even if other members have nothing to do. So no more are locked than
//! are taken within a moment, or than callers wait for.
//!
//! Several brokers may have records. Those that had some are asked in turn, so that one worker does not lock a record at each
//! of them. The others are all asked, and answer when a record arrives.

use std::collections::VecDeque;
use std::time::Duration;

use strandline_common::ids::NodeId;

/// The time for which records are locked ahead.
const PREFETCH_WINDOW: Duration = Duration::from_millis(250);
/// How long after the last call the caller seems to need no more records.
const DEMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The records that callers want, and those that brokers were asked for.
#[derive(Debug, Default)]
pub(super) struct ShareFetchDemand {
    /// The number of callers that wait for a record.
    waiting: usize,
    /// When a caller last waited for a record, or took one.
    last: Duration,
    /// How many records were taken recently, with the time.
    taken: VecDeque<(Duration, usize)>,
    /// The brokers whose last answer had records, the one that was asked first in front, with the number of records that
    /// it was asked for and did not return yet.
    rich: VecDeque<(NodeId, usize)>,
}

/// What a broker is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ShareFetchRequestLimits {
    pub(super) records: usize,
    /// Whether it waits for a record if it has none.
    pub(super) waits: bool,
}

impl ShareFetchDemand {
    /// Notes that a caller begins to wait.
    pub(super) fn begin(&mut self) {
        self.waiting += 1;
    }

    /// Notes that a caller does not wait any more.
    pub(super) fn end(&mut self, now: Duration) {
        self.waiting -= 1;
        self.last = now;
    }

    /// Returns whether somebody waits for a record.
    pub(super) fn is_urgent(&self) -> bool {
        self.waiting > 0
    }

    /// Returns the number of callers that wait for a record.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns when the caller seems to need no more records, if it takes no further one.
    pub(super) fn over_at(&self) -> Option<Duration> {
        (self.waiting == 0).then(|| self.last + DEMAND_TIMEOUT)
    }

    /// Notes that a record was taken.
    pub(super) fn taken(&mut self, now: Duration) {
        self.last = now;
        match self.taken.back_mut() {
            // The exact time does not matter.
            Some((at, count)) if now.saturating_sub(*at) < PREFETCH_WINDOW / 25 => *count += 1,
            _ => self.taken.push_back((now, 1)),
        }
    }

    /// Returns what to ask a broker for, when `ready` records are left and `max_records` may be locked ahead; `None` if there are
    /// enough, or if it is another broker's turn.
    pub(super) fn ask(
        &mut self,
        node: NodeId,
        ready: usize,
        max_records: usize,
        now: Duration,
    ) -> Option<ShareFetchRequestLimits> {
        while self.taken.front().is_some_and(|(at, _)| now.saturating_sub(*at) > PREFETCH_WINDOW) {
            self.taken.pop_front();
        }
        let recent: usize = self.taken.iter().map(|(_, count)| count).sum();
        let wanted = (recent + self.waiting).min(max_records);
        let position = self.rich.iter().position(|(rich, _)| *rich == node);
        let requested: usize = if position.is_some() { self.rich.iter().map(|(_, want)| want).sum() } else { 0 };
        let available = ready + requested;
        // Half of it is left when the next answer arrives.
        if 2 * available >= wanted {
            return None;
        }
        let (records, mut waits) = (wanted - available, true);
        if let Some(position) = position {
            let turn = self.rich.iter().position(|(_, want)| *want == 0);
            if turn != Some(position) {
                return None;
            }
            self.rich.remove(position);
            // If no other broker is known to have records, this one may wait for some as well.
            if !self.rich.is_empty() {
                self.rich.push_back((node, records));
                waits = false;
            }
        }
        Some(ShareFetchRequestLimits { records, waits })
    }

    /// Notes the answer of a broker.
    pub(super) fn answered(&mut self, node: NodeId, has_records: bool) {
        let position = self.rich.iter().position(|(rich, _)| *rich == node);
        match (position, has_records) {
            (Some(position), true) => self.rich[position].1 = 0,
            (Some(position), false) => drop(self.rich.remove(position)),
            (None, true) => self.rich.push_front((node, 0)),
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

    fn want(records: usize, waits: bool) -> Option<ShareFetchRequestLimits> {
        Some(ShareFetchRequestLimits { records, waits })
    }

    #[test]
    fn nothing_is_prefetched_before_a_caller_waits() {
        let mut demand = ShareFetchDemand::default();
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(0)), None);
        demand.begin();
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(0)), want(1, true));
        assert_eq!((demand.is_urgent(), demand.over_at()), (true, None));
        demand.end(ms(1));
        demand.taken(ms(1));
        assert_eq!((demand.is_urgent(), demand.over_at()), (false, Some(ms(5_001))));
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(1)), want(1, true), "the next one, while this one is processed");
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(300)), None, "it takes long");
    }

    #[test]
    fn prefetch_size_follows_recent_consumption_rate() {
        let mut demand = ShareFetchDemand::default();
        (0..1000).for_each(|n| demand.taken(ms(n)));
        let Some(ShareFetchRequestLimits { records, .. }) = demand.ask(1, 0, MAX_RECORDS, ms(1000)) else {
            panic!("nothing is asked for")
        };
        assert!((240..=260).contains(&records), "{records}");
        assert_eq!(demand.ask(1, 200, MAX_RECORDS, ms(1000)), None);
        assert_eq!(demand.ask(1, 0, 100, ms(1000)), want(100, true));
    }

    #[test]
    fn brokers_with_records_take_turns() {
        let mut demand = ShareFetchDemand::default();
        demand.begin();
        for node in [1, 2, 3] {
            assert_eq!(demand.ask(node, 0, MAX_RECORDS, ms(0)), want(1, true));
        }
        demand.answered(1, true);
        demand.answered(2, true);
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(1)), None);
        assert_eq!(demand.ask(2, 0, MAX_RECORDS, ms(1)), want(1, false));
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(1)), None, "the other one will have a record");
        demand.answered(2, false);
        assert_eq!(demand.ask(1, 0, MAX_RECORDS, ms(2)), want(1, true));
        assert_eq!(demand.ask(2, 0, MAX_RECORDS, ms(2)), want(1, true), "it answers when a record arrives");
    }
}
