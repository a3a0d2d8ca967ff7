//! The `columns` and `schema` arguments of a scan.

use arrow_schema::{DataType, Fields, Schema};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyCapsule, PyDict, PyString};
use strandline_columns::types::item_of;
use strandline_python_runtime::errors;
use strandline_scan::{FieldPath, ScanColumn, ScanError};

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
            // Strip the `value.` prefix, unless the short name would clash with another selected column.
            let named = |name: &String| {
                let short = name.strip_prefix("value.").filter(|short| names.iter().all(|other| other != short));
                (short.unwrap_or(name).to_owned(), name.clone())
            };
            Ok(names.iter().map(named).collect())
        }
    }
}

/// Rewrites `value` to `value.value` if other fields are selected too. In that case `value` means the field with that
/// name, not the whole record value.
pub(crate) fn with_field_value(mut columns: Vec<(String, String)>) -> Vec<(String, String)> {
    let is_field = |shown: &str| shown != "value.value" && ScanColumn::ALL.iter().all(|column| column.name() != shown);
    if columns.iter().any(|(_, shown)| is_field(shown)) {
        columns.iter_mut().filter(|(_, shown)| shown == "value").for_each(|(_, shown)| shown.push_str(".value"));
    }
    columns
}

/// Returns whether any selected column is neither a built-in record column nor one of `fields`.
pub(crate) fn selects_unknown_column(fields: Option<&Schema>, columns: Option<&[(String, String)]>) -> bool {
    let is_field = |name: &str| fields.is_some_and(|fields| FieldPath::find(fields.fields(), name).is_some());
    columns.unwrap_or_default().iter().any(|(_, name)| {
        let is_known = ScanColumn::ALL.iter().any(|column| column.name() == name) || is_field(name);
        !is_known && !name.strip_prefix("value.").is_some_and(is_field)
    })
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

/// Returns whether any selected column is not a built-in record column, and so must be a field of the value.
pub(crate) fn selects_field(columns: Option<&[(String, String)]>) -> bool {
    selects_unknown_column(None, columns)
}

/// Returns a warning for each declared field that is missing from the records, provided that the records also contain
/// an undeclared field.
pub(crate) fn misspelled(declared: &Fields, found: &Fields) -> Vec<String> {
    fn nested(kind: &DataType) -> Option<&Fields> {
        if let DataType::Struct(fields) = kind { Some(fields) } else { nested(item_of(kind)?.data_type()) }
    }
    let names = found.iter().map(|field| field.name().as_str());
    let undeclared: Vec<_> = names.filter(|name| declared.find(name).is_none()).take(20).collect();

    let mut warnings = Vec::new();
    for field in declared {
        if let Some((_, present)) = found.find(field.name()) {
            if let Some((declared, found)) = nested(field.data_type()).zip(nested(present.data_type())) {
                warnings.extend(misspelled(declared, found));
            }
        } else if !undeclared.is_empty() {
            warnings.push(format!(
                "schema: field {:?} was not found in the records, so it is null: check its spelling (the undeclared \
                 fields include {})",
                field.name(),
                undeclared.join(", ")
            ));
        }
    }
    warnings
}
