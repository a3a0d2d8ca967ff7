//! A client for an external cluster. It offers the same producers, consumers, topics and admin client as an embedded
//! [`Cluster`].
//!
//! [`Cluster`]: crate::cluster::Cluster

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple, PyType};
use strandline_config::ConfigScope;
use strandline_python_names as names;
use strandline_python_records::consumer::{AsyncConsumer, Consumer, ConsumerSpec};
use strandline_python_records::producer::{AsyncProducer, Producer};
use strandline_python_records::queue;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::closing::CloseCause;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::kinds::TopicsArgument;
use strandline_python_runtime::lost_records::Reporting;
use strandline_python_runtime::tokens::PyTokenProvider;
use strandline_python_runtime::{ProcessLocal, arg, convert, kinds};
use strandline_python_source::brokers::UncleanStopError;
use strandline_python_source::settings::Config;
use strandline_python_source::{CLOSE_CLIENTS, ClusterSource, PickleReduction, SourceHandle, store_keys};

use crate::clients::admin::{Admin, AsyncAdmin};
use crate::clients::console::Console;
use crate::clients::factories::creates_clients;
use crate::clients::topic::Topic;
use crate::clients::{diff, doctor, new_topics};

/// A client for any Kafka-compatible cluster, returned by `connect`.
///
/// It offers the same producer, consumer, topic and admin APIs as an embedded `Cluster`.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
/// ...     _ = client.create_topic("orders")
/// ...     client.topics()
/// ['orders']
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Client {
    source: ProcessLocal<Arc<ClusterSource>>,
}

/// Connect to a running Strandline or Apache Kafka cluster.
///
/// Connections are opened lazily, on the first request. Everything that you create from the client
/// inherits the relevant settings: for example, `acks` applies to producers and `group_id` to
/// consumers. Config names from confluent-kafka, kafka-python and aiokafka are also accepted.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// schema_registry : str, list of str or dict, optional
///     Schema registry URL, such as `"https://user:password@registry:8081"`, or a dict of Confluent
///     client settings such as `url`, `basic.auth.user.info`, `bearer.auth.token` and
///     `ssl.ca.location`. The Kafka client's TLS settings apply unless the dict has its own. Defaults
///     to `schema.registry.url` in `config`.
/// store : str, path-like or dict, optional
///     The brokers' `object.store.url`, such as `"s3://BUCKET/PREFIX"`, or a dict with `url` and
///     options such as `aws_endpoint`. Options are also read from the environment. When set, scans read
///     tiered segments directly from the object store instead of through the brokers.
/// config : dict or path-like, optional
///     Client configuration, as a dict of Kafka config names or the path to a properties file. Settings
///     meant for other programs are ignored with a warning.
/// **configs : ConfigValue
///     Client configuration as keyword arguments, with underscores instead of dots. Use
///     `security_protocol`, `ssl_*` and `sasl_*` for TLS and authentication.
///     `sasl_oauth_token_provider` accepts a function that returns a token or a `(token, expiry)`
///     tuple.
///
/// Returns
/// -------
/// Client
///     The client. Use it as a context manager to close its producers and consumers on exit.
///
/// Raises
/// ------
/// InvalidConfigError
///     If a config name is unknown or its value is invalid. Also raised if a setting from another
///     client library is unsupported and cannot safely be ignored.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     with sl.connect(cluster.bootstrap_servers, client_id="tour") as client:
/// ...         client.create_topic("flights", num_partitions=2).name
/// 'flights'
#[pyfunction]
#[pyo3(signature = (bootstrap_servers=None, *, schema_registry=None, store=None, config=None, **configs))]
pub(crate) fn connect(
    py: Python<'_>,
    bootstrap_servers: Option<&Bound<'_, PyAny>>,
    schema_registry: Option<&Bound<'_, PyAny>>,
    store: Option<&Bound<'_, PyAny>>,
    config: Option<Config<'_>>,
    configs: Option<&Bound<'_, PyDict>>,
) -> PyResult<Client> {
    let mut services = schema_registry.map(registry_keys).transpose()?.unwrap_or_default();
    services.extend(store.map(store_keys).transpose()?.unwrap_or_default());
    let source =
        ClusterSource::with_services(py, ConfigScope::Client, bootstrap_servers, services, config.as_deref(), configs)?;
    Ok(Client::new(source))
}

/// Converts the `schema_registry` argument (URLs or a dict) to client settings.
fn registry_keys(argument: &Bound<'_, PyAny>) -> PyResult<Vec<(String, String)>> {
    let Ok(dict) = argument.cast::<PyDict>() else {
        let url = convert::config_value("schema_registry", argument)?;
        return Ok(vec![("schema.registry.url".to_owned(), url)]);
    };
    let pairs = dict.iter().map(|(key, value)| {
        let key: String = key.extract()?;
        let dotted = key.replace('_', ".");
        let value = convert::config_value(&key, &value)?;
        Ok((format!("schema.registry.{}", dotted.trim_start_matches("schema.registry.")), value))
    });
    pairs.collect()
}

/// Converts the `store` argument (a URL, path or dict) to client settings.
fn store_keys(argument: &Bound<'_, PyAny>) -> PyResult<Vec<(String, String)>> {
    let Ok(dict) = argument.cast::<PyDict>() else {
        return store_keys::client_keys(&kinds::path("store", argument)?.to_string_lossy(), []);
    };
    let mut options: BTreeMap<String, String> = dict.extract()?;
    match options.remove("url") {
        Some(url) => store_keys::client_keys(&url, options),
        None => Err(PyValueError::new_err(
            "store has no url: add the brokers' object.store.url, such as s3://BUCKET/FOLDER",
        )),
    }
}

impl Client {
    pub(crate) fn new(source: Arc<ClusterSource>) -> Client {
        Client { source: ProcessLocal::new("client", source) }
    }

    pub(crate) fn source(&self) -> PyResult<&Arc<ClusterSource>> {
        self.source.get()
    }

    fn closing(&self, py: Python<'_>, cause: CloseCause) -> PyResult<Call> {
        let source = self.source.get()?.clone();
        let reporting = Reporting::of_close(py, cause)?;
        let callbacks = source.begin_close(py, cause)?;

        let closed = source.clone();
        let closing = async move {
            source.close(CLOSE_CLIENTS).await;
            source.release().await
        };
        let closing = Call::raw(closing, move |py, released: Result<(), UncleanStopError>| {
            closed.end_close(py, reporting)?;
            released?;
            Ok(py.None())
        });
        Ok(closing.uncancellable().after_callbacks(callbacks))
    }
}

creates_clients!(Client);

#[pymethods]
impl Client {
    #[staticmethod]
    fn _of(source: &SourceHandle) -> Client {
        Client { source: ProcessLocal::new("client", source.0.clone()) }
    }

    #[classmethod]
    #[pyo3(name = "_at", signature = (bootstrap, config, tokens=None))]
    fn at(
        _class: &Bound<'_, PyType>,
        py: Python<'_>,
        bootstrap: String,
        config: Vec<(String, String)>,
        tokens: Option<Bound<'_, PyAny>>,
    ) -> PyResult<Client> {
        let tokens = tokens.map(|tokens| PyTokenProvider::new("oauth_cb", &tokens)).transpose()?;
        Ok(Client { source: ProcessLocal::new("client", ClusterSource::new(py, bootstrap, config, None, tokens)?) })
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<PickleReduction<'py>> {
        let source = slf.get().source.get()?;
        let place = (source.bootstrap(), source.config().to_vec(), source.token_provider(slf.py()));
        Ok((slf.get_type().getattr("_at")?, place.into_pyobject(slf.py())?))
    }

    /// The bootstrap servers, as comma-separated `host:port` addresses.
    #[getter]
    fn bootstrap_servers(&self) -> PyResult<String> {
        Ok(self.source.get()?.bootstrap())
    }

    /// Close all producers and consumers created by this client.
    ///
    /// Like `Producer.close`, this raises the failed sends that you have not checked. Calling this method again
    /// has no effect.
    pub(crate) fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.closing(py, CloseCause::Call)?.wait(py).map(drop)
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.closing(py, CloseCause::of_block(_exception))?.wait(py).map(drop)
    }

    fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
        Coroutine::for_aenter("Client.__aenter__", slf)
    }

    /// Closes the client as `close` does, without blocking the event loop.
    #[pyo3(signature = (*_exception))]
    fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
        Ok(slf.get().closing(slf.py(), CloseCause::of_block(_exception))?.later("Client.__aexit__", slf))
    }

    fn __getattr__(&self, py: Python<'_>, name: &str) -> PyResult<()> {
        strandline_python_records::advice::missing(py, "Client", name)
    }

    fn __repr__(&self) -> PyResult<String> {
        Ok(format!("<Client of {}>", self.source.get()?.bootstrap()))
    }

    /// Returns the HTML for notebooks: the cluster's topics.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::scan_html::cluster.call(slf.py(), (slf,))
    }
}
