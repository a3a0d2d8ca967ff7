//! The rare events that interrupt a connection's request loop.
//!
//! The loop runs at least twice per request. Polling a timer and four signals each time would take locks that all
//! connections share, so they are polled only after one of them has fired.

use std::future::poll_fn;
use std::pin::Pin;

use strandline_broker::{Connection, LocalNode};
use strandline_common::clock::SleepFuture;
use strandline_common::ids::Offset;
use strandline_common::wake_tracker::WakeTracker;

use super::connection_limiter::ConnectionPermit;

#[derive(Debug, Clone, Copy)]
pub(super) enum Interruption {
    /// The connection may have been idle for too long.
    IdleCheck,
    /// The listener needs the connection's slot.
    Eviction,
    /// The connection's user was deleted.
    Revocation,
    Shutdown,
    /// The client may need to learn of the fencing at this metadata offset.
    RefreshTurn(Offset),
}

/// Waits for a connection's next interruption.
pub(super) struct NextInterruption<'a> {
    future: Pin<Box<dyn Future<Output = Interruption> + Send + 'a>>,
    wake_tracker: WakeTracker,
}

impl<'a> NextInterruption<'a> {
    pub(super) fn new(
        node: &'a LocalNode,
        connection: &'a Connection,
        permit: &'a ConnectionPermit,
        mut idle_timer: Option<SleepFuture>,
    ) -> NextInterruption<'a> {
        let future = Box::pin(async move {
            tokio::select! {
                biased;
                () = permit.must_close() => Interruption::Eviction,
                () = node.wait_for_revocation(connection) => Interruption::Revocation,
                () = node.shutdown.begun() => Interruption::Shutdown,
                fencing_offset = node.next_refresh_turn() => Interruption::RefreshTurn(fencing_offset),
                () = wait_for_timer(&mut idle_timer) => Interruption::IdleCheck,
            }
        });
        NextInterruption { future, wake_tracker: WakeTracker::default() }
    }

    /// Returns the interruption. This is cancel safe, but must not be called again after it has returned.
    pub(super) fn wait(&mut self) -> impl Future<Output = Interruption> {
        poll_fn(|context| self.wake_tracker.poll(&mut self.future, context))
    }
}

/// Waits for a timer, or forever if there is none.
pub(super) async fn wait_for_timer(timer: &mut Option<SleepFuture>) {
    match timer {
        Some(timer) => timer.await,
        None => std::future::pending().await,
    }
}
