//! Decides when each surviving broker closes its librdkafka connections. Callers pass in monotonic times.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_common::ids::{NodeId, Offset};

/// The number of turns after one fencing. Each turn frees about half of the clients that still wait.
const TURNS_PER_FENCING: u32 = 8;
/// The time between two turns, in which the clients reconnect.
const TURN_INTERVAL: Duration = Duration::from_secs(1);

/// The turns that follow the last fencing of a silent broker.
#[derive(Debug, Default)]
pub(crate) struct RefreshSchedule {
    silent_broker: NodeId,
    /// The metadata offset that includes the fencing.
    fencing_offset: Offset,
    remaining_turns: u32,
    next_turn_at: Duration,
    /// The brokers that have had their turn in the current round.
    finished_brokers: BTreeSet<NodeId>,
}

impl RefreshSchedule {
    /// Starts the turns for a fencing. They replace any remaining turns, because one refresh reveals every fencing.
    pub(crate) fn start(&mut self, silent_broker: NodeId, fencing_offset: Offset) {
        self.silent_broker = silent_broker;
        self.fencing_offset = fencing_offset;
        self.remaining_turns = TURNS_PER_FENCING;
        self.finished_brokers.clear();
    }

    /// Handles a heartbeat from a broker that has applied the metadata up to `applied_offset`. Returns the offset of
    /// the fencing if it is that broker's turn. `live` are the brokers that are not fenced.
    pub(crate) fn take_turn(
        &mut self,
        broker: NodeId,
        applied_offset: Offset,
        live: &[NodeId],
        now: Duration,
    ) -> Option<Offset> {
        // The fenced broker is back, so clients have no reason to refresh their metadata.
        if live.contains(&self.silent_broker) {
            self.remaining_turns = 0;
        }
        let knows_of_fencing = applied_offset >= self.fencing_offset;
        if self.remaining_turns == 0 || now < self.next_turn_at || !knows_of_fencing || !live.contains(&broker) {
            return None;
        }

        // Brokers take turns in rounds: none gets a second turn until every live broker has had one.
        if live.iter().all(|id| self.finished_brokers.contains(id)) {
            self.finished_brokers.clear();
        }
        if !self.finished_brokers.insert(broker) {
            return None;
        }

        self.remaining_turns -= 1;
        self.next_turn_at = now + TURN_INTERVAL;
        Some(self.fencing_offset)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SILENT_BROKER: NodeId = 0;
    const FENCING_OFFSET: Offset = 50;

    fn started_schedule() -> RefreshSchedule {
        let mut schedule = RefreshSchedule::default();
        schedule.start(SILENT_BROKER, FENCING_OFFSET);
        schedule
    }

    #[test]
    fn there_are_no_turns_without_a_fencing() {
        assert_eq!(RefreshSchedule::default().take_turn(1, FENCING_OFFSET, &[1, 2], Duration::ZERO), None);
    }

    #[test]
    fn a_broker_waits_until_it_has_applied_the_fencing() {
        let mut schedule = started_schedule();
        assert_eq!(schedule.take_turn(1, FENCING_OFFSET - 1, &[1, 2], Duration::ZERO), None);
        assert_eq!(schedule.take_turn(1, FENCING_OFFSET, &[1, 2], Duration::ZERO), Some(FENCING_OFFSET));
    }

    #[test]
    fn the_turns_end_when_the_silent_broker_returns() {
        let mut schedule = started_schedule();
        assert_eq!(schedule.take_turn(1, FENCING_OFFSET, &[SILENT_BROKER, 1, 2], Duration::ZERO), None);
        assert_eq!(schedule.take_turn(1, FENCING_OFFSET, &[1, 2], TURN_INTERVAL), None);
    }

    proptest! {
        #[test]
        fn eight_turns_are_a_second_apart_and_shared_evenly(
            survivors in 1..12,
            heartbeats in prop::collection::vec((0..12, 0..300u64), 2_000),
        ) {
            let live: Vec<NodeId> = (1..=survivors).collect();
            let mut schedule = started_schedule();
            let mut now = Duration::ZERO;
            let mut turns = Vec::new();
            for (broker, delay_ms) in heartbeats {
                now += Duration::from_millis(delay_ms);
                if schedule.take_turn(broker, FENCING_OFFSET, &live, now).is_some() {
                    turns.push((broker, now));
                }
            }

            prop_assert_eq!(turns.len(), 8);
            prop_assert!(turns.iter().all(|(broker, _)| live.contains(broker)));
            prop_assert!(turns.windows(2).all(|pair| pair[1].1 - pair[0].1 >= TURN_INTERVAL));
            for round in turns.chunks(live.len()) {
                let brokers: BTreeSet<NodeId> = round.iter().map(|(broker, _)| *broker).collect();
                prop_assert_eq!(brokers.len(), round.len());
            }
        }
    }
}
