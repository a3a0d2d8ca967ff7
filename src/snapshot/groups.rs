//! The groups of any Kafka cluster, through its protocol: their positions and their configs.
//!
//! Consumer groups and streams groups have committed offsets. A share group has a start offset for each partition. No cluster
//! returns which later records it has finished, so the copy delivers those again.

use strandline_admin::Admin;
use strandline_admin::configs::Resource;
use strandline_admin::groups::GroupListing;
use strandline_broker::GroupPositions;
use strandline_client::ClientError;
use strandline_common::ids::TopicPartition;
use strandline_metadata::image::ImageError;
use strandline_metadata::{Image, ResourceType};
use strandline_protocol::ErrorCode;

/// Kafka's number for a config of the group itself.
const OF_GROUP: i8 = 8;

/// Returns whether a group has start offsets, and no committed ones.
pub(super) fn is_share_group(group: &GroupListing) -> bool {
    group.group_type.eq_ignore_ascii_case("share") || group.protocol_type == "share"
}

/// The groups of a cluster.
#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) positions: GroupPositions,
    /// The group, the name and the value of each config.
    configs: Vec<(String, String, String)>,
    /// A sentence for each group that is left out.
    pub(super) notes: Vec<String>,
}

impl Groups {
    /// Reads the groups, with their positions in the partitions that `is_copied` accepts.
    ///
    /// # Errors
    /// Any error but that of a group that was deleted meanwhile, or that the client may not read.
    pub(super) async fn read(
        admin: &Admin,
        is_copied: impl Fn(&TopicPartition) -> bool,
    ) -> Result<Groups, ClientError> {
        let mut groups = Groups::default();
        for group in admin.list_groups().await? {
            match groups.add(admin, &group.id, is_share_group(&group), &is_copied).await {
                Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => {}
                Err(error)
                    if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)
                        || matches!(error, ClientError::UnsupportedVersion { .. }) =>
                {
                    groups.notes.push(format!("the snapshot lacks group {}: {error}", group.id));
                }
                added => added?,
            }
        }
        Ok(groups)
    }

    async fn add(
        &mut self,
        admin: &Admin,
        id: &str,
        is_share_group: bool,
        is_copied: impl Fn(&TopicPartition) -> bool,
    ) -> Result<(), ClientError> {
        let has_positions = if is_share_group {
            let mut starts = admin.share_start_offsets(id).await?;
            starts.retain(|partition, _| is_copied(partition));
            !starts.is_empty() && self.positions.share_starts.insert(id.to_owned(), starts).is_none()
        } else {
            let offsets =
                admin.group_offsets(id, None).await?.into_iter().filter(|(partition, _)| is_copied(partition));
            let offsets: Vec<_> = offsets.map(|(partition, at)| (partition, at.offset, at.metadata)).collect();
            !offsets.is_empty() && self.positions.committed.insert(id.to_owned(), offsets).is_none()
        };
        if !has_positions {
            return Ok(());
        }
        // Clusters before Kafka 4.0 have no configs of groups, and refuse the request.
        for (_, configs) in admin.describe_configs(&[Resource::Group(id.to_owned())], false).await? {
            if let Err(error) = &configs
                && error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED)
                && is_share_group
            {
                self.notes.push(format!("the snapshot lacks the configs of group {id}: {error}"));
            }
            let own = configs.into_iter().flatten().filter(|config| config.source == OF_GROUP);
            self.configs.extend(own.filter_map(|config| Some((id.to_owned(), config.name, config.value?))));
        }
        Ok(())
    }

    /// Adds the configs of the groups to the metadata.
    pub(super) fn configure(&self, image: &mut Image) -> Result<(), ImageError> {
        let mut configs = self.configs.iter();
        configs.try_for_each(|(group, name, value)| image.set_config((ResourceType::Group, group), name, Some(value)))
    }
}
