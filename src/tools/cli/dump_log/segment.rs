//! Segments: the record batches of a `.log` file (or of a Raft snapshot, which has the same format), and their records.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use strandline_common::ids::Offset;
use strandline_record::{
    Batch, BatchError, ControlRecordType, DecompressedBatch, EndTxnMarker, HEADER_LEN, LOG_OVERHEAD, RecordView,
    TimestampType, batch::increment_sequence,
};

use super::super::Failure;
use super::super::output::counted;
use super::fields::{Fields, NO_PREFIX, Value};
use super::{DumpOptions, Findings, offset_in_name};

/// Maximum decompressed size of one batch's records, in bytes.
const MAX_BODY: usize = 256 << 20;

/// A batch's byte position in the file, and the parsed batch.
pub(super) type PositionedBatch<'a> = (u64, Result<Batch<'a>, BatchError>);

/// Reads a segment one batch at a time, because the file may be larger than memory.
pub(super) struct Segment {
    reader: BufReader<File>,
    position: u64,
    len: u64,
    buffer: Vec<u8>,
    /// The position of the batch in the buffer, if there is one.
    current_position: Option<u64>,
}

impl Segment {
    /// Opens the file; at most `max_bytes` of it are read.
    pub(super) fn open(path: &Path, max_bytes: Option<u64>) -> Result<Segment, Failure> {
        let file = File::open(path)?;
        let len = file.metadata()?.len().min(max_bytes.unwrap_or(u64::MAX));
        Ok(Segment {
            reader: BufReader::with_capacity(1 << 20, file),
            position: 0,
            len,
            buffer: Vec::new(),
            current_position: None,
        })
    }

    /// Returns the next batch and its position; `None` at the end. After an error there are no more batches.
    pub(super) fn next(&mut self) -> Result<Option<PositionedBatch<'_>>, Failure> {
        self.current_position = None;
        if !self.read()? {
            return Ok(None);
        }

        let position = self.position;
        let remaining = self.len - self.position;
        let batch = match Batch::parse(&self.buffer) {
            // Only a prefix of a truncated batch was read, so report the bytes left in the file instead of the buffer's
            // size.
            Err(BatchError::Incomplete { needed, .. }) => {
                Err(BatchError::Incomplete { needed, available: usize::try_from(remaining).unwrap_or(usize::MAX) })
            }
            batch => batch,
        };

        match &batch {
            Ok(batch) => {
                self.current_position = Some(position);
                self.position += batch.size_in_bytes() as u64;
            }
            // The next batch boundary is unknown, so treat this position as the end of the file.
            Err(_) => self.len = self.position,
        }
        Ok(Some((position, batch)))
    }

    /// Scans forward from the most recently read batch, inclusive, for the first batch that matches `wanted`. Returns
    /// `None` on reaching the end of the segment or an invalid batch.
    pub(super) fn find(
        &mut self,
        wanted: impl Fn(u64, &Batch<'_>) -> bool,
    ) -> Result<Option<(u64, Batch<'_>)>, Failure> {
        loop {
            if let Some(position) = self.current_position
                && Batch::parse(&self.buffer).is_ok_and(|batch| wanted(position, &batch))
            {
                return Ok(Batch::parse(&self.buffer).ok().map(|batch| (position, batch)));
            }
            if self.next()?.is_none_or(|(_, batch)| batch.is_err()) {
                return Ok(None);
            }
        }
    }

    /// Reads the next batch into the buffer, or only its header if the batch is truncated. Returns `false` at the end
    /// of the file.
    fn read(&mut self) -> Result<bool, Failure> {
        let remaining = self.len - self.position;
        if remaining == 0 {
            self.buffer.clear();
            return Ok(false);
        }

        self.buffer.resize(LOG_OVERHEAD.min(remaining as usize), 0);
        self.reader.read_exact(&mut self.buffer)?;

        // Never allocate for a declared length that exceeds the rest of the file.
        let length = self.buffer.get(LOG_OVERHEAD - 4..).and_then(|bytes| bytes.first_chunk());
        let length = length.map_or(0, |bytes| i32::from_be_bytes(*bytes));
        let size = LOG_OVERHEAD as u64 + u64::from(length.max(0).unsigned_abs());
        let read_len = if size <= remaining { size } else { remaining.min(HEADER_LEN as u64) } as usize;
        if read_len > self.buffer.len() {
            self.buffer.resize(read_len, 0);
            self.reader.read_exact(&mut self.buffer[LOG_OVERHEAD..])?;
        }
        Ok(true)
    }
}

/// Prints and checks a segment.
pub(super) fn dump(
    path: &Path,
    options: DumpOptions,
    fields: &mut Fields<'_>,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let base = offset_in_name(path);
    if let Some(offset) = base {
        let is_snapshot = path.extension().is_some_and(|end| end == "checkpoint");
        let label = if is_snapshot { "Snapshot end offset" } else { "Log starting offset" };
        fields.begin("segment", NO_PREFIX)?;
        fields.add(if fields.is_json() { "startOffset" } else { label }, Value::Int(offset))?;
        fields.end()?;
    }

    let mut check = OffsetOrderCheck::new(base);
    let mut batches = 0u64;
    let mut records = 0u64;
    let mut segment = Segment::open(path, options.max_bytes)?;
    while let Some((position, batch)) = segment.next()? {
        let batch = match batch {
            Ok(batch) => batch,
            // The byte limit may fall in the middle of a batch, which is not damage.
            Err(_) if options.max_bytes.is_some() => break,
            Err(error) => {
                let remaining = std::fs::metadata(path)?.len().saturating_sub(position);
                let problem = format!("found {remaining} invalid bytes at the end, from position {position}: {error}");
                findings.problems.push(problem);
                break;
            }
        };

        batches += 1;
        let crc = batch.verify_crc();
        show_batch(&batch, position, crc.is_ok(), fields)?;
        check.check_batch(&batch, options.shows_records, position, findings);

        if let Err(error) = crc {
            findings.problems.push(format!("at position {position}: {error}"));
        } else if !options.shows_records {
            records += u64::from(batch.record_count().max(0).unsigned_abs());
        } else {
            match batch.body(MAX_BODY) {
                Ok(body) => records += dump_records(&body, position, options, &mut check, fields, findings)?,
                Err(error) => findings.problems.push(format!("at position {position}: {error}")),
            }
        }
    }

    if options.shows_records {
        check.finish(findings);
    }
    findings.summary = match check.first {
        Some(first) => {
            let batches = counted(batches, "batch", "batches");
            let records = counted(records, "record", "records");
            format!(", {batches}, {records}, offsets {first} to {}", check.end)
        }
        None => ", empty".to_owned(),
    };
    Ok(())
}

/// Prints and checks a batch's records, and returns the record count.
fn dump_records(
    body: &DecompressedBatch<'_>,
    position: u64,
    options: DumpOptions,
    check: &mut OffsetOrderCheck,
    fields: &mut Fields<'_>,
    findings: &mut Findings,
) -> Result<u64, Failure> {
    let batch = body.batch();
    let mut count = 0;
    let mut max_timestamp = batch.max_timestamp();
    for record in body.iter() {
        match record {
            Ok(record) => {
                count += 1;
                max_timestamp = max_timestamp.max(record.timestamp);
                check.check_record(record.offset, position, findings);
                show_record(&batch, &record, options, fields)?;
            }
            Err(error) => findings.problems.push(format!("at position {position}: {error}")),
        }
    }

    if max_timestamp > batch.max_timestamp() {
        findings.problems.push(format!(
            "at position {position}: the batch has max timestamp {}, but a record has {max_timestamp}",
            batch.max_timestamp()
        ));
    }
    Ok(count)
}

fn show_batch(batch: &Batch<'_>, position: u64, is_valid: bool, fields: &mut Fields<'_>) -> Result<(), Failure> {
    let codec = batch.codec().map_or("unknown", |codec| codec.name());
    fields.begin("batch", NO_PREFIX)?;
    for (name, value) in [
        ("baseOffset", Value::Int(batch.base_offset())),
        ("lastOffset", Value::Int(batch.last_offset())),
        ("count", Value::Int(batch.record_count().into())),
        ("baseSequence", Value::Int(batch.base_sequence().into())),
        ("lastSequence", Value::Int(batch.last_sequence().into())),
        ("producerId", Value::Int(batch.producer_id())),
        ("producerEpoch", Value::Int(batch.producer_epoch().into())),
        ("partitionLeaderEpoch", Value::Int(batch.partition_leader_epoch().into())),
        ("isTransactional", Value::Bool(batch.is_transactional())),
        ("isControl", Value::Bool(batch.is_control())),
        ("deleteHorizonMs", Value::Optional(batch.delete_horizon())),
        ("position", Value::Int(position as i64)),
        (timestamp_name(batch), Value::Int(batch.max_timestamp())),
        ("size", Value::Int(batch.size_in_bytes() as i64)),
        ("magic", Value::Int(batch.magic().into())),
        ("compresscodec", Value::Word(codec)),
        ("crc", Value::Int(batch.crc().into())),
        ("isvalid", Value::Bool(is_valid)),
    ] {
        fields.add(name, value)?;
    }
    fields.end()
}

fn show_record(
    batch: &Batch<'_>,
    record: &RecordView<'_>,
    options: DumpOptions,
    fields: &mut Fields<'_>,
) -> Result<(), Failure> {
    let size = |bytes: Option<&[u8]>| Value::Int(bytes.map_or(-1, |bytes| bytes.len() as i64));
    fields.begin("record", "| ")?;
    if options.shows_metadata {
        let sequence = match batch.base_sequence() {
            // A producer that is not idempotent writes no sequence numbers.
            base if base < 0 => -1,
            base => increment_sequence(base, (record.offset - batch.base_offset()) as i32),
        };
        fields.add("offset", Value::Int(record.offset))?;
        fields.add(timestamp_name(batch), Value::Int(record.timestamp))?;
        fields.add("keySize", size(record.key))?;
        fields.add("valueSize", size(record.value))?;
        fields.add("sequence", Value::Int(sequence.into()))?;
        let keys: Vec<&[u8]> = record.headers.map(|header| header.key).collect();
        fields.add("headerKeys", Value::List(&keys))?;
        if batch.is_control() {
            show_control(batch, record, fields)?;
        }
    }

    if options.shows_data && !batch.is_control() {
        if let Some(key) = record.key {
            fields.add("key", Value::Bytes(key))?;
        }
        if let Some(value) = record.value {
            fields.add("payload", Value::Bytes(value))?;
        }
    }
    fields.end()
}

fn show_control(batch: &Batch<'_>, record: &RecordView<'_>, fields: &mut Fields<'_>) -> Result<(), Failure> {
    if let Ok(Some(marker)) = EndTxnMarker::read(batch) {
        let word = if marker.committed { "COMMIT" } else { "ABORT" };
        fields.add("endTxnMarker", Value::Word(word))?;
        return fields.add("coordinatorEpoch", Value::Int(marker.coordinator_epoch.into()));
    }

    let word = match record.key.and_then(ControlRecordType::from_key) {
        Some(ControlRecordType::Abort) => "ABORT(0)".to_owned(),
        Some(ControlRecordType::Commit) => "COMMIT(1)".to_owned(),
        Some(ControlRecordType::LeaderChange) => "LEADER_CHANGE(2)".to_owned(),
        Some(ControlRecordType::SnapshotHeader) => "SNAPSHOT_HEADER(3)".to_owned(),
        Some(ControlRecordType::SnapshotFooter) => "SNAPSHOT_FOOTER(4)".to_owned(),
        Some(ControlRecordType::KRaftVersion) => "KRAFT_VERSION(5)".to_owned(),
        Some(ControlRecordType::KRaftVoters) => "KRAFT_VOTERS(6)".to_owned(),
        Some(ControlRecordType::Unknown(id)) => format!("UNKNOWN({id})"),
        None => "UNKNOWN".to_owned(),
    };
    fields.add("controlType", Value::Word(&word))
}

fn timestamp_name(batch: &Batch<'_>) -> &'static str {
    match batch.timestamp_type() {
        TimestampType::CreateTime => "CreateTime",
        TimestampType::LogAppendTime => "LogAppendTime",
    }
}

/// Two consecutive records whose offsets are not adjacent.
#[derive(Clone, Copy)]
struct OffsetGap {
    before: Offset,
    after: Offset,
}

/// Checks the order of batches and records: offsets must ascend, but may have gaps.
struct OffsetOrderCheck {
    /// The last offset of the previous batch; initially the segment's base offset minus one.
    end: Offset,
    /// The most recently checked offset, from either a record or a whole batch.
    last: Option<Offset>,
    first: Option<Offset>,
    gaps: u64,
    first_gap: Option<OffsetGap>,
}

impl OffsetOrderCheck {
    fn new(base: Option<Offset>) -> OffsetOrderCheck {
        OffsetOrderCheck { end: base.unwrap_or(0) - 1, last: None, first: None, gaps: 0, first_gap: None }
    }

    /// Checks a batch's offsets. Set `checks_records` if its records will then be checked individually.
    fn check_batch(&mut self, batch: &Batch<'_>, checks_records: bool, position: u64, findings: &mut Findings) {
        let base = batch.base_offset();
        let last = batch.last_offset();
        if base <= self.end {
            findings.problems.push(format!(
                "at position {position}: the batch begins at offset {base}: it must begin after {}",
                self.end
            ));
        }

        self.end = last;
        self.first = self.first.or(Some(base));
        if !checks_records {
            self.note_gap_before(base);
            self.last = Some(last);
        }
    }

    fn check_record(&mut self, offset: Offset, position: u64, findings: &mut Findings) {
        if self.last.is_some_and(|last| offset <= last) {
            findings.problems.push(format!("at position {position}: offset {offset} does not ascend"));
        }
        self.note_gap_before(offset);
        self.last = Some(offset);
    }

    fn note_gap_before(&mut self, next: Offset) {
        if let Some(last) = self.last.filter(|last| next > last + 1) {
            self.gaps += 1;
            self.first_gap = self.first_gap.or(Some(OffsetGap { before: last, after: next }));
        }
    }

    fn finish(&self, findings: &mut Findings) {
        if let Some(OffsetGap { before, after }) = self.first_gap {
            findings.notes.push(format!(
                "offset {before} is followed by {after} ({} in all, as compaction leaves them)",
                counted(self.gaps, "gap", "gaps")
            ));
        }
    }
}
