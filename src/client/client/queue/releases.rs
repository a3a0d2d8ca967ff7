//! Delays the redelivery of released records. An I/O-free state machine.
//!
//! A released record stays locked during its backoff, and then returns to the group. That uses up a delivery attempt,
//! and the broker drops a record that has none left. So near the delivery limit, the member keeps the lock and
//! redelivers the record to its own callers, which works with any broker.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use super::{ShareConsumerRecord, ShareConsumerRecordId};

/// The backoff after a record's first delivery. It doubles with each delivery.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// What happens to a released record after its backoff.
#[derive(Debug)]
pub(super) enum Redelivery {
    /// The record returns to the group.
    ByBroker,
    /// The record stays locked, and the member delivers it again.
    ByMember(ShareConsumerRecord),
}

#[derive(Debug, Default)]
pub(super) struct ReleasedRecords {
    /// The delivery counts of the taken records. The usual record, which is on its first delivery and can return to
    /// the group, has no entry.
    taken: HashMap<ShareConsumerRecordId, (i16, Redelivery)>,
    /// The released records, by the end of their backoff.
    backing_off: BTreeMap<(Duration, ShareConsumerRecordId), Redelivery>,
    /// The records that wait for the member's next caller.
    pub(super) redeliveries: VecDeque<ShareConsumerRecord>,
}

impl ReleasedRecords {
    /// Records that a caller has taken a record from the broker. `is_near_limit` means that the group cannot afford
    /// another delivery.
    pub(super) fn on_taken(&mut self, record: &ShareConsumerRecord, is_near_limit: bool) {
        if record.delivery_count > 1 {
            // The lock of an earlier delivery may have been lost during its backoff, which must not affect this one.
            self.backing_off.retain(|(_, id), _| *id != record.id);
            self.redeliveries.retain(|earlier| earlier.id != record.id);
        }

        if is_near_limit {
            self.taken.insert(record.id, (record.delivery_count, Redelivery::ByMember(record.clone())));
        } else if record.delivery_count > 1 {
            self.taken.insert(record.id, (record.delivery_count, Redelivery::ByBroker));
        }
    }

    /// Forgets a record that was acknowledged in another way than by a release.
    pub(super) fn forget(&mut self, id: ShareConsumerRecordId) {
        self.taken.remove(&id);
    }

    /// Starts a record's backoff. Returns whether the member itself redelivers the record.
    pub(super) fn release(&mut self, id: ShareConsumerRecordId, now: Duration) -> bool {
        let (delivery_count, redelivery) = self.taken.remove(&id).unwrap_or((1, Redelivery::ByBroker));
        let is_kept = matches!(redelivery, Redelivery::ByMember(_));
        self.backing_off.insert((now + backoff(delivery_count), id), redelivery);
        is_kept
    }

    /// Ends the backoffs that are over at `now`, and returns the records to release to the group.
    pub(super) fn end_backoffs(&mut self, now: Duration) -> Vec<ShareConsumerRecordId> {
        let mut to_release = Vec::new();
        while let Some(first) = self.backing_off.first_entry().filter(|first| first.key().0 <= now) {
            match first.remove_entry() {
                ((_, id), Redelivery::ByBroker) => to_release.push(id),
                (_, Redelivery::ByMember(record)) => {
                    let delivery_count = record.delivery_count.saturating_add(1);
                    self.redeliveries.push_back(ShareConsumerRecord { delivery_count, ..record });
                }
            }
        }
        to_release
    }

    /// Returns when the next backoff ends.
    pub(super) fn next_backoff_end(&self) -> Option<Duration> {
        self.backing_off.first_key_value().map(|((end, _), _)| *end)
    }
}

fn backoff(delivery_count: i16) -> Duration {
    let doublings = u32::try_from(delivery_count - 1).unwrap_or(0);
    FIRST_BACKOFF.saturating_mul(2u32.saturating_pow(doublings)).min(MAX_BACKOFF)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limit() {
        let millis = [1, 2, 3, 7, i16::MAX].map(|delivery_count| backoff(delivery_count).as_millis());
        assert_eq!(millis, [500, 1_000, 2_000, 30_000, 30_000]);
    }
}
