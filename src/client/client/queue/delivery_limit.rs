//! Keeps a group's delivery count limit from dropping a record.
//!
//! Releases never reach the limit (see `releases`), but crashes do. The member then stops, and hands the record back
//! while the broker still keeps it. The limit applies as usual if a dead-letter topic receives the record.

/// Kafka's default of `share.delivery.count.limit`, for a group whose configs cannot be read.
const DEFAULT_LIMIT: i16 = 5;

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct DeliveryLimit {
    /// The group's `share.delivery.count.limit`; 0 until it is known.
    pub(super) configured: i16,
    /// Whether the broker copies a record to the group's dead-letter topic after its last delivery.
    pub(super) has_group_dead_letters: bool,
    /// Whether the caller writes a record on its last delivery to a dead-letter topic.
    pub(super) has_member_dead_letters: bool,
    /// Whether the brokers keep a record that is handed back on its last delivery. Apache Kafka does not.
    pub(super) keeps_last_deliveries: bool,
}

impl DeliveryLimit {
    pub(super) fn effective(self) -> i16 {
        if self.configured > 0 { self.configured } else { DEFAULT_LIMIT }
    }

    /// Returns the delivery that the caller does not process, so that the broker may repeat it, or 0 for none.
    pub(super) fn unprocessed_delivery(self) -> i16 {
        if self.has_group_dead_letters && !self.has_member_dead_letters { 0 } else { self.effective() }
    }

    /// Returns whether the member must stop instead of processing this delivery.
    pub(super) fn must_stop_at(self, delivery_count: i16) -> bool {
        if self.has_dead_letters() {
            return false;
        }
        if self.keeps_last_deliveries {
            return delivery_count >= self.effective();
        }
        // Stopping on the last delivery would drop the record, whereas processing it may still succeed.
        delivery_count > 1 && delivery_count == self.effective() - 1
    }

    /// Returns whether releasing this delivery to the group would stop a member, or drop the record.
    pub(super) fn is_near(self, delivery_count: i16) -> bool {
        let would_drop = !self.has_dead_letters() && delivery_count >= self.effective();
        would_drop || self.must_stop_at(delivery_count.saturating_add(1))
    }

    fn has_dead_letters(self) -> bool {
        self.has_group_dead_letters || self.has_member_dead_letters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deliveries(predicate: impl Fn(i16) -> bool) -> Vec<i16> {
        (1..=5).filter(|delivery_count| predicate(*delivery_count)).collect()
    }

    #[test]
    fn member_stops_at_the_last_delivery_that_it_can_hand_back() {
        let kafka = DeliveryLimit::default();
        let strandline = DeliveryLimit { keeps_last_deliveries: true, ..kafka };
        assert_eq!(deliveries(|count| kafka.must_stop_at(count)), [4]);
        assert_eq!(deliveries(|count| strandline.must_stop_at(count)), [5]);
    }

    #[test]
    fn releases_neither_stop_a_member_nor_drop_a_record() {
        for configured in 2..=10 {
            for keeps_last_deliveries in [false, true] {
                let limit = DeliveryLimit { configured, keeps_last_deliveries, ..DeliveryLimit::default() };
                let highest = (1..).find(|count| limit.is_near(*count)).unwrap();
                assert!(highest <= configured, "{limit:?}");
                assert!(!(1..=highest).any(|count| limit.must_stop_at(count)), "{limit:?}");
            }
        }
    }

    #[test]
    fn limit_applies_as_usual_with_a_dead_letter_topic() {
        let limit = DeliveryLimit { has_group_dead_letters: true, ..DeliveryLimit::default() };
        assert!(deliveries(|count| limit.must_stop_at(count) || limit.is_near(count)).is_empty());
        assert_eq!(limit.unprocessed_delivery(), 0);
    }
}
