//! Delayed file deletion, which lets readers that open the files by name finish first.

use std::fmt;

use parking_lot::Mutex;
use strandline_common::ids::Timestamp;
use strandline_log::RemovedSegments;
use strandline_log::StorageError;
use strandline_log::dir::LogPendingDeletion;

/// Removed data whose files can be unlinked.
pub(super) trait RemovedLogFiles: fmt::Debug + Send {
    /// Unlinks the files.
    fn unlink(&self) -> Result<(), StorageError>;
}

impl RemovedLogFiles for LogPendingDeletion {
    fn unlink(&self) -> Result<(), StorageError> {
        self.delete()
    }
}

impl RemovedLogFiles for RemovedSegments {
    fn unlink(&self) -> Result<(), StorageError> {
        self.delete()
    }
}

/// The files to unlink, with their due times.
#[derive(Debug, Default)]
pub(super) struct FileDeletionQueue {
    scheduled: Mutex<Vec<(Timestamp, Box<dyn RemovedLogFiles>)>>,
}

impl FileDeletionQueue {
    /// Schedules `removed` to be unlinked at `due`.
    pub(super) fn schedule(&self, removed: impl RemovedLogFiles + 'static, due: Timestamp) {
        self.scheduled.lock().push((due, Box::new(removed)));
    }

    /// Unlinks the files that are due. Any that fail are recognized by their names at the next startup.
    pub(super) fn empty(&self, now: Timestamp) {
        let (due, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut *self.scheduled.lock()).into_iter().partition(|(due_at, _)| *due_at <= now);
        self.scheduled.lock().extend(waiting);

        for (_, removed) in due {
            if let Err(error) = removed.unlink() {
                tracing::warn!(%error, "could not delete removed files");
            }
        }
    }
}
