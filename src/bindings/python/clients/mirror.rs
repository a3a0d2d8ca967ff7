//! The native part of `strandline/mirror.py`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_admin::Admin;
use strandline_config::ConfigScope;
use strandline_mirror::{DeletedRecordPolicy, Mirror, MirrorError, Options, Run, Start, Status, failover};
use strandline_network::NetworkClient;
use strandline_python_names as names;
use strandline_python_runtime::{self as runtime, convert, errors};
use strandline_python_source::SourceHandle;
use tokio::task::JoinHandle;

/// Each topic's state, lag and error message, and the total number of records copied.
type Counts = (BTreeMap<String, (&'static str, i64, Option<String>)>, u64);
/// Each topic's failover offsets, whether each group exists on the target, and the items that are not mirrored.
type Details = (BTreeMap<String, Vec<i64>>, BTreeMap<String, bool>, Vec<String>);
type Running = (Arc<Run>, JoinHandle<Result<(), MirrorError>>);

/// A mirror with connections of its own, for one call or one run.
#[pyclass(frozen, module = "strandline._strandline")]
pub(crate) struct NativeMirror {
    mirror: Arc<Mirror>,
    running: Mutex<Option<Running>>,
}

fn network(py: Python<'_>, handle: &SourceHandle) -> PyResult<Arc<NetworkClient>> {
    let values = handle.0.values(py, ConfigScope::Admin, None, None, &[])?;
    Ok(Admin::new(handle.0.connector()?, &values).map_err(errors::client)?.network().clone())
}

fn exception(py: Python<'_>, error: MirrorError) -> PyErr {
    let topics = if let MirrorError::Topics(topics) = &error { topics.clone() } else { BTreeMap::new() };
    names::mirror::MirrorError.call(py, (error.to_string(), topics)).map_or_else(|failed| failed, PyErr::from_value)
}

fn counts(status: Status) -> Counts {
    let topics = status.topics.into_iter();
    let topics =
        topics.map(|(name, topic)| (name, (topic.state.name(), topic.lag, topic.state.failure().map(str::to_owned))));
    (topics.collect(), status.copied_records)
}

#[pymethods]
impl NativeMirror {
    #[new]
    fn new(
        py: Python<'_>,
        clusters: (PyRef<'_, SourceHandle>, PyRef<'_, SourceHandle>),
        topics: Option<Vec<String>>,
        start: &Bound<'_, PyAny>,
        config: Option<&Bound<'_, PyDict>>,
        parts: (bool, bool, bool),
        skip_deleted: bool,
    ) -> PyResult<NativeMirror> {
        let start = match start.extract::<String>().as_deref() {
            Ok("earliest") => Start::Earliest,
            Ok("latest") => Start::Latest,
            _ => Start::Time(convert::timestamp(start)?),
        };
        let config = convert::configs(config, None)?.into_iter().collect();
        let (copies_groups, copies_schemas, copies_acls) = parts;
        let deleted_records = if skip_deleted { DeletedRecordPolicy::Skip } else { DeletedRecordPolicy::Fail };
        let options = Options { topics, start, config, copies_groups, copies_schemas, copies_acls, deleted_records };
        let mirror = Mirror::new(network(py, &clusters.0)?, network(py, &clusters.1)?, options);
        Ok(NativeMirror { mirror, running: Mutex::default() })
    }

    /// Create the topics, and copy in the background.
    fn begin(&self, py: Python<'_>, is_once: bool) -> PyResult<()> {
        let run = Arc::new(runtime::wait(py, self.mirror.begin())?.map_err(|error| exception(py, error))?);
        let copying = run.clone();
        *self.running.lock() = Some((run, runtime::handle()?.spawn(async move { copying.run(is_once).await })));
        Ok(())
    }

    /// Return the counts of the run, and whether they are its last ones.
    fn progress(&self) -> PyResult<(Counts, bool)> {
        let running = self.running.lock();
        let (run, task) = running.as_ref().ok_or_else(|| errors::closed("mirror"))?;
        let is_last = task.is_finished();
        Ok((counts(run.status()), is_last))
    }

    /// Return when a slow fetch or append last advanced, in seconds on a monotonic clock; 0 if none has.
    fn last_transfer(&self) -> f64 {
        self.running.lock().as_ref().map_or(0.0, |(run, _)| run.last_transfer().as_secs_f64())
    }

    /// Return when the run last completed a round, in milliseconds since the epoch; 0 if it has not.
    fn last_round(&self) -> i64 {
        self.running.lock().as_ref().map_or(0, |(run, _)| run.status().last_round_at)
    }

    /// End the run, and raise its error.
    fn end(&self, py: Python<'_>) -> PyResult<()> {
        let Some((_, task)) = self.running.lock().take() else { return Ok(()) };
        task.abort();
        match runtime::wait(py, task)? {
            Err(error) if error.is_cancelled() => Ok(()),
            Err(panic) => Err(exception(py, MirrorError::Clusters(panic.to_string()))),
            Ok(result) => result.map_err(|error| exception(py, error)),
        }
    }

    /// Return the counts and the details that both clusters report.
    fn status(&self, py: Python<'_>) -> PyResult<(Counts, Details)> {
        let status = runtime::wait(py, self.mirror.status())?.map_err(|error| exception(py, error))?;
        let details = (status.failovers.clone(), status.summary.groups.clone(), status.summary.omissions.clone());
        Ok((counts(status), details))
    }

    /// Promote the topics, and return their names and what is not copied.
    fn promote(&self, py: Python<'_>, timeout: f64) -> PyResult<(Vec<String>, Vec<String>)> {
        let timeout =
            Duration::try_from_secs_f64(timeout).map_err(|error| errors::invalid(format!("timeout: {error}")))?;
        let promoted = runtime::wait(py, self.mirror.promote(timeout))?.map_err(|error| exception(py, error))?;
        Ok((promoted.topics, promoted.summary.omissions))
    }

    /// Make mirror topics writable, and return their names.
    #[staticmethod]
    fn failover(py: Python<'_>, target: PyRef<'_, SourceHandle>, topics: Option<Vec<String>>) -> PyResult<Vec<String>> {
        let target = network(py, &target)?;
        let stopped = runtime::wait(py, failover(target.clone(), topics.as_deref()));
        target.close();
        stopped?.map_err(|error| exception(py, error))
    }
}
