//! The pool of buffers that large responses are read into.
//!
//! A scan has tens of megabytes of responses in use, and faulting in that many new pages costs more than receiving the
//! bytes. A buffer is reused only after its last slice has been dropped, so memory that an Arrow array references is
//! never overwritten.
//!
//! A pool is discarded a few seconds after it was created, and the next large response starts a new one. An idle client
//! therefore keeps no unused buffers, and a burst does not leave any behind.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::buffer::{BufferPool, PoolableBytesMut};
use strandline_common::clock::SharedClock;

/// How long a pool is used.
const POOL_LIFETIME: Duration = Duration::from_secs(3);
/// The largest response that is read into a pooled buffer. This much memory is allocated from the size prefix alone.
pub(crate) const MAX_POOLED_RESPONSE: usize = 16 << 20;
/// The default limit, which suffices for one fetch at a time.
const DEFAULT_POOL_BYTES: usize = 4 << 20;

#[derive(Debug)]
struct ExpiringPool {
    pool: BufferPool,
    /// On the monotonic clock.
    expires_at: Duration,
}

/// Reusable response buffers. Clones share them.
#[derive(Debug, Clone)]
pub struct ResponseBuffers {
    limit: usize,
    current: Arc<Mutex<Option<ExpiringPool>>>,
}

impl Default for ResponseBuffers {
    fn default() -> ResponseBuffers {
        ResponseBuffers::new(DEFAULT_POOL_BYTES)
    }
}

impl ResponseBuffers {
    /// Creates a pool that keeps at most `limit` unused bytes.
    pub fn new(limit: usize) -> ResponseBuffers {
        ResponseBuffers { limit, current: Arc::default() }
    }

    /// Returns a buffer of `len` bytes. The caller must run [`ResponseBuffers::expire`] afterwards.
    pub(crate) fn take(&self, len: usize, now: Duration) -> io::Result<PoolableBytesMut> {
        let create = || ExpiringPool {
            pool: BufferPool::with_max_buffer(self.limit, MAX_POOLED_RESPONSE),
            expires_at: now + POOL_LIFETIME,
        };
        let pool = self.current.lock().get_or_insert_with(create).pool.clone();
        pool.take(len)
    }

    /// Waits until the current pool expires, and discards it.
    pub(crate) async fn expire(&self, clock: &SharedClock) {
        let Some(expires_at) = self.current.lock().as_ref().map(|current| current.expires_at) else { return };
        clock.sleep_until(expires_at).await;
        // Another connection may have replaced the pool already.
        let expired = self.current.lock().take_if(|current| current.expires_at <= expires_at);
        drop(expired);
    }

    /// Discards the current pool. Buffers that are in use are unmapped when they are dropped.
    pub(crate) fn release(&self) {
        let pool = self.current.lock().take();
        drop(pool);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use strandline_common::clock::ManualClock;

    use super::*;

    const MIB: usize = 1 << 20;

    fn kept(buffers: &ResponseBuffers) -> usize {
        buffers.current.lock().as_ref().map_or(0, |current| current.pool.pooled_bytes())
    }

    #[test]
    fn a_buffer_is_not_reused_while_a_slice_references_it() {
        let buffers = ResponseBuffers::new(64 * MIB);
        let mut first = buffers.take(9 * MIB, Duration::ZERO).unwrap();
        first.bytes_mut()[5] = 1;
        let referenced = first.freeze().slice(5..6);

        let mut second = buffers.take(9 * MIB, Duration::ZERO).unwrap();
        second.bytes_mut()[5] = 2;
        assert_eq!(referenced[0], 1);

        drop(referenced);
        assert_eq!(buffers.take(9 * MIB, Duration::ZERO).unwrap().bytes_mut()[5], 1);
    }

    #[tokio::test]
    async fn an_expired_pool_releases_unused_buffers_and_keeps_no_later_ones() {
        let manual = ManualClock::new(0);
        let clock: SharedClock = manual.clone();
        let buffers = ResponseBuffers::default();
        let in_use = buffers.take(MIB, clock.monotonic()).unwrap();
        drop(buffers.take(MIB, clock.monotonic()).unwrap());

        let mut expiry = Box::pin(buffers.expire(&clock));
        assert!(expiry.as_mut().now_or_never().is_none());
        assert_eq!(kept(&buffers), MIB);

        manual.advance(POOL_LIFETIME);
        expiry.await;
        drop(in_use);
        assert_eq!(kept(&buffers), 0);
    }
}
