//! Restores the `RangeIndex` of a DataFrame saved by pandas, which is stored in the file's metadata instead of in a
//! column.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, RecordBatchIterator, RecordBatchReader};
use arrow_schema::{DataType, Field, Schema};
use serde_json::Value;

/// Appends the range index as the last column, if the index is named. `rows` is the total row count.
pub(super) fn with_index(batches: Box<dyn RecordBatchReader>, rows: usize) -> Box<dyn RecordBatchReader> {
    let stored = batches.schema();
    let Some(RangeIndex { name, start: mut next, step }) = named_range(&stored, rows) else { return batches };

    let index = Arc::new(Field::new(name, DataType::Int64, false));
    let schema = Arc::new(Schema::new([&stored.fields()[..], &[index]].concat()));

    let batch_schema = schema.clone();
    let batches = batches.map(move |batch| {
        let (_, mut columns, count) = batch?.into_parts();
        let labels = (0..count).map(|_| {
            let label = next;
            next = next.wrapping_add(step);
            label
        });
        columns.push(Arc::new(Int64Array::from_iter_values(labels)) as ArrayRef);
        RecordBatch::try_new(batch_schema.clone(), columns)
    });
    Box::new(RecordBatchIterator::new(batches, schema))
}

/// A pandas `RangeIndex` that has a name.
struct RangeIndex {
    name: String,
    start: i64,
    step: i64,
}

/// Returns the index if it is named. Like pandas, this ignores a range whose length differs from the table's, because
/// the metadata goes stale when a table is filtered.
fn named_range(schema: &Schema, rows: usize) -> Option<RangeIndex> {
    let metadata: Value = serde_json::from_str(schema.metadata().get("pandas")?).ok()?;
    let range = &metadata["index_columns"][0];
    let name = range["name"].as_str().filter(|name| schema.column_with_name(name).is_none())?;
    let start = range["start"].as_i64()?;
    let stop = range["stop"].as_i64()?;
    let step = range["step"].as_i64()?;
    let fits = step != 0 && stop.abs_diff(start).div_ceil(step.unsigned_abs()) == rows as u64;
    fits.then(|| RangeIndex { name: name.to_owned(), start, step })
}
