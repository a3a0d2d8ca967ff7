//! The `columns` and `schema` arguments of a scan.

use arrow_schema::Schema;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyCapsule, PyDict, PyString};
use strandline_python_runtime::errors;
use strandline_scan::ScanError;

use crate::capsules;

/// Parses a list of column names, or a dict that maps aliases to column names, into `(output name, source name)` pairs.
pub(crate) fn columns(given: &Bound<'_, PyAny>) -> PyResult<Vec<(String, String)>> {
    if given.is_instance_of::<PyString>() {
        return Err(PyTypeError::new_err("columns is a str: it must be a list of names, or a dict of name: column"));
    }
    match given.cast::<PyDict>() {
        Ok(dict) => dict.iter().map(|(name, column)| Ok((name.extract()?, column.extract()?))).collect(),
        Err(_) => {
            let names: Vec<String> = given.try_iter()?.map(|name| name?.extract()).collect::<PyResult<_>>()?;
            // Strip each prefix, unless the short name would clash with another selected column.
            let is_selected = |source: &str| names.iter().any(|other| other == source);
            let named = |name: &String| {
                let field = name.strip_prefix("value.").filter(|short| !is_selected(&format!("record:{short}")));
                let short = field.or(name.strip_prefix("record:")).filter(|short| !is_selected(short));
                (short.unwrap_or(name).to_owned(), name.clone())
            };
            Ok(names.iter().map(named).collect())
        }
    }
}

/// Imports a schema from a model, or from any object that implements the Arrow PyCapsule interface, such as a polars
/// schema.
pub(crate) fn parse_schema(given: &Bound<'_, PyAny>) -> PyResult<Schema> {
    let given = &strandline_python_names::schemas::for_scan.call(given.py(), (given,))?;
    imported(given.call_method0("__arrow_c_schema__")?.cast::<PyCapsule>()?)
}

/// Reads the schema in a capsule. The capsule keeps ownership.
pub(crate) fn imported(capsule: &Bound<'_, PyCapsule>) -> PyResult<Schema> {
    Schema::try_from(capsules::schema(capsule)?).map_err(|cause| errors::scan(ScanError::Arrow(cause)))
}
