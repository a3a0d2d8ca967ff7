//! Salvage: rewrites the damaged segments of a stopped broker without their damaged batches.
//!
//! All other records keep their offsets. An empty batch is written at the end of each dropped range, so that readers
//! and followers advance past the range and no offset is reused. Dropped abort markers are recreated from the
//! transaction index.
//!
//! Crash: the original is preserved as `BASE.log.damaged` before its replacement is renamed into place. The segment's
//! manifest entry is cleared first, so the log opens whether a crash leaves the old or the new file.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Offset};
use strandline_record::{Batch, BatchBuilder, BatchOptions, EndTxnMarker};

use super::digest::ExpectedSegmentContents;
use super::error::{ReadError, StorageError};
use super::fs::{File, FileSystem, OpenMode, remove_if_exists, share_or_copy, with_suffix};
use super::leader_epoch::LeaderEpochs;
use super::log::LogReader;
use super::manifest::LogManifest;
use super::read_only::ReadOnlyLog;
use super::segment::Segment;
use super::segment_checkpoint::SegmentCheckpoint;

/// The number of bytes to copy at a time.
const COPY_BYTES: u64 = 1 << 20;
/// The timestamp of the batches that replace a dropped range.
const SUBSTITUTE_TIMESTAMP: i64 = -1;

impl LogReader {
    /// Returns whether a salvage has dropped records before `end`. Reads the header of every batch.
    ///
    /// # Errors
    /// Same as [`LogReader::read`].
    pub fn was_salvaged(&self, end: Offset) -> Result<bool, ReadError> {
        let mut batches = self.clone().without_crc_checks().batches(self.local_log_start_offset()..end);
        while let Some(batch) = batches.next_batch()? {
            let has_data = batch.record_count() > 0 && !batch.is_control();
            if !has_data && batch.max_timestamp() == SUBSTITUTE_TIMESTAMP {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl ReadOnlyLog {
    /// Drops the damage that has been found, writing through `fs`. The caller must hold the data directory's lock.
    /// Returns the paths of the preserved originals.
    ///
    /// # Errors
    /// File system errors. Segments that were rewritten before the failure stay rewritten.
    pub fn drop_damaged(self, fs: &dyn FileSystem) -> Result<Vec<PathBuf>, StorageError> {
        let mut originals = Vec::new();
        for segment in self.reader.view().segments.iter().filter(|segment| segment.is_damaged()) {
            let path = segment.path();
            let dir = path.parent().unwrap_or(Path::new("."));
            let replacement = with_suffix(&path, ".tmp");
            let epochs = LeaderEpochs::load(fs, dir).ok().flatten().unwrap_or_default();
            let size = fs
                .open(&replacement, OpenMode::Fresh)
                .and_then(|file| self.write_intact(segment, &epochs, file.as_ref()))
                .map_err(StorageError::io("writing", &replacement))?;

            if !segment.is_missing() {
                originals.push(keep_original(fs, &path).map_err(StorageError::io("copying", &path))?);
            }

            // Reset the manifest entry before replacing the file, so that it is valid for either file after a crash.
            let mut manifest = LogManifest::read(fs, dir)?;
            let index = manifest.segments.iter().position(|entry| entry.summary.base_offset == segment.base_offset());
            if let Some(index) = index {
                manifest.segments[index].summary = ExpectedSegmentContents::empty(segment.base_offset());
            }
            manifest.write(fs, dir)?;
            SegmentCheckpoint::remove(fs, dir)?;
            crate::time_bounds::file::remove(fs, dir)?;

            segment.close();
            let install = || {
                segment.paths()[1..].iter().try_for_each(|index| remove_if_exists(fs, index))?;
                fs.rename(&replacement, &path)?;
                fs.sync_dir(dir)
            };
            install().map_err(StorageError::io("replacing", &path))?;

            if let Some(index) = index {
                let entry = &mut manifest.segments[index];
                entry.summary = segment.summary();
                entry.summary.size = size;
                entry.summary.digest = None;
                entry.is_damaged = false;
                manifest.write(fs, dir)?;
            }
        }
        Ok(originals)
    }

    /// Writes the intact batches of `segment` to `file`, with substitutes for the damaged ranges. Syncs the file and
    /// returns its size.
    fn write_intact(&self, segment: &Segment, epochs: &LeaderEpochs, file: &dyn File) -> io::Result<u64> {
        let mut size = 0;
        let mut write = |bytes: &[u8]| {
            file.write_at(size, &mut [IoSlice::new(bytes)])?;
            size += bytes.len() as u64;
            io::Result::Ok(())
        };

        let mut position = 0;
        // The final `None` copies the bytes after the last damaged range.
        for damage in segment.damage().into_iter().map(Some).chain([None]) {
            let end = damage.as_ref().map_or(segment.size(), |damage| damage.bytes.start);
            for start in (position..end).step_by(COPY_BYTES as usize) {
                write(&segment.slice(start, end.min(start + COPY_BYTES))?)?;
            }

            let Some(damage) = damage else { break };
            for (offset, bytes) in self.substitute_batches(&damage.offsets).map_err(io::Error::other)? {
                let epoch: LeaderEpoch = epochs.epoch_for(offset).unwrap_or(-1);
                let prefix = Batch::parse(&bytes).map_err(io::Error::other)?.stamped_prefix(offset, epoch);
                write(&prefix)?;
                write(&bytes[prefix.len()..])?;
            }
            position = damage.bytes.end;
        }

        file.sync()?;
        Ok(size)
    }

    /// Returns the substitute batches for `offsets`, as pairs of offset and encoded batch.
    fn substitute_batches(
        &self,
        offsets: &Range<Offset>,
    ) -> Result<Vec<(Offset, Bytes)>, strandline_record::BatchError> {
        let mut substitutes = Vec::new();
        // Without its marker, an aborted transaction would also hide the producer's later records.
        for txn in self.reader.view().aborted_txns.read().iter().filter(|txn| offsets.contains(&txn.last_offset)) {
            let at_least_one_batch = true;
            let first = self.reader.read(txn.first_offset, 1, Offset::MAX, at_least_one_batch).map(|read| read.records);
            let epoch = Batch::parse(&first.unwrap_or_default()).map_or(0, |batch| batch.producer_epoch().max(0));
            let marker = EndTxnMarker { committed: false, coordinator_epoch: 0 };
            substitutes.push((txn.last_offset, marker.build(SUBSTITUTE_TIMESTAMP, txn.producer_id, epoch)?));
        }

        // End the range with an empty batch, so that readers advance past the lost offsets.
        let last_offset = offsets.end - 1;
        if !offsets.is_empty() && substitutes.last().is_none_or(|(offset, _)| *offset < last_offset) {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.append(SUBSTITUTE_TIMESTAMP, None, None, std::iter::empty());
            substitutes.push((last_offset, Batch::parse(&builder.build()?)?.emptied()));
        }
        Ok(substitutes)
    }
}

/// Preserves a file under a name that no earlier salvage has used.
fn keep_original(fs: &dyn FileSystem, path: &Path) -> io::Result<PathBuf> {
    let mut kept = with_suffix(path, ".damaged");
    while fs.stat(&kept)?.is_some() {
        kept = with_suffix(&kept, ".damaged");
    }

    share_or_copy(fs, path, &kept, None)?;
    fs.open(&kept, OpenMode::Create)?.sync()?;
    Ok(kept)
}
