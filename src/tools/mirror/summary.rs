//! What the target has besides records, and what it lacks of the source. Nothing here fails: a question that a cluster does not
//! answer becomes a sentence.

use std::collections::{BTreeMap, BTreeSet};

use strandline_admin::Admin;
use strandline_connection::{ClientError, Result as ClientResult};
use strandline_protocol::ErrorCode;

use super::access::{acls_of, quotas_of};
use super::configs::LeftOut;
use super::run::Run;
use super::{Mirror, MirrorError};

/// How many names a sentence has.
const MAX_NAMES: usize = 5;

/// What the target has of the source, besides records.
#[derive(Debug, Clone, Default)]
pub struct MirrorSummary {
    /// The groups that the source lists, each with whether the target has it.
    pub groups: BTreeMap<String, bool>,
    /// Each thing that is not copied, with the reason.
    pub left_out: Vec<String>,
}

/// Returns the first names for a sentence, after the singular or the plural of `noun`.
fn listed(noun: &str, names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().take(MAX_NAMES).map(|name| format!("{name:?}")).collect();
    let quoted = quoted.join(", ");
    match names.len() {
        1 => format!("{noun} {quoted}"),
        count if count > MAX_NAMES => format!("{noun}s {quoted} and {} more", count - MAX_NAMES),
        _ => format!("{noun}s {quoted}"),
    }
}

/// Returns the sentence for things that the source does not list.
fn unlisted(things: &str, error: &ClientError) -> String {
    match error.code() {
        Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            format!("any {things}: the source's user is not authorized to list them")
        }
        _ => format!("any {things}: the source does not list them ({error})"),
    }
}

/// Returns the items of the source that the target lacks, or the sentence for a source that does not list its `things`. A target
/// that does not list them counts as having none.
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
    /// Returns a sentence each for the users, the ACLs and the quotas that the target lacks.
    async fn missing_access(&self) -> Vec<String> {
        let (source, target) = (&self.source, &self.target);
        let users = lacking("users", users_of(source).await, users_of(target).await);
        let acls = async |cluster| acls_of(cluster).await.map(Vec::from_iter);
        let acls = lacking("ACLs", acls(source).await, acls(target).await).map(|acls| acls.len());
        let quotas = lacking("quotas", quotas_of(source).await, quotas_of(target).await).map(|quotas| quotas.len());
        let mut sentences = Vec::new();
        match users {
            Ok(users) if users.is_empty() => {}
            Ok(users) => {
                let names: Vec<&str> = users.iter().map(String::as_str).collect();
                sentences.push(format!(
                    "{}: passwords cannot be read from a cluster, so set them on the target",
                    listed("user", &names)
                ));
            }
            Err(sentence) => sentences.push(sentence),
        }
        for (noun, count) in [("ACL", acls), ("quota", quotas)] {
            match count {
                Ok(0) => {}
                Ok(1) => sentences.push(format!("1 {noun}: pass --acls to copy it")),
                Ok(count) => sentences.push(format!("{count} {noun}s: pass --acls to copy them")),
                Err(sentence) => sentences.push(sentence),
            }
        }
        sentences
    }

    /// Returns the groups of the source, each with whether the target has it.
    async fn group_presence(&self) -> Result<BTreeMap<String, bool>, MirrorError> {
        let source_groups = self.source.list_groups().await.map_err(MirrorError::Source)?;
        let target_groups = self.target.list_groups().await.map_err(MirrorError::Target)?;
        let target_groups: BTreeSet<String> = target_groups.into_iter().map(|group| group.id).collect();
        Ok(source_groups.into_iter().map(|group| (group.id.clone(), target_groups.contains(&group.id))).collect())
    }
}

impl Run {
    /// Asks both clusters what the target lacks, and adds what this run has left out.
    pub(super) async fn summary(&self) -> MirrorSummary {
        let mut summary = MirrorSummary::default();
        if self.mirror.options.has_groups {
            match self.mirror.group_presence().await {
                Ok(groups) => summary.groups = groups,
                Err(error) => summary.left_out.push(format!("any groups, which could not be listed: {error}")),
            }
            summary.left_out.extend(self.mirror.hidden_groups().await);
        } else {
            summary.left_out.push("group offsets, because of --no-groups".to_owned());
        }
        summary.left_out.extend(self.skipped_groups_and_configs());
        summary.left_out.extend(self.mirror.missing_access().await);
        summary
    }

    /// Returns a sentence for each refused group, and one for each config with all the topics that lack it.
    fn skipped_groups_and_configs(&self) -> Vec<String> {
        let progress = self.progress.lock();
        let mut sentences = Vec::new();
        for (group, reason) in &progress.refused_groups {
            sentences.push(format!("group {group:?}: {reason}"));
        }
        let mut topics: BTreeMap<&LeftOut, Vec<&str>> = BTreeMap::new();
        for (name, topic) in &progress.topics {
            for config in &topic.left_out {
                topics.entry(config).or_default().push(name);
            }
        }
        for (LeftOut { config, reason }, names) in topics {
            sentences.push(format!("{config} of {}: {reason}", listed("topic", &names)));
        }
        sentences
    }
}
