//! A client of a cluster that runs elsewhere: it has the same producers, consumers, topics and admin client as a
//! [`Cluster`] in this process.
//!
//! [`Cluster`]: crate::cluster::Cluster

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple, PyType};
use strandline_config::Scope;
use strandline_python_names as names;
use strandline_python_records::consumer::{AsyncConsumer, Consumer, ConsumerSpec};
use strandline_python_records::producer::{AsyncProducer, Producer};
use strandline_python_records::queue;
use strandline_python_runtime::call::{Call, nothing};
use strandline_python_runtime::closing::Ending;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_runtime::kinds::Topics;
use strandline_python_runtime::tokens::Provider;
use strandline_python_runtime::{Home, arg, convert, kinds};
use strandline_python_source::settings::Config;
use strandline_python_source::{CLOSE_CLIENTS, Reduced, Source, SourceHandle, store_keys};

use crate::clients::admin::{Admin, AsyncAdmin};
use crate::clients::console::Console;
use crate::clients::factories::creates_clients;
use crate::clients::topic::Topic;
use crate::clients::{diff, doctor, new_topics};

/// A client of any Kafka cluster; created by `connect`.
///
/// It has the same producers, consumers, topics and admin client as a `Cluster`.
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
    source: Home<Arc<Source>>,
}

/// Create a client of a Kafka cluster that runs elsewhere. The first request opens the first connection.
///
/// Parameters
/// ----------
/// bootstrap_servers : str or list of str, optional
///     Addresses of brokers: `"host:port"`, several joined by commas or in a list. By default those in `config`.
/// schema_registry : str, list of str or dict, optional
///     The URL of the schema registry for `scan(value_format="schema")` and its relatives, as in
///     `"https://user:password@registry:8081"`; or a dict with the keys of Confluent's clients: `url`,
///     `basic.auth.user.info`, `bearer.auth.token`, `ssl.ca.location`, ... Without `ssl` keys of its own, it has those of
///     the Kafka client. By default the `schema.registry.url` in `config`.
/// store : str, path-like or dict, optional
///     The object store of the brokers (`object.store.url`), from which scans read remote records of tiered topics
///     themselves: `"s3://BUCKET/FOLDER"`; or a dict with the `url` and options such as `aws_endpoint`. Those in the
///     environment apply too. By default, remote records come through the brokers.
/// config : dict or path-like, optional
///     The settings of the client by Kafka's names, or the path of a properties file with them. Settings for other
///     programs have no effect, and a warning names them.
/// **configs
///     The same as keywords with underscores (`client_id="tour"`). Each setting applies to everything of its kind that is
///     created from the client: `acks` to producers, `group_id` to consumers. `security_protocol`, `ssl_...` and
///     `sasl_...` are for TLS and authentication. The names and dicts of confluent-kafka, kafka-python and aiokafka work too.
///     `sasl_oauth_token_provider` is a function that returns a token, or a tuple of the token and its expiry.
///
/// Raises
/// ------
/// InvalidConfigError
///     If a key is unknown, a value is invalid, or a setting of another client would change what this one returns.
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
    let source = Source::with_services(py, Scope::Client, bootstrap_servers, services, config.as_deref(), configs)?;
    Ok(Client { source: Home::new("client", source) })
}

/// Returns the config keys of a schema registry from the forms that Python callers use.
fn registry_keys(given: &Bound<'_, PyAny>) -> PyResult<Vec<(String, String)>> {
    let Ok(dict) = given.cast::<PyDict>() else {
        let url = convert::config_value("schema_registry", given)?;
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

/// Returns the config keys of an object store from the forms that Python callers use.
fn store_keys(given: &Bound<'_, PyAny>) -> PyResult<Vec<(String, String)>> {
    let Ok(dict) = given.cast::<PyDict>() else {
        return store_keys::client_keys(&kinds::path("store", given)?.to_string_lossy(), []);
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
    pub(crate) fn source(&self) -> PyResult<&Arc<Source>> {
        self.source.get()
    }

    fn closing(&self, py: Python<'_>, ending: Ending) -> PyResult<Call> {
        let source = self.source.get()?.clone();
        let callbacks = source.begin_close(py, ending)?;
        Ok(Call::raw(async move { source.close(CLOSE_CLIENTS).await }, nothing).whole().after(callbacks))
    }
}

creates_clients!(Client);

#[pymethods]
impl Client {
    #[staticmethod]
    fn _of(source: &SourceHandle) -> Client {
        Client { source: Home::new("client", source.0.clone()) }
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
        let tokens = tokens.map(|tokens| Provider::new("oauth_cb", &tokens)).transpose()?;
        Ok(Client { source: Home::new("client", Source::new(py, bootstrap, config, None, tokens)?) })
    }

    fn __reduce__<'py>(slf: &Bound<'py, Self>) -> PyResult<Reduced<'py>> {
        let source = slf.get().source.get()?;
        let place = (source.bootstrap(), source.config().to_vec(), source.token_provider(slf.py()));
        Ok((slf.get_type().getattr("_at")?, place.into_pyobject(slf.py())?))
    }

    /// The addresses of the cluster: `host:port,...`.
    #[getter]
    fn bootstrap_servers(&self) -> PyResult<String> {
        Ok(self.source.get()?.bootstrap())
    }

    /// Close the producers and consumers that this client created; a second call does nothing.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.closing(py, Ending::Call)?.wait(py).map(drop)
    }

    fn __enter__(slf: Py<Self>) -> Py<Self> {
        slf
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&self, py: Python<'_>, _exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        self.closing(py, Ending::of_block(_exception))?.wait(py).map(drop)
    }

    fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
        Coroutine::enters("Client.__aenter__", slf)
    }

    /// Closes the client as `close` does, without blocking the event loop.
    #[pyo3(signature = (*_exception))]
    fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> PyResult<Coroutine> {
        Ok(slf.get().closing(slf.py(), Ending::of_block(_exception))?.later("Client.__aexit__", slf))
    }

    fn __repr__(&self) -> PyResult<String> {
        Ok(format!("<Client of {}>", self.source.get()?.bootstrap()))
    }

    /// Returns the HTML for notebooks: the cluster's topics.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        names::scan_html::cluster.call(slf.py(), (slf,))
    }
}
