//! `segment-checkpoint`: the state of a log at a recovery point inside a segment, from which crash recovery resumes.
//!
//! ```text
//! 0     4         6             14           22     26         30             38           46          54
//! +-----+---------+-------------+------------+------+----------+--------------+------------+-----------+---------
//! | CRC | version | base offset | end offset | size | tail CRC | offset index | time index | txn index | producers
//! +-----+---------+-------------+------------+------+----------+--------------+------------+-----------+---------
//! ```
//! All numbers are big endian, and the first CRC-32C covers the rest of the file. The offset and time indexes each have
//! a length and a CRC, and the transaction index has a length. `producers` is the length of a producer snapshot, the
//! snapshot, and its history.
//!
//! Crash: the file is written only after everything that it describes is synced, and is removed before a truncation.
//! The file itself is not fsynced, because it is only an optimization: if it is missing, corrupt or inconsistent with
//! the segment's files, the whole segment is scanned. This also handles a log that Kafka or an earlier release has
//! since modified.

use std::io;
use std::path::Path;

use bytes::{Buf, BufMut};
use strandline_common::checksum::crc32c;
use strandline_common::ids::Offset;

use super::error::StorageError;
use super::fs::file_cache::FileCache;
use super::fs::{FileSystem, FsyncMode, read_file, remove_if_exists, replace_file};
use super::index_file::FilePrefixChecksum;
use super::log::Log;
use super::producer_state::ProducerStates;
use super::segment::{self, Segment, TXN_INDEX};
use super::{producer_history, producer_snapshot, transaction_index};

/// The file's name.
pub(super) const FILE: &str = "segment-checkpoint";
const VERSION: u16 = 0;
/// The minimum growth between checkpoints. For less data, scanning after a crash is cheaper than syncing.
const MIN_GROWTH_BYTES: u64 = 1 << 20;
/// The number of trailing bytes that are checksummed to identify the segment's contents.
const TAIL_BYTES: u64 = 4096;

/// A synced prefix of a segment, and the producer state at its end.
#[derive(Debug, Clone)]
pub(super) struct SegmentCheckpoint {
    pub(super) base_offset: Offset,
    pub(super) end_offset: Offset,
    pub(super) size: u32,
    tail_crc: u32,
    indexes: [FilePrefixChecksum; 2],
    txn_index_len: u64,
    pub(super) producers: ProducerStates,
}

impl SegmentCheckpoint {
    /// Reads the checkpoint of the log in `dir`. Returns `None` if it is missing or damaged.
    pub(super) fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Option<SegmentCheckpoint>, StorageError> {
        let path = dir.join(FILE);
        let max_len = producer_snapshot::MAX_LEN + producer_history::MAX_LEN;
        let bytes = read_file(fs, &path, max_len).map_err(StorageError::io("reading", &path))?;
        Ok(bytes.and_then(|bytes| SegmentCheckpoint::decode(&bytes)))
    }

    /// Durably removes the checkpoint of the log in `dir`, so that it is never applied to records written later.
    pub(super) fn remove(fs: &dyn FileSystem, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(FILE);
        if fs.stat(&path).map_err(StorageError::io("reading", &path))?.is_none() {
            return Ok(());
        }
        remove_if_exists(fs, &path).and_then(|()| fs.sync_dir(dir)).map_err(StorageError::io("removing", &path))
    }

    /// Resets the indexes of `segment` to the checkpoint. Returns `false` if any of the segment's files does not match
    /// the checkpoint.
    pub(super) fn restore(&self, cache: &FileCache, dir: &Path, segment: &Segment) -> io::Result<bool> {
        let size = u64::from(self.size);
        let is_intact = size <= segment.size()
            && tail_crc(segment, size)? == self.tail_crc
            && txn_index_len(cache.fs().as_ref(), dir, self.base_offset)? >= self.txn_index_len
            && transaction_index::load(cache, dir, self.base_offset).is_ok();
        Ok(is_intact && segment.restore_indexes(self.indexes)?)
    }

    fn encode(&self) -> Vec<u8> {
        // The first four bytes are reserved for the CRC of the rest.
        let mut bytes = vec![0; 4];
        bytes.put_u16(VERSION);
        bytes.put_i64(self.base_offset);
        bytes.put_i64(self.end_offset);
        bytes.put_u32(self.size);
        bytes.put_u32(self.tail_crc);
        for index in self.indexes {
            bytes.put_u32(index.len as u32);
            bytes.put_u32(index.crc);
        }
        bytes.put_u64(self.txn_index_len);

        let snapshot = producer_snapshot::encode(&self.producers);
        bytes.put_u32(snapshot.len() as u32);
        bytes.extend(snapshot);
        bytes.extend(producer_history::encode(&self.producers).unwrap_or_default());

        let crc = crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<SegmentCheckpoint> {
        // The fixed-size fields, from the CRC to the snapshot length, occupy 58 bytes.
        let (mut header, producer_bytes) = bytes.split_at_checked(58)?;
        if header.get_u32() != crc32c(&bytes[4..]) || header.get_u16() != VERSION {
            return None;
        }

        let base_offset = header.get_i64();
        let end_offset = header.get_i64();
        let size = header.get_u32();
        let tail_crc = header.get_u32();
        let indexes = [(); 2].map(|()| FilePrefixChecksum { len: header.get_u32() as usize, crc: header.get_u32() });
        let txn_index_len = header.get_u64();

        let (snapshot, history) = producer_bytes.split_at_checked(header.get_u32() as usize)?;
        let mut producers = producer_snapshot::decode(snapshot).ok()?;
        if !history.is_empty() {
            producers.add_history(producer_history::decode(history).ok()?);
        }

        let is_consistent = base_offset < end_offset && producers.end() <= end_offset;
        is_consistent.then_some(SegmentCheckpoint {
            base_offset,
            end_offset,
            size,
            tail_crc,
            indexes,
            txn_index_len,
            producers,
        })
    }
}

impl Log {
    /// Captures the state at the log end, if the active segment has grown enough since its last checkpoint.
    pub(super) fn capture_checkpoint(&self) -> Result<Option<SegmentCheckpoint>, StorageError> {
        let fs = self.file_cache.fs().as_ref();
        let segment = self.active_segment();
        let growth = segment.size() - self.active.checkpointed_size;
        let is_due = growth > MIN_GROWTH_BYTES.min(self.config.segment_bytes / 4);
        // In an object store, each checkpoint would cost an upload.
        if !is_due || self.has_failed || segment.is_damaged() || fs.remote().is_some() {
            return Ok(None);
        }

        let capture = || -> io::Result<Option<SegmentCheckpoint>> {
            let Some(indexes) = segment.index_fingerprints()? else { return Ok(None) };
            Ok(Some(SegmentCheckpoint {
                base_offset: segment.base_offset(),
                end_offset: self.log_end,
                size: segment.size() as u32,
                tail_crc: tail_crc(segment, segment.size())?,
                indexes,
                txn_index_len: txn_index_len(fs, &self.dir, segment.base_offset())?,
                producers: self.producers.clone(),
            }))
        };
        capture().map_err(StorageError::io("reading", &segment.path()))
    }

    /// Writes a checkpoint whose records are synced.
    pub(super) fn write_checkpoint(&mut self, checkpoint: &SegmentCheckpoint) -> Result<(), StorageError> {
        debug_assert!(checkpoint.end_offset <= self.recovery_point, "a checkpoint describes only synced records");

        let path = self.dir.join(FILE);
        replace_file(self.file_cache.fs().as_ref(), &path, &checkpoint.encode(), FsyncMode::Lazy)
            .map_err(StorageError::io("writing", &path))?;
        if checkpoint.base_offset == self.active_segment().base_offset() {
            self.active.checkpointed_size = checkpoint.size.into();
        }
        Ok(())
    }

    /// Checkpoints a cleanly closed log, so that a crash soon after the next startup does not rescan it.
    ///
    /// # Errors
    /// File system errors. The log stays cleanly closed.
    pub fn checkpoint_closed(&mut self) -> Result<(), StorageError> {
        if !self.is_closed || self.is_unsynced() {
            return Ok(());
        }

        let checkpoint = self.capture_checkpoint();
        self.active_segment().close();
        checkpoint?.map_or(Ok(()), |checkpoint| self.write_checkpoint(&checkpoint))
    }
}

fn tail_crc(segment: &Segment, size: u64) -> io::Result<u32> {
    Ok(crc32c(&segment.slice(size.saturating_sub(TAIL_BYTES), size)?))
}

fn txn_index_len(fs: &dyn FileSystem, dir: &Path, base_offset: Offset) -> io::Result<u64> {
    Ok(fs.stat(&segment::path(dir, base_offset, TXN_INDEX))?.map_or(0, |stat| stat.len))
}
