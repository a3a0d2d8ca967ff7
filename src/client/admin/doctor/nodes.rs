//! Reports the problems found by the nodes' own health checks.

use super::diagnostics::ClusterDiagnostics;
use super::report::{DiagnosticCode, DiagnosticReport, format_duration};
use crate::health::{HealthProblem, NO_ANSWER};

/// Adds the findings about the nodes. Returns whether some broker has current metadata, which the other checks need.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) -> bool {
    let outdated_for = diagnostics.health.outdated_for();
    for HealthProblem { node, cause, is_severe, text } in diagnostics.health.problems() {
        // The address check already reports this broker.
        if cause == NO_ANSWER && diagnostics.brokers.iter().any(|(id, check)| *id == node && check.failure.is_some()) {
            continue;
        }

        let code = match cause.as_str() {
            "no-quorum" if outdated_for.is_some() => DiagnosticCode::NoController,
            "no-quorum" | "metadata-behind" => DiagnosticCode::NodeOutdated,
            "voter-silent" => DiagnosticCode::VoterSilent,
            "link-cut" => DiagnosticCode::LinkCut,
            "two-voters" => DiagnosticCode::TwoVoters,
            "disk-full" => DiagnosticCode::DiskFull,
            "disk-filling" => DiagnosticCode::DiskFilling,
            "disk-slow" => DiagnosticCode::DiskSlow,
            "broker-slow" => DiagnosticCode::BrokerSlow,
            "clock-skew" => DiagnosticCode::ClockDiffers,
            "store-unreachable" => DiagnosticCode::StoreUnreachable,
            "log-damaged" => DiagnosticCode::LogDamaged,
            "log-repairing" => DiagnosticCode::LogRepairing,
            "log-lost" => DiagnosticCode::LogLost,
            "stray-folders" => DiagnosticCode::StrayFolders,
            cause if cause.starts_with("certificate-") => DiagnosticCode::Certificate,
            _ => DiagnosticCode::NodeNotServing,
        };

        // A finding is a complete sentence.
        let mut letters = text.chars();
        let first: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
        let text = format!("{first}{}.", letters.as_str());
        // A broker that runs without serving is only a warning: it still replicates, and other brokers take over.
        let is_data_at_risk =
            cause == NO_ANSWER || matches!(code, DiagnosticCode::LogDamaged | DiagnosticCode::LogLost);
        if is_data_at_risk || (is_severe && code != DiagnosticCode::NodeNotServing) {
            report.problem(code, text)
        } else {
            report.warning(code, text)
        }
    }

    let nodes = diagnostics.health.brokers.iter().filter_map(|broker| broker.diagnostics());
    let cached_bytes: i64 = nodes.map(|node| node.column_cache_bytes).sum();
    if cached_bytes > 0 {
        let size = strandline_common::numbers::bytes(cached_bytes);
        let text = format!("The column cache uses {size}. It shrinks as the disk fills: see log.column.cache.bytes.");
        report.fine(DiagnosticCode::ColumnCache, text);
    }

    let Some(age) = outdated_for else { return true };
    let age = format_duration(i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
    report.not_checked("topics and groups", format!("the newest metadata on any reachable broker is {age} old"));
    false
}
