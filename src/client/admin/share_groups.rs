//! Share groups (KIP-932): members, backlog and start offsets.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_connection::{ClientError, Result};
use strandline_network::MetadataRequestScope;
use strandline_network::offsets::{self, CommittedOffset, group_error};
use strandline_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use strandline_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use strandline_protocol::messages::share_group_describe::{Member, ShareGroupDescribeRequest};
use strandline_protocol::{ApiKey, ErrorCode};

use super::groups::{GroupDescription, GroupMember};
use super::{Admin, item_result, missing_item_error};

/// The protocol type of share groups.
pub const SHARE: &str = "share";
/// Timeout for fetching the locked and discarded record counts from the partition leaders.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// A share group's backlog in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharePartitionBacklog {
    /// The share-partition start offset: the first offset that has not been fully processed.
    pub start: Offset,
    /// The number of unprocessed records; `None` if the broker does not report it.
    pub lag: Option<i64>,
    /// The number of unprocessed records currently locked by members. Only Strandline brokers report this.
    pub locked: Option<i64>,
    /// The number of records that the partition's leader has discarded since it started. Only Strandline brokers report
    /// this.
    pub given_up: Option<i64>,
}

impl SharePartitionBacklog {
    /// Returns the number of unprocessed records that no member has locked.
    pub fn waiting(&self) -> Option<i64> {
        Some((self.lag? - self.locked?).max(0))
    }
}

/// The read progress of a group of any type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupOffsets {
    /// The committed offsets, or the start offsets for a share group.
    pub committed: HashMap<TopicPartition, CommittedOffset>,
    /// A share group's backlog; empty for other groups.
    pub jobs: HashMap<TopicPartition, SharePartitionBacklog>,
}

impl GroupOffsets {
    /// Returns the lag of a share group in a partition, if its broker reports it.
    pub fn share_lag(&self, partition: &TopicPartition) -> Option<i64> {
        self.jobs.get(partition)?.lag
    }
}

impl Admin {
    /// Returns the read progress of a group of any type.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error for the group.
    pub async fn offsets_of(&self, group: &GroupDescription) -> Result<GroupOffsets> {
        if !group.is_share_group() {
            return Ok(GroupOffsets { committed: self.group_offsets(&group.id, None).await?, jobs: HashMap::new() });
        }
        let jobs = self.share_group_jobs(&group.id).await?;
        let committed = jobs.iter().map(|(name, jobs)| (name.clone(), CommittedOffset::new(jobs.start))).collect();
        Ok(GroupOffsets { committed, jobs })
    }

    /// Returns a share group's backlog in each partition that it has started reading.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error, such as GROUP_ID_NOT_FOUND if the share group does not exist.
    pub async fn share_group_jobs(&self, id: &str) -> Result<HashMap<TopicPartition, SharePartitionBacklog>> {
        let mut jobs = self.backlogs_from_coordinator(id).await?;
        tokio::select! {
            () = self.count_jobs(id, &mut jobs) => {}
            () = self.network.connector().clock.sleep(COUNT_TIMEOUT) => {}
        }
        Ok(jobs)
    }

    /// Returns a share group's start offset in each partition that it reads. All earlier records have been processed.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error for the group or for any partition.
    pub async fn share_start_offsets(&self, id: &str) -> Result<BTreeMap<TopicPartition, Offset>> {
        Ok(self
            .backlogs_from_coordinator(id)
            .await?
            .into_iter()
            .map(|(partition, jobs)| (partition, jobs.start))
            .collect())
    }

    /// Returns the start offsets and lag reported by the group coordinator.
    async fn backlogs_from_coordinator(&self, id: &str) -> Result<HashMap<TopicPartition, SharePartitionBacklog>> {
        let group = DescribeShareGroupOffsetsRequestGroup { group_id: id.into(), ..Default::default() };
        let request = DescribeShareGroupOffsetsRequest { groups: vec![group] };
        offsets::retrying(&self.network, self.timeout, || async {
            let context = || format!("offsets of share group {id}");
            let response = self.call_coordinator(id, &request).await?;
            let group = response.groups.into_iter().next().ok_or_else(|| missing_item_error(context()))?;
            group_error(ApiKey::DescribeShareGroupOffsets, &self.network, id, group.error_code, context)?;

            let mut jobs = HashMap::new();
            for topic in &group.topics {
                // A group briefly retains state for a deleted topic.
                let exists =
                    |code| !matches!(code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID);
                for partition in topic.partitions.iter().filter(|partition| exists(partition.error_code)) {
                    let message = partition.error_message.as_ref();
                    item_result(ApiKey::DescribeShareGroupOffsets, partition.error_code, message, context, ())?;
                    if partition.start_offset >= 0 {
                        let name = TopicPartition::new(&*topic.topic_name, partition.partition_index);
                        let backlog = SharePartitionBacklog {
                            start: partition.start_offset,
                            lag: non_negative(partition.lag),
                            locked: None,
                            given_up: None,
                        };
                        jobs.insert(name, backlog);
                    }
                }
            }
            Ok(jobs)
        })
        .await
    }

    /// Fills in the `locked` and `given_up` counts from the partition leaders. They stay `None` if a leader does not
    /// report them.
    async fn count_jobs(&self, id: &str, jobs: &mut HashMap<TopicPartition, SharePartitionBacklog>) {
        let mut names: Vec<std::sync::Arc<str>> = jobs.keys().map(|name| name.topic.as_str().into()).collect();
        names.sort_unstable();
        names.dedup();
        let Ok(view) = self.network.refresh(MetadataRequestScope::Topics(&names)).await else { return };

        let mut leaders: BTreeMap<NodeId, BTreeMap<String, Vec<i32>>> = BTreeMap::new();
        for name in jobs.keys() {
            let topic = view.topics.get(name.topic.as_str());
            let index = usize::try_from(name.partition).ok();
            if let Some(leader) = topic.zip(index).and_then(|(topic, index)| topic.partitions.get(index)?.leader) {
                leaders.entry(leader).or_default().entry(name.topic.clone()).or_default().push(name.partition);
            }
        }

        let mut requests = Vec::new();
        for (leader, topics) in leaders {
            let topics = topics.into_iter().map(|(name, partitions)| DescribeShareGroupOffsetsRequestTopic {
                topic_name: name.as_str().into(),
                partitions,
            });
            let topics = Some(topics.collect());
            let group = DescribeShareGroupOffsetsRequestGroup { group_id: id.into(), topics, is_for_leader: true };
            let request = DescribeShareGroupOffsetsRequest { groups: vec![group] };
            requests.push(async move { self.network.call(leader, &request).await });
        }

        let groups = join_all(requests).await.into_iter().flatten().flat_map(|response| response.groups);
        for topic in groups.flat_map(|group| group.topics) {
            for partition in &topic.partitions {
                if let Some(jobs) = jobs.get_mut(&TopicPartition::new(&*topic.topic_name, partition.partition_index)) {
                    jobs.locked = non_negative(partition.locked);
                    jobs.given_up = non_negative(partition.given_up);
                }
            }
        }
    }

    /// Sets a share group's start offsets. The group must have no members.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error for the group or for any partition.
    pub async fn alter_share_group_offsets(
        &self,
        id: &str,
        starts: &HashMap<TopicPartition, CommittedOffset>,
    ) -> Result<()> {
        let mut topics: BTreeMap<&str, Vec<AlterShareGroupOffsetsRequestPartition>> = BTreeMap::new();
        for (name, start) in starts {
            let partition =
                AlterShareGroupOffsetsRequestPartition { partition_index: name.partition, start_offset: start.offset };
            topics.entry(&name.topic).or_default().push(partition);
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| AlterShareGroupOffsetsRequestTopic { topic_name: name.into(), partitions });
        let request = AlterShareGroupOffsetsRequest { group_id: id.into(), topics: topics.collect() };

        let response = offsets::retrying(&self.network, self.timeout, || async {
            let response = self.call_coordinator(id, &request).await?;
            group_error(ApiKey::AlterShareGroupOffsets, &self.network, id, response.error_code, || {
                format!("set the offsets of share group {id}")
            })?;
            Ok(response)
        })
        .await?;

        for topic in &response.responses {
            for result in &topic.partitions {
                let name = TopicPartition::new(&*topic.topic_name, result.partition_index);
                let context = || format!("set the offset of share group {id} in {name}");
                item_result(
                    ApiKey::AlterShareGroupOffsets,
                    result.error_code,
                    result.error_message.as_ref(),
                    context,
                    (),
                )?;
            }
        }
        Ok(())
    }

    /// Describes a share group. Returns `None` if the group does not exist or the broker does not support share groups.
    pub(super) async fn describe_share_group(&self, id: &str) -> Result<Option<GroupDescription>> {
        let request = ShareGroupDescribeRequest { group_ids: vec![id.into()], ..Default::default() };
        let response = match self.call_coordinator(id, &request).await {
            Err(ClientError::UnsupportedVersion { .. }) => return Ok(None),
            response => response?,
        };

        let Some(group) = response.groups.into_iter().next() else { return Ok(None) };
        if matches!(group.error_code, ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION) {
            return Ok(None);
        }
        group_error(ApiKey::ShareGroupDescribe, &self.network, id, group.error_code, || {
            format!("describe group {id}")
        })?;

        let member = |member: Member| {
            let topics = member.assignment.topic_partitions.iter();
            let assignment = topics
                .flat_map(|topic| topic.partitions.iter().map(|index| TopicPartition::new(&*topic.topic_name, *index)));
            GroupMember {
                id: member.member_id.to_string(),
                instance_id: None,
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                assignment: assignment.collect(),
            }
        };

        Ok(Some(GroupDescription {
            id: id.to_owned(),
            state: group.group_state.to_string(),
            protocol_type: SHARE.to_owned(),
            protocol: group.assignor_name.to_string(),
            members: group.members.into_iter().map(member).collect(),
        }))
    }
}

/// Maps a negative response field, which means "unknown", to `None`.
fn non_negative(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}
