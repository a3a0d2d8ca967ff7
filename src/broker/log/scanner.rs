//! Verifies a whole segment, and locates its damage.
//!
//! The scanner uses positional reads, so a truncated file or a bad sector causes an error instead of a SIGBUS. After a
//! corrupt batch, it searches for the next valid batch, so only the affected batches are lost.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Buf;
use strandline_common::ids::Offset;
use strandline_record::{Batch, HEADER_LEN, LOG_OVERHEAD, MAGIC, STAMP_LEN};

use super::damage::CorruptSegmentRange;
use super::digest::{BatchHeadersDigest, ExpectedSegmentContents, check_gap, peek_base_offset};
use super::fs::File;
use super::segment::BatchInfo;

/// The number of bytes to read at a time, unless a batch is larger.
const READ_BYTES: u64 = 256 << 10;

/// A scan of one segment, which can be paused between batches.
#[derive(Debug)]
pub(crate) struct SegmentScanner {
    path: PathBuf,
    /// `None` if the file is missing.
    file: Option<Arc<dyn File>>,
    /// How many of the expected bytes exist.
    available_bytes: u64,
    expected: ExpectedSegmentContents,
    buffer: Vec<u8>,
    buffer_position: u64,
    position: u64,
    next_offset: Offset,
    digest: BatchHeadersDigest,
    damage: Vec<CorruptSegmentRange>,
}

impl SegmentScanner {
    /// Starts a scan, given the result of opening the file at `path`.
    pub(crate) fn new(
        path: PathBuf,
        file: io::Result<Arc<dyn File>>,
        expected: ExpectedSegmentContents,
    ) -> io::Result<SegmentScanner> {
        let file = match file {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => Some(file?),
        };
        let len = file.as_ref().map_or(Ok(0), |file| file.len())?;

        let mut scanner = SegmentScanner {
            path,
            file,
            available_bytes: len.min(expected.size),
            buffer: Vec::new(),
            buffer_position: 0,
            position: 0,
            next_offset: expected.base_offset,
            digest: BatchHeadersDigest::new(expected.base_offset),
            damage: Vec::new(),
            expected,
        };
        if scanner.file.is_none() && scanner.expected.size > 0 {
            scanner.skip_to(None, "the file is missing".to_owned());
        }
        Ok(scanner)
    }

    /// How many bytes have been scanned.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next valid batch, or `None` at the end of the segment.
    pub(crate) fn next(&mut self) -> io::Result<Option<BatchInfo>> {
        if self.position >= self.expected.size {
            return Ok(None);
        }

        let batch = match self.check_batch(self.position, self.next_offset)? {
            Ok(batch) => batch,
            Err(reason) => {
                let next_valid = self.find_next_valid()?;
                self.skip_to(next_valid.as_ref(), reason);
                let Some(batch) = next_valid else { return Ok(None) };
                batch
            }
        };

        self.digest.push(&batch);
        self.position = batch.end();
        self.next_offset = batch.last_offset + 1;
        Ok(Some(batch))
    }

    /// Finishes a complete scan. Returns the segment's summary and digest if it is intact, or the damaged ranges
    /// otherwise.
    pub(crate) fn finish(mut self) -> Result<ExpectedSegmentContents, Vec<CorruptSegmentRange>> {
        debug_assert!(self.position >= self.expected.size, "the scan is complete");

        if self.damage.is_empty() && self.expected.digest.as_ref().is_some_and(|digest| *digest != self.digest) {
            // The hash does not identify the batch whose offset changed, so mark the whole segment as damaged.
            self.position = 0;
            self.next_offset = self.expected.base_offset;
            self.skip_to(None, "the offset of a batch has changed since it was written".to_owned());
        }

        if self.damage.is_empty() {
            return Ok(ExpectedSegmentContents { digest: Some(self.digest), ..self.expected });
        }
        Err(self.damage)
    }

    /// Records everything up to `next_valid`, or up to the end of the segment, as damaged.
    fn skip_to(&mut self, next_valid: Option<&BatchInfo>, reason: String) {
        let end = next_valid.map_or(self.expected.size, |batch| batch.position.into());
        let end_offset = next_valid.map_or(self.expected.end_offset, |batch| batch.base_offset);
        self.damage.push(CorruptSegmentRange {
            path: self.path.clone(),
            bytes: self.position..end,
            offsets: self.next_offset..end_offset,
            reason,
            is_missing: self.file.is_none(),
            is_in_doubt: false,
        });
        self.position = end;
    }

    /// Validates the batch at `position`. The inner error describes any corruption.
    fn check_batch(&mut self, position: u64, expected_offset: Offset) -> io::Result<Result<BatchInfo, String>> {
        let size = self.declared_size(position)?;
        if position + size > self.available_bytes {
            return Ok(Err(match self.expected.size - self.available_bytes {
                0 => format!("the batch has a length of {size} bytes, which exceeds the file"),
                missing => format!("the last {missing} bytes of the file are missing"),
            }));
        }

        // Also buffer the start of the next batch, whose base offset is needed to validate an offset gap.
        let start = self.fill(position, size + LOG_OVERHEAD as u64)?;
        let bytes = &self.buffer[start..];
        let check = || {
            let batch = Batch::parse(bytes).map_err(|error| error.to_string())?;
            batch.verify_crc().map_err(|error| error.to_string())?;

            let following_offset = peek_base_offset(&bytes[batch.size_in_bytes()..]);
            self.expected.check_header(&batch, expected_offset, || following_offset)?;
            check_gap(&batch, self.next_offset, following_offset)?;
            Ok(BatchInfo::new(&batch, position as u32))
        };
        Ok(check())
    }

    fn declared_size(&mut self, position: u64) -> io::Result<u64> {
        let start = self.fill(position, LOG_OVERHEAD as u64)?;
        let length = self.buffer[start..].get(8..LOG_OVERHEAD).map_or(0, |mut length| length.get_u32());
        Ok(LOG_OVERHEAD as u64 + u64::from(length))
    }

    /// Returns the first valid batch after the damaged one at the current position.
    fn find_next_valid(&mut self) -> io::Result<Option<BatchInfo>> {
        // Try the declared length first. If it is intact, this avoids mistaking a batch embedded in a record's value
        // for the next batch.
        let declared_end = self.position + self.declared_size(self.position)?;
        if let Some(batch) = self.candidate_at(declared_end)? {
            return Ok(Some(batch));
        }

        for position in self.position + 1..self.available_bytes {
            if let Some(batch) = self.candidate_at(position)? {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }

    fn candidate_at(&mut self, position: u64) -> io::Result<Option<BatchInfo>> {
        let start = self.fill(position, HEADER_LEN as u64)?;
        let bytes = &self.buffer[start..];
        if bytes.get(STAMP_LEN) != Some(&(MAGIC as u8)) {
            return Ok(None);
        }

        match peek_base_offset(bytes) {
            Some(offset) if self.next_offset < offset && offset < self.expected.end_offset => {
                Ok(self.check_batch(position, offset)?.ok())
            }
            _ => Ok(None),
        }
    }

    /// Buffers up to `len` bytes starting at `position`. Returns their index in the buffer.
    fn fill(&mut self, position: u64, len: u64) -> io::Result<usize> {
        let position = position.min(self.available_bytes);
        let end = (position + len).min(self.available_bytes);
        let is_buffered = self.buffer_position <= position && end <= self.buffer_position + self.buffer.len() as u64;

        if !is_buffered && let Some(file) = &self.file {
            let read_len = len.max(READ_BYTES).min(self.available_bytes - position) as usize;
            if read_len > self.buffer.capacity() {
                self.buffer = vec![0; read_len];
            }
            self.buffer.resize(read_len, 0);
            let bytes_read = file.read_at(position, &mut self.buffer)?;
            self.buffer.truncate(bytes_read);
            self.buffer_position = position;
        }
        Ok((position - self.buffer_position) as usize)
    }
}
