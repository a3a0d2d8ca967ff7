//! Casts a column to a type that the caller requests, without changing a value silently.
//!
//! Arrow's checked cast rejects overflow, but truncates fractions, times and decimals. A cast is therefore verified by
//! casting the result back, except for casts to strings or bytes and casts that Arrow cannot reverse.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef};
use arrow_cast::display::array_value_to_string;
use arrow_cast::{CastOptions, can_cast_types, cast, cast_with_options};
use arrow_schema::{ArrowError, DataType, Field, TimeUnit};
use strandline_columns::types::item_of;

/// Casts `column` to the type of `field`. Rounding to a narrower floating-point type adds a warning.
///
/// # Errors
/// Fails if the cast would change a value in any other way.
pub(crate) fn exact_cast(
    column: &ArrayRef,
    field: &Field,
    warnings: &mut BTreeSet<String>,
) -> Result<ArrayRef, ArrowError> {
    if column.data_type() == field.data_type() {
        return Ok(column.clone());
    }
    let options = CastOptions { safe: false, ..CastOptions::default() };
    let result = cast_with_options(column, field.data_type(), &options)?;
    CastCheck { column_name: field.name(), warnings }.verify(column, field.data_type())?;
    Ok(result)
}

struct CastCheck<'a> {
    column_name: &'a str,
    warnings: &'a mut BTreeSet<String>,
}

impl CastCheck<'_> {
    /// Descends into nested types, and verifies their leaves.
    fn verify(&mut self, values: &ArrayRef, target: &DataType) -> Result<(), ArrowError> {
        use DataType::*;
        match (values.data_type(), target) {
            (source, _) if source == target || source.is_null() => Ok(()),
            // A cast to text or bytes does not round or truncate.
            (_, Utf8 | LargeUtf8 | Utf8View | Binary | LargeBinary | BinaryView | FixedSizeBinary(_)) => Ok(()),
            (Dictionary(_, source), _) => self.verify(&cast(values, source)?, target),
            (_, Dictionary(_, target)) => self.verify(values, target),
            (Struct(_), Struct(fields)) => {
                let structs = values.as_struct();
                for (field, by_position) in fields.iter().zip(structs.columns()) {
                    self.verify(structs.column_by_name(field.name()).unwrap_or(by_position), field.data_type())?;
                }
                Ok(())
            }
            (Map(..), Map(entries, _)) => {
                let pairs: ArrayRef = Arc::new(values.as_map().entries().clone());
                self.verify(&pairs, entries.data_type())
            }
            (source, _) => match (item_of(source), item_of(target)) {
                (Some(item), target_item) => {
                    let lists = cast(values, &LargeList(item.clone()))?;
                    let lists = lists.as_list::<i64>();
                    let first = lists.value_offsets()[0] as usize;
                    let end = lists.value_offsets()[lists.len()] as usize;
                    let items = lists.values().slice(first, end - first);
                    self.verify(&items, target_item.map_or(target, |item| item.data_type()))
                }
                (None, Some(item)) => self.verify(values, item.data_type()),
                (None, None) => self.verify_leaves(values, target),
            },
        }
    }

    /// Checks that non-nested `values` survive a round trip through `target`. Rounding to a narrower floating-point
    /// type only adds a warning, and any other change is an error.
    fn verify_leaves(&mut self, values: &ArrayRef, target: &DataType) -> Result<(), ArrowError> {
        let Some(original) = comparable(values, target)? else { return Ok(()) };
        let naive_target = without_zone(target);
        if !can_cast_types(&naive_target, original.data_type()) {
            return Ok(());
        }
        let converted = cast(&original, &naive_target)?;
        let restored = cast(&converted, original.data_type())?;
        if original.to_data() == restored.to_data() {
            return Ok(());
        }

        let name = self.column_name;
        let is_float_narrowing = original.data_type().is_floating() && target.is_floating();
        for row in 0..original.len() {
            if original.slice(row, 1).to_data() == restored.slice(row, 1).to_data() {
                continue;
            }
            let before = array_value_to_string(&original, row)?;
            let after = array_value_to_string(&converted, row)?;
            if before == after {
                // 0.1 is the same number in both floating-point types, although its bits differ.
                continue;
            }
            let advice = format!("read it as {} instead", values.data_type());
            if is_float_narrowing && restored.as_primitive::<Float64Type>().value(row).is_finite() {
                self.warnings.insert(format!("values of column {name:?} are rounded to {target}: {advice}"));
                continue;
            }
            return Err(ArrowError::CastError(format!(
                "column {name:?} has the value {before}, which would become {after} as {target}: {advice}"
            )));
        }
        Ok(())
    }
}

/// Converts the values to a type with one representation per value. Returns `None` if parsing them as `target` is
/// always exact.
fn comparable(values: &ArrayRef, target: &DataType) -> Result<Option<ArrayRef>, ArrowError> {
    use DataType::*;
    let widest = match (values.data_type(), target) {
        (Utf8 | LargeUtf8 | Utf8View, Date32 | Date64 | Timestamp(..)) => Timestamp(TimeUnit::Nanosecond, None),
        (Utf8 | LargeUtf8 | Utf8View, Time32(_) | Time64(_)) => Time64(TimeUnit::Nanosecond),
        (Utf8 | LargeUtf8 | Utf8View, Decimal32(..) | Decimal64(..) | Decimal128(..) | Decimal256(..)) => {
            Decimal256(76, 38)
        }
        (Utf8 | LargeUtf8 | Utf8View, Float16 | Float32) | (Float16 | Float32 | Float64, _) => Float64,
        (Utf8 | LargeUtf8 | Utf8View, _) => return Ok(None),
        (source, _) => without_zone(source),
    };
    let widened = cast(values, &widest)?;
    Ok(Some(match widened.as_primitive_opt::<Float64Type>() {
        // Adding zero turns -0.0 into 0.0.
        Some(floats) => Arc::new(floats.unary::<_, Float64Type>(|value| value + 0.0)),
        None => widened,
    }))
}

/// Removes a timestamp's time zone, which changes how a value is shown but not its precision.
fn without_zone(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Timestamp(unit, _) => DataType::Timestamp(*unit, None),
        other => other.clone(),
    }
}
