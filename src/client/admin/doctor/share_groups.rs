//! Checks whether a share group reads the topics in scope, has a backlog, is stalled, or has discarded records.

use super::diagnostics::{ClusterDiagnostics, GroupDiagnostics};
use super::report::{DiagnosticCode, DiagnosticReport, counted, truncated_list};
use crate::groups::GroupDescription;
use crate::share_groups::SharePartitionBacklog;

/// Adds the findings about a share group that exists.
pub(super) fn add_findings(
    diagnostics: &ClusterDiagnostics,
    group: &GroupDiagnostics,
    described: &GroupDescription,
    report: &mut DiagnosticReport,
) {
    let id = &group.id;
    if let Err(error) = &group.first_sample.committed {
        return report.not_checked(&format!("the messages of share group {id}"), error);
    }

    let mut topics = Vec::new();
    let mut jobs: Vec<&SharePartitionBacklog> = Vec::new();
    let mut lag: i64 = 0;
    for topic in diagnostics.topics.iter().filter(|topic| topic.is_in_scope && topic.metadata.is_ok()) {
        let count_before = jobs.len();
        for (name, backlog) in group.first_sample.backlog.iter().filter(|(name, _)| name.topic == topic.name) {
            lag += backlog.lag.or_else(|| group.unread_counts.get(name).copied()).unwrap_or(0);
            jobs.push(backlog);
        }

        let mut assigned = described.members.iter().flat_map(|member| &member.assignment);
        if jobs.len() > count_before {
            topics.push(topic.name.as_str());
        } else if diagnostics.has_named_topics && !assigned.any(|partition| partition.topic == topic.name) {
            let text = format!("Share group {id} has never read topic {}: check the topics of its queue.", topic.name);
            report.problem(DiagnosticCode::NotSubscribed, text);
        }
    }
    if topics.is_empty() {
        return;
    }

    let topics = truncated_list(topics);
    let pending = counted(usize::try_from(lag).unwrap_or(0), "message");
    if lag == 0 {
        report.fine(DiagnosticCode::GroupLag, format!("Share group {id} has no messages left in {topics}."));
    } else if described.members.is_empty() {
        let text = format!(
            "Share group {id} has no members and {pending} pending in {topics}: start a worker, or find out why it \
             stopped."
        );
        report.problem(DiagnosticCode::GroupWithoutMembers, text);
    } else {
        let locked: Option<i64> = jobs.iter().map(|jobs| jobs.locked).sum();
        let breakdown = locked.map(|locked| format!(": {} waiting, {locked} locked", (lag - locked).max(0)));
        let members = counted(described.members.len(), "member");
        let text = format!(
            "Share group {id} has {members} and {pending} pending in {topics}{}.",
            breakdown.unwrap_or_default()
        );
        report.fine(DiagnosticCode::GroupLag, text);
    }

    let given_up: i64 = jobs.iter().filter_map(|jobs| jobs.given_up).sum();
    if given_up > 0 {
        let text = format!(
            "Share group {id} has discarded {} since the brokers started: if it has a dead-letter topic, `strandline \
             groups redrive {id} --from TOPIC` requeues them.",
            counted(usize::try_from(given_up).unwrap_or(0), "message")
        );
        report.warning(DiagnosticCode::JobsGivenUp, text);
    }
    add_stalls(diagnostics, id, report);
}

/// Adds one finding about the partitions that wait for an unfinished message.
fn add_stalls(diagnostics: &ClusterDiagnostics, id: &str, report: &mut DiagnosticReport) {
    let stalls = match &diagnostics.stalls {
        Some(Ok(stalls)) => stalls,
        Some(Err(error)) => return report.not_checked(&format!("whether share group {id} is stalled"), error),
        None => return,
    };
    let Some(first) = stalls.first() else { return };

    let partitions = counted(stalls.len(), "partition");
    report.warning(DiagnosticCode::QueueStalled, format!("Share group {id} is stalled in {partitions}. {first}."));
}
