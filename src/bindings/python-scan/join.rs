//! Finds the common supertype of Arrow types, for pipelines.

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
    let invalid_schema = |error: ArrowError| PyValueError::new_err(format!("types is not an Arrow schema: {error}"));
    let fields = schema(types).map_err(invalid_schema)?.fields;
    let supertype = fields.iter().try_fold(DataType::Null, |supertype, field| join(&supertype, field.data_type()));
    supertype
        .map(|supertype| schema_bytes(&Schema::new(vec![Field::new("", supertype, true)])).map_err(invalid_schema))
        .transpose()
}
