//! A cluster's clock: either the system clock, or a manual clock that a test advances.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_common::clock::{Clock as _, ManualClock, SharedClock, SystemClock, WallClockOverride};
use strandline_common::ids::Timestamp;

/// The last millisecond of the year 9999, which is the maximum of Python's `datetime`.
pub const LAST: Timestamp = 253_402_300_799_999;

/// The clock that a cluster uses.
#[derive(Clone)]
pub enum ClusterTime {
    /// The system clock.
    System,
    /// A clock that moves only when `advance` is called.
    Manual(Arc<ManualClock>),
}

impl ClusterTime {
    /// Returns the clock with this name.
    pub fn named(name: &str) -> PyResult<ClusterTime> {
        match name {
            "system" => Ok(ClusterTime::System),
            "manual" => Ok(ClusterTime::Manual(ManualClock::new(SystemClock::shared().now()))),
            other => {
                let message = format!("clock is {other:?}: it must be 'system' or 'manual'");
                Err(PyValueError::new_err(message))
            }
        }
    }

    /// Returns the clock for the cluster's clients. Wall-clock time comes from the cluster's clock, but timers run in
    /// real time.
    pub(crate) fn client_clock(&self) -> SharedClock {
        match self {
            ClusterTime::System => SystemClock::shared(),
            ClusterTime::Manual(clock) => {
                Arc::new(WallClockOverride { wall_clock: clock.clone(), timer_clock: SystemClock::shared() })
            }
        }
    }

    /// Returns the cluster's current time.
    pub fn now(&self) -> Timestamp {
        match self {
            ClusterTime::System => SystemClock::shared().now(),
            ClusterTime::Manual(clock) => clock.now(),
        }
    }
}
