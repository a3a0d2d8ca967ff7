//! Converts the arguments of `Topic.scan` into a scan with resolved offsets and columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_common::ids::Offset;
use strandline_python_names as names;
use strandline_python_runtime::errors;
use strandline_python_source as source;
use strandline_scan::scan::{BATCH_ROWS, ScanBound};
use strandline_scan::source::SharedScanSource;
use strandline_scan::{ColumnRequest, GapPolicy, KafkaFetchSource, ResolvedColumns, ScanOptions, TopicScan};

use super::NativeScan;
use super::decoding::DecodingArguments;
use crate::group::GroupOffsets;
use crate::origin::TopicOrigin;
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
    let decoding = DecodingArguments::parse(py, &given)?;
    let scan_schema = decoding.base_schema(&given)?;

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
        partitions: given.partitions.clone(),
        scan_schema,
        batch_rows: given.batch_rows.unwrap_or(BATCH_ROWS),
        limit: given.limit,
        read_committed: is_read_committed(given.isolation)?,
    };
    let request = decoding.into_request(py, origin, &given)?;

    let read_to_end = given.read_to_end || given.strict || origin.shares_directory();
    let source = base.as_ref().map_or_else(|| open(py, origin, topic), |base| Ok(base.source().clone()))?;
    let source = if given.check_crcs { source } else { source.without_crc_checks().unwrap_or(source) };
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

    let ResolvedColumns { scan, lacks_fields, columns, warnings: schema_warnings } =
        resolve_columns(py, request, scan)?;
    warnings.extend(schema_warnings);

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
