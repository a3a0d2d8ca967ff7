//! Checks a consumer group's coordinator, members, partition assignment, committed offsets and lag.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::{Offset, TopicPartition};
use strandline_connection::ClientError;
use strandline_protocol::ErrorCode;

use super::diagnostics::{ClusterDiagnostics, GroupDiagnostics, GroupStateSample};
use super::report::{DiagnosticCode, DiagnosticReport, counted, truncated_list};
use crate::groups::{GroupDescription, GroupMember};

/// The group states in which members are waiting for an assignment.
const REBALANCING: [&str; 4] = ["PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling"];

/// Adds findings about the group being examined.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    let Some(group) = &diagnostics.group else { return };
    let described = match &group.first_sample.description {
        Ok(described) if described.state == "Dead" && described.members.is_empty() => {
            return report_missing_group(group, report);
        }
        Ok(described) => described,
        Err(error) => return report_group_error(diagnostics, group, error, report),
    };
    if described.is_share_group() {
        return super::share_groups::add_findings(diagnostics, group, described, report);
    }

    if !described.members.is_empty() {
        check_members(diagnostics, group, described, report);
    }
    match &group.first_sample.committed {
        Ok(_) => check_offsets(diagnostics, group, described, report),
        Err(error) => report.not_checked(&format!("the committed offsets of group {}", group.id), error),
    }
}

fn report_group_error(
    diagnostics: &ClusterDiagnostics,
    group: &GroupDiagnostics,
    error: &ClientError,
    report: &mut DiagnosticReport,
) {
    let id = &group.id;
    match error.code() {
        Some(ErrorCode::GROUP_ID_NOT_FOUND) => report_missing_group(group, report),
        Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
            let command = format!("strandline acls create --allow User:NAME --operation read --group {id}");
            report.problem(
                DiagnosticCode::GroupDenied,
                format!("This user is not authorized to use group {id}: grant access (`{command}`)."),
            );
        }
        // The unreachable address is already reported as a separate finding.
        None if error.retriable() && diagnostics.brokers.iter().any(|(_, check)| check.failure.is_some()) => {
            report.not_checked(&format!("group {id}"), "this host cannot reach its coordinator");
        }
        _ if error.retriable() => report.problem(
            DiagnosticCode::NoCoordinator,
            format!(
                "The coordinator of group {id} is not available ({error}): check the brokers, and the leaders of the \
                 topic __consumer_offsets."
            ),
        ),
        _ => report.not_checked(&format!("group {id}"), error),
    }
}

fn report_missing_group(group: &GroupDiagnostics, report: &mut DiagnosticReport) {
    let id = &group.id;
    let advice = match &group.similar_id {
        Some(similar) => format!("did you mean {similar}?"),
        None => "check the consumer's group.id, and whether it has ever connected.".to_owned(),
    };
    report.problem(DiagnosticCode::GroupMissing, format!("Group {id} does not exist: {advice}"));
}

/// Reports rebalances, unassigned partitions and idle members. `first` is the first of up to two group samples.
fn check_members(
    diagnostics: &ClusterDiagnostics,
    group: &GroupDiagnostics,
    first: &GroupDescription,
    report: &mut DiagnosticReport,
) {
    let id = &group.id;
    let later = group.second_sample.as_ref().and_then(|sample| sample.description.as_ref().ok());
    let is_rebalancing = |described: &GroupDescription| REBALANCING.contains(&described.state.as_str());
    let latest = later.unwrap_or(first);
    if is_rebalancing(first) || is_rebalancing(latest) {
        let member_labels = truncated_list(latest.members.iter().map(member_label));
        if is_rebalancing(first) && later.is_some_and(is_rebalancing) {
            report.problem(
                DiagnosticCode::Rebalancing,
                format!(
                    "Group {id} is still rebalancing after a second, and its members receive no records meanwhile. It \
                     is waiting for a member that is not polling ({member_labels}). Close any unused consumers. A \
                     member whose process has exited is removed after its session.timeout.ms; the others must poll \
                     more often than max.poll.interval.ms."
                ),
            );
        } else {
            let text = format!(
                "Group {id} is rebalancing: if this happens often, look for members that restart repeatedly or poll \
                 too infrequently ({member_labels})."
            );
            report.warning(DiagnosticCode::Rebalancing, text);
        }
        // Assignments are not meaningful during a rebalance.
        return;
    }

    let owned: BTreeSet<&TopicPartition> = latest.members.iter().flat_map(|member| &member.assignment).collect();
    for topic in diagnostics.topics.iter().filter(|topic| topic.is_in_scope && topic.metadata.is_ok()) {
        let names: Vec<_> = topic.partitions().map(|(name, _)| name).collect();
        let unassigned: Vec<_> = names.iter().filter(|name| !owned.contains(name)).collect();
        if unassigned.len() == names.len() {
            // The group may still have committed offsets for a topic that it used to read.
            if !diagnostics.has_named_topics {
                continue;
            }
            let subscribed: BTreeSet<&str> = owned.iter().map(|partition| partition.topic.as_str()).collect();
            let subscribed = if subscribed.is_empty() { "nothing".to_owned() } else { truncated_list(subscribed) };
            report.problem(
                DiagnosticCode::NotSubscribed,
                format!(
                    "No member of group {id} reads topic {}, because they read {subscribed}: check the topics that \
                     the consumer subscribes to.",
                    topic.name
                ),
            );
        } else if !unassigned.is_empty() {
            let text = format!(
                "No member of group {id} reads {}: members discover new partitions within metadata.max.age.ms, or \
                 after a restart.",
                truncated_list(unassigned)
            );
            report.warning(DiagnosticCode::NotSubscribed, text);
        }
    }

    let idle: Vec<_> = latest.members.iter().filter(|member| member.assignment.is_empty()).map(member_label).collect();
    if !idle.is_empty() && !owned.is_empty() {
        report.warning(
            DiagnosticCode::IdleMembers,
            format!(
                "{} of {} in group {id} are idle ({}), because there are only {} to assign: add partitions, or stop \
                 these members.",
                idle.len(),
                counted(latest.members.len(), "member"),
                truncated_list(&idle),
                counted(owned.len(), "partition"),
            ),
        );
    }
}

/// Formats a member as its client id and host.
fn member_label(member: &GroupMember) -> String {
    let name = if member.client_id.is_empty() { &member.id } else { &member.client_id };
    match member.host.trim_start_matches('/') {
        "" => name.clone(),
        host => format!("{name} at {host}"),
    }
}

/// A partition's committed offset and log bounds.
struct GroupPartitionProgress {
    partition: TopicPartition,
    committed: Option<Offset>,
    start: Offset,
    end: Offset,
}

fn partition_progress(diagnostics: &ClusterDiagnostics, sample: &GroupStateSample) -> Vec<GroupPartitionProgress> {
    let committed = sample.committed.as_ref().ok();
    let partitions = diagnostics.topics.iter().filter(|topic| topic.is_in_scope).flat_map(|topic| topic.partitions());
    let progress = |(partition, _): (TopicPartition, _)| {
        let offsets = diagnostics.offsets(&partition)?;
        let committed = committed.and_then(|offsets| offsets.get(&partition)).map(|committed| committed.offset);
        Some(GroupPartitionProgress { partition, committed, start: offsets.start, end: offsets.end })
    };
    partitions.filter_map(progress).collect()
}

/// Reports committed offsets that are outside the log or missing, and then the group's lag.
fn check_offsets(
    diagnostics: &ClusterDiagnostics,
    group: &GroupDiagnostics,
    described: &GroupDescription,
    report: &mut DiagnosticReport,
) {
    let id = &group.id;
    let partitions = partition_progress(diagnostics, &group.first_sample);
    let reset_command = |partitions: &[&GroupPartitionProgress]| {
        let topic = partitions.first().map_or("", |progress| &progress.partition.topic);
        format!("`strandline groups reset {id} --topic {topic} --to earliest --execute`")
    };
    let past_end: Vec<_> =
        partitions.iter().filter(|progress| progress.committed.is_some_and(|offset| offset > progress.end)).collect();
    if !past_end.is_empty() {
        let details = past_end.iter().map(|progress| {
            format!("{} at {}, which ends at {}", progress.partition, progress.committed.unwrap_or(0), progress.end)
        });
        report.problem(
            DiagnosticCode::OffsetBeyondEnd,
            format!(
                "Group {id} has committed offsets after the end of the log ({}): the topic was probably deleted and \
                 recreated, so stop the consumers and reset the offsets with {}.",
                truncated_list(details),
                reset_command(&past_end)
            ),
        );
    }

    let before_start: Vec<_> =
        partitions.iter().filter(|progress| progress.committed.is_some_and(|offset| offset < progress.start)).collect();
    if !before_start.is_empty() {
        let details = before_start.iter().map(|progress| {
            format!("{} at {}, which begins at {}", progress.partition, progress.committed.unwrap_or(0), progress.start)
        });
        report.problem(
            DiagnosticCode::OffsetBeforeStart,
            format!(
                "Records were deleted before group {id} read them ({}): auto.offset.reset determines where it \
                 resumes, unless you reset the offsets with {}.",
                truncated_list(details),
                reset_command(&before_start)
            ),
        );
    }

    let uncommitted: Vec<_> =
        partitions.iter().filter(|progress| progress.committed.is_none() && progress.end > progress.start).collect();
    if !uncommitted.is_empty() {
        report.warning(
            DiagnosticCode::NoCommittedOffset,
            format!(
                "Group {id} has no committed offset in {} with records ({}): a consumer reads these records only with \
                 auto.offset.reset=earliest.",
                counted(uncommitted.len(), "partition"),
                truncated_list(uncommitted.iter().map(|progress| &progress.partition)),
            ),
        );
    }

    // Lag is meaningless if a committed offset is past the end of the log.
    if past_end.is_empty() {
        let in_scope = diagnostics.topics.iter().filter(|topic| topic.is_in_scope).flat_map(|topic| topic.partitions());
        let is_partial = in_scope.count() > partitions.len();
        check_lag(group, described, &partitions, is_partial, report);
    }
}

/// Reports the group's unread records: as a problem if it has no members, and as a warning if its lag grows without any
/// commit. If `is_partial`, the offsets of some partitions are unknown, so the lag is only a lower bound.
fn check_lag(
    group: &GroupDiagnostics,
    described: &GroupDescription,
    partitions: &[GroupPartitionProgress],
    is_partial: bool,
    report: &mut DiagnosticReport,
) {
    let id = &group.id;
    let mut lag_by_topic: BTreeMap<&str, Offset> = BTreeMap::new();
    for progress in partitions.iter().filter(|progress| progress.committed.is_some() || progress.end > progress.start) {
        let from = progress.committed.unwrap_or(progress.start);
        let unread = group.unread_counts.get(&progress.partition).copied().unwrap_or(progress.end - from);
        *lag_by_topic.entry(&progress.partition.topic).or_default() += unread.max(0);
    }

    let total_lag: Offset = lag_by_topic.values().sum();
    let count = format!("{}{}", if is_partial { "at least " } else { "" }, counted(total_lag as usize, "record"));
    let behind = lag_by_topic.iter().filter(|(_, lag)| **lag > 0).map(|(topic, lag)| format!("{topic}: {lag}"));
    if total_lag > 0 && described.members.is_empty() {
        report.problem(
            DiagnosticCode::GroupWithoutMembers,
            format!(
                "Group {id} has no members and {count} to read ({}): start a consumer with this group.id, or find out why it \
                 stopped.",
                truncated_list(behind)
            ),
        );
    } else if total_lag > 0 {
        let growth = lag_growth(group);
        if growth > 0 {
            report.warning(
                DiagnosticCode::LagGrows,
                format!(
                    "Group {id} is {count} behind, and committed nothing while {growth} more arrived within a second: if this \
                     continues, its members are stuck, paused or too slow ({}).",
                    truncated_list(described.members.iter().map(member_label)),
                ),
            );
        } else {
            let text = format!("Group {id} is {count} behind ({}).", truncated_list(behind));
            report.fine(DiagnosticCode::GroupLag, text);
        }
    } else if !lag_by_topic.is_empty() && !is_partial {
        let text = format!(
            "Group {id} has read every record of {}: it receives nothing until new ones arrive.",
            truncated_list(lag_by_topic.keys())
        );
        report.fine(DiagnosticCode::GroupLag, text);
    }
}

/// Returns the number of records that arrived between the two samples, or 0 if any committed offset advanced.
fn lag_growth(group: &GroupDiagnostics) -> Offset {
    let Some(second) = &group.second_sample else { return 0 };
    let (Ok(before), Ok(after)) = (&group.first_sample.committed, &second.committed) else { return 0 };
    if after.iter().any(|(partition, later)| before.get(partition).is_none_or(|earlier| earlier.offset < later.offset))
    {
        return 0;
    }

    let growths = group
        .first_sample
        .end_offsets
        .iter()
        .filter_map(|(partition, end)| Some(second.end_offsets.get(partition)? - end));
    growths.filter(|growth| *growth > 0).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::doctor::diagnostics::{ConnectivityFailure, PartitionOffsets};
    use crate::doctor::testing::{finding_text, healthy, partition, topic, tried};
    use strandline_network::offsets::CommittedOffset;

    fn member(name: &str, partitions: &[i32]) -> GroupMember {
        GroupMember {
            id: format!("{name}-1"),
            instance_id: None,
            client_id: name.to_owned(),
            host: "/10.0.0.7".to_owned(),
            assignment: partitions.iter().map(|index| TopicPartition::new("t", *index)).collect(),
        }
    }

    fn group_sample(
        state: &str,
        members: Vec<GroupMember>,
        committed: &[(i32, Offset)],
        ends: &[(i32, Offset)],
    ) -> GroupStateSample {
        let name = |index: i32| TopicPartition::new("t", index);
        let described = GroupDescription {
            id: "g".to_owned(),
            state: state.to_owned(),
            protocol_type: "consumer".to_owned(),
            protocol: "range".to_owned(),
            members,
        };
        let committed = committed.iter().map(|(index, offset)| (name(*index), CommittedOffset::new(*offset)));
        let ends = ends.iter().map(|(index, end)| (name(*index), *end));
        GroupStateSample {
            description: Ok(described),
            committed: Ok(committed.collect()),
            backlog: HashMap::new(),
            end_offsets: ends.collect(),
        }
    }

    /// Returns diagnostics for a group that reads topic `t`, whose two partitions span offsets 10 to 100.
    fn with(first_sample: GroupStateSample) -> ClusterDiagnostics {
        let mut topic = topic("t", &[partition(Some(1), &[1], &[1]), partition(Some(1), &[1], &[1])]);
        topic.offsets =
            (0..2).map(|index| (index, PartitionOffsets { start: 10, end: 100, last_stable: 100 })).collect();
        let group = GroupDiagnostics {
            id: "g".to_owned(),
            similar_id: None,
            first_sample,
            unread_counts: HashMap::new(),
            second_sample: None,
        };
        ClusterDiagnostics { topics: vec![topic], has_named_topics: true, group: Some(group), ..healthy() }
    }

    fn refused(code: ErrorCode) -> ClusterDiagnostics {
        let description = Err(ClientError::kafka(code, "describe group g"));
        with(GroupStateSample {
            description,
            committed: Ok(HashMap::new()),
            backlog: HashMap::new(),
            end_offsets: HashMap::new(),
        })
    }

    fn reads(diagnostics: &ClusterDiagnostics) -> bool {
        diagnostics.report().findings.iter().all(|finding| finding.severity == super::super::DiagnosticSeverity::Fine)
    }

    #[test]
    fn a_group_that_has_read_everything_is_fine() {
        let diagnostics = with(group_sample("Stable", vec![member("a", &[0, 1])], &[(0, 100), (1, 100)], &[]));
        assert!(finding_text(&diagnostics, DiagnosticCode::GroupLag).contains("has read every record of t"));
        assert!(reads(&diagnostics));
        assert!(reads(&with(group_sample("Empty", Vec::new(), &[(0, 100), (1, 100)], &[]))));
    }

    #[test]
    fn a_missing_group_is_a_problem_in_old_and_new_clusters() {
        let mut diagnostics = refused(ErrorCode::GROUP_ID_NOT_FOUND);
        finding_text(&diagnostics, DiagnosticCode::GroupMissing);
        if let Some(group) = &mut diagnostics.group {
            group.similar_id = Some("gg".to_owned());
        }
        assert_eq!(
            finding_text(&diagnostics, DiagnosticCode::GroupMissing),
            "Group g does not exist: did you mean gg?"
        );
        finding_text(&with(group_sample("Dead", Vec::new(), &[], &[])), DiagnosticCode::GroupMissing);
    }

    #[test]
    fn a_denied_group_and_a_missing_coordinator_are_problems() {
        assert!(
            finding_text(&refused(ErrorCode::GROUP_AUTHORIZATION_FAILED), DiagnosticCode::GroupDenied)
                .contains("--group g")
        );
        finding_text(&refused(ErrorCode::COORDINATOR_NOT_AVAILABLE), DiagnosticCode::NoCoordinator);
    }

    #[test]
    fn unreachable_coordinator_is_not_reported_as_a_second_problem() {
        let error = ClientError::disconnected(&"kafka:9092".into(), "refused");
        let mut diagnostics = with(GroupStateSample {
            description: Err(error),
            committed: Ok(HashMap::new()),
            backlog: HashMap::new(),
            end_offsets: HashMap::new(),
        });
        finding_text(&diagnostics, DiagnosticCode::NoCoordinator);
        diagnostics.brokers = vec![(1, tried("kafka", Some(ConnectivityFailure::Refused)))];
        assert!(
            finding_text(&diagnostics, DiagnosticCode::NotChecked)
                .contains("group g (this host cannot reach its coordinator)")
        );
    }

    #[test]
    fn group_with_lag_and_no_members_is_reported() {
        let diagnostics = with(group_sample("Empty", Vec::new(), &[(0, 90), (1, 100)], &[]));
        let text = finding_text(&diagnostics, DiagnosticCode::GroupWithoutMembers);
        assert!(text.contains("no members and 10 records to read (t: 10)"), "{text}");
    }

    #[test]
    fn a_group_that_keeps_rebalancing_is_a_problem() {
        let rebalancing = || group_sample("PreparingRebalance", vec![member("slow", &[])], &[(0, 100), (1, 100)], &[]);
        let mut diagnostics = with(rebalancing());
        finding_text(&diagnostics, DiagnosticCode::Rebalancing);
        assert!(diagnostics.report().is_ok(), "once is not often");
        if let Some(group) = &mut diagnostics.group {
            group.second_sample = Some(rebalancing());
        }
        assert!(finding_text(&diagnostics, DiagnosticCode::Rebalancing).contains("slow at 10.0.0.7"));
        assert!(!diagnostics.report().is_ok());
    }

    #[test]
    fn idle_members_and_unassigned_partitions_are_reported() {
        let all = [(0, 100), (1, 100)];
        let members = vec![member("a", &[0]), member("b", &[1]), member("c", &[])];
        let text = finding_text(&with(group_sample("Stable", members, &all, &[])), DiagnosticCode::IdleMembers);
        assert!(text.starts_with("1 of 3 members in group g are idle (c at 10.0.0.7)"), "{text}");
        let diagnostics = with(group_sample("Stable", vec![member("a", &[0])], &all, &[]));
        assert!(finding_text(&diagnostics, DiagnosticCode::NotSubscribed).contains("reads t-1"));
        assert!(diagnostics.report().is_ok());
        let mut other = member("a", &[0]);
        other.assignment = vec![TopicPartition::new("other", 0)];
        let diagnostics = with(group_sample("Stable", vec![other], &all, &[]));
        assert!(finding_text(&diagnostics, DiagnosticCode::NotSubscribed).contains("because they read other"));
        assert!(!diagnostics.report().is_ok());
    }

    #[test]
    fn committed_offsets_outside_the_log_are_problems() {
        let diagnostics = with(group_sample("Empty", Vec::new(), &[(0, 500), (1, 5)], &[]));
        let text = finding_text(&diagnostics, DiagnosticCode::OffsetBeyondEnd);
        assert!(text.contains("t-0 at 500, which ends at 100") && text.contains("groups reset g --topic t"), "{text}");
        assert!(finding_text(&diagnostics, DiagnosticCode::OffsetBeforeStart).contains("t-1 at 5, which begins at 10"));
    }

    #[test]
    fn missing_committed_offset_finding_mentions_auto_offset_reset() {
        let diagnostics = with(group_sample("Stable", vec![member("a", &[0, 1])], &[(0, 100)], &[]));
        let text = finding_text(&diagnostics, DiagnosticCode::NoCommittedOffset);
        assert!(
            text.contains("1 partition with records (t-1)") && text.contains("auto.offset.reset=earliest"),
            "{text}"
        );
    }

    #[test]
    fn lag_that_grows_without_a_commit_is_a_warning() {
        let at = |committed, end| {
            group_sample("Stable", vec![member("a", &[0, 1])], &[(0, committed), (1, 100)], &[(0, end), (1, 100)])
        };
        let mut diagnostics = with(at(50, 100));
        let mut after = |second| {
            if let Some(group) = &mut diagnostics.group {
                group.second_sample = Some(second);
            }
            diagnostics.clone()
        };
        assert!(
            finding_text(&after(at(50, 130)), DiagnosticCode::LagGrows)
                .contains("50 records behind, and committed nothing while 30")
        );
        assert!(finding_text(&after(at(60, 130)), DiagnosticCode::GroupLag).contains("50 records behind"));
    }
}
