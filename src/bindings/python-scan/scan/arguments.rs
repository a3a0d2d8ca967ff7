//! Converts the arguments of `Topic.scan` into a scan with resolved offsets and columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_common::ids::Offset;
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_runtime::errors;
use strandline_python_source as source;
use strandline_scan::scan::BATCH_ROWS;
use strandline_scan::source::SharedScanSource;
use strandline_scan::{ColumnRequest, GapPolicy, KafkaFetchSource, ResolvedColumns, ScanOptions, TopicScan};

use super::bounds::Bounds;
use super::decoding::DecodingArguments;
use super::keys::with_keys;
use crate::group::GroupOffsets;
use crate::origin::TopicOrigin;
use crate::position::Resumed;
use crate::{parse_dates, position, store_logs, work};

/// The unvalidated arguments of `Topic.scan`.
#[allow(missing_docs, reason = "the fields are the Python arguments of the same names")]
pub struct ScanArguments<'a, 'py> {
    pub start: Option<&'a Bound<'py, PyAny>>,
    pub end: Option<&'a Bound<'py, PyAny>>,
    pub partitions: Option<Vec<i32>>,
    pub keys: Option<&'a Bound<'py, PyAny>>,
    pub columns: Option<&'a Bound<'py, PyAny>>,
    pub key: Option<&'a Bound<'py, PyString>>,
    pub key_schema: Option<&'a Bound<'py, PyAny>>,
    pub value: Option<&'a Bound<'py, PyString>>,
    pub schema: Option<&'a Bound<'py, PyAny>>,
    pub parse_dates: Option<&'a Bound<'py, PyAny>>,
    pub binary: &'a str,
    pub errors: &'a str,
    pub batch_rows: Option<usize>,
    pub limit: Option<u64>,
    pub isolation: &'a str,
    pub headers: bool,
    pub tombstones: Option<String>,
    pub strict: bool,
    pub check_crcs: bool,
    /// Whether the arguments are for a stream. A stream starts at the end of the topic by default, and infers JSON
    /// fields from the whole topic.
    pub follows: bool,
    /// The group that a stream joins.
    pub group_id: Option<&'a str>,
    /// Whether a job reads the scan. A job resolves the same start repeatedly, so a time or a single offset is not
    /// checked for deleted records. A job's reads fail at deleted offsets instead of skipping them, and its
    /// micro-batches may lack declared fields without a warning.
    pub for_job: bool,
}

/// A scan with resolved offsets and columns.
pub(crate) struct ResolvedScan {
    pub(crate) scan: TopicScan,
    /// Whether the scan was created with `binary="auto"`.
    pub(crate) is_auto_binary: bool,
    /// Whether the value fields must be inferred, but no record has provided any yet.
    pub(crate) lacks_fields: bool,
    /// The requested columns, as `(output name, source name)` pairs.
    pub(crate) columns: Option<Vec<(String, String)>>,
    /// See [`Resumed::min_positions`].
    pub(crate) min_positions: BTreeMap<i32, Offset>,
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
    let decoding = DecodingArguments::parse(py, &given)?;
    let scan_schema = decoding.base_schema(&given)?;
    let mut bounds = Bounds::parse(py, origin, topic, &given)?;
    let options = ScanOptions {
        start: bounds.start.clone(),
        end: bounds.end.clone(),
        partitions: given.partitions.clone(),
        scan_schema,
        batch_rows: given.batch_rows.unwrap_or(BATCH_ROWS),
        limit: given.limit,
        read_committed: is_read_committed(given.isolation)?,
    };
    let request = decoding.into_request(py, origin, &given)?;

    // If `start` is another scan, reuse its offsets instead of resolving new ones.
    let Resumed { scan, past_end, min_positions } = match &bounds.base {
        Some(base) => Resumed {
            scan: base.read_with(options).map_err(errors::scan)?,
            past_end: None,
            min_positions: BTreeMap::new(),
        },
        None => resolve_offsets(py, origin, topic, options, &given)?,
    };
    let may_skip = bounds.base.is_none() && bounds.reads_retained_records() && !given.strict && !given.for_job;
    let scan = if may_skip { scan.with_gap_policy(GapPolicy::Skip) } else { scan };
    let (request, scan) = filter_keys(py, request, scan, given.keys)?;
    let scan = bounds.share_limit(py, scan, given.limit)?;
    let ResolvedColumns { scan, lacks_fields, columns, warnings } = resolve_columns(py, request, scan)?;

    bounds.check(py, origin, &scan, &given)?;
    if let Some(problem) = past_end {
        return Err(errors::coded(ErrorCode::OFFSET_OUT_OF_RANGE, problem));
    }
    source::warn(py, &warnings)?;
    source::warn(py, &parse_dates::warnings(&scan, bounds.base.is_some()))?;

    let Bounds { start_group, member_offsets, .. } = bounds;
    Ok(ResolvedScan {
        scan,
        is_auto_binary: given.binary == "auto",
        lacks_fields,
        columns,
        min_positions,
        start_group,
        member_offsets,
    })
}

/// Opens the topic, and converts the bounds in `options` to offsets.
fn resolve_offsets(
    py: Python<'_>,
    origin: &TopicOrigin<'_>,
    topic: &str,
    options: ScanOptions,
    given: &ScanArguments<'_, '_>,
) -> PyResult<Resumed> {
    let source = open(py, origin, topic)?;
    let source = if given.check_crcs { source } else { source.without_crc_checks().unwrap_or(source) };

    work::run(py, move || position::resumed(&source, options))
}

/// Applies the `keys` argument, which requires resolving the key column first.
fn filter_keys(
    py: Python<'_>,
    mut request: ColumnRequest,
    scan: TopicScan,
    keys: Option<&Bound<'_, PyAny>>,
) -> PyResult<(ColumnRequest, TopicScan)> {
    let Some(keys) = keys else { return Ok((request, scan)) };
    let (scan, request) = work::run(py, move || Ok((request.resolve_key(&scan)?, request)))?;
    Ok((request, with_keys(py, &scan, keys)?))
}

fn is_read_committed(isolation_level: &str) -> PyResult<bool> {
    match isolation_level {
        "read_uncommitted" => Ok(false),
        "read_committed" => Ok(true),
        other => {
            let message = format!("isolation_level is {other:?}: it must be 'read_uncommitted' or 'read_committed'");
            Err(PyValueError::new_err(message))
        }
    }
}

/// Resolves the columns of a scan, releasing the GIL if that may read records.
fn resolve_columns(py: Python<'_>, request: ColumnRequest, scan: TopicScan) -> PyResult<ResolvedColumns> {
    if !request.may_sample() {
        return request.resolve(&scan).map_err(errors::scan);
    }
    if !scan.source().is_local() {
        names::scan_progress::report_sampling.call(py, (scan.offsets(),))?;
    }
    work::run(py, move || request.resolve(&scan))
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
