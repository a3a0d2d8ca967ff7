//! Dumps offset and time indexes, and checks them against the segment in the same directory.
//!
//! An index that a broker has open may end in preallocated zeros, which are not shown.

use std::fs;
use std::io;
use std::path::Path;

use strandline_common::ids::Offset;
use strandline_log::offset_index::{self, OffsetIndex};
use strandline_log::time_index::{self, TimeIndex};

use super::super::Failure;
use super::super::output::counted;
use super::fields::{Fields, NO_PREFIX, Value};
use super::segment::Segment;
use super::{Findings, offset_in_name};

struct IndexFile {
    base_offset: Offset,
    /// The encoded entries, without the trailing zeros.
    entries: Vec<u8>,
}

fn read(path: &Path, entry_len: usize, findings: &mut Findings) -> Result<IndexFile, Failure> {
    let base = offset_in_name(path).ok_or("its name must begin with the base offset, in 20 digits")?;
    let mut bytes = fs::read(path)?;
    let extra = bytes.len() % entry_len;
    if extra != 0 {
        findings.problems.push(format!("found {extra} bytes after the last complete entry"));
    }

    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(used.next_multiple_of(entry_len).min(bytes.len() - extra));
    Ok(IndexFile { base_offset: base, entries: bytes })
}

/// Opens the segment that an index belongs to, if it exists.
fn segment_beside(path: &Path, base: Offset, findings: &mut Findings) -> Result<Option<Segment>, Failure> {
    let beside = path.with_file_name(format!("{base:020}.log"));
    match fs::exists(&beside) {
        Ok(true) => Segment::open(&beside, None).map(Some),
        Ok(false) => {
            findings.notes.push(format!("the entries are not checked, because {} is missing", beside.display()));
            Ok(None)
        }
        Err(error) => Err(io_failure(&beside, &error)),
    }
}

fn io_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::Message(format!("{}: {error}", path.display()))
}

/// Prints and checks an offset index.
pub(super) fn dump_offsets(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let IndexFile { base_offset: base, entries: bytes } = read(path, offset_index::ENTRY_LEN, findings)?;
    let mut segment = segment_beside(path, base, findings)?;

    let mut count = 0;
    let mut previous = None::<offset_index::OffsetIndexEntry>;
    for entry in OffsetIndex::new(base, &bytes).entries() {
        count += 1;
        fields.begin("entry", NO_PREFIX)?;
        fields.add("offset", Value::Int(entry.offset))?;
        fields.add("position", Value::Int(entry.position.into()))?;
        fields.end()?;

        if previous.is_some_and(|previous| entry.offset <= previous.offset || entry.position <= previous.position) {
            findings.problems.push(format!("offset {} at position {} does not ascend", entry.offset, entry.position));
        }
        previous = Some(entry);

        let Some(segment) = &mut segment else { continue };
        match segment.find(|position, _| position >= u64::from(entry.position))? {
            Some((position, batch)) if position == u64::from(entry.position) => {
                let first = batch.base_offset();
                let last = batch.last_offset();
                if !(first..=last).contains(&entry.offset) {
                    findings.problems.push(format!(
                        "the entry of offset {} has position {position}, where offsets {first} to {last} are",
                        entry.offset
                    ));
                }
            }
            _ => findings.problems.push(format!("no batch begins at position {}", entry.position)),
        }
    }

    findings.summary = format!(", {}", counted(count, "entry", "entries"));
    Ok(())
}

/// Prints and checks a time index.
pub(super) fn dump_times(path: &Path, fields: &mut Fields<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let IndexFile { base_offset: base, entries: bytes } = read(path, time_index::ENTRY_LEN, findings)?;
    let mut segment = segment_beside(path, base, findings)?;

    let mut count = 0;
    let mut previous = None::<time_index::TimeIndexEntry>;
    for entry in TimeIndex::new(base, &bytes).entries() {
        count += 1;
        fields.begin("entry", NO_PREFIX)?;
        fields.add("timestamp", Value::Int(entry.timestamp))?;
        fields.add("offset", Value::Int(entry.offset))?;
        fields.end()?;

        if previous.is_some_and(|previous| entry.timestamp <= previous.timestamp || entry.offset <= previous.offset) {
            findings.problems.push(format!("timestamp {} of offset {} does not ascend", entry.timestamp, entry.offset));
        }
        previous = Some(entry);

        let Some(segment) = &mut segment else { continue };
        match segment.find(|_, batch| batch.last_offset() >= entry.offset)? {
            Some((_, batch)) if batch.base_offset() <= entry.offset => {
                if batch.max_timestamp() != entry.timestamp {
                    findings.problems.push(format!(
                        "the entry of offset {} has timestamp {}, but its batch has {}",
                        entry.offset,
                        entry.timestamp,
                        batch.max_timestamp()
                    ));
                }
            }
            _ => findings.problems.push(format!("offset {} is not in the segment", entry.offset)),
        }
    }

    findings.summary = format!(", {}", counted(count, "entry", "entries"));
    Ok(())
}
