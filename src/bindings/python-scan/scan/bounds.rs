//! Parses the `start` and `end` arguments of `Topic.scan`, and checks them against the log.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use strandline_common::ids::Offset;
use strandline_scan::TopicScan;
use strandline_scan::scan::ScanBound;

use super::{NativeScan, ScanArguments};
use crate::group::GroupOffsets;
use crate::origin::TopicOrigin;
use crate::pins::RangeCheck;
use crate::start_check::StartCheck;
use crate::{position, work};

/// The records that a new scan is asked to read.
pub(super) struct Bounds {
    pub(super) start: ScanBound,
    pub(super) end: ScanBound,
    /// The scan that was passed as `start`. `latest` and `sql` select their records this way.
    pub(super) base: Option<TopicScan>,
    /// The committed offsets of the group in `start=committed(group_id)`.
    pub(super) start_group: Option<GroupOffsets>,
    /// The committed offsets of the group that a stream joins.
    pub(super) member_offsets: BTreeMap<i32, Offset>,
}

impl Bounds {
    /// Parses the positions, and fetches the committed offsets of any group that they depend on.
    pub(super) fn parse<'py>(
        py: Python<'py>,
        origin: &TopicOrigin<'_>,
        topic: &str,
        given: &ScanArguments<'_, 'py>,
    ) -> PyResult<Bounds> {
        // `start` may be another scan, whose offset ranges are then reused.
        let base = given.start.and_then(|start| start.cast::<NativeScan>().ok());
        let base = base.map(|base| base.get().scan.get().cloned()).transpose()?;
        let start = if base.is_none() { given.start } else { None };

        let partitions = given.partitions.as_deref();
        let fetch_offsets = |group_id: Option<&str>| match (origin, group_id) {
            (TopicOrigin::Cluster(source), Some(group_id)) => {
                GroupOffsets::fetch(py, source, group_id, topic, partitions).map(Some)
            }
            _ => Ok(None),
        };
        let start_group = fetch_offsets(start.map(position::group).transpose()?.flatten().as_deref())?;
        let member_offsets = fetch_offsets(given.group_id)?.map(|group| group.offsets).unwrap_or_default();

        let start = match (&start_group, start) {
            (Some(group), _) => ScanBound::Offsets(group.offsets.clone()),
            (None, Some(start)) => position::parse(origin, topic, partitions, start, "start")?,
            // By default, an unbounded stream starts at the end, and any other read at the beginning.
            (None, None) if given.follows && given.end.is_none() => ScanBound::Latest,
            (None, None) => ScanBound::Earliest,
        };
        let end =
            given.end.map_or(Ok(ScanBound::Latest), |end| position::parse(origin, topic, partitions, end, "end"))?;
        Ok(Bounds { start, end, base, start_group, member_offsets })
    }

    /// Returns whether the scan reads whatever the topic retains, as opposed to particular offsets or times.
    pub(super) fn reads_retained_records(&self) -> bool {
        self.start == ScanBound::Earliest && matches!(self.end, ScanBound::Latest | ScanBound::Time(_))
    }

    /// Divides the limit of a group's scan among its partitions.
    pub(super) fn share_limit(&mut self, py: Python<'_>, scan: TopicScan, limit: Option<u64>) -> PyResult<TopicScan> {
        let (Some(group), Some(rows)) = (&mut self.start_group, limit) else { return Ok(scan) };
        // A scan that ends at a time cannot be committed, so its limit stays an ordinary one.
        if matches!(self.end, ScanBound::Time(_)) {
            return Ok(scan);
        }

        let first_partition = group.next_partition;
        let capped = work::run(py, move || scan.capped(rows, first_partition))?;
        group.next_partition = capped.next_partition;
        Ok(capped.scan)
    }

    /// Raises if the log does not contain the requested records.
    pub(super) fn check(
        &self,
        py: Python<'_>,
        origin: &TopicOrigin<'_>,
        scan: &TopicScan,
        given: &ScanArguments<'_, '_>,
    ) -> PyResult<()> {
        let Bounds { start, end, member_offsets, .. } = self;
        position::check_offset(scan, end, "end")?;
        if *end == ScanBound::Latest {
            position::check_offset(scan, start, "start")?;
        }

        let range_check = RangeCheck::new(origin, given.strict);
        if !given.for_job || matches!(start, ScanBound::Offsets(_)) {
            let group_id = self.start_group.as_ref().map(|group| group.group_id.as_str());
            let group_id = if member_offsets.is_empty() { group_id } else { given.group_id.or(group_id) };
            StartCheck { start, end, group_id, member_offsets, is_strict: given.strict }.run(py, scan)?;
        }
        if !given.for_job && matches!(start, ScanBound::Time(_)) {
            let logs = scan.initial_logs().iter().filter(|log| !member_offsets.contains_key(&log.partition));
            range_check.check_start_time(py, scan, logs.copied().collect())?;
        }
        if let Some(given_end) = given.end {
            range_check.check_end(scan, given.start.map(|_| start), end, given_end)?;
        }
        Ok(())
    }
}
