//! What a test does to the requests of clients: it holds, delays and lists them, loses their responses, ends sessions,
//! and advertises older API versions.

use std::time::Duration;

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyList;
use strandline_broker::{Interruption, LoggedRequest, Release, RequestPart, Selection};
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{arg, errors};

use crate::cluster::Cluster;
use crate::cluster::broker::Broker;
use crate::cluster::request_fault::RequestFault;

const LONGEST_DELAY: Duration = Duration::from_secs(86_400);

/// Returns the rows of `strandline.requests.Requests`, each as two tuples: a row for each part of a request.
fn rows<'py>(py: Python<'py>, requests: &[LoggedRequest]) -> PyResult<Bound<'py, PyList>> {
    let (rows, whole) = (PyList::empty(py), [RequestPart::default()]);
    for request in requests {
        let api = ApiKey::from_i16(request.api).map(ApiKey::name);
        let (group_id, transactional_id) = (request.group_id.as_deref(), request.transactional_id.as_deref());
        let (number, time, connection) = (request.number, request.time, request.connection);
        let head =
            (number, time, request.client_id.as_str(), connection, api, request.version, group_id, transactional_id);
        for part in if request.parts.is_empty() { &whole[..] } else { &request.parts[..] } {
            let error = part.error.or(request.error).map(|code| ErrorCode::from_code(code).name());
            let (topic, fault) = (part.topic.as_deref(), request.fault.as_deref());
            rows.append((head, (topic, part.partition, part.offset, part.records, error, fault, request.is_done)))?;
        }
    }
    Ok(rows)
}

#[pymethods]
impl Broker {
    /// Hold requests of one API: the broker executes them when the fault ends.
    ///
    /// Later requests on the same connection wait too. If the client closes the connection first, for example because
    /// it is killed or its request times out, the held request is never executed.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka's name of the API: "Produce", "OffsetCommit", ...
    /// times : int, optional
    ///     The number of requests; by default all.
    /// topic : str or Topic, optional
    ///     Only requests that name this topic. The fault applies to the whole request.
    /// client_id : str, optional
    ///     Only requests of this client.
    /// partition : int, optional
    ///     Only requests that name this partition.
    /// min_offset : int, optional
    ///     Only requests that commit, fetch or acknowledge this offset or a later one.
    /// skip : int, default 0
    ///     How many of these requests pass first.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     `wait()` returns when `times` requests are held, and `end()` releases them.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    /// ...     topic = cluster.create_topic("flights")
    /// ...     fault = cluster.brokers[0].hold_requests("Produce", times=1)
    /// ...     delivery = producer.send("flights", "EWR-IAH")
    /// ...     fault.wait()
    /// ...     before = topic.record_count
    /// ...     fault.end()
    /// ...     print(before, delivery.result().offset)
    /// 0 0
    #[pyo3(signature = (api, times=None, topic=None, client_id=None, *, partition=None, min_offset=None, skip=0))]
    #[allow(clippy::too_many_arguments)]
    fn hold_requests(
        &self,
        py: Python<'_>,
        api: &str,
        times: Option<u64>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        client_id: Option<String>,
        partition: Option<i32>,
        min_offset: Option<i64>,
        skip: u64,
    ) -> PyResult<RequestFault> {
        let selection = Selection { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, Interruption::HoldRequest),
            (times, topic, client_id),
            selection,
        )
    }

    /// Execute requests of one API late. Later requests on the same connection wait too.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka's name of the API: "Produce", "OffsetCommit", ...
    /// seconds : float, str or timedelta
    ///     The delay of each request, by the system clock.
    /// times, topic, client_id, partition, min_offset, skip
    ///     Select the requests, as in `hold_requests`.
    ///
    /// Returns
    /// -------
    /// RequestFault
    #[pyo3(signature = (api, seconds, times=None, topic=None, client_id=None, *, partition=None, min_offset=None, skip=0))]
    #[allow(clippy::too_many_arguments)]
    fn delay_requests(
        &self,
        py: Python<'_>,
        api: &str,
        #[pyo3(from_py_with = arg::seconds)] seconds: f64,
        times: Option<u64>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        client_id: Option<String>,
        partition: Option<i32>,
        min_offset: Option<i64>,
        skip: u64,
    ) -> PyResult<RequestFault> {
        let delay = Duration::try_from_secs_f64(seconds).ok().filter(|delay| *delay <= LONGEST_DELAY);
        let delay =
            delay.ok_or_else(|| PyValueError::new_err(format!("seconds is {seconds}: it must be from 0 to 86400")))?;
        let selection = Selection { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, Interruption::DelayRequest(delay)),
            (times, topic, client_id),
            selection,
        )
    }

    /// Execute requests of one API, and send their responses when the fault ends.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka's name of the API: "Produce", "OffsetCommit", ...
    /// times, topic, client_id, partition, min_offset, skip
    ///     Select the requests, as in `hold_requests`.
    ///
    /// Returns
    /// -------
    /// RequestFault
    #[pyo3(signature = (api, times=None, topic=None, client_id=None, *, partition=None, min_offset=None, skip=0))]
    #[allow(clippy::too_many_arguments)]
    fn hold_responses(
        &self,
        py: Python<'_>,
        api: &str,
        times: Option<u64>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        client_id: Option<String>,
        partition: Option<i32>,
        min_offset: Option<i64>,
        skip: u64,
    ) -> PyResult<RequestFault> {
        let selection = Selection { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, Interruption::HoldResponse),
            (times, topic, client_id),
            selection,
        )
    }

    /// Execute requests of one API, and close their connections instead of responding.
    ///
    /// The client cannot know whether the work was done. A producer without idempotence writes its records again.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka's name of the API: "Produce", "OffsetCommit", ...
    /// times, topic, client_id, partition, min_offset, skip
    ///     Select the requests, as in `hold_requests`.
    ///
    /// Returns
    /// -------
    /// RequestFault
    #[pyo3(signature = (api, times=None, topic=None, client_id=None, *, partition=None, min_offset=None, skip=0))]
    #[allow(clippy::too_many_arguments)]
    fn lose_responses(
        &self,
        py: Python<'_>,
        api: &str,
        times: Option<u64>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        client_id: Option<String>,
        partition: Option<i32>,
        min_offset: Option<i64>,
        skip: u64,
    ) -> PyResult<RequestFault> {
        let selection = Selection { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, Interruption::LoseResponse),
            (times, topic, client_id),
            selection,
        )
    }

    /// Begin an empty list of the requests of clients, which `requests` returns.
    ///
    /// Parameters
    /// ----------
    /// enabled : bool, default True
    ///     With `False` the broker keeps its list and stops adding to it.
    #[pyo3(signature = (enabled=true))]
    fn record_requests(&self, py: Python<'_>, enabled: bool) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        let local = brokers.local().clone();
        runtime::wait(py, async move { local.record_requests(id, enabled).await })?.map_err(errors::local)
    }

    /// Return the requests of clients since `record_requests`, as a table; the broker keeps the last 100,000.
    ///
    /// Parameters
    /// ----------
    /// start : int, default 0
    ///     The number of the first request to return.
    ///
    /// Returns
    /// -------
    /// Requests
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If `record_requests` was not called since the broker started.
    #[pyo3(signature = (start=0))]
    fn requests<'py>(&self, py: Python<'py>, start: u64) -> PyResult<Bound<'py, PyAny>> {
        let (brokers, id) = self.open()?;
        let local = brokers.local().clone();
        let requests = runtime::wait(py, async move { local.requests(id, start).await })?.map_err(errors::local)?;
        let requests = requests.ok_or_else(|| {
            PyRuntimeError::new_err(format!("broker {id} has recorded no requests: call record_requests() first"))
        })?;
        names::requests::Requests.call(py, (rows(py, &requests)?,))
    }

    /// Advertise only the API versions of an older release of Apache Kafka to clients.
    ///
    /// A request in a newer version closes its connection, as it does in that release. Nothing else about the broker's
    /// behaviour changes.
    ///
    /// Parameters
    /// ----------
    /// release : str or None
    ///     From "2.1" to "4.3"; `None` for the broker's own versions.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If the release is unknown.
    fn advertise_versions(&self, py: Python<'_>, release: Option<&str>) -> PyResult<()> {
        let named = |name: &str| {
            Release::named(name).ok_or_else(|| {
                let known: Vec<String> = Release::all().map(|release| release.to_string()).collect();
                PyValueError::new_err(format!("release is {name:?}: it must be one of {}", known.join(", ")))
            })
        };
        let release = release.map(named).transpose()?;
        let (brokers, id) = self.open()?;
        let local = brokers.local().clone();
        runtime::wait(py, async move { local.advertise(id, release).await })?.map_err(errors::local)
    }
}

#[pymethods]
impl Cluster {
    /// Remove one member from its group at once, as the timeout of its session would.
    ///
    /// The other members keep their sessions, and get its partitions. Jobs that it has locked in a queue are released.
    /// A member that still runs notices this at its next heartbeat or commit, and joins again.
    ///
    /// Parameters
    /// ----------
    /// group_id : str
    /// member_id : str
    ///     As in `cluster.group(group_id).describe().members`.
    ///
    /// Raises
    /// ------
    /// UnknownMemberIdError
    ///     If the group has no such member.
    fn end_session(&self, py: Python<'_>, group_id: String, member_id: String) -> PyResult<()> {
        let local = self.running()?.local().clone();
        let what = format!("could not end the session of member {member_id:?} of group {group_id:?}");
        let ended = runtime::wait(py, async move { local.end_session(&group_id, &member_id).await })?;
        ended.map_err(|code| errors::coded(code, format!("{what}: {}", code.message())))
    }
}
