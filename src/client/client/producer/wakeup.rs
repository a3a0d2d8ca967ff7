//! Wakes a producer's sender task.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// Wakes the sender task, and tells it when the application is waiting for a record that still lingers.
#[derive(Debug, Default)]
pub(crate) struct SenderWakeup {
    notify: Notify,
    is_linger_skipped: AtomicBool,
}

impl SenderWakeup {
    /// Wakes the sender task, or ends its next wait if it is running.
    pub(crate) fn notify_one(&self) {
        self.notify.notify_one();
    }

    /// Waits for a wakeup.
    pub(crate) fn notified(&self) -> Notified<'_> {
        self.notify.notified()
    }

    /// Asks the sender task to send the open batches in its next turn. Later batches linger as usual.
    pub(crate) fn skip_linger(&self) {
        self.is_linger_skipped.store(true, Ordering::Release);
        self.notify_one();
    }

    /// Returns whether [`SenderWakeup::skip_linger`] was called since the last call of this method.
    pub(crate) fn take_linger_skip(&self) -> bool {
        self.is_linger_skipped.swap(false, Ordering::AcqRel)
    }
}
