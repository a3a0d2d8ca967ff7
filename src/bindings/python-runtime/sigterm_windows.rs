//! The Windows counterpart of `sigterm.rs`. Windows terminates a process without a signal, so nothing can be flushed.

use pyo3::prelude::*;

use crate::Process;

/// Does nothing.
#[inline]
pub fn watch() -> PyResult<()> {
    Ok(())
}

/// Does nothing.
#[pyfunction]
pub fn _watch_sigterm() {}

pub(crate) fn park_if_received() {}

pub(crate) fn finish(_py: Python<'_>, _process: &Process) {}

pub(crate) fn forget_parent() {}
