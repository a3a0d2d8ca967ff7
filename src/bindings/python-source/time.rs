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
pub enum Time {
    /// The machine's clock.
    System,
    /// A clock that only `advance` moves.
    Manual(Arc<ManualClock>),
}

impl Time {
    /// Returns the clock with this name.
    pub fn named(name: &str) -> PyResult<Time> {
        match name {
            "system" => Ok(Time::System),
            "manual" => Ok(Time::Manual(ManualClock::new(SystemClock::shared().now()))),
            other => {
                let sentence = format!("clock is {other:?}: it must be 'system' or 'manual'");
                Err(PyValueError::new_err(sentence))
            }
        }
    }

    /// Returns the clock of the cluster's clients: the cluster's time of day, but waits in the machine's time.
    pub(crate) fn of_clients(&self) -> SharedClock {
        match self {
            Time::System => SystemClock::shared(),
            Time::Manual(clock) => Arc::new(WallClockOverride { day: clock.clone(), waits: SystemClock::shared() }),
        }
    }

    /// Returns the cluster's current time.
    pub fn now(&self) -> Timestamp {
        match self {
            Time::System => SystemClock::shared().now(),
            Time::Manual(clock) => clock.now(),
        }
    }
}
