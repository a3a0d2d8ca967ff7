//! Handles for a cluster's brokers and the network between them: stop, start and fault injection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::{BrokerState, LinkFaults, LocalError};
use strandline_common::ids::NodeId;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::{ProcessLocal, arg, call, convert, errors};
use strandline_python_source::brokers::LocalBrokers;

use crate::cluster::request_fault::RequestFault;

/// A handle for controlling one broker of a `Cluster` and injecting faults into it.
///
/// Get one from `Cluster.brokers` or `Cluster.broker`.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster(brokers=3) as cluster:
/// ...     topic = cluster.create_topic("flights", replication_factor=3)
/// ...     cluster.brokers[1].kill()
/// ...     with cluster.producer(acks="all") as producer:
/// ...         offset = producer.send("flights", "still here").result().offset
/// ...     cluster.brokers[1].start()
/// ...     cluster.wait_healthy()
/// ...     print(offset, cluster.brokers[1].is_running)
/// 0 True
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Broker {
    inner: ProcessLocal<BrokerRef>,
}

struct BrokerRef {
    brokers: Arc<LocalBrokers>,
    id: NodeId,
}

impl Broker {
    pub(crate) fn new(brokers: Arc<LocalBrokers>, id: NodeId) -> Broker {
        Broker { inner: ProcessLocal::new("broker", BrokerRef { brokers, id }) }
    }

    pub(super) fn open(&self) -> PyResult<(&Arc<LocalBrokers>, NodeId)> {
        let BrokerRef { brokers, id } = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok((brokers, *id))
    }

    fn now(&self) -> PyResult<BrokerState> {
        let BrokerRef { brokers, id } = self.inner.get()?;
        brokers.local().state(*id).map_err(errors::local)
    }

    /// Runs an operation on this broker, and blocks until it completes.
    fn wait<F: Future<Output = Result<(), LocalError>> + Send + 'static>(
        &self,
        py: Python<'_>,
        act: impl FnOnce(Arc<LocalBrokers>, NodeId) -> F,
    ) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        let acting = Call::raw(act(brokers.clone(), id), |py, done: Result<(), LocalError>| {
            done.map_err(errors::local)?;
            Ok(py.None())
        });
        acting.uncancellable().wait(py).map(drop)
    }
}

#[pymethods]
impl Broker {
    /// The broker's node ID.
    #[getter]
    fn id(&self) -> PyResult<NodeId> {
        Ok(self.inner.get()?.id)
    }

    /// Whether the broker is running. A paused broker counts as running.
    #[getter]
    fn is_running(&self) -> PyResult<bool> {
        Ok(self.now()?.is_up())
    }

    /// The broker's state: `"running"`, `"paused"`, `"stopped"` or `"died"`.
    ///
    /// Both `stop` and `kill` result in `"stopped"`. `"died"` means that the broker exited unexpectedly.
    #[getter]
    fn state(&self) -> PyResult<String> {
        Ok(self.now()?.to_string())
    }

    /// The reason that the broker died, or `None` if it has not.
    #[getter]
    fn reason(&self) -> PyResult<Option<String>> {
        match self.now()? {
            BrokerState::Died { reason } => Ok(Some(reason)),
            _ => Ok(None),
        }
    }

    /// The broker's process ID, or `None` if it is not running in a separate process.
    #[getter]
    fn pid(&self) -> PyResult<Option<i32>> {
        let BrokerRef { brokers, id } = self.inner.get()?;
        brokers.local().pid(*id).map_err(errors::local)
    }

    /// The exit code of the broker process, or `-N` if signal `N` terminated it.
    ///
    /// `None` if the process is still running or the cluster does not use `isolation="process"`.
    #[getter]
    fn exit_code(&self) -> PyResult<Option<i32>> {
        let BrokerRef { brokers, id } = self.inner.get()?;
        brokers.local().exit_code(*id).map_err(errors::local)
    }

    /// The most recent log lines from the broker process, available even after it exits.
    ///
    /// Empty unless the cluster uses `isolation="process"`.
    #[getter]
    fn log(&self) -> PyResult<Vec<String>> {
        let BrokerRef { brokers, id } = self.inner.get()?;
        brokers.local().log(*id).map_err(errors::local)
    }

    /// Crash the broker, like `kill -9`.
    ///
    /// The broker stops responding immediately, without transferring leadership or closing its logs. With
    /// `isolation="process"`, this sends SIGKILL.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker is not running.
    fn kill(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().kill_broker(id).await })
    }

    /// Shut down the broker gracefully, transferring leadership and closing its logs.
    ///
    /// By the time this method returns, every broker that the controller can reach knows about the
    /// shutdown.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker is paused or not running.
    fn stop(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().stop_broker(id).await })
    }

    /// Restart a stopped broker with the same data and ports.
    ///
    /// Returns once the broker is serving requests. Call `Cluster.wait_healthy` to wait for its replicas to
    /// catch up.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker is already running.
    fn start(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().start_broker(id).await })
    }

    /// Respond to matching requests with an error, to test how clients handle it.
    ///
    /// The errors are regular Kafka responses, so this works with any client. A produce request with
    /// `acks=0` has no response, so its connection is closed instead. Inter-broker requests are not
    /// affected. The fault is cleared when the broker stops.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka API name, such as `"Produce"`, `"Fetch"` or `"OffsetCommit"`.
    /// error : str or int
    ///     Kafka error name or code, such as `"NOT_ENOUGH_REPLICAS"`.
    /// times : int, optional
    ///     Number of requests to affect. By default, the fault lasts until you end it.
    /// topic : str or Topic, optional
    ///     Fail only the part of each request that involves this topic, and execute the rest. A fetch
    ///     matches only if it would return data from the topic.
    /// client_id : str, optional
    ///     Match only requests from this client ID.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     A handle for waiting on the fault or ending it.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If the API or error name is unknown.
    /// InvalidRequestError
    ///     If the API's response has no error field, or if you pass `topic` for an API that does not report
    ///     errors per topic.
    /// RuntimeError
    ///     If the broker is not running.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster:
    /// ...     topic = cluster.create_topic("flights")
    /// ...     fault = cluster.brokers[0].fail_requests("Produce", error="NOT_ENOUGH_REPLICAS", times=3)
    /// ...     with cluster.producer() as producer:
    /// ...         offset = producer.send("flights", "at the fourth try").result().offset
    /// ...     fault.wait()
    /// ...     print(offset, fault.remaining)
    /// 0 0
    #[pyo3(signature = (api, error, times=None, topic=None, client_id=None))]
    fn fail_requests(
        &self,
        py: Python<'_>,
        api: &str,
        error: &Bound<'_, PyAny>,
        times: Option<u64>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        client_id: Option<String>,
    ) -> PyResult<RequestFault> {
        RequestFault::new(py, self.open()?, api, error, times, (topic, client_id))
    }

    /// Wait until the broker has stopped, been killed or died.
    ///
    /// Parameters
    /// ----------
    /// timeout : float, str or timedelta, default 30.0
    ///     Maximum time to wait, in seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     If the timeout expires.
    #[pyo3(signature = (timeout=30.0))]
    fn wait_down(&self, py: Python<'_>, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        let (brokers, id) = self.open()?;
        let brokers = brokers.clone();
        runtime::wait(py, async move { brokers.local().wait_down(id, within).await })?.map_err(errors::local)
    }

    /// Freeze the broker until `resume` is called.
    ///
    /// A paused broker neither sends nor receives data. With `isolation="process"`, this sends SIGSTOP.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker is not running.
    fn pause(&self) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        brokers.local().pause_broker(id).map_err(errors::local)
    }

    /// Resume a paused broker.
    fn resume(&self) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        brokers.local().resume_broker(id).map_err(errors::local)
    }

    fn __repr__(&self) -> PyResult<String> {
        let process = self.pid()?.map(|pid| format!(" in process {pid}")).unwrap_or_default();
        Ok(format!("<Broker {}, {}{process}>", self.id()?, self.now()?))
    }
}

/// Fault injection for the network between brokers, available as `Cluster.network`.
///
/// As with TCP, data sent over a blocked link is delivered once the link is restored. Client
/// connections are not affected.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster(brokers=3) as cluster:
/// ...     cluster.network.partition({0}, {1, 2})
/// ...     cluster.network.heal()
/// ...     cluster.wait_healthy()
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Network {
    inner: ProcessLocal<Arc<LocalBrokers>>,
}

impl Network {
    pub(crate) fn new(brokers: Arc<LocalBrokers>) -> Network {
        Network { inner: ProcessLocal::new("network", brokers) }
    }

    fn open(&self) -> PyResult<&Arc<LocalBrokers>> {
        let brokers = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok(brokers)
    }

    /// Changes the link faults, and waits until all brokers apply them.
    fn change(&self, py: Python<'_>, change: impl FnOnce(&mut LinkFaults) + Send + 'static) -> PyResult<()> {
        let local = self.open()?.local().clone();
        let changing = async move { local.change_links(change).await };
        Call::raw(changing, call::nothing).uncancellable().wait(py).map(drop)
    }
}

#[pymethods]
impl Network {
    /// Create a network partition between groups of brokers.
    ///
    /// Links within a group are unchanged, as are the links of brokers that you do not list.
    ///
    /// Parameters
    /// ----------
    /// *groups : set of int
    ///     Node IDs on each side of the partition. For example, `partition({0}, {1, 2})` isolates broker 0.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If a node ID is unknown or appears in more than one group.
    #[pyo3(signature = (*groups))]
    fn partition(&self, py: Python<'_>, groups: Vec<BTreeSet<NodeId>>) -> PyResult<()> {
        let brokers = self.open()?;
        let known = brokers.local().ids();
        let mut seen = BTreeSet::new();
        for id in groups.iter().flatten() {
            if !known.contains(id) {
                return Err(PyValueError::new_err(format!("there is no broker {id}: the brokers are {known:?}")));
            }
            if !seen.insert(*id) {
                return Err(PyValueError::new_err(format!(
                    "broker {id} is in two groups: each broker can be in only one"
                )));
            }
        }

        self.change(py, move |links| links.partition(&groups))
    }

    /// Block requests from one broker to another, in one direction only.
    ///
    /// Parameters
    /// ----------
    /// sender : int
    ///     Node ID of the broker whose requests are blocked.
    /// receiver : int
    ///     Node ID of the broker that stops receiving them.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If a node ID is unknown.
    fn block(&self, py: Python<'_>, sender: NodeId, receiver: NodeId) -> PyResult<()> {
        let brokers = self.open()?;
        let known = brokers.local().ids();
        if let Some(id) = [sender, receiver].iter().find(|id| !known.contains(id)) {
            return Err(PyValueError::new_err(format!("there is no broker {id}: the brokers are {known:?}")));
        }
        self.change(py, move |links| links.block(sender, receiver))
    }

    /// Add latency to all traffic between brokers.
    ///
    /// Latency slows down controller elections. For delays over 100 ms, set
    /// `controller.quorum.fetch.timeout.ms` and `controller.quorum.election.timeout.ms` to many times the
    /// delay.
    ///
    /// Parameters
    /// ----------
    /// seconds : float, str or timedelta
    ///     Latency to add, or 0 to remove it.
    fn delay(&self, py: Python<'_>, #[pyo3(from_py_with = arg::seconds)] seconds: f64) -> PyResult<()> {
        let delay = convert::timeout(Some(seconds))?.unwrap_or(Duration::ZERO);
        self.change(py, move |links| links.delay(delay))
    }

    /// Randomly drop connections between brokers.
    ///
    /// Parameters
    /// ----------
    /// probability : float
    ///     Probability, from 0 to 1, of dropping a connection each time a broker writes to it.
    fn drop(&self, py: Python<'_>, probability: f64) -> PyResult<()> {
        if !(0.0..=1.0).contains(&probability) {
            return Err(PyValueError::new_err(format!("probability is {probability}: it must be from 0 to 1")));
        }
        self.change(py, move |links| links.set_break_rate(probability))
    }

    /// Restore all links, and stop adding latency and dropping connections.
    fn heal(&self, py: Python<'_>) -> PyResult<()> {
        self.change(py, LinkFaults::heal)
    }
}
