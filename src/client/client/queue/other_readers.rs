//! Finds the groups that receive a redrive's copies although they did not fail to process the originals.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use strandline_admin::Admin;
use strandline_admin::groups::GroupDescription;

use super::redrive::{MARKER_HEADER, progress_group};
use crate::Result;

/// The maximum number of groups that a warning names.
const MAX_NAMED_GROUPS: usize = 10;

/// Warns once for each topic that a redrive writes to and that other groups read.
#[derive(Debug, Default)]
pub(super) struct OtherReaders {
    /// The other groups that read each topic. They are looked up before the first copy is sent.
    groups_by_topic: Option<BTreeMap<String, BTreeSet<String>>>,
}

impl OtherReaders {
    /// Logs a warning if groups other than `group` read `topic`, unless it was logged before.
    pub(super) async fn warn(&mut self, admin: &Admin, group: &str, topic: &str) {
        if self.groups_by_topic.is_none() {
            let found = look_up(admin, group).await.inspect_err(|error| warn_unchecked("other groups", error));
            self.groups_by_topic = Some(found.unwrap_or_default());
        }
        let Some(groups) = self.groups_by_topic.as_mut().and_then(|groups| groups.remove(topic)) else { return };

        let mut names: Vec<String> = groups.iter().take(MAX_NAMED_GROUPS).map(|name| format!("{name:?}")).collect();
        if groups.len() > MAX_NAMED_GROUPS {
            names.push(format!("and {} more", groups.len() - MAX_NAMED_GROUPS));
        }
        tracing::warn!(
            "redrive is resending the dead letters of group {group:?} to topic {topic:?}, so its other groups receive \
             them again: {}. They can skip records whose {MARKER_HEADER} header names another group. To avoid copies, \
             process the dead-letter topic directly",
            names.join(", ")
        );
    }
}

fn warn_unchecked(groups: &str, error: &crate::ClientError) {
    tracing::warn!("redrive could not check whether {groups} will receive the resent records too: {error}");
}

/// Returns the groups that read each topic, except for `group` and the group that tracks its redrive.
async fn look_up(admin: &Admin, group: &str) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let listed = admin.list_groups().await?.into_iter().map(|listing| listing.id);
    let ids: Vec<String> = listed.filter(|id| id != group && *id != progress_group(group)).collect();
    let mut groups_by_topic: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    if ids.is_empty() {
        return Ok(groups_by_topic);
    }

    let lookups = admin.describe_groups(&ids).await?.into_iter().map(|(id, description)| async move {
        let topics = match description {
            Ok(description) => topics_of(admin, &description).await,
            Err(error) => Err(error),
        };
        (id, topics)
    });
    for (id, topics) in join_all(lookups).await {
        let topics = topics.inspect_err(|error| warn_unchecked(&format!("group {id:?}"), error));
        for topic in topics.unwrap_or_default() {
            groups_by_topic.entry(topic).or_default().insert(id.clone());
        }
    }
    Ok(groups_by_topic)
}

/// Returns the topics in which a group has offsets or assigned partitions.
async fn topics_of(admin: &Admin, group: &GroupDescription) -> Result<BTreeSet<String>> {
    let offsets = admin.offsets_of(group).await?;
    let assigned = group.members.iter().flat_map(|member| &member.assignment);
    Ok(offsets.committed.keys().chain(assigned).map(|partition| partition.topic.clone()).collect())
}
