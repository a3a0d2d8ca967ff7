//! The join of two types, for pipelines.

use arrow_schema::{ArrowError, DataType, Field, Schema};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_columns::join::join;

use crate::pickling::{schema, schema_bytes};

/// Return a schema whose only field has the join of the types of a schema's fields; `None` if they conflict.
///
/// Both schemas are in Arrow's stream format.
#[pyfunction]
pub fn _join_types(types: &[u8]) -> PyResult<Option<Vec<u8>>> {
    let wrong = |error: ArrowError| PyValueError::new_err(format!("types is not an Arrow schema: {error}"));
    let fields = schema(types).map_err(wrong)?.fields;
    let all = fields.iter().try_fold(DataType::Null, |all, field| join(&all, field.data_type()));
    all.map(|all| schema_bytes(&Schema::new(vec![Field::new("", all, true)])).map_err(wrong)).transpose()
}
