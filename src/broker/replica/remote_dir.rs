//! Stores the partitions whose log dir is in an object store ([`RemoteFs`]).
//!
//! Each log's end offset is captured before an upload round collects its files. Once the round is confirmed, that
//! offset becomes the log's stored end ([`durability`](super::durability)).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use strandline_common::blocking::in_place;
use strandline_common::ids::Offset;
use strandline_log::fs::RemoteFs;

use super::ReplicaManager;
use super::partition::Partition;

impl Partition {
    /// Records that an upload round has stored the records before `end`.
    fn complete_upload(&self, end: Offset) {
        let mut inner = self.inner.lock();
        inner.log.complete_upload(end);
        self.uploaded_end.fetch_max(end, Ordering::Relaxed);
        self.publish_stored_end(inner);
    }
}

impl ReplicaManager {
    /// Returns the remote file system, if the log dir is in an object store.
    pub fn remote(&self) -> Option<&dyn RemoteFs> {
        self.shared_state.remote()
    }

    /// Registers a hook that advances the high watermarks after each upload round.
    pub(super) fn register_upload_hook(self: &Arc<Self>) {
        let Some(remote) = self.remote() else { return };
        let manager = Arc::downgrade(self);
        remote.before_each_round(Box::new(move || {
            let open = manager.upgrade().map(|manager| manager.all_open()).unwrap_or_default();
            let mut ends: Vec<_> = open.into_iter().map(|partition| (partition.log_end_offset(), partition)).collect();
            ends.retain(|(end, partition)| *end > partition.uploaded_end.load(Ordering::Relaxed));
            Box::new(move || ends.into_iter().for_each(|(end, partition)| partition.complete_upload(end)))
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
