//! Reports the problems that the nodes have found in their own health.

use super::facts::ClusterDiagnostics;
use super::report::{Code, DoctorReport, span};
use crate::health::{HealthProblem, NO_ANSWER};

/// Adds the findings about the nodes. Returns whether some broker has current metadata, which the other checks need.
pub(super) fn judge(facts: &ClusterDiagnostics, report: &mut DoctorReport) -> bool {
    let outdated_for = facts.health.outdated_for();
    for HealthProblem { node, cause, is_severe, text } in facts.health.problems() {
        // The judgement of the addresses has that one.
        if cause == NO_ANSWER && facts.brokers.iter().any(|(id, tried)| *id == node && tried.failure.is_some()) {
            continue;
        }
        let code = match cause.as_str() {
            "no-quorum" if outdated_for.is_some() => Code::NoController,
            "no-quorum" | "metadata-behind" => Code::NodeOutdated,
            "voter-silent" => Code::VoterSilent,
            "link-cut" => Code::LinkCut,
            "two-voters" => Code::TwoVoters,
            "disk-full" => Code::DiskFull,
            "disk-slow" => Code::DiskSlow,
            "clock-skew" => Code::ClockDiffers,
            "store-unreachable" => Code::StoreUnreachable,
            "log-damaged" => Code::LogDamaged,
            "log-repairing" => Code::LogRepairing,
            "stray-folders" => Code::StrayFolders,
            cause if cause.starts_with("certificate-") => Code::Certificate,
            _ => Code::NodeNotServing,
        };
        let mut letters = text.chars();
        let first: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
        let text = format!("{first}{}.", letters.as_str());
        // Other brokers take over from one that is fenced, so clients do not notice it.
        if is_severe && code != Code::NodeNotServing || code == Code::LogDamaged {
            report.problem(code, text)
        } else {
            report.warning(code, text)
        }
    }
    let Some(age) = outdated_for else { return true };
    let age = span(i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
    report.not_checked("topics and groups", format!("the newest metadata on any reachable broker is {age} old"));
    false
}
