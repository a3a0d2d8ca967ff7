//! Limits concurrent transfers in one direction, and decides when one has timed out.
//!
//! Concurrent transfers share the bandwidth, so the duration of a single transfer is unpredictable. However, a working
//! link completes *some* transfer within the time needed to move all bytes in flight. A transfer times out if none
//! completes in that time.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The time allowed for a request, in addition to its transfer time.
const LATENCY: Duration = Duration::from_secs(4);
/// The lowest supported bandwidth, in bytes per second.
pub(crate) const SLOWEST_RATE: u64 = 256 << 10;
const PERMITS: u32 = 64;
/// The minimum, initial and maximum number of bytes in flight.
const MIN_WINDOW: u64 = 8 << 20;
const INITIAL_WINDOW: u64 = 16 << 20;
const MAX_WINDOW: u64 = 64 << 20;
/// A large transfer that completes faster than this doubles the window.
const FAST: Duration = Duration::from_secs(2);
/// A transfer that takes longer than this resets the window to its minimum.
const SLOW: Duration = Duration::from_secs(8);

/// Returns the time allowed for transferring `bytes` over the slowest supported link.
pub(crate) fn time_for(bytes: u64) -> Duration {
    LATENCY + Duration::from_secs(bytes / SLOWEST_RATE)
}

/// An adaptive limit on the bytes in flight, for either the uploads or the downloads of a data directory.
#[derive(Debug)]
pub(crate) struct TransferLimiter {
    permits: Semaphore,
    state: Mutex<TransferLimiterState>,
}

#[derive(Debug)]
struct TransferLimiterState {
    window: u64,
    bytes_in_flight: u64,
    last_completion: Duration,
}

impl TransferLimiter {
    pub(crate) fn new() -> TransferLimiter {
        let state =
            TransferLimiterState { window: INITIAL_WINDOW, bytes_in_flight: 0, last_completion: Duration::ZERO };
        TransferLimiter { permits: Semaphore::new(PERMITS as usize), state: Mutex::new(state) }
    }

    /// Waits until the window has room for `len` bytes.
    pub(crate) async fn admit(&self, len: u64) -> InFlightTransfer<'_> {
        let permit = self.permits.acquire_many(self.weight(len)).await.ok();
        self.state.lock().bytes_in_flight += len;
        InFlightTransfer { limiter: self, len, _permit: permit }
    }

    fn weight(&self, len: u64) -> u32 {
        let bytes_per_permit = self.state.lock().window / u64::from(PERMITS);
        len.div_ceil(bytes_per_permit).min(PERMITS.into()) as u32
    }
}

/// One transfer in flight.
pub(crate) struct InFlightTransfer<'a> {
    limiter: &'a TransferLimiter,
    len: u64,
    _permit: Option<SemaphorePermit<'a>>,
}

impl InFlightTransfer<'_> {
    /// Returns when the transfer times out. The deadline moves as other transfers start and complete.
    pub(crate) fn deadline(&self, began: Duration) -> Duration {
        let state = self.limiter.state.lock();
        let stalled_at = began.max(state.last_completion) + time_for(state.bytes_in_flight);
        // Other traffic must not keep a hung request alive forever. Only a fast link exceeds the initial window.
        stalled_at.min(began + time_for(self.len.max(INITIAL_WINDOW)))
    }

    /// Records the transfer's outcome, and adjusts the window.
    pub(crate) fn finish(self, began: Duration, now: Duration, has_succeeded: bool) {
        let mut state = self.limiter.state.lock();
        if has_succeeded {
            state.last_completion = now;
        }

        // A small transfer is not a useful measure of bandwidth.
        let is_large = self.len >= state.window / u64::from(PERMITS);
        if now - began > SLOW {
            state.window = MIN_WINDOW;
        } else if has_succeeded && is_large && now - began < FAST {
            state.window = MAX_WINDOW.min(2 * state.window);
        }
    }
}

impl Drop for InFlightTransfer<'_> {
    fn drop(&mut self) {
        self.limiter.state.lock().bytes_in_flight -= self.len;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::plan::LIMITS;

    const START: Duration = Duration::ZERO;

    fn admit(link: &TransferLimiter, len: u64) -> InFlightTransfer<'_> {
        link.admit(len).now_or_never().unwrap()
    }

    #[test]
    fn window_admits_one_chunk_on_a_slow_link_and_eight_on_a_fast_link() {
        let link = TransferLimiter::new();
        let concurrent_chunks = || PERMITS / link.weight(LIMITS.max_chunk_bytes);
        let transfer = |len, millis| admit(&link, len).finish(START, Duration::from_millis(millis), true);
        assert_eq!(concurrent_chunks(), 2);
        transfer(LIMITS.max_chunk_bytes, 16_000);
        assert_eq!(concurrent_chunks(), 1);
        transfer(100, 20);
        assert_eq!(concurrent_chunks(), 1);
        (0..5).for_each(|_| transfer(LIMITS.max_chunk_bytes, 100));
        assert_eq!(concurrent_chunks(), 8);
    }

    #[test]
    fn transfers_that_share_the_slowest_link_do_not_time_out() {
        for is_fair in [true, false] {
            let link = TransferLimiter::new();
            let transfers: Vec<_> = (0..64).map(|_| admit(&link, SLOWEST_RATE)).collect();
            for (transfer, position) in transfers.into_iter().zip(1..) {
                let completion = Duration::from_secs(if is_fair { 64 } else { position });
                assert!(completion < transfer.deadline(START));
                transfer.finish(START, completion, true);
            }
        }
    }

    #[test]
    fn a_hung_transfer_times_out_soon_after_the_others_complete() {
        let link = TransferLimiter::new();
        let hung = admit(&link, 100);
        admit(&link, LIMITS.max_chunk_bytes).finish(START, Duration::from_secs(1), true);
        assert_eq!(hung.deadline(START), Duration::from_secs(5));
    }

    #[test]
    fn transfers_beyond_the_window_wait_in_order() {
        let link = TransferLimiter::new();
        let running: Vec<_> = (0..PERMITS).map(|_| admit(&link, 1)).collect();
        let mut oversized = Box::pin(link.admit(2 * MAX_WINDOW));
        let mut small = Box::pin(link.admit(1));
        assert!(oversized.as_mut().now_or_never().is_none());
        assert!(small.as_mut().now_or_never().is_none());

        drop(running);
        assert!(small.as_mut().now_or_never().is_none());
        drop(oversized.now_or_never().unwrap());
        drop(small.now_or_never().unwrap());
        assert_eq!(link.state.lock().bytes_in_flight, 0);
    }
}
