//! Long polling for consumer and follower fetches that found too few records.
//!
//! A fetch waits until it has `min.bytes`, must respond for another reason, or reaches `max.wait`. A follower that only
//! needs a new high watermark or log start offset still waits briefly, because records often follow.

use std::time::Duration;

use crate::fetching::throttling::FetchThrottle;
use crate::node::LocalNode;
use crate::request_timer::RequestTimer;

/// How long a response waits if only the high watermark or the log start offset is new.
const OFFSET_UPDATE_WAIT: Duration = Duration::from_millis(5);

/// The result of the last pass over a fetch's partitions.
pub(crate) trait DelayedFetchProgress {
    /// Returns the total size of the records found, in bytes.
    fn bytes(&self) -> usize;
    /// Returns whether the response must be sent immediately, regardless of its size.
    fn is_due(&self) -> bool;
    /// Returns whether a follower needs a new high watermark or log start offset.
    fn has_update(&self) -> bool;
    /// Returns the throttling state, which tracks records withheld by a quota.
    fn throttling(&self) -> &FetchThrottle;
}

/// A fetch that can be delayed until more records arrive.
pub(crate) trait DelayedFetch {
    /// The result of a pass over the partitions.
    type Found: DelayedFetchProgress;

    /// Returns the result of the last pass.
    fn found(&self) -> &Self::Found;
    /// Starts watching the partitions for changes, and rereads any that were not already watched.
    fn watch(&mut self);
    /// Examines the partitions that may have changed.
    fn reread_partitions(&mut self);
    /// Waits until a partition changes, or until a later request of the same session arrives.
    async fn changed(&self);
    /// Returns whether a later request of the same session has arrived. The partitions then belong to that request.
    fn is_superseded(&self) -> bool;
}

/// Waits until `fetch` has found `min_bytes`, for at most `max_wait_ms`.
pub(crate) async fn wait(
    node: &LocalNode,
    mut timer: RequestTimer<'_>,
    fetch: &mut impl DelayedFetch,
    min_bytes: i32,
    max_wait_ms: i32,
) {
    let min_bytes = usize::try_from(min_bytes).unwrap_or(0);
    let max_wait = Duration::from_millis(u64::try_from(max_wait_ms).unwrap_or(0));
    // A response is due regardless of its size after an error, or if waiting would not add records.
    let is_enough = |found: &dyn DelayedFetchProgress| found.is_due() || found.bytes() >= min_bytes;
    if is_enough(fetch.found()) || max_wait.is_zero() {
        return;
    }

    fetch.watch();
    let mut deadline = node.socket_clock.monotonic() + max_wait;
    let mut is_wait_short = max_wait <= OFFSET_UPDATE_WAIT;

    while !is_enough(fetch.found()) && !fetch.is_superseded() {
        // A new high watermark or log start offset must be reported soon, but records may still arrive to share the
        // response.
        if fetch.found().has_update() && !is_wait_short {
            deadline = node.socket_clock.monotonic() + OFFSET_UPDATE_WAIT;
            is_wait_short = true;
        }

        tokio::select! {
            () = fetch.changed() => {}
            () = fetch.found().throttling().wait_for_quota(node) => {}
            _ = timer.wait_until(deadline) => return,
        }

        // A later request of the same session has arrived, and the partitions belong to that request.
        if fetch.is_superseded() {
            return;
        }
        fetch.reread_partitions();
    }
}
