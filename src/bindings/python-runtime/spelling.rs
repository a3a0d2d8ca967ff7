//! Parameters with two names: the documented name, and an older alias that applications may still use.
//!
//! Both names are in the signature and default to `None`. Functions written in Python use `_Convert.either`.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

/// Returns the argument that was passed under either of its two names.
///
/// # Errors
/// A `TypeError` if both were given.
pub fn one_of<T>(name: &str, value: Option<T>, other: &str, older: Option<T>) -> PyResult<Option<T>> {
    if value.is_some() && older.is_some() {
        return Err(PyTypeError::new_err(format!(
            "{name} and {other} are aliases for the same argument: pass only {name}"
        )));
    }
    Ok(value.or(older))
}

/// Unwraps an argument that is required even though the signature gives it a default.
///
/// # Errors
/// A `TypeError` if it was not given.
pub fn required<T>(name: &str, value: Option<T>) -> PyResult<T> {
    value.ok_or_else(|| PyTypeError::new_err(format!("the argument {name} is missing")))
}

/// Returns whichever of two aliased parameters was passed, as in `either!(group_id, group)`. With `required`, omitting
/// both is an error.
#[macro_export]
macro_rules! either {
    (required $name:ident, $other:ident) => {
        $crate::either!($name, $other).and_then(|value| $crate::spelling::required(stringify!($name), value))
    };
    ($name:ident, $other:ident) => {
        $crate::spelling::one_of(stringify!($name), $name, stringify!($other), $other)
    };
}
