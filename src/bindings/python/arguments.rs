//! Exposes the argument converters to functions that are written in Python.

use std::ffi::OsString;
use std::path::PathBuf;

use pyo3::prelude::*;
use strandline_common::datetime::parse_micros;
use strandline_python_runtime::{convert, kinds};

/// The converters of `python-runtime`. Each takes the name of a parameter and its argument.
#[pyclass(frozen, module = "strandline._strandline", name = "_Convert")]
pub(crate) struct Convert;

#[pymethods]
impl Convert {
    /// Return a duration in seconds, which may be negative or infinite.
    #[staticmethod]
    fn seconds(name: &str, value: &Bound<'_, PyAny>) -> PyResult<f64> {
        kinds::seconds(name, value)
    }

    /// Return a duration in seconds that is finite and not negative.
    #[staticmethod]
    fn duration(name: &str, value: &Bound<'_, PyAny>) -> PyResult<f64> {
        kinds::duration(name, value).map(|duration| duration.as_secs_f64())
    }

    /// Return a time in milliseconds since 1970.
    #[staticmethod]
    fn timestamp(value: &Bound<'_, PyAny>) -> PyResult<i64> {
        convert::timestamp(value)
    }

    /// Return a size in bytes.
    #[staticmethod]
    fn size(name: &str, value: &Bound<'_, PyAny>) -> PyResult<i64> {
        kinds::size(name, value)
    }

    /// Return a path as text, because `pathlib` would drop one of the slashes of a URL.
    #[staticmethod]
    fn path(name: &str, value: &Bound<'_, PyAny>) -> PyResult<OsString> {
        kinds::path(name, value).map(PathBuf::into_os_string)
    }

    /// Return the value of an object store option, resolved if it names a file.
    #[staticmethod]
    fn store_option(name: &str, value: &str) -> PyResult<String> {
        Ok(strandline_python_runtime::paths::resolve_config(name, value)?)
    }

    /// Return one or more paths.
    #[staticmethod]
    fn paths(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<OsString>> {
        Ok(kinds::paths(name, value)?.into_iter().map(PathBuf::into_os_string).collect())
    }

    /// Return the name of a topic.
    #[staticmethod]
    fn topic(name: &str, value: &Bound<'_, PyAny>) -> PyResult<String> {
        kinds::topic(name, value)
    }

    /// Return the names of one or more topics.
    #[staticmethod]
    fn topics(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
        kinds::topics(name, value)
    }

    /// Return one or more names of something other than topics.
    #[staticmethod]
    fn names(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<String>> {
        kinds::names(name, value)
    }

    /// Return one or more numbers of partitions or brokers.
    #[staticmethod]
    fn numbers(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Vec<i32>> {
        kinds::numbers(name, value)
    }

    /// Return the microseconds since 1970 of times in ISO 8601 or in milliseconds, and `None` for any other text.
    #[staticmethod]
    fn micros(texts: Vec<String>) -> Vec<Option<i64>> {
        texts.iter().map(|text| parse_micros(text)).collect()
    }

    /// Return the unit in which a number since 1970 looks like a time, and how many of it a second has.
    #[staticmethod]
    fn likely_unit(number: i128) -> Option<(&'static str, i64)> {
        convert::likely_unit(number.try_into().ok()?).map(|unit| (unit.name, unit.per_second))
    }
}
