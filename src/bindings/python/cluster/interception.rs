//! Intercepts client requests for tests: holding, delaying and recording requests, dropping responses, expiring
//! sessions, and advertising older API versions.

use std::time::Duration;

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyList;
use strandline_broker::{KafkaRelease, RequestFaultFilter, RequestLogEntry, RequestLogPartitionEntry, TransportFault};
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{arg, errors};

use crate::cluster::Cluster;
use crate::cluster::broker::Broker;
use crate::cluster::request_fault::RequestFault;

const LONGEST_DELAY: Duration = Duration::from_secs(86_400);

/// Returns the rows for `strandline.Requests`, one per partition of each request. A row is a pair of tuples:
/// the request's fields and the partition's fields.
fn rows<'py>(py: Python<'py>, requests: &[RequestLogEntry]) -> PyResult<Bound<'py, PyList>> {
    let rows = PyList::empty(py);
    // A request without partitions still gets one row.
    let no_partition = [RequestLogPartitionEntry::default()];
    for request in requests {
        let api = ApiKey::from_i16(request.api).map(ApiKey::name);
        let group_id = request.group_id.as_deref();
        let transactional_id = request.transactional_id.as_deref();
        let number = request.number;
        let time = request.time;
        let connection = request.connection;
        let request_fields =
            (number, time, request.client_id.as_str(), connection, api, request.version, group_id, transactional_id);

        for part in if request.parts.is_empty() { &no_partition[..] } else { &request.parts[..] } {
            let error = part.error.or(request.error).map(|code| ErrorCode::from_code(code).name());
            let topic = part.topic.as_deref();
            let fault = request.fault.as_deref();
            rows.append((
                request_fields,
                (topic, part.partition, part.offset, part.records, error, fault, request.is_done),
            ))?;
        }
    }
    Ok(rows)
}

#[pymethods]
impl Broker {
    /// Hold matching requests, and execute them only when the fault ends.
    ///
    /// Later requests on the same connection also wait. If the client disconnects first, for example after
    /// a crash or timeout, the held request is never executed.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka API name, such as `"Produce"`, `"Fetch"` or `"OffsetCommit"`.
    /// times : int, optional
    ///     Number of requests to affect. By default, the fault lasts until you end it.
    /// topic : str or Topic, optional
    ///     Match only requests that involve this topic. The fault applies to the entire request.
    /// client_id : str, optional
    ///     Match only requests from this client ID.
    /// partition : int, optional
    ///     Match only requests that involve this partition.
    /// min_offset : int, optional
    ///     Match only requests that commit, fetch or acknowledge this offset or a later one.
    /// skip : int, default 0
    ///     Number of matching requests to let through before the fault takes effect.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     A handle for waiting on the fault or ending it.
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
        let selection = RequestFaultFilter { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, TransportFault::HoldRequest),
            (times, topic, client_id),
            selection,
        )
    }

    /// Delay matching requests before executing them.
    ///
    /// Later requests on the same connection also wait.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka API name, such as `"Produce"`, `"Fetch"` or `"OffsetCommit"`.
    /// seconds : float, str or timedelta
    ///     Delay per request, measured by the system clock.
    /// times : int, optional
    ///     Number of requests to affect. By default, the fault lasts until you end it.
    /// topic : str or Topic, optional
    ///     Match only requests that involve this topic. The fault applies to the entire request.
    /// client_id : str, optional
    ///     Match only requests from this client ID.
    /// partition : int, optional
    ///     Match only requests that involve this partition.
    /// min_offset : int, optional
    ///     Match only requests that commit, fetch or acknowledge this offset or a later one.
    /// skip : int, default 0
    ///     Number of matching requests to let through before the fault takes effect.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     A handle for waiting on the fault or ending it.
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
        let selection = RequestFaultFilter { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, TransportFault::DelayRequest(delay)),
            (times, topic, client_id),
            selection,
        )
    }

    /// Execute matching requests, but hold their responses until the fault ends.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka API name, such as `"Produce"`, `"Fetch"` or `"OffsetCommit"`.
    /// times : int, optional
    ///     Number of requests to affect. By default, the fault lasts until you end it.
    /// topic : str or Topic, optional
    ///     Match only requests that involve this topic. The fault applies to the entire request.
    /// client_id : str, optional
    ///     Match only requests from this client ID.
    /// partition : int, optional
    ///     Match only requests that involve this partition.
    /// min_offset : int, optional
    ///     Match only requests that commit, fetch or acknowledge this offset or a later one.
    /// skip : int, default 0
    ///     Number of matching requests to let through before the fault takes effect.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     A handle for waiting on the fault or ending it.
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
        let selection = RequestFaultFilter { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, TransportFault::HoldResponse),
            (times, topic, client_id),
            selection,
        )
    }

    /// Execute matching requests, then close the connection instead of responding.
    ///
    /// The client cannot tell whether the request succeeded, so a non-idempotent producer writes duplicates
    /// when it retries.
    ///
    /// Parameters
    /// ----------
    /// api : str
    ///     Kafka API name, such as `"Produce"`, `"Fetch"` or `"OffsetCommit"`.
    /// times : int, optional
    ///     Number of requests to affect. By default, the fault lasts until you end it.
    /// topic : str or Topic, optional
    ///     Match only requests that involve this topic. The fault applies to the entire request.
    /// client_id : str, optional
    ///     Match only requests from this client ID.
    /// partition : int, optional
    ///     Match only requests that involve this partition.
    /// min_offset : int, optional
    ///     Match only requests that commit, fetch or acknowledge this offset or a later one.
    /// skip : int, default 0
    ///     Number of matching requests to let through before the fault takes effect.
    ///
    /// Returns
    /// -------
    /// RequestFault
    ///     A handle for waiting on the fault or ending it.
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
        let selection = RequestFaultFilter { partition, min_offset, skip };
        RequestFault::interrupting(
            py,
            self.open()?,
            (api, TransportFault::LoseResponse),
            (times, topic, client_id),
            selection,
        )
    }

    /// Start recording client requests, discarding any previous recording.
    ///
    /// Call `requests` to retrieve them.
    ///
    /// Parameters
    /// ----------
    /// enabled : bool, default True
    ///     Pass `False` to stop recording and keep the requests recorded so far.
    #[pyo3(signature = (enabled=true))]
    fn record_requests(&self, py: Python<'_>, enabled: bool) -> PyResult<()> {
        let (brokers, id) = self.open()?;
        let local = brokers.local().clone();
        runtime::wait(py, async move { local.record_requests(id, enabled).await })?.map_err(errors::local)
    }

    /// Return the client requests received since `record_requests` was called.
    ///
    /// Parameters
    /// ----------
    /// start : int, default 0
    ///     Sequence number of the first request to return.
    ///
    /// Returns
    /// -------
    /// Requests
    ///     A table of requests. The broker keeps the most recent 100,000.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If `record_requests` has not been called since the broker started.
    #[pyo3(signature = (start=0))]
    fn requests<'py>(&self, py: Python<'py>, start: u64) -> PyResult<Bound<'py, PyAny>> {
        let (brokers, id) = self.open()?;
        let local = brokers.local().clone();
        let requests =
            runtime::wait(py, async move { local.recorded_requests(id, start).await })?.map_err(errors::local)?;
        let requests = requests.ok_or_else(|| {
            PyRuntimeError::new_err(format!("broker {id} has recorded no requests: call record_requests() first"))
        })?;
        names::results::Requests.call(py, (rows(py, &requests)?,))
    }

    /// Advertise only the API versions supported by an older Apache Kafka release.
    ///
    /// Like that release, the broker closes the connection if a client uses a newer version. Its behavior
    /// is otherwise unchanged.
    ///
    /// Parameters
    /// ----------
    /// release : str or None
    ///     Kafka release, from `"2.1"` to `"4.3"`. `None` restores the default versions.
    ///
    /// Raises
    /// ------
    /// ValueError
    ///     If the release is unknown.
    fn advertise_versions(&self, py: Python<'_>, release: Option<&str>) -> PyResult<()> {
        let named = |name: &str| {
            KafkaRelease::find_by_name(name).ok_or_else(|| {
                let known: Vec<String> = KafkaRelease::all().map(|release| release.to_string()).collect();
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
    /// Remove a member from its group immediately, as if its session had timed out.
    ///
    /// Its partitions are reassigned to the other members, and any queue messages that it has locked are
    /// released. If the member is still running, it rejoins after its next heartbeat or commit.
    ///
    /// Parameters
    /// ----------
    /// group_id : str
    ///     Group ID.
    /// member_id : str
    ///     ID of the member to remove, from `cluster.group(group_id).describe().members`.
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
