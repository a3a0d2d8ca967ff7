//! Checks that topics exist, have leaders and in-sync replicas, are readable, and contain records.

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_config::mirror;
use strandline_network::metadata::CachedPartitionMetadata;
use strandline_protocol::ErrorCode;

use super::diagnostics::{ClusterDiagnostics, TopicDiagnostics};
use super::report::{DiagnosticCode, DiagnosticReport, counted, truncated_list};
use crate::configs::MirrorState;

/// Adds the findings about topics.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    for topic in &diagnostics.topics {
        match topic.metadata {
            Err(code) => report_missing_topic(topic, code, report),
            Ok(_) if topic.is_in_scope => {
                check_permissions(diagnostics, topic, report);
                if let Some(MirrorState { source_cluster_id: source, state }) = &topic.mirror
                    && state == mirror::MIRRORING
                {
                    let text = format!(
                        "Topic {} is a read-only mirror of cluster {source}: check its lag (`strandline mirror status`), \
                         and promote it before you write here.",
                        topic.name
                    );
                    report.warning(DiagnosticCode::MirrorTopic, text);
                }
                check_records(topic, report);
            }
            Ok(_) => {}
        }
    }
    check_replicas(diagnostics, report);
    check_replication_factors(diagnostics, report);
}

/// Reports the topics that have fewer replicas than the default, with the command that adds replicas to the first one.
fn check_replication_factors(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    let Some(default) = diagnostics.default_replication_factor else { return };
    let factor = default.min(diagnostics.brokers.len());
    let has_few_replicas = |topic: &&TopicDiagnostics| {
        // Internal topics have their own replication factor settings.
        topic.metadata.as_ref().is_ok_and(|metadata| !metadata.internal)
            && topic.partitions().any(|(_, partition)| partition.replicas.len() < factor)
    };
    let topics: Vec<&TopicDiagnostics> = diagnostics.topics.iter().filter(has_few_replicas).collect();
    let Some(first) = topics.first() else { return };

    // The current replicas come first, so that the fewest records are copied.
    let current = first.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
    let is_running = |id: &NodeId| diagnostics.brokers.iter().any(|(running, _)| running == id);
    let mut replicas: Vec<String> = Vec::new();
    for id in current.filter(is_running).chain(diagnostics.brokers.iter().map(|(id, _)| *id)) {
        if replicas.len() < factor && !replicas.contains(&id.to_string()) {
            replicas.push(id.to_string());
        }
    }

    let text = format!(
        "Fewer than the default of {factor} replicas protect {} ({}): add replicas to each (`strandline topics reassign \
         {} --replicas {} --wait`), then spread the leaders with `strandline cluster balance`.",
        counted(topics.len(), "topic"),
        truncated_list(topics.iter().map(|topic| &topic.name)),
        first.name,
        replicas.join(",")
    );
    report.warning(DiagnosticCode::FewReplicas, text);
}

fn report_missing_topic(topic: &TopicDiagnostics, code: ErrorCode, report: &mut DiagnosticReport) {
    let name = &topic.name;
    match (code, &topic.similar_name) {
        (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, Some(similar)) => {
            let text = format!("Topic {name} does not exist: did you mean {similar}?");
            report.problem(DiagnosticCode::TopicMissing, text);
        }
        (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None) => {
            let command = format!("strandline topics create {name}");
            report.problem(
                DiagnosticCode::TopicMissing,
                format!("Topic {name} does not exist: create it (`{command}`)."),
            );
        }
        (ErrorCode::TOPIC_AUTHORIZATION_FAILED, _) => {
            let text = format!(
                "This user has no access to topic {name}, or it does not exist: {}.",
                grant_advice("read", name)
            );
            report.problem(DiagnosticCode::TopicDenied, text);
        }
        (ErrorCode::INVALID_TOPIC_EXCEPTION, _) => {
            report.problem(DiagnosticCode::TopicMissing, format!("{name:?} is not a valid topic name: correct it."));
        }
        _ => report.problem(
            DiagnosticCode::NoMetadata,
            format!("The brokers could not describe topic {name} ({code}): check their logs."),
        ),
    }
}

/// Returns advice on granting `operation` on `topic`.
fn grant_advice(operation: &str, topic: &str) -> String {
    format!("grant access (`strandline acls create --allow User:NAME --operation {operation} --topic {topic}`)")
}

fn check_permissions(diagnostics: &ClusterDiagnostics, topic: &TopicDiagnostics, report: &mut DiagnosticReport) {
    let name = &topic.name;
    match topic.permissions {
        Some(rights) if !rights.can_read => {
            let text = format!("This user is not authorized to read topic {name}: {}.", grant_advice("read", name));
            // A user with only write permission may be a producer, so warn unless a consumer or group is being
            // diagnosed.
            let may_be_producer =
                rights.can_write && diagnostics.idle_consumer.is_none() && diagnostics.group.is_none();
            if may_be_producer {
                report.warning(DiagnosticCode::TopicDenied, text);
            } else {
                report.problem(DiagnosticCode::TopicDenied, text);
            }
        }
        Some(rights) if !rights.can_write => {
            let text = format!("This user can read topic {name} but not write to it: {}.", grant_advice("write", name));
            report.warning(DiagnosticCode::WriteDenied, text);
        }
        _ => {}
    }
}

/// Reports a topic that has no records to read, or whose offsets could not all be fetched.
fn check_records(topic: &TopicDiagnostics, report: &mut DiagnosticReport) {
    let name = &topic.name;
    let with_leader = topic.partitions().filter(|(_, partition)| partition.leader.is_some()).count();
    if topic.offsets.len() < with_leader {
        let missing = counted(with_leader - topic.offsets.len(), "partition");
        return report.not_checked(
            &format!("the offsets of {missing} of topic {name}"),
            "their leaders did not respond in time",
        );
    }

    if topic.offsets.is_empty() || topic.offsets.values().any(|offsets| offsets.end > offsets.start) {
        return;
    }
    let had_records = topic.offsets.values().any(|offsets| offsets.end > 0);
    let text = if had_records {
        format!(
            "Every record in topic {name} was deleted by retention or on request: there is nothing to read until a \
             producer writes more."
        )
    } else {
        format!("Topic {name} is empty: there is nothing to read until a producer writes to it.")
    };
    report.fine(DiagnosticCode::TopicEmpty, text);
}

/// Adds one finding per kind of replication problem, with the number of affected partitions.
fn check_replicas(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    let partitions: Vec<_> = diagnostics
        .topics
        .iter()
        .flat_map(|topic| topic.partitions().map(|(name, partition)| (name, partition, topic.min_isr)))
        .collect();

    let missing_replicas = |partition: &CachedPartitionMetadata| partition.replicas.len() > partition.isr.len();
    let leaderless: Vec<_> = partitions.iter().filter(|(_, partition, _)| partition.leader.is_none()).collect();
    // A partition never needs more in-sync replicas than it has replicas.
    let is_under =
        |partition: &CachedPartitionMetadata, min: usize| partition.isr.len() < min.min(partition.replicas.len());
    let under_min: Vec<_> = partitions
        .iter()
        .filter(|(_, partition, min)| partition.leader.is_some() && min.is_some_and(|min| is_under(partition, min)))
        .collect();
    let behind: Vec<_> = partitions
        .iter()
        .filter(|(_, partition, _)| partition.leader.is_some() && missing_replicas(partition))
        .collect();

    let names = |affected: &[&(TopicPartition, &CachedPartitionMetadata, Option<usize>)]| {
        format!("{} ({})", counted(affected.len(), "partition"), truncated_list(affected.iter().map(|(name, ..)| name)))
    };

    if !leaderless.is_empty() {
        let brokers = brokers(leaderless.iter().flat_map(|(_, partition, _)| &partition.replicas));
        let text = format!("{} without a leader can be neither read nor written: start {brokers}.", names(&leaderless));
        report.problem(DiagnosticCode::NoLeader, text);
    }

    let out_of_sync = |affected: &[&(TopicPartition, &CachedPartitionMetadata, Option<usize>)]| {
        let lagging = affected
            .iter()
            .flat_map(|(_, partition, _)| partition.replicas.iter().filter(|replica| !partition.isr.contains(replica)));
        brokers(lagging)
    };
    if !under_min.is_empty() {
        let text = format!(
            "{} below min.insync.replicas reject writes with acks=all: check {}.",
            names(&under_min),
            out_of_sync(&under_min)
        );
        report.problem(DiagnosticCode::UnderMinIsr, text);
    }
    if !behind.is_empty() {
        let text = format!("Some replicas of {} are not in sync: check {}.", names(&behind), out_of_sync(&behind));
        report.warning(DiagnosticCode::UnderReplicated, text);
    }

    if leaderless.is_empty() && under_min.is_empty() && behind.is_empty() && !partitions.is_empty() {
        let count = counted(partitions.len(), "partition");
        let existing = diagnostics.topics.iter().filter(|topic| topic.metadata.is_ok());
        let names = existing.clone().map(|topic| &topic.name);
        let subject = match existing.count() {
            1 => format!("Topic {}, {count}", truncated_list(names)),
            many => format!("{many} topics, {count}"),
        };
        report.fine(DiagnosticCode::Topics, format!("{subject}: each has a leader, and all replicas are in sync."));
    }
}

fn brokers<'a>(ids: impl Iterator<Item = &'a NodeId>) -> String {
    let mut ids: Vec<_> = ids.collect();
    ids.sort();
    ids.dedup();
    format!("{} {}", if ids.len() == 1 { "broker" } else { "brokers" }, truncated_list(ids))
}

/// Returns the closest name in `known`, if `name` could be a misspelling of it.
pub(super) fn similar_name<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    let normalize = |name: &str| name.to_lowercase().replace(['_', '.'], "-");
    let max_edits = (name.len() / 3).clamp(1, 4);
    let name = normalize(name);

    // Compare lengths first as a cheap filter, because a cluster may have many thousands of topics.
    let candidates = known.filter(|known| known.len().abs_diff(name.len()) <= max_edits);
    let candidates = candidates
        .map(|known| (strsim::levenshtein(&name, &normalize(known)), known))
        .filter(|(edits, _)| *edits <= max_edits);
    candidates.min().map(|(_, known)| known.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::diagnostics::{PartitionOffsets, TopicPermissions};
    use crate::doctor::testing::{finding_text, healthy, partition, topic};

    fn with(topic: TopicDiagnostics) -> ClusterDiagnostics {
        ClusterDiagnostics { topics: vec![topic], ..healthy() }
    }

    fn absent(code: ErrorCode, similar: Option<&str>) -> ClusterDiagnostics {
        with(TopicDiagnostics {
            metadata: Err(code),
            similar_name: similar.map(str::to_owned),
            ..topic("flihgts", &[])
        })
    }

    #[test]
    fn missing_topic_finding_suggests_the_closest_name() {
        let text =
            finding_text(&absent(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, Some("flights")), DiagnosticCode::TopicMissing);
        assert_eq!(text, "Topic flihgts does not exist: did you mean flights?");
        let text = finding_text(&absent(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None), DiagnosticCode::TopicMissing);
        assert!(text.contains("strandline topics create flihgts"), "{text}");
    }

    #[test]
    fn similar_matches_only_names_within_a_few_edits() {
        let known = ["flights", "weather", "sea-levels"];
        let near = |name| similar_name(name, known.into_iter());
        assert_eq!(near("flihgts").as_deref(), Some("flights"));
        assert_eq!(near("Sea_Levels").as_deref(), Some("sea-levels"));
        assert_eq!(near("trains"), None);
    }

    #[test]
    fn a_denied_topic_is_a_problem() {
        finding_text(&absent(ErrorCode::TOPIC_AUTHORIZATION_FAILED, None), DiagnosticCode::TopicDenied);
        let mut topic = topic("t", &[partition(Some(1), &[1], &[1])]);
        topic.permissions = Some(TopicPermissions { can_read: false, can_write: false });
        finding_text(&with(topic.clone()), DiagnosticCode::TopicDenied);
        assert!(!with(topic.clone()).report().is_ok());
        topic.permissions = Some(TopicPermissions { can_read: false, can_write: true });
        assert!(with(topic.clone()).report().is_ok(), "a producer need not read");
        topic.permissions = Some(TopicPermissions { can_read: true, can_write: false });
        let diagnostics = with(topic);
        finding_text(&diagnostics, DiagnosticCode::WriteDenied);
        assert!(diagnostics.report().is_ok());
    }

    #[test]
    fn thousand_leaderless_partitions_produce_one_finding() {
        let partitions = vec![partition(None, &[2, 3], &[]); 1000];
        let text = finding_text(&with(topic("t", &partitions)), DiagnosticCode::NoLeader);
        assert!(text.starts_with("1000 partitions (t-0, t-1, t-2 and 997 more)"), "{text}");
        assert!(text.contains("start brokers 2, 3"), "{text}");
    }

    #[test]
    fn replicas_out_of_sync_are_a_warning_until_writes_fail() {
        let mut topic = topic("t", &[partition(Some(1), &[1, 2], &[1])]);
        assert!(finding_text(&with(topic.clone()), DiagnosticCode::UnderReplicated).contains("check broker 2"));
        assert!(with(topic.clone()).report().is_ok());
        topic.min_isr = Some(2);
        assert!(finding_text(&with(topic), DiagnosticCode::UnderMinIsr).contains("acks=all"));
    }

    #[test]
    fn a_single_replica_is_sufficient_for_any_min_insync_replicas() {
        let mut topic = topic("t", &[partition(Some(1), &[1], &[1])]);
        topic.min_isr = Some(2);
        assert!(finding_text(&with(topic), DiagnosticCode::Topics).contains("all replicas are in sync"));
    }

    #[test]
    fn empty_topic_is_reported_but_is_not_a_problem() {
        let mut topic = topic("t", &[partition(Some(1), &[1], &[1])]);
        topic.offsets.insert(0, PartitionOffsets::default());
        assert!(finding_text(&with(topic.clone()), DiagnosticCode::TopicEmpty).contains("is empty"));
        topic.offsets.insert(0, PartitionOffsets { start: 9, end: 9, last_stable: 9 });
        let diagnostics = with(topic);
        assert!(finding_text(&diagnostics, DiagnosticCode::TopicEmpty).contains("was deleted"));
        assert!(diagnostics.report().is_ok());
        finding_text(&diagnostics, DiagnosticCode::Topics);
    }
}
