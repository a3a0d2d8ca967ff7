//! Decides what to prefetch. Performs no I/O.
//!
//! A read that misses the page cache starts a *stream*, and a read that starts within the stream's previous read
//! continues it. Readers need no identity, so a stream also follows a consumer's separate fetch requests.
//!
//! ```text
//! |------------ consumed ------------|--- current read ---|-- window --|
//! ```
//! The current read is loaded first, and then the window. The window grows with the bytes that the stream has
//! consumed ([`window_after`]), so a single read loads nothing extra, and a reader that stops has wasted little. All
//! windows share [`BUDGET_BYTES`] equally.
//!
//! A *distance* is a number of bytes from the start of a stream, which may span several files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter;
use std::ops::Range;

/// The size of one disk request. Cloud volumes count 256 KiB as one operation, so smaller requests waste IOPS.
pub(crate) const CHUNK_BYTES: u64 = 512 << 10;
/// A shorter chunk is left for the next read to complete, unless it ends its file.
const MIN_CHUNK_BYTES: u64 = CHUNK_BYTES / 2;
/// The default size of a partition fetch.
const FETCH_BYTES: u64 = 1 << 20;
const MAX_WINDOW_BYTES: u64 = 16 << 20;
/// The maximum total size of all windows.
const BUDGET_BYTES: u64 = 256 << 20;
/// The maximum number of chunks that one read plans, which bounds its cost in a log of tiny segments.
const MAX_PENDING_CHUNKS: usize = 256;
/// A stream ends once other streams have made this many reads. This also bounds the number of streams.
const MAX_IDLE_READS: u64 = 4096;

/// Returns the window of a stream that has consumed this many bytes: a quarter of them. It reaches one fetch sooner, so
/// that the disk loads a consumer's next fetch while the current one is sent.
fn window_after(consumed: u64) -> u64 {
    (consumed / 4).max(consumed.min(FETCH_BYTES))
}

/// A file that a stream can read.
#[derive(Debug, Clone)]
pub(crate) struct StreamFile<F> {
    /// Distinguishes the file from all other open files.
    pub(crate) id: usize,
    pub(crate) handle: F,
    pub(crate) len: u64,
}

/// A read that is about to start.
#[derive(Debug)]
pub(crate) struct ReportedRead<F> {
    pub(crate) file: StreamFile<F>,
    pub(crate) bytes: Range<u64>,
    /// Whether the read would wait for the disk.
    pub(crate) is_cache_miss: bool,
    /// Whether the reader accesses every byte, instead of only batch headers.
    pub(crate) reads_every_byte: bool,
    /// The most that the reader may read afterwards, in bytes.
    pub(crate) remaining_bytes: u64,
}

/// A byte range to load.
#[derive(Debug)]
pub(super) struct PrefetchChunk<F> {
    pub(super) file: F,
    pub(super) bytes: Range<u64>,
    /// The distance of the first byte.
    distance: u64,
}

impl<F> PrefetchChunk<F> {
    fn end_distance(&self) -> u64 {
        self.distance + (self.bytes.end - self.bytes.start)
    }
}

/// Identifies a stream by the sequence number of its latest read.
type ReadNumber = u64;

#[derive(Debug)]
struct Stream<F> {
    /// The file in which the next read is expected.
    file_id: usize,
    /// The first and last positions at which the next read may start.
    first_start: u64,
    last_start: u64,
    /// The distance of `first_start`.
    consumed_distance: u64,
    /// The distance up to which the reader has asked for bytes.
    requested_distance: u64,
    /// The distance up to which chunks have been handed out.
    issued_distance: u64,
    pending: VecDeque<PrefetchChunk<F>>,
    /// Whether the stream takes a share of the budget.
    wants_window: bool,
}

impl<F> Stream<F> {
    fn starting_at(file_id: usize, position: u64) -> Stream<F> {
        Stream {
            file_id,
            first_start: position,
            last_start: position,
            consumed_distance: 0,
            requested_distance: 0,
            issued_distance: 0,
            pending: VecDeque::new(),
            wants_window: false,
        }
    }

    /// Returns how many bytes beyond the current read are loaded or planned.
    fn window(&self) -> u64 {
        let planned = self.pending.back().map_or(self.issued_distance, PrefetchChunk::end_distance);
        planned.saturating_sub(self.requested_distance)
    }

    /// Returns how far the next chunk is ahead of the current read, or `None` if no chunk is pending.
    fn lead(&self) -> Option<u64> {
        self.pending.front().map(|chunk| chunk.distance.saturating_sub(self.requested_distance))
    }
}

impl<F: Clone> Stream<F> {
    /// Replaces the pending chunks with those up to `end_distance`. `files` starts with the file of the current read.
    ///
    /// A distance is a byte count from the start of the stream, across files.
    fn plan(&mut self, files: impl Iterator<Item = StreamFile<F>>, end_distance: u64) {
        self.pending.clear();
        let mut position = self.first_start;
        let mut distance = self.consumed_distance;

        for file in files.take(MAX_PENDING_CHUNKS) {
            // Skip the bytes whose loading has already been started.
            let skipped = self.issued_distance.saturating_sub(distance).min(file.len - position);
            position += skipped;
            distance += skipped;

            while position < file.len {
                let len = CHUNK_BYTES.min(file.len - position).min(end_distance.saturating_sub(distance));
                let is_worth_a_request = len >= MIN_CHUNK_BYTES || position + len == file.len;
                if !is_worth_a_request || self.pending.len() == MAX_PENDING_CHUNKS {
                    return;
                }

                let bytes = position..position + len;
                self.pending.push_back(PrefetchChunk { file: file.handle.clone(), bytes, distance });
                position += len;
                distance += len;
            }
            position = 0;
        }
    }
}

/// Finds a stream by its file and the last position at which its next read may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PositionKey {
    file_id: usize,
    last_start: u64,
    number: ReadNumber,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LeadKey {
    lead: u64,
    number: ReadNumber,
}

/// The streams of one broker.
#[derive(Debug)]
pub(super) struct PrefetchStreams<F> {
    streams: BTreeMap<ReadNumber, Stream<F>>,
    by_position: BTreeSet<PositionKey>,
    /// The streams with pending chunks, by lead. Waiting readers come first, in the order in which they arrived.
    by_lead: BTreeSet<LeadKey>,
    latest_read: ReadNumber,
    /// The total size of all windows.
    window_bytes: u64,
    /// The number of streams that take a share of the budget.
    budget_share_count: u64,
}

impl<F> Default for PrefetchStreams<F> {
    fn default() -> PrefetchStreams<F> {
        PrefetchStreams {
            streams: BTreeMap::new(),
            by_position: BTreeSet::new(),
            by_lead: BTreeSet::new(),
            latest_read: 0,
            window_bytes: 0,
            budget_share_count: 0,
        }
    }
}

impl<F: Clone> PrefetchStreams<F> {
    /// Plans the chunks for a read, and returns whether the read belongs to a stream. `following` lists the files after
    /// the one that is read.
    ///
    /// A stream is a sequence of consecutive reads that starts with a cache miss. Its distances are byte counts from
    /// that start, and its window is how far it prefetches beyond the requested bytes.
    pub(super) fn report(&mut self, read: ReportedRead<F>, following: impl Iterator<Item = StreamFile<F>>) -> bool {
        let ReportedRead { file, bytes, is_cache_miss, reads_every_byte, remaining_bytes } = read;
        let mut stream = match self.take_continued(file.id, bytes.start) {
            Some(stream) => stream,
            None if is_cache_miss => Stream::starting_at(file.id, bytes.start),
            None => return false,
        };

        let len = bytes.end - bytes.start;
        stream.consumed_distance += bytes.start - stream.first_start;
        stream.requested_distance = stream.requested_distance.max(stream.consumed_distance + len);
        stream.first_start = bytes.start;
        stream.last_start = bytes.end;
        if stream.consumed_distance == 0 && !reads_every_byte {
            // A single read must not load more than it accesses.
            stream.issued_distance = stream.requested_distance;
        }

        let mut following = following.peekable();
        let next_file_id = following.peek().map(|next| next.id);
        let is_end_of_file = bytes.end == file.len;
        let has_more = remaining_bytes > 0 && (!is_end_of_file || next_file_id.is_some());
        stream.wants_window = has_more && stream.consumed_distance > 0;

        let window = window_after(stream.consumed_distance).min(remaining_bytes).min(self.available_window());
        stream.plan(iter::once(file).chain(following), stream.requested_distance + window);

        if is_end_of_file && let Some(next_file_id) = next_file_id {
            stream.file_id = next_file_id;
            stream.first_start = 0;
            stream.last_start = 0;
            stream.consumed_distance += len;
        }

        self.latest_read += 1;
        self.insert(self.latest_read, stream);
        if let Some(expired) = self.latest_read.checked_sub(MAX_IDLE_READS) {
            self.remove(expired);
        }

        debug_assert!(self.window_bytes <= BUDGET_BYTES, "the windows fit into the budget");
        true
    }

    /// Returns the chunk that a reader needs soonest.
    pub(super) fn next_chunk(&mut self) -> Option<PrefetchChunk<F>> {
        let number = self.by_lead.first()?.number;
        let mut stream = self.remove(number)?;

        let chunk = stream.pending.pop_front();
        if let Some(chunk) = &chunk {
            stream.issued_distance = chunk.end_distance();
        }

        self.insert(number, stream);
        chunk
    }

    pub(super) fn has_pending_chunks(&self) -> bool {
        !self.by_lead.is_empty()
    }

    /// Returns the largest window that one more stream can have.
    fn available_window(&self) -> u64 {
        let share = BUDGET_BYTES / (self.budget_share_count + 1);
        let unused = BUDGET_BYTES.saturating_sub(self.window_bytes);
        MAX_WINDOW_BYTES.min(share).min(unused)
    }

    /// Removes and returns the stream that a read at `position` continues.
    fn take_continued(&mut self, file_id: usize, position: u64) -> Option<Stream<F>> {
        let first = PositionKey { file_id, last_start: position, number: 0 };
        let last = PositionKey { file_id, last_start: u64::MAX, number: ReadNumber::MAX };
        let number = self.by_position.range(first..=last).next()?.number;

        if self.streams.get(&number)?.first_start <= position { self.remove(number) } else { None }
    }

    fn insert(&mut self, number: ReadNumber, stream: Stream<F>) {
        self.by_position.insert(PositionKey { file_id: stream.file_id, last_start: stream.last_start, number });
        if let Some(lead) = stream.lead() {
            self.by_lead.insert(LeadKey { lead, number });
        }

        self.window_bytes += stream.window();
        self.budget_share_count += u64::from(stream.wants_window);
        self.streams.insert(number, stream);
    }

    fn remove(&mut self, number: ReadNumber) -> Option<Stream<F>> {
        let stream = self.streams.remove(&number)?;
        self.by_position.remove(&PositionKey { file_id: stream.file_id, last_start: stream.last_start, number });
        if let Some(lead) = stream.lead() {
            self.by_lead.remove(&LeadKey { lead, number });
        }

        self.window_bytes -= stream.window();
        self.budget_share_count -= u64::from(stream.wants_window);
        Some(stream)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const FILE_BYTES: u64 = 1 << 30;

    /// Streams whose file handle is the file's id.
    type Streams = PrefetchStreams<usize>;

    fn report(streams: &mut Streams, id: usize, bytes: Range<u64>) {
        let file = StreamFile { id, handle: id, len: FILE_BYTES };
        let read = ReportedRead { file, bytes, is_cache_miss: true, reads_every_byte: true, remaining_bytes: u64::MAX };
        streams.report(read, iter::empty());
    }

    /// Reads the megabytes in `rounds` from each file in turn, and records how far each file has been loaded.
    fn replay(streams: &mut Streams, files: Range<usize>, rounds: Range<u64>, loaded: &mut BTreeMap<usize, u64>) {
        for round in rounds {
            for id in files.clone() {
                report(streams, id, round * MIB..(round + 1) * MIB);

                while let Some(chunk) = streams.next_chunk() {
                    let end = loaded.entry(chunk.file).or_default();
                    assert_eq!(chunk.bytes.start, *end, "each byte is loaded once, in order");
                    *end = chunk.bytes.end;
                }
            }
        }
    }

    #[test]
    fn window_grows_to_its_limit() {
        let mut streams = Streams::default();
        let mut loaded = BTreeMap::new();

        replay(&mut streams, 0..1, 0..1, &mut loaded);
        assert_eq!(loaded[&0], MIB);

        replay(&mut streams, 0..1, 1..2, &mut loaded);
        assert_eq!(loaded[&0], 2 * MIB + MIB);

        replay(&mut streams, 0..1, 2..9, &mut loaded);
        assert_eq!(loaded[&0], 9 * MIB + 2 * MIB);

        replay(&mut streams, 0..1, 9..200, &mut loaded);
        assert_eq!(loaded[&0], 200 * MIB + MAX_WINDOW_BYTES);
    }

    #[test]
    fn a_thousand_partitions_share_the_budget_equally() {
        let mut streams = Streams::default();
        let mut loaded = BTreeMap::new();

        replay(&mut streams, 0..1000, 0..20, &mut loaded);

        let windows: Vec<u64> = loaded.values().map(|end| end - 20 * MIB).collect();
        assert!(windows.iter().sum::<u64>() <= BUDGET_BYTES);
        assert!(windows.iter().all(|window| *window >= BUDGET_BYTES / 1000 * 9 / 10), "{windows:?}");
    }

    #[test]
    fn late_readers_get_their_share_from_earlier_ones() {
        let mut streams = Streams::default();
        let mut loaded = BTreeMap::new();
        replay(&mut streams, 0..16, 0..100, &mut loaded);
        assert_eq!(streams.window_bytes, BUDGET_BYTES);

        for round in 0..100 {
            replay(&mut streams, 0..16, 100 + round..101 + round, &mut loaded);
            replay(&mut streams, 16..32, round..round + 1, &mut loaded);
        }

        assert_eq!(loaded[&0], 200 * MIB + BUDGET_BYTES / 32);
        assert_eq!(loaded[&31], 100 * MIB + BUDGET_BYTES / 32);
    }

    #[test]
    fn waiting_readers_are_served_before_windows() {
        let mut streams = Streams::default();
        replay(&mut streams, 0..1, 0..64, &mut BTreeMap::new());

        report(&mut streams, 0, 64 * MIB..65 * MIB);
        report(&mut streams, 1, 0..MIB);
        report(&mut streams, 2, 0..MIB);

        let order: Vec<usize> = iter::from_fn(|| streams.next_chunk()).map(|chunk| chunk.file).collect();
        assert_eq!(order, [1, 1, 2, 2, 0, 0, 0]);
    }

    #[test]
    fn abandoned_streams_return_their_budget() {
        let mut streams = Streams::default();
        let mut loaded = BTreeMap::new();
        replay(&mut streams, 0..16, 0..100, &mut loaded);

        // There are more readers than streams can be tracked. Each still has its own read loaded.
        replay(&mut streams, 16..10_000, 0..1, &mut loaded);

        assert_eq!(streams.streams.len() as u64, MAX_IDLE_READS);
        assert_eq!(streams.window_bytes, 0);
        assert_eq!(loaded[&9_999], MIB);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn readers_waste_at_most_a_quarter_or_one_fetch(steps in prop::collection::vec((0..40usize, 1..24 * MIB, 0..40usize), 1..400)) {
            let mut streams = Streams::default();
            let mut positions = [0; 40];
            let mut loaded = [0; 40];

            for (id, len, chunk_count) in steps {
                let end = FILE_BYTES.min(positions[id] + len);
                report(&mut streams, id, positions[id]..end);
                positions[id] = end;

                for chunk in iter::from_fn(|| streams.next_chunk()).take(chunk_count) {
                    prop_assert!(chunk.bytes.start >= loaded[chunk.file]);
                    let position = positions[chunk.file];
                    prop_assert!(chunk.bytes.end <= position + FETCH_BYTES.max(position / 4));
                    loaded[chunk.file] = chunk.bytes.end;
                }

                let ahead: u64 = loaded.iter().zip(positions).map(|(end, position)| end.saturating_sub(position)).sum();
                prop_assert!(ahead <= BUDGET_BYTES);
            }
        }
    }
}
