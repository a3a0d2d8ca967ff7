//! The web console for a cluster, served from this process.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use strandline_admin::Admin;
use strandline_cluster::LocalControl;
use strandline_config::ConfigScope;
use strandline_console::clients::PushedMetrics;
use strandline_console::control::ClusterControl;
use strandline_console::{Options, serve};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::{Call, nothing};
use strandline_python_runtime::{Close, ProcessLocal, errors};
use strandline_python_source::time::ClusterTime;
use strandline_python_source::{ClusterSource, OpenConsole};

/// The timeout for the console's requests to the cluster. It is short, so that the page can show an error promptly.
const TIMEOUT: (&str, &str) = ("default.api.timeout.ms", "10000");

/// A running web console, returned by `Cluster.console` or `Client.console`.
///
/// Notebooks display the console inline. It runs until you call `close()`, leave its `with` block, or
/// close its cluster or client.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster, cluster.console() as console:
/// ...     print(console.url)
/// http://127.0.0.1:...
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Console {
    inner: ProcessLocal<ConsoleState>,
}

struct ConsoleState {
    open: Arc<OpenConsole>,
    _source: Arc<ClusterSource>,
}

impl Console {
    /// Starts the console on `listen` (`host:port`).
    pub(crate) fn open(
        py: Python<'_>,
        source: &Arc<ClusterSource>,
        listen: &str,
        allow_changes: bool,
    ) -> PyResult<Console> {
        let invalid_address =
            || errors::invalid(format!("listen is {listen:?}: it must be 'host:port', such as '127.0.0.1:0'"));
        let (host, port) = listen.rsplit_once(':').ok_or_else(invalid_address)?;
        let port: u16 = port.parse().map_err(|_| invalid_address())?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();

        let values = source.values(py, ConfigScope::Admin, None, None, &[TIMEOUT])?;
        let admin = Admin::new(source.connector()?, &values).map_err(errors::client)?;

        let control = source.brokers().map(|brokers| {
            let clock = match brokers.time() {
                ClusterTime::System => None,
                ClusterTime::Manual(clock) => Some(clock.clone()),
            };
            Arc::new(LocalControl::new(brokers.local().clone(), clock))
        });
        let options = Options {
            can_change: allow_changes,
            control: control.clone().map(|control| control as Arc<dyn ClusterControl>),
            registry: source.registry().cloned(),
            pushed: control.map(|control| control as Arc<dyn PushedMetrics>),
        };

        let served = runtime::wait(py, async move { serve(admin, options, &host, port).await })??;
        let open = Arc::new(OpenConsole { url: served.url().to_owned(), server: Mutex::new(Some(served)) });
        source.keep_console(&open)?;
        Ok(Console { inner: ProcessLocal::new("console", ConsoleState { open, _source: source.clone() }) })
    }
}

#[pymethods]
impl Console {
    /// The console's URL.
    #[getter]
    fn url(&self) -> PyResult<&str> {
        Ok(&self.inner.get()?.open.url)
    }

    /// Stop the console.
    ///
    /// Calling this method again has no effect.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let open = self.inner.get()?.open.clone();
        Call::raw(open.close(Duration::ZERO), nothing).uncancellable().wait(py).map(drop)
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.close(py)
    }

    fn __repr__(&self) -> PyResult<String> {
        let ConsoleState { open, .. } = self.inner.get()?;
        let state = if open.is_closed() { ", closed" } else { "" };
        Ok(format!("<Console at {}{state}>", open.url))
    }

    /// Returns the HTML for notebooks: the page in a frame.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::html::console.call(slf.py(), (slf,))
    }
}
