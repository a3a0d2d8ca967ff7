//! A topic as a table: the arguments of `Topic.scan`, and the streams for Arrow's PyCapsule interface.
//!
//! The public class, `strandline.Scan`, is written in Python (`python/strandline/scan/__init__.py`) and handles pyarrow, pandas,
//! polars and DuckDB. This module is its native part.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow_array::RecordBatchReader;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use arrow_schema::Schema;
use arrow_schema::ffi::FFI_ArrowSchema;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyCapsule, PyDict};
use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_network::offsets::{CommittedOffset, LATEST};
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, convert, errors};
use strandline_python_source as source;
use strandline_python_source::ClusterSource;
use strandline_python_source::sharing::OwnerCheck;
use strandline_scan::formats::{DetectedPayloadFormat, SchemaLookup, for_reading};
use strandline_scan::scan::{BATCH_ROWS, INFERRED_FROM, ScanBound};
use strandline_scan::schema::{DecodeErrorPolicy, SchemaOrigin};
use strandline_scan::source::SharedScanSource;
use strandline_scan::{
    Binary, ColumnForm, KafkaFetchSource, LatestByKeySearch, PrimitiveSerdeFormat, ScanColumn, ScanError, ScanOptions,
    ScanSchema, TopicScan,
};

use crate::batches::{NativeBatches, WarningReader};
use crate::capsules::{SCHEMA, STREAM};
use crate::columns::{columns, imported, lacks, misspelled, parse_schema, selects_field, with_field_value};
use crate::origin::{TopicLocation, TopicOrigin, layout};
use crate::pins::RangeCheck;
use crate::position::Resumed;
use crate::{numpy, parse_dates, pickling, position, store_logs};

/// The arguments of `Topic.scan`, unchecked.
#[allow(missing_docs, reason = "the fields are the Python arguments of the same names")]
pub struct ScanArguments<'a, 'py> {
    pub start: Option<&'a Bound<'py, PyAny>>,
    pub end: Option<&'a Bound<'py, PyAny>>,
    pub partitions: Option<Vec<i32>>,
    pub columns: Option<&'a Bound<'py, PyAny>>,
    pub key: Option<&'a str>,
    pub value: Option<&'a str>,
    pub schema: Option<&'a Bound<'py, PyAny>>,
    pub parse_dates: Option<&'a Bound<'py, PyAny>>,
    pub binary: &'a str,
    pub errors: &'a str,
    pub batch_rows: Option<usize>,
    pub limit: Option<u64>,
    pub isolation: &'a str,
    pub headers: bool,
    pub read_to_end: bool,
    pub tombstones: Option<String>,
    pub strict: bool,
    pub check_crcs: bool,
    /// Whether this is for a stream. A stream starts after the last record by default, and infers the fields of JSON
    /// from the whole topic.
    pub follows: bool,
}

/// A scan with fixed offsets.
pub(crate) struct Fixed {
    pub(crate) scan: TopicScan,
    /// Whether the user left the layout of bytes to `auto`.
    pub(crate) auto: bool,
    /// Whether the values are JSON, and no record has shown their fields yet.
    pub(crate) lacks_fields: bool,
    /// The columns that were asked for: the name and the content of each.
    pub(crate) columns: Option<Vec<(String, String)>>,
    /// See [`Resumed::least`].
    pub(crate) least: BTreeMap<i32, Offset>,
}

/// Fixes the offsets of a scan of `topic`, and wraps it in the public class.
pub fn make<'py>(
    py: Python<'py>,
    origin: &TopicOrigin<'_>,
    topic: &str,
    given: ScanArguments<'_, 'py>,
) -> PyResult<Bound<'py, PyAny>> {
    let group = match (origin, given.start.map(position::group).transpose()?.flatten()) {
        (TopicOrigin::Cluster(source), Some(group)) => Some(ProcessLocal::new("scan", (Arc::clone(source), group))),
        _ => None,
    };
    let [is_key_unnamed, is_value_unnamed] = [given.key.is_none(), given.value.is_none()];
    let range_check = RangeCheck::new(origin, given.strict);
    let Fixed { scan, auto, least, .. } = fix(py, origin, topic, given)?;
    let unnamed = Some(([is_key_unnamed, is_value_unnamed && scan.scan_schema().json.is_none()], origin.catalog()?));
    let native = NativeScan {
        scan: ProcessLocal::new("scan", scan),
        auto,
        place: origin.place(),
        group: group.map(Arc::new),
        least,
        unnamed,
        range_check,
        owner: if let TopicOrigin::Cluster(source) = origin { source.owner_check() } else { OwnerCheck::default() },
    };
    names::scan::Scan.call(py, (native,))
}

/// Fixes the offsets of a scan of `topic`.
pub(crate) fn fix<'py>(
    py: Python<'py>,
    origin: &TopicOrigin<'_>,
    topic: &str,
    given: ScanArguments<'_, 'py>,
) -> PyResult<Fixed> {
    let auto = given.binary == "auto";
    let columns = given.columns.map(columns).transpose()?;
    let key = for_reading(given.key.unwrap_or("binary"));
    let value = for_reading(given.value.unwrap_or(if selects_field(columns.as_deref()) { "auto" } else { "binary" }));
    let mut scan_schema = ScanSchema {
        key: match key {
            "auto" | "json" | "schema" => PrimitiveSerdeFormat::Binary,
            key => decoding("key_format", key, "json, schema, auto")?,
        },
        value: match value {
            "auto" | "json" | "schema" | "debezium" => PrimitiveSerdeFormat::Binary,
            value => decoding("value_format", value, "json, schema, debezium, auto")?,
        },
        date_fields: parse_dates::from_python(given.parse_dates)?,
        binary: layout(given.binary)?,
        on_error: DecodeErrorPolicy::parse(given.errors).map_err(errors::scan)?,
        ..ScanSchema::default()
    };
    scan_schema.columns.extend(given.tombstones.map(|name| (name, ScanColumn::Tombstone)));
    let open_start = if given.follows { ScanBound::Latest } else { ScanBound::Earliest };
    let read = (topic, given.partitions.as_deref());
    // `latest` and `sql` fix their records first, and pass that scan as the start.
    let base = given.start.and_then(|start| start.cast::<NativeScan>().ok());
    let base = base.map(|base| base.get().scan.get().cloned()).transpose()?;
    let is_derived = base.is_some();
    let start = given.start.filter(|_| base.is_none());
    let start = start.map_or(Ok(open_start), |start| position::parse(origin, read, start, "start"))?;
    let end = given.end.map_or(Ok(ScanBound::Latest), |end| position::parse(origin, read, end, "end"))?;
    let options = ScanOptions {
        start: start.clone(),
        end: end.clone(),
        partitions: given.partitions,
        scan_schema: scan_schema.clone(),
        batch_rows: given.batch_rows.unwrap_or(BATCH_ROWS),
        limit: given.limit,
        read_committed: match given.isolation {
            "read_uncommitted" => false,
            "read_committed" => true,
            other => {
                let sentence =
                    format!("isolation_level is {other:?}: it must be 'read_uncommitted' or 'read_committed'");
                return Err(PyValueError::new_err(sentence));
            }
        },
    };
    let checks_spelling = given.schema.is_some_and(|schema| schema.is_instance_of::<PyDict>());
    let schema = match (value, given.schema) {
        ("json" | "schema" | "debezium" | "auto", Some(schema)) => Some(parse_schema(schema)?),
        (_, None) => None,
        (value, Some(_)) => {
            let sentence = format!(
                "schema works only with value_format=\"json\", \"schema\", \"debezium\" or \"auto\": value_format is {value:?}"
            );
            return Err(PyValueError::new_err(sentence));
        }
    };
    let mut schemas = match value {
        "schema" => Some(origin.schemas(py, ColumnForm::Value)?),
        "debezium" => Some(origin.schemas(py, ColumnForm::Debezium)?),
        _ => None,
    };
    let of_keys = (key == "schema").then(|| origin.schemas(py, ColumnForm::Key)).transpose()?;
    let mut infer = value == "json" || schemas.is_some();
    let (has_json_keys, has_auto_keys, has_auto_values) = (key == "json", key == "auto", value == "auto");
    let catalog = origin.catalog()?;
    let (follows, headers, read_to_end) = (given.follows, given.headers, given.read_to_end);
    let source = base.as_ref().map_or_else(|| open(py, origin, topic), |base| Ok(base.source().clone()))?;
    let source = if given.check_crcs { source } else { source.without_crc_checks().unwrap_or(source) };
    let mut fixing = runtime::apart(move || {
        let partitions = options.partitions.clone();
        let Resumed { scan, ahead: mut warnings, least } = match base {
            Some(base) => Resumed { scan: base.read_with(options)?, ahead: Vec::new(), least: BTreeMap::new() },
            None => position::resumed(&source, options, read_to_end)?,
        };
        let as_given = columns;
        let columns = as_given.clone().map(with_field_value);
        let sample = || match follows {
            true => {
                let (partitions, scan_schema) = (partitions.clone(), scan.scan_schema().clone());
                TopicScan::new(source.clone(), ScanOptions { partitions, scan_schema, ..ScanOptions::default() })
            }
            false => Ok(scan.clone()),
        };
        let key_schemas = match of_keys {
            Some(schemas) => Some((schemas.clone(), sample()?.infer_key(&schemas, Some(INFERRED_FROM))?)),
            None => None,
        };
        scan_schema.key_schemas = key_schemas;
        if has_json_keys {
            scan_schema.key_json = Some(sample()?.infer_json_key(Some(INFERRED_FROM))?);
        } else if has_auto_keys {
            scan_schema = sample()?.auto_shape(scan_schema, [true, false], &catalog, Some(INFERRED_FROM))?;
        }
        if has_auto_values {
            match sample()?.format(ColumnForm::Value, &catalog, Some(INFERRED_FROM))? {
                DetectedPayloadFormat::Schema(found) => (schemas, infer) = (Some(found), true),
                DetectedPayloadFormat::Json => infer = true,
                DetectedPayloadFormat::Text if schema.is_none() => scan_schema.value = PrimitiveSerdeFormat::Utf8,
                DetectedPayloadFormat::Text | DetectedPayloadFormat::Binary => {}
            }
        }
        let fields_of = |scan: &TopicScan, rows: Option<usize>| match &schemas {
            Some(schemas) => scan.infer_schemas(schemas, rows),
            None => scan.infer_json(rows.unwrap_or(usize::MAX)),
        };
        if let Some(declared) = schema.as_ref().filter(|_| checks_spelling) {
            // Records that cannot be decoded are reported when they are read.
            let check = |scan: &TopicScan, rows| {
                fields_of(scan, rows).map(|found| misspelled(declared.fields(), found.fields())).unwrap_or_default()
            };
            let sampled = check(&sample()?, Some(INFERRED_FROM));
            warnings.extend(if follows || sampled.is_empty() { sampled } else { check(&scan, None) });
        }
        let (mut json, inferred) = match (schema, &schemas) {
            (Some(fields), Some(schemas)) => (Some(schemas.declared(fields)), SchemaOrigin::No),
            (None, _) if infer => (Some(fields_of(&sample()?, Some(INFERRED_FROM))?), SchemaOrigin::Fields),
            (fields, _) => (fields, SchemaOrigin::No),
        };
        // A field that is named may be too rare for the sample, or for the scan.
        let lacks_named =
            |json: &Option<Schema>| inferred != SchemaOrigin::No && lacks(json.as_ref(), columns.as_deref());
        if lacks_named(&json) && !follows {
            json = Some(fields_of(&scan, None)?);
        }
        if lacks_named(&json) {
            let read_committed = scan.parts().read_committed;
            let whole =
                ScanOptions { read_committed, scan_schema: scan.scan_schema().clone(), ..ScanOptions::default() };
            json = Some(fields_of(&TopicScan::new(source.clone(), whole)?, None)?);
        }
        let lacks_fields = inferred != SchemaOrigin::No && json.as_ref().is_some_and(|json| json.fields().is_empty());
        // The columns of a stream with schemas are fixed when it starts.
        if follows && lacks_fields && schemas.is_some() {
            let sentence = "the topic is empty, and its subject has no schema: register one first";
            return Err(ScanError::Invalid(sentence.to_owned()));
        }
        let has_value = json.as_ref().is_some_and(|json| json.column_with_name("value").is_some());
        let columns = if has_value || (follows && lacks_fields) { columns } else { as_given };
        let scan_schema = ScanSchema { json: json.map(Arc::new), schemas, inferred, ..scan_schema };
        let mut scan_schema = scan_schema.choose(columns.as_deref())?;
        scan_schema.columns.retain(|(_, column)| headers || *column != ScanColumn::Headers);
        Ok((scan.with_shape(scan_schema)?, lacks_fields, columns, warnings, least))
    })?;
    let (scan, lacks_fields, columns, warnings, least) = runtime::join(py, &mut fixing)?.map_err(errors::scan)?;
    position::check_offset(&scan, &end, "end")?;
    if end == ScanBound::Latest {
        position::check_offset(&scan, &start, "start")?;
    }
    if given.strict {
        position::check_inside(&scan, &start, &end)?;
    }
    if let Some(given_end) = given.end {
        RangeCheck::new(origin, given.strict).check_end(&scan, given.start.map(|_| &start), &end, given_end)?;
    }
    let group = given.start.map(position::group).transpose()?.flatten();
    position::warn_of_deleted(py, &scan, group.as_deref(), &start)?;
    source::warn(py, &warnings)?;
    source::warn(py, &parse_dates::warnings(&scan, is_derived))?;
    if scan.may_lack_rows() {
        let sentence = format!(
            "rows of topic {topic} may be missing: if its timestamps are not sorted, records before the time `end` \
             may be anywhere, and the topic is too large to search by default; pass read_to_end=True to read the \
             whole topic"
        );
        source::warn(py, &[sentence])?;
    }
    Ok(Fixed { scan, auto, lacks_fields, columns, least })
}

/// Parses the format of plain bytes. The error names the `others` too.
fn decoding(what: &str, name: &str, others: &str) -> PyResult<PrimitiveSerdeFormat> {
    PrimitiveSerdeFormat::parse(what, name)
        .map_err(|error| errors::scan(ScanError::Invalid(format!("{error}, {others}"))))
}

/// Opens the source of a topic's records: the logs of a cluster in this process or of a data dir, otherwise fetch
/// requests, and requests to the object store for remote records.
pub(crate) fn open(py: Python<'_>, origin: &TopicOrigin<'_>, topic: &str) -> PyResult<SharedScanSource> {
    let source = match origin {
        TopicOrigin::Cluster(source) => source,
        TopicOrigin::Logs(logs, ..) => return Ok(logs.source()),
        TopicOrigin::Store(source, _) => return Ok(Arc::new((*source).clone())),
    };
    if let Some(opening) = source.log_source(topic) {
        match runtime::wait(py, opening)? {
            Ok(source) => return Ok(Arc::new(source)),
            // Some records are only in the object store.
            Err(ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE) => {}
            // A leader may still wait for the object store. Requests are repeated until it has read it.
            Err(ErrorCode::KAFKA_STORAGE_ERROR) if source.store()?.is_some() => {}
            // Keep the exception type, which programs may catch, but report the real cause.
            Err(code) if source.is_cluster_closed() => {
                return Err(errors::coded(code, format!("topic {topic}: the cluster is closed")));
            }
            Err(code) => return Err(errors::coded(code, format!("topic {topic}: {}", code.message()))),
        }
    }
    let admin = source.admin()?;
    store_logs::checked(py, source, KafkaFetchSource::new(admin.network().clone(), topic, admin.timeout()))
}

/// A scan with fixed offsets and columns; the native part of `strandline.Scan`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeScan {
    scan: ProcessLocal<TopicScan>,
    /// Whether the user left the layout of bytes to `auto`.
    auto: bool,
    /// How another process finds the topic.
    place: TopicLocation,
    group: Option<Arc<StartGroup>>,
    /// See [`Resumed::least`].
    least: BTreeMap<i32, Offset>,
    /// Whether the user named no format for the keys, and for the values; and the schemas with which they are displayed.
    unnamed: Option<([bool; 2], SchemaLookup)>,
    range_check: RangeCheck,
    owner: OwnerCheck,
}

/// The cluster and the group at whose committed offsets a scan starts.
type StartGroup = ProcessLocal<(Arc<ClusterSource>, String)>;

impl NativeScan {
    /// Returns the scan for a call that contacts the broker.
    fn readable(&self) -> PyResult<&TopicScan> {
        self.owner.check()?;
        self.scan.get()
    }

    fn with(&self, scan: TopicScan) -> NativeScan {
        NativeScan {
            scan: ProcessLocal::new("scan", scan),
            auto: self.auto,
            place: self.place.clone(),
            group: None,
            least: self.least.clone(),
            unnamed: self.unnamed.clone(),
            range_check: self.range_check.clone(),
            owner: self.owner.clone(),
        }
    }

    /// Returns the same rows with other columns.
    fn reshaped(&self, scan_schema: ScanSchema) -> PyResult<NativeScan> {
        let scan = self.scan.get()?.with_shape(scan_schema).map_err(errors::scan)?;
        Ok(NativeScan { group: self.group.clone(), ..self.with(scan) })
    }

    /// Returns the scan in the layout for libraries without view types, unless the user chose a layout.
    fn laid_out(&self, views: bool) -> PyResult<TopicScan> {
        let scan = self.scan.get()?;
        if views || !self.auto {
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
            (partition, self.least.get(&partition).map_or(end, |least| end.max(*least)))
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
        let schema = FFI_ArrowSchema::try_from(self.laid_out(views)?.schema().as_ref());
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
        self.owner.check()?;
        let scan = self.laid_out(views)?;
        let reader = match requested_schema {
            None => scan.reader(),
            Some(capsule) => scan.reader_in(&imported(capsule)?).map_err(errors::scan)?,
        };
        let reader: Box<dyn RecordBatchReader + Send> = Box::new(WarningReader::new(&scan, reader));
        PyCapsule::new_with_value(py, FFI_ArrowArrayStream::new(reader), STREAM)
    }

    /// Return the number of records, without decoding them.
    fn count(&self, py: Python<'_>) -> PyResult<u64> {
        let scan = self.readable()?.clone();
        runtime::join(py, &mut runtime::apart(move || scan.count())?)?.map_err(errors::scan)
    }

    /// Return about how many bytes of the log it has.
    fn estimated_size(&self, py: Python<'_>) -> PyResult<u64> {
        let scan = self.readable()?.clone();
        runtime::join(py, &mut runtime::apart(move || scan.estimated_size())?)?.map_err(errors::scan)
    }

    /// Return the same scan with only these of its columns, in this order.
    fn select(&self, py: Python<'_>, names: Vec<String>) -> PyResult<NativeScan> {
        let mut scan = self.scan.get()?.clone();
        let is_known = |name: &String| scan.scan_schema().columns.iter().any(|(known, _)| known == name);
        if scan.scan_schema().inferred == SchemaOrigin::Fields && !names.iter().all(is_known) {
            // The field may be too rare for the sample.
            scan = self.widened(py)?.scan.get()?.clone();
        }
        let own = &scan.scan_schema().columns;
        let found = names.iter().map(|name| {
            let column = own.iter().find(|(known, _)| known == name);
            column.cloned().ok_or_else(|| {
                let known: Vec<_> = own.iter().map(|(known, _)| known.as_str()).collect();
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
        let is_own = |name: &String| {
            scan_schema.columns.iter().any(|(it, of)| it == name && scan_schema.field_of(*of).is_none())
        };
        if !names.iter().all(is_own) {
            // A field without a column would count as new, so all fields are fixed first.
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

    /// Return the same scan with the fields of its `schema` as if they were inferred, so that records can outgrow them.
    fn continued(&self) -> PyResult<NativeScan> {
        self.reshaped(ScanSchema { inferred: SchemaOrigin::Fields, ..self.scan.get()?.scan_schema().clone() })
    }

    /// The formats of its keys and its values.
    #[getter]
    fn formats(&self) -> PyResult<(&'static str, &'static str)> {
        Ok(self.scan.get()?.scan_schema().formats())
    }

    /// Return the same rows for a person, with the format "auto" in place of each that was not named; this reads them.
    fn displayed(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        let Some((parts, catalog)) = self.unnamed.clone() else { return Ok(self.with(scan)) };
        let shown = runtime::join(py, &mut runtime::apart(move || scan.displayed(parts, &catalog))?)?;
        Ok(NativeScan { unnamed: None, ..self.with(shown.map_err(errors::scan)?) })
    }

    /// Return the scan of the last record of each key, among those `before` a time in milliseconds if there is one. Also
    /// return whether compaction may have removed such a record.
    fn last_records(&self, py: Python<'_>, before: Option<i64>) -> PyResult<(NativeScan, bool)> {
        let mut search = LatestByKeySearch::new(self.readable()?, before).map_err(errors::scan)?;
        let mut has_more = true;
        // Each batch is a call of its own, so that Ctrl-C ends the reading.
        while has_more {
            let mut step = runtime::apart(move || search.advance().map(|has_more| (has_more, search)))?;
            (has_more, search) = runtime::join(py, &mut step)?.map_err(errors::scan)?;
        }
        let (scan, may_lack_history) = runtime::outside(py, move || (search.scan(), search.may_lack_history()));
        Ok((self.with(scan), may_lack_history))
    }

    /// Return "json" or "schema" for a reader that needs fields, from a sample or from all records; `None` if no value has
    /// one of these formats.
    fn format_of_fields(&self, py: Python<'_>, reads_all: bool) -> PyResult<Option<&'static str>> {
        let scan = self.readable()?.clone();
        let catalog: SchemaLookup =
            self.unnamed.as_ref().map_or_else(|| Arc::new(|_| Ok(None)) as SchemaLookup, |it| it.1.clone());
        let rows = (!reads_all).then_some(INFERRED_FROM);
        let found = runtime::join(py, &mut runtime::apart(move || scan.format_of_fields(&catalog, rows))?)?;
        Ok(found.map_err(errors::scan)?.map(|format| format.name()))
    }

    /// Return the path of each column, or field within one, that is text and that `parse_dates` would make a time.
    fn unparsed_dates(&self, py: Python<'_>) -> PyResult<Vec<Vec<String>>> {
        let scan = self.readable()?.clone();
        runtime::join(py, &mut runtime::apart(move || scan.unparsed_dates())?)?.map_err(errors::scan)
    }

    /// Return a scan that has all rows before this time in milliseconds, and decodes as few others as it can.
    fn mostly_before(&self, timestamp: i64) -> PyResult<NativeScan> {
        Ok(self.with(self.scan.get()?.mostly_before(timestamp)))
    }

    /// Return the same scan with only these of its rows: for each partition their offsets, as int64 in little-endian.
    fn keeping(&self, offsets: BTreeMap<i32, Bound<'_, pyo3::types::PyBytes>>) -> PyResult<NativeScan> {
        let numbers = |bytes: &[u8]| bytes.as_chunks().0.iter().copied().map(Offset::from_le_bytes).collect();
        let offsets = offsets.iter().map(|(partition, bytes)| (*partition, numbers(bytes.as_bytes())));
        let selection = strandline_scan::SelectedOffsetsByPartition::new(offsets.collect());
        Ok(self.with(self.scan.get()?.with_selection(selection, None)))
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
        Ok(self.with(records.scan.get()?.with_shape(scan_schema).map_err(errors::scan)?))
    }

    /// Return the same rows with only their partition, offset and timestamp.
    fn records(&self) -> PyResult<NativeScan> {
        self.reshaped(ScanSchema::of(&[ScanColumn::Partition, ScanColumn::Offset, ScanColumn::Timestamp]))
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

    /// The group at whose committed offsets the scan starts.
    #[getter]
    fn group_id(&self) -> PyResult<Option<&str>> {
        self.group.as_ref().map(|group| Ok(group.get()?.1.as_str())).transpose()
    }

    /// Commit these offsets, by partition, for that group.
    fn commit(&self, py: Python<'_>, offsets: BTreeMap<i32, Offset>) -> PyResult<()> {
        let (source, group) = self.group.as_ref().ok_or_else(|| errors::invalid("the scan has no group"))?.get()?;
        let (admin, topic) = (source.admin()?, self.topic()?);
        let id = self.scan.get()?.parts().topic_id;
        let views = runtime::wait(py, admin.describe_topics(&[topic.to_owned()]))?.map_err(errors::client)?;
        for (_, view) in views {
            if ![id, Uuid::ZERO].contains(&view.map_err(errors::client)?.id) && !id.is_zero() {
                let sentence = format!("topic {topic} was recreated after the scan, so its offsets are not committed");
                return Err(errors::coded(ErrorCode::UNKNOWN_TOPIC_ID, sentence));
            }
        }
        // An older scan must not take back a later one's commit. An offset after the end of the log is no such commit.
        let committed = runtime::wait(py, admin.group_offsets(group, None))?.map_err(errors::client)?;
        let named = |(partition, offset)| (TopicPartition::new(topic, partition), CommittedOffset::new(offset));
        let mut offsets: HashMap<_, _> = offsets.into_iter().map(named).collect();
        let latest = offsets.keys().map(|name| (name.clone(), LATEST)).collect();
        let ends = runtime::wait(py, admin.list_offsets(&latest))?.map_err(errors::client)?;
        for (name, known) in committed {
            if let (Some(own), Some(end)) = (offsets.get_mut(&name), ends.get(&name))
                && (own.offset..=end.offset).contains(&known.offset)
            {
                own.offset = known.offset;
            }
        }
        runtime::wait(py, admin.alter_group_offsets(group, &offsets))?.map_err(|error| match error.code() {
            Some(code @ ErrorCode::UNKNOWN_MEMBER_ID) => errors::coded(
                code,
                format!("group {group} has active members: stop them before committing a scan's offsets"),
            ),
            _ => errors::client(error),
        })
    }

    /// Return the same scan with column types that fit every value; this reads all records.
    fn widened(&self, py: Python<'_>) -> PyResult<NativeScan> {
        let scan = self.readable()?.clone();
        let widened = runtime::join(py, &mut runtime::apart(move || scan.widened())?)?;
        Ok(self.with(widened.map_err(errors::scan)?))
    }

    /// Return the serialized schema of all JSON values, in which the lists and objects of `kept` stay.
    fn infer_keeping(&self, py: Python<'_>, kept: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
        let (scan, kept) = (self.readable()?.clone(), parse_schema(kept)?);
        let found = runtime::join(py, &mut runtime::apart(move || scan.infer_keeping(kept.fields()))?)?;
        found.and_then(|it| pickling::schema_bytes(&it).map_err(ScanError::Arrow)).map_err(errors::scan)
    }

    /// Return the same scan with at most this many rows.
    fn limit(&self, rows: u64) -> PyResult<NativeScan> {
        Ok(self.with(self.scan.get()?.with_limit(rows)))
    }

    /// Return the same scan with only these offsets: partition, first offset, and the offset after the last.
    fn within(&self, ranges: Vec<(i32, Offset, Offset)>) -> PyResult<NativeScan> {
        let range = |(partition, start, end)| strandline_scan::PartitionOffsetRange { partition, start, end };
        Ok(self.with(self.scan.get()?.within(&ranges.into_iter().map(range).collect::<Vec<_>>())))
    }

    /// Warn, or raise if the scan is strict, unless the topic contains these offsets.
    fn check_ranges(&self, py: Python<'_>, ranges: Vec<(i32, Offset, Offset)>) -> PyResult<()> {
        self.range_check.check_within(py, self.readable()?, &ranges)
    }

    /// Return the values as the rows of a byte array. Without `row_size`, the first record decides.
    fn stacked<'py>(&self, py: Python<'py>, unit: usize, row_size: Option<usize>) -> PyResult<Bound<'py, PyAny>> {
        numpy::stack(py, self.readable()?, unit, row_size)
    }

    /// Return an entry of the declared schema's metadata.
    fn declared_metadata(&self, key: &str) -> PyResult<Option<String>> {
        Ok(self.scan.get()?.scan_schema().json.as_ref().and_then(|schema| schema.metadata().get(key).cloned()))
    }

    /// Return the same scan without the records before this time.
    fn since(&self, py: Python<'_>, timestamp: &Bound<'_, PyAny>) -> PyResult<NativeScan> {
        let (scan, timestamp) = (self.readable()?.clone(), convert::timestamp(timestamp)?);
        let since = runtime::join(py, &mut runtime::apart(move || scan.since(timestamp))?)?;
        Ok(self.with(since.map_err(errors::scan)?))
    }

    /// Return the batches one by one, so that only one of them is in memory; with `views`, binary columns have view
    /// types unless the scan has another layout. With `whole` the iteration ends at a value that does not fit an
    /// inferred column, and `outgrown` is set.
    #[pyo3(signature = (views, whole=false))]
    fn batches(&self, views: bool, whole: bool) -> PyResult<NativeBatches> {
        self.owner.check()?;
        let scan = self.laid_out(views)?;
        Ok(NativeBatches::new(&scan, if whole { scan.reader_of_all() } else { scan.reader() }))
    }

    /// Split the scan into up to `count` scans with about the same number of offsets each.
    fn splits(&self, count: usize) -> PyResult<Vec<NativeScan>> {
        let parts = self.scan.get()?.splits(count).map_err(errors::scan)?;
        Ok(parts.into_iter().map(|scan| self.with(scan)).collect())
    }

    /// Return everything that another process needs for the same scan, as plain values.
    fn state<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.range_check.save(pickling::write(py, &self.place, self.scan.get()?, self.auto)?)
    }

    /// Restore a scan from the result of `state`.
    #[staticmethod]
    fn restore(py: Python<'_>, state: &Bound<'_, PyDict>) -> PyResult<NativeScan> {
        let (scan, place, auto) = pickling::read(py, state)?;
        Ok(NativeScan {
            scan: ProcessLocal::new("scan", scan),
            auto,
            place,
            group: None,
            least: BTreeMap::new(),
            unnamed: None,
            range_check: RangeCheck::restore(state)?,
            owner: OwnerCheck::default(),
        })
    }
}
