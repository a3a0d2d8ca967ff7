//! A handle to an injected fault that makes a broker reject or interrupt requests.

use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_broker::{RequestFaultFilter, TransportFault};
use strandline_cluster::{InterruptedRequests, RefusedRequests};
use strandline_common::ids::NodeId;
use strandline_protocol::{ApiKey, ErrorCode};
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, arg, convert, errors};
use strandline_python_source::brokers::{InjectedFault, LocalBrokers};

/// A handle to a fault injected into a broker's request handling.
///
/// Returned by `Broker.fail_requests`, `hold_requests`, `delay_requests`, `hold_responses` and
/// `lose_responses`.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster, cluster.producer() as producer:
/// ...     broker = cluster.brokers[0]
/// ...     fault = broker.fail_requests("Produce", "NOT_ENOUGH_REPLICAS", times=1)
/// ...     _ = producer.send("orders", "tea").result()
/// ...     fault.remaining
/// 0
#[pyclass(frozen, module = "strandline")]
pub(crate) struct RequestFault {
    inner: ProcessLocal<FaultRef>,
    description: String,
}

struct FaultRef {
    brokers: Arc<LocalBrokers>,
    broker_id: NodeId,
    fault_id: u64,
}

/// Returns the API with this Kafka name.
fn api(name: &str) -> PyResult<ApiKey> {
    let found = ApiKey::ALL.iter().copied().find(|api| api.name() == name && !api.is_internal());
    found.ok_or_else(|| {
        let known: Vec<&str> = ApiKey::ALL.iter().filter(|api| !api.is_internal()).map(|api| api.name()).collect();
        PyValueError::new_err(format!("api is {name:?}: it must be one of {}", known.join(", ")))
    })
}

/// Returns the error with this name or code.
fn code(error: &Bound<'_, PyAny>) -> PyResult<ErrorCode> {
    let found = match error.cast::<PyString>() {
        Ok(name) => {
            let name = name.to_str()?.to_owned();
            ErrorCode::all().find(|code| code.name() == name)
        }
        Err(_) => Some(ErrorCode::from_code(error.extract()?)).filter(|code| code.is_known()),
    };
    found.filter(|code| !code.is_none()).ok_or_else(|| {
        let shown = error.repr().map_or_else(|_| "?".to_owned(), |shown| shown.to_string());
        PyValueError::new_err(format!(
            "error is {shown}: it must be a Kafka error name (\"NOT_LEADER_OR_FOLLOWER\"), or its code"
        ))
    })
}

fn check_times(times: Option<u64>) -> PyResult<()> {
    match times {
        Some(0) => Err(PyValueError::new_err("times is 0: it must be at least 1, or None for no limit")),
        _ => Ok(()),
    }
}

/// Describes a fault's topic and client filters, for its `repr`.
fn describe_filters(topic: Option<&str>, client_id: Option<&str>) -> String {
    let of_topic = topic.map(|topic| format!(" of topic '{topic}'")).unwrap_or_default();
    let by_client = client_id.map(|client| format!(" by client '{client}'")).unwrap_or_default();
    format!("{of_topic}{by_client}")
}

impl RequestFault {
    pub(crate) fn new(
        py: Python<'_>,
        (brokers, id): (&Arc<LocalBrokers>, NodeId),
        name: &str,
        error: &Bound<'_, PyAny>,
        times: Option<u64>,
        (topic, client_id): (Option<String>, Option<String>),
    ) -> PyResult<RequestFault> {
        let api = api(name)?;
        let code = code(error)?;
        check_times(times)?;

        let local = brokers.local().clone();
        let filters = describe_filters(topic.as_deref(), client_id.as_deref());
        let requests = RefusedRequests { api, code, times, topic, client_id };
        let fault =
            runtime::wait(py, async move { local.reject_requests(id, requests).await })?.map_err(errors::local)?;
        brokers.request_faults.lock().push(InjectedFault { broker_id: id, fault_id: fault });

        let description = format!("broker {id} refuses {api}{filters} with {}", code.name());
        Ok(RequestFault {
            inner: ProcessLocal::new("fault", FaultRef { brokers: brokers.clone(), broker_id: id, fault_id: fault }),
            description,
        })
    }

    /// Injects a fault that holds or delays matching requests on a broker, or holds or drops their responses.
    pub(crate) fn interrupting(
        py: Python<'_>,
        (brokers, id): (&Arc<LocalBrokers>, NodeId),
        (name, interruption): (&str, TransportFault),
        (times, topic, client_id): (Option<u64>, Option<String>, Option<String>),
        selection: RequestFaultFilter,
    ) -> PyResult<RequestFault> {
        let api = api(name)?;
        check_times(times)?;

        let local = brokers.local().clone();
        let filters = describe_filters(topic.as_deref(), client_id.as_deref());
        let requests = InterruptedRequests { api, interruption, times, topic, client_id, selection };
        let fault =
            runtime::wait(py, async move { local.interrupt_requests(id, requests).await })?.map_err(errors::local)?;
        brokers.request_faults.lock().push(InjectedFault { broker_id: id, fault_id: fault });

        let action = match interruption {
            TransportFault::HoldRequest => "holds",
            TransportFault::DelayRequest(_) => "delays",
            TransportFault::HoldResponse => "holds the responses to",
            TransportFault::LoseResponse => "loses the responses to",
        };
        let description = format!("broker {id} {action} {api}{filters}");
        Ok(RequestFault {
            inner: ProcessLocal::new("fault", FaultRef { brokers: brokers.clone(), broker_id: id, fault_id: fault }),
            description,
        })
    }

    fn open(&self) -> PyResult<&FaultRef> {
        let fault = self.inner.get()?;
        if fault.brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        Ok(fault)
    }
}

#[pymethods]
impl RequestFault {
    /// The number of requests that the fault has yet to affect, or `None` if unlimited.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the fault has been ended or the broker has restarted.
    #[getter]
    fn remaining(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        let &FaultRef { ref brokers, broker_id, fault_id } = self.open()?;
        let local = brokers.local().clone();
        runtime::wait(py, async move { local.refusals_left(broker_id, fault_id).await })?.map_err(errors::local)
    }

    /// Wait until the fault has affected the number of requests given by `times`.
    ///
    /// For `hold_responses` and `lose_responses`, this also waits until those requests have been executed.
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
    /// RuntimeError
    ///     If the fault has been ended or the broker has restarted.
    #[pyo3(signature = (timeout=30.0))]
    fn wait(&self, py: Python<'_>, #[pyo3(from_py_with = arg::timeout)] timeout: f64) -> PyResult<()> {
        let within = convert::timeout(Some(timeout))?.unwrap_or(Duration::ZERO);
        let &FaultRef { ref brokers, broker_id, fault_id } = self.open()?;
        let local = brokers.local().clone();
        runtime::wait(py, async move { local.wait_refused(broker_id, fault_id, within).await })?.map_err(errors::local)
    }

    /// End the fault, executing any held or delayed requests and sending any held responses.
    fn end(&self, py: Python<'_>) -> PyResult<()> {
        let &FaultRef { ref brokers, broker_id, fault_id } = self.open()?;
        let local = brokers.local().clone();
        runtime::wait(py, async move { local.end_refusal(broker_id, fault_id).await })?.map_err(errors::local)
    }

    fn __repr__(&self) -> String {
        format!("<RequestFault: {}>", self.description)
    }
}
