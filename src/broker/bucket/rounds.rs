//! The writer's background tasks: upload rounds, periodic claim checks and garbage collection.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use strandline_common::blocking::in_place;
use tokio::sync::mpsc;

use crate::bucket::ObjectStoreFsState;
use crate::error::BucketErrorKind;
use crate::names::{ChunkObjectName, ObjectName};
use crate::protocol::{self, WriterEpochClaim};
use crate::scheduler::UploadScheduler;
use crate::table::FileId;
use crate::writer::JournalWriter;

/// The interval between claim checks, which let an idle broker detect a takeover.
const CLAIM_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a failed deletion is retried.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long garbage collection may continue after the final round. The next startup deletes the rest.
const FINAL_DELETE_TIMEOUT: Duration = Duration::from_secs(2);

impl ObjectStoreFsState {
    /// Uploads changes until the data directory is closed or fails. The epoch's first checkpoint must be confirmed, and
    /// `chunks` are the chunks that it refers to.
    pub(crate) async fn run(
        self: Arc<Self>,
        claim: WriterEpochClaim,
        writer: JournalWriter,
        chunks: BTreeSet<ChunkObjectName>,
        scheduler: UploadScheduler,
    ) {
        let (garbage, deletions) = mpsc::unbounded_channel();
        let mut deleting = pin!(self.delete_garbage(&claim, chunks, deletions));
        let ended = tokio::select! {
            ended = self.run_rounds(writer, scheduler, garbage) => ended,
            Err(cause) = self.check_claims(&claim) => Err(cause),
            // Garbage collection does not finish while rounds are running.
            () = &mut deleting => Err(BucketErrorKind::Closed),
        };

        // After a clean close, give the remaining deletions a limited time to finish.
        if ended.is_ok() {
            tokio::select! {
                () = deleting => {}
                () = self.clock.sleep(FINAL_DELETE_TIMEOUT) => {}
            }
        }
        self.end(ended);
    }

    /// Runs upload rounds until the data directory is closed. A round uploads all changes since the previous round, and
    /// then confirms them to the waiting writers.
    async fn run_rounds(
        self: &Arc<Self>,
        mut writer: JournalWriter,
        mut scheduler: UploadScheduler,
        garbage: mpsc::UnboundedSender<Vec<ObjectName>>,
    ) -> Result<(), BucketErrorKind> {
        loop {
            self.wait_until_due(&scheduler).await;
            let round_guard = self.round_lock.lock().await;

            // The hook may miss any append after this point, so such an append's request must stay pending for the next
            // round.
            self.files.lock().pending.clear_requests();
            let confirm = self.before_round.get().map(|before| before());
            let (has_changes, change_set, inodes, number) = {
                let mut files = self.files.lock();
                let has_changes = files.pending.has_changes();
                let (change_set, inodes) = files.begin_round();
                (has_changes, change_set, inodes, files.started_rounds)
            };

            let is_last = change_set.is_last;
            let files = change_set.files.clone();
            if has_changes || is_last {
                scheduler.begin_round(self.clock.monotonic());
                let read = |id: FileId, range| {
                    let inode =
                        inodes.get(&id).ok_or_else(|| BucketErrorKind::Cache(format!("file {id} was not noted")))?;
                    let bytes = in_place(|| self.read(inode, "a new file", range));
                    bytes.map_err(|error| BucketErrorKind::Cache(error.to_string()))
                };
                // The receiver is dropped only with this task.
                let _ = garbage.send(writer.run_round(&self.upload_client, change_set, &read).await?);
            }

            for (file, inode) in files.iter().zip(inodes.values()) {
                inode.stored_len.store(file.len, Relaxed);
            }
            {
                let mut files = self.files.lock();
                let confirmed_bytes = std::mem::take(&mut files.bytes_in_round);
                files.pending.record_confirmed_round(confirmed_bytes, self.clock.monotonic());
            }
            drop(round_guard);

            self.progress.send_modify(|progress| progress.confirmed_round = number);
            if is_last {
                return Ok(());
            }

            // Confirm on another thread: the callback takes partition locks, whose holders may be waiting for the next
            // round.
            let shared = self.clone();
            self.tasks.supervisor().spawn_blocking(&self.runtime, move || {
                if let Some(confirm) = confirm {
                    confirm();
                }
                drop(inodes);
                shared.evict();
            });
        }
    }

    async fn wait_until_due(&self, scheduler: &UploadScheduler) {
        loop {
            let due = {
                let files = self.files.lock();
                if files.is_closing { Some(Duration::ZERO) } else { scheduler.due_at(&files.pending) }
            };
            match due {
                Some(at) if at <= self.clock.monotonic() => return,
                Some(at) => tokio::select! {
                    () = self.clock.sleep_until(at) => {}
                    () = self.wake.notified() => {}
                },
                None => self.wake.notified().await,
            }
        }
    }

    async fn check_claims(&self, claim: &WriterEpochClaim) -> Result<Infallible, BucketErrorKind> {
        loop {
            self.clock.sleep(CLAIM_CHECK_INTERVAL).await;
            claim.check(&self.upload_client).await?;
        }
    }

    /// Deletes the garbage left by earlier epochs, and then each round's garbage in order, until the rounds stop.
    async fn delete_garbage(
        &self,
        claim: &WriterEpochClaim,
        chunks: BTreeSet<ChunkObjectName>,
        mut rounds: mpsc::UnboundedReceiver<Vec<ObjectName>>,
    ) {
        let mut next =
            Some(self.retry_until_done(|| claim.garbage_of_earlier_epochs(&self.request_client, &chunks)).await);
        while let Some(garbage) = next {
            self.retry_until_done(|| protocol::delete(&self.request_client, &garbage)).await;
            next = rounds.recv().await;
        }
    }

    async fn retry_until_done<T, F: Future<Output = Result<T, BucketErrorKind>>>(&self, step: impl Fn() -> F) -> T {
        loop {
            match step().await {
                Ok(done) => return done,
                Err(cause) => {
                    tracing::warn!(error = %self.error(cause), "could not delete obsolete objects")
                }
            }
            self.clock.sleep(DELETE_RETRY_DELAY).await;
        }
    }
}
