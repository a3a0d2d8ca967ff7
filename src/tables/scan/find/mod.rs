//! Full-text search over the records of topics.
//!
//! | file | contents |
//! |---|---|
//! | this file | [`TopicSearcher`] searches partitions in order, incrementally, and keeps the oldest hits |
//! | `matcher`, [`escapes`] | matching a record against the text; JSON escape sequences |
//! | `groups` | which groups have read a hit |
//! | `table` | the hits as an Arrow table |
//!
//! Records in open and aborted transactions are searched too. The outcome of a hit's transaction is given by the
//! producer's next transaction marker, so a partition is read past the end of the search range until every hit's marker
//! is found or the log ends.

pub mod escapes;
mod groups;
mod matcher;
mod table;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use strandline_codecs::catalog::ColumnForm;
use strandline_common::ids::{Offset, ProducerId, Timestamp, TopicPartition};
use strandline_log::DECOMPRESSED_LIMIT;
use strandline_protocol::ErrorCode;
use strandline_record::{Batch, BatchError, EndTxnMarker, batches};

pub use self::groups::{GroupOffsetsByTopic, OFFSETS_TOPIC};
pub use self::matcher::{SchemaToJsonDecoder, TextMatcher};
use crate::fetch::{KafkaFetchCursor, KafkaFetchSource};
use crate::formats::SchemaLookup;
use crate::scan::{ScanBound, ScanOptions, TopicScan};
use crate::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, RawRecordBatches, SharedScanSource};
use crate::time_range::{TimeRange, find_skippable, without_skippable};
use crate::{OffsetProgress, RecordPosition, ScanError};

/// The default maximum number of hits.
pub const LIMIT: usize = 10_000;
/// Without an end time, a search of fewer offsets does not spend a round trip on the topic's time bounds.
const MIN_OFFSETS_FOR_TIME_BOUNDS: u64 = 1 << 15;

/// A record that contains the search text. The key, value and headers are formatted for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchHit {
    /// The record's partition.
    pub partition: TopicPartition,
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp, or -1 if it has none.
    pub timestamp: Timestamp,
    /// The record's key.
    pub key: Option<String>,
    /// The record's value.
    pub value: Option<String>,
    /// The record's headers.
    pub headers: Vec<(String, Option<String>)>,
    /// `committed`, `aborted` or `open`, if the record is part of a transaction.
    pub transaction: Option<&'static str>,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct SearchResult {
    /// The oldest hits, sorted by timestamp.
    pub hits: Vec<SearchHit>,
    /// Whether newer hits were dropped because of the limit.
    pub has_more: bool,
    /// The topics that the client is not authorized to read.
    pub unreadable: Vec<String>,
    /// Messages about anything else that could not be searched.
    pub notes: Vec<String>,
}

impl SearchResult {
    /// Returns a warning for each reason that hits may be missing. `option` is the user-facing name of the limit
    /// option.
    pub fn warnings(&self, option: &str) -> Vec<String> {
        let topics = self.unreadable.join(", ");
        let count = self.hits.len();
        let unreadable = format!("skipped topics that this client is not authorized to read: {topics}");
        let more =
            format!("more records match: showing the oldest {count}; increase {option}, or choose a later start");
        let own = [(!topics.is_empty(), unreadable), (self.has_more, more)];
        own.into_iter().filter(|(holds, _)| *holds).map(|(_, message)| message).chain(self.notes.clone()).collect()
    }
}

/// The source, decoder and time range of a topic being searched.
struct TopicSearchInput {
    source: SharedScanSource,
    decoder: SchemaToJsonDecoder,
    times: TimeRange,
}

/// The offsets of a partition that remain to be searched.
struct UnsearchedOffsetRange {
    topic: Arc<TopicSearchInput>,
    range: PartitionOffsetRange,
    /// The log end offset. The search for transaction markers stops here.
    log_end: Offset,
    cursor: RangeCursor,
}

/// Where the batches of a range come from.
enum RangeCursor {
    Unopened,
    /// The cursor that all remote ranges share.
    Shared,
    /// A cursor that continues to the end of the log, opened on first use.
    Own(Option<Box<dyn PartitionCursor>>),
}

/// A topic to search: its source, its schema lookup, and the start and end positions.
pub type SearchedTopic = (SharedScanSource, SchemaLookup, [ScanBound; 2]);

/// An incremental text search across topics.
pub struct TopicSearcher {
    matcher: TextMatcher,
    limit: usize,
    pending_ranges: VecDeque<UnsearchedOffsetRange>,
    shared_cursor: Option<KafkaFetchCursor>,
    /// The current partition's hits that are waiting for a transaction marker, by producer ID.
    hits_in_open_transactions: HashMap<ProducerId, Vec<SearchHit>>,
    /// The timestamp cutoff: later records cannot be among the oldest `limit` hits.
    cutoff_timestamp: Timestamp,
    found: SearchResult,
    total_offsets: u64,
}

impl TopicSearcher {
    /// Creates a search for the oldest `limit` records that contain `text`. Topics are added separately.
    ///
    /// # Errors
    /// The errors of [`TextMatcher::new`].
    pub fn new(text: &str, limit: usize) -> Result<TopicSearcher, ScanError> {
        let (parts, open, found) = Default::default();
        Ok(TopicSearcher {
            matcher: TextMatcher::new(text)?,
            limit,
            pending_ranges: parts,
            shared_cursor: None,
            hits_in_open_transactions: open,
            cutoff_timestamp: Timestamp::MAX,
            found,
            total_offsets: 0,
        })
    }

    /// Adds topics of one cluster, and looks up their offsets together.
    ///
    /// # Errors
    /// The errors of [`TopicSearcher::add`].
    pub fn add_all(&mut self, topics: Vec<SearchedTopic>) -> Result<(), ScanError> {
        let remote =
            topics.iter().filter_map(|(source, _, [start, _])| Some((source.as_remote()?.clone(), start.time())));
        let mut prefetched = KafkaFetchSource::prefetch_offsets(remote.collect())?.into_iter();
        for (mut source, catalog, positions) in topics {
            if source.as_remote().is_some()
                && let Some(remote) = prefetched.next()
            {
                source = Arc::new(remote);
            }
            self.add(source, &catalog, positions)?;
        }
        Ok(())
    }

    /// Adds a topic, and resolves the offset ranges to search.
    ///
    /// # Errors
    /// The errors of [`TopicScan::new`]. A deleted or unauthorized topic is skipped instead.
    pub fn add(
        &mut self,
        source: SharedScanSource,
        catalog: &SchemaLookup,
        [start, end]: [ScanBound; 2],
    ) -> Result<(), ScanError> {
        let times = TimeRange { start: start.time(), end: end.time() };
        // Timestamps may be out of order, so records before the end time can be anywhere in the log.
        let end = if times.end.is_some() { ScanBound::Latest } else { end };
        let has_early_end = end != ScanBound::Latest;
        let options = ScanOptions { start, end, read_committed: false, ..ScanOptions::default() };

        // The log ends are needed too, because the marker that ends a hit's transaction may lie beyond the range.
        let resolved = TopicScan::new(source.clone(), options).and_then(|scan| {
            // Even without an end time, the time bounds reveal older records that were loaded after the start offset.
            let is_worth_lookup = times.start.is_some() && scan.offsets() >= MIN_OFFSETS_FOR_TIME_BOUNDS;
            let end = if is_worth_lookup { times.end.or(Some(Timestamp::MAX)) } else { times.end };
            let skippable = find_skippable(&source, scan.ranges(), TimeRange { end, ..times })?;
            let bounds = if has_early_end { source.bounds(false)? } else { scan.ranges().to_vec() };
            Ok((without_skippable(scan.ranges(), &skippable), bounds))
        });
        let (ranges, bounds) = match resolved {
            Ok(resolved) => resolved,
            Err(error) => return self.skip_topic(source.topic(), error),
        };

        let topic = Arc::new(TopicSearchInput {
            decoder: SchemaToJsonDecoder::new(source.topic(), catalog.clone()),
            source,
            times,
        });
        for range in &ranges {
            let log_end = bounds.iter().find(|log| log.partition == range.partition).map_or(range.end, |log| log.end);
            self.total_offsets += (range.end - range.start) as u64;
            self.pending_ranges.push_back(UnsearchedOffsetRange {
                topic: topic.clone(),
                range: *range,
                log_end,
                cursor: RangeCursor::Unopened,
            });
        }

        Ok(())
    }

    /// Returns how many of the offsets to search have been searched.
    pub fn progress(&self) -> OffsetProgress {
        let left: i64 = self.pending_ranges.iter().map(|part| (part.range.end - part.range.start).max(0)).sum();
        OffsetProgress { done: self.total_offsets - left as u64, total: self.total_offsets }
    }

    /// Returns the topic, partition and offset from which another search can resume. Returns `None` if the search is
    /// finished or a hit is still waiting for its transaction marker.
    pub fn position(&self) -> Option<(&str, RecordPosition)> {
        if !self.hits_in_open_transactions.is_empty() {
            return None;
        }
        let part = self.pending_ranges.front()?;
        Some((part.topic.source.topic(), RecordPosition { partition: part.range.partition, offset: part.range.start }))
    }

    /// Resumes from a saved [position](TopicSearcher::position), which must be in the first topic. Call this before the
    /// first step.
    pub fn skip_to(&mut self, topic: &str, partition: i32, offset: Offset) {
        self.pending_ranges.retain(|part| part.topic.source.topic() != topic || part.range.partition >= partition);
        for part in &mut self.pending_ranges {
            if part.topic.source.topic() == topic && part.range.partition == partition {
                part.range.start = offset.clamp(part.range.start, part.range.end);
            }
        }
    }

    /// Searches the next record batches. Returns `false` if none were left.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`](crate::ScanReader::next_batch). Unauthorized topics and deleted records
    /// are skipped instead.
    pub fn step(&mut self) -> Result<bool, ScanError> {
        let Some(mut part) = self.pending_ranges.pop_front() else { return Ok(false) };
        let topic = part.topic.clone();
        let name = topic.source.topic();

        let has_more = match self.read(&mut part) {
            Ok(has_more) => has_more,
            // Records were deleted during the search. Resume at the new log start, with a new cursor.
            Err(ScanError::Gone { log_start, .. }) => {
                part.range.start = log_start;
                part.cursor = RangeCursor::Own(None);
                log_start < part.log_end
            }
            Err(error) => {
                self.skip_topic(name, error)?;
                // Drop the skipped topic's other ranges.
                while self.pending_ranges.front().is_some_and(|other| Arc::ptr_eq(&other.topic, &topic))
                    && let Some(mut other) = self.pending_ranges.pop_front()
                {
                    self.leave_shared_cursor(&mut other);
                }
                false
            }
        };

        // Read past the end of the range while any hit awaits its transaction marker. If the log ends first, those hits
        // are reported as open.
        if has_more && (part.range.start < part.range.end || !self.hits_in_open_transactions.is_empty()) {
            self.pending_ranges.push_front(part);
        } else {
            for hit in std::mem::take(&mut self.hits_in_open_transactions).into_values().flatten() {
                self.add_hit(hit);
            }
        }

        if let Some(problem) = topic.decoder.problem() {
            let note =
                format!("values of topic {name} seem to have schemas, but only their bytes were searched: {problem}");
            if self.found.notes.last() != Some(&note) {
                self.found.notes.push(note);
            }
        }

        Ok(true)
    }

    /// Returns the hits found so far. Hits still waiting for a transaction marker are omitted, because their
    /// transaction state is unknown.
    pub fn finish(&mut self) -> SearchResult {
        self.found.has_more |= keep_oldest(&mut self.found.hits, self.limit);
        std::mem::take(&mut self.found)
    }

    /// Records that a topic was skipped, if `error` means that the topic is unauthorized or deleted.
    ///
    /// # Errors
    /// Returns `error` if it has any other cause.
    pub fn skip_topic(&mut self, topic: &str, error: ScanError) -> Result<(), ScanError> {
        let code = match &error {
            ScanError::Client(error) => error.code(),
            ScanError::Removed { .. } => Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            _ => None,
        };
        match code {
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => self.found.unreadable.push(topic.to_owned()),
            Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID) => {
                self.found.notes.push(format!("topic {topic} was deleted during the search"));
            }
            _ => return Err(error),
        }
        Ok(())
    }

    /// Opens a single cursor for `first` and all remaining remote ranges.
    fn open_shared_cursor(&mut self, client: &KafkaFetchSource, first: &mut UnsearchedOffsetRange) {
        let mut ranges = Vec::new();
        for part in std::iter::once(first).chain(&mut self.pending_ranges) {
            if let Some(source) = part.topic.source.as_remote() {
                part.cursor = RangeCursor::Shared;
                ranges.push((source, part.range));
            }
        }
        self.shared_cursor = Some(KafkaFetchCursor::new(client, ranges, RangeReadOptions::default()));
    }

    fn leave_shared_cursor(&mut self, part: &mut UnsearchedOffsetRange) {
        if let (RangeCursor::Shared, Some(shared)) = (&part.cursor, &mut self.shared_cursor) {
            shared.skip_range();
            part.cursor = RangeCursor::Own(None);
        }
    }

    /// Returns the next chunk of a range. After the range ends, returns later chunks that may contain pending
    /// transaction markers.
    fn next_chunk(&mut self, part: &mut UnsearchedOffsetRange) -> Result<Option<RawRecordBatches>, ScanError> {
        let source = part.topic.source.clone();
        if let (RangeCursor::Unopened, Some(client)) = (&part.cursor, source.as_remote()) {
            self.open_shared_cursor(client, part);
        }
        if let (RangeCursor::Shared, Some(shared)) = (&part.cursor, &mut self.shared_cursor) {
            let chunk = shared.next()?;
            if chunk.is_some() || self.hits_in_open_transactions.is_empty() {
                return Ok(chunk);
            }
            part.range.start = part.range.end;
        }

        if let RangeCursor::Own(Some(cursor)) = &mut part.cursor {
            return cursor.next();
        }
        let read_committed = false;
        let mut cursor = source.open(PartitionOffsetRange { end: part.log_end, ..part.range }, read_committed)?;
        let chunk = cursor.next();
        part.cursor = RangeCursor::Own(Some(cursor));
        chunk
    }

    /// Searches the next chunk of a partition. Returns whether the log has more records.
    fn read(&mut self, part: &mut UnsearchedOffsetRange) -> Result<bool, ScanError> {
        let Some(chunk) = self.next_chunk(part)? else { return Ok(false) };
        let name = TopicPartition::new(part.topic.source.topic(), part.range.partition);
        let corrupt = |source| ScanError::Batch { partition: name.clone(), source };
        for batch in batches(&chunk.batches) {
            let batch = batch.map_err(corrupt)?;
            self.search(&name, part, &batch).map_err(corrupt)?;
            part.range.start = batch.next_offset();
        }
        if part.range.start >= part.range.end {
            self.leave_shared_cursor(part);
        }
        Ok(part.range.start < part.log_end)
    }

    /// Searches one batch. Hits in a transactional batch are held until the transaction's marker reveals its outcome.
    fn search(
        &mut self,
        name: &TopicPartition,
        part: &UnsearchedOffsetRange,
        batch: &Batch<'_>,
    ) -> Result<(), BatchError> {
        let TopicSearchInput { decoder, times, .. } = &*part.topic;
        if batch.is_control() {
            if let Some(marker) = EndTxnMarker::read(batch)? {
                let transaction = Some(if marker.committed { "committed" } else { "aborted" });
                let hits = self.hits_in_open_transactions.remove(&batch.producer_id()).unwrap_or_default();
                for hit in hits {
                    self.add_hit(SearchHit { transaction, ..hit });
                }
            }
            return Ok(());
        }

        if batch.base_offset() >= part.range.end || times.excludes(batch) {
            return Ok(());
        }

        let body = batch.body(DECOMPRESSED_LIMIT)?;
        let may_match = self.matcher.may_be_in(body.as_bytes());
        for record in body.iter() {
            let record = record?;
            let matcher = &self.matcher;
            let is_wanted = (part.range.start..part.range.end).contains(&record.offset)
                && times.contains(record.timestamp)
                && record.timestamp <= self.cutoff_timestamp;
            if !is_wanted {
                continue;
            }
            // The batch's prefilter applies only to raw bytes: a schema-encoded record may match once it is decoded.
            let is_match = (may_match && matcher.matches_bytes(&record)) || matcher.matches_decoded(&record, decoder);
            if !is_match {
                continue;
            }

            let headers =
                record.headers.into_iter().map(|header| (matcher::shown(header.key), header.value.map(matcher::shown)));
            let hit = SearchHit {
                partition: name.clone(),
                offset: record.offset,
                timestamp: record.timestamp,
                key: matcher
                    .number_of(&record)
                    .map(|number| number.to_string())
                    .or_else(|| decoder.display_text(&record, ColumnForm::Key)),
                value: decoder.display_text(&record, ColumnForm::Value),
                headers: headers.collect(),
                transaction: batch.is_transactional().then_some("open"),
            };

            if !batch.is_transactional() {
                self.add_hit(hit);
                continue;
            }
            let open = self.hits_in_open_transactions.entry(batch.producer_id()).or_default();
            open.push(hit);
            // Bound the memory of a large transaction. Trimming only at twice the limit amortizes the cost.
            if open.len() / 2 > self.limit {
                self.found.has_more |= keep_oldest(open, self.limit);
            }
        }

        Ok(())
    }

    fn add_hit(&mut self, hit: SearchHit) {
        let hits = &mut self.found.hits;
        hits.push(hit);
        if hits.len() / 2 > self.limit {
            self.found.has_more |= keep_oldest(hits, self.limit);
            self.cutoff_timestamp = hits.last().map_or(Timestamp::MIN, |hit| hit.timestamp);
        }
    }
}

/// Sorts hits by timestamp and keeps the first `limit`. Returns whether any were dropped.
fn keep_oldest(hits: &mut Vec<SearchHit>, limit: usize) -> bool {
    hits.sort_by(|a, b| (a.timestamp, &a.partition, a.offset).cmp(&(b.timestamp, &b.partition, b.offset)));
    let has_more = hits.len() > limit;
    hits.truncate(limit);
    has_more
}
