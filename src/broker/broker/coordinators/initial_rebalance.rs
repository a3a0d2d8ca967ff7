//! Waits for more members while a group is forming.
//!
//! With `group.initial.rebalance.delay.ms=0` the first member of a group is assigned all partitions immediately. If
//! another member joins a millisecond later, it must wait for the first member's next heartbeat, 3 s by default,
//! because the protocol cannot interrupt a member that already has its assignment. Apache Kafka accepts this delay.
//!
//! A member that is still waiting for its assignment can rejoin immediately. So a group's first assignment is delayed
//! briefly, and the delay ends as soon as another member joins:
//!
//! | other clients | maximum delay |
//! |---|---|
//! | none are known | [`DEFAULT_DELAY`] |
//! | more clients have looked up the group's coordinator here than have joined | [`EXPECTED_MEMBER_DELAY`], as librdkafka joins up to 60 ms after its lookup |

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_config::broker as key;

use super::GroupCoordinator;

/// The delay of a first assignment if no other client is known.
const DEFAULT_DELAY: Duration = Duration::from_millis(5);
/// The delay if another client is expected to join.
const EXPECTED_MEMBER_DELAY: Duration = Duration::from_millis(100);
/// Only lookups this recent at the time of the assignment are counted. A single librdkafka client looks up its
/// coordinator twice, 50 ms apart.
const LOOKUP_WINDOW: Duration = Duration::from_millis(20);
/// How often to check whether another member has joined.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The maximum number of remembered lookups.
const MAX_LOOKUPS: usize = 1_000;

/// Recent FindCoordinator requests for groups.
#[derive(Debug, Default)]
pub(super) struct RecentFindCoordinatorRequests {
    hasher: RandomState,
    requests: Mutex<VecDeque<RecentFindCoordinatorRequest>>,
}

#[derive(Debug)]
struct RecentFindCoordinatorRequest {
    received_at: Duration,
    /// The hash of the group id. A rare collision only delays an assignment briefly.
    group_hash: u64,
    connection_id: u64,
}

impl RecentFindCoordinatorRequests {
    fn record(&self, group_id: &str, connection_id: u64, now: Duration) {
        let mut latest = self.requests.lock();
        let is_old =
            |lookup: &RecentFindCoordinatorRequest| lookup.received_at + LOOKUP_WINDOW + EXPECTED_MEMBER_DELAY < now;
        while latest.len() >= MAX_LOOKUPS || latest.front().is_some_and(is_old) {
            latest.pop_front();
        }
        latest.push_back(RecentFindCoordinatorRequest {
            received_at: now,
            group_hash: self.hasher.hash_one(group_id),
            connection_id,
        });
    }

    /// Returns how many clients have looked up a group's coordinator since the given time.
    fn count_clients(&self, group_id: &str, since: Duration) -> usize {
        let group = self.hasher.hash_one(group_id);
        let latest = self.requests.lock();
        let group_lookups = latest.iter().filter(|lookup| lookup.group_hash == group && lookup.received_at >= since);
        group_lookups.map(|lookup| lookup.connection_id).collect::<BTreeSet<u64>>().len()
    }
}

impl GroupCoordinator {
    /// Records that a client has looked up the coordinator of a group.
    pub(crate) fn note_lookup(&self, group_id: &str, connection: u64) {
        self.recent_lookups.record(group_id, connection, self.metadata.node.socket_clock.monotonic());
    }

    /// Waits briefly if a group is forming and other members may join it. See the module documentation.
    pub(crate) async fn gather_members(&self, group_id: &str) {
        // With a configured delay, the coordinator has already waited for more members.
        if self.metadata.node.values().get(key::GROUP_INITIAL_REBALANCE_DELAY_MS) > 0 {
            return;
        }

        let clock = &self.metadata.node.socket_clock;
        let started_at = clock.monotonic();
        loop {
            let forming = self.read(group_id, |shard| {
                shard.group(group_id).filter(|group| group.is_forming()).map(|group| group.members().len())
            });
            let Ok(Some(members)) = forming.await else { return };

            // A client that has looked up this group's coordinator, but is not a member yet, is probably about to join.
            let expects_more_members =
                self.recent_lookups.count_clients(group_id, started_at.saturating_sub(LOOKUP_WINDOW)) > members;
            let max_delay = if expects_more_members { EXPECTED_MEMBER_DELAY } else { DEFAULT_DELAY };
            if clock.monotonic() >= started_at + max_delay {
                return;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_counted_once_and_expire() {
        let lookups = RecentFindCoordinatorRequests::default();
        let at = Duration::from_millis;
        for (group, connection, now) in [("g", 1, 1), ("g", 2, 60), ("g", 2, 61), ("h", 3, 62), ("g", 4, 63)] {
            lookups.record(group, connection, at(now));
        }
        assert_eq!(
            (lookups.count_clients("g", at(0)), lookups.count_clients("g", at(50)), lookups.count_clients("h", at(0))),
            (3, 2, 1)
        );
        lookups.record("i", 5, at(500));
        assert_eq!((lookups.count_clients("g", at(0)), lookups.requests.lock().len()), (0, 1));
        for connection in 0..2_000 {
            lookups.record("j", connection, at(500));
        }
        assert_eq!(lookups.requests.lock().len(), MAX_LOOKUPS);
    }

    #[test]
    fn concurrent_lookups_beyond_the_limit_evict_the_oldest() {
        let lookups = &RecentFindCoordinatorRequests::default();
        lookups.record("oldest", 0, Duration::ZERO);
        std::thread::scope(|scope| {
            for thread in 0..4_usize {
                scope.spawn(move || {
                    for number in 0..MAX_LOOKUPS {
                        lookups.record("g", (thread * MAX_LOOKUPS + number) as u64, Duration::ZERO);
                    }
                });
            }
        });

        assert_eq!(lookups.count_clients("oldest", Duration::ZERO), 0);
        assert_eq!(lookups.count_clients("g", Duration::ZERO), MAX_LOOKUPS);
    }
}
