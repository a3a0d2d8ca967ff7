//! Copies record values into one NumPy array. The values are read as views, so this is the only copy.

use std::mem::MaybeUninit;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_python_runtime::{self as runtime, errors};
use strandline_scan::{ScanColumn, ScanSchema, TopicScan};

use crate::batches::warn_of_lost;
use crate::receipts::Receipt;

/// Returns a `uint8` array with one row per record. All values must have the same size, a multiple of `unit`.
pub(crate) fn stack<'py>(
    py: Python<'py>,
    scan: &TopicScan,
    unit: usize,
    mut row_size: Option<usize>,
    receipt: Option<Receipt>,
) -> PyResult<Bound<'py, PyAny>> {
    let scan_schema = ScanSchema::from_columns(&[ScanColumn::Value, ScanColumn::Partition, ScanColumn::Offset]);
    let mut reader = scan.with_shape(scan_schema).map_err(errors::scan)?.reader();
    let mut batches = Vec::new();
    receipt.iter().for_each(Receipt::begin);
    loop {
        // Each batch is a separate call, so that Ctrl-C interrupts the read.
        let next;
        (next, reader) = crate::work::run(py, move || Ok((reader.next_batch()?, reader)))?;
        warn_of_lost(py, &reader.take_lost())?;
        let Some(batch) = next else { break };
        check_sizes(scan.topic(), &batch, unit, &mut row_size)?;
        batches.push(batch);
    }
    receipt.iter().for_each(|receipt| receipt.finish(&reader));

    let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
    let row_size = row_size.unwrap_or(0);
    let array = py.import("numpy")?.call_method1("empty", ((rows, row_size), "uint8"))?;
    if rows == 0 || row_size == 0 {
        return Ok(array);
    }

    let (address, _): (usize, bool) = array.getattr("__array_interface__")?.get_item("data")?.extract()?;
    // SAFETY: `numpy.empty` has allocated this many contiguous, writable bytes. `array` outlives the slice, and no other
    // code has a reference to it yet.
    #[allow(unsafe_code)]
    let memory = unsafe { std::slice::from_raw_parts_mut(address as *mut MaybeUninit<u8>, rows * row_size) };
    runtime::outside(py, move || {
        let mut slots = memory.chunks_exact_mut(row_size);
        for batch in batches {
            for (value, slot) in batch.column(0).as_binary_view().bytes_iter().zip(&mut slots) {
                slot.write_copy_of_slice(value);
            }
        }
    });
    Ok(array)
}

/// Checks that each value has `row_size` bytes. If that is unknown, the first value sets it. The batch's columns are
/// the value, the partition and the offset.
fn check_sizes(topic: &str, batch: &RecordBatch, unit: usize, row_size: &mut Option<usize>) -> PyResult<()> {
    for (row, value) in batch.column(0).as_binary_view().iter().enumerate() {
        let problem = match (value.map(<[u8]>::len), *row_size) {
            (Some(size), Some(expected)) if size == expected => continue,
            (Some(size), None) if size.is_multiple_of(unit) => {
                *row_size = Some(size);
                continue;
            }
            (Some(size), Some(expected)) => format!("has {size} bytes, expected {expected}: check dtype and shape"),
            (Some(size), None) => format!("has {size} bytes, expected a multiple of {unit}: check dtype and shape"),
            (None, _) => "is a tombstone: use Topic.latest() to skip deleted keys".to_owned(),
        };

        let partition = batch.column(1).as_primitive::<Int32Type>().value(row);
        let offset = batch.column(2).as_primitive::<Int64Type>().value(row);
        return Err(PyValueError::new_err(format!("the record at offset {offset} of {topic}-{partition} {problem}")));
    }
    Ok(())
}
