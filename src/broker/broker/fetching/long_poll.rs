//! The wait of a fetch that found too few records, the same for consumers and followers.
//!
//! A response waits until it has `min.bytes`, or is due for another reason, or `max.wait` has passed. If a follower only
//! lacks a new high watermark or log start offset, it waits for a moment, because records often follow.

use std::time::Duration;

use crate::fetching::throttling::FetchThrottle;
use crate::partitions::LocalPartitions;

/// How long a response waits if only the high watermark or the log start offset is new.
const OFFSET_UPDATE_WAIT: Duration = Duration::from_millis(5);

/// What the last pass over the partitions of a fetch found.
pub(crate) trait DelayedFetchProgress {
    /// Returns the number of bytes of records.
    fn bytes(&self) -> usize;
    /// Returns whether the response must be sent now, however few records there are.
    fn is_due(&self) -> bool;
    /// Returns whether a follower needs a new high watermark or log start offset.
    fn has_news(&self) -> bool;
    /// Returns which records were left out because of a quota.
    fn throttling(&self) -> &FetchThrottle;
}

/// A fetch that can wait.
pub(crate) trait DelayedFetch {
    /// The result of a pass over the partitions.
    type Found: DelayedFetchProgress;

    /// Returns what the last pass found.
    fn found(&self) -> &Self::Found;
    /// Begins to watch the partitions for changes, and examines them once more if they were not watched before.
    fn watch(&mut self);
    /// Examines the partitions that may have changed.
    fn reread_partitions(&mut self);
    /// Waits until a partition changes, or until a later request of the same session arrives.
    async fn changed(&self);
    /// Returns whether a later request of the same session has arrived. The partitions then belong to that request.
    fn is_overtaken(&self) -> bool;
}

/// Waits until `poll` has found `min_bytes`, for `max_wait` at most.
pub(crate) async fn wait(partitions: &LocalPartitions, poll: &mut impl DelayedFetch, min_bytes: i32, max_wait: i32) {
    let min_bytes = usize::try_from(min_bytes).unwrap_or(0);
    let max_wait = Duration::from_millis(u64::try_from(max_wait).unwrap_or(0));
    let is_enough = |found: &dyn DelayedFetchProgress| found.is_due() || found.bytes() >= min_bytes;
    if is_enough(poll.found()) || max_wait.is_zero() {
        return;
    }
    poll.watch();
    let mut timeout = partitions.node.socket_clock.sleep(max_wait);
    let mut is_short = max_wait <= OFFSET_UPDATE_WAIT;
    while !is_enough(poll.found()) && !poll.is_overtaken() {
        if poll.found().has_news() && !is_short {
            (timeout, is_short) = (partitions.node.socket_clock.sleep(OFFSET_UPDATE_WAIT), true);
        }
        tokio::select! {
            () = poll.changed() => {}
            () = poll.found().throttling().free(&partitions.node) => {}
            () = &mut timeout => return,
            () = partitions.node.shutdown.begun() => return,
        }
        if poll.is_overtaken() {
            return;
        }
        poll.reread_partitions();
    }
}
