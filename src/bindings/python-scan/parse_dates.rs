//! The `parse_dates` argument, which is either a boolean or a list of field names.

use arrow_schema::{DataType, Fields};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use strandline_columns::types::{children, item_of};
use strandline_python_runtime::kinds;
use strandline_scan::{DateFields, TopicScan};

pub(crate) fn from_python(given: Option<&Bound<'_, PyAny>>) -> PyResult<DateFields> {
    let Some(given) = given else { return Ok(DateFields::None) };
    if let Ok(all) = given.extract::<bool>() {
        return Ok(all.into());
    }
    let names = kinds::names("parse_dates", given);
    let names =
        names.map_err(|_| kinds::invalid_argument("parse_dates", given, "True, False or a list of field names"))?;
    Ok(if names.is_empty() { DateFields::None } else { DateFields::Named(names) })
}

pub(crate) fn to_python(py: Python<'_>, fields: &DateFields) -> PyResult<Py<PyAny>> {
    match fields {
        DateFields::Named(names) => names.clone().into_py_any(py),
        _ => (*fields == DateFields::All).into_py_any(py),
    }
}

/// Returns a warning for each listed field that was not parsed as a date. With `may_be_absent`, missing fields are not
/// reported, because they may belong to another topic.
pub(crate) fn warnings(scan: &TopicScan, may_be_absent: bool) -> Vec<String> {
    let scan_schema = scan.scan_schema();
    let DateFields::Named(names) = &scan_schema.date_fields else { return Vec::new() };
    let values = scan_schema.json.as_ref().map(|schema| schema.fields());
    // An empty topic has no fields yet.
    let may_be_absent = may_be_absent || values.is_some_and(|fields| fields.is_empty());

    let mut warnings = Vec::new();
    for name in names {
        let lookup = |fields: &Fields| find(fields, name).or_else(|| find(fields, name.strip_prefix("value.")?));
        let problem = match values.and_then(lookup).or_else(|| scan_schema.key_json.as_ref().and_then(lookup)) {
            Some(kind) if may_hold_dates(&kind) => continue,
            Some(_) => {
                "was not parsed: its type must be inferred from JSON, and all its values must be ISO 8601 strings"
            }
            None if may_be_absent || name == "timestamp" => continue,
            None if values.is_none() => "was not found, because the values are not decoded: pass value_format=\"json\"",
            None => "was not found in the sampled records: check its spelling",
        };
        warnings.push(format!("parse_dates: field {name:?} of topic {:?} {problem}", scan.topic()));
    }
    warnings
}

/// Returns the type of the field at a dotted path, descending into list items along the way.
fn find(fields: &Fields, path: &str) -> Option<DataType> {
    fields.iter().find_map(|field| {
        let rest = path.strip_prefix(field.name().as_str())?;
        let mut kind = field.data_type();
        while let Some(item) = item_of(kind) {
            kind = item.data_type();
        }
        match kind {
            _ if rest.is_empty() => Some(kind.clone()),
            DataType::Struct(nested) => find(nested, rest.strip_prefix('.')?),
            _ => None,
        }
    })
}

fn may_hold_dates(kind: &DataType) -> bool {
    kind.is_temporal() || kind.is_null() || children(kind).iter().any(|child| may_hold_dates(child.data_type()))
}
