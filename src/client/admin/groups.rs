//! Groups: list, describe and delete them; read, set and delete their offsets.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use strandline_common::ids::TopicPartition;
use strandline_connection::{ClientError, Result};
use strandline_network::BrokerConnectionPurpose;
use strandline_network::offsets::{self, CommittedOffset, ConsumerGroupMetadata, group_error};
use strandline_protocol::embedded::read_assignment;
use strandline_protocol::messages::delete_groups::DeleteGroupsRequest;
use strandline_protocol::messages::describe_groups::DescribeGroupsRequest;
use strandline_protocol::messages::list_groups::{ListGroupsRequest, ListedGroup};
use strandline_protocol::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use strandline_protocol::{ApiKey, ErrorCode, Request};

use super::{Admin, MAX_CONCURRENT_REQUESTS, PerItemResults, item_result, missing_item_error};

/// A group as returned by ListGroups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupListing {
    /// The group id.
    pub id: String,
    /// `consumer` for consumers; empty for a group that only commits offsets.
    pub protocol_type: String,
    /// `Stable`, `Empty`, ...; empty if the broker did not return it.
    pub state: String,
    /// `Classic`, `Consumer`, `Share`; empty if the broker did not return it.
    pub group_type: String,
}

impl GroupListing {
    fn new(group: &ListedGroup) -> GroupListing {
        GroupListing {
            id: group.group_id.to_string(),
            protocol_type: group.protocol_type.to_string(),
            state: group.group_state.to_string(),
            group_type: group.group_type.to_string(),
        }
    }

    /// Returns whether this is a share group, which has start offsets instead of committed offsets.
    pub fn is_share_group(&self) -> bool {
        self.group_type.eq_ignore_ascii_case("share") || self.protocol_type == super::share_groups::SHARE
    }
}

/// A group's state and members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group id.
    pub id: String,
    /// `Stable`, `PreparingRebalance`, `CompletingRebalance`, `Empty`, `Dead`.
    pub state: String,
    /// `consumer` for consumers, `share` for share groups, `streams` for streams groups.
    pub protocol_type: String,
    /// The assignor.
    pub protocol: String,
    /// The group's members.
    pub members: Vec<GroupMember>,
}

impl GroupDescription {
    /// Returns whether this is a share group.
    pub fn is_share_group(&self) -> bool {
        self.protocol_type == super::share_groups::SHARE
    }
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The member id.
    pub id: String,
    /// `group.instance.id`
    pub instance_id: Option<String>,
    /// `client.id`
    pub client_id: String,
    /// The host that the member connects from.
    pub host: String,
    /// The member's assigned partitions; empty if the member is not a consumer.
    pub assignment: Vec<TopicPartition>,
}

impl Admin {
    /// Returns all groups, sorted by id.
    ///
    /// # Errors
    /// Fails if any broker fails, because a partial list would be mistaken for a complete one.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>> {
        self.list_matching_groups(None).await
    }

    /// Returns the groups that have had no member and no commit for `min_idle`, sorted by id. Share groups and other groups
    /// without committed offsets are never idle.
    ///
    /// # Errors
    /// As for [`Admin::list_groups`]. Also fails with Apache Kafka, which does not report idle times.
    pub async fn list_idle_groups(&self, min_idle: Duration) -> Result<Vec<GroupListing>> {
        self.list_matching_groups(Some(min_idle)).await
    }

    /// Returns all groups, sorted by id, with how long each has been idle. The time is zero if a group is not idle, or
    /// the broker does not report it.
    ///
    /// # Errors
    /// As for [`Admin::list_groups`].
    pub async fn list_groups_with_idle_times(&self) -> Result<Vec<(GroupListing, Duration)>> {
        let includes_idle_time = true;
        let mut groups = Vec::new();
        for group in self.request_groups(includes_idle_time).await? {
            let idle_time = Duration::from_millis(u64::try_from(group.idle_ms).unwrap_or(0));
            groups.push((GroupListing::new(&group), idle_time));
        }
        groups.sort();
        // Two brokers may list a group while its coordinator is moving.
        groups.dedup_by(|(left, _), (right, _)| left.id == right.id);
        Ok(groups)
    }

    async fn request_groups(&self, includes_idle_time: bool) -> Result<Vec<ListedGroup>> {
        let request = &ListGroupsRequest { includes_idle_time, ..Default::default() };
        let listed = self.collect_from_all_brokers(|node| async move {
            let response = self.network.call(node, request).await?;
            let context = || format!("groups of broker {node}");
            item_result(ApiKey::ListGroups, response.error_code, None, context, response.groups)
        });
        listed.await
    }

    async fn list_matching_groups(&self, min_idle: Option<Duration>) -> Result<Vec<GroupListing>> {
        let mut listed = self.request_groups(min_idle.is_some()).await?;
        if let Some(min_idle) = min_idle {
            if listed.iter().any(|group| group.idle_ms < 0) {
                return Err(ClientError::invalid(
                    "the brokers do not report how long groups have been idle: on Apache Kafka, set \
                     offsets.retention.minutes instead",
                ));
            }
            listed.retain(|group| group.idle_ms > 0 && Duration::from_millis(group.idle_ms.unsigned_abs()) >= min_idle);
        }

        let mut groups: Vec<_> = listed.iter().map(GroupListing::new).collect();
        groups.sort();
        // Two brokers may list a group while its coordinator is moving.
        groups.dedup();
        Ok(groups)
    }

    /// Describes groups, including their members. A nonexistent group has the state `Dead`, or fails with
    /// GROUP_ID_NOT_FOUND on newer brokers.
    ///
    /// # Errors
    /// Per-group errors, including request failures, are returned in the result.
    pub async fn describe_groups(&self, ids: &[String]) -> Result<PerItemResults<String, GroupDescription>> {
        let mut described = Vec::new();
        for chunk in ids.chunks(MAX_CONCURRENT_REQUESTS) {
            let results = join_all(chunk.iter().map(|id| self.describe_group(id))).await;
            described.extend(chunk.iter().cloned().zip(results));
        }
        Ok(described)
    }

    async fn describe_group(&self, id: &str) -> Result<GroupDescription> {
        let request = DescribeGroupsRequest { groups: vec![id.into()], ..Default::default() };
        offsets::retrying(&self.network, self.timeout, || async {
            let context = || format!("describe group {id}");
            let response = self.call_coordinator(id, &request).await?;
            let group = response.groups.into_iter().next().ok_or_else(|| missing_item_error(context()))?;

            // DescribeGroups covers only classic groups, and reports a group of any other type as missing.
            let is_missing = group.error_code == ErrorCode::GROUP_ID_NOT_FOUND || &*group.group_state == "Dead";
            if is_missing && let Some(group) = self.describe_other_group(id).await? {
                return Ok(group);
            }
            group_error(ApiKey::DescribeGroups, &self.network, id, group.error_code, || {
                let reason = group.error_message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
                format!("describe group {id}{reason}")
            })?;

            let is_consumer_group = &*group.protocol_type == "consumer";
            let members = group.members.into_iter().map(|member| GroupMember {
                id: member.member_id.to_string(),
                instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                // Tolerate assignments in an unknown format instead of failing the whole description.
                assignment: if is_consumer_group {
                    read_assignment(member.member_assignment).unwrap_or_default()
                } else {
                    Vec::new()
                },
            });
            Ok(GroupDescription {
                id: group.group_id.to_string(),
                state: group.group_state.to_string(),
                protocol_type: group.protocol_type.to_string(),
                protocol: group.protocol_data.to_string(),
                members: members.collect(),
            })
        })
        .await
    }

    /// Describes a KIP-848 consumer group, share group or streams group, none of which DescribeGroups covers.
    async fn describe_other_group(&self, id: &str) -> Result<Option<GroupDescription>> {
        if let Some(group) = self.describe_consumer_group(id).await? {
            return Ok(Some(group));
        }
        match self.describe_share_group(id).await? {
            Some(group) => Ok(Some(group)),
            None => self.describe_streams_group(id).await,
        }
    }

    /// Deletes groups and their offsets. The groups must have no members.
    ///
    /// # Errors
    /// Per-group errors, including request failures, are returned in the result.
    pub async fn delete_groups(&self, ids: &[String]) -> Result<PerItemResults<String, ()>> {
        let mut results = Vec::new();
        for id in ids {
            let request = DeleteGroupsRequest { groups_names: vec![id.into()] };
            let result = offsets::retrying(&self.network, self.timeout, || async {
                let context = || format!("delete group {id}");
                let response = self.call_coordinator(id, &request).await?;
                let entry = response.results.into_iter().next().ok_or_else(|| missing_item_error(context()))?;
                group_error(ApiKey::DeleteGroups, &self.network, id, entry.error_code, context)
            });
            results.push((id.clone(), result.await));
        }
        Ok(results)
    }

    /// Returns a group's committed offsets for `partitions`, or for all partitions if `None`.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error for the group.
    pub async fn group_offsets(
        &self,
        group: &str,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<HashMap<TopicPartition, CommittedOffset>> {
        offsets::committed(&self.network, group, partitions, offsets::PendingOffsets::Ignore, self.timeout).await
    }

    /// Sets a group's committed offsets, or a share group's start offsets. The group must have no members.
    ///
    /// # Errors
    /// Fails if the coordinator returns an error for the group, such as [`ErrorCode::UNKNOWN_MEMBER_ID`] if it has
    /// members.
    pub async fn alter_group_offsets(
        &self,
        group: &str,
        offsets: &HashMap<TopicPartition, CommittedOffset>,
    ) -> Result<()> {
        let committer = ConsumerGroupMetadata::non_member(group);
        let Err(error) = offsets::commit(&self.network, &committer, offsets, self.timeout).await else { return Ok(()) };

        // Share groups reject OffsetCommit and need their own API.
        if !error.retriable() && matches!(self.describe_share_group(group).await, Ok(Some(_))) {
            return self.alter_share_group_offsets(group, offsets).await;
        }

        // The commit has no member id, which is only allowed for an empty group.
        if let Some(code @ ErrorCode::UNKNOWN_MEMBER_ID) = error.code() {
            let cause = "it has members: stop them before changing the group's offsets";
            return Err(ClientError::with_message(code, format!("set the offsets of group {group}"), Some(cause)));
        }
        Err(error)
    }

    /// Deletes a group's committed offsets for these partitions. No member may subscribe to their topics.
    ///
    /// # Errors
    /// Fails on a group-level error. Per-partition errors are returned in the result.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<PerItemResults<TopicPartition, ()>> {
        let mut topics: BTreeMap<&str, Vec<OffsetDeleteRequestPartition>> = BTreeMap::new();
        for partition in partitions {
            let index = OffsetDeleteRequestPartition { partition_index: partition.partition };
            topics.entry(&partition.topic).or_default().push(index);
        }
        let topics =
            topics.into_iter().map(|(name, partitions)| OffsetDeleteRequestTopic { name: name.into(), partitions });
        let request = OffsetDeleteRequest { group_id: group.into(), topics: topics.collect() };

        let response = offsets::retrying(&self.network, self.timeout, || async {
            let response = self.call_coordinator(group, &request).await?;
            group_error(ApiKey::OffsetDelete, &self.network, group, response.error_code, || {
                format!("delete offsets of group {group}")
            })?;
            Ok(response)
        })
        .await?;

        let mut error_codes = HashMap::new();
        for topic in &response.topics {
            for partition in &topic.partitions {
                let name = TopicPartition::new(topic.name.to_string(), partition.partition_index);
                error_codes.insert(name, partition.error_code);
            }
        }

        let results = partitions.iter().map(|partition| {
            let context = || format!("delete the offset of group {group} in {partition}");
            let result = match error_codes.get(partition) {
                Some(code) => item_result(ApiKey::OffsetDelete, *code, None, context, ()),
                None => Err(missing_item_error(context())),
            };
            (partition.clone(), result)
        });
        Ok(results.collect())
    }

    pub(super) async fn call_coordinator<R: Request>(&self, group: &str, request: &R) -> Result<R::Response> {
        let node = self.network.coordinator(group).await.map_err(|error| error.for_request(R::KEY))?;
        let forget = |_: &ClientError| self.network.forget_coordinator(group);
        let connection = self.network.connection_for(node, BrokerConnectionPurpose::Group).await.inspect_err(forget)?;
        connection.call(request).await.inspect_err(forget)
    }
}
