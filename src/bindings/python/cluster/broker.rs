//! The brokers of a cluster and the network between them: stop, start and fault injection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::{BrokerState, Links, LocalError};
use strandline_common::ids::NodeId;
use strandline_python_runtime as runtime;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::{Home, arg, call, convert, errors};
use strandline_python_source::brokers::Brokers;

use crate::cluster::request_fault::RequestFault;

/// One broker of a cluster; `cluster.brokers[0]`.
///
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
    inner: Home<(Arc<Brokers>, NodeId)>,
}

impl Broker {
    pub(crate) fn new(brokers: Arc<Brokers>, id: NodeId) -> Broker {
        Broker { inner: Home::new("broker", (brokers, id)) }
    }

    pub(super) fn open(&self) -> PyResult<(&Arc<Brokers>, NodeId)> {
        let (brokers, id) = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok((brokers, *id))
    }

    fn now(&self) -> PyResult<BrokerState> {
        let (brokers, id) = self.inner.get()?;
        brokers.local().state(*id).map_err(errors::local)
    }

    /// Runs a change of this broker to its end.
    fn wait<F: Future<Output = Result<(), LocalError>> + Send + 'static>(
        &self,
        py: Python<'_>,
        act: impl FnOnce(Arc<Brokers>, NodeId) -> F,
    ) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        let acting = Call::raw(act(brokers.clone(), id), |py, done: Result<(), LocalError>| {
            done.map_err(errors::local)?;
            Ok(py.None())
        });
        acting.whole().wait(py).map(drop)
    }
}

#[pymethods]
impl Broker {
    /// Its node id.
    #[getter]
    fn id(&self) -> PyResult<NodeId> {
        Ok(self.inner.get()?.1)
    }

    /// Whether the broker runs; a paused broker counts as running.
    #[getter]
    fn is_running(&self) -> PyResult<bool> {
        Ok(self.now()?.is_up())
    }

    /// The broker's state: `"running"`, `"paused"`, `"stopped"` (also after `kill`), or `"died"` if it ended
    /// unexpectedly.
    #[getter]
    fn state(&self) -> PyResult<String> {
        Ok(self.now()?.to_string())
    }

    /// Why the broker died; `None` if it did not.
    #[getter]
    fn reason(&self) -> PyResult<Option<String>> {
        match self.now()? {
            BrokerState::Died { reason } => Ok(Some(reason)),
            _ => Ok(None),
        }
    }

    /// The id of the broker's process; `None` if it has no process of its own, or does not run.
    #[getter]
    fn pid(&self) -> PyResult<Option<i32>> {
        let (brokers, id) = self.inner.get()?;
        brokers.local().pid(*id).map_err(errors::local)
    }

    /// The exit status of the broker's process, as in `subprocess`: the exit code, or the negative number of the signal
    /// that ended it. `None` if the broker has no process of its own, or the process still runs.
    #[getter]
    fn exit_code(&self) -> PyResult<Option<i32>> {
        let (brokers, id) = self.inner.get()?;
        brokers.local().exit_code(*id).map_err(errors::local)
    }

    /// The last lines of the log of the broker's process, also after its end; empty if it has no process of its own.
    #[getter]
    fn log(&self) -> PyResult<Vec<String>> {
        let (brokers, id) = self.inner.get()?;
        brokers.local().log(*id).map_err(errors::local)
    }

    /// End the broker at once, as `kill -9` would: it answers nothing more, hands over no partition and closes no
    /// log.
    ///
    /// A broker in a process of its own gets SIGKILL.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker does not run.
    fn kill(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().kill_broker(id).await })
    }

    /// Stop the broker cleanly: other brokers first take over its partitions, and it closes its logs.
    ///
    /// When this returns, the other brokers know that it has stopped, if a controller can reach them.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker does not run, or is paused.
    fn stop(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().stop_broker(id).await })
    }

    /// Start the broker again, with its data and on its ports; it serves requests when this returns.
    ///
    /// Its replicas catch up afterwards: `cluster.wait_healthy()` waits for that.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker runs.
    fn start(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().start_broker(id).await })
    }

    /// Refuse requests of one API with an error, to test how clients handle it.
    ///
    /// Each response has the format of its API, so any client understands it. Requests between brokers are not
    /// affected. A produce request with `acks=0` has no response: its connection is closed instead. All faults end when
    /// the broker ends.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka's name of the API: "Produce", "Fetch", "Metadata", ...
    /// error : str or int
    ///     Kafka's name of the error, or its code.
    /// times : int, optional
    ///     The number of requests to refuse; by default all.
    /// topic : str or Topic, optional
    ///     Refuse only the part of a request that concerns this topic, and execute the rest. A fetch request concerns a
    ///     topic if its response has data of it.
    /// client_id : str, optional
    ///     Refuse only requests of this client.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     It has the number of remaining requests, and can wait for the last one.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If a name is unknown.
    /// InvalidRequestError
    ///     If the API's response has no field for an error, or none for the error of one topic.
    /// RuntimeError
    ///     If the broker does not run.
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

    /// Wait until the broker no longer runs, because it was stopped or killed, or has died.
    ///
    /// Parameters
    /// ----------
    /// timeout : float, str or timedelta, default 30.0
    ///     In seconds.
    ///
    /// Raises
    /// ------
    /// TimeoutError
    ///     After `timeout`.
    #[pyo3(signature = (timeout=30.0))]
    fn wait_down(&self, py: Python<'_>, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        let (brokers, id) = self.open()?;
        let brokers = brokers.clone();
        runtime::wait(py, async move { brokers.local().wait_down(id, within).await })?.map_err(errors::local)
    }

    /// Freeze the broker until `resume`, as SIGSTOP would: it neither sends nor receives.
    ///
    /// A broker in a process of its own gets SIGSTOP.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the broker does not run.
    fn pause(&self) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        brokers.local().pause_broker(id).map_err(errors::local)
    }

    /// End a pause.
    fn resume(&self) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        brokers.local().resume_broker(id).map_err(errors::local)
    }

    fn __repr__(&self) -> PyResult<String> {
        let process = self.pid()?.map(|pid| format!(" in process {pid}")).unwrap_or_default();
        Ok(format!("<Broker {}, {}{process}>", self.id()?, self.now()?))
    }
}

/// The network between the brokers of a cluster; `cluster.network`.
///
/// Data that it holds back is not lost: it arrives when the network is healed, as with TCP. Clients can always reach
/// every broker.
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
    inner: Home<Arc<Brokers>>,
}

impl Network {
    pub(crate) fn new(brokers: Arc<Brokers>) -> Network {
        Network { inner: Home::new("network", brokers) }
    }

    fn open(&self) -> PyResult<&Arc<Brokers>> {
        let brokers = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok(brokers)
    }

    /// Changes the link faults, and waits until all brokers apply them.
    fn change(&self, py: Python<'_>, change: impl FnOnce(&mut Links) + Send + 'static) -> PyResult<()> {
        let local = self.open()?.local().clone();
        let changing = async move { local.change_links(change).await };
        Call::raw(changing, call::nothing).whole().wait(py).map(drop)
    }
}

#[pymethods]
impl Network {
    /// Cut all links between brokers of different groups: `partition({0}, {1, 2})`.
    ///
    /// Links within a group, and links of brokers that are in no group, stay as they are.
    ///
    /// Parameters
    /// ----------
    /// *groups : set of int
    ///     Node ids.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If no broker has an id, or an id is in two groups.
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
                return Err(PyValueError::new_err(format!("broker {id} is in two groups: it can be in one")));
            }
        }
        self.change(py, move |links| links.partition(&groups))
    }

    /// Cut one direction of a link: requests from `sender` do not reach `receiver`.
    ///
    /// Parameters
    /// ----------
    /// sender, receiver : int
    ///     Node ids.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If no broker has an id.
    fn block(&self, py: Python<'_>, sender: NodeId, receiver: NodeId) -> PyResult<()> {
        let brokers = self.open()?;
        let known = brokers.local().ids();
        if let Some(id) = [sender, receiver].iter().find(|id| !known.contains(id)) {
            return Err(PyValueError::new_err(format!("there is no broker {id}: the brokers are {known:?}")));
        }
        self.change(py, move |links| links.block(sender, receiver))
    }

    /// Delay everything that brokers send each other.
    ///
    /// Elections of a controller take longer. With more than 100 ms, set `controller.quorum.fetch.timeout.ms` and
    /// `controller.quorum.election.timeout.ms` to many times the delay.
    ///
    /// Parameters
    /// ----------
    /// seconds : float, str or timedelta
    ///     0 ends the delay.
    fn delay(&self, py: Python<'_>, #[pyo3(from_py_with = arg::seconds)] seconds: f64) -> PyResult<()> {
        let delay = convert::timeout(Some(seconds))?.unwrap_or(Duration::ZERO);
        self.change(py, move |links| links.delay(delay))
    }

    /// Break connections between brokers at random.
    ///
    /// Parameters
    /// ----------
    /// probability : float
    ///     The probability, from 0 to 1, that a write closes its connection.
    fn drop(&self, py: Python<'_>, probability: f64) -> PyResult<()> {
        if !(0.0..=1.0).contains(&probability) {
            return Err(PyValueError::new_err(format!("probability is {probability}: it must be from 0 to 1")));
        }
        self.change(py, move |links| links.break_at(probability))
    }

    /// Open all links, and end delays and drops.
    fn heal(&self, py: Python<'_>) -> PyResult<()> {
        self.change(py, Links::heal)
    }
}
