//! The leaders that this broker's fetchers have just lost contact with.
//!
//! When a broker process ends, its followers notice it before the controller has elected a new leader. A client that
//! lost the same broker and requests metadata in between gets a better answer a moment later. So for a moment
//! ([`PRESUMED_GONE_PERIOD`]) an unreachable leader counts as probably gone. It must not count for longer, because only this
//! connection may have failed, and other brokers may still reach the leader.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::NodeId;

/// How long an unreachable leader counts as gone. The controller needs less time if it is available.
const PRESUMED_GONE_PERIOD: Duration = Duration::from_secs(2);
/// If an unreachable leader was not tried for this long, the next failure counts as a new loss.
const FAILURE_RESET_AFTER: Duration = Duration::from_secs(10);

/// The leaders that are unreachable; see the module.
#[derive(Debug, Default)]
pub(super) struct UnreachableLeaders {
    /// The time of the loss and of the last attempt.
    lost: Mutex<HashMap<NodeId, (Duration, Duration)>>,
}

impl UnreachableLeaders {
    /// Records that a leader could not be reached. Returns whether this is the first failure since its last response.
    pub(super) fn lost(&self, leader: NodeId, now: Duration) -> bool {
        let mut lost = self.lost.lock();
        match lost.get_mut(&leader) {
            Some((_, tried)) if now <= *tried + FAILURE_RESET_AFTER => {
                *tried = now;
                false
            }
            _ => {
                lost.insert(leader, (now, now));
                true
            }
        }
    }

    /// Records that a leader responded. Returns whether it was lost.
    pub(super) fn found(&self, leader: NodeId) -> bool {
        self.lost.lock().remove(&leader).is_some()
    }

    /// Returns whether a leader counts as gone.
    pub(super) fn is_lost(&self, leader: NodeId, now: Duration) -> bool {
        self.lost.lock().get(&leader).is_some_and(|(since, _)| now < *since + PRESUMED_GONE_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_leader_is_forgotten_after_a_fixed_time() {
        let (lost, start) = (UnreachableLeaders::default(), Duration::from_secs(9));
        assert!(lost.lost(1, start) && !lost.lost(1, start));
        assert!(!lost.lost(1, start + PRESUMED_GONE_PERIOD / 2));
        assert!(lost.is_lost(1, start + PRESUMED_GONE_PERIOD / 2) && !lost.is_lost(2, start));
        assert!(!lost.is_lost(1, start + PRESUMED_GONE_PERIOD));
        assert!(lost.found(1) && !lost.found(1));
        lost.lost(1, start + PRESUMED_GONE_PERIOD);
        assert!(lost.is_lost(1, start + PRESUMED_GONE_PERIOD));
        lost.found(1);
        assert!(!lost.is_lost(1, start + PRESUMED_GONE_PERIOD));
        // Other brokers reached it again, and this broker did not follow it in the meantime.
        lost.lost(1, start);
        assert!(lost.lost(1, start + 2 * FAILURE_RESET_AFTER));
        assert!(lost.is_lost(1, start + 2 * FAILURE_RESET_AFTER));
    }
}
