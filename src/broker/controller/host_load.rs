//! Extends the quorum's timeouts while this node's host is overloaded.
//!
//! If tasks wait hundreds of milliseconds for a CPU, every round trip outlasts the fixed timeouts. A new leader then
//! cannot commit its first entry, and loses its majority although all voters respond. Each node therefore measures how
//! late its own timers fire, and adds a multiple of that delay to its timeouts.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::ControllerCore;

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const SAMPLE_COUNT: usize = 8;
/// How many of the longest delays are ignored, because a single pause of the process is not an overload.
const IGNORED_SAMPLES: usize = 2;
/// The delay that the unextended timeouts tolerate.
const TOLERATED_DELAY: Duration = Duration::from_millis(100);
/// A round trip is delayed on both hosts, and so is the timer that starts the next one.
const DELAY_FACTOR: u32 = 6;
/// The most that a timeout is extended by.
pub(super) const MAX_EXTENSION: Duration = Duration::from_secs(10);

/// The recent scheduling delays of this node, oldest first.
#[derive(Debug, Default)]
pub(super) struct HostLoad(Mutex<[Duration; SAMPLE_COUNT]>);

impl HostLoad {
    fn record_delay(&self, delay: Duration) {
        let mut delays = self.0.lock();
        delays[0] = delay;
        delays.rotate_left(1);
    }

    /// Returns `timeout`, extended according to the current load.
    pub(super) fn extend(&self, timeout: Duration) -> Duration {
        let mut delays = *self.0.lock();
        delays.sort_unstable();

        let delay = delays[SAMPLE_COUNT - 1 - IGNORED_SAMPLES];
        timeout + MAX_EXTENSION.min(delay.saturating_sub(TOLERATED_DELAY) * DELAY_FACTOR)
    }
}

impl ControllerCore {
    /// Returns how long a leader may currently be silent before this node starts or supports an election.
    pub(super) fn election_timeout(&self) -> Duration {
        self.peers.host_load.extend(self.timeouts.election)
    }

    /// Returns how long this leader may currently go without a response from a majority.
    pub(super) fn quorum_timeout(&self) -> Duration {
        self.election_timeout() * 2
    }
}

/// Measures the scheduling delay while the quorum has other nodes, until the controller stops.
pub(super) async fn measure(core: Arc<ControllerCore>) {
    let mut applied = core.state.last_applied.subscribe();
    loop {
        // A node without peers avoids the wakeups. It can gain one only through a new entry.
        while !core.has_others() {
            if applied.changed().await.is_err() {
                return;
            }
        }

        let due_at = core.clock.monotonic() + PROBE_INTERVAL;
        core.clock.sleep(PROBE_INTERVAL).await;
        core.peers.host_load.record_delay(core.clock.monotonic().saturating_sub(due_at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_delays_extend_a_timeout() {
        let timeout = Duration::from_millis(300);
        let load = HostLoad::default();
        for _ in 0..IGNORED_SAMPLES {
            load.record_delay(Duration::from_secs(60));
        }
        assert_eq!(load.extend(timeout), timeout);

        load.record_delay(Duration::from_millis(600));
        assert_eq!(load.extend(timeout), timeout + Duration::from_secs(3));

        for _ in 0..SAMPLE_COUNT {
            load.record_delay(TOLERATED_DELAY);
        }
        assert_eq!(load.extend(timeout), timeout);
    }
}
