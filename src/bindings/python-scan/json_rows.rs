//! Encodes rows as JSON objects, for jobs that compare records before writing them.

use std::sync::Arc;

use arrow_array::builder::LargeBinaryBuilder;
use arrow_array::{ArrayRef, RecordBatch};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_columns::encoder::{Format, ObjectEncoder};
use strandline_json::write::{Options, Style};

use crate::arrow_input;
use crate::batches::NativeBatch;

/// Return a batch whose only column has each row of a table as a JSON object. Views use it for keys, so it must not change.
///
/// NaN and infinity are written as Python writes them.
#[pyfunction]
pub fn _json_rows(py: Python<'_>, table: &Bound<'_, PyAny>) -> PyResult<NativeBatch> {
    let batches: Result<Vec<RecordBatch>, _> = arrow_input::read(table)?.collect();
    let batches = batches.map_err(|error| PyValueError::new_err(error.to_string()))?;
    let encoded = strandline_python_runtime::outside(py, || encode(&batches));
    encoded.map(NativeBatch::new).map_err(PyValueError::new_err)
}

fn encode(batches: &[RecordBatch]) -> Result<RecordBatch, String> {
    let format = Format { options: Options { style: Style::Stable, allow_nan: true }, rejects_infinity: false };
    let mut texts = LargeBinaryBuilder::new();
    let mut text = Vec::new();

    for batch in batches {
        let objects = ObjectEncoder::new(batch.schema_ref().fields(), batch.columns(), format);
        let objects = objects.ok_or("a column has a type that JSON does not support: cast it to text or a number")?;
        for row in 0..batch.num_rows() {
            text.clear();
            objects.write(row, &mut text)?;
            texts.append_value(&text);
        }
    }

    let column: ArrayRef = Arc::new(texts.finish());
    RecordBatch::try_from_iter([("json", column)]).map_err(|error| error.to_string())
}
