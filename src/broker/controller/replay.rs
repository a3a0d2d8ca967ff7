//! Reads the metadata of a single-node cluster without starting its controller.

use strandline_common::ids::Timestamp;
use strandline_log::LogDir;
use strandline_metadata::Image;

use super::journal::Journal;
use super::types::Content;
use super::{ControllerError, SnapshotLimits, Voter, batches};

/// Returns the image after all entries of the metadata log. Opening the log may repair it.
///
/// # Errors
/// File system errors, and damage.
pub fn replay_metadata(dir: &LogDir, node: &Voter, now: Timestamp) -> Result<Image, ControllerError> {
    let (journal, restored) = Journal::open(dir, node, now, SnapshotLimits { bytes: u64::MAX, interval_ms: 0 })?;
    let mut image = restored.image;
    let first = restored.last.map_or(0, |last| last.index + 1);
    for entry in journal.entries(first..u64::MAX, usize::MAX)? {
        if matches!(entry.content, Content::Blank | Content::Membership(_)) {
            continue;
        }
        let base_offset = batches::parse(&entry.batch, -1)?.base_offset();
        for (offset, record) in (base_offset..).zip(Journal::records_of(&entry)?.iter()) {
            image.apply(record).map_err(|source| ControllerError::Image { offset, source })?;
        }
    }
    Ok(image)
}
