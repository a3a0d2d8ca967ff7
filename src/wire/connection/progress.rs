//! Lets a call with its own deadline distinguish a slow transfer from a silent broker.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;

use super::ConnectionState;

tokio::task_local! {
    static CURRENT: TransferProgress;
}

/// Tracks the connections that one call uses, so that traffic on other connections cannot extend the call's deadline.
#[derive(Debug, Clone, Default)]
pub struct TransferProgress(Arc<Mutex<Vec<Arc<ConnectionState>>>>);

impl TransferProgress {
    /// Returns the tracker of the enclosing call, or a new tracker if there is none.
    pub fn current() -> TransferProgress {
        CURRENT.try_with(TransferProgress::clone).unwrap_or_default()
    }

    /// Runs `call`, and tracks each connection on which it awaits a response.
    pub fn track<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), call)
    }

    /// Returns when a partly transferred message last advanced, on the monotonic clock; zero if there was none.
    pub fn latest(&self) -> Duration {
        let connections = self.0.lock();
        let times = connections.iter().map(|connection| connection.partial_transfer_at.load(Ordering::Relaxed));
        Duration::from_millis(times.max().unwrap_or(0))
    }

    pub(super) fn register(connection: &Arc<ConnectionState>) {
        // Most requests are not tracked.
        let _ = CURRENT.try_with(|progress| progress.0.lock().push(connection.clone()));
    }
}
