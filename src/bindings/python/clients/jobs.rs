//! Job status for `strandline/_jobs/registry.py`. Structured values cross the boundary as JSON text.

use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use serde_json::json;
use strandline_admin::jobs::{JobStatusUpdate, StreamingJobDeletionError, StreamingJobRunReport};
use strandline_python_names as names;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::errors;

use crate::clients::admin::Admin;

fn invalid(error: impl ToString) -> PyErr {
    PyValueError::new_err(error.to_string())
}

#[pymethods]
impl Admin {
    /// Return the jobs, and the error for each unreadable state topic.
    fn _jobs(&self, py: Python<'_>, names: Option<Vec<String>>, with_lag: bool, timeout: f64) -> PyResult<Py<PyAny>> {
        let admin = self.0.source()?.owned_admin()?;
        let within = Duration::try_from_secs_f64(timeout).map_err(invalid)?.min(admin.timeout());

        let listing = async move {
            let mut listing = admin.list_jobs(names.as_deref(), within).await?;
            if with_lag {
                admin.add_job_lags(&mut listing.jobs, within).await;
            }
            Ok(listing)
        };

        let call = Call::new(listing, |py, listing| {
            let unreadable = listing.unreadable.into_iter();
            let unreadable: Vec<_> =
                unreadable.map(|(topic, error)| (topic, errors::client(error).into_value(py))).collect();
            (serde_json::to_string(&listing.jobs).map_err(invalid)?, unreadable).into_py_any(py)
        });
        call.wait(py)
    }

    /// Return the lag for a report's positions, or `None` if it cannot be measured.
    fn _job_lag(&self, py: Python<'_>, report: &str, timeout: f64) -> PyResult<Py<PyAny>> {
        let admin = self.0.source()?.owned_admin()?;
        let report: StreamingJobRunReport = serde_json::from_str(report).map_err(invalid)?;
        let within = Duration::try_from_secs_f64(timeout).map_err(invalid)?;
        Call::raw(async move { admin.job_lag(report, within).await }, |py, lag| lag.into_py_any(py)).wait(py)
    }

    /// Publish a run's status, and return the outcome.
    fn _publish_job(&self, py: Python<'_>, name: String, update: &str, timeout: f64) -> PyResult<Py<PyAny>> {
        let admin = self.0.source()?.owned_admin()?;
        let update: JobStatusUpdate = serde_json::from_str(update).map_err(invalid)?;
        let within = Duration::try_from_secs_f64(timeout).map_err(invalid)?.min(admin.timeout());
        let publishing = async move { admin.publish_job_status(&name, &update, within).await };
        Call::new(publishing, |py, published| json!(published).to_string().into_py_any(py)).wait(py)
    }

    /// Start to log in for publishing a job's status.
    fn _preconnect_job(&self, name: &str) -> PyResult<()> {
        self.0.source()?.admin()?.preconnect_job_status(name);
        Ok(())
    }

    /// Return whether a job may modify the consumer group with its name.
    fn _is_job_group(&self, py: Python<'_>, name: String, kind: String, is_legacy: bool) -> PyResult<Py<PyAny>> {
        let admin = self.0.source()?.owned_admin()?;
        let checking = async move { admin.is_job_group(&name, &kind, is_legacy).await };
        Call::new(checking, |py, is_own| is_own.into_py_any(py)).wait(py)
    }

    /// Delete a job from the cluster, or only check that this is allowed. Return the job, or null if there is none.
    fn _delete_job(&self, py: Python<'_>, name: String, outputs: bool, check_only: bool) -> PyResult<Py<PyAny>> {
        let admin = self.0.source()?.owned_admin()?;
        let deleting = async move {
            let deletion = admin.plan_job_deletion(&name, outputs).await?;
            let job = json!(deletion.as_ref().map(|deletion| &deletion.job)).to_string();
            if !check_only && let Some(deletion) = deletion {
                admin.delete_job(deletion).await?;
            }
            Ok::<_, StreamingJobDeletionError>(job)
        };

        let call = Call::raw(deleting, |py, result| match result {
            Ok(job) => job.into_py_any(py),
            Err(StreamingJobDeletionError::Client(error)) => Err(errors::client(error)),
            Err(StreamingJobDeletionError::Rejected(message)) => {
                Err(PyErr::from_value(names::errors::JobError.call(py, (message,))?))
            }
        });
        call.wait(py)
    }
}

/// Runs `strandline jobs delete --url`.
pub(crate) fn delete_with_database(
    config: Vec<(String, String)>,
    name: &str,
    outputs: bool,
    url: &str,
) -> Result<(), String> {
    Python::attach(|py| {
        let deleted = names::job_admin::delete_from_command.call(py, (config, name, outputs, url));
        deleted.map(drop).map_err(|error| error.value(py).to_string())
    })
}
