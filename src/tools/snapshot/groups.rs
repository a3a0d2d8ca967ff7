//! Reads the offsets and configs of a cluster's groups over the Kafka protocol.
//!
//! Consumer groups and streams groups have committed offsets. A share group has a start offset per partition. The
//! protocol does not reveal which later records a share group has already completed, so the copy redelivers them.

use std::collections::BTreeSet;

use strandline_admin::Admin;
use strandline_admin::configs::ConfigResource;
use strandline_broker::ClusterGroupOffsets;
use strandline_client::ClientError;
use strandline_common::ids::TopicPartition;
use strandline_metadata::image::MetadataImageError;
use strandline_metadata::{MetadataImage, ResourceType};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::list_config_resources::ListConfigResourcesRequest;

/// Kafka's config source code for a group-level override.
const GROUP_CONFIG_SOURCE: i8 = 8;

/// A config that a group overrides.
#[derive(Debug)]
struct GroupConfig {
    group: String,
    name: String,
    value: String,
}

/// The groups of a cluster.
#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) positions: ClusterGroupOffsets,
    configs: Vec<GroupConfig>,
    /// A message for each group or config that is omitted.
    pub(super) notes: Vec<String>,
}

impl Groups {
    /// Reads the groups and their offsets in the partitions that `is_copied` accepts. If `is_whole` is set, the configs
    /// of groups without such offsets are copied too.
    ///
    /// # Errors
    /// Any request error, except that a deleted or unauthorized group is skipped.
    pub(super) async fn read(
        admin: &Admin,
        is_copied: impl Fn(&TopicPartition) -> bool,
        is_whole: bool,
    ) -> Result<Groups, ClientError> {
        let mut groups = Groups::default();
        let mut configured = if is_whole { groups.groups_with_configs(admin).await } else { BTreeSet::new() };
        for group in admin.list_groups().await? {
            match groups.add_positions(admin, &group.id, group.is_share_group(), &is_copied).await {
                Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => {}
                Err(error)
                    if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)
                        || matches!(error, ClientError::UnsupportedVersion { .. }) =>
                {
                    groups.notes.push(format!("the snapshot does not include group {}: {error}", group.id));
                }
                Err(error) => return Err(error),
                Ok(has_positions) => configured.extend((has_positions || is_whole).then_some(group.id)),
            }
        }

        for id in configured {
            groups.add_configs(admin, &id).await?;
        }
        Ok(groups)
    }

    /// Returns the groups that have configs, including groups that never had a member. Clusters before Kafka 4.1 cannot
    /// list them.
    async fn groups_with_configs(&mut self, admin: &Admin) -> BTreeSet<String> {
        let groups = ResourceType::Group as i8;
        let metrics = ResourceType::ClientMetrics as i8;
        let request = ListConfigResourcesRequest { resource_types: vec![groups, metrics] };
        let Ok(response) = admin.network().call_any(&request).await else { return BTreeSet::new() };

        if response.error_code != ErrorCode::NONE {
            self.notes.push(format!(
                "the snapshot does not include configs of groups that were never used: {}",
                response.error_code
            ));
        }
        if response.config_resources.iter().any(|resource| resource.resource_type == metrics) {
            self.notes.push("the snapshot does not include client metrics subscriptions".to_owned());
        }

        let found = response.config_resources.into_iter().filter(|resource| resource.resource_type == groups);
        found.map(|resource| resource.resource_name.to_string()).collect()
    }

    /// Adds a group's offsets, and returns whether it has any.
    async fn add_positions(
        &mut self,
        admin: &Admin,
        id: &str,
        is_share_group: bool,
        is_copied: impl Fn(&TopicPartition) -> bool,
    ) -> Result<bool, ClientError> {
        Ok(if is_share_group {
            let mut starts = admin.share_start_offsets(id).await?;
            starts.retain(|partition, _| is_copied(partition));
            !starts.is_empty() && self.positions.share_starts.insert(id.to_owned(), starts).is_none()
        } else {
            let offsets =
                admin.group_offsets(id, None).await?.into_iter().filter(|(partition, _)| is_copied(partition));
            let offsets: Vec<_> = offsets.map(|(partition, at)| (partition, at.offset, at.metadata)).collect();
            !offsets.is_empty() && self.positions.committed.insert(id.to_owned(), offsets).is_none()
        })
    }

    async fn add_configs(&mut self, admin: &Admin, id: &str) -> Result<(), ClientError> {
        // Clusters before Kafka 4.0 do not support group configs, and reject the request.
        for (_, configs) in admin.describe_configs(&[ConfigResource::Group(id.to_owned())]).await? {
            if configs.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)) {
                self.notes.push(format!(
                    "the snapshot does not include the configs of group {id}: reading them requires DescribeConfigs \
                     permission"
                ));
            }
            let overrides = configs.into_iter().flatten().filter(|config| config.source == GROUP_CONFIG_SOURCE);
            self.configs.extend(overrides.filter_map(|config| {
                Some(GroupConfig { group: id.to_owned(), name: config.name, value: config.value? })
            }));
        }
        Ok(())
    }

    /// Adds the configs of the groups to the metadata.
    pub(super) fn apply_configs(&self, image: &mut MetadataImage) -> Result<(), MetadataImageError> {
        let mut configs = self.configs.iter();
        configs.try_for_each(|GroupConfig { group, name, value }| {
            image.set_config(ResourceType::Group, group, name, Some(value))
        })
    }
}
