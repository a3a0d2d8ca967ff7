//! The clock abstraction, which all code uses to read the time and to sleep.
//!
//! The code that starts a broker passes it a [`Clock`]. [`SystemClock`] is the real clock. [`ManualClock`] does not
//! advance until a test advances it, and then wakes all sleepers that are due. [`WallClockOverride`] takes wall clock
//! time from one clock and timers from another, for clients of a broker whose clock is driven by a test. State machines
//! have no clock: they receive the time with each event.
//!
//! A test that advances a manual clock must know when the work that became due has finished. A broker therefore holds a
//! [`ClockWorkGuard`] during timed work: [`Clock::turn`] returns a guard after sleeping, [`Clock::busy`] returns a
//! guard for work that may set a new timer, and [`ManualClock::settled`] waits until all guards are dropped. A guard is
//! held until the next timer is registered, so a settled clock knows about every upcoming timer. With the system clock,
//! guards have no effect.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::ids::Timestamp;

/// A future that completes when its deadline is reached.
pub type SleepFuture = Pin<Box<dyn Future<Output = ()> + Send>>;
/// A future that sleeps and then yields a [`ClockWorkGuard`].
pub type ClockWorkGuardFuture = Pin<Box<dyn Future<Output = ClockWorkGuard> + Send>>;

/// Marks timed work as in progress. Drop the guard once the work is done and the next timer is registered.
#[derive(Debug, Default)]
pub struct ClockWorkGuard {
    /// The number of live guards, if the clock counts them.
    guard_count: Option<watch::Sender<usize>>,
}

impl ClockWorkGuard {
    fn new(turns: &watch::Sender<usize>) -> ClockWorkGuard {
        turns.send_modify(|count| *count += 1);
        ClockWorkGuard { guard_count: Some(turns.clone()) }
    }
}

impl Drop for ClockWorkGuard {
    fn drop(&mut self) {
        if let Some(turns) = &self.guard_count {
            turns.send_modify(|count| *count -= 1);
        }
    }
}

/// A source of time and timers.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    /// Returns the wall clock time in milliseconds since 1970. It may jump.
    fn now(&self) -> Timestamp;
    /// Returns the time elapsed since an arbitrary fixed point. It never decreases.
    fn monotonic(&self) -> Duration;
    /// Waits until [`Clock::monotonic`] has advanced by `duration`.
    fn sleep(&self, duration: Duration) -> SleepFuture;

    /// Waits until [`Clock::monotonic`] reaches `at`, even if a test advances the clock during this call.
    fn sleep_until(&self, at: Duration) -> SleepFuture {
        let sleep = self.sleep(at.saturating_sub(self.monotonic()));
        if self.monotonic() < at { sleep } else { Box::pin(std::future::ready(())) }
    }

    /// Sleeps like [`Clock::sleep`], then returns a guard to hold during the work that became due.
    fn turn(&self, duration: Duration) -> ClockWorkGuardFuture {
        let sleep = self.sleep(duration);
        Box::pin(async move {
            sleep.await;
            ClockWorkGuard::default()
        })
    }

    /// Returns a guard to hold during work that may set a new timer.
    fn busy(&self) -> ClockWorkGuard {
        ClockWorkGuard::default()
    }

    /// Returns whether the clock treats each timer as pending work, so that an unneeded timer must be dropped.
    fn tracks_timers(&self) -> bool {
        false
    }
}

/// A clock that several modules share.
pub type SharedClock = Arc<dyn Clock>;

/// The system clock, with tokio's timers.
#[derive(Debug)]
pub struct SystemClock {
    /// Tokio's time, so that it stops together with the timers if a test pauses them.
    start: Instant,
}

impl SystemClock {
    /// Returns the system clock.
    pub fn shared() -> SharedClock {
        Arc::new(SystemClock { start: Instant::now() })
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        // A clock that is set before 1970 returns 0.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_millis() as Timestamp)
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// A clock that takes wall clock time from one clock, and monotonic time and timers from another.
#[derive(Debug)]
pub struct WallClockOverride {
    /// The source of wall clock time.
    pub wall_clock: SharedClock,
    /// The source of monotonic time and timers.
    pub timer_clock: SharedClock,
}

impl Clock for WallClockOverride {
    fn now(&self) -> Timestamp {
        self.wall_clock.now()
    }

    fn monotonic(&self) -> Duration {
        self.timer_clock.monotonic()
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        self.timer_clock.sleep(duration)
    }

    fn tracks_timers(&self) -> bool {
        self.timer_clock.tracks_timers()
    }
}

/// A clock that only advances when a test advances it.
#[derive(Debug)]
pub struct ManualClock {
    state: Mutex<ManualClockState>,
    guard_count: watch::Sender<usize>,
}

/// Orders sleepers by deadline, and then by the order in which they began to sleep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SleeperKey {
    deadline: Duration,
    id: u64,
}

#[derive(Debug)]
struct ManualClockState {
    start: Timestamp,
    elapsed: Duration,
    sleepers: BTreeMap<SleeperKey, oneshot::Sender<ClockWorkGuard>>,
    next_sleeper_id: u64,
}

impl ManualClock {
    /// Creates a clock that returns `now` until it is advanced.
    pub fn new(now: Timestamp) -> Arc<ManualClock> {
        let state =
            ManualClockState { start: now, elapsed: Duration::ZERO, sleepers: BTreeMap::new(), next_sleeper_id: 0 };
        Arc::new(ManualClock { state: Mutex::new(state), guard_count: watch::Sender::new(0) })
    }

    /// Advances the time by `duration` and wakes all sleepers that are due, in deadline order.
    ///
    /// Each sleeper sees the time after the advance. Periodic work that was due several times therefore runs once.
    pub fn advance(&self, duration: Duration) {
        let mut state = self.state.lock();
        state.elapsed += duration;
        let after = SleeperKey { deadline: state.elapsed + Duration::from_nanos(1), id: 0 };
        let later = state.sleepers.split_off(&after);
        let due = std::mem::replace(&mut state.sleepers, later);
        drop(state);
        // Create all guards before sending the first one. Otherwise the clock could appear settled in between.
        let due: Vec<_> = due.into_values().map(|sleeper| (sleeper, ClockWorkGuard::new(&self.guard_count))).collect();
        for (sleeper, turn) in due {
            // A sleeper that was dropped no longer waits.
            let _ = sleeper.send(turn);
        }
    }

    /// Waits until all guards are dropped: the due work is done, and all upcoming timers are registered.
    pub async fn settled(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.guard_count.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Advances the time by `duration`, and waits until the due work is done.
    pub async fn pass(&self, duration: Duration) {
        // Settle first, or a timer that is about to be registered would start too late.
        self.settled().await;
        self.advance(duration);
        self.settled().await;
    }

    /// Returns the number of pending timers.
    pub fn sleepers(&self) -> usize {
        self.state.lock().sleepers.values().filter(|sleeper| !sleeper.is_closed()).count()
    }

    /// Returns the time until the earliest pending timer is due.
    pub fn time_to_next_timer(&self) -> Option<Duration> {
        let state = self.state.lock();
        let (key, _) = state.sleepers.iter().find(|(_, sleeper)| !sleeper.is_closed())?;
        Some(key.deadline - state.elapsed)
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        let state = self.state.lock();
        state.start + state.elapsed.as_millis() as Timestamp
    }

    fn monotonic(&self) -> Duration {
        self.state.lock().elapsed
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        let turn = self.turn(duration);
        Box::pin(async move {
            turn.await;
        })
    }

    fn turn(&self, duration: Duration) -> ClockWorkGuardFuture {
        let mut state = self.state.lock();
        if duration.is_zero() {
            return Box::pin(std::future::ready(self.busy()));
        }

        let (sender, receiver) = oneshot::channel();
        // A deadline that saturates is never due.
        let key = SleeperKey { deadline: state.elapsed.saturating_add(duration), id: state.next_sleeper_id };
        state.next_sleeper_id += 1;
        state.sleepers.insert(key, sender);

        Box::pin(async move {
            // If the clock is dropped, it can never advance again, so the sleep ends.
            receiver.await.unwrap_or_default()
        })
    }

    fn busy(&self) -> ClockWorkGuard {
        ClockWorkGuard::new(&self.guard_count)
    }

    fn tracks_timers(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_manual_clock_wakes_the_timers_that_are_due() {
        let clock = ManualClock::new(1_000);
        let early = clock.sleep(Duration::from_millis(10));
        let late = clock.sleep(Duration::from_millis(20));
        assert_eq!(clock.sleepers(), 2);
        clock.advance(Duration::from_millis(10));
        early.await;
        assert_eq!((clock.now(), clock.sleepers()), (1_010, 1));
        clock.advance(Duration::from_secs(1));
        late.await;
    }

    #[tokio::test]
    async fn manual_clock_settles_when_all_guards_are_dropped() {
        let clock = ManualClock::new(0);
        // No guards exist yet.
        clock.settled().await;
        let first = clock.turn(Duration::from_secs(1));
        let second = clock.turn(Duration::from_secs(2));
        drop(clock.turn(Duration::from_secs(1)));
        clock.advance(Duration::from_secs(5));
        let first = first.await;
        let second = second.await;
        let waits = |clock: &Arc<ManualClock>| {
            let clock = clock.clone();
            tokio::spawn(async move { clock.settled().await })
        };
        let settled = waits(&clock);
        drop(first);
        tokio::task::yield_now().await;
        assert!(!settled.is_finished());
        drop(second);
        settled.await.unwrap();
        let busy = clock.busy();
        let settled = waits(&clock);
        tokio::task::yield_now().await;
        assert!(!settled.is_finished());
        drop(busy);
        settled.await.unwrap();
    }

    #[tokio::test]
    async fn advancing_manual_clock_waits_for_guarded_work() {
        let clock = ManualClock::new(0);
        let done = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let worker = clock.clone();
        let counter = done.clone();
        let mut turn = clock.busy();
        let job = tokio::spawn(async move {
            loop {
                let next = worker.turn(Duration::from_secs(60));
                drop(turn);
                turn = next.await;
                tokio::task::yield_now().await;
                counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            }
        });
        for expected in 1..=10 {
            clock.pass(Duration::from_secs(60)).await;
            assert_eq!(done.load(std::sync::atomic::Ordering::Relaxed), expected);
        }
        // Several missed periods result in a single run.
        clock.pass(Duration::from_secs(6_000)).await;
        assert_eq!(done.load(std::sync::atomic::Ordering::Relaxed), 11);
        job.abort();
    }

    /// A clock that advances between reading the time and starting a sleep.
    #[derive(Debug)]
    struct RacingClock(Arc<ManualClock>);

    impl Clock for RacingClock {
        fn now(&self) -> Timestamp {
            self.0.now()
        }

        fn monotonic(&self) -> Duration {
            self.0.monotonic()
        }

        fn sleep(&self, duration: Duration) -> SleepFuture {
            self.0.advance(Duration::from_secs(1));
            self.0.sleep(duration)
        }
    }

    #[tokio::test]
    async fn sleep_until_past_deadline_returns_immediately() {
        let clock = ManualClock::new(0);
        RacingClock(clock.clone()).sleep_until(Duration::from_secs(1)).await;
        clock.sleep_until(Duration::from_secs(1)).await;
        let later = clock.sleep_until(Duration::from_secs(3));
        clock.advance(Duration::from_secs(2));
        later.await;
    }

    #[tokio::test]
    async fn wall_clock_override_takes_time_and_timers_from_different_clocks() {
        let day = ManualClock::new(5);
        let waits = ManualClock::new(0);
        let clock = WallClockOverride { wall_clock: day.clone(), timer_clock: waits.clone() };
        let sleep = clock.sleep(Duration::from_secs(1));
        day.advance(Duration::from_secs(9));
        assert_eq!((clock.now(), clock.monotonic(), waits.sleepers()), (9_005, Duration::ZERO, 1));
        waits.advance(Duration::from_secs(1));
        sleep.await;
    }

    #[tokio::test]
    async fn the_system_clock_advances() {
        let clock = SystemClock::shared();
        let before = clock.monotonic();
        clock.sleep(Duration::from_millis(1)).await;
        assert!(clock.monotonic() > before && clock.now() > 1_600_000_000_000);
    }
}
