//! Reports jobs that are failed, lost, retrying or blocked.

use super::diagnostics::ClusterDiagnostics;
use super::report::{DiagnosticCode, DiagnosticReport, counted, format_duration, truncated_list};
use crate::jobs::{StreamingJobDescription, StreamingJobState};

/// Adds the findings about jobs.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) {
    let listing = match &diagnostics.jobs {
        None => return,
        Some(Err(error)) => return report.not_checked("the jobs", error),
        Some(Ok(listing)) => listing,
    };

    // Unless the user named a topic or a group, all jobs are examined.
    let is_general = !diagnostics.has_named_topics && diagnostics.group.is_none();
    if is_general && let Some((_, error)) = listing.unreadable.first() {
        let topics = truncated_list(listing.unreadable.iter().map(|(topic, _)| topic));
        report.not_checked(&format!("the job status in {topics}"), error);
    }

    let jobs: Vec<&StreamingJobDescription> =
        listing.jobs.iter().filter(|job| is_general || is_in_scope(diagnostics, job)).collect();
    let findings_before = report.findings.len();
    for job in &jobs {
        check_job(job, report);
    }

    if !jobs.is_empty() && report.findings.len() == findings_before {
        let count = |state: StreamingJobState| jobs.iter().filter(|job| job.report.state == state).count();
        let states = [StreamingJobState::Running, StreamingJobState::Waiting, StreamingJobState::Stopped];
        let counts = states.map(|state| format!("{} {}", count(state), state.name()));
        report.fine(DiagnosticCode::Jobs, format!("Found {}: {}.", counted(jobs.len(), "job"), counts.join(", ")));
    }
}

/// Returns whether a job writes to a topic in scope or has the same name as the group being examined.
fn is_in_scope(diagnostics: &ClusterDiagnostics, job: &StreamingJobDescription) -> bool {
    let writes_topic = diagnostics.topics.iter().any(|topic| job.report.outputs.contains(&topic.name));
    writes_topic || diagnostics.group.as_ref().is_some_and(|group| group.id == job.name)
}

fn check_job(job: &StreamingJobDescription, report: &mut DiagnosticReport) {
    let title = format!("The {} {}", job.report.kind, job.name);
    let host = job.report.host.as_deref().unwrap_or("its host");
    let error = job.report.error.as_deref().and_then(|error| error.lines().next()).unwrap_or_default();
    let error = error.trim_end_matches('.');
    let age = job.success_age_ms.map(|age| format!(" (last success {} ago)", format_duration(age))).unwrap_or_default();
    let remedy = format!("restart the job, or remove it with `strandline jobs delete {}`", job.name);

    match job.report.state {
        StreamingJobState::Failed => {
            report.problem(
                DiagnosticCode::JobFailed,
                format!("{title} failed{age}: {error}. Fix the cause and {remedy}."),
            );
        }
        StreamingJobState::Lost => {
            report.problem(
                DiagnosticCode::JobLost,
                format!("{title} is lost{age}: {host} sends no heartbeats, so {remedy}."),
            );
        }
        StreamingJobState::Retrying if job.report.stalled => {
            report.problem(DiagnosticCode::JobRetrying, format!("{title} is retrying and has stalled{age}: {error}."));
        }
        StreamingJobState::Retrying => {
            report.warning(DiagnosticCode::JobRetrying, format!("{title} is retrying{age}: {error}."))
        }
        StreamingJobState::Waiting if job.report.stalled => {
            report.problem(DiagnosticCode::JobBlocked, format!("{title} has stalled{age}: {error}."));
        }
        StreamingJobState::Waiting if !error.is_empty() => {
            report.warning(DiagnosticCode::JobBlocked, format!("{title} is making no progress{age}: {error}."));
        }
        StreamingJobState::Running | StreamingJobState::Waiting | StreamingJobState::Stopped => {}
    }
}
