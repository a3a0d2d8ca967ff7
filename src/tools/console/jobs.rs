//! `/api/jobs` lists jobs with their status and lag. `/api/job` returns one job.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use strandline_admin::jobs::{StreamingJobDescription, StreamingJobState};
use strandline_common::job_names;

use super::answer::{Page, Params, Problem};
use super::{Console, OPTIONAL_TIMEOUT, REQUEST_TIMEOUT};

#[derive(Debug, Default, Deserialize)]
pub(super) struct Selection {
    /// A substring of the name.
    search: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct JobQuery {
    name: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Jobs {
    total: usize,
    rows: Vec<StreamingJobDescription>,
    /// The state topics that could not be read.
    unreadable: Vec<String>,
}

/// Handles `GET /api/jobs`. Failed, lost and stalled jobs come first.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Params(selection): Params<Selection>,
    Params(page): Params<Page>,
) -> Result<Json<Jobs>, Problem> {
    let listing = console.admin().list_jobs(None, REQUEST_TIMEOUT).await?;
    let mut jobs = listing.jobs;
    if let Some(search) = selection.search.map(|search| search.to_lowercase()) {
        jobs.retain(|job| job.name.to_lowercase().contains(&search));
    }
    jobs.sort_by_key(|job| !job.report.state.is_down() && !is_stalled(job));

    let total = jobs.len();
    let mut rows = page.slice(jobs);
    console.admin().add_job_lags(&mut rows, REQUEST_TIMEOUT).await;
    let unreadable = listing.unreadable.into_iter().map(|(topic, _)| topic).collect();
    Ok(Json(Jobs { total, rows, unreadable }))
}

/// Handles `GET /api/job`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Params(JobQuery { name }): Params<JobQuery>,
) -> Result<Json<StreamingJobDescription>, Problem> {
    let mut listing = console.admin().list_jobs(Some(std::slice::from_ref(&name)), REQUEST_TIMEOUT).await?;
    if let Some((_, error)) = listing.unreadable.pop() {
        return Err(error.into());
    }
    console.admin().add_job_lags(&mut listing.jobs, REQUEST_TIMEOUT).await;
    listing.jobs.pop().map(Json).ok_or_else(|| Problem::missing(format!("job {name:?} not found")))
}

/// Returns whether a process runs the job, but an error or a blockage keeps it from making progress.
pub(super) fn is_stalled(job: &StreamingJobDescription) -> bool {
    let report = &job.report;
    let is_blocked = report.state == StreamingJobState::Waiting && report.error.is_some();
    report.stalled || is_blocked || report.state == StreamingJobState::Retrying
}

/// Lists jobs on a best-effort basis with a short timeout, for pages where they are optional.
pub(super) async fn available(console: &Console) -> Vec<StreamingJobDescription> {
    console.admin().list_jobs(None, OPTIONAL_TIMEOUT).await.unwrap_or_default().jobs
}

/// Returns `Running`, `Stopped`, `Failed` or `Lost` if the group belongs to the job of the same name. The metadata of
/// all topics must already be loaded.
pub(super) async fn group_state(console: &Console, group: &str) -> Option<&'static str> {
    let admin = console.admin();
    if !admin.network().view().topics.contains_key(job_names::state_topic(group).as_str()) {
        return None;
    }
    let job = admin.list_jobs(Some(&[group.to_owned()]), OPTIONAL_TIMEOUT).await.ok()?.jobs.pop()?;
    let is_legacy = true;
    let is_own = console.with_timeout(admin.is_job_group(group, &job.report.kind, is_legacy)).await.ok()?;
    is_own.then_some(match job.report.state {
        StreamingJobState::Running | StreamingJobState::Waiting | StreamingJobState::Retrying => "Running",
        StreamingJobState::Stopped => "Stopped",
        StreamingJobState::Failed => "Failed",
        StreamingJobState::Lost => "Lost",
    })
}
