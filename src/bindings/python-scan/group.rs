//! Fetches and commits consumer group offsets for a scan that starts at `committed(group_id)`.
//!
//! A scan tags its commits with the metadata `strandline-scan RUN_ID NEXT_PARTITION`. The run ID distinguishes a
//! repeated commit from a commit by an overlapping run. `NEXT_PARTITION` is where the next scan with a limit starts its
//! round-robin over the partitions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_admin::Admin;
use strandline_common::ids::{Offset, TopicPartition, Uuid};
use strandline_network::offsets::{CommittedOffset, LATEST};
use strandline_protocol::ErrorCode;
use strandline_python_runtime::{self as runtime, errors};
use strandline_python_source::ClusterSource;
use strandline_scan::TopicScan;

const TAG_PREFIX: &str = "strandline-scan";

/// A group's committed offsets in one topic.
#[derive(Clone)]
pub(crate) struct GroupOffsets {
    pub(crate) group_id: String,
    pub(crate) offsets: BTreeMap<i32, Offset>,
    /// The partition at which a scan with a limit starts its round-robin.
    pub(crate) next_partition: i32,
}

impl GroupOffsets {
    /// Fetches the group's committed offsets for the given partitions, or for all partitions if `None`.
    pub(crate) fn fetch(
        py: Python<'_>,
        source: &ClusterSource,
        group_id: &str,
        topic: &str,
        partitions: Option<&[i32]>,
    ) -> PyResult<GroupOffsets> {
        let mut committed = committed_offsets(py, source.admin()?, group_id, topic)?;
        committed.retain(|partition, _| partitions.is_none_or(|partitions| partitions.contains(partition)));

        let tagged_partition = |committed: &CommittedOffset| -> Option<i32> {
            committed.metadata.strip_prefix(TAG_PREFIX)?.rsplit(' ').next()?.parse().ok()
        };
        Ok(GroupOffsets {
            group_id: group_id.to_owned(),
            next_partition: committed.values().find_map(tagged_partition).unwrap_or(0),
            offsets: committed.iter().map(|(partition, committed)| (*partition, committed.offset)).collect(),
        })
    }
}

/// The commit state shared by a scan and all its pickled copies, which together count as one run of the consumer group.
pub(crate) struct GroupRun {
    source: Arc<ClusterSource>,
    pub(crate) group_id: String,
    /// The group's offsets when the scan was created.
    initial_offsets: BTreeMap<i32, Offset>,
    /// The metadata of this run's commits.
    tag: String,
}

impl GroupRun {
    pub(crate) fn new(source: Arc<ClusterSource>, start: GroupOffsets) -> GroupRun {
        let tag = format!("{TAG_PREFIX} {} {}", Uuid::random(), start.next_partition);
        GroupRun { source, group_id: start.group_id, initial_offsets: start.offsets, tag }
    }

    /// Adds the run to a pickled scan's state.
    pub(crate) fn save(&self, state: &Bound<'_, PyDict>) -> PyResult<()> {
        state.set_item("group", (&self.group_id, &self.initial_offsets, &self.tag))
    }

    pub(crate) fn restore(state: &Bound<'_, PyDict>, source: Arc<ClusterSource>) -> PyResult<Option<GroupRun>> {
        let Some(saved) = state.get_item("group")? else { return Ok(None) };
        let (group_id, initial_offsets, tag) = saved.extract()?;
        Ok(Some(GroupRun { source, group_id, initial_offsets, tag }))
    }

    /// Commits `positions`, unless another run has changed the group's offsets.
    pub(crate) fn commit(&self, py: Python<'_>, scan: &TopicScan, positions: &BTreeMap<i32, Offset>) -> PyResult<()> {
        let admin = self.source.admin()?;
        let topic = scan.topic();
        let group = &self.group_id;
        check_not_recreated(py, admin, scan)?;

        let current = committed_offsets(py, admin, group, topic)?;
        let latest = positions.keys().map(|partition| (TopicPartition::new(topic, *partition), LATEST)).collect();
        let log_ends = runtime::wait(py, admin.list_offsets(&latest))?.map_err(errors::client)?;

        let mut offsets = HashMap::new();
        let mut overlap = None;
        for range in scan.ranges() {
            let Some(&position) = positions.get(&range.partition) else { continue };
            let name = TopicPartition::new(topic, range.partition);
            let mut commit = CommittedOffset { metadata: self.tag.clone(), ..CommittedOffset::new(position) };
            if let Some(known) = current.get(&range.partition) {
                let initial = self.initial_offsets.get(&range.partition).copied().unwrap_or(range.start);
                let has_moved = known.offset != initial && known.metadata != self.tag;
                if has_moved {
                    overlap.get_or_insert_with(|| format!("{name} from offset {initial} to {}", known.offset));
                }

                // An older scan must not undo a newer scan's commit. An offset past the log end cannot be such a
                // commit, so it is overwritten.
                let is_ahead =
                    log_ends.get(&name).is_some_and(|end| (position + 1..=end.offset).contains(&known.offset));
                if is_ahead {
                    commit.offset = known.offset;
                    commit.metadata.clone_from(&known.metadata);
                }
            }
            offsets.insert(name, commit);
        }

        if let Some(movement) = overlap {
            let problem = format!(
                "another run has moved group {group} in {movement} since this scan began, so rows may have been processed \
                 twice: let one run finish before the next starts, or give each task its own group. Nothing was committed"
            );
            return Err(errors::coded(ErrorCode::ILLEGAL_GENERATION, problem));
        }
        runtime::wait(py, admin.alter_group_offsets(group, &offsets))?.map_err(|error| match error.code() {
            Some(code @ ErrorCode::UNKNOWN_MEMBER_ID) => errors::coded(
                code,
                format!("group {group} has active members: stop them before committing a scan's offsets"),
            ),
            _ => errors::client(error),
        })
    }
}

fn committed_offsets(
    py: Python<'_>,
    admin: &Admin,
    group_id: &str,
    topic: &str,
) -> PyResult<BTreeMap<i32, CommittedOffset>> {
    let committed = runtime::wait(py, admin.group_offsets(group_id, None))?.map_err(errors::client)?;
    let topic_offsets = committed.into_iter().filter(|(name, _)| name.topic == topic);
    Ok(topic_offsets.map(|(name, committed)| (name.partition, committed)).collect())
}

fn check_not_recreated(py: Python<'_>, admin: &Admin, scan: &TopicScan) -> PyResult<()> {
    let topic = scan.topic();
    let id = scan.source().topic_id();
    let views = runtime::wait(py, admin.describe_topics(&[topic.to_owned()]))?.map_err(errors::client)?;
    for (_, view) in views {
        if ![id, Uuid::ZERO].contains(&view.map_err(errors::client)?.id) && !id.is_zero() {
            let message = format!("topic {topic} was recreated after the scan, so its offsets are not committed");
            return Err(errors::coded(ErrorCode::UNKNOWN_TOPIC_ID, message));
        }
    }
    Ok(())
}
