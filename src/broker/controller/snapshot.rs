//! Snapshots of the metadata log, in Kafka's own format.
//!
//! ```text
//! __cluster_metadata-0/00000000000000001234-0000000003.checkpoint     all before offset 1234, up to epoch 3
//! +----------------+------------+-----+------------+----------------+
//! | control batch: | records of | ... | records of | control batch: |
//! | header, voters | the image  |     | the image  | footer         |
//! +----------------+------------+-----+------------+----------------+
//! ```
//! Batches have their own offsets, starting at 0. A Strandline tagged field in the header stores the term and index of
//! the snapshot's last entry and of its membership entry (see `control`). A snapshot without the tag was written by
//! Apache Kafka or an earlier Strandline version, for a single-node quorum. `format` writes a snapshot at offset 0 that
//! lists the initial voters (see `bootstrap`) and may contain the initial users' credentials.
//!
//! Crash: a snapshot is written as `.checkpoint.part`, synced and renamed, and then the directory is synced. Only then
//! are older snapshots and the preceding log deleted. A leftover `.part` file is deleted when the log is opened.

use std::io::{self, IoSlice};
use std::path::Path;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset, Timestamp};
use strandline_log::fs::{FileSystem, OpenMode, read_file, remove_if_exists, with_suffix};
use strandline_log::ownership::is_log_file;
use strandline_metadata::{MetadataImage, MetadataRecord};
use strandline_record::{BatchBuilder, BatchOptions, ControlRecordType, batches};

use super::batches::MAX_BATCH;
use super::control;
use super::error::ControllerError;
use super::types::{LogId, Membership, QuorumNode, StoredMembership};

/// The size limit of a snapshot.
pub(super) const MAX_LEN: usize = 1 << 30;
/// The target size of each batch in a snapshot.
const BATCH_BYTES: usize = 1 << 20;
const EXTENSION: &str = ".checkpoint";
const PART: &str = ".part";

/// The id of a snapshot: the first offset after it, and the epoch of its last record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotId {
    pub(super) offset: Offset,
    pub(super) epoch: LeaderEpoch,
}

impl SnapshotId {
    /// Returns the file name, which is also the snapshot's id in requests between controllers.
    pub(super) fn name(self) -> String {
        format!("{:020}-{:010}{EXTENSION}", self.offset, self.epoch)
    }

    pub(super) fn from_name(name: &str) -> Option<SnapshotId> {
        let (offset, epoch) = name.strip_suffix(EXTENSION)?.split_once('-')?;
        Some(SnapshotId { offset: offset.parse().ok()?, epoch: epoch.parse().ok()? }).filter(|id| id.name() == name)
    }
}

/// The ID of the bootstrap snapshot that formatting writes for an empty log.
pub(super) const BOOTSTRAP_SNAPSHOT: SnapshotId = SnapshotId { offset: 0, epoch: 0 };

/// The content of a snapshot.
#[derive(Debug)]
pub(super) struct SnapshotContent {
    pub(super) image: MetadataImage,
    /// The last entry and the membership, or `None` if the snapshot has no entry index.
    pub(super) position: Option<(LogId, StoredMembership)>,
    /// The voters, if the snapshot was written by Apache Kafka or by formatting the log dir.
    pub(super) initial_voters: Vec<QuorumNode>,
}

/// Encodes a snapshot.
pub(super) fn encode(
    id: SnapshotId,
    records: &[MetadataRecord],
    last: LogId,
    membership: &StoredMembership,
    now: Timestamp,
) -> Result<Vec<u8>, ControllerError> {
    let mut writer = SnapshotBatchWriter { id, next_offset: 0, bytes: Vec::new() };
    let mut batch = writer.new_control_batch();
    control::put(&mut batch, ControlRecordType::SnapshotHeader, &control::snapshot_header(last, membership, now)?, now);
    control::put_membership(&mut batch, membership.membership(), now)?;
    writer.put(batch)?;

    let mut batch = writer.new_batch();
    for (offset, record) in (0..).zip(records) {
        let value = record.encode().map_err(|error| ControllerError::Encode { offset, problem: error.to_string() })?;
        if !batch.is_empty() && batch.uncompressed_size() + value.len() > BATCH_BYTES {
            writer.put(batch)?;
            batch = writer.new_batch();
        }
        batch.append(now, None, Some(&value), std::iter::empty());
    }
    if !batch.is_empty() {
        writer.put(batch)?;
    }

    let mut footer = writer.new_control_batch();
    // The footer's value is an i16 version of 0 and an empty list of tagged fields.
    control::put(&mut footer, ControlRecordType::SnapshotFooter, &[0, 0, 0], now);
    writer.put(footer)?;
    Ok(writer.bytes)
}

/// Encodes the bootstrap snapshot of an empty log, with the initial voters and any extra bootstrap `records`.
pub(super) fn encode_bootstrap(
    voters: &[QuorumNode],
    records: &[MetadataRecord],
    now: Timestamp,
) -> Result<Vec<u8>, ControllerError> {
    let mut writer = SnapshotBatchWriter { id: BOOTSTRAP_SNAPSHOT, next_offset: 0, bytes: Vec::new() };
    let mut batch = writer.new_control_batch();
    control::put(&mut batch, ControlRecordType::SnapshotHeader, &control::bootstrap_header(now)?, now);
    control::put_initial_voters(&mut batch, voters, now)?;
    writer.put(batch)?;

    let mut batch = writer.new_batch();
    for (offset, record) in (0..).zip(records) {
        let value = record.encode().map_err(|error| ControllerError::Encode { offset, problem: error.to_string() })?;
        batch.append(now, None, Some(&value), std::iter::empty());
    }
    if !batch.is_empty() {
        writer.put(batch)?;
    }

    let mut footer = writer.new_control_batch();
    // The footer's value is an i16 version of 0 and an empty list of tagged fields.
    control::put(&mut footer, ControlRecordType::SnapshotFooter, &[0, 0, 0], now);
    writer.put(footer)?;
    Ok(writer.bytes)
}

/// Writes consecutive batches.
struct SnapshotBatchWriter {
    id: SnapshotId,
    next_offset: Offset,
    bytes: Vec<u8>,
}

impl SnapshotBatchWriter {
    fn batch_options(&self) -> BatchOptions {
        BatchOptions { base_offset: self.next_offset, leader_epoch: self.id.epoch, ..BatchOptions::default() }
    }

    fn new_batch(&self) -> BatchBuilder {
        BatchBuilder::new(self.batch_options())
    }

    fn new_control_batch(&self) -> BatchBuilder {
        BatchBuilder::new(BatchOptions { control: true, ..self.batch_options() })
    }

    fn put(&mut self, batch: BatchBuilder) -> Result<(), ControllerError> {
        let count = batch.record_count();
        let built = batch.build().map_err(|source| ControllerError::Batch { offset: self.next_offset, source })?;
        self.bytes.extend_from_slice(&built);
        self.next_offset += Offset::from(count);
        Ok(())
    }
}

/// Parses a snapshot.
pub(super) fn decode(bytes: &[u8]) -> Result<SnapshotContent, ControllerError> {
    let mut image = MetadataImage::default();
    let mut header = None;
    let mut voters: Option<Membership> = None;
    let mut initial_voters = Vec::new();
    let mut offset = 0;

    for batch in batches(bytes) {
        let batch_error = |source| ControllerError::Batch { offset, source };
        let batch = batch.map_err(batch_error)?;
        batch.verify_crc().map_err(batch_error)?;
        let body = batch.body(MAX_BATCH).map_err(batch_error)?;

        for record in body.iter() {
            let record = record.map_err(batch_error)?;
            let Some(value) = record.value else { continue };
            if !batch.is_control() {
                apply(&mut image, value, record.offset)?;
                continue;
            }

            match record.key.and_then(ControlRecordType::from_key) {
                Some(ControlRecordType::SnapshotHeader) => header = control::read_snapshot_header(value)?,
                Some(ControlRecordType::KRaftVoters) => {
                    voters = control::read_membership(value, record.offset)?;
                    initial_voters = control::read_initial_voters(value, record.offset)?;
                }
                _ => {}
            }
        }
        offset = batch.next_offset();
    }

    let position = match (header, voters) {
        (Some(log_ids), Some(voters)) => {
            Some((log_ids.last_entry, StoredMembership::new(log_ids.membership_entry, voters)))
        }
        _ => None,
    };
    Ok(SnapshotContent { image, position, initial_voters })
}

/// Applies one record to the image.
pub(super) fn apply(image: &mut MetadataImage, value: &[u8], offset: Offset) -> Result<(), ControllerError> {
    let record = MetadataRecord::decode(Bytes::copy_from_slice(value))
        .map_err(|source| ControllerError::Record { offset, source })?;
    image.apply(&record).map_err(|source| ControllerError::Image { offset, source })
}

/// Writes a snapshot atomically, and syncs both the file and its directory.
pub(super) fn write(fs: &dyn FileSystem, dir: &Path, id: SnapshotId, bytes: &[u8]) -> Result<(), ControllerError> {
    let path = dir.join(id.name());
    let part = with_suffix(&path, PART);
    let steps = || -> io::Result<()> {
        let file = fs.open(&part, OpenMode::Fresh)?;
        file.write_at(0, &mut [IoSlice::new(bytes)])?;
        file.sync()?;
        fs.rename(&part, &path)?;
        fs.sync_dir(dir)
    };
    steps().map_err(snapshot_error(&id.name()))
}

/// Returns the newest snapshot, if any, and deletes partially written snapshots.
pub(super) fn newest(fs: &dyn FileSystem, dir: &Path) -> Result<Option<(SnapshotId, Bytes)>, ControllerError> {
    let mut newest = None;
    for entry in fs.list(dir).map_err(snapshot_error("the metadata log directory"))?.into_iter().filter(is_log_file) {
        if entry.name.ends_with(PART) {
            remove_if_exists(fs, &dir.join(&entry.name)).map_err(snapshot_error(&entry.name))?;
        }
        newest = newest.max(SnapshotId::from_name(&entry.name));
    }

    let Some(id) = newest else { return Ok(None) };
    Ok(read(fs, dir, id)?.map(|bytes| (id, bytes)))
}

/// Returns the verified bytes of a snapshot in `dir`.
pub(super) fn read(fs: &dyn FileSystem, dir: &Path, id: SnapshotId) -> Result<Option<Bytes>, ControllerError> {
    let bytes = read_file(fs, &dir.join(id.name()), MAX_LEN).map_err(snapshot_error(&id.name()))?;
    if let Some(bytes) = &bytes {
        verify(bytes).map_err(|problem| ControllerError::damaged(dir.join(id.name()), problem))?;
    }
    Ok(bytes.map(Bytes::from))
}

/// Checks the CRC of each batch, and that the last batch is the footer.
fn verify(bytes: &[u8]) -> Result<(), String> {
    let mut last = None;
    for batch in batches(bytes) {
        last = Some(batch.and_then(|batch| batch.verify_crc().map(|()| batch)).map_err(|error| error.to_string())?);
    }

    let kind = last.filter(|batch| batch.is_control()).and_then(|batch| {
        let record = batch.records(batch.body_bytes()).next()?.ok()?;
        ControlRecordType::from_key(record.key?)
    });
    match kind {
        Some(ControlRecordType::SnapshotFooter) => Ok(()),
        _ => Err(format!("the snapshot ends at byte {} without a footer", bytes.len())),
    }
}

/// Removes the snapshots that are older than `id`.
pub(super) fn remove_older(fs: &dyn FileSystem, dir: &Path, id: SnapshotId) -> Result<(), ControllerError> {
    for entry in fs.list(dir).map_err(snapshot_error("the metadata log directory"))?.into_iter().filter(is_log_file) {
        if SnapshotId::from_name(&entry.name).is_some_and(|other| other < id) {
            remove_if_exists(fs, &dir.join(&entry.name)).map_err(snapshot_error(&entry.name))?;
        }
    }
    Ok(())
}

fn snapshot_error(name: &str) -> impl FnOnce(io::Error) -> ControllerError + use<> {
    let name = name.to_owned();
    move |source| ControllerError::Snapshot { name, source }
}
