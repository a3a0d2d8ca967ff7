//! The clock of an embedded cluster. Any clock can be read, and a manual clock can also be advanced.

use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use strandline_common::clock::Clock as _;
use strandline_common::ids::Timestamp;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, convert, errors, kinds};
use strandline_python_source::brokers::LocalBrokers;
use strandline_python_source::time::{ClusterTime, LAST};

/// A cluster's clock, available as `Cluster.clock`.
///
/// With `Cluster(clock="manual")`, time is frozen until you call `advance`. The clock drives all
/// time-based broker behavior, including retention, compaction, session timeouts, offset expiration and
/// log append times.
///
/// Producers created by the cluster also use this clock for record timestamps. Client timeouts always
/// use the system clock.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster(clock="manual", log_retention_hours=168) as cluster:
/// ...     topic = cluster.create_topic("flights")
/// ...     with cluster.producer() as producer:
/// ...         _ = producer.send("flights", "of last week")
/// ...     before = cluster.clock.now
/// ...     cluster.clock.advance("8d")
/// ...     print(cluster.clock.now - before, topic.record_count)
/// 8 days, 0:00:00 0
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Clock {
    inner: ProcessLocal<ClockState>,
}

struct ClockState {
    time: ClusterTime,
    brokers: Arc<LocalBrokers>,
}

impl Clock {
    pub(crate) fn new(time: ClusterTime, brokers: Arc<LocalBrokers>) -> Clock {
        Clock { inner: ProcessLocal::new("clock", ClockState { time, brokers }) }
    }
}

#[pymethods]
impl Clock {
    /// The current time as a UTC `datetime`.
    #[getter]
    fn now<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        convert::datetime(py, self.timestamp()?)
    }

    /// The current time in milliseconds since the Unix epoch, like a message timestamp.
    #[getter]
    fn timestamp(&self) -> PyResult<Timestamp> {
        Ok(self.inner.get()?.time.now())
    }

    /// Advance a manual clock and wait for all tasks that become due.
    ///
    /// The cluster behaves as if it had been suspended for the duration: group members miss their
    /// heartbeats, and each periodic task, such as retention, runs once. If a task schedules follow-up work
    /// for later, advance the clock again.
    ///
    /// Parameters
    /// ----------
    /// duration : float, str or timedelta
    ///     Amount of time to advance, in seconds or as a string such as `"90s"`, `"12h"` or `"7d"`.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the cluster uses the system clock.
    fn advance(&self, py: Python<'_>, duration: &Bound<'_, PyAny>) -> PyResult<()> {
        let ClockState { time, brokers } = self.inner.get()?;
        let ClusterTime::Manual(clock) = time else {
            let message =
                "this cluster uses the system clock: create it with Cluster(clock=\"manual\") to change its time";
            return Err(PyRuntimeError::new_err(message));
        };

        let duration = length("duration", duration)?;
        if i64::try_from(duration.as_millis()).is_ok_and(|millis| clock.now() > LAST - millis) {
            return Err(PyValueError::new_err("duration is too long: the time must stay before the year 10000"));
        }
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }

        runtime::wait(py, clock.pass(duration))
    }

    fn __repr__(&self) -> PyResult<String> {
        let ClockState { time, .. } = self.inner.get()?;
        let what = match time {
            ClusterTime::System => "the machine's",
            ClusterTime::Manual(_) => "moved by hand",
        };
        Ok(format!("<Clock, {what}: {} ms since 1970>", time.now()))
    }
}

/// Converts the duration argument `name`, rounding it to milliseconds, which is the resolution of the cluster's clock.
pub(crate) fn length(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Duration> {
    let millis = (kinds::duration(name, value)?.as_secs_f64() * 1000.0).round();
    if millis > LAST as f64 {
        return Err(kinds::invalid_argument(name, value, "a duration that ends before the year 10000"));
    }
    Ok(Duration::from_millis(millis as u64))
}
