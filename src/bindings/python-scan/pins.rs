//! Checks that a time range, or a range pinned with `end=` or `within`, still selects the same rows.
//!
//! Offsets that are missing from the topic are an error. Compaction is a warning, because it may have happened before
//! the range was pinned.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_admin::Admin;
use strandline_common::ids::Offset;
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_runtime::{self as runtime, errors};
use strandline_python_source::{self as source, ClusterSource};
use strandline_scan::scan::ScanBound;
use strandline_scan::{PartitionOffsetRange, TopicScan, without_old_expiries};

use crate::origin::TopicOrigin;
use crate::position;
use crate::start_check::partitions_within_limit;

/// The maximum values of common integer types, which applications pass to mean "no end".
const UNBOUNDED: [Offset; 3] = [i32::MAX as Offset, u32::MAX as Offset, Offset::MAX];

/// Validates a scan's pinned ranges.
#[derive(Clone)]
pub(crate) struct RangeCheck {
    is_strict: bool,
    /// The cluster to query for the topic's retention and cleanup policy. Empty if the scan has no cluster.
    cluster: Weak<ClusterSource>,
}

impl RangeCheck {
    pub(crate) fn new(origin: &TopicOrigin<'_>, is_strict: bool) -> RangeCheck {
        let cluster = if let TopicOrigin::Cluster(source) = origin { Arc::downgrade(source) } else { Weak::new() };
        RangeCheck { is_strict, cluster }
    }

    /// Adds the `strict` flag to a pickled scan's state.
    pub(crate) fn save<'py>(&self, state: Bound<'py, PyDict>) -> PyResult<Bound<'py, PyDict>> {
        if self.is_strict {
            state.set_item("strict", true)?;
        }
        Ok(state)
    }

    pub(crate) fn restore(state: &Bound<'_, PyDict>) -> PyResult<RangeCheck> {
        Ok(RangeCheck { is_strict: state.contains("strict")?, cluster: Weak::new() })
    }

    /// Validates a new scan whose `end` is given as offsets. `start` is `None` if that argument was omitted.
    pub(crate) fn check_end(
        &self,
        scan: &TopicScan,
        start: Option<&ScanBound>,
        end: &ScanBound,
        given_end: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let py = given_end.py();
        if given_end.is_instance(names::scan_ends::UncheckedEnds.get(py)?)? || position::group(given_end)?.is_some() {
            return Ok(());
        }

        let topic = scan.topic();
        let mut problems = Vec::new();
        let mut wanted = Vec::new();
        match end {
            // A single offset is only an upper bound for shorter partitions, so check it against the longest partition.
            ScanBound::Offset(end) if !UNBOUNDED.contains(end) => {
                let longest = scan.ranges().iter().max_by_key(|range| range.end);
                wanted.extend(longest.map(|range| PartitionOffsetRange { end: *end, ..*range }));
            }
            ScanBound::Offsets(ends) => {
                for range in scan.ranges() {
                    match ends.get(&range.partition) {
                        Some(end) => wanted.push(PartitionOffsetRange { end: *end, ..*range }),
                        None if range.start == range.end => {}
                        None => problems.push(format!(
                            "end has no offset for {topic}-{}, which has records: add one, or pass partitions={:?} to \
                             read only the pinned partitions",
                            range.partition,
                            Vec::from_iter(ends.keys())
                        )),
                    }
                }
            }
            _ => return Ok(()),
        }
        problems.extend(missing_offsets(py, scan, &wanted)?);
        // A single offset may be meant as an upper bound, like the end of a slice, so its rows are still right.
        if matches!(end, ScanBound::Offset(_)) && !self.is_strict {
            source::warn(py, &problems)?;
        } else {
            reject(problems)?;
        }

        let ends_at_zero = |partition: i32| match end {
            ScanBound::Offsets(ends) => ends.get(&partition) == Some(&0),
            end => *end == ScanBound::Offset(0),
        };
        // A read with fixed end offsets should be reproducible, so its first records must still exist.
        if start.is_none()
            && let Some(range) = scan.ranges().iter().find(|range| range.start > 0 && !ends_at_zero(range.partition))
        {
            reject([format!("{}: pass start=\"earliest\" to read what remains", deleted(topic, range))])?;
        }
        self.warn_of_compaction(py, scan.clone())
    }

    /// Checks the argument of `Scan.within`.
    pub(crate) fn check_within(
        &self,
        py: Python<'_>,
        scan: &TopicScan,
        ranges: &[(i32, Offset, Offset)],
    ) -> PyResult<()> {
        let wanted: Vec<_> =
            ranges.iter().map(|&(partition, start, end)| PartitionOffsetRange { partition, start, end }).collect();
        reject(missing_offsets(py, scan, &wanted)?)?;
        self.warn_of_compaction(py, scan.within(&wanted))
    }

    /// Checks that no record at or after the scan's start time was deleted from these logs.
    pub(crate) fn check_start_time(
        &self,
        py: Python<'_>,
        scan: &TopicScan,
        logs: Vec<PartitionOffsetRange>,
    ) -> PyResult<()> {
        let checked = scan.clone();
        let mut expired = crate::work::run(py, move || checked.expired_time_ranges(&logs))?;
        if expired.is_empty() {
            return Ok(());
        }

        let reached = partitions_within_limit(py, scan)?;
        expired.retain(|range| reached.contains(&range.partition.partition));
        if let Some(cluster) = self.cluster.upgrade().filter(|cluster| !cluster.is_cluster_closed()) {
            let checking = without_old_expiries(expired, cluster.admin()?, cluster.now());
            expired = runtime::wait(py, checking)?.map_err(errors::scan)?;

            let admin = owned(cluster.admin()?);
            let scan = scan.clone();
            expired = crate::work::run(py, move || Ok(scan.without_cleared(expired, &admin)))?;
        } else {
            expired.retain(|range| !range.seems_complete);
        }
        reject(expired.iter().map(ToString::to_string))
    }

    /// Returns the offsets up to which a pipeline's reset has cleared the scan's topic.
    pub(crate) fn cleared_offsets(&self, py: Python<'_>, scan: TopicScan) -> PyResult<BTreeMap<i32, Offset>> {
        let Some(cluster) = self.cluster.upgrade().filter(|cluster| !cluster.is_cluster_closed()) else {
            return Ok(BTreeMap::new());
        };
        let admin = owned(cluster.admin()?);
        crate::work::run(py, move || Ok(scan.cleared_offsets(&admin)))
    }

    fn warn_of_compaction(&self, py: Python<'_>, scan: TopicScan) -> PyResult<()> {
        let Some(cluster) = self.cluster.upgrade().filter(|cluster| !cluster.is_cluster_closed()) else {
            return Ok(());
        };
        let admin = cluster.admin()?;
        let topic = scan.topic().to_owned();
        if !runtime::wait(py, admin.topic_retention(&topic))?.is_some_and(|retention| retention.is_compacted) {
            return Ok(());
        }

        let gaps = crate::work::run(py, move || scan.offsets_without_rows())?;
        let warning = (gaps > 0).then(|| format!(
            "topic {topic} is compacted, and {gaps} of the requested offsets have no record, so compaction may have \
             removed rows: for reproducible reads, copy the rows to a topic without compaction"
        ));
        source::warn(py, warning.as_slice())
    }
}

/// Returns an admin client that shares the connections of `admin`, and can move to another thread.
fn owned(admin: &Admin) -> Admin {
    Admin::with_network(admin.network().clone(), admin.timeout())
}

/// Raises the first of the problems, if there is any.
fn reject(problems: impl IntoIterator<Item = String>) -> PyResult<()> {
    match problems.into_iter().next() {
        Some(problem) => Err(errors::coded(ErrorCode::OFFSET_OUT_OF_RANGE, problem)),
        None => Ok(()),
    }
}

/// Returns a message for each wanted range with offsets that are missing from the topic. Offsets that are in the topic
/// but outside the scan do not count as missing.
fn missing_offsets(py: Python<'_>, scan: &TopicScan, wanted: &[PartitionOffsetRange]) -> PyResult<Vec<String>> {
    let is_covered = |range: &PartitionOffsetRange| {
        let scanned = scan.ranges().iter().find(|scanned| scanned.partition == range.partition);
        range.start >= range.end
            || scanned.is_some_and(|scanned| scanned.start <= range.start && range.end <= scanned.end)
    };
    let uncovered: Vec<_> = wanted.iter().filter(|range| !is_covered(range)).collect();
    if uncovered.is_empty() {
        return Ok(Vec::new());
    }

    let source = scan.source().clone();
    let read_committed = false;
    let logs = crate::work::run(py, move || source.bounds(read_committed))?;
    let topic = scan.topic();
    let advice = "if the topic was recreated, saved offsets belong to the old topic, so save the ranges of a new scan";
    let mut problems = Vec::new();
    for &PartitionOffsetRange { partition, start, end } in uncovered {
        let scanned = scan.ranges().iter().find(|scanned| scanned.partition == partition);
        let starts_by = |offset: Offset| scanned.is_some_and(|scanned| scanned.start <= offset);
        match logs.iter().find(|log| log.partition == partition) {
            None => problems.push(format!("topic {topic} has no partition {partition}: {advice}")),
            Some(log) if start.max(0) < log.start && starts_by(log.start) => {
                problems.push(format!("{}: start the range at that offset to read what remains", deleted(topic, log)));
            }
            Some(log) if end > log.end && !UNBOUNDED.contains(&end) => problems.push(format!(
                "end offset {end} is out of range for {topic}-{partition}, which ends at offset {}: {advice}",
                log.end
            )),
            Some(_) => {}
        }
    }
    Ok(problems)
}

/// Returns the message for a pinned range whose first records were deleted from `log`.
fn deleted(topic: &str, log: &PartitionOffsetRange) -> String {
    format!(
        "retention or DeleteRecords deleted the records of {topic}-{} before offset {}, so the requested range is \
         incomplete",
        log.partition, log.start
    )
}
