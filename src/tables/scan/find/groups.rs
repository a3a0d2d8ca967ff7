//! Determines which consumer groups have read a record.
//!
//! A group reads a topic if it has a committed offset or a member assignment for any of the topic's partitions. A group
//! is past a record if its committed offset is greater than the record's offset. Share groups use their start offset
//! instead.

use std::collections::{BTreeMap, HashMap};

use arrow_array::cast::AsArray;
use futures_util::future::{BoxFuture, join_all};
use strandline_admin::Admin;
use strandline_client::{ClientError, Result};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_protocol::ErrorCode;

use super::SearchHit;
use crate::ScanError;
use crate::scan::{ScanOptions, TopicScan};
use crate::schema::{ScanColumn, ScanSchema};
use crate::source::SharedScanSource;

/// The internal topic that stores committed group offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The maximum number of groups to query concurrently.
const MAX_CONCURRENT_GROUPS: usize = 256;

/// The groups that read each topic, with their committed offsets by partition.
#[derive(Debug, Default)]
pub struct GroupOffsetsByTopic {
    by_topic: HashMap<String, BTreeMap<String, HashMap<i32, Offset>>>,
    /// The groups that the client is not authorized to describe.
    unauthorized_groups: Vec<String>,
}

impl GroupOffsetsByTopic {
    /// Fetches the committed offsets and assignments of all groups in a cluster.
    ///
    /// # Errors
    /// Fails if a request fails. Groups that were deleted concurrently, or that the client is not authorized to
    /// describe, are skipped.
    pub fn from_cluster(admin: &Admin) -> BoxFuture<'_, Result<GroupOffsetsByTopic>> {
        Box::pin(async move {
            let ids: Vec<String> = admin.list_groups().await?.into_iter().map(|group| group.id).collect();
            GroupOffsetsByTopic::from_groups(admin, ids).await
        })
    }

    /// Fetches the committed offsets and assignments of these groups.
    ///
    /// # Errors
    /// As for [`GroupOffsetsByTopic::from_cluster`].
    pub fn from_groups(admin: &Admin, ids: Vec<String>) -> BoxFuture<'_, Result<GroupOffsetsByTopic>> {
        Box::pin(async move {
            let mut groups = GroupOffsetsByTopic::default();
            for ids in ids.chunks(MAX_CONCURRENT_GROUPS) {
                let requests: Vec<_> = ids.iter().map(|id| partitions_of(admin, id)).collect();
                for (id, found) in ids.iter().zip(join_all(requests).await) {
                    match (found.as_ref().err().and_then(ClientError::code), found) {
                        (Some(ErrorCode::GROUP_ID_NOT_FOUND), _) => {}
                        (Some(ErrorCode::GROUP_AUTHORIZATION_FAILED), _) => groups.unauthorized_groups.push(id.clone()),
                        (_, found) => {
                            found?.into_iter().for_each(|found| groups.add(id, found.partition, found.committed_offset))
                        }
                    }
                }
            }
            Ok(groups)
        })
    }

    /// Reads the committed offsets of consumer groups from [`OFFSETS_TOPIC`] in a data directory.
    ///
    /// # Errors
    /// Fails if scanning the topic fails.
    pub fn from_log(source: SharedScanSource) -> std::result::Result<GroupOffsetsByTopic, ScanError> {
        let scan_schema = ScanSchema::from_columns(&[ScanColumn::Key, ScanColumn::Value]);
        let mut reader = TopicScan::new(source, ScanOptions { scan_schema, ..ScanOptions::default() })?.reader();

        // The last record for each key wins. A tombstone deletes the commit, and is stored as `None`.
        let mut last_commits = HashMap::new();
        while let Some(batch) = reader.next_batch()? {
            for (key, value) in batch.column(0).as_binary_view().iter().zip(batch.column(1).as_binary_view()) {
                // The value starts with a 2-byte version, followed by the offset.
                let offset = value.and_then(|value| value.get(2..)?.first_chunk().copied()).map(Offset::from_be_bytes);
                last_commits.extend(key.and_then(commit_key).map(|key| (key, offset)));
            }
        }

        let mut groups = GroupOffsetsByTopic::default();
        for ((id, name), offset) in last_commits.into_iter().filter(|(_, offset)| offset.is_some()) {
            groups.add(&id, name, offset);
        }
        Ok(groups)
    }

    fn add(&mut self, id: &str, name: TopicPartition, offset: Option<Offset>) {
        let offsets = self.by_topic.entry(name.topic.to_string()).or_default().entry(id.to_owned()).or_default();
        offsets.extend(offset.map(|offset| (name.partition, offset)));
    }

    /// Splits the groups that read the hit's topic into those that are past the hit and those that are not.
    pub fn split_by_progress(&self, hit: &SearchHit) -> [Vec<&str>; 2] {
        let mut past = Vec::new();
        let mut waiting = Vec::new();
        for (id, offsets) in self.by_topic.get(hit.partition.topic.as_str()).into_iter().flatten() {
            let is_past = offsets.get(&hit.partition.partition).is_some_and(|offset| *offset > hit.offset);
            if is_past { &mut past } else { &mut waiting }.push(id.as_str());
        }
        [past, waiting]
    }

    /// Returns a warning that lists the groups the client is not authorized to describe, if there are any.
    pub fn warning(&self) -> Option<String> {
        let ids = Some(self.unauthorized_groups.join(", ")).filter(|ids| !ids.is_empty())?;
        Some(format!("skipped groups that this client is not authorized to describe: {ids}"))
    }
}

/// A partition that a group reads.
struct GroupPartition {
    partition: TopicPartition,
    committed_offset: Option<Offset>,
}

/// Returns a group's assigned partitions (without an offset), followed by its committed offsets.
async fn partitions_of(admin: &Admin, id: &str) -> Result<Vec<GroupPartition>> {
    let Some((_, group)) = admin.describe_groups(&[id.to_owned()]).await?.pop() else { return Ok(Vec::new()) };
    let group = group?;
    let committed: Vec<_> = if group.is_share_group() {
        admin
            .share_start_offsets(id)
            .await?
            .into_iter()
            .map(|(partition, start)| GroupPartition { partition, committed_offset: Some(start) })
            .collect()
    } else {
        admin
            .group_offsets(id, None)
            .await?
            .into_iter()
            .map(|(partition, committed)| GroupPartition { partition, committed_offset: Some(committed.offset) })
            .collect()
    };
    let assigned = group
        .members
        .into_iter()
        .flat_map(|member| member.assignment)
        .map(|partition| GroupPartition { partition, committed_offset: None });
    Ok(assigned.chain(committed).collect())
}

/// Parses the group ID and partition from an offset commit key. Returns `None` for other record types.
fn commit_key(key: &[u8]) -> Option<(String, TopicPartition)> {
    fn text(bytes: &[u8]) -> Option<(&str, &[u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (text, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        Some((str::from_utf8(text).ok()?, rest))
    }
    let [0, 0 | 1, rest @ ..] = key else { return None };
    let (group, rest) = text(rest)?;
    let (topic, rest) = text(rest)?;
    Some((group.to_owned(), TopicPartition::new(topic, i32::from_be_bytes(*rest.first_chunk()?))))
}
