//! openraft's state machine: applies committed entries to the image, creates snapshots of it, and notifies subscribers.
//!
//! Entries are applied one at a time under the image's write lock. Subscribers receive each entry's records in order,
//! after they have been applied. A snapshot from the leader replaces the whole image.

use std::collections::HashMap;
use std::sync::Arc;
use strandline_common::ids::Uuid;

use bytes::Bytes;
use openraft::storage::RaftStateMachine;
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot, StorageIOError};
use parking_lot::{Mutex, RwLock};
use strandline_common::ids::{Offset, Timestamp};
use strandline_metadata::{MetadataImage, MetadataRecord};
use tokio::sync::{Notify, mpsc, watch};

use super::TopicLayout;
use super::error::ControllerError;
use super::journal::{LatestSnapshot, MetadataLog, RestoredMetadataState};
use super::snapshot::{self, SnapshotId};
use super::storage::SharedMetadataLog;
use super::types::{
    EntryPayload, LogEntry, LogId, RaftApplyOutcome, RaftStorageError, RaftTypeConfig, SnapshotBytes, SnapshotMeta,
    StoredMembership, epoch,
};

/// A message to subscribers.
#[derive(Debug, Clone)]
pub enum MetadataUpdate {
    /// These records were applied to the image.
    Records {
        /// The offset of the first record.
        offset: Offset,
        /// The records, in order.
        records: Arc<[MetadataRecord]>,
    },
    /// The whole image was replaced and must be reread. This is the first message of every subscription.
    Snapshot,
}

/// The maximum number of deleted topic IDs to remember. A broker queries them once, after catching up.
pub(super) const MAX_DELETED: usize = if cfg!(test) { 4 } else { 100_000 };

/// The metadata image and the position up to which the log has been applied.
#[derive(Debug)]
pub(super) struct AppliedMetadataState {
    pub(super) image: RwLock<MetadataImage>,
    progress: Mutex<RaftApplyProgress>,
    subscribers: Mutex<Vec<mpsc::UnboundedSender<MetadataUpdate>>>,
    pub(super) last_applied: watch::Sender<Option<LogId>>,
    /// Notified when a snapshot is due.
    pub(super) snapshot_due: Notify,
    /// The layout of the first [`MAX_DELETED`] topics deleted since startup, by topic ID.
    pub(super) deleted_topics: Mutex<HashMap<Uuid, TopicLayout>>,
}

#[derive(Debug, Clone)]
struct RaftApplyProgress {
    last_log_id: Option<LogId>,
    membership: StoredMembership,
    /// The offset after the last entry.
    end_offset: Offset,
}

impl AppliedMetadataState {
    pub(super) fn new(restored: RestoredMetadataState) -> AppliedMetadataState {
        let RestoredMetadataState { image, last_log_id, membership, end_offset, .. } = restored;
        AppliedMetadataState {
            image: RwLock::new(image),
            progress: Mutex::new(RaftApplyProgress { last_log_id, membership, end_offset }),
            subscribers: Mutex::default(),
            last_applied: watch::Sender::new(last_log_id),
            snapshot_due: Notify::new(),
            deleted_topics: Mutex::default(),
        }
    }

    /// Returns the end offset of the image.
    pub(super) fn end(&self) -> Offset {
        self.progress.lock().end_offset
    }

    /// Subscribes to all subsequently applied records.
    pub(super) fn subscribe(&self) -> mpsc::UnboundedReceiver<MetadataUpdate> {
        let (sender, receiver) = mpsc::unbounded_channel();
        // Nothing is applied while this lock is held.
        let _image = self.image.read();
        let _ = sender.send(MetadataUpdate::Snapshot);
        self.subscribers.lock().push(sender);
        receiver
    }

    fn publish(&self, applied: &MetadataUpdate) {
        self.subscribers.lock().retain(|subscriber| subscriber.send(applied.clone()).is_ok());
    }

    /// Ends all subscriptions.
    pub(super) fn end_subscriptions(&self) {
        self.subscribers.lock().clear();
    }

    fn apply(&self, entry: &LogEntry) -> Result<RaftApplyOutcome, ControllerError> {
        let unknown_offset = -1;
        let batch = super::batches::parse(&entry.batch, unknown_offset)?;
        let offset = batch.base_offset();
        let end = batch.next_offset();

        let outcome = match &entry.content {
            EntryPayload::Blank => RaftApplyOutcome::Nothing,
            EntryPayload::Membership(membership) => {
                self.progress.lock().membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                RaftApplyOutcome::Nothing
            }
            EntryPayload::Proposal(_) | EntryPayload::Records(_) => {
                self.apply_records(offset, MetadataLog::records_of(entry)?)?
            }
        };

        let mut progress = self.progress.lock();
        progress.last_log_id = Some(entry.log_id);
        progress.end_offset = end;
        Ok(outcome)
    }

    /// Applies an entry's records to the image, and publishes them while the image is still locked.
    fn apply_records(
        &self,
        base_offset: Offset,
        records: Arc<[MetadataRecord]>,
    ) -> Result<RaftApplyOutcome, ControllerError> {
        let mut image = self.image.write();
        for (offset, record) in (base_offset..).zip(records.iter()) {
            // Save the topic's name and partition count first, because the record has only its ID.
            if let MetadataRecord::RemoveTopic(removed) = record
                && let Some(topic) = image.topic_by_id(removed.topic_id)
            {
                let mut deleted = self.deleted_topics.lock();
                if deleted.len() < MAX_DELETED {
                    deleted.insert(
                        topic.id,
                        TopicLayout { name: topic.name.clone(), partition_count: topic.partitions.len() },
                    );
                }
            }
            image.apply(record).map_err(|source| ControllerError::Image { offset, source })?;
        }

        let outcome = if is_no_op(&records) { RaftApplyOutcome::Nothing } else { RaftApplyOutcome::Applied };
        if !records.is_empty() {
            self.publish(&MetadataUpdate::Records { offset: base_offset, records });
        }
        Ok(outcome)
    }
}

/// Returns whether `records` is the no-op that replaces a proposal from an earlier term.
fn is_no_op(records: &[MetadataRecord]) -> bool {
    matches!(records, [MetadataRecord::Other { key: 20, .. }])
}

/// openraft's handle for the image.
#[derive(Debug)]
pub(super) struct MetadataStateMachine {
    pub(super) state: Arc<AppliedMetadataState>,
    pub(super) store: Arc<SharedMetadataLog>,
}

impl RaftStateMachine<RaftTypeConfig> for MetadataStateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), RaftStorageError> {
        let progress = self.state.progress.lock();
        Ok((progress.last_log_id, progress.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<RaftApplyOutcome>, RaftStorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        let mut last = None;
        for entry in entries {
            let outcome = self.state.apply(&entry);
            outcomes
                .push(outcome.map_err(|error| StorageIOError::apply(entry.log_id, self.store.record_failure(&error)))?);
            last = Some(entry.log_id);
        }

        if last.is_some() {
            self.state.last_applied.send_replace(last);
            let end = self.state.end();
            let mut journal = self.store.journal.lock();
            journal.note_committed(end, last);
            if journal.snapshot_due(end, self.store.clock.now()) {
                self.state.snapshot_due.notify_one();
            }
        }
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let now = self.store.clock.now();
        self.store.journal.lock().reset_snapshot_counters(now);
        let image = self.state.image.read();
        let progress = self.state.progress.lock().clone();
        SnapshotBuilder { store: self.store.clone(), records: image.records(), progress, now }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotBytes>, RaftStorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<SnapshotBytes>,
    ) -> Result<(), RaftStorageError> {
        let bytes = snapshot.into_bytes();
        let meta = meta.clone();

        let install = {
            let meta = meta.clone();
            let bytes = bytes.clone();
            move |store: &SharedMetadataLog| {
                let validated = validate_snapshot(&meta, &bytes)?;
                store.journal.lock().install(
                    validated.id,
                    validated.last_log_id,
                    validated.membership.clone(),
                    &bytes,
                    store.clock.now(),
                )?;
                Ok(validated)
            }
        };
        let installed = self.store.run_blocking(install).await;
        let ValidatedSnapshot { id, image, last_log_id: last, membership } = installed.map_err(|error| {
            StorageIOError::write_snapshot(Some(meta.signature()), self.store.record_failure(&error))
        })?;

        {
            let mut current_image = self.state.image.write();
            *current_image = image;
            *self.state.progress.lock() =
                RaftApplyProgress { last_log_id: Some(last), membership, end_offset: id.offset };
            self.state.publish(&MetadataUpdate::Snapshot);
        }

        self.state.last_applied.send_replace(Some(last));
        self.store.snapshot_installed.notify_waiters();
        tracing::info!(name = id.name(), bytes = bytes.len(), "installed a metadata snapshot of the leader");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<RaftTypeConfig>>, RaftStorageError> {
        let found = self.store.run_blocking(|store| store.journal.lock().snapshot_bytes()).await;
        let found = found.map_err(|error| StorageIOError::read_snapshot(None, self.store.record_failure(&error)))?;
        Ok(found.map(|(saved, bytes)| Snapshot {
            meta: meta_of(&saved),
            snapshot: Box::new(SnapshotBytes::new(bytes.to_vec())),
        }))
    }
}

fn meta_of(saved: &LatestSnapshot) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(saved.last_log_id),
        last_membership: saved.membership.clone(),
        snapshot_id: saved.id.name(),
    }
}

/// A leader's snapshot whose content matches its metadata.
struct ValidatedSnapshot {
    id: SnapshotId,
    image: MetadataImage,
    last_log_id: LogId,
    membership: StoredMembership,
}

/// Parses a leader's snapshot, and checks that its content matches the metadata in the request.
fn validate_snapshot(meta: &SnapshotMeta, bytes: &Bytes) -> Result<ValidatedSnapshot, ControllerError> {
    let mismatch = |problem: String| ControllerError::Mismatch { offset: -1, problem };
    let id = SnapshotId::from_name(&meta.snapshot_id)
        .ok_or_else(|| mismatch(format!("'{}' is not the name of a snapshot", meta.snapshot_id)))?;
    let content = snapshot::decode(bytes)?;
    match content.position {
        Some((last, membership)) if Some(last) == meta.last_log_id => {
            Ok(ValidatedSnapshot { id, image: content.image, last_log_id: last, membership })
        }
        _ => {
            let name = &meta.snapshot_id;
            Err(mismatch(format!("the last entry of snapshot {name} is missing, or is not that of the request")))
        }
    }
}

/// Creates one snapshot.
#[derive(Debug)]
pub(super) struct SnapshotBuilder {
    store: Arc<SharedMetadataLog>,
    records: Vec<MetadataRecord>,
    progress: RaftApplyProgress,
    now: Timestamp,
}

impl RaftSnapshotBuilder<RaftTypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<RaftTypeConfig>, RaftStorageError> {
        let RaftApplyProgress { last_log_id, membership, end_offset } = self.progress.clone();
        let records = std::mem::take(&mut self.records);
        let now = self.now;

        let build = move |store: &SharedMetadataLog| {
            // openraft only requests a snapshot after an entry was applied.
            let last_log_id = last_log_id.unwrap_or_default();
            let id = SnapshotId { offset: end_offset, epoch: epoch(last_log_id.leader_id.term) };
            let bytes = Bytes::from(snapshot::encode(id, &records, last_log_id, &membership, now)?);

            // Sync the log before writing the snapshot. The journal is unlocked during both the sync and the write.
            let job = store.journal.lock().flush_job();
            let flushed = match job {
                Some(job) => {
                    let result = job.run();
                    store.journal.lock().complete_flush(result)
                }
                None => Ok(()),
            };

            let written = flushed.and_then(|()| snapshot::write(store.fs.as_ref(), &store.dir, id, &bytes));
            store.journal.lock().record_snapshot(id, last_log_id, membership.clone(), &bytes, written, now);

            let meta =
                SnapshotMeta { last_log_id: Some(last_log_id), last_membership: membership, snapshot_id: id.name() };
            Ok(Snapshot { meta, snapshot: Box::new(SnapshotBytes::new(bytes.to_vec())) })
        };
        let built = self.store.run_blocking(build).await;
        built.map_err(|error| StorageIOError::write_snapshot(None, self.store.record_failure(&error)).into())
    }
}
