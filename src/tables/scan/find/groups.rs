//! Which groups have read a record.
//!
//! A group reads a topic if it has committed an offset for one of its partitions, or one of them is assigned to a member. It
//! is past a record if its committed offset is greater than the record's. For a share group, that is its start offset.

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

/// The topic with the committed offsets of all groups.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The number of groups that are requested at the same time.
const MAX_CONCURRENT_GROUPS: usize = 256;

/// The groups that read each topic, with their committed offsets by partition.
#[derive(Debug, Default)]
pub struct GroupOffsetsByTopic {
    by_topic: HashMap<String, BTreeMap<String, HashMap<i32, Offset>>>,
    /// The groups that the client may not describe.
    hidden: Vec<String>,
}

impl GroupOffsetsByTopic {
    /// Requests the offsets and the assignments of all groups of a cluster.
    ///
    /// # Errors
    /// The errors of the requests, unless a group was deleted meanwhile or the client may not describe it.
    pub fn of_cluster(admin: &Admin) -> BoxFuture<'_, Result<GroupOffsetsByTopic>> {
        Box::pin(async move {
            let mut groups = GroupOffsetsByTopic::default();
            let ids: Vec<String> = admin.list_groups().await?.into_iter().map(|group| group.id).collect();
            for ids in ids.chunks(MAX_CONCURRENT_GROUPS) {
                let requests: Vec<_> = ids.iter().map(|id| partitions_of(admin, id)).collect();
                for (id, found) in ids.iter().zip(join_all(requests).await) {
                    match (found.as_ref().err().and_then(ClientError::code), found) {
                        (Some(ErrorCode::GROUP_ID_NOT_FOUND), _) => {}
                        (Some(ErrorCode::GROUP_AUTHORIZATION_FAILED), _) => groups.hidden.push(id.clone()),
                        (_, found) => found?.into_iter().for_each(|(name, offset)| groups.add(id, name, offset)),
                    }
                }
            }
            Ok(groups)
        })
    }

    /// Reads the committed offsets of consumer groups from [`OFFSETS_TOPIC`] in a data dir.
    ///
    /// # Errors
    /// The errors of a scan.
    pub fn of_log(source: SharedScanSource) -> std::result::Result<GroupOffsetsByTopic, ScanError> {
        let scan_schema = ScanSchema::of(&[ScanColumn::Key, ScanColumn::Value]);
        let mut reader = TopicScan::new(source, ScanOptions { scan_schema, ..ScanOptions::default() })?.reader();
        let mut last = HashMap::new();
        while let Some(batch) = reader.next_batch()? {
            for (key, value) in batch.column(0).as_binary_view().iter().zip(batch.column(1).as_binary_view()) {
                // The offset follows the version of the value.
                let offset = value.and_then(|value| value.get(2..)?.first_chunk().copied()).map(Offset::from_be_bytes);
                last.extend(key.and_then(commit_key).map(|key| (key, offset)));
            }
        }
        let mut groups = GroupOffsetsByTopic::default();
        for ((id, name), offset) in last.into_iter().filter(|(_, offset)| offset.is_some()) {
            groups.add(&id, name, offset);
        }
        Ok(groups)
    }

    fn add(&mut self, id: &str, name: TopicPartition, offset: Option<Offset>) {
        let offsets = self.by_topic.entry(name.topic.to_string()).or_default().entry(id.to_owned()).or_default();
        offsets.extend(offset.map(|offset| (name.partition, offset)));
    }

    /// Returns the groups that are past a hit, and the other groups that read its topic.
    pub fn of(&self, hit: &SearchHit) -> [Vec<&str>; 2] {
        let mut past = Vec::new();
        let mut waiting = Vec::new();
        for (id, offsets) in self.by_topic.get(hit.partition.topic.as_str()).into_iter().flatten() {
            let is_past = offsets.get(&hit.partition.partition).is_some_and(|offset| *offset > hit.offset);
            if is_past { &mut past } else { &mut waiting }.push(id.as_str());
        }
        [past, waiting]
    }

    /// Returns a sentence about the groups that the client may not describe, if there are any.
    pub fn warning(&self) -> Option<String> {
        let ids = Some(self.hidden.join(", ")).filter(|ids| !ids.is_empty())?;
        Some(format!("skipped groups that this client is not authorized to describe: {ids}"))
    }
}

/// Returns the partitions that are assigned to a group's members, and those with its committed offsets.
async fn partitions_of(admin: &Admin, id: &str) -> Result<Vec<(TopicPartition, Option<Offset>)>> {
    let Some((_, group)) = admin.describe_groups(&[id.to_owned()]).await?.pop() else { return Ok(Vec::new()) };
    let group = group?;
    let committed: Vec<_> = match group.is_share_group() {
        true => admin.share_start_offsets(id).await?.into_iter().map(|(name, start)| (name, Some(start))).collect(),
        false => admin
            .group_offsets(id, None)
            .await?
            .into_iter()
            .map(|(name, committed)| (name, Some(committed.offset)))
            .collect(),
    };
    let assigned = group.members.into_iter().flat_map(|member| member.assignment).map(|name| (name, None));
    Ok(assigned.chain(committed).collect())
}

/// Returns the group and the partition in the key of a committed offset; `None` for the other records of the topic.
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
