//! Pickles scans, and restores them in another process.
//!
//! A scan is stored as a dict of plain values: the cluster address or data directory path, the client options, and the
//! [`TopicScanSpec`]. A restored scan does not connect to the cluster until the first row is read.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, Field, Schema};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};
use strandline_common::ids::{Offset, Uuid};
use strandline_log::ReadOnlyDataDir;
use strandline_log::fs::RealFs;
use strandline_protocol::ErrorCode;
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;
use strandline_python_source::ClusterSource;
use strandline_scan::projection::NameClaim;
use strandline_scan::schema::{DecodeErrorPolicy, SchemaOrigin};
use strandline_scan::source::SharedScanSource;
use strandline_scan::{
    ColumnForm, FieldPath, GapPolicy, HeaderColumn, KafkaFetchSource, KeyFilter, KeySchemas, PartitionOffsetRange,
    PrimitiveSerdeFormat, ScanColumn, ScanError, ScanSchema, SelectedOffsetsByPartition, TimeRange, TopicScan,
    TopicScanSpec, ValueSchemas,
};

use crate::origin::TopicLocation;
use crate::store_logs::StoreLocation;
use crate::{origin, plain, store_logs};

/// The version of the pickled dict's format. Unpickling rejects any other version.
const FORMAT: u32 = 2;

/// Converts a scan to a dict.
pub(crate) fn write<'py>(
    py: Python<'py>,
    location: &TopicLocation,
    scan: &TopicScan,
    is_auto_binary: bool,
) -> PyResult<Bound<'py, PyDict>> {
    let TopicScanSpec {
        topic,
        topic_id,
        ranges,
        scan_schema,
        batch_rows,
        limit,
        read_committed,
        times,
        selection,
        skippable,
        keys,
    } = scan.parts();

    let dict = PyDict::new(py);
    dict.set_item("format", FORMAT)?;

    match location {
        TopicLocation::Cluster { bootstrap, config } => {
            dict.set_item("bootstrap_servers", &**bootstrap)?;
            dict.set_item("config", PyList::new(py, config.iter())?)?;
        }
        TopicLocation::DataDir(path) => dict.set_item("data_dir", path.as_os_str())?,
        TopicLocation::Store(StoreLocation { url, options, cluster_id }) => {
            dict.set_item("object_store", url)?;
            dict.set_item("options", options.clone())?;
            dict.set_item("cluster_id", cluster_id)?;
        }
    }

    dict.set_item("topic", topic)?;
    dict.set_item("topic_id", topic_id.to_string())?;

    let selected = |offsets: &SelectedOffsetsByPartition| {
        let partition_selection = |span: &PartitionOffsetRange| {
            (span.partition, offsets.within(span.partition, &(span.start..span.end)).to_vec())
        };
        ranges.iter().map(partition_selection).collect::<BTreeMap<_, _>>()
    };
    dict.set_item("selection", selection.as_ref().map(selected))?;
    let ranges = ranges.iter().map(|range| (range.partition, range.start, range.end));
    dict.set_item("ranges", PyList::new(py, ranges.collect::<Vec<_>>())?)?;

    let columns = PyList::empty(py);
    for (name, column) in &scan_schema.columns {
        match column {
            ScanColumn::Field(index) => columns.append((name, index))?,
            ScanColumn::Path(index) => columns.append((name, (index,)))?,
            ScanColumn::Header(index) => columns.append((name, ("header", index)))?,
            column => columns.append((name, column.name()))?,
        }
    }
    dict.set_item("columns", columns)?;
    dict.set_item("claims", Vec::from_iter(scan_schema.claims.iter().map(|claim| (&claim.column, &claim.field))))?;

    dict.set_item("paths", scan_schema.paths.iter().map(|path| (path.field, path.names.clone())).collect::<Vec<_>>())?;
    dict.set_item("header_columns", scan_schema.header_columns.iter().map(HeaderColumn::source).collect::<Vec<_>>())?;
    dict.set_item("is_json_list", scan_schema.is_json_list)?;
    dict.set_item("value_schema", scan_schema.schemas.as_deref().and_then(UnregisteredSchemas::of))?;
    let key_schemas = scan_schema.key_schemas.as_ref().map(|key| key.schemas.as_ref());
    dict.set_item("key_schema", key_schemas.and_then(UnregisteredSchemas::of))?;
    dict.set_item("key", scan_schema.key.name())?;
    dict.set_item("value", scan_schema.value.name())?;

    let json = scan_schema.json.as_deref().map(schema_bytes).transpose().map_err(arrow)?;
    dict.set_item("json", json.as_deref().map(|bytes| PyBytes::new(py, bytes)))?;
    dict.set_item("inferred", scan_schema.inferred.name())?;
    dict.set_item("parse_dates", crate::parse_dates::to_python(py, &scan_schema.date_fields)?)?;
    dict.set_item("schemas", scan_schema.schemas.as_ref().map(|schemas| schemas.form() == ColumnForm::Debezium))?;

    let key_type =
        scan_schema.key_schemas.map(|key| schema_bytes(&Schema::new(vec![Field::new("key", key.column_type, true)])));
    let key_type = key_type.transpose().map_err(arrow)?;
    dict.set_item("key_type", key_type.as_deref().map(|bytes| PyBytes::new(py, bytes)))?;
    let key_json = scan_schema.key_json.map(|fields| schema_bytes(&Schema::new(fields))).transpose().map_err(arrow)?;
    dict.set_item("key_json", key_json.as_deref().map(|bytes| PyBytes::new(py, bytes)))?;

    dict.set_item("binary", if is_auto_binary { "auto" } else { scan_schema.binary.name() })?;
    dict.set_item("errors", scan_schema.on_error.name())?;
    dict.set_item("batch_rows", batch_rows)?;
    dict.set_item("limit", limit)?;
    dict.set_item("read_committed", read_committed)?;
    dict.set_item("check_crcs", scan.source().checks_crcs())?;
    dict.set_item("times", (times.start, times.end))?;
    let pairs = |ranges: &Vec<Range<Offset>>| ranges.iter().map(|range| (range.start, range.end)).collect::<Vec<_>>();
    let skippable = skippable.iter().map(|(partition, ranges)| (*partition, pairs(ranges)));
    dict.set_item("skippable", skippable.collect::<BTreeMap<_, _>>())?;
    dict.set_item("keys", keys.as_ref().map(KeyFilter::keys))?;
    dict.set_item("fails_at_gaps", scan.gap_policy() == GapPolicy::Fail)?;

    Ok(dict)
}

/// A scan that was restored from a dict.
pub(crate) struct RestoredScan {
    pub(crate) scan: TopicScan,
    pub(crate) location: TopicLocation,
    /// Whether the scan was created with `binary="auto"`.
    pub(crate) is_auto_binary: bool,
    /// The new client, if the topic is in a running cluster.
    pub(crate) cluster: Option<Arc<ClusterSource>>,
}

/// Restores a scan from a dict.
pub(crate) fn read(py: Python<'_>, dict: &Bound<'_, PyDict>) -> PyResult<RestoredScan> {
    let format: u32 = item(dict, "format")?;
    if format != FORMAT {
        return Err(PyValueError::new_err(format!(
            "this scan was pickled by another version of strandline (format {format}, this one reads {FORMAT}): use \
             the same version in both processes"
        )));
    }

    let binary: String = item(dict, "binary")?;
    let errors: String = item(dict, "errors")?;
    let json: Option<Vec<u8>> = item(dict, "json")?;
    let key_json: Option<Vec<u8>> = optional(dict, "key_json")?;
    let paths: Vec<(usize, Vec<String>)> = item(dict, "paths")?;
    let header_columns: Vec<String> = item(dict, "header_columns")?;
    let claims: Vec<(String, String)> = optional(dict, "claims")?.unwrap_or_default();
    let scan_schema = ScanSchema {
        claims: claims.into_iter().map(|(column, field)| NameClaim { column, field }).collect(),
        header_columns: header_columns.iter().filter_map(|source| HeaderColumn::parse(source)).collect(),
        is_json_list: item(dict, "is_json_list")?,
        paths: paths.into_iter().map(|(field, names)| FieldPath { field, names }).collect(),
        columns: columns(dict)?,
        key: decoding(dict, "key")?,
        value: decoding(dict, "value")?,
        json: json.map(|bytes| schema(&bytes)).transpose().map_err(arrow)?.map(Arc::new),
        schemas: None,
        key_schemas: None,
        key_json: key_json.map(|bytes| schema(&bytes)).transpose().map_err(arrow)?.map(|schema| schema.fields),
        inferred: SchemaOrigin::parse(&item::<String>(dict, "inferred")?).unwrap_or_default(),
        date_fields: crate::parse_dates::from_python(dict.get_item("parse_dates")?.as_ref())?,
        binary: origin::layout(&binary)?,
        on_error: DecodeErrorPolicy::parse(&errors).map_err(errors::scan)?,
    };

    let ranges: Vec<(i32, Offset, Offset)> = item(dict, "ranges")?;
    let topic_id: String = item(dict, "topic_id")?;
    let topic_id: Uuid = topic_id.parse().map_err(|error| PyValueError::new_err(format!("topic_id: {error}")))?;
    let (start, end) = item(dict, "times")?;
    let skippable: BTreeMap<i32, Vec<(Offset, Offset)>> = item(dict, "skippable")?;
    let to_ranges = |pairs: Vec<(Offset, Offset)>| pairs.into_iter().map(|(start, end)| start..end).collect();
    let mut parts = TopicScanSpec {
        skippable: Arc::new(skippable.into_iter().map(|(partition, pairs)| (partition, to_ranges(pairs))).collect()),
        keys: optional(dict, "keys")?.map(KeyFilter::new),
        times: TimeRange { start, end },
        selection: optional(dict, "selection")?.map(SelectedOffsetsByPartition::new),
        topic: item(dict, "topic")?,
        topic_id,
        ranges: ranges
            .into_iter()
            .map(|(partition, start, end)| PartitionOffsetRange { partition, start, end })
            .collect(),
        scan_schema,
        batch_rows: item(dict, "batch_rows")?,
        limit: item(dict, "limit")?,
        read_committed: item(dict, "read_committed")?,
    };

    // The `schemas` entry is `None` if values have no schemas, and otherwise says whether they are Debezium changes.
    let form = item::<Option<bool>>(dict, "schemas")?
        .map(|changes| if changes { ColumnForm::Debezium } else { ColumnForm::Value });
    let key_type: Option<Vec<u8>> = item(dict, "key_type")?;
    let OpenedTopic { location, source, schemas, cluster } = open(py, dict, &parts)?;
    let check_crcs: bool = item(dict, "check_crcs")?;
    let source = if check_crcs { source } else { source.without_crc_checks().unwrap_or(source) };

    let restore_schemas = |name, form| match optional::<UnregisteredSchemas>(dict, name)? {
        Some(unregistered) => unregistered.restore(form),
        None => schemas(form),
    };
    parts.scan_schema.schemas = form.map(|form| restore_schemas("value_schema", form)).transpose()?;
    if let Some(bytes) = key_type {
        let column_type = schema(&bytes).map_err(arrow)?.field(0).data_type().clone();
        parts.scan_schema.key_schemas =
            Some(KeySchemas { schemas: restore_schemas("key_schema", ColumnForm::Key)?, column_type });
    }

    let fails_at_gaps: bool = item(dict, "fails_at_gaps")?;
    let gap_policy = if fails_at_gaps { GapPolicy::Fail } else { GapPolicy::Skip };
    let scan = TopicScan::from_parts(source, parts).map_err(errors::scan)?.with_gap_policy(gap_policy);
    Ok(RestoredScan { scan, location, is_auto_binary: binary == "auto", cluster })
}

/// The pickled form of schemas that do not come from a registry.
#[derive(FromPyObject, IntoPyObject)]
enum UnregisteredSchemas {
    /// The name of a format whose records contain their schema.
    Embedded(String),
    Plain(plain::DeclarationTuple),
}

impl UnregisteredSchemas {
    fn of(schemas: &ValueSchemas) -> Option<UnregisteredSchemas> {
        match schemas.plain() {
            Some(schema) => Some(UnregisteredSchemas::Plain(plain::to_tuple(schema))),
            None => schemas.is_connect().then(|| UnregisteredSchemas::Embedded(schemas.format().to_owned())),
        }
    }

    fn restore(self, form: ColumnForm) -> PyResult<Arc<ValueSchemas>> {
        Ok(match self {
            UnregisteredSchemas::Embedded(_) => ValueSchemas::of_connect(form),
            UnregisteredSchemas::Plain(declaration) => ValueSchemas::of_plain(plain::from_tuple(declaration)?, form),
        })
    }
}

/// A topic that was opened in this process.
struct OpenedTopic<'py> {
    location: TopicLocation,
    source: SharedScanSource,
    /// Returns the schemas of the topic's values or keys.
    schemas: Box<dyn Fn(ColumnForm) -> PyResult<Arc<ValueSchemas>> + 'py>,
    cluster: Option<Arc<ClusterSource>>,
}

/// Reopens the topic in this process, from its cluster, data directory or object store.
fn open<'py>(py: Python<'py>, dict: &Bound<'_, PyDict>, parts: &TopicScanSpec) -> PyResult<OpenedTopic<'py>> {
    if let Some(path) = dict.get_item("data_dir")? {
        let path: PathBuf = path.extract()?;
        let dir = runtime::outside(py, || ReadOnlyDataDir::open(RealFs::shared(), &path)).map_err(errors::storage)?;
        return open_in_dir(py, dir, TopicLocation::DataDir(path), &parts.topic);
    }

    if let Some(url) = dict.get_item("object_store")? {
        let options = item(dict, "options")?;
        let cluster_id = item(dict, "cluster_id")?;
        let location = StoreLocation { url: url.extract()?, options, cluster_id };
        if let Some(dir) = location.data_dir(py)? {
            return open_in_dir(py, dir, TopicLocation::Store(location), &parts.topic);
        }
        let source = store_logs::topic(py, &location.list(py)?, &parts.topic)?;
        let location = TopicLocation::Store(location);
        let schemas = Box::new(origin::store_schemas);
        return Ok(OpenedTopic { location, source: Arc::new(source), schemas, cluster: None });
    }

    let bootstrap: String = item(dict, "bootstrap_servers")?;
    let config: Vec<(String, String)> = item(dict, "config")?;
    let source = ClusterSource::new(py, bootstrap.clone(), config.clone(), None, None)?;
    let admin = source.admin()?;
    let fetched = KafkaFetchSource::new(admin.network().clone(), &parts.topic, admin.timeout()).with_id(parts.topic_id);
    let fetched = store_logs::joined(&source, fetched)?;

    let cluster = Some(source.clone());
    let schemas = move |form| origin::TopicOrigin::Cluster(&source).schemas(py, form);
    let location = TopicLocation::Cluster { bootstrap: bootstrap.into(), config: config.into() };
    Ok(OpenedTopic { location, source: fetched, schemas: Box::new(schemas), cluster })
}

fn open_in_dir<'py>(
    py: Python<'py>,
    dir: ReadOnlyDataDir,
    location: TopicLocation,
    topic: &str,
) -> PyResult<OpenedTopic<'py>> {
    let Some(logs) = origin::dir_topic(py, &dir, &location, topic)? else {
        let message = format!("topic {topic} is no longer in {}", dir.root().display());
        return Err(errors::coded(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
    };
    let schemas = Box::new(move |form| origin::schemas(py, &dir, form));
    Ok(OpenedTopic { location, source: logs.source(), schemas, cluster: None })
}

fn arrow(error: ArrowError) -> PyErr {
    errors::scan(ScanError::Arrow(error))
}

fn item<T: for<'a, 'py> FromPyObject<'a, 'py>>(dict: &Bound<'_, PyDict>, name: &str) -> PyResult<T> {
    let missing = || PyValueError::new_err(format!("this is not a pickled scan: {name} is missing"));
    let value = dict.get_item(name)?.ok_or_else(missing)?;
    value.extract().map_err(Into::into)
}

/// Returns a dict item that may be `None` or absent.
pub(crate) fn optional<T: for<'a, 'py> FromPyObject<'a, 'py>>(
    dict: &Bound<'_, PyDict>,
    name: &str,
) -> PyResult<Option<T>> {
    let value = dict.get_item(name)?.filter(|value| !value.is_none());
    value.map(|value| value.extract::<T>().map_err(Into::into)).transpose()
}

fn decoding(dict: &Bound<'_, PyDict>, name: &str) -> PyResult<PrimitiveSerdeFormat> {
    PrimitiveSerdeFormat::parse(name, &item::<String>(dict, name)?).map_err(errors::scan)
}

fn columns(dict: &Bound<'_, PyDict>) -> PyResult<Vec<(String, ScanColumn)>> {
    let read = |(name, source): (String, ColumnSource)| match source {
        ColumnSource::Field(index) => Ok((name, ScanColumn::Field(index))),
        ColumnSource::Path((index,)) => Ok((name, ScanColumn::Path(index))),
        ColumnSource::Header((_, index)) => Ok((name, ScanColumn::Header(index))),
        ColumnSource::Name(source) => {
            let found = ScanColumn::ALL
                .into_iter()
                .chain([ScanColumn::Tombstone, ScanColumn::Error])
                .find(|column| column.name() == source);
            let column = found.ok_or_else(|| PyValueError::new_err(format!("there is no column {source:?}")))?;
            Ok((name, column))
        }
    };
    item::<Vec<(String, ColumnSource)>>(dict, "columns")?.into_iter().map(read).collect()
}

/// The source of a pickled column: a value field, nested path or header (by index), or a built-in column (by name).
#[derive(FromPyObject)]
enum ColumnSource {
    Field(usize),
    Path((usize,)),
    Header((String, usize)),
    Name(String),
}

/// Serializes a schema in Arrow's stream format.
pub(crate) fn schema_bytes(schema: &Schema) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), schema)?;
    writer.finish()?;
    writer.into_inner()
}

pub(crate) fn schema(bytes: &[u8]) -> Result<Schema, ArrowError> {
    Ok(StreamReader::try_new(bytes, None)?.schema().as_ref().clone())
}
