//! Iterates over the batches of a log.

use std::ops::Range;

use bytes::Bytes;
use strandline_common::ids::Offset;
use strandline_record::Batch;

use super::error::ReadError;
use super::log::LogReader;

/// The number of bytes to read at a time.
const READ_BYTES: usize = 4 << 20;

/// A cursor over the batches of a log. It cannot implement [`Iterator`], because each batch borrows from the cursor.
#[derive(Debug)]
pub struct LogBatchCursor {
    reader: LogReader,
    remaining: Range<Offset>,
    buffer: Bytes,
    position: usize,
}

impl LogReader {
    /// Returns a cursor over the verified batches that overlap `offsets`.
    pub fn batches(&self, offsets: Range<Offset>) -> LogBatchCursor {
        let remaining = offsets.start..offsets.end.min(self.log_end_offset());
        let reader = self.clone().stopping_at(remaining.end);
        LogBatchCursor { reader, remaining, buffer: Bytes::new(), position: 0 }
    }
}

impl LogBatchCursor {
    /// Returns the next batch, or `None` after the last one.
    ///
    /// # Errors
    /// Same as [`LogReader::read`].
    pub fn next_batch(&mut self) -> Result<Option<Batch<'_>>, ReadError> {
        if self.remaining.is_empty() {
            return Ok(None);
        }

        let offset = self.remaining.start;
        if self.position == self.buffer.len() {
            let at_least_one_batch = true;
            self.buffer = self.reader.read(offset, READ_BYTES, Offset::MAX, at_least_one_batch)?.records;
            self.position = 0;
        }
        if self.buffer.is_empty() {
            return Ok(None);
        }

        let batch = Batch::parse(&self.buffer[self.position..]);
        let batch = batch.map_err(|error| ReadError::Corrupt { offset, text: error.to_string() })?;
        self.position += batch.size_in_bytes();
        self.remaining.start = batch.next_offset();
        Ok((batch.base_offset() < self.remaining.end).then_some(batch))
    }
}
