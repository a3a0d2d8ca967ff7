//! Tracks a segment's expected contents and its damaged ranges.
//!
//! Every inconsistency is handled the same way: the whole segment is scanned ([`Segment::diagnose`]), its damaged
//! ranges are recorded, and its indexes are rebuilt from the valid batches. The failed operation is then retried. It
//! succeeds if only an index was wrong, and otherwise fails with the exact damaged range.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use strandline_common::blocking::{DiskMutex, in_place};
use strandline_common::ids::Offset;

use super::indexes::IndexBuilder;
use super::{BatchInfo, Segment};
use crate::damage::CorruptSegmentRange;
use crate::digest::ExpectedSegmentContents;
use crate::fs::OpenMode;
use crate::scanner::SegmentScanner;
use crate::trust::VerifiedSegmentRanges;

/// The verification state of a segment.
#[derive(Debug)]
pub(super) struct SegmentIntegrity {
    pub(super) state: Mutex<SegmentIntegrityState>,
    /// Held during a diagnosis, so that concurrent readers share one scan.
    diagnosis_lock: DiskMutex<()>,
    diagnosis_count: AtomicU64,
    /// Whether the log is removing or replacing the file, in which case its path may refer to a different file or to
    /// none.
    is_detached: AtomicBool,
    /// Whether no open log owns the file, in which case it may legitimately be deleted.
    is_unowned: AtomicBool,
}

#[derive(Debug, Clone)]
pub(super) struct SegmentIntegrityState {
    pub(super) summary: ExpectedSegmentContents,
    pub(super) damage: Vec<CorruptSegmentRange>,
    pub(super) verified_ranges: VerifiedSegmentRanges,
    /// Whether the segment has offset gaps and its offsets have not been checked against the digest since startup.
    pub(super) needs_hash_check: bool,
}

impl SegmentIntegrityState {
    /// Adds damaged ranges, and merges those that overlap.
    fn add_damage(&mut self, ranges: Vec<CorruptSegmentRange>) {
        self.damage.extend(ranges);
        self.damage.sort_by_key(|damage| damage.bytes.start);
        self.damage.dedup_by(|next, kept| {
            let overlaps = next.bytes.start < kept.bytes.end;
            if overlaps {
                kept.bytes.end = kept.bytes.end.max(next.bytes.end);
                kept.offsets.end = kept.offsets.end.max(next.offsets.end);
                kept.is_missing |= next.is_missing;
                kept.is_in_doubt |= next.is_in_doubt;
            }
            overlaps
        });
    }
}

impl SegmentIntegrity {
    pub(super) fn new(base_offset: Offset, size: u64) -> SegmentIntegrity {
        let summary = match size {
            0 => ExpectedSegmentContents::empty(base_offset),
            _ => ExpectedSegmentContents { base_offset, end_offset: Offset::MAX, size, digest: None },
        };
        let verified_ranges = VerifiedSegmentRanges::default();
        SegmentIntegrity {
            state: Mutex::new(SegmentIntegrityState {
                summary,
                damage: Vec::new(),
                verified_ranges,
                needs_hash_check: false,
            }),
            diagnosis_lock: DiskMutex::new(()),
            diagnosis_count: AtomicU64::new(0),
            is_detached: AtomicBool::new(false),
            is_unowned: AtomicBool::new(false),
        }
    }
}

/// Where a segment's expected contents come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SummarySource {
    /// They were just computed from the segment's file, so they are known to match it.
    File,
    Manifest,
}

impl Segment {
    /// Returns the segment's expected contents.
    pub(crate) fn summary(&self) -> ExpectedSegmentContents {
        self.integrity.state.lock().summary.clone()
    }

    /// Sets the segment's expected contents.
    pub(crate) fn set_summary(&self, summary: ExpectedSegmentContents, source: SummarySource) {
        let mut state = self.integrity.state.lock();
        state.needs_hash_check =
            source == SummarySource::Manifest && summary.digest.as_ref().is_some_and(|digest| digest.has_gaps);
        state.summary = summary;
    }

    /// Extends `summary`, which describes a prefix of the segment, to all published batches.
    pub(crate) fn summarize(&self, mut summary: ExpectedSegmentContents) -> io::Result<ExpectedSegmentContents> {
        self.walk_to_end(summary.size as u32, |batch| summary.push(&batch))?;
        Ok(summary)
    }

    /// Adds a batch that has been written to the file.
    pub(crate) fn record_append(&self, batch: &BatchInfo) {
        let mut state = self.integrity.state.lock();
        state.summary.push(batch);
        state.verified_ranges.record_append(batch.position.into(), self.file_cache.integrity().now());
    }

    /// Returns the damage that has been found so far, in order.
    pub(crate) fn damage(&self) -> Vec<CorruptSegmentRange> {
        self.integrity.state.lock().damage.clone()
    }

    /// Records damage that a scan of this segment cannot find.
    pub(crate) fn add_damage(&self, ranges: Vec<CorruptSegmentRange>) {
        self.integrity.state.lock().add_damage(ranges);
    }

    pub(crate) fn is_damaged(&self) -> bool {
        !self.integrity.state.lock().damage.is_empty()
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.integrity.state.lock().damage.iter().any(|damage| damage.is_missing)
    }

    /// Disables diagnosis. Call this before the file is removed or replaced.
    pub(crate) fn detach(&self) {
        self.integrity.is_detached.store(true, Ordering::SeqCst);
    }

    /// Marks the segment as not owned by an open log, so that reads do not report a missing file as damage.
    pub(crate) fn mark_unowned(&self) {
        self.integrity.is_unowned.store(true, Ordering::Release);
    }

    /// Returns whether the segment still belongs to a log that is open for writing.
    pub(crate) fn is_writable(&self) -> bool {
        !self.integrity.is_detached.load(Ordering::SeqCst) && !self.integrity.is_unowned.load(Ordering::Acquire)
    }

    /// Runs `operation`. If the operation hits an inconsistency, diagnoses the segment and retries once.
    pub(crate) fn with_diagnosis<T>(&self, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let diagnoses = self.integrity.diagnosis_count.load(Ordering::Acquire);
        match operation() {
            Err(error) if self.needs_diagnosis(&error) => {
                self.diagnose_unless_newer(diagnoses)?;
                operation()
            }
            result => result,
        }
    }

    fn needs_diagnosis(&self, error: &io::Error) -> bool {
        match error.kind() {
            io::ErrorKind::InvalidData => CorruptSegmentRange::from_io_error(error).is_none(),
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => {
                !self.integrity.is_unowned.load(Ordering::Acquire)
            }
            _ => false,
        }
    }

    /// Starts a scan. Opens the file by path, so that a deletion is detected even if the old handle is still open.
    pub(crate) fn scanner(&self) -> io::Result<SegmentScanner> {
        // Take the summary before opening the file, which may be created or extended concurrently.
        let summary = self.summary();
        let path = self.path();
        let file = self.file_cache.fs().open(&path, OpenMode::Read);
        SegmentScanner::new(path, file, summary)
    }

    /// Returns the parts of a range that are not in the page cache, in order.
    pub(crate) fn uncached_ranges(&self, bytes: Range<u64>) -> Vec<Range<u64>> {
        self.file_cache.fs().uncached_ranges(&self.path(), bytes)
    }

    /// Evicts a range from the page cache.
    pub(crate) fn drop_cached_pages(&self, bytes: Range<u64>) {
        self.file_cache.fs().drop_pages(self.path(), bytes);
    }

    /// Scans the segment, records its damage and rebuilds its indexes.
    pub(crate) fn diagnose(&self) -> io::Result<()> {
        self.diagnose_unless_newer(u64::MAX)
    }

    /// Scans the segment to locate damage, and rebuilds its indexes. Does nothing if another thread has finished a scan
    /// since the caller read `known_diagnoses`.
    fn diagnose_unless_newer(&self, known_diagnoses: u64) -> io::Result<()> {
        let _diagnosing = self.integrity.diagnosis_lock.lock();
        let is_detached = || self.integrity.is_detached.load(Ordering::SeqCst);
        if self.integrity.diagnosis_count.load(Ordering::Acquire) > known_diagnoses || is_detached() {
            return Ok(());
        }

        let mut scanner = self.scanner()?;
        let mut indexes = IndexBuilder::new(self.base_offset, self.index_interval);
        in_place(|| -> io::Result<()> {
            while let Some(batch) = scanner.next()? {
                indexes.push(&batch);
            }
            Ok(())
        })?;
        if is_detached() {
            return Ok(());
        }

        let damage = scanner.finish().err().unwrap_or_default();
        if damage.is_empty() {
            tracing::warn!(path = %self.path().display(), "rebuilt the damaged indexes of an intact segment");
        } else {
            self.file_cache.integrity().record_damage();
        }
        self.repair_indexes(indexes);
        // Drop the map, which may refer to a file that has since been replaced or truncated.
        self.log.close();

        let mut state = self.integrity.state.lock();
        state.damage.retain(|damage| damage.is_in_doubt);
        state.add_damage(damage);
        state.verified_ranges = VerifiedSegmentRanges::default();
        state.needs_hash_check = false;
        self.integrity.diagnosis_count.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Verifies the whole segment before its bytes are copied. Fails if it is damaged at or after offset `from`.
    pub(crate) fn verify(&self, from: Offset) -> io::Result<()> {
        let mut damage = self.damage();
        // A data directory in an object store checksums each chunk, and a scan would download them all.
        if damage.is_empty() && self.size() > 0 && self.file_cache.fs().remote().is_none() {
            let summary = self.summary();
            let file = match self.log.reader() {
                Err(error) if !self.is_writable() => return Err(error),
                file => file,
            };

            let mut scanner = SegmentScanner::new(self.path(), file, summary)?;
            in_place(|| -> io::Result<()> {
                let mut pass = self.start_pass(0);
                while let Some(batch) = scanner.next()? {
                    pass.advance(batch.size);
                }
                Ok(())
            })?;
            damage = self.record_scan(scanner)?;
        }
        damage.into_iter().find(|damage| damage.offsets.end > from).map_or(Ok(()), |damage| Err(damage.into()))
    }

    /// Records the result of a complete scan, and returns the damage that it found.
    pub(crate) fn record_scan(&self, scanner: SegmentScanner) -> io::Result<Vec<CorruptSegmentRange>> {
        match scanner.finish() {
            Ok(summary) => {
                let mut state = self.integrity.state.lock();
                state.needs_hash_check = false;
                if state.summary.size == summary.size {
                    state.summary.digest = summary.digest;
                }
                Ok(Vec::new())
            }
            Err(damage) => self.diagnose().map(|()| damage),
        }
    }
}
