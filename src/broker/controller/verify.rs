//! Checks the metadata files before the log is opened, because crash recovery would truncate the log at any corruption.
//!
//! | File | It is damaged if |
//! |---|---|
//! | the newest snapshot | a CRC is wrong, its footer is missing, or the log begins after it |
//! | the segments | their valid batches end before the committed offset, or before their end after a clean shutdown |
//! | a batch header, which has no CRC | its offset skips ahead, or its term contradicts the previous entry or the vote |
//! | the vote | it cannot be parsed |
//!
//! A crash causes none of these: it only tears entries after the committed offset.

use std::io;
use std::path::{Path, PathBuf};

use strandline_common::ids::{LeaderEpoch, Offset};
use strandline_log::StorageError;
use strandline_log::dir::CLEAN_SHUTDOWN;
use strandline_log::fs::{FileSystem, read_file};
use strandline_record::{Batch, batches};

use super::bootstrap::metadata_dir;
use super::committed::{self, RaftCommitPosition};
use super::error::ControllerError;
use super::snapshot::{self, SnapshotId};
use super::types::epoch;
use super::{from_kafka, vote};

/// Returns [`ControllerError::Damaged`] for the first damaged file. Does not modify any file.
pub fn verify_metadata(fs: &dyn FileSystem, root: &Path, was_clean: bool) -> Result<(), ControllerError> {
    let outer_dir = metadata_dir(root);
    let dir = from_kafka::node_log_dir(fs, &outer_dir)?;
    let files = match fs.list(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        files => files.map_err(StorageError::io("listing", &dir))?,
    };

    let snapshot_id = files.iter().filter_map(|file| SnapshotId::from_name(&file.name)).max();
    if let Some(id) = snapshot_id {
        snapshot::read(fs, &dir, id)?;
    }
    let snapshot_end = snapshot_id.map_or(0, |id| id.offset);

    let segment_of = |name: &str| Some((strandline_log::ownership::segment_base(name)?, dir.join(name)));
    let mut segments: Vec<(Offset, PathBuf)> = files.iter().filter_map(|file| segment_of(&file.name)).collect();
    segments.sort_unstable();
    let log_start = segments.first().map_or(0, |(base, _)| *base);
    if log_start > snapshot_end {
        let problem = format!("the snapshot or segment with offsets {snapshot_end} to {} is missing", log_start - 1);
        return Err(ControllerError::damaged(dir, problem));
    }

    let committed_end = RaftCommitPosition::read(fs, &dir).end_offset;
    // Only the term is needed, which does not depend on the local node ID.
    let no_node_id = -1;
    let vote_term = vote::read(fs, &dir, no_node_id)?.map(|vote| epoch(vote.leader_id.term));
    let mut scan = MetadataLogVerifier { end_offset: log_start, snapshot_end, term: None, vote_term };
    let invalid = scan.run(fs, &segments)?;

    // In a data directory taken over from Kafka, the clean-shutdown marker may have been written by Kafka.
    let was_clean = was_clean && dir == outer_dir;
    let end = scan.end_offset.max(snapshot_end);

    // Each of these files rules out a crash as the cause. Without them, recovery truncates the log.
    let mut evidence = Vec::new();
    evidence.extend((end < committed_end).then(|| dir.join(committed::FILE)));
    evidence.extend((was_clean && invalid.is_some()).then(|| root.join(CLEAN_SHUTDOWN)));
    if evidence.is_empty() {
        return Ok(());
    }

    let InvalidData { path, problem } = invalid.unwrap_or_else(|| {
        let path = segments.pop().map_or(dir, |(_, path)| path);
        let problem = format!(
            "the metadata log has lost committed changes: the log ends at offset {end}, but was committed up to \
             {committed_end}"
        );
        InvalidData { path, problem }
    });
    Err(ControllerError::Damaged { path, problem, removable: if end > 0 { evidence } else { Vec::new() } })
}

/// The first invalid data in the metadata log.
struct InvalidData {
    path: PathBuf,
    problem: String,
}

/// A pass over the batches of all segments.
struct MetadataLogVerifier {
    /// The offset after the last valid batch.
    end_offset: Offset,
    snapshot_end: Offset,
    /// The term of the last valid batch after the snapshot.
    term: Option<LeaderEpoch>,
    vote_term: Option<LeaderEpoch>,
}

impl MetadataLogVerifier {
    /// Finds the first invalid data. Returns an error instead if a crash cannot explain it.
    fn run(
        &mut self,
        fs: &dyn FileSystem,
        segments: &[(Offset, PathBuf)],
    ) -> Result<Option<InvalidData>, ControllerError> {
        for (base, path) in segments {
            if *base != self.end_offset {
                let problem = format!("the previous segment ends at offset {}", self.end_offset);
                return Ok(Some(InvalidData { path: path.clone(), problem }));
            }

            let bytes = read_file(fs, path, usize::MAX).map_err(StorageError::io("reading", path))?.unwrap_or_default();
            for batch in batches(&bytes) {
                match batch.and_then(|batch| batch.verify_crc().map(|()| batch)) {
                    Err(error) => {
                        return Ok(Some(InvalidData {
                            path: path.clone(),
                            problem: self.describe(&error.to_string()),
                        }));
                    }
                    // A torn write can zero just the base offset, which the CRC does not cover.
                    Ok(batch) if batch.base_offset() < self.end_offset => {
                        let problem = format!("it has offset {}", batch.base_offset());
                        return Ok(Some(InvalidData { path: path.clone(), problem: self.describe(&problem) }));
                    }
                    Ok(batch) => self
                        .accept_batch(&batch)
                        .map_err(|problem| ControllerError::damaged(path, self.describe(&problem)))?,
                }
            }
        }
        Ok(None)
    }

    /// Checks that a batch follows the previous one in offset and term, and advances past it.
    fn accept_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        if batch.base_offset() != self.end_offset {
            return Err(format!("it has offset {}", batch.base_offset()));
        }

        // A log without a vote may predate the quorum, and its epochs follow other rules.
        if self.end_offset >= self.snapshot_end
            && let Some(vote_term) = self.vote_term
        {
            let term = batch.partition_leader_epoch();
            if !(0..=vote_term).contains(&term) {
                return Err(format!("it has term {term}, but {} has term {vote_term}", vote::FILE));
            }
            // Each term begins with a control batch.
            let previous = self.term.replace(term).unwrap_or(term);
            if term < previous || term > previous && !batch.is_control() {
                return Err(format!("it has term {term}, but the previous batch has term {previous}"));
            }
        }

        self.end_offset = batch.next_offset();
        Ok(())
    }

    fn describe(&self, problem: &str) -> String {
        format!("the batch at offset {} is invalid: {problem}", self.end_offset)
    }
}
