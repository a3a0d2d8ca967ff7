//! The timer of a request that waits for records or for replication.
//!
//! Such a wait usually ends within microseconds, long before its deadline. Registering and cancelling a timer takes a
//! runtime-wide lock, and an early deadline also costs a system call that wakes the I/O driver. A request therefore
//! leaves its timer running for the connection's next request, which sets a new one only if that timer fires too early
//! or would fire too late.

use std::fmt;
use std::future::poll_fn;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::clock::{SharedClock, SleepFuture};
use strandline_common::shutdown::Shutdown;
use strandline_common::wake_tracker::WakeTracker;

/// Why a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitEnd {
    Deadline,
    Shutdown,
}

/// The timer that a connection's last waiting request left running.
#[derive(Debug, Default)]
pub(crate) struct SpareTimer(Mutex<Option<RunningTimer>>);

impl SpareTimer {
    /// Returns a timer for one request.
    pub(crate) fn lend<'a>(&'a self, clock: &'a SharedClock, shutdown: &'a Shutdown) -> RequestTimer<'a> {
        RequestTimer { spare: self, clock, shutdown, running: self.0.lock().take() }
    }
}

/// Fires at its deadline, or at shutdown.
struct RunningTimer {
    deadline: Duration,
    future: SleepFuture,
    wake_tracker: WakeTracker,
}

impl RunningTimer {
    fn start(clock: &SharedClock, shutdown: &Shutdown, deadline: Duration) -> RunningTimer {
        let sleep = clock.sleep_until(deadline);
        let shutdown = shutdown.clone();
        let future = Box::pin(async move {
            shutdown.unless_begun(sleep).await;
        });
        RunningTimer { deadline, future, wake_tracker: WakeTracker::default() }
    }
}

impl fmt::Debug for RunningTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningTimer").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// One request's timer, which returns to its connection when dropped.
pub(crate) struct RequestTimer<'a> {
    spare: &'a SpareTimer,
    clock: &'a SharedClock,
    shutdown: &'a Shutdown,
    running: Option<RunningTimer>,
}

impl RequestTimer<'_> {
    /// Waits until the monotonic time reaches `deadline`, or shutdown begins. This is cancel safe.
    pub(crate) async fn wait_until(&mut self, deadline: Duration) -> WaitEnd {
        loop {
            let timer = match &mut self.running {
                // Reuse a timer that fires no later than the deadline. If it fires early, the loop starts another.
                Some(timer) if timer.deadline <= deadline => timer,
                slot => slot.insert(RunningTimer::start(self.clock, self.shutdown, deadline)),
            };
            poll_fn(|context| timer.wake_tracker.poll(&mut timer.future, context)).await;

            let is_due = timer.deadline == deadline;
            self.running = None;
            if self.shutdown.has_begun() {
                return WaitEnd::Shutdown;
            }
            if is_due {
                return WaitEnd::Deadline;
            }
        }
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        if self.running.is_some() && !self.clock.tracks_timers() {
            *self.spare.0.lock() = self.running.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;
    use strandline_common::clock::{ManualClock, SystemClock};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn consecutive_requests_share_one_timer_until_shutdown() {
        let clock = SystemClock::shared();
        let shutdown = Shutdown::new();
        let spare = SpareTimer::default();
        let wait = |seconds| spare.lend(&clock, &shutdown).wait_until(Duration::from_secs(seconds)).now_or_never();

        assert_eq!(wait(1), None);
        assert_eq!(wait(2), None);
        assert_eq!(spare.0.lock().as_ref().unwrap().deadline, Duration::from_secs(1));

        shutdown.begin();
        assert_eq!(wait(3), Some(WaitEnd::Shutdown));
    }

    #[test]
    fn no_timer_is_left_running_on_a_manual_clock() {
        let manual_clock = ManualClock::new(0);
        let clock: SharedClock = manual_clock.clone();
        let spare = SpareTimer::default();

        assert_eq!(spare.lend(&clock, &Shutdown::new()).wait_until(Duration::from_secs(1)).now_or_never(), None);
        assert_eq!(manual_clock.sleepers(), 0);
    }

    /// Runs consecutive waits, each with a timeout and a time after which it is cancelled, in milliseconds.
    async fn check_waits(waits: Vec<(u64, u64)>) {
        let clock = SystemClock::shared();
        let shutdown = Shutdown::new();
        let spare = SpareTimer::default();

        for (timeout_ms, cancel_after_ms) in waits {
            let began_at = clock.monotonic();
            let mut timer = spare.lend(&clock, &shutdown);
            tokio::select! {
                end = timer.wait_until(began_at + Duration::from_millis(timeout_ms)) => {
                    assert_eq!(end, WaitEnd::Deadline)
                }
                () = clock.sleep(Duration::from_millis(cancel_after_ms)) => {}
            }
            assert_eq!(clock.monotonic() - began_at, Duration::from_millis(timeout_ms.min(cancel_after_ms)));
        }
    }

    proptest! {
        #[test]
        fn a_wait_ends_exactly_at_its_deadline(waits in prop::collection::vec((1..20u64, 1..25u64), 1..50)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(check_waits(waits));
        }
    }
}
