//! Summarizes what was copied other than records, and what the target is missing. The summary never fails: a failed
//! request is reported as one of its messages.

use std::collections::{BTreeMap, BTreeSet};

use strandline_admin::Admin;
use strandline_connection::{ClientError, Result as ClientResult};
use strandline_protocol::ErrorCode;

use super::access::{acls_of, quotas_of};
use super::configs::LeftOut;
use super::run::Run;
use super::{Mirror, MirrorError};

/// The maximum number of names listed in a message.
const MAX_NAMES: usize = 5;

/// What was and was not copied from the source, other than records.
#[derive(Debug, Clone, Default)]
pub struct MirrorSummary {
    /// The source's groups, and whether each exists on the target.
    pub groups: BTreeMap<String, bool>,
    /// A message for each item that is not copied, including the reason.
    pub omissions: Vec<String>,
}

/// Formats the first few `names`, preceded by the singular or plural of `noun`.
fn listed(noun: &str, names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().take(MAX_NAMES).map(|name| format!("{name:?}")).collect();
    let quoted = quoted.join(", ");
    match names.len() {
        1 => format!("{noun} {quoted}"),
        count if count > MAX_NAMES => format!("{noun}s {quoted} and {} more", count - MAX_NAMES),
        _ => format!("{noun}s {quoted}"),
    }
}

/// Returns the message for a failure to list `things` on the source.
fn unlisted(things: &str, error: &ClientError) -> String {
    match error.code() {
        Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            format!("any {things}: the source's user is not authorized to list them")
        }
        _ => format!("any {things}: the source does not list them ({error})"),
    }
}

/// Returns the source's items that are missing on the target, or a message if the source cannot list them. A target
/// that cannot list them is treated as having none.
fn lacking<T: PartialEq>(
    things: &str,
    source: ClientResult<Vec<T>>,
    target: ClientResult<Vec<T>>,
) -> Result<Vec<T>, String> {
    let mut items = source.map_err(|error| unlisted(things, &error))?;
    let on_target = target.unwrap_or_default();
    items.retain(|item| !on_target.contains(item));
    Ok(items)
}

async fn users_of(cluster: &Admin) -> ClientResult<Vec<String>> {
    Ok(cluster.describe_users(&[]).await?.into_iter().map(|(name, _)| name).collect())
}

impl Mirror {
    /// Returns messages about the users, ACLs and quotas that are missing on the target.
    async fn missing_access(&self) -> Vec<String> {
        let source = &self.source;
        let target = &self.target;
        let users = lacking("users", users_of(source).await, users_of(target).await);
        let acls = async |cluster| acls_of(cluster).await.map(Vec::from_iter);
        let acls = lacking("ACLs", acls(source).await, acls(target).await).map(|acls| acls.len());
        let quotas = lacking("quotas", quotas_of(source).await, quotas_of(target).await).map(|quotas| quotas.len());

        let mut messages = Vec::new();
        match users {
            Ok(users) if users.is_empty() => {}
            Ok(users) => {
                let names: Vec<&str> = users.iter().map(String::as_str).collect();
                messages.push(format!(
                    "{}: passwords cannot be read from a cluster, so set them on the target",
                    listed("user", &names)
                ));
            }
            Err(message) => messages.push(message),
        }

        for (noun, count) in [("ACL", acls), ("quota", quotas)] {
            match count {
                Ok(0) => {}
                Ok(1) => messages.push(format!("1 {noun}: pass --acls to copy it")),
                Ok(count) => messages.push(format!("{count} {noun}s: pass --acls to copy them")),
                Err(message) => messages.push(message),
            }
        }
        messages
    }

    /// Returns the source's groups, and whether each exists on the target.
    async fn group_presence(&self) -> Result<BTreeMap<String, bool>, MirrorError> {
        let source_groups = self.source.list_groups().await.map_err(MirrorError::Source)?;
        let target_groups = self.target.list_groups().await.map_err(MirrorError::Target)?;
        let target_groups: BTreeSet<String> = target_groups.into_iter().map(|group| group.id).collect();
        Ok(source_groups.into_iter().map(|group| (group.id.clone(), target_groups.contains(&group.id))).collect())
    }
}

impl Run {
    /// Queries both clusters for what the target is missing, and adds what this run has skipped.
    pub(super) async fn summary(&self) -> MirrorSummary {
        let mut summary = MirrorSummary::default();
        if self.mirror.options.copies_groups {
            match self.mirror.group_presence().await {
                Ok(groups) => summary.groups = groups,
                Err(error) => summary.omissions.push(format!("any groups, which could not be listed: {error}")),
            }
            summary.omissions.extend(self.mirror.hidden_groups().await);
        } else {
            summary.omissions.push("group offsets, because of --no-groups".to_owned());
        }

        summary.omissions.extend(self.skipped_groups_and_configs());
        summary.omissions.extend(self.mirror.missing_access().await);
        summary
    }

    /// Returns one message per rejected group, and one per skipped config that lists the affected topics.
    fn skipped_groups_and_configs(&self) -> Vec<String> {
        let progress = self.progress.lock();
        let mut messages = Vec::new();
        for (group, reason) in &progress.rejected_groups {
            messages.push(format!("group {group:?}: {reason}"));
        }

        let mut topics: BTreeMap<&LeftOut, Vec<&str>> = BTreeMap::new();
        for (name, topic) in &progress.topics {
            for config in &topic.omitted_configs {
                topics.entry(config).or_default().push(name);
            }
        }

        for (LeftOut { config, reason }, names) in topics {
            messages.push(format!("{config} of {}: {reason}", listed("topic", &names)));
        }
        messages
    }
}
