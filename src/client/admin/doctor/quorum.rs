//! Checks the metadata quorum, and compares its leader's clock with this host's clock.
//!
//! A DescribeQuorum response contains each replica's last fetch time, measured by the leader's clock. The leader's own
//! entry is its current time, which no other API exposes.

use strandline_common::ids::Timestamp;
use strandline_connection::ClientError;
use strandline_protocol::ErrorCode;

use super::diagnostics::{ClusterDiagnostics, QuorumDiagnostics};
use super::report::{DiagnosticCode, DiagnosticReport, counted, format_duration, truncated_list};

/// How long a voter may go without fetching before it is reported, in milliseconds.
const MAX_FETCH_AGE_MS: i64 = 10_000;
/// Clock skew above which a warning is reported, in milliseconds.
const MAX_CLOCK_SKEW_MS: i64 = 5_000;

/// Adds the findings about the metadata quorum and the clocks.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    const SUBJECT: &str = "the metadata quorum and the clocks";
    match &diagnostics.quorum {
        None => {}
        Some(Ok(observed)) => describe(observed, report),
        Some(Err(ClientError::UnsupportedVersion { .. })) => {
            report.not_checked(SUBJECT, "the brokers do not support DescribeQuorum");
        }
        Some(Err(error)) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            report.not_checked(SUBJECT, "this user is not authorized to describe the cluster");
        }
        // The brokers are reachable and forward this request to the active controller, so a retriable error points to
        // the controller.
        Some(Err(error)) if error.retriable() => report.problem(
            DiagnosticCode::NoController,
            format!(
                "No active controller is responding ({error}), so no leader can be elected and no topic created: \
                 start a majority of the controllers."
            ),
        ),
        Some(Err(error)) => report.not_checked(SUBJECT, error),
    }
}

/// Reports a missing leader, unresponsive voters and clock skew in the metadata quorum.
fn describe(observed: &QuorumDiagnostics, report: &mut DiagnosticReport) {
    let quorum = &observed.quorum;
    if quorum.leader < 0 {
        let text =
            "The metadata quorum has no leader, so no topic can be created: start a majority of the controllers.";
        return report.problem(DiagnosticCode::NoController, text);
    }

    let leader = quorum.leader;
    // The leader reports its current time as its own last fetch. Using that clock keeps skew out of the voters' ages.
    let now = quorum.voters.iter().find(|voter| voter.id == leader).and_then(|voter| voter.last_fetch);
    let Some(now) = now else {
        return report.not_checked("the clocks", "the controller does not report its time");
    };

    let silent: Vec<String> = quorum
        .voters
        .iter()
        .filter_map(|voter| {
            let since = now - voter.last_fetch?;
            (since > MAX_FETCH_AGE_MS).then(|| format!("{} for {}", voter.id, format_duration(since)))
        })
        .collect();
    let responsive = quorum.voters.len() - silent.len();
    if 2 * responsive <= quorum.voters.len() {
        report.problem(
            DiagnosticCode::NoController,
            format!(
                "Only {} of {} of the metadata quorum replicate its log, which is not a majority: start the \
                 unresponsive controllers ({}).",
                responsive,
                counted(quorum.voters.len(), "voter"),
                truncated_list(silent)
            ),
        );
    } else if !silent.is_empty() && !report.has(DiagnosticCode::VoterSilent) {
        let text =
            format!("Metadata quorum voters are unresponsive ({}): check these controllers.", truncated_list(silent));
        report.warning(DiagnosticCode::VoterSilent, text);
    }

    check_clock(now, observed, report);
}

/// Warns if the quorum leader's clock differs from this host's. Otherwise reports the quorum as healthy, unless it has
/// another finding.
fn check_clock(leader_time: Timestamp, observed: &QuorumDiagnostics, report: &mut DiagnosticReport) {
    let difference = leader_time - observed.described_at;
    let leader = observed.quorum.leader;
    // The leader read its clock at some point during the request, so allow for the latency.
    if difference.abs() > MAX_CLOCK_SKEW_MS + observed.latency.as_millis() as i64 {
        let direction = if difference > 0 { "ahead of" } else { "behind" };
        report.warning(
            DiagnosticCode::ClockDiffers,
            format!(
                "The clock of controller {leader} is {} {direction} the clock of this host, which affects timestamp lookups, \
                 retention and token logins: synchronize both with NTP.",
                format_duration(difference)
            ),
        );
    } else if !report.has(DiagnosticCode::VoterSilent) && !report.has(DiagnosticCode::TwoVoters) {
        let voters = counted(observed.quorum.voters.len(), "voter");
        let text =
            format!("Controller {leader} leads the metadata quorum of {voters}, and its clock agrees with this host.");
        report.fine(DiagnosticCode::Controller, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::testing::{finding_text, healthy, quorum};

    const NOW: Timestamp = 1_700_000_000_000;

    fn with(last_fetches: &[Timestamp]) -> ClusterDiagnostics {
        ClusterDiagnostics { quorum: Some(Ok(quorum(NOW, last_fetches))), ..healthy() }
    }

    #[test]
    fn a_quorum_without_a_leader_or_a_majority_is_a_problem() {
        let mut diagnostics = with(&[NOW]);
        if let Some(Ok(observed)) = &mut diagnostics.quorum {
            observed.quorum.leader = -1;
        }
        finding_text(&diagnostics, DiagnosticCode::NoController);
        assert!(finding_text(&with(&[NOW, 0, 0]), DiagnosticCode::NoController).contains("Only 1 of 3 voters"));
        let late = ClientError::kafka(ErrorCode::REQUEST_TIMED_OUT, "describe the quorum");
        finding_text(&ClusterDiagnostics { quorum: Some(Err(late)), ..healthy() }, DiagnosticCode::NoController);
    }

    #[test]
    fn unresponsive_voter_is_a_warning() {
        let text = finding_text(&with(&[NOW, NOW - 1000, NOW - 60_000]), DiagnosticCode::VoterSilent);
        assert!(text.contains("3 for 1 min"), "{text}");
    }

    #[test]
    fn clock_skew_is_a_warning() {
        finding_text(&with(&[NOW + 1000]), DiagnosticCode::Controller);
        assert!(finding_text(&with(&[NOW + 7_200_000]), DiagnosticCode::ClockDiffers).contains("2 h ahead of"));
        assert!(finding_text(&with(&[NOW - 7_200_000]), DiagnosticCode::ClockDiffers).contains("2 h behind"));
    }

    #[test]
    fn unauthorized_describe_quorum_is_reported_as_not_checked() {
        let error = ClientError::kafka(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "describe the quorum");
        let diagnostics = ClusterDiagnostics { quorum: Some(Err(error)), ..healthy() };
        assert!(finding_text(&diagnostics, DiagnosticCode::NotChecked).contains("is not authorized to describe"));
        assert!(diagnostics.report().is_ok());
    }
}
