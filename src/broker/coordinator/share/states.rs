//! The persisted delivery state of a share partition's records: which are done, and how often the others were
//! delivered.

use strandline_common::ids::Offset;
use strandline_common::runs::{OffsetRangeMap, OffsetRun};

/// The persisted state of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ShareRecordState {
    /// The record can be delivered.
    Available,
    /// A member has accepted the record.
    Acknowledged,
    /// The record is being written to the dead-letter topic.
    Archiving,
    /// The record was not accepted, and will not be delivered again.
    Archived,
}

impl ShareRecordState {
    /// Returns Kafka's code for this state.
    pub fn code(self) -> i8 {
        match self {
            ShareRecordState::Available => 0,
            ShareRecordState::Acknowledged => 2,
            ShareRecordState::Archiving => 3,
            ShareRecordState::Archived => 4,
        }
    }

    /// Converts Kafka's state code. There is no variant for Kafka's acquired state, because locks are never persisted.
    pub fn from_code(code: i8) -> Option<ShareRecordState> {
        match code {
            0 => Some(ShareRecordState::Available),
            2 => Some(ShareRecordState::Acknowledged),
            3 => Some(ShareRecordState::Archiving),
            4 => Some(ShareRecordState::Archived),
            _ => None,
        }
    }

    /// Returns whether the state is final.
    pub fn is_done(self) -> bool {
        matches!(self, ShareRecordState::Acknowledged | ShareRecordState::Archived)
    }
}

/// A record's delivery count and state. Of two values for the same record, the greater one is the more recent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryState {
    /// The delivery count.
    pub delivery_count: i16,
    /// The record's state.
    pub state: ShareRecordState,
}

/// A contiguous range of records with the same delivery state and count.
pub type ShareStateBatch = OffsetRun<DeliveryState>;

/// The persisted delivery states of the records at or after the start offset. A record without an entry has not been
/// delivered yet.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct DeliveryStatesByOffset {
    runs: OffsetRangeMap<DeliveryState>,
}

impl DeliveryStatesByOffset {
    /// Merges updates, keeping each record's most recent state. Updates may be duplicated or out of order.
    pub fn merge(&mut self, batches: impl IntoIterator<Item = ShareStateBatch>) {
        for ShareStateBatch { first, last, value } in batches.into_iter().filter(|batch| batch.first <= batch.last) {
            let mut next = first;
            let overlapping: Vec<OffsetRun<DeliveryState>> = self
                .runs
                .within(first, last)
                .map(|run| OffsetRun { first: run.first, last: run.last, value: *run.value })
                .collect();

            for run in overlapping {
                if next < run.first {
                    self.runs.set(next, run.first - 1, value);
                }
                // Delivery states are ordered, and the greater one is the more recent.
                if value > run.value {
                    self.runs.set(run.first, run.last, value);
                }
                next = run.last + 1;
            }
            if next <= last {
                self.runs.set(next, last, value);
            }
        }
    }

    /// Discards the states of the records before `start`.
    pub fn remove_before(&mut self, start: Offset) {
        self.runs.remove_before(start);
    }

    /// Returns all ranges in offset order.
    pub fn batches(&self) -> Vec<ShareStateBatch> {
        self.runs.from(0).map(|run| OffsetRun { first: run.first, last: run.last, value: *run.value }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first: Offset, last: Offset, state: ShareRecordState, delivery_count: i16) -> ShareStateBatch {
        OffsetRun { first, last, value: DeliveryState { delivery_count, state } }
    }

    #[test]
    fn merge_is_idempotent_and_order_independent() {
        use ShareRecordState::{Acknowledged, Archived, Available};
        let reports = [
            batch(0, 9, Available, 1),
            batch(5, 6, Acknowledged, 1),
            batch(6, 12, Available, 2),
            batch(8, 8, Archived, 2),
        ];
        let expected = [
            batch(0, 4, Available, 1),
            batch(5, 5, Acknowledged, 1),
            batch(6, 7, Available, 2),
            batch(8, 8, Archived, 2),
            batch(9, 12, Available, 2),
        ];
        for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
            let mut states = DeliveryStatesByOffset::default();
            states.merge(order.map(|index| reports[index]));
            states.merge(order.map(|index| reports[index]));
            assert_eq!(states.batches(), expected);
        }
        let mut states = DeliveryStatesByOffset::default();
        states.merge(reports);
        states.remove_before(6);
        assert_eq!(states.batches(), expected[2..]);
    }
}
