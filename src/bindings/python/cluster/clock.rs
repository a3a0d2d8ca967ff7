//! The clock of a cluster in this process. It can be read, and a manual clock can be advanced.

use std::sync::Arc;
use std::time::Duration;

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use strandline_common::clock::Clock as _;
use strandline_common::ids::Timestamp;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{Home, convert, errors, kinds};
use strandline_python_source::brokers::Brokers;
use strandline_python_source::time::{LAST, Time};

/// The latest time that a `datetime` can represent.
/// The clock of a cluster; `cluster.clock`.
///
/// The clock of `Cluster(clock="manual")` is frozen until `advance` moves it. Everything that the broker does by time
/// uses it: retention, compaction, session timeouts, the expiry of offsets, `log_append_time`. Clients still wait in
/// the machine's time; clients that the cluster creates use its clock for the timestamps of their records.
///
/// >>> from strandline import Cluster
/// >>> with Cluster(clock="manual", log_retention_hours=168) as cluster:
/// ...     topic = cluster.create_topic("flights")
/// ...     with cluster.producer() as producer:
/// ...         _ = producer.send("flights", "of last week")
/// ...     before = cluster.clock.now
/// ...     cluster.clock.advance("8d")
/// ...     print(cluster.clock.now - before, topic.record_count)
/// 8 days, 0:00:00 0
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Clock {
    inner: Home<(Time, Arc<Brokers>)>,
}

impl Clock {
    pub(crate) fn new(time: Time, brokers: Arc<Brokers>) -> Clock {
        Clock { inner: Home::new("clock", (time, brokers)) }
    }
}

#[pymethods]
impl Clock {
    /// The current time, as a `datetime` in UTC.
    #[getter]
    fn now<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        convert::datetime(py, self.timestamp()?)
    }

    /// The current time in milliseconds since 1970, the unit of message timestamps.
    #[getter]
    fn timestamp(&self) -> PyResult<Timestamp> {
        Ok(self.inner.get()?.0.now())
    }

    /// Advance the clock, and wait until everything that became due is done.
    ///
    /// Each due task runs once, at the new time, as if the cluster had been suspended meanwhile: no group member has
    /// sent a heartbeat, and retention runs once. If one task schedules another at a later time, advance the clock
    /// again.
    ///
    /// Parameters
    /// ----------
    /// duration : str, float or timedelta
    ///     Text such as "90s", "15m", "12h" or "7d", seconds, or a `timedelta`.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If the clock is not a manual one.
    fn advance(&self, py: Python<'_>, duration: &Bound<'_, PyAny>) -> PyResult<()> {
        let (time, brokers) = self.inner.get()?;
        let Time::Manual(clock) = time else {
            let sentence =
                "this cluster uses the system clock: create it with Cluster(clock=\"manual\") to change its time";
            return Err(PyRuntimeError::new_err(sentence));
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
        let (time, _) = self.inner.get()?;
        let what = match time {
            Time::System => "the machine's",
            Time::Manual(_) => "moved by hand",
        };
        Ok(format!("<Clock, {what}: {} ms since 1970>", time.now()))
    }
}

/// Returns the duration in the argument `name`, rounded to the milliseconds of the cluster's time.
pub(crate) fn length(name: &str, given: &Bound<'_, PyAny>) -> PyResult<Duration> {
    let millis = (kinds::duration(name, given)?.as_secs_f64() * 1000.0).round();
    if millis > LAST as f64 {
        return Err(kinds::refused(name, given, "a duration that ends before the year 10000"));
    }
    Ok(Duration::from_millis(millis as u64))
}
