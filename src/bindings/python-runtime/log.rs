//! Writes the clients' warnings to Python's `logging`, with the logger `strandline`.
//!
//! Any thread of the runtime may log a warning, and must not wait for the GIL. So warnings are collected in a list, and
//! a separate thread passes the list to Python.

use parking_lot::Mutex;
use pyo3::prelude::*;
pub use strandline_network::notices::LogSeverity as Level;
use strandline_network::notices::WarningLogSubscriber;

static WAITING: Mutex<Vec<(Level, String)>> = Mutex::new(Vec::new());

/// Starts to log the clients' warnings.
pub fn show() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| WarningLogSubscriber::show(soon));
}

/// Logs a sentence soon. Any thread may call this, with the GIL or without.
pub fn soon(level: Level, sentence: String) {
    WAITING.lock().push((level, sentence));
    if let Some(handle) = crate::running() {
        // If the interpreter is ending, `all` is called once more at its exit.
        handle.spawn_blocking(|| Python::try_attach(|py| drop(all(py))));
    }
}

/// Logs all collected sentences.
pub fn all(py: Python<'_>) -> PyResult<()> {
    let waiting = std::mem::take(&mut *WAITING.lock());
    waiting.iter().try_for_each(|(level, sentence)| now(py, *level, sentence))
}

/// Logs a sentence.
pub fn now(py: Python<'_>, level: Level, sentence: &str) -> PyResult<()> {
    let logger = py.import("logging")?.call_method1("getLogger", ("strandline",))?;
    let method = match level {
        Level::Warning => "warning",
        Level::Error => "error",
    };
    logger.call_method1(method, ("%s", sentence)).map(drop)
}
