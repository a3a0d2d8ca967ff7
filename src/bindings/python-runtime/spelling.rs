//! Parameters with two names: the one that the manual uses, and an older one that programs may have.
//!
//! Both are in the signature, with the default `None`. Functions that are written in Python call `_Convert.either`.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

/// Returns the argument that was given under one of two names.
///
/// # Errors
/// A `TypeError` if both were given.
pub fn one_of<T>((name, value): (&str, Option<T>), (other, older): (&str, Option<T>)) -> PyResult<Option<T>> {
    if value.is_some() && older.is_some() {
        return Err(PyTypeError::new_err(format!(
            "{name} and {other} are aliases for the same argument: pass only {name}"
        )));
    }
    Ok(value.or(older))
}

/// Returns an argument that is required, although its signature has a default.
///
/// # Errors
/// A `TypeError` if it was not given.
pub fn required<T>(name: &str, value: Option<T>) -> PyResult<T> {
    value.ok_or_else(|| PyTypeError::new_err(format!("the argument {name} is missing")))
}

/// Returns the one of two parameters that was given: `either!(group_id, group)`. With `required`, one must be given.
#[macro_export]
macro_rules! either {
    (required $name:ident, $other:ident) => {
        $crate::either!($name, $other).and_then(|value| $crate::spelling::required(stringify!($name), value))
    };
    ($name:ident, $other:ident) => {
        $crate::spelling::one_of((stringify!($name), $name), (stringify!($other), $other))
    };
}
