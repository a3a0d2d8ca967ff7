//! Converts Arrow values to the same Python objects that pyarrow's `to_pylist` returns.
//!
//! Python's time types have microsecond precision. A value with nanoseconds becomes a pandas `Timestamp` or
//! `Timedelta`, which subclass Python's types. For a time of day, or if pandas is not installed, the nanoseconds are
//! dropped with a warning. A date or timestamp outside Python's range of years becomes a string.

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Decimal256Type, DurationMicrosecondType, DurationNanosecondType, Float32Type,
    Float64Type, Int32Type, Int64Type, Time32MillisecondType, Time64MicrosecondType, Time64NanosecondType, UInt32Type,
    UInt64Type,
};
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, TimeUnit};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyImportError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};
use strandline_codecs::alone::distant_time;
use strandline_columns::types::{field_of, map_types, per_second};
use strandline_json::Type;

/// The Python date ordinal of 1970-01-01, which is day 0 in Arrow.
const EPOCH: i32 = 719_163;

/// Converts the value at index `row` of `array`.
pub fn object<'py>(py: Python<'py>, array: &ArrayRef, row: usize) -> PyResult<Bound<'py, PyAny>> {
    if array.is_null(row) {
        return Ok(py.None().into_bound(py));
    }

    match array.data_type() {
        DataType::Null => Ok(py.None().into_bound(py)),
        DataType::Boolean => array.as_boolean().value(row).into_bound_py_any(py),
        DataType::Int32 => array.as_primitive::<Int32Type>().value(row).into_bound_py_any(py),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(row).into_bound_py_any(py),
        DataType::UInt32 => array.as_primitive::<UInt32Type>().value(row).into_bound_py_any(py),
        DataType::UInt64 => array.as_primitive::<UInt64Type>().value(row).into_bound_py_any(py),
        DataType::Float32 => array.as_primitive::<Float32Type>().value(row).into_bound_py_any(py),
        DataType::Float64 => array.as_primitive::<Float64Type>().value(row).into_bound_py_any(py),
        DataType::Utf8 => array.as_string::<i32>().value(row).into_bound_py_any(py),
        DataType::Binary => Ok(PyBytes::new(py, array.as_binary::<i32>().value(row)).into_any()),
        DataType::FixedSizeBinary(_) => Ok(PyBytes::new(py, array.as_fixed_size_binary().value(row)).into_any()),
        DataType::Decimal128(..) | DataType::Decimal256(..) => {
            let text = match array.data_type() {
                DataType::Decimal128(..) => array.as_primitive::<Decimal128Type>().value_as_string(row),
                _ => array.as_primitive::<Decimal256Type>().value_as_string(row),
            };
            py.import("decimal")?.call_method1("Decimal", (text,))
        }
        DataType::Date32 => {
            let day = array.as_primitive::<Date32Type>().value(row);
            match distant_time(array.data_type(), day.into()) {
                Some(text) => text.into_bound_py_any(py),
                None => py.import("datetime")?.getattr("date")?.call_method1("fromordinal", (day + EPOCH,)),
            }
        }
        DataType::Time32(_) | DataType::Time64(_) => time_of_day(py, array, row),
        DataType::Duration(unit) => duration(py, array, row, *unit),
        DataType::Timestamp(unit, zone) => timestamp(py, array, row, *unit, zone.is_some()),
        DataType::Dictionary(..) => {
            let dictionary = array.as_any_dictionary();
            object(py, dictionary.values(), dictionary.normalized_keys()[row])
        }
        DataType::List(_) => list(py, &array.as_list::<i32>().value(row)).map(Bound::into_any),
        DataType::Map(..) => {
            let entries = array.as_map().value(row);
            let dict = PyDict::new(py);
            for index in 0..entries.len() {
                dict.set_item(object(py, entries.column(0), index)?, object(py, entries.column(1), index)?)?;
            }
            Ok(dict.into_any())
        }
        DataType::Struct(fields) => {
            let dict = PyDict::new(py);
            for (field, column) in fields.iter().zip(array.as_struct().columns()) {
                dict.set_item(field.name(), object(py, column, row)?)?;
            }
            Ok(dict.into_any())
        }
        other => Err(PyValueError::new_err(format!("{other} cannot be converted to a Python object"))),
    }
}

/// Converts a time of day to a `datetime.time`.
fn time_of_day<'py>(py: Python<'py>, array: &ArrayRef, row: usize) -> PyResult<Bound<'py, PyAny>> {
    let micros = match array.data_type() {
        DataType::Time32(_) => i64::from(array.as_primitive::<Time32MillisecondType>().value(row)) * 1000,
        DataType::Time64(TimeUnit::Nanosecond) => {
            let nanos = array.as_primitive::<Time64NanosecondType>().value(row);
            if nanos % 1000 != 0 {
                warn(py, "decode() drops the nanoseconds from a time of day: use a scan to keep them")?;
            }
            nanos / 1000
        }
        _ => array.as_primitive::<Time64MicrosecondType>().value(row),
    };

    let seconds = micros / 1_000_000;
    let micros = micros % 1_000_000;
    py.import("datetime")?.call_method1("time", (seconds / 3600, seconds / 60 % 60, seconds % 60, micros))
}

/// Converts a duration to a `timedelta`.
fn duration<'py>(py: Python<'py>, array: &ArrayRef, row: usize, unit: TimeUnit) -> PyResult<Bound<'py, PyAny>> {
    let micros = match unit {
        TimeUnit::Microsecond => array.as_primitive::<DurationMicrosecondType>().value(row),
        _ => {
            let nanos = array.as_primitive::<DurationNanosecondType>().value(row);
            if let Some(pandas) = pandas_for(py, nanos)? {
                return pandas.call_method1("Timedelta", (nanos,));
            }
            nanos / 1000
        }
    };
    py.import("datetime")?.call_method1("timedelta", (0, 0, micros))
}

/// Converts a timestamp to a `datetime`, which is in UTC if the column has a time zone.
fn timestamp<'py>(
    py: Python<'py>,
    array: &ArrayRef,
    row: usize,
    unit: TimeUnit,
    has_zone: bool,
) -> PyResult<Bound<'py, PyAny>> {
    let per_second = per_second(unit);
    let number = array.to_data().buffers()[0].typed_data::<i64>()[array.offset() + row];
    if let Some(text) = distant_time(array.data_type(), number) {
        return text.into_bound_py_any(py);
    }
    if unit == TimeUnit::Nanosecond
        && let Some(pandas) = pandas_for(py, number)?
    {
        let timestamp = pandas.call_method1("Timestamp", (number,))?;
        return timestamp.call_method1("tz_localize", (has_zone.then_some("UTC"),));
    }

    let seconds = number.div_euclid(per_second);
    let fraction = number.rem_euclid(per_second);
    let micros = fraction * 1_000_000 / per_second;
    let datetime = py.import("datetime")?;
    let zone = if has_zone { Some(datetime.getattr("timezone")?.getattr("utc")?) } else { None };
    let epoch = datetime.call_method1("datetime", (1970, 1, 1, 0, 0, 0, 0, zone))?;
    epoch.add(datetime.call_method1("timedelta", (0, seconds, micros))?)
}

/// Parses JSON whose schema has the Arrow type `kind`. A number with a decimal point or an exponent becomes a `Decimal`
/// if its type is decimal or a float cannot represent it, and a `float` otherwise.
pub fn json<'py>(py: Python<'py>, data: &[u8], kind: &DataType) -> PyResult<Bound<'py, PyAny>> {
    let decimal = py.import("decimal")?.getattr("Decimal")?;
    let options = PyDict::new(py);
    options.set_item("parse_float", &decimal)?;
    // Wrap the document in a list, so that a top-level number also has a container to be replaced in.
    let whole = PyList::new(py, [py.import("json")?.call_method("loads", (PyBytes::new(py, data),), Some(&options))?])?;

    // A stack of `(container, index or key, value, type)` entries that remain to be visited.
    let mut pending = vec![(whole.clone().into_any(), 0usize.into_bound_py_any(py)?, whole.get_item(0)?, kind)];
    while let Some((parent, key, value, kind)) = pending.pop() {
        if let Ok(items) = value.cast::<PyList>() {
            let kind = if let DataType::List(item) = kind { item.data_type() } else { &DataType::Null };
            for (index, item) in items.iter().enumerate() {
                pending.push((value.clone(), index.into_bound_py_any(py)?, item, kind));
            }
        } else if let Ok(fields) = value.cast::<PyDict>() {
            for (name, field) in fields {
                let named = name.extract::<String>().map_or(&DataType::Null, |name| field_of(kind, &name));
                let kind = map_types(kind).map_or(named, |map| map.value);
                pending.push((value.clone(), name, field, kind));
            }
        } else if value.is_instance(&decimal)? && !matches!(kind, DataType::Decimal128(..)) {
            let text = value.str()?.extract::<String>()?;
            if let (Some(Type::Double | Type::Small), Ok(double)) =
                (Type::of_value(text.as_bytes()), text.parse::<f64>())
            {
                parent.set_item(key, double)?;
            }
        }
    }
    whole.get_item(0)
}

/// Returns the pandas module if `nanos` has a sub-microsecond part. Warns and returns `None` if pandas is not
/// installed.
fn pandas_for(py: Python<'_>, nanos: i64) -> PyResult<Option<Bound<'_, PyModule>>> {
    // pandas reserves `i64::MIN` for `NaT`.
    if nanos % 1000 == 0 || nanos == i64::MIN {
        return Ok(None);
    }
    match py.import("pandas") {
        Err(error) if error.is_instance_of::<PyImportError>(py) => {
            warn(py, "decode() drops the nanoseconds from a time value: install pandas or use a scan to keep them")
                .map(|()| None)
        }
        pandas => pandas.map(Some),
    }
}

fn warn(py: Python<'_>, text: &str) -> PyResult<()> {
    py.import("warnings")?.call_method1("warn", (text,)).map(drop)
}

fn list<'py>(py: Python<'py>, items: &ArrayRef) -> PyResult<Bound<'py, PyList>> {
    PyList::new(py, (0..items.len()).map(|index| object(py, items, index)).collect::<PyResult<Vec<_>>>()?)
}
