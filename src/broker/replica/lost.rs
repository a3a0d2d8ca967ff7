//! Tracks the leaders that this broker's fetchers have recently lost contact with.
//!
//! When a broker process exits, its followers notice before the controller elects a new leader. A client that requests
//! metadata in that window gets a better answer by waiting briefly. An unreachable leader is therefore presumed gone
//! for [`PRESUMED_GONE_PERIOD`], but no longer: only this connection may have failed, while other brokers can still
//! reach the leader.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::NodeId;

/// How long an unreachable leader is presumed gone. An available controller elects a successor sooner than this.
pub(super) const PRESUMED_GONE_PERIOD: Duration = Duration::from_secs(2);
/// After this long without an attempt to reach a leader, the next failure counts as a new outage.
const FAILURE_RESET_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Outage {
    first_failure_at: Duration,
    last_failure_at: Duration,
}

/// The leaders that this broker's fetchers cannot reach.
#[derive(Debug, Default)]
pub(super) struct UnreachableLeaders {
    outages: Mutex<HashMap<NodeId, Outage>>,
}

impl UnreachableLeaders {
    /// Records that a leader could not be reached. Returns whether this failure starts a new outage.
    pub(super) fn record_failure(&self, leader: NodeId, now: Duration) -> bool {
        let mut outages = self.outages.lock();
        match outages.get_mut(&leader) {
            Some(outage) if now <= outage.last_failure_at + FAILURE_RESET_AFTER => {
                outage.last_failure_at = now;
                false
            }
            _ => {
                outages.insert(leader, Outage { first_failure_at: now, last_failure_at: now });
                true
            }
        }
    }

    /// Records that a leader responded. Returns whether it had been unreachable.
    pub(super) fn record_response(&self, leader: NodeId) -> bool {
        self.outages.lock().remove(&leader).is_some()
    }

    /// Returns whether a leader is presumed gone.
    pub(super) fn is_unreachable(&self, leader: NodeId, now: Duration) -> bool {
        self.outages.lock().get(&leader).is_some_and(|outage| now < outage.first_failure_at + PRESUMED_GONE_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_leader_is_forgotten_after_a_fixed_time() {
        let lost = UnreachableLeaders::default();
        let start = Duration::from_secs(9);
        assert!(lost.record_failure(1, start) && !lost.record_failure(1, start));
        assert!(!lost.record_failure(1, start + PRESUMED_GONE_PERIOD / 2));
        assert!(lost.is_unreachable(1, start + PRESUMED_GONE_PERIOD / 2) && !lost.is_unreachable(2, start));
        assert!(!lost.is_unreachable(1, start + PRESUMED_GONE_PERIOD));
        assert!(lost.record_response(1) && !lost.record_response(1));
        lost.record_failure(1, start + PRESUMED_GONE_PERIOD);
        assert!(lost.is_unreachable(1, start + PRESUMED_GONE_PERIOD));
        lost.record_response(1);
        assert!(!lost.is_unreachable(1, start + PRESUMED_GONE_PERIOD));
        // A failure after a long gap without attempts starts a new outage.
        lost.record_failure(1, start);
        assert!(lost.record_failure(1, start + 2 * FAILURE_RESET_AFTER));
        assert!(lost.is_unreachable(1, start + 2 * FAILURE_RESET_AFTER));
    }
}
