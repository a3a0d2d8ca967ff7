//! Converts the arguments of `Topic.scan` into a scan with resolved offsets and columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::Schema;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_common::ids::Offset;
use strandline_python_names as names;
use strandline_python_runtime::errors;
use strandline_python_source as source;
use strandline_scan::formats::{DetectedPayloadFormat, for_reading};
use strandline_scan::scan::{BATCH_ROWS, INFERRED_FROM, ScanBound};
use strandline_scan::schema::{DecodeErrorPolicy, SchemaOrigin};
use strandline_scan::source::SharedScanSource;
use strandline_scan::{
    ColumnForm, GapPolicy, KafkaFetchSource, PrimitiveSerdeFormat, ScanColumn, ScanError, ScanOptions, ScanSchema,
    TopicScan,
};

use super::NativeScan;
use crate::columns::{columns, misspelled, parse_schema, selects_field, selects_unknown_column, with_field_value};
use crate::group::GroupOffsets;
use crate::origin::{TopicOrigin, layout};
use crate::pins::RangeCheck;
use crate::position::Resumed;
use crate::start_check::StartCheck;
use crate::{parse_dates, position, store_logs, work};

/// The unvalidated arguments of `Topic.scan`.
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
    /// Whether the arguments are for a stream. A stream starts at the end of the topic by default, and infers JSON
    /// fields from the whole topic.
    pub follows: bool,
    /// The group that a stream joins.
    pub group_id: Option<&'a str>,
    /// Whether a job reads the scan. A job resolves the same start repeatedly, so a time or a single offset is not
    /// checked for deleted records. A job's reads fail at deleted offsets instead of skipping them.
    pub for_job: bool,
}

/// A scan with resolved offsets and columns.
pub(crate) struct ResolvedScan {
    pub(crate) scan: TopicScan,
    /// Whether the scan was created with `binary="auto"`.
    pub(crate) auto: bool,
    /// Whether the value fields must be inferred, but no record has provided any yet.
    pub(crate) lacks_fields: bool,
    /// The requested columns, as `(output name, source name)` pairs.
    pub(crate) columns: Option<Vec<(String, String)>>,
    /// See [`Resumed::least`].
    pub(crate) least: BTreeMap<i32, Offset>,
    /// The committed offsets of the group in `start=committed(group_id)`.
    pub(crate) start_group: Option<GroupOffsets>,
    /// The committed offsets of the group that a stream joins.
    pub(crate) member_offsets: BTreeMap<i32, Offset>,
}

/// Resolves the offsets and columns of a scan of `topic`.
pub(crate) fn resolve_scan<'py>(
    py: Python<'py>,
    origin: &TopicOrigin<'_>,
    topic: &str,
    given: ScanArguments<'_, 'py>,
) -> PyResult<ResolvedScan> {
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
    // `latest` and `sql` select their records first, and pass the resulting scan as `start`.
    let base = given.start.and_then(|start| start.cast::<NativeScan>().ok());
    let base = base.map(|base| base.get().scan.get().cloned()).transpose()?;
    let is_derived = base.is_some();
    let start = given.start.filter(|_| base.is_none());
    let fetch_offsets = |group_id: Option<&str>| match (origin, group_id) {
        (TopicOrigin::Cluster(source), Some(group_id)) => GroupOffsets::fetch(py, source, group_id, read).map(Some),
        _ => Ok(None),
    };
    let mut start_group = fetch_offsets(start.map(position::group).transpose()?.flatten().as_deref())?;
    let member_offsets = fetch_offsets(given.group_id)?.map(|group| group.offsets).unwrap_or_default();
    let start = match (&start_group, start) {
        (Some(group), _) => ScanBound::Offsets(group.offsets.clone()),
        (None, Some(start)) => position::parse(origin, read, start, "start")?,
        (None, None) => open_start,
    };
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
                let message =
                    format!("isolation_level is {other:?}: it must be 'read_uncommitted' or 'read_committed'");
                return Err(PyValueError::new_err(message));
            }
        },
    };
    let checks_spelling = given.schema.is_some_and(|schema| schema.is_instance_of::<PyDict>());
    let schema = match (value, given.schema) {
        ("json" | "schema" | "debezium" | "auto", Some(schema)) => Some(parse_schema(schema)?),
        (_, None) => None,
        (value, Some(_)) => {
            let message = format!(
                "schema works only with value_format=\"json\", \"schema\", \"debezium\" or \"auto\": value_format is {value:?}"
            );
            return Err(PyValueError::new_err(message));
        }
    };
    let mut schemas = match value {
        "schema" => Some(origin.schemas(py, ColumnForm::Value)?),
        "debezium" => Some(origin.schemas(py, ColumnForm::Debezium)?),
        _ => None,
    };
    let key_registry = (key == "schema").then(|| origin.schemas(py, ColumnForm::Key)).transpose()?;
    let mut infer = value == "json" || schemas.is_some();
    let has_json_keys = key == "json";
    let has_auto_keys = key == "auto";
    let has_auto_values = value == "auto";
    let catalog = origin.catalog()?;
    let follows = given.follows;
    let headers = given.headers;
    let read_to_end = given.read_to_end || given.strict || origin.shares_directory();
    let source = base.as_ref().map_or_else(|| open(py, origin, topic), |base| Ok(base.source().clone()))?;
    let source = if given.check_crcs { source } else { source.without_crc_checks().unwrap_or(source) };
    let partitions = options.partitions.clone();
    let Resumed { mut scan, ahead: mut warnings, least } = match base {
        Some(base) => {
            Resumed { scan: base.read_with(options).map_err(errors::scan)?, ahead: Vec::new(), least: BTreeMap::new() }
        }
        None => {
            let source = source.clone();
            work::run(py, move || position::resumed(&source, options, read_to_end))?
        }
    };
    if !is_derived && !given.strict && !given.for_job {
        scan = scan.with_gap_policy(GapPolicy::Skip);
    }
    // A scan that ends at a time cannot be committed, so its limit stays an ordinary one.
    if let (Some(group), Some(rows)) = (&mut start_group, given.limit)
        && !matches!(end, ScanBound::Time(_))
    {
        let first_partition = group.next_partition;
        let capped = work::run(py, move || scan.capped(rows, first_partition))?;
        scan = capped.scan;
        group.next_partition = capped.next_partition;
    }
    let may_sample = infer || has_auto_values || has_auto_keys || has_json_keys || key_registry.is_some();
    if may_sample && !source.is_local() {
        names::scan_progress::report_sampling.call(py, (scan.offsets(),))?;
    }
    let infer_columns = move || {
        let as_given = columns;
        let columns = as_given.clone().map(with_field_value);
        let sample = || match follows {
            true => {
                let partitions = partitions.clone();
                let scan_schema = scan.scan_schema().clone();
                TopicScan::new(source.clone(), ScanOptions { partitions, scan_schema, ..ScanOptions::default() })
            }
            false => Ok(scan.clone()),
        };
        let key_schemas = match key_registry {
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
        // A requested field may be missing from the sample, or even from the scanned range, so widen the search step by
        // step.
        let lacks_named = |json: &Option<Schema>| {
            inferred != SchemaOrigin::No && selects_unknown_column(json.as_ref(), columns.as_deref())
        };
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
        // A stream that decodes with registry schemas cannot add columns after it starts.
        if follows && lacks_fields && schemas.is_some() {
            let message = "the topic is empty, and its subject has no schema: register one first";
            return Err(ScanError::Invalid(message.to_owned()));
        }
        let has_value = json.as_ref().is_some_and(|json| json.column_with_name("value").is_some());
        let columns = if has_value || (follows && lacks_fields) { columns } else { as_given };
        let scan_schema = ScanSchema { json: json.map(Arc::new), schemas, inferred, ..scan_schema };
        let mut scan_schema = scan_schema.choose(columns.as_deref())?;
        scan_schema.columns.retain(|(_, column)| headers || *column != ScanColumn::Headers);
        Ok((scan.with_shape(scan_schema)?, lacks_fields, columns, warnings))
    };
    let (scan, lacks_fields, columns, warnings) =
        if may_sample { work::run(py, infer_columns)? } else { infer_columns().map_err(errors::scan)? };
    position::check_offset(&scan, &end, "end")?;
    if end == ScanBound::Latest {
        position::check_offset(&scan, &start, "start")?;
    }
    let range_check = RangeCheck::new(origin, given.strict);
    if !given.for_job || matches!(start, ScanBound::Offsets(_)) {
        let group_id = start_group.as_ref().map(|group| group.group_id.as_str());
        let group_id = given.group_id.filter(|_| !member_offsets.is_empty()).or(group_id);
        StartCheck { start: &start, end: &end, group_id, member_offsets: &member_offsets, is_strict: given.strict }
            .run(py, &scan)?;
    }
    if !given.for_job && matches!(start, ScanBound::Time(_)) {
        let logs = scan.initial_logs().iter().filter(|log| !member_offsets.contains_key(&log.partition));
        range_check.check_start_time(py, &scan, logs.copied().collect())?;
    }
    if let Some(given_end) = given.end {
        range_check.check_end(&scan, given.start.map(|_| &start), &end, given_end)?;
    }
    source::warn(py, &warnings)?;
    source::warn(py, &parse_dates::warnings(&scan, is_derived))?;
    if scan.may_lack_rows() {
        let message = format!(
            "rows of topic {topic} may be missing: if its timestamps are not sorted, records before the time `end` \
             may be anywhere, and the topic is too large to search by default; pass read_to_end=True to read the \
             whole topic"
        );
        source::warn(py, &[message])?;
    }
    Ok(ResolvedScan { scan, auto, lacks_fields, columns, least, start_group, member_offsets })
}

/// Parses the name of a primitive format. On failure, the error also lists the non-primitive formats in `others`.
fn decoding(what: &str, name: &str, others: &str) -> PyResult<PrimitiveSerdeFormat> {
    PrimitiveSerdeFormat::parse(what, name)
        .map_err(|error| errors::scan(ScanError::Invalid(format!("{error}, {others}"))))
}

/// Opens the source of a topic's records. The logs of an in-process cluster or a data directory are read directly.
/// Otherwise records come from fetch requests, or from the object store for remote segments.
pub(crate) fn open(py: Python<'_>, origin: &TopicOrigin<'_>, topic: &str) -> PyResult<SharedScanSource> {
    let source = match origin {
        TopicOrigin::Cluster(source) => source,
        TopicOrigin::Logs(logs, ..) => return Ok(logs.source()),
        TopicOrigin::Store(source, _) => return Ok(Arc::new((*source).clone())),
    };
    source.check_failure()?;
    if let Some(embedded) = source.embedded_source(py, topic)? {
        return Ok(Arc::new(embedded));
    }

    let admin = source.admin()?;
    store_logs::checked(py, source, KafkaFetchSource::new(admin.network().clone(), topic, admin.timeout()))
}
