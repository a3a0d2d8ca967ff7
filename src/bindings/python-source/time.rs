//! The time of a cluster: the machine's, or a clock that a test moves.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_common::clock::{Clock as _, ManualClock, SharedClock, SystemClock, WallClockOverride};
use strandline_common::ids::Timestamp;

/// The last millisecond of the year 9999, where Python's `datetime` ends.
pub const LAST: Timestamp = 253_402_300_799_999;

/// The clock that a cluster uses.
#[derive(Clone)]
pub enum ClusterTime {
    /// The machine's clock.
    System,
    /// A clock that only `advance` moves.
    Manual(Arc<ManualClock>),
}

impl ClusterTime {
    /// Returns the clock with this name.
    pub fn named(name: &str) -> PyResult<ClusterTime> {
        match name {
            "system" => Ok(ClusterTime::System),
            "manual" => Ok(ClusterTime::Manual(ManualClock::new(SystemClock::shared().now()))),
            other => {
                let sentence = format!("clock is {other:?}: it must be 'system' or 'manual'");
                Err(PyValueError::new_err(sentence))
            }
        }
    }

    /// Returns the clock of the cluster's clients: the cluster's time of day, but waits in the machine's time.
    pub(crate) fn of_clients(&self) -> SharedClock {
        match self {
            ClusterTime::System => SystemClock::shared(),
            ClusterTime::Manual(clock) => {
                Arc::new(WallClockOverride { day: clock.clone(), waits: SystemClock::shared() })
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
