//! Tracks damage: offset ranges whose records are corrupt or missing on this disk.
//!
//! A damaged log stays usable. It accepts appends and serves all undamaged offsets, but is neither compacted nor
//! uploaded. Damage is ignored once the log start offset has passed it.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use strandline_common::ids::Offset;

use super::error::StorageError;
use super::log::{Log, LogReader};
use super::retention::RemovedSegments;

/// A part of a segment that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("offsets {} to {} are damaged in {} at byte {}: {reason}", offsets.start, offsets.end - 1, path.display(), bytes.start)]
pub struct CorruptSegmentRange {
    /// The segment's file.
    pub path: PathBuf,
    /// The damaged part of the file.
    pub bytes: Range<u64>,
    /// The offsets stored in the damaged bytes. Reading can resume at the end of this range.
    pub offsets: Range<Offset>,
    /// A description of the corruption.
    pub reason: String,
    /// Whether the whole file is missing.
    pub is_missing: bool,
    /// Whether the bytes are intact, but the outcome of their transaction is lost.
    pub is_in_doubt: bool,
}

impl CorruptSegmentRange {
    /// Describes the damage and its remedies, for a log that no other replica can repair.
    pub fn with_advice(&self) -> String {
        let data_dir = self.path.ancestors().nth(2).unwrap_or(Path::new(".")).display();
        format!(
            "{self}. Resume reading at offset {}, or stop the broker and run `strandline verify {data_dir}`, adding \
             --drop-damaged to discard the damaged records",
            self.offsets.end
        )
    }

    /// Returns the corrupt range that an I/O error carries, if any.
    pub(crate) fn from_io_error(error: &io::Error) -> Option<&CorruptSegmentRange> {
        error.get_ref()?.downcast_ref().map(|SegmentCorruptionError(damage)| damage)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{}", .0.with_advice())]
struct SegmentCorruptionError(CorruptSegmentRange);

impl From<CorruptSegmentRange> for io::Error {
    fn from(damage: CorruptSegmentRange) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, SegmentCorruptionError(damage))
    }
}

impl LogReader {
    /// Returns the damage that has been found so far, in offset order. Does not access the disk.
    pub fn damage(&self) -> Vec<CorruptSegmentRange> {
        let view = self.view();
        let all = view.segments.iter().flat_map(|segment| segment.damage());
        all.filter(|damage| damage.offsets.end > view.local_log_start).collect()
    }

    /// Returns the first surviving offset if the only damage is that the oldest segment files are missing, as they are
    /// after an operator has deleted them to free space.
    pub fn missing_before(&self) -> Option<Offset> {
        let view = self.view();
        let surviving = view.segments.iter().find(|segment| !segment.is_missing())?;
        let damage_end = self.damage().last()?.offsets.end;
        (surviving.size() > 0 && damage_end <= surviving.base_offset()).then(|| surviving.base_offset())
    }
}

impl Log {
    /// Returns the first damage that has been found so far.
    pub fn damage(&self) -> Option<CorruptSegmentRange> {
        if !self.file_cache.integrity().has_found_damage() {
            return None;
        }
        self.reader().damage().into_iter().next()
    }

    /// Treats missing leading segments as if retention had deleted them, provided that the cleanup policy allows
    /// deletion. Returns the discarded range.
    ///
    /// # Errors
    /// File system errors.
    pub fn accept_missing_start(&mut self) -> Result<Option<CorruptSegmentRange>, StorageError> {
        if !self.config.delete {
            return Ok(None);
        }
        let Some(mut damage) = self.damage() else { return Ok(None) };
        let Some(start) = self.reader().missing_before() else { return Ok(None) };

        let mut removed = RemovedSegments::new(self, Vec::new());
        while self.segments[0].base_offset() < start {
            self.remove_first(&mut removed)?;
        }
        self.restore_manifest();
        removed.delete()?;

        damage.offsets.end = start;
        Ok(Some(damage))
    }
}
