//! Checks that the log still contains the offsets at which a scan or stream was asked to start.

use std::collections::BTreeMap;

use pyo3::prelude::*;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_protocol::ErrorCode;
use strandline_python_runtime::errors;
use strandline_scan::scan::ScanBound;
use strandline_scan::{PartitionOffsetRange, TopicScan};

use crate::work;

/// The requested bounds of a new scan.
pub(crate) struct StartCheck<'a> {
    pub(crate) start: &'a ScanBound,
    pub(crate) end: &'a ScanBound,
    /// The consumer group whose committed offsets provide the start position.
    pub(crate) group_id: Option<&'a str>,
    /// The committed offsets of a stream's group, which take precedence over the start.
    pub(crate) member_offsets: &'a BTreeMap<i32, Offset>,
    pub(crate) is_strict: bool,
}

impl StartCheck<'_> {
    /// Raises if offsets that the scan would have read were deleted. A strict scan also rejects a single start offset
    /// past the end of any partition.
    pub(crate) fn run(&self, py: Python<'_>, scan: &TopicScan) -> PyResult<()> {
        let mut deleted = Vec::new();
        for log in scan.initial_logs() {
            let Some(start) = self.start_offset(log.partition) else { continue };
            if self.is_strict && start > log.end && *self.end == ScanBound::Latest {
                let problem = format!("ends at offset {}: pass an available offset or 'earliest'", log.end);
                return Err(out_of_range(scan, log, start, &problem));
            }
            if start < self.end_offset(log.partition).min(log.start) {
                deleted.push((log, start));
            }
        }
        if !deleted.is_empty() {
            let reached_partitions = partitions_within_limit(py, scan)?;
            deleted.retain(|(log, _)| reached_partitions.contains(&log.partition));
        }
        let Some(&(first_log, start)) = deleted.first() else { return Ok(()) };

        let advice = match self.group_id {
            Some(group) => {
                let topic = scan.topic();
                let entry =
                    |(log, _): &(&PartitionOffsetRange, _)| format!("({topic:?}, {}): {}", log.partition, log.start);
                let offsets = deleted.iter().map(entry).collect::<Vec<_>>().join(", ");
                format!("call admin().alter_offsets({group:?}, {{{offsets}}})")
            }
            None => "pass an available offset or 'earliest'".to_owned(),
        };
        let problem = format!(
            "starts at offset {}: retention or DeleteRecords deleted the earlier records. To continue without them, {advice}",
            first_log.start
        );
        Err(out_of_range(scan, first_log, start, &problem))
    }

    fn start_offset(&self, partition: i32) -> Option<Offset> {
        if let Some(offset) = self.member_offsets.get(&partition) {
            return Some(*offset);
        }
        match self.start {
            ScanBound::Offset(offset) => Some(*offset),
            ScanBound::Offsets(offsets) => {
                // A group that has run before has not read any of a partition that was added later, so that partition
                // starts at 0.
                let has_run = self.group_id.is_some() && !offsets.is_empty();
                offsets.get(&partition).copied().or(has_run.then_some(0))
            }
            ScanBound::Earliest | ScanBound::Latest | ScanBound::Time(_) => None,
        }
    }

    fn end_offset(&self, partition: i32) -> Offset {
        match self.end {
            ScanBound::Earliest => 0,
            ScanBound::Offset(offset) => *offset,
            ScanBound::Offsets(offsets) => offsets.get(&partition).copied().unwrap_or(Offset::MAX),
            ScanBound::Latest | ScanBound::Time(_) => Offset::MAX,
        }
    }
}

fn out_of_range(scan: &TopicScan, log: &PartitionOffsetRange, start: Offset, problem: &str) -> PyErr {
    let partition = TopicPartition::new(scan.topic(), log.partition);
    let message = format!("start offset {start} is out of range for {partition}, which {problem}");
    errors::coded(ErrorCode::OFFSET_OUT_OF_RANGE, message)
}

/// Returns the partitions that a scan reads before it reaches its row limit.
pub(crate) fn partitions_within_limit(py: Python<'_>, scan: &TopicScan) -> PyResult<Vec<i32>> {
    let ranges = match scan.parts().limit {
        None => scan.ranges().to_vec(),
        Some(0) => Vec::new(),
        Some(_) => {
            let scan = scan.clone();
            work::run(py, move || scan.ranges_within_limit())?
        }
    };
    Ok(ranges.iter().map(|range| range.partition).collect())
}
