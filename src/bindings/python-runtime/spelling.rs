//! Parameters that also accept the name that Kafka's clients use, such as `auto_offset_reset` for `start`.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

/// Returns the argument that was passed under either of its two names.
///
/// # Errors
/// A `TypeError` if both were given.
pub fn one_of<T>(name: &str, value: Option<T>, kafka_name: &str, kafka_value: Option<T>) -> PyResult<Option<T>> {
    if value.is_some() && kafka_value.is_some() {
        return Err(PyTypeError::new_err(format!(
            "{name} and {kafka_name} are aliases for the same argument: pass only {name}"
        )));
    }
    Ok(value.or(kafka_value))
}
