//! Parses a scan's `start` and `end` arguments: offsets, times and committed consumer group offsets.
//!
//! Any integer type, including NumPy's, is an offset. A value that could be either an offset or a time raises an error
//! that suggests both spellings.

use std::collections::BTreeMap;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyString};
use strandline_common::clock::SystemClock;
use strandline_common::ids::Offset;
use strandline_python_names as names;
use strandline_python_runtime::{convert, kinds};
use strandline_scan::scan::ScanBound;
use strandline_scan::source::SharedScanSource;
use strandline_scan::{ScanError, ScanOptions, TopicScan};

use crate::group::GroupOffsets;
use crate::origin::TopicOrigin;

/// The smallest numeric string that is interpreted as a timestamp in milliseconds (a date in 1973).
const MIN_TIMESTAMP_MILLIS: i64 = 100_000_000_000;

/// Returns the group ID if the position is `committed(group_id)`.
pub fn group(given: &Bound<'_, PyAny>) -> PyResult<Option<String>> {
    if given.is_instance(names::scan::Committed.get(given.py())?)? {
        given.getattr("group_id")?.extract().map(Some)
    } else {
        Ok(None)
    }
}

/// Parses a position in the given partitions of a topic: an offset, per-partition offsets, a time, a duration before
/// now, "earliest", "latest", or a group's committed offsets. `what` names the argument in error messages.
pub fn parse(
    origin: &TopicOrigin<'_>,
    topic: &str,
    partitions: Option<&[i32]>,
    given: &Bound<'_, PyAny>,
    what: &str,
) -> PyResult<ScanBound> {
    let py = given.py();
    let given = &convert::plain(given)?;
    if convert::is_integer(given)? {
        return offset(given, what).map(ScanBound::Offset);
    }

    let now = match origin {
        TopicOrigin::Cluster(source) => source.now(),
        TopicOrigin::Logs(..) | TopicOrigin::Store(..) => SystemClock::shared().now(),
    };
    if let Ok(text) = given.cast::<PyString>() {
        if let Some(position) = parse_keyword_or_duration(text.to_str()?, now, what)? {
            return Ok(position);
        }
    } else if let Some(offsets) = by_partition(given, topic, what)? {
        return Ok(ScanBound::Offsets(offsets));
    }

    if given.is_instance(&py.import("datetime")?.getattr("timedelta")?)? {
        let seconds = kinds::seconds(what, given)?;
        if seconds < 0.0 {
            return Err(PyValueError::new_err(format!(
                "{what} is a timedelta of {seconds} s, which is ambiguous: pass a positive timedelta to count back \
                 from now, or a datetime for a future time"
            )));
        }
        return Ok(ScanBound::Time(now.saturating_sub((seconds * 1000.0).round() as i64)));
    }

    if let Some(group) = group(given)? {
        let TopicOrigin::Cluster(source) = origin else {
            return Err(PyValueError::new_err(format!(
                "{what} is committed({group:?}), which needs a running cluster: use offsets instead"
            )));
        };
        return Ok(ScanBound::Offsets(GroupOffsets::fetch(py, source, &group, topic, partitions)?.offsets));
    }

    match convert::timestamp(given) {
        Ok(timestamp) => Ok(ScanBound::Time(timestamp)),
        Err(error) if is_datetime(given)? && error.is_instance_of::<PyValueError>(py) => Err(error),
        Err(_) => Err(PyValueError::new_err(format!(
            "{what} is {}: it must be an offset, a dict of partition: offset, a datetime or ISO 8601, a timedelta or a \
             relative time ('90s', '15m', '12h', '7d'), 'earliest', 'latest', or committed(group_id)",
            given.repr()?
        ))),
    }
}

fn is_datetime(given: &Bound<'_, PyAny>) -> PyResult<bool> {
    given.is_instance(&given.py().import("datetime")?.getattr("datetime")?)
}

/// Parses a time argument named `what`. It accepts the same time formats as a position, except that an integer is
/// milliseconds since the Unix epoch.
pub fn time(origin: &TopicOrigin<'_>, topic: &str, given: &Bound<'_, PyAny>, what: &str) -> PyResult<i64> {
    if convert::is_integer(given)? || is_datetime(given)? {
        return convert::timestamp(given);
    }
    match parse(origin, topic, None, given, what) {
        Ok(ScanBound::Time(timestamp)) => Ok(timestamp),
        _ => Err(PyValueError::new_err(format!(
            "{what} is {}: it must be a datetime or ISO 8601, or a timedelta or a relative time ('15m', '7d')",
            given.repr()?
        ))),
    }
}

/// Parses "earliest", "latest" or a duration. Returns `None` for any other string, which may be a timestamp.
fn parse_keyword_or_duration(text: &str, now: i64, what: &str) -> PyResult<Option<ScanBound>> {
    match (text, text.parse::<i64>()) {
        ("earliest", _) => Ok(Some(ScanBound::Earliest)),
        ("latest", _) => Ok(Some(ScanBound::Latest)),
        (_, Ok(number)) if number < MIN_TIMESTAMP_MILLIS => Err(PyValueError::new_err(format!(
            "{what} is the text '{text}', which could be an offset or a time: use {what}={number} for the offset, or \
             a time such as '2013-01-31'"
        ))),
        _ => Ok(ScanBound::ago(text, now)),
    }
}

fn offset(given: &Bound<'_, PyAny>, what: &str) -> PyResult<Offset> {
    let invalid = |reason: &str| PyValueError::new_err(format!("{what} is {given}: {reason}"));
    if !convert::is_integer(given)? {
        return Err(invalid("an offset must be an integer"));
    }
    match given.extract::<Offset>() {
        Ok(offset) if offset < 0 => Err(invalid(&format!(
            "offsets cannot be negative; use tail({}) to read the last records",
            offset.unsigned_abs()
        ))),
        Ok(offset) => Ok(offset),
        Err(_) => Err(invalid("an offset must fit in 63 bits")),
    }
}

/// Parses per-partition offsets from a mapping (such as a dict or a pandas Series) or a sequence. Returns `None` for
/// any other type.
fn by_partition(given: &Bound<'_, PyAny>, topic: &str, what: &str) -> PyResult<Option<BTreeMap<i32, Offset>>> {
    let mut offsets = BTreeMap::new();
    let label = |partition: i32| format!("{what} of partition {partition}");

    if given.hasattr("items")? {
        for pair in given.call_method0("items")?.try_iter()? {
            let (key, value): (Bound<'_, PyAny>, Bound<'_, PyAny>) = pair?.extract()?;
            // Accept string keys too, because JSON object keys are always strings.
            let number = key.extract::<i32>().ok().or_else(|| key.extract::<String>().ok()?.parse().ok());
            let from_topic_partition =
                || key.extract::<(String, i32)>().ok().filter(|(name, _)| name == topic).map(|(_, index)| index);
            let Some(partition) = number.or_else(from_topic_partition) else {
                let message = format!("{what} has the key {}: it must be a partition of topic {topic}", key.repr()?);
                return Err(PyValueError::new_err(message));
            };
            offsets.insert(partition, offset(&value, &label(partition))?);
        }
        return Ok(Some(offsets));
    }

    if !given.hasattr("__getitem__")? || given.is_instance_of::<PyBytes>() || given.is_instance_of::<PyByteArray>() {
        return Ok(None);
    }
    let Ok(values) = given.try_iter() else { return Ok(None) };
    for (partition, value) in (0..).zip(values) {
        offsets.insert(partition, offset(&value?, &label(partition))?);
    }
    Ok(Some(offsets))
}

/// Rejects an offset that is far past the end of every partition and looks like a Unix timestamp.
pub(crate) fn check_offset(scan: &TopicScan, position: &ScanBound, what: &str) -> PyResult<()> {
    match position {
        ScanBound::Offset(offset) => check_not_time(scan, *offset, what),
        ScanBound::Offsets(offsets) => offsets.values().try_for_each(|offset| check_not_time(scan, *offset, what)),
        ScanBound::Earliest | ScanBound::Latest | ScanBound::Time(_) => Ok(()),
    }
}

/// Rejects an offset that looks like a Unix time in any common unit, and is far beyond the end of the topic.
fn check_not_time(scan: &TopicScan, offset: Offset, what: &str) -> PyResult<()> {
    let units = [("s", 1), ("ms", 1_000), ("us", 1_000_000), ("ns", 1_000_000_000)];
    // Values such as `i32::MAX` and `u32::MAX` mean "no end", and are not timestamps.
    let is_time = |per_second: i64| {
        convert::SECONDS.contains(&(offset / per_second)) && !(offset.unsigned_abs() + 1).is_power_of_two()
    };
    match units.into_iter().find(|(_, per_second)| is_time(*per_second)) {
        Some((unit, _)) if scan.ranges().iter().all(|range| range.end < offset / 2) => {
            Err(PyValueError::new_err(format!(
                "{what} is {offset}: as an offset it is after the end of topic {}, and it looks like a time; for that \
             time, pass a datetime or numpy.datetime64({offset}, '{unit}')",
                scan.topic()
            )))
        }
        _ => Ok(()),
    }
}

/// A scan with resolved offsets, and how those offsets differ from the requested start offsets.
pub(crate) struct Resumed {
    pub(crate) scan: TopicScan,
    /// The problem if a requested start offset is past the end of its partition.
    pub(crate) past_end: Option<String>,
    /// A lower bound for each partition's position after the scan. An open transaction can make the scan end before its
    /// requested start.
    pub(crate) min_positions: BTreeMap<i32, Offset>,
}

/// Resolves a scan's offsets. A scan that starts at per-partition offsets never ends before them, so its end offsets
/// can be used as the start of the next scan.
pub(crate) fn resumed(source: &SharedScanSource, options: ScanOptions) -> Result<Resumed, ScanError> {
    let mut scan = TopicScan::new(source.clone(), options.clone())?;
    let unchanged = |scan| Resumed { scan, past_end: None, min_positions: BTreeMap::new() };
    let ScanBound::Offsets(starts) = &options.start else { return Ok(unchanged(scan)) };

    let start = |partition: i32| starts.get(&partition).copied().unwrap_or(0);
    if scan.ranges().iter().all(|range| start(range.partition) <= range.end) {
        return Ok(unchanged(scan));
    }

    if !matches!(options.end, ScanBound::Time(_) | ScanBound::Latest) {
        let ends = scan.ranges().iter().map(|range| (range.partition, range.end.max(start(range.partition))));
        let options = ScanOptions { end: ScanBound::Offsets(ends.collect()), ..options.clone() };
        scan = TopicScan::new(source.clone(), options)?;
    }

    let is_read = |partition: i32| scan.ranges().iter().any(|range| range.partition == partition);
    let read_committed = false;
    let bounds = source.bounds(read_committed)?;
    let past_end = bounds.iter().find(|bound| is_read(bound.partition) && start(bound.partition) > bound.end);
    let past_end = past_end.map(|bound| {
        format!(
            "start is offset {} of {}-{}, which ends at {}. If the topic was recreated, the offsets belong to the old \
             topic: start at 'earliest', or delete the group's offsets with admin().delete_offsets",
            start(bound.partition),
            scan.topic(),
            bound.partition,
            bound.end
        )
    });

    let starting_within_log = bounds.iter().filter(|bound| start(bound.partition) <= bound.end);
    let min_positions = starting_within_log.map(|bound| (bound.partition, start(bound.partition))).collect();
    Ok(Resumed { scan, past_end, min_positions })
}
