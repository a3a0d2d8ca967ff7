//! The native part of `strandline.Scan`, which reads a topic as a table and exports it as an Arrow stream.
//!
//! The public class is written in Python (`python/strandline/scan/__init__.py`), and handles conversion to pyarrow,
//! pandas, polars and DuckDB.

mod arguments;
mod bounds;
mod commits;
mod decoding;
mod keys;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatchReader;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use arrow_schema::ffi::FFI_ArrowSchema;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyCapsule, PyDict};
use strandline_common::ids::Offset;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, convert, errors};
use strandline_python_source::failure::FailureCheck;
use strandline_scan::formats::{DetectedParts, SchemaLookup};
use strandline_scan::projection::NameClaim;
use strandline_scan::scan::INFERRED_FROM;
use strandline_scan::schema::SchemaOrigin;
use strandline_scan::{
    Binary, ByteLimits, GapPolicy, LatestByKeySearch, ScanColumn, ScanCount, ScanError, ScanSchema, TopicScan, Widening,
};

pub use self::arguments::ScanArguments;
pub(crate) use self::arguments::{ResolvedScan, open, resolve_scan};
use crate::batches::{NativeBatch, NativeBatches, WarningReader, warn_of_lost};
use crate::capsules::{SCHEMA, STREAM};
use crate::columns::{imported, parse_schema};
use crate::group::GroupRun;
use crate::origin::{TopicLocation, TopicOrigin};
use crate::pickling::RestoredScan;
use crate::pins::RangeCheck;
use crate::receipts::{ReadTracker, Receipt};
use crate::{numpy, pickling, work};

/// Resolves the offsets of a scan of `topic`, and wraps the scan in the public Python class.
pub fn make<'py>(
    py: Python<'py>,
    origin: &TopicOrigin<'_>,
    topic: &str,
    given: ScanArguments<'_, 'py>,
) -> PyResult<Bound<'py, PyAny>> {
    let is_key_omitted = given.key.is_none();
    let is_value_omitted = given.value.is_none();
    let is_parse_dates_omitted = given.parse_dates.is_none();
    let range_check = RangeCheck::new(origin, given.strict);
    let ResolvedScan { scan, is_auto_binary: auto, min_positions: least, start_group, .. } =
        resolve_scan(py, origin, topic, given)?;

    let group = match (origin, start_group) {
        (TopicOrigin::Cluster(source), Some(start)) => Some(GroupRun::new(Arc::clone(source), start)),
        _ => None,
    };
    let parts = DetectedParts { keys: is_key_omitted, values: is_value_omitted && scan.scan_schema().json.is_none() };
    let omitted_formats = Some(OmittedFormats { parts, is_parse_dates_omitted, catalog: origin.catalog()? });

    let native = NativeScan {
        tracker: group.is_some().then(|| ReadTracker::new(&scan)),
        scan: ProcessLocal::new("scan", scan),
        is_auto_binary: auto,
        location: origin.place(),
        group: group.map(|group| Arc::new(ProcessLocal::new("scan", group))),
        min_positions: least,
        omitted_formats,
        range_check,
        failure: if let TopicOrigin::Cluster(source) = origin {
            source.failure().clone()
        } else {
            FailureCheck::default()
        },
    };
    names::scan::Scan.call(py, (native,))
}

/// Which of `key_format` and `value_format` were omitted. Those formats are auto-detected for display.
#[derive(Clone)]
struct OmittedFormats {
    parts: DetectedParts,
    is_parse_dates_omitted: bool,
    catalog: SchemaLookup,
}

/// A scan with fixed offsets and columns; the native part of `strandline.Scan`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeScan {
    scan: ProcessLocal<TopicScan>,
    /// Whether the scan was created with `binary="auto"`.
    is_auto_binary: bool,
    /// The location that another process uses to reopen the topic.
    location: TopicLocation,
    /// The consumer group that the scan commits to. A derived scan keeps it only if it has all the rows of the original
    /// scan.
    group: Option<Arc<ProcessLocal<GroupRun>>>,
    /// Tracks the reads of a consumer group's scan, and of every scan derived from it.
    tracker: Option<ReadTracker>,
    /// See [`Resumed::min_positions`](crate::position::Resumed::min_positions).
    min_positions: BTreeMap<i32, Offset>,
    omitted_formats: Option<OmittedFormats>,
    range_check: RangeCheck,
    failure: FailureCheck,
}

impl NativeScan {
    /// Returns the scan for a call that contacts the broker, after checking that the cluster has not failed.
    fn readable(&self) -> PyResult<&TopicScan> {
        self.failure.check()?;
        self.scan.get()
    }

    fn with_scan(&self, scan: TopicScan) -> NativeScan {
        NativeScan {
            scan: ProcessLocal::new("scan", scan),
            is_auto_binary: self.is_auto_binary,
            location: self.location.clone(),
            group: None,
            tracker: self.tracker.clone(),
            min_positions: self.min_positions.clone(),
            omitted_formats: self.omitted_formats.clone(),
            range_check: self.range_check.clone(),
            failure: self.failure.clone(),
        }
    }

    fn receipt(&self, scan: &TopicScan) -> Option<Receipt> {
        self.tracker.as_ref().map(|tracker| tracker.receipt(scan))
    }

    /// Returns a scan of the same rows with a different schema.
    fn reshaped(&self, scan_schema: ScanSchema) -> PyResult<NativeScan> {
        let scan = self.scan.get()?.with_shape(scan_schema).map_err(errors::scan)?;
        Ok(NativeScan { group: self.group.clone(), ..self.with_scan(scan) })
    }

    /// Returns the scan, switching to large binary columns if `views` is false and the user did not choose a layout.
    fn with_binary_layout(&self, views: bool) -> PyResult<TopicScan> {
        let scan = self.scan.get()?;
        if views || !self.is_auto_binary {
            return Ok(scan.clone());
        }
        scan.with_shape(ScanSchema { binary: Binary::Large, ..scan.scan_schema().clone() }).map_err(errors::scan)
    }
}

#[pymethods]
impl NativeScan {
    /// The topic's name.
    #[getter]
    fn topic(&self) -> PyResult<&str> {
        Ok(self.scan.get()?.topic())
    }

    /// The offsets to read: partition, first offset, and the offset after the last.
    #[getter]
    fn ranges(&self) -> PyResult<Vec<(i32, Offset, Offset)>> {
        Ok(self.scan.get()?.ranges().iter().map(|range| (range.partition, range.start, range.end)).collect())
    }

    /// The offset after its rows in each partition.
    #[getter]
    fn positions(&self) -> PyResult<BTreeMap<i32, Offset>> {
        let after = |(partition, _, end): (i32, Offset, Offset)| {
            (partition, self.min_positions.get(&partition).map_or(end, |min_position| end.max(*min_position)))
        };
        Ok(self.ranges()?.into_iter().map(after).collect())
    }

    /// The columns: the name and the content of each.
    #[getter]
    fn columns(&self) -> PyResult<Vec<(String, &'static str)>> {
        let scan_schema = self.scan.get()?.scan_schema();
        Ok(scan_schema.columns.iter().map(|(name, column)| (name.clone(), column.name())).collect())
    }

    /// Return an Arrow schema in a capsule; with `views`, binary columns have view types unless the scan has another
    /// layout.
    fn schema<'py>(&self, py: Python<'py>, views: bool) -> PyResult<Bound<'py, PyCapsule>> {
        let schema = FFI_ArrowSchema::try_from(self.with_binary_layout(views)?.schema().as_ref());
        let schema = schema.map_err(|cause| errors::scan(ScanError::Arrow(cause)))?;
        PyCapsule::new_with_value(py, schema, SCHEMA)
    }

    /// Return an Arrow stream in a capsule: the whole scan, in the types of `requested_schema` if it is given.
    #[pyo3(signature = (requested_schema, views))]
    fn stream<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<&Bound<'py, PyCapsule>>,
        views: bool,
    ) -> PyResult<Bound<'py, PyCapsule>> {
        self.failure.check()?;
        let scan = self.with_binary_layout(views)?;
        let reader = match requested_schema {
            None => scan.reader(),
            Some(capsule) => scan.reader_in(&imported(capsule)?).map_err(errors::scan)?,
        };
        let reader: Box<dyn RecordBatchReader + Send> =
            Box::new(WarningReader::new(&scan, reader, self.receipt(&scan)));
        PyCapsule::new_with_value(py, FFI_ArrowArrayStream::new(reader), STREAM)
    }

    /// Return the number of records, without decoding them.
    fn count(&self, py: Python<'_>) -> PyResult<u64> {
        let scan = self.readable()?.clone();
        let ScanCount { records, lost } = work::run(py, move || scan.count_with_lost())?;
        warn_of_lost(py, &lost)?;
        Ok(records)
    }

    /// Return about how many bytes of the log it has.
    fn estimated_size(&self, py: Python<'_>) -> PyResult<u64> {
        let scan = self.readable()?.clone();
        work::run(py, move || scan.estimated_size())
    }

    /// Return the same scan with only these of its columns, in this order.
    fn select(&self, py: Python<'_>, names: Vec<String>) -> PyResult<NativeScan> {
        let mut scan = self.scan.get()?.clone();
        let is_known = |name: &String| scan.scan_schema().columns.iter().any(|(known, _)| known == name);
        if scan.scan_schema().inferred == SchemaOrigin::Fields && !names.iter().all(is_known) {
            // The field may be too rare to appear in the sample, so infer the schema from all records.
            scan = self.widened(py)?.scan.get()?.clone();
        }

        let available = &scan.scan_schema().columns;
        let found = names.iter().map(|name| {
            let column = available.iter().find(|(known, _)| known == name);
            column.cloned().ok_or_else(|| {
                let known: Vec<_> = available.iter().map(|(known, _)| known.as_str()).collect();
                let known = known.join(", ");
                let advice = scan.scan_schema().missing_column_advice();
                PyValueError::new_err(format!("there is no column {name:?}: the columns are {known}. {advice}"))
            })
        });
        let columns = found.collect::<PyResult<_>>()?;
        self.reshaped(scan.scan_schema().clone().only(columns))
    }

    /// Return the same scan without these of its columns. Fields that only later records have still become columns.
    fn without(&self, py: Python<'_>, names: Vec<String>) -> PyResult<NativeScan> {
        let mut scan_schema = self.scan.get()?.scan_schema().clone();
        let is_record_column = |name: &String| {
            scan_schema
                .columns
                .iter()
                .any(|(column_name, column)| column_name == name && scan_schema.field_of(*column).is_none())
        };

        if !names.iter().all(is_record_column) {
            // A dropped field would reappear as a new column when the schema is widened, so finalize the set of fields
            // first.
            if scan_schema.inferred == SchemaOrigin::Fields {
                scan_schema = self.widened(py)?.scan.get()?.scan_schema().clone();
            }
            self.reshaped(scan_schema.clone())?.select(py, names.clone())?;
            let columns = scan_schema.columns.clone();
            scan_schema = scan_schema.only(columns);
        }

        scan_schema.columns.retain(|(name, _)| !names.contains(name));
        self.reshaped(scan_schema)
    }

    /// Return the same scan with a column for each of these names that selects a header, such as `header:trace-id`.
    fn with_headers(&self, names: Vec<String>) -> PyResult<NativeScan> {
        let mut scan_schema = self.scan.get()?.scan_schema().clone();
        for name in names {
            let Some(header) = scan_schema.add_header(&name) else { continue };
            if scan_schema.columns.iter().all(|(known, column)| *known != name && *column != header) {
                scan_schema.columns.push((name, header));
            }
        }
        self.reshaped(scan_schema)
    }

    /// Return the same scan with other column names. Each pair is a new name and the column that it refers to. With
    /// `ignores_case`, a later field such as `Offset` also takes over the record column `offset`.
    #[pyo3(signature = (names, ignores_case=false))]
    fn renamed(&self, names: Vec<(String, String)>, ignores_case: bool) -> PyResult<NativeScan> {
        let mut scan_schema = self.scan.get()?.scan_schema().clone();
        let contents: BTreeMap<String, ScanColumn> = std::mem::take(&mut scan_schema.columns).into_iter().collect();
        scan_schema.claims.retain(|claim| names.iter().any(|(new, old)| *new == claim.column && new == old));
        scan_schema.columns.extend(names.into_iter().filter_map(|(new, old)| Some((new, *contents.get(&old)?))));

        for NameClaim { column, field } in if ignores_case { scan_schema.claims.clone() } else { Vec::new() } {
            for field in NameClaim::spellings(&field) {
                let is_known = scan_schema.json.as_ref().is_some_and(|json| json.column_with_name(&field).is_some());
                let claim = NameClaim { column: column.clone(), field };
                if !is_known && !scan_schema.claims.contains(&claim) {
                    scan_schema.claims.push(claim);
                }
            }
        }
        self.reshaped(scan_schema)
    }

    /// Return whether any sampled value contains several JSON objects, as lines or as an array.
    fn has_json_lists(&self, py: Python<'_>) -> PyResult<bool> {
        let scan = self.readable()?.clone();
        work::run(py, move || scan.has_json_lists())
    }

    /// Return the same scan with the fields of its `schema` as if they were inferred, so that records can outgrow them.
    fn continued(&self) -> PyResult<NativeScan> {
        self.reshaped(ScanSchema { inferred: SchemaOrigin::Fields, ..self.scan.get()?.scan_schema().clone() })
    }

    /// The formats of its keys and its values.
    #[getter]
    fn formats(&self) -> PyResult<(&'static str, &'static str)> {
        let formats = self.scan.get()?.scan_schema().formats();
        Ok((formats.key, formats.value))
    }

    /// Return the same rows for a person, with the format "auto" in place of each that was not named; this reads them.
    fn displayed(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        let Some(OmittedFormats { parts, catalog, .. }) = self.omitted_formats.clone() else {
            return Ok(self.with_scan(scan));
        };
        let shown = work::run(py, move || scan.displayed(parts, &catalog))?;
        Ok(NativeScan { omitted_formats: None, ..self.with_scan(shown) })
    }

    /// Return the scan of the last record of each key, among those `before` a time in milliseconds if there is one. Also
    /// return whether compaction may have removed such a record. An open-ended search may read beyond the scan's end.
    #[pyo3(signature = (before, is_open_ended, requires_keys=false))]
    fn last_records(
        &self,
        py: Python<'_>,
        before: Option<i64>,
        is_open_ended: bool,
        requires_keys: bool,
    ) -> PyResult<(NativeScan, bool)> {
        let mut search = LatestByKeySearch::new(self.readable()?, before, is_open_ended).map_err(errors::scan)?;
        let mut has_more = true;
        // Each batch is a separate call, so that Ctrl-C interrupts the read.
        while has_more {
            (has_more, search) = work::run(py, move || search.advance().map(|has_more| (has_more, search)))?;
            warn_of_lost(py, &search.take_lost())?;

            if requires_keys && let Some((partition, offset)) = search.first_keyless() {
                let topic = self.readable()?.topic();
                return Err(PyValueError::new_err(format!(
                    "the record at offset {offset} of {topic}-{partition} has no key, so the latest record per key \
                     would omit it: send records with key=, or pass errors=\"null\" (--errors null on the command \
                     line) to skip those without a key"
                )));
            }
        }
        let may_lack_history = search.may_lack_history();
        let scan = runtime::outside(py, move || search.into_scan());
        Ok((self.with_scan(scan), may_lack_history))
    }

    /// Return the offset in each partition up to which a pipeline's reset has cleared the topic, if that is known.
    fn cleared_offsets(&self, py: Python<'_>) -> PyResult<BTreeMap<i32, i64>> {
        self.range_check.cleared_offsets(py, self.scan.get()?.clone())
    }

    /// Return "json" or "schema" for a reader that needs fields, from a sample or from all records; `None` if no value has
    /// one of these formats.
    fn format_of_fields(&self, py: Python<'_>, reads_all: bool) -> PyResult<Option<&'static str>> {
        let scan = self.readable()?.clone();
        let catalog: SchemaLookup = self
            .omitted_formats
            .as_ref()
            .map_or_else(|| Arc::new(|_| Ok(None)) as SchemaLookup, |omitted| omitted.catalog.clone());
        let rows = (!reads_all).then_some(INFERRED_FROM);
        let found = work::run(py, move || scan.format_of_fields(&catalog, rows))?;
        Ok(found.map(|format| format.name()))
    }

    /// Return the same scan with `parse_dates=True`, unless it was created with that argument.
    fn parsing_dates(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let mut scan = self.readable()?.clone();
        if self.omitted_formats.as_ref().is_some_and(|omitted| omitted.is_parse_dates_omitted) {
            scan = work::run(py, move || scan.parsing_dates())?;
        }
        self.reshaped(scan.scan_schema().clone())
    }

    /// Return the same scan with the fields of all records in its topic; this reads them.
    fn widened_to_topic(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        Ok(self.with_scan(work::run(py, move || scan.widened_to_topic())?))
    }

    /// Return a scan that has all rows before this time in milliseconds, and decodes as few others as it can.
    fn mostly_before(&self, py: Python<'_>, timestamp: i64) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        Ok(self.with_scan(work::run(py, move || scan.mostly_before(timestamp))?))
    }

    /// Return the same scan with only these of its rows: for each partition their offsets, as int64 in little-endian.
    fn keeping(&self, offsets: BTreeMap<i32, Bound<'_, pyo3::types::PyBytes>>) -> PyResult<NativeScan> {
        let numbers = |bytes: &[u8]| bytes.as_chunks().0.iter().copied().map(Offset::from_le_bytes).collect();
        let offsets = offsets.iter().map(|(partition, bytes)| (*partition, numbers(bytes.as_bytes())));
        let selection = strandline_scan::SelectedOffsetsByPartition::new(offsets.collect());
        Ok(self.with_scan(self.scan.get()?.with_selection(selection, None)))
    }

    /// Return the rows of another scan of its topic, with the columns and formats of this one. `more` adds columns of
    /// the record that this scan lacks: the name and the content of each.
    fn over(&self, records: &NativeScan, more: Vec<(String, String)>) -> PyResult<NativeScan> {
        let mut scan_schema = self.scan.get()?.scan_schema().clone();
        for (name, content) in more {
            let column = ScanColumn::ALL.into_iter().find(|column| column.name() == content);
            let column = column.ok_or_else(|| PyValueError::new_err(format!("a record has no column {content}")))?;
            scan_schema.columns.push((name, column));
        }
        let scan = records.scan.get()?.with_shape(scan_schema).map_err(errors::scan)?;
        Ok(NativeScan { tracker: None, ..self.with_scan(scan) })
    }

    /// Return the same rows with only their partition, offset and timestamp.
    fn records(&self) -> PyResult<NativeScan> {
        self.reshaped(ScanSchema::from_columns(&[ScanColumn::Partition, ScanColumn::Offset, ScanColumn::Timestamp]))
    }

    /// The largest number of rows, if there is a limit.
    #[getter]
    fn most(&self) -> PyResult<Option<u64>> {
        Ok(self.scan.get()?.parts().limit)
    }

    /// Whether the types of columns were inferred from a sample.
    #[getter]
    fn is_inferred(&self) -> PyResult<bool> {
        Ok(self.scan.get()?.scan_schema().is_inferred())
    }

    /// Its end in milliseconds since 1970, if it is a time.
    #[getter]
    fn end_time(&self) -> PyResult<Option<i64>> {
        Ok(self.scan.get()?.parts().times.end)
    }

    /// Return the same scan, whose reads fail at deleted offsets instead of skipping them.
    fn failing_at_gaps(&self) -> PyResult<NativeScan> {
        Ok(self.with_scan(self.scan.get()?.clone().with_gap_policy(GapPolicy::Fail)))
    }

    /// Whether the scan was created before this process was forked, so that only `state` works.
    #[getter]
    fn is_inherited(&self) -> bool {
        self.scan.get().is_err()
    }

    /// Return the same scan with column types that fit every value; this reads all records.
    fn widened(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        let widened = work::run(py, move || scan.widened())?;
        Ok(self.with_scan(widened))
    }

    /// Return the serialized schema of all JSON values, in which the lists and objects of `kept` stay.
    fn infer_keeping(&self, py: Python<'_>, kept: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
        let scan = self.readable()?.clone();
        let kept = parse_schema(kept)?;
        let found = work::run(py, move || scan.infer_keeping(kept.fields()))?;
        pickling::schema_bytes(&found).map_err(ScanError::Arrow).map_err(errors::scan)
    }

    /// Return the same scan with at most this many rows.
    fn limit(&self, rows: u64) -> PyResult<NativeScan> {
        Ok(self.with_scan(self.scan.get()?.with_limit(rows)))
    }

    /// Return the same scan with only these offsets: partition, first offset, and the offset after the last.
    fn within(&self, ranges: Vec<(i32, Offset, Offset)>) -> PyResult<NativeScan> {
        let range = |(partition, start, end)| strandline_scan::PartitionOffsetRange { partition, start, end };
        Ok(self.with_scan(self.scan.get()?.within(&ranges.into_iter().map(range).collect::<Vec<_>>())))
    }

    /// Return the same rows, without the offsets after the limit.
    fn trimmed(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        Ok(self.with_scan(work::run(py, move || Ok(scan.within(&scan.ranges_within_limit()?)))?))
    }

    /// Return the scan of the last rows of each partition.
    fn tails(&self, py: Python<'_>, rows: usize) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        Ok(self.with_scan(work::run(py, move || Ok(scan.within(&scan.tail_ranges(rows)?)))?))
    }

    /// Raise unless the topic contains these offsets.
    fn check_ranges(&self, py: Python<'_>, ranges: Vec<(i32, Offset, Offset)>) -> PyResult<()> {
        self.range_check.check_within(py, self.readable()?, &ranges)
    }

    /// Raise if records at or after its start time may have been deleted.
    fn check_start_time(&self, py: Python<'_>) -> PyResult<()> {
        let scan = self.readable()?;
        let source = scan.source().clone();
        let logs = work::run(py, move || source.bounds(false))?;
        self.range_check.check_start_time(py, scan, logs)
    }

    /// Return the values as the rows of a byte array. Without `row_size`, the first record decides.
    fn stacked<'py>(&self, py: Python<'py>, unit: usize, row_size: Option<usize>) -> PyResult<Bound<'py, PyAny>> {
        let scan = self.readable()?;
        numpy::stack(py, scan, unit, row_size, self.receipt(scan))
    }

    /// Return an entry of the declared schema's metadata.
    fn declared_metadata(&self, key: &str) -> PyResult<Option<String>> {
        Ok(self.scan.get()?.scan_schema().json.as_ref().and_then(|schema| schema.metadata().get(key).cloned()))
    }

    /// Return the same scan without the records before this time.
    fn since(&self, py: Python<'_>, timestamp: &Bound<'_, PyAny>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        let timestamp = convert::timestamp(timestamp)?;
        let since = work::run(py, move || scan.since(timestamp))?;
        Ok(self.with_scan(since))
    }

    /// Like `since`, for a query's filter: offsets that were deleted after the scan was created stay in its ranges if
    /// they may have matched, so that reading reports them.
    fn filtered_since(&self, py: Python<'_>, timestamp: &Bound<'_, PyAny>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        let timestamp = convert::timestamp(timestamp)?;
        Ok(self.with_scan(work::run(py, move || scan.since_keeping_gaps(timestamp))?))
    }

    /// Return the batches one by one, so that only one of them is in memory; with `views`, binary columns have view
    /// types unless the scan has another layout. With `whole` the iteration ends at a value that does not fit an
    /// inferred column, and `outgrown` is set.
    ///
    /// The iteration also ends with the row that exceeds `max_bytes`, and each partition with the row that exceeds
    /// `max_partition_bytes`. The next read must then start at `next_offsets`.
    #[pyo3(signature = (views, whole=false, max_bytes=None, max_partition_bytes=None))]
    fn batches(
        &self,
        views: bool,
        whole: bool,
        max_bytes: Option<usize>,
        max_partition_bytes: Option<usize>,
    ) -> PyResult<NativeBatches> {
        self.failure.check()?;
        let scan = self.with_binary_layout(views)?;
        let reader = if whole { scan.reader_of_all() } else { scan.reader() };

        let limits = ByteLimits { total: max_bytes, per_partition: max_partition_bytes };
        if limits == ByteLimits::default() {
            return Ok(NativeBatches::new(&scan, reader, self.receipt(&scan)));
        }
        // A receipt would let a consumer group commit the offsets beyond the limits.
        Ok(NativeBatches::new(&scan, reader.with_byte_limits(limits), None))
    }

    /// Like `batches` with `whole`, for a caller that keeps every batch. If `outgrown` is set at the end, rows are missing,
    /// and the caller must call `widen`.
    fn widening_batches(&self, views: bool) -> PyResult<NativeBatches> {
        self.failure.check()?;
        let scan = self.with_binary_layout(views)?;
        Ok(NativeBatches::new(&scan, scan.widening_reader(), self.receipt(&scan)))
    }

    /// Return the scan with wider column types and all its batches, given the batches that `widening_batches` has
    /// returned. The scan is `None` if only `widened` can determine the types, and the batches are `None` if the scan
    /// must be read again.
    fn widen(
        &self,
        py: Python<'_>,
        reader: &NativeBatches,
        read: Vec<Py<NativeBatch>>,
    ) -> PyResult<(Option<NativeScan>, Option<Vec<NativeBatch>>)> {
        Ok(match reader.widen(py, self.readable()?.clone(), &read)? {
            Widening::Complete(scan, batches) => {
                (Some(self.with_scan(scan)), Some(batches.into_iter().map(NativeBatch::new).collect()))
            }
            Widening::TypesOnly(scan) => (Some(self.with_scan(scan)), None),
            Widening::Inconclusive => (None, None),
        })
    }

    /// Split the scan into up to `count` scans with about the same number of offsets each.
    fn splits(&self, count: usize) -> PyResult<Vec<NativeScan>> {
        let parts = self.scan.get()?.splits(count).map_err(errors::scan)?;
        let delegate = |part: TopicScan| {
            let tracker = self.tracker.as_ref().map(|tracker| tracker.delegate(&part));
            NativeScan { tracker, ..self.with_scan(part) }
        };
        Ok(parts.into_iter().map(delegate).collect())
    }

    /// Return everything that another process needs for the same scan, as plain values.
    fn state<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        // This takes no locks, so it also works in a forked child.
        let state = pickling::write(py, &self.location, self.scan.anywhere(), self.is_auto_binary)?;
        state.set_item("least", &self.min_positions)?;
        if let Some(group) = &self.group {
            group.anywhere().save(&state)?;
        }
        self.range_check.save(state)
    }

    /// Restore a scan from the result of `state`.
    #[staticmethod]
    fn restore(py: Python<'_>, state: &Bound<'_, PyDict>) -> PyResult<NativeScan> {
        let RestoredScan { scan, location: place, is_auto_binary: auto, cluster } = pickling::read(py, state)?;
        let group = cluster.map(|cluster| GroupRun::restore(state, cluster)).transpose()?.flatten();
        Ok(NativeScan {
            tracker: group.is_some().then(|| ReadTracker::new(&scan)),
            scan: ProcessLocal::new("scan", scan),
            is_auto_binary: auto,
            location: place,
            group: group.map(|group| Arc::new(ProcessLocal::new("scan", group))),
            min_positions: pickling::optional(state, "least")?.unwrap_or_default(),
            omitted_formats: None,
            range_check: RangeCheck::restore(state)?,
            failure: FailureCheck::default(),
        })
    }
}
