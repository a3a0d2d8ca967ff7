//! The drains that the active controller has requested, and which of them the leaders have completed.

use std::collections::BTreeMap;

use strandline_common::ids::{NodeId, TopicIdPartition};
use strandline_metadata::plan::Leadership;
use strandline_protocol::messages::broker_heartbeat::PartitionDrain;

/// Identifies a handover, so that a delayed report cannot complete a later drain of the same partition.
pub(super) type HandoverId = i64;

#[derive(Debug, Clone, Copy)]
struct DrainRequest {
    leadership: Leadership,
    is_complete: bool,
}

/// The drains of each handover in progress.
#[derive(Debug, Default)]
pub(super) struct DrainRequests {
    handover_count: u32,
    by_handover: BTreeMap<HandoverId, BTreeMap<TopicIdPartition, DrainRequest>>,
}

impl DrainRequests {
    /// Returns an ID that no other handover has, on this controller or another.
    pub(super) fn next_id(&mut self, quorum_epoch: i32) -> HandoverId {
        self.handover_count = self.handover_count.wrapping_add(1);
        i64::from(quorum_epoch) << 32 | i64::from(self.handover_count)
    }

    /// Requests a drain, unless it is already requested. Returns whether it is complete.
    pub(super) fn request(&mut self, id: HandoverId, leadership: Leadership) -> bool {
        let new_request = DrainRequest { leadership, is_complete: false };
        let request = self.by_handover.entry(id).or_default().entry(leadership.partition).or_insert(new_request);
        if request.leadership != leadership {
            *request = new_request;
        }
        request.is_complete
    }

    /// Withdraws the drains of a handover that it no longer needs.
    pub(super) fn retain(&mut self, id: HandoverId, is_needed: impl Fn(&TopicIdPartition) -> bool) {
        let Some(requests) = self.by_handover.get_mut(&id) else { return };
        requests.retain(|partition, _| is_needed(partition));
        if requests.is_empty() {
            self.by_handover.remove(&id);
        }
    }

    /// Returns the drains that a leader must perform.
    pub(super) fn for_leader(&self, leader: NodeId) -> Vec<PartitionDrain> {
        let mut drains = Vec::new();
        for (id, requests) in &self.by_handover {
            let leaderships = requests.values().map(|request| request.leadership);
            drains.extend(leaderships.filter(|leadership| leadership.leader == leader).map(|leadership| {
                PartitionDrain {
                    handover_id: *id,
                    topic_id: leadership.partition.topic_id,
                    partition_index: leadership.partition.partition,
                    leader_epoch: leadership.leader_epoch,
                }
            }));
        }
        drains
    }

    /// Records a leader's report of a drain. Returns whether that completes a request.
    pub(super) fn complete(&mut self, leader: NodeId, drain: &PartitionDrain) -> bool {
        let partition = TopicIdPartition { topic_id: drain.topic_id, partition: drain.partition_index };
        let reported = Leadership { partition, leader, leader_epoch: drain.leader_epoch };
        let request = self.by_handover.get_mut(&drain.handover_id).and_then(|requests| requests.get_mut(&partition));
        match request {
            Some(request) if request.leadership == reported => !std::mem::replace(&mut request.is_complete, true),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;

    use super::*;

    const LEADERSHIP: Leadership = Leadership {
        partition: TopicIdPartition { topic_id: Uuid([1; 16]), partition: 0 },
        leader: 1,
        leader_epoch: 4,
    };

    #[test]
    fn only_the_leader_is_asked_and_only_its_report_completes_a_drain() {
        let mut requests = DrainRequests::default();
        let id = requests.next_id(1);
        assert!(!requests.request(id, LEADERSHIP));
        assert_eq!(requests.for_leader(2), []);

        let drain = &requests.for_leader(1)[0];
        assert!(!requests.complete(2, drain));
        assert!(!requests.request(id, LEADERSHIP));
        assert!(requests.complete(1, drain));
        assert!(requests.request(id, LEADERSHIP));
    }

    #[test]
    fn a_report_does_not_count_for_a_later_handover_or_leader_epoch() {
        let mut requests = DrainRequests::default();
        let first_id = requests.next_id(1);
        requests.request(first_id, LEADERSHIP);
        let drain = &requests.for_leader(1)[0];
        requests.complete(1, drain);

        assert!(!requests.request(first_id, Leadership { leader_epoch: 5, ..LEADERSHIP }));
        assert!(!requests.complete(1, drain));

        requests.retain(first_id, |_| false);
        assert!(requests.by_handover.is_empty());
        let second_id = requests.next_id(1);
        requests.request(second_id, LEADERSHIP);
        assert!(!requests.complete(1, drain));
    }
}
