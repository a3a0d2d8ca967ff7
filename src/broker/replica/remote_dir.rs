//! Partitions whose log dir is in an object store ([`RemoteFs`]). The high watermark waits for the store, as for a slow follower.
//!
//! Before a round notes the files, the end of each log is noted. When the round is confirmed, the leader may commit up to there.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use strandline_common::blocking::in_place;
use strandline_common::ids::Offset;
use strandline_log::fs::RemoteFs;

use super::ReplicaManager;
use super::partition::{Partition, ReplicaRole};

/// The stored end of a log on a disk, which waits for nothing.
pub(super) const ON_DISK: Offset = Offset::MAX;

impl Partition {
    /// Returns whether its log is in an object store. Then `acks=1` waits for the high watermark too.
    pub fn is_in_bucket(&self) -> bool {
        self.stored_end.load(Ordering::Relaxed) != ON_DISK
    }

    /// Returns how far the leader may commit a log that ends at `log_end`, and asks for a round that stores the rest.
    #[inline]
    pub(super) fn committable(&self, log_end: Offset) -> Offset {
        let stored_end = self.stored_end.load(Ordering::Relaxed);
        if log_end <= stored_end {
            return log_end;
        }
        self.shared_state.remote().inspect(|remote| remote.request_round());
        stored_end
    }

    /// Lets the leader commit up to `end`, because a round has stored that.
    fn confirm(&self, end: Offset) {
        let mut inner = self.inner.lock();
        let stored_end = self.stored_end.fetch_max(end, Ordering::Relaxed).max(end);
        let ReplicaRole::Leading(leadership) = &mut inner.role else { return };
        let effects = leadership.handle_append(stored_end, self.shared_state.now(), &self.isr_eligibility());
        self.publish_leader_state(&inner);
        drop(inner);
        self.apply_effects(effects);
    }
}

impl ReplicaManager {
    /// Returns the rounds of the log dir, if it is in an object store.
    pub fn remote(&self) -> Option<&dyn RemoteFs> {
        self.shared_state.remote()
    }

    /// Lets each round of the store move the high watermarks.
    pub fn follow_rounds(self: &Arc<Self>) {
        let Some(remote) = self.remote() else { return };
        let manager = Arc::downgrade(self);
        remote.before_each_round(Box::new(move || {
            let open = manager.upgrade().map(|manager| manager.all_open()).unwrap_or_default();
            let mut ends: Vec<_> = open.into_iter().map(|partition| (partition.log_end_offset(), partition)).collect();
            ends.retain(|(end, partition)| *end > partition.stored_end.load(Ordering::Relaxed));
            Box::new(move || ends.into_iter().for_each(|(end, partition)| partition.confirm(end)))
        }));
    }

    /// Waits until the current log start offsets are durable, on disk or in the object store.
    ///
    /// # Errors
    /// They will not be stored.
    pub async fn store_log_starts(&self) -> io::Result<()> {
        let Some(remote) = self.remote() else {
            in_place(|| self.save_log_starts_or_warn());
            return Ok(());
        };
        in_place(|| self.save_log_starts()).map_err(io::Error::other)?;
        remote.stored().await
    }
}
