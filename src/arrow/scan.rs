//! A scan: fixed offsets of a topic's partitions, which can be read as record batches repeatedly.
//!
//! A [`Scan`] is a value with a source, offsets and columns. Its end is fixed when it is created, so each
//! [`ScanReader`] returns the same rows, or an error for rows that are gone. The partitions follow one another, each in
//! the order of its offsets.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow_array::{RecordBatch, RecordBatchReader};
use arrow_cast::{CastOptions, can_cast_types, cast_with_options};
use arrow_schema::{ArrowError, DataType, Schema, SchemaRef};
use bytes::Bytes;
use strandline_client::consumer::batch::Aborted;
use strandline_common::clock::duration_millis;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_record::batches;

use super::ScanError;
use super::json::count;
use super::rows::{Finished, Rows};
use super::schema::{Binary, Inferred, Shape};
use super::source::{Cursor, PartitionRange, SharedSource};
use super::times::{Search, Times};

/// The default of the largest number of rows in a record batch.
pub const BATCH_ROWS: usize = 1 << 16;
/// The default of about how many records the fields of JSON values are inferred from.
pub const INFERRED_FROM: usize = 1_000;
/// About how many bytes are collected for one record batch.
const BATCH_BYTES: usize = 32 << 20;

/// The start or end of a scan in each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Position {
    /// The first available record.
    Earliest,
    /// After the last record.
    Latest,
    /// This offset.
    Offset(Offset),
    /// An offset for each partition; a partition without an entry starts at its first record, or ends after its last.
    Offsets(BTreeMap<i32, Offset>),
    /// This time: the scan has no older record if this is its start, and only older ones if this is its end.
    Time(Timestamp),
}

impl Position {
    fn time(&self) -> Option<Timestamp> {
        if let Position::Time(timestamp) = self { Some(*timestamp) } else { None }
    }

    /// Parses a duration back from `now`: "500ms", "90s", "15m", "12h", "7d". Returns `None` for any other text.
    pub fn ago(text: &str, now: Timestamp) -> Option<Position> {
        let millis = duration_millis(text)?;
        Some(Position::Time(now.saturating_sub(millis.round() as i64)))
    }
}

/// The options of a scan.
#[derive(Debug, Clone)]
pub struct ScanOptions {
    /// The start.
    pub start: Position,
    /// The end: the record at this position is not included.
    pub end: Position,
    /// The partitions; `None` for all.
    pub partitions: Option<Vec<i32>>,
    /// The columns.
    pub shape: Shape,
    /// The largest number of rows in one record batch.
    pub batch_rows: usize,
    /// The largest number of rows in total.
    pub limit: Option<u64>,
    /// Whether records of open and aborted transactions are left out.
    pub read_committed: bool,
}

impl Default for ScanOptions {
    /// Returns the options for all committed records, and all columns.
    fn default() -> ScanOptions {
        ScanOptions {
            start: Position::Earliest,
            end: Position::Latest,
            partitions: None,
            shape: Shape::default(),
            batch_rows: BATCH_ROWS,
            limit: None,
            read_committed: true,
        }
    }
}

/// Fixed offsets and columns of a topic; see the module.
#[derive(Debug, Clone)]
pub struct Scan {
    pub(super) source: SharedSource,
    pub(super) ranges: Vec<PartitionRange>,
    pub(super) shape: Shape,
    pub(super) batch_rows: usize,
    pub(super) limit: Option<u64>,
    pub(super) read_committed: bool,
    pub(super) times: Times,
    /// Whether records in its times may follow its last offsets.
    pub(super) may_lack_rows: bool,
}

impl Scan {
    /// Creates a scan and fixes its offsets.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for a missing partition and conflicting columns; the errors of the source.
    pub fn new(source: SharedSource, options: ScanOptions) -> Result<Scan, ScanError> {
        Scan::searching(source, options, false)
    }

    /// Like [`Scan::new`]. With `to_end`, a scan that ends at a time searches even a remote topic to its end for older
    /// records; otherwise see [`Scan::may_lack_rows`].
    ///
    /// # Errors
    /// The errors of [`Scan::new`].
    pub fn searching(source: SharedSource, options: ScanOptions, to_end: bool) -> Result<Scan, ScanError> {
        let ScanOptions { start, end, partitions, shape, batch_rows, limit, read_committed } = options;
        shape.check()?;
        if batch_rows == 0 {
            return Err(ScanError::Invalid("batch_rows is 0: a record batch must have at least 1 row".to_owned()));
        }
        let mut bounds = source.bounds(read_committed)?;
        if let Some(wanted) = &partitions {
            let count = bounds.len();
            if let Some(missing) = wanted.iter().find(|wanted| !bounds.iter().any(|b| b.partition == **wanted)) {
                let topic = source.topic();
                return Err(ScanError::Invalid(format!("topic {topic} has no partition {missing}: it has {count}")));
            }
            bounds.retain(|bound| wanted.contains(&bound.partition));
        }
        let begins = resolve(&source, &bounds, &start, |bound| bound.start)?;
        let ends = resolve(&source, &bounds, &end, |bound| bound.end)?;
        let times = Times { start: start.time(), end: end.time() };
        let mut search = Search::new(&source, times, to_end);
        let mut ranges = Vec::with_capacity(bounds.len());
        for (bound, (start, end)) in bounds.iter().zip(begins.into_iter().zip(ends)) {
            let (start, mut end) = (start.clamp(bound.start, bound.end), end.clamp(bound.start, bound.end));
            if times.end.is_some() {
                end = search.end_in(PartitionRange { start: start.max(end), ..*bound })?;
            }
            ranges.push(PartitionRange { partition: bound.partition, start: start.min(end), end });
        }
        let may_lack_rows = search.is_partial;
        Ok(Scan { ranges, source, shape, batch_rows, limit, read_committed, times, may_lack_rows })
    }

    /// Returns whether records before its end time may be missing, because a remote topic was not searched to its end.
    pub fn may_lack_rows(&self) -> bool {
        self.may_lack_rows
    }

    /// Returns the topic.
    pub fn topic(&self) -> &str {
        self.source.topic()
    }

    /// Returns the offsets to read.
    pub fn ranges(&self) -> &[PartitionRange] {
        &self.ranges
    }

    /// Returns the columns.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// Returns the Arrow schema of its batches.
    pub fn schema(&self) -> SchemaRef {
        self.shape.schema()
    }

    /// Returns the same rows in another shape.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for conflicting columns.
    pub fn with_shape(&self, shape: Shape) -> Result<Scan, ScanError> {
        shape.check()?;
        Ok(Scan { shape, ..self.clone() })
    }

    /// Returns the same scan with at most this many rows.
    pub fn with_limit(&self, limit: u64) -> Scan {
        Scan { limit: Some(self.limit.map_or(limit, |known| known.min(limit))), ..self.clone() }
    }

    /// Returns the same scan with only these offsets; partitions without a range are left out.
    pub fn within(&self, ranges: &[PartitionRange]) -> Scan {
        let narrowed = self.ranges.iter().filter_map(|own| {
            let wanted = ranges.iter().find(|range| range.partition == own.partition)?;
            let end = own.end.min(wanted.end);
            Some(PartitionRange { partition: own.partition, start: own.start.max(wanted.start).min(end), end })
        });
        Scan { ranges: narrowed.collect(), ..self.clone() }
    }

    /// Returns the same scan without the records that are older than `timestamp`.
    ///
    /// # Errors
    /// The errors of the source.
    pub fn since(&self, timestamp: Timestamp) -> Result<Scan, ScanError> {
        let partitions: Vec<i32> = self.ranges.iter().map(|range| range.partition).collect();
        let found = self.source.offsets_for_time(&partitions, timestamp)?;
        let later = self.ranges.iter().map(|range| {
            let start = found.get(&range.partition).copied().unwrap_or(range.end);
            PartitionRange { start: start.clamp(range.start, range.end), ..*range }
        });
        let times = Times { start: self.times.start.max(Some(timestamp)), ..self.times };
        Ok(Scan { ranges: later.collect(), times, ..self.clone() })
    }

    /// Reads the scan from its beginning, in its own columns.
    pub fn reader(&self) -> ScanReader {
        self.read_as(self.schema(), self.shape.clone())
    }

    /// Reads the scan from its beginning, for a table with all its rows. If its columns were inferred and a value does
    /// not fit, this ends with [`ScanError::Outgrown`], and [`Scan::widened`] returns columns that fit.
    pub fn reader_of_all(&self) -> ScanReader {
        let is_inferred = self.shape.inferred != Inferred::No || self.shape.key_schemas.is_some();
        ScanReader { may_outgrow: is_inferred, ..self.reader() }
    }

    /// Reads the scan in the types of `wanted`, which must have the same column names in the same order.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] for other names, and for types to which its own cannot be cast.
    pub fn reader_in(&self, wanted: &Schema) -> Result<ScanReader, ScanError> {
        let own = self.schema();
        let names = |schema: &Schema| schema.fields().iter().map(|field| field.name().clone()).collect::<Vec<_>>();
        if names(&own) != names(wanted) {
            return Err(ScanError::Invalid(format!(
                "the requested schema has the columns {:?}: it must have those of the scan, {:?}",
                names(wanted),
                names(&own)
            )));
        }
        let types = || wanted.fields().iter().map(|field| field.data_type());
        let mut shape = self.shape.clone();
        if types().any(|t| matches!(t, DataType::BinaryView | DataType::Utf8View)) {
            shape.binary = Binary::View;
        } else if types().any(|t| matches!(t, DataType::LargeBinary | DataType::LargeUtf8)) {
            shape.binary = Binary::Large;
        } else if types().any(|t| matches!(t, DataType::Binary | DataType::Utf8)) {
            shape.binary = Binary::Small;
        }
        let own = shape.schema();
        for (own, wanted) in own.fields().iter().zip(wanted.fields()) {
            let (from, to) = (own.data_type(), wanted.data_type());
            if !(from.equals_datatype(to) || can_cast_types(from, to)) {
                let name = own.name();
                return Err(ScanError::Invalid(format!("column {name:?} is {from}: it cannot be read as {to}")));
            }
        }
        // The names of inner fields and the nullability stay as they are here; the types are the wanted ones.
        let fields = own.fields().iter().zip(wanted.fields()).map(|(own, wanted)| {
            let same = own.data_type().equals_datatype(wanted.data_type());
            if same { own.as_ref().clone() } else { own.as_ref().clone().with_data_type(wanted.data_type().clone()) }
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        Ok(self.read_as(schema, shape))
    }

    fn read_as(&self, schema: SchemaRef, shape: Shape) -> ScanReader {
        let of_keys = shape.key_schemas.as_ref().map(|(schemas, _)| schemas);
        shape.schemas.iter().chain(of_keys).for_each(|schemas| schemas.set_topic(self.topic()));
        let offsets: u64 = self.ranges.iter().map(|range| (range.end - range.start) as u64).sum();
        let offsets = offsets.min(self.limit.unwrap_or(u64::MAX));
        ScanReader {
            own: shape.schema(),
            schema,
            shape,
            source: self.source.clone(),
            waiting: self.ranges.iter().copied().filter(|range| range.start < range.end).collect(),
            current: None,
            ready: None,
            batch_rows: self.batch_rows,
            left: self.limit.unwrap_or(u64::MAX),
            read_committed: self.read_committed,
            times: self.times,
            may_outgrow: false,
            failed: None,
            left_out: BTreeMap::new(),
            progress: Arc::new(Progress { offsets, done: AtomicU64::new(0) }),
        }
    }

    /// Returns the number of rows from the headers of the record batches, without decompressing or decoding them. A scan
    /// with times also reads the timestamps of the records.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn count(&self) -> Result<u64, ScanError> {
        let mut reader = self.reader();
        let mut count = 0;
        while count < reader.left
            && let Some((partition, range, bytes)) = reader.next_chunk()?
        {
            let wrong = |source| ScanError::Batch { partition: TopicPartition::clone(&partition), source };
            let aborted = &mut reader.current;
            for batch in batches(&bytes) {
                let batch = batch.map_err(wrong)?;
                let aborted = aborted.as_mut().and_then(|open| open.aborted.as_mut());
                let dropped = aborted.map_or(Ok(false), |aborted| aborted.drops(&batch)).map_err(wrong)?;
                if dropped
                    || batch.is_control()
                    || batch.last_offset() < range.start
                    || batch.base_offset() >= range.end
                {
                    continue;
                }
                if self.times.is_all() && range.start <= batch.base_offset() && batch.last_offset() < range.end {
                    count += u64::try_from(batch.record_count()).unwrap_or(0);
                    continue;
                }
                count += self.times.find(&batch, &range).map_err(wrong)?.0;
            }
        }
        Ok(count.min(self.limit.unwrap_or(u64::MAX)))
    }
}

/// Returns the offset of `position` in each partition.
fn resolve(
    source: &SharedSource,
    bounds: &[PartitionRange],
    position: &Position,
    open: impl Fn(&PartitionRange) -> Offset,
) -> Result<Vec<Offset>, ScanError> {
    let times = match position {
        Position::Time(timestamp) => {
            let partitions: Vec<i32> = bounds.iter().map(|bound| bound.partition).collect();
            source.offsets_for_time(&partitions, *timestamp)?
        }
        _ => BTreeMap::new(),
    };
    if let Position::Offsets(offsets) = position
        && let Some(unknown) = offsets.keys().find(|index| !bounds.iter().any(|bound| bound.partition == **index))
    {
        let sentence = format!("there is an offset for partition {unknown}, which this scan does not read");
        return Err(ScanError::Invalid(sentence));
    }
    let offset = |bound: &PartitionRange| match position {
        Position::Earliest => bound.start,
        Position::Latest => bound.end,
        Position::Offset(offset) => *offset,
        Position::Offsets(offsets) => offsets.get(&bound.partition).copied().unwrap_or_else(|| open(bound)),
        Position::Time(_) => times.get(&bound.partition).copied().unwrap_or(bound.end),
    };
    Ok(bounds.iter().map(offset).collect())
}

/// The progress of a reader.
#[derive(Debug)]
pub struct Progress {
    offsets: u64,
    done: AtomicU64,
}

impl Progress {
    /// Returns the number of offsets in the scan, but no more than its limit.
    pub fn total(&self) -> u64 {
        self.offsets
    }

    /// Returns the number of offsets that were read.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed).min(self.offsets)
    }
}

/// The partition that is being read.
struct Open {
    partition: Arc<TopicPartition>,
    range: PartitionRange,
    cursor: Box<dyn Cursor>,
    aborted: Option<Aborted>,
    /// The next offset to read.
    at: Offset,
}

/// Reads a scan, batch by batch.
pub struct ScanReader {
    /// The schema in which the rows are built, and the schema in which they are returned.
    own: SchemaRef,
    schema: SchemaRef,
    shape: Shape,
    source: SharedSource,
    waiting: VecDeque<PartitionRange>,
    current: Option<Open>,
    /// Rows that were built but not returned yet.
    ready: Option<RecordBatch>,
    batch_rows: usize,
    left: u64,
    read_committed: bool,
    times: Times,
    may_outgrow: bool,
    /// The error to return after the rows before it.
    failed: Option<ScanError>,
    left_out: BTreeMap<String, u64>,
    progress: Arc<Progress>,
}

impl ScanReader {
    /// Returns the schema of its batches.
    pub fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    /// Returns its progress, which another thread may read.
    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Returns the fields of values that have no column, although all fields were wanted, because the columns were
    /// inferred from a sample. Each has the number of records with this field, among those read so far.
    pub fn left_out(&self) -> &BTreeMap<String, u64> {
        &self.left_out
    }

    /// Returns the next rows; `None` at the end. After an error there are no more.
    ///
    /// # Errors
    /// [`ScanError::Gone`] for rows that retention removed, and errors of reading, decompressing and decoding. The rows
    /// before a record that cannot be decoded are returned first.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        let next = self.try_next();
        if next.is_err() {
            (self.left, self.ready, self.failed) = (0, None, None);
        }
        next
    }

    fn try_next(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        if self.left == 0 {
            return Ok(None);
        }
        if self.ready.is_none() {
            self.ready = self.build()?;
        }
        let Some(ready) = self.ready.take() else { return Ok(None) };
        let most = self.batch_rows.min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let rows = ready.num_rows().min(most);
        if rows < ready.num_rows() {
            self.ready = Some(ready.slice(rows, ready.num_rows() - rows));
        }
        self.left -= rows as u64;
        let batch = ready.slice(0, rows);
        if Arc::ptr_eq(&self.own, &self.schema) || self.own == self.schema {
            return Ok(Some(batch));
        }
        let options = CastOptions { safe: false, ..CastOptions::default() };
        let columns = batch.columns().iter().zip(self.schema.fields());
        let cast = columns.map(|(column, field)| match column.data_type() == field.data_type() {
            true => Ok(column.clone()),
            false => cast_with_options(column, field.data_type(), &options),
        });
        Ok(Some(RecordBatch::try_new(self.schema.clone(), cast.collect::<Result<_, _>>()?)?))
    }

    /// Collects the rows of one batch; returns `None` if there are none.
    fn build(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        let shape = self.shape.clone();
        let most = usize::try_from(self.left).unwrap_or(usize::MAX);
        let mut rows = Rows::new(&shape, self.own.clone(), most, self.may_outgrow);
        rows.times = self.times;
        while rows.len() < self.batch_rows
            && (rows.len() as u64) < self.left
            && rows.bytes() < BATCH_BYTES
            && let Some((partition, range, bytes)) = self.next_chunk()?
        {
            let aborted = self.current.as_mut().and_then(|open| open.aborted.as_mut());
            rows.add(&partition, &bytes, range, aborted)?;
        }
        if rows.len() == 0 {
            return Ok(None);
        }
        let Finished { batch, failed, misfits, left_out } = rows.finish()?;
        if self.may_outgrow && (misfits || !left_out.is_empty()) {
            return Err(ScanError::Outgrown);
        }
        left_out.into_iter().for_each(|(field, records)| count(&mut self.left_out, field, records));
        match failed {
            Some(error) if batch.num_rows() == 0 => Err(error),
            failed => {
                self.failed = failed;
                Ok(Some(batch))
            }
        }
    }

    /// Returns the next chunk, its partition, and the offsets to read of it.
    #[allow(clippy::type_complexity)]
    fn next_chunk(&mut self) -> Result<Option<(Arc<TopicPartition>, std::ops::Range<Offset>, Bytes)>, ScanError> {
        loop {
            let open = match &mut self.current {
                Some(open) => open,
                None => {
                    let Some(range) = self.waiting.pop_front() else { return Ok(None) };
                    let partition = Arc::new(TopicPartition::new(self.source.topic(), range.partition));
                    let cursor = self.source.open(range, self.read_committed)?;
                    self.current.insert(Open { partition, range, cursor, aborted: None, at: range.start })
                }
            };
            let Some(chunk) = open.cursor.next()? else {
                self.progress.done.fetch_add((open.range.end - open.at) as u64, Ordering::Relaxed);
                self.current = None;
                continue;
            };
            let end = super::source::last_batch_end(&chunk.batches).unwrap_or(open.at).clamp(open.at, open.range.end);
            self.progress.done.fetch_add((end - open.at) as u64, Ordering::Relaxed);
            open.at = end;
            open.aborted = (!chunk.aborted.is_empty()).then(|| Aborted::new(chunk.aborted));
            return Ok(Some((open.partition.clone(), open.range.start..open.range.end, chunk.batches)));
        }
    }
}

impl Iterator for ScanReader {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_batch().map_err(ArrowError::from).transpose()
    }
}

impl RecordBatchReader for ScanReader {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}
