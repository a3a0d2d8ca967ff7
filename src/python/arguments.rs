//! The converters of arguments, for the functions that are written in Python.

use std::ffi::OsString;
use std::path::PathBuf;

use pyo3::prelude::*;
use strandline_python_runtime::kinds;

/// The converters of `python-runtime`. Each takes the name of a parameter and its argument.
#[pyclass(frozen, module = "strandline._strandline", name = "_Convert")]
pub(crate) struct Convert;

#[pymethods]
impl Convert {
    #[staticmethod]
    fn seconds(name: &str, value: &Bound<'_, PyAny>) -> PyResult<f64> {
        kinds::seconds(name, value)
    }

    #[staticmethod]
    fn duration(name: &str, value: &Bound<'_, PyAny>) -> PyResult<f64> {
        kinds::duration(name, value).map(|duration| duration.as_secs_f64())
    }

    #[staticmethod]
    fn size(name: &str, value: &Bound<'_, PyAny>) -> PyResult<i64> {
        kinds::size(name, value)
    }

    // Returns text, because `pathlib` would drop one of the slashes of a URL.
    #[staticmethod]
    fn path(name: &str, value: &Bound<'_, PyAny>) -> PyResult<OsString> {
        kinds::path(name, value).map(PathBuf::into_os_string)
    }

    #[staticmethod]
    fn paths(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<OsString>> {
        Ok(kinds::paths(name, value)?.into_iter().map(PathBuf::into_os_string).collect())
    }

    #[staticmethod]
    fn topic(name: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
        kinds::topic(name, value)
    }

    #[staticmethod]
    fn topics(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
        kinds::topics(name, value)
    }

    #[staticmethod]
    fn names(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
        kinds::names(name, value)
    }

    #[staticmethod]
    fn numbers(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<i32>> {
        kinds::numbers(name, value)
    }
}
