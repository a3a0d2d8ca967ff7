//! Scrubbing: verifies a log's segments in small steps, to find damage in data that nobody reads.
//!
//! A scrub leaves the page cache as it found it: it evicts the pages that it loaded, and no others.

mod eviction;

use std::io;
use std::sync::Arc;

use strandline_common::ids::Offset;

use self::eviction::ScanEviction;
use super::error::StorageError;
use super::fs::FsyncMode;
use super::log::LogReader;
use super::scanner::SegmentScanner;
use super::segment::Segment;

/// One verification pass over the segments that a log had when the pass started. Results appear in
/// [`LogReader::damage`].
#[derive(Debug)]
pub struct LogScrubber {
    reader: LogReader,
    /// The base offsets of the remaining segments, in reverse scan order.
    remaining: Vec<Offset>,
    current: Option<(Arc<Segment>, SegmentScanner)>,
    /// The pages of the current segment to evict once they are scanned.
    eviction: ScanEviction,
}

impl LogScrubber {
    /// Starts a pass at the segment with index `origin`, modulo the number of segments.
    pub fn new(reader: LogReader, origin: usize) -> LogScrubber {
        let mut remaining: Vec<Offset> = reader.view().segments.iter().map(|segment| segment.base_offset()).collect();
        let origin = origin % remaining.len().max(1);
        remaining.rotate_left(origin);
        remaining.reverse();
        LogScrubber { reader, remaining, current: None, eviction: ScanEviction::default() }
    }

    /// Verifies about `max_bytes` of one segment. Returns the number of bytes verified, or `None` once the pass is
    /// complete.
    ///
    /// # Errors
    /// File system errors. The next step continues with the next segment.
    pub fn step(&mut self, max_bytes: u64) -> Result<Option<u64>, StorageError> {
        let (segment, scanner) = match self.current.take() {
            Some((segment, scanner)) => (segment, Ok(scanner)),
            None => {
                let Some(base_offset) = self.remaining.pop() else { return Ok(None) };
                let segments = self.reader.view().segments;
                let Ok(index) = segments.binary_search_by_key(&base_offset, |segment| segment.base_offset()) else {
                    // The segment has been removed since the pass began.
                    return Ok(Some(0));
                };
                self.eviction = ScanEviction::default();
                (segments[index].clone(), segments[index].scanner())
            }
        };

        let scanned = scanner.and_then(|scanner| self.scan(&segment, scanner, max_bytes));
        scanned.map(Some).map_err(StorageError::io("verifying", &segment.path()))
    }

    /// Verifies about `max_bytes` of `segment`, and returns the number of bytes verified. Saves the scanner for the
    /// next step, or records the result if the segment is finished.
    fn scan(&mut self, segment: &Arc<Segment>, mut scanner: SegmentScanner, max_bytes: u64) -> io::Result<u64> {
        let start = scanner.position();
        let step_end = start.saturating_add(max_bytes);
        // Note which pages are not cached yet, so that the scan evicts only the pages that it loads itself.
        self.eviction.prepare(step_end, segment.size(), |bytes| segment.uncached_ranges(bytes));

        while scanner.next()?.is_some() {
            let scanned = scanner.position() - start;
            if scanned >= max_bytes {
                self.eviction.advance(scanner.position(), |bytes| segment.drop_cached_pages(bytes));
                self.current = Some((segment.clone(), scanner));
                return Ok(scanned);
            }
        }

        let scanned = scanner.position() - start;
        self.eviction.advance(scanner.position(), |bytes| segment.drop_cached_pages(bytes));
        let is_closed = !self.reader.view().segments.last().is_some_and(|active| Arc::ptr_eq(active, segment));
        if segment.record_scan(scanner)?.is_empty() && is_closed && segment.size() > 0 && segment.is_writable() {
            // Loading the indexes rebuilds any that are missing or invalid.
            segment.reopen()?;
            segment.flush_indexes(FsyncMode::Synced)?;
        }
        Ok(scanned)
    }
}
