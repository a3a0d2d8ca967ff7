//! Partitions whose log dir is in an object store ([`RemoteFs`]). The high watermark waits for the store as it would
//! for a slow follower.
//!
//! Each log's end offset is captured before an upload round collects its files. Once the round is confirmed, the leader
//! may commit up to that offset.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use strandline_common::blocking::in_place;
use strandline_common::ids::Offset;
use strandline_log::fs::RemoteFs;

use super::ReplicaManager;
use super::partition::{Partition, ReplicaRole};

/// The `stored_end` of a log on a local disk, which never limits the high watermark.
pub(super) const ON_DISK: Offset = Offset::MAX;

impl Partition {
    /// Returns whether the log is in an object store, in which case `acks=1` also waits for the high watermark.
    pub fn is_in_bucket(&self) -> bool {
        self.stored_end.load(Ordering::Relaxed) != ON_DISK
    }

    /// Returns the offset up to which the leader may commit a log ending at `log_end`, and requests an upload round for
    /// the rest.
    #[inline]
    pub(super) fn committable(&self, log_end: Offset) -> Offset {
        let stored_end = self.stored_end.load(Ordering::Relaxed);
        if log_end <= stored_end {
            return log_end;
        }
        self.shared_state.remote().inspect(|remote| remote.request_round());
        stored_end
    }

    /// Allows the leader to commit up to `end`, after an upload round has stored those records.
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
    /// Returns the remote file system, if the log dir is in an object store.
    pub fn remote(&self) -> Option<&dyn RemoteFs> {
        self.shared_state.remote()
    }

    /// Registers a hook that advances the high watermarks after each upload round.
    pub fn register_upload_hook(self: &Arc<Self>) {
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
    /// The log dir is in an object store, and the offsets could not be written or uploaded. On a local disk, a failed
    /// write is only logged and retried later.
    pub async fn store_log_starts(&self) -> io::Result<()> {
        let Some(remote) = self.remote() else {
            in_place(|| self.save_log_starts_or_warn());
            return Ok(());
        };
        in_place(|| self.save_log_starts()).map_err(io::Error::other)?;
        remote.stored().await
    }
}
