//! Encodes Arrow columns as JSON.
//!
//! | type | written as |
//! |---|---|
//! | date, time, timestamp, duration | a string in ISO 8601; a timestamp with a zone in UTC |
//! | bytes; extension `arrow.uuid` | hexadecimal digits; a hyphenated UUID |
//! | extension `arrow.json`; `arrow.bool8` | the JSON itself; true, false |
//! | union | the value of the active variant |
//! | map | an object: the keys become strings |

use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, downcast_run_array};
use arrow_buffer::{ArrowNativeType, NullBuffer, ScalarBuffer};
use arrow_cast::display::array_value_to_string;
use arrow_schema::{DataType, Field, FieldRef, TimeUnit};
use strandline_json::write::{self, ConstantBytes, Options};
use strandline_json::{Strictness, check, time};

use crate::types::{absent_id, per_second};

/// The Arrow extension type name for strings that contain JSON.
pub const JSON: &str = "arrow.json";
/// The Arrow extension type name for UUIDs.
pub const UUID: &str = "arrow.uuid";

/// Returns whether a field has the UUID extension type.
pub fn is_uuid(field: &Field) -> bool {
    *field.data_type() == DataType::FixedSizeBinary(16) && field.extension_type_name() == Some(UUID)
}

/// The result of encoding a cell. The error is a message for the user.
pub type EncodeResult = Result<(), String>;

/// Options for encoding cells.
#[derive(Debug, Clone, Copy)]
pub struct Format {
    /// The formatting options for scalar values.
    pub options: Options,
    /// Whether an infinite number is an error.
    pub rejects_infinity: bool,
}

impl From<write::Style> for Format {
    fn from(style: write::Style) -> Format {
        Format { options: style.into(), rejects_infinity: false }
    }
}

/// Writes the cells of one column.
pub struct Encoder {
    nulls: Option<NullBuffer>,
    cells: Cells,
}

type Cell = dyn Fn(usize, &mut Vec<u8>) -> EncodeResult;

enum Cells {
    /// A fast path for the most common type, which avoids a dynamic call.
    Integers(ScalarBuffer<i64>),
    Others(Box<Cell>),
}

fn fallible(write: impl Fn(usize, &mut Vec<u8>) -> EncodeResult + 'static) -> Cells {
    Cells::Others(Box::new(write))
}

/// Wraps a cell writer that cannot fail.
fn infallible(write: impl Fn(usize, &mut Vec<u8>) + 'static) -> Cells {
    fallible(move |row, out| {
        write(row, out);
        Ok(())
    })
}

impl Encoder {
    /// Creates an encoder for a column. Returns `None` if the column's type has no JSON representation.
    pub fn new(field: &Field, column: &ArrayRef, format: Format) -> Option<Encoder> {
        let cells = match column.data_type() {
            DataType::Dictionary(..) => {
                let dictionary = column.as_any_dictionary();
                // If the dictionary has no values, every row is null.
                let keys = if dictionary.values().is_empty() { Vec::new() } else { dictionary.normalized_keys() };
                let values = Encoder::new(field, dictionary.values(), format)?;
                fallible(move |row, out| values.write(keys[row], out))
            }
            DataType::RunEndEncoded(..) => downcast_run_array! {
                column => {
                    let runs = column.clone();
                    let values = Encoder::new(field, column.values(), format)?;
                    fallible(move |row, out| values.write(runs.get_physical_index(row), out))
                },
                _ => return None,
            },
            kind if kind.is_nested() => nested_cells(column, format)?,
            kind if kind.is_temporal() => temporal_cells(column, format.options.style)?,
            _ => scalar_cells(field.extension_type_name(), column, format)?,
        };
        Some(Encoder { nulls: column.nulls().filter(|nulls| nulls.null_count() > 0).cloned(), cells })
    }

    /// Appends a cell.
    ///
    /// # Errors
    /// Fails if the value cannot be represented in JSON.
    #[inline(always)]
    pub fn write(&self, row: usize, out: &mut Vec<u8>) -> EncodeResult {
        match &self.cells {
            _ if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) => out.extend_from_slice(b"null"),
            Cells::Integers(numbers) => write::long(numbers[row], out),
            Cells::Others(write) => return write(row, out),
        }
        Ok(())
    }
}

/// Returns whether this field was absent from the row's source dict, as opposed to null.
pub fn is_absent(column: &ArrayRef, row: usize) -> bool {
    absent_id(column.data_type()).is_some_and(|id| column.as_union().type_id(row) == id)
}

/// Writes the rows of several columns as objects.
pub struct ObjectEncoder(Vec<(ConstantBytes, Encoder)>);

impl ObjectEncoder {
    /// Creates an encoder for the given columns. Returns `None` if any column's type has no JSON representation.
    pub fn new(fields: &[FieldRef], columns: &[ArrayRef], format: Format) -> Option<ObjectEncoder> {
        let fields = fields.iter().zip(columns).enumerate().map(|(at, (field, column))| {
            let mut lead = vec![if at == 0 { b'{' } else { b',' }];
            write::text(field.name(), &mut lead);
            lead.push(b':');
            Some((ConstantBytes::new(&lead), Encoder::new(field, column, format)?))
        });
        fields.collect::<Option<_>>().map(ObjectEncoder)
    }

    /// Appends a row.
    ///
    /// # Errors
    /// Fails if any of the row's values cannot be represented in JSON.
    pub fn write(&self, row: usize, out: &mut Vec<u8>) -> EncodeResult {
        for (lead, encoder) in &self.0 {
            lead.write(out);
            encoder.write(row, out)?;
        }
        if self.0.is_empty() {
            out.push(b'{');
        }
        out.push(b'}');
        Ok(())
    }
}

/// Evaluates `$cells` with `$array` as the typed array of a column.
macro_rules! with {
    ($array:ident = $typed:expr, $cells:expr) => {{
        let $array = $typed.clone();
        $cells
    }};
}

/// Returns the JSON writer for a non-nested, non-temporal column, or `None` if its type is unsupported. `extension` is
/// the column's Arrow extension type name.
fn scalar_cells(extension: Option<&str>, column: &ArrayRef, format: Format) -> Option<Cells> {
    use DataType::*;
    let options = format.options;
    let check_finite = move |is_infinite: bool| {
        if is_infinite && format.rejects_infinity { Err(write::INFINITE.to_owned()) } else { Ok(()) }
    };
    let write_float = move |number: f32, out: &mut Vec<u8>| {
        check_finite(number.is_infinite()).map(|()| write::float(number, options, out))
    };
    let write_boolean =
        |is_true: bool, out: &mut Vec<u8>| out.extend_from_slice(if is_true { b"true" } else { b"false" });
    let write_json = move |text: &str, out: &mut Vec<u8>| {
        let checked = check(text.as_bytes(), if options.allow_nan { Strictness::Python } else { Strictness::Standard });
        out.extend_from_slice(text.trim_ascii().as_bytes());
        checked.map_err(|error| format!("a value in a JSON column is not valid JSON: {error}"))
    };

    macro_rules! texts {
        ($typed:expr) => {
            match extension {
                Some(JSON) => {
                    with!(typed_array = $typed, fallible(move |row, out| write_json(typed_array.value(row), out)))
                }
                _ => with!(typed_array = $typed, infallible(move |row, out| write::text(typed_array.value(row), out))),
            }
        };
    }
    macro_rules! values {
        ($typed:expr, $write:expr) => {
            with!(typed_array = $typed, infallible(move |row, out| $write(typed_array.value(row), out)))
        };
    }

    fn integers<T: ArrowPrimitiveType<Native: Into<i64>>>(column: &ArrayRef) -> Cells {
        with!(
            typed_array = column.as_primitive::<T>(),
            infallible(move |row, out| write::long(typed_array.value(row).into(), out))
        )
    }

    fn decimals<T: DecimalType>(column: &ArrayRef) -> Cells {
        with!(
            typed_array = column.as_primitive::<T>(),
            infallible(move |row, out| out.extend(typed_array.value_as_string(row).bytes()))
        )
    }

    Some(match column.data_type() {
        Null => infallible(|_, out| out.extend_from_slice(b"null")),
        Boolean => values!(column.as_boolean(), write_boolean),
        Int8 if extension == Some("arrow.bool8") => {
            values!(column.as_primitive::<Int8Type>(), |number: i8, out| write_boolean(number != 0, out))
        }
        Int8 => integers::<Int8Type>(column),
        Int16 => integers::<Int16Type>(column),
        Int32 => integers::<Int32Type>(column),
        Int64 => Cells::Integers(column.as_primitive::<Int64Type>().values().clone()),
        UInt8 => integers::<UInt8Type>(column),
        UInt16 => integers::<UInt16Type>(column),
        UInt32 => integers::<UInt32Type>(column),
        UInt64 => values!(column.as_primitive::<UInt64Type>(), |number: u64, out| write::integer(number.into(), out)),
        Float16 => {
            with!(
                typed_array = column.as_primitive::<Float16Type>(),
                fallible(move |row, out| write_float(typed_array.value(row).into(), out))
            )
        }
        Float32 => with!(
            typed_array = column.as_primitive::<Float32Type>(),
            fallible(move |row, out| write_float(typed_array.value(row), out))
        ),
        Float64 => {
            let numbers = column.as_primitive::<Float64Type>().values().clone();
            fallible(move |row, out| {
                check_finite(numbers[row].is_infinite()).map(|()| write::double(numbers[row], options, out))
            })
        }
        Decimal32(..) => decimals::<Decimal32Type>(column),
        Decimal64(..) => decimals::<Decimal64Type>(column),
        Decimal128(..) => decimals::<Decimal128Type>(column),
        Decimal256(..) => decimals::<Decimal256Type>(column),
        Utf8 => texts!(column.as_string::<i32>()),
        LargeUtf8 => texts!(column.as_string::<i64>()),
        Utf8View => texts!(column.as_string_view()),
        FixedSizeBinary(16) if extension == Some(UUID) => values!(column.as_fixed_size_binary(), write::uuid),
        FixedSizeBinary(_) => values!(column.as_fixed_size_binary(), write::bytes),
        Binary => values!(column.as_binary::<i32>(), write::bytes),
        LargeBinary => values!(column.as_binary::<i64>(), write::bytes),
        BinaryView => values!(column.as_binary_view(), write::bytes),
        _ => return None,
    })
}

/// Returns the JSON writer for a column of dates, times, timestamps, durations or intervals.
fn temporal_cells(column: &ArrayRef, style: write::Style) -> Option<Cells> {
    let kind = column.data_type().clone();
    let data = column.to_data();
    let unit = match kind {
        DataType::Timestamp(unit, _) | DataType::Time32(unit) | DataType::Time64(unit) | DataType::Duration(unit) => {
            unit
        }
        DataType::Interval(_) => {
            let shown =
                with!(array = column, move |row| array_value_to_string(&array, row).map_err(|error| error.to_string()));
            return Some(fallible(move |row, out| shown(row).map(|text| write::text(&text, out))));
        }
        // `Date64` counts milliseconds. `Date32` counts days, and does not use the unit.
        _ => TimeUnit::Millisecond,
    };

    let is_32_bit = kind.primitive_width()? == 4;
    let per_second = per_second(unit);
    Some(fallible(move |row, out| {
        let number = if is_32_bit { data.buffer::<i32>(0)[row].into() } else { data.buffer::<i64>(0)[row] };
        let nanos_per_unit = 1_000_000_000 / per_second;
        let parts = (number.div_euclid(per_second), (number.rem_euclid(per_second) * nanos_per_unit) as u32);

        let written = match &kind {
            DataType::Date32 => time::date(number, out),
            DataType::Time32(_) | DataType::Time64(_) => time::time_of_day(parts, out),
            DataType::Duration(_) => {
                time::duration(i128::from(number) * i128::from(nanos_per_unit), style, out);
                Some(())
            }
            kind => time::moment(parts, matches!(kind, DataType::Timestamp(_, Some(_))), style, out),
        };
        written.ok_or_else(|| format!("could not write a time as JSON: {number} is out of range for {kind}"))
    }))
}

/// Returns the JSON writer for a list, struct, map or union column, or `None` if a child type is unsupported.
fn nested_cells(column: &ArrayRef, format: Format) -> Option<Cells> {
    let encoder_for = |field: &FieldRef, column: &ArrayRef| Encoder::new(field, column, format);

    macro_rules! lists {
        ($item:expr, $typed:expr, $length:ident) => {{
            let lists = $typed.clone();
            let items = encoder_for($item, $typed.values())?;
            fallible(move |row, out| {
                let start = lists.value_offsets()[row].as_usize();
                separated(*b"[]", start..start + lists.$length(row).as_usize(), out, |index, out| {
                    items.write(index, out)
                })
            })
        }};
    }

    Some(match column.data_type() {
        DataType::List(item) => lists!(item, column.as_list::<i32>(), value_length),
        DataType::LargeList(item) => lists!(item, column.as_list::<i64>(), value_length),
        DataType::ListView(item) => lists!(item, column.as_list_view::<i32>(), value_size),
        DataType::LargeListView(item) => lists!(item, column.as_list_view::<i64>(), value_size),
        DataType::FixedSizeList(item, size) => {
            let items = encoder_for(item, column.as_fixed_size_list().values())?;
            let size = size.as_usize();
            fallible(move |row, out| {
                separated(*b"[]", row * size..(row + 1) * size, out, |index, out| items.write(index, out))
            })
        }
        // These structs came from dicts with different keys, so each row omits the keys that its dict lacked.
        DataType::Struct(fields) if fields.iter().any(|field| absent_id(field.data_type()).is_some()) => {
            let columns = column.as_struct().columns().to_vec();
            let ObjectEncoder(members) = ObjectEncoder::new(fields, &columns, format)?;
            fallible(move |row, out| {
                let start = out.len();
                for ((lead, encoder), _) in members.iter().zip(&columns).filter(|(_, values)| !is_absent(values, row)) {
                    lead.write(out);
                    encoder.write(row, out)?;
                }
                // Overwrite the first byte with the opening brace, because it is a comma if the first field was absent.
                match out.get_mut(start) {
                    Some(first) => *first = b'{',
                    None => out.push(b'{'),
                }
                out.push(b'}');
                Ok(())
            })
        }
        DataType::Struct(fields) => {
            let objects = ObjectEncoder::new(fields, column.as_struct().columns(), format)?;
            fallible(move |row, out| objects.write(row, out))
        }
        DataType::Map(..) => {
            let map = column.as_map();
            let ends = column.as_map().offsets().clone();
            let pair = map.entries().fields();
            let keys = encoder_for(pair.first()?, map.keys())?;
            let values = encoder_for(pair.get(1)?, map.values())?;
            fallible(move |row, out| {
                separated(*b"{}", ends[row].as_usize()..ends[row + 1].as_usize(), out, |index, out| {
                    let start = out.len();
                    keys.write(index, out)?;
                    write::end_name(start, out);
                    values.write(index, out)
                })
            })
        }
        DataType::Union(fields, _) => {
            let union = column.as_union().clone();
            let mut children = Vec::new();
            for (id, field) in fields.iter() {
                children.resize_with(children.len().max(id.as_usize() + 1), || None);
                children[id.as_usize()] = Some(encoder_for(field, union.child(id))?);
            }
            fallible(move |row, out| match children.get(union.type_id(row).as_usize()) {
                Some(Some(child)) => child.write(union.value_offset(row), out),
                _ => Err("a union value matches none of the union's types".to_owned()),
            })
        }
        _ => return None,
    })
}

/// Appends comma-separated elements between the given brackets.
#[inline]
fn separated(
    [open, close]: [u8; 2],
    parts: std::ops::Range<usize>,
    out: &mut Vec<u8>,
    write: impl Fn(usize, &mut Vec<u8>) -> EncodeResult,
) -> EncodeResult {
    out.push(open);
    for at in parts.clone() {
        if at > parts.start {
            out.push(b',');
        }
        write(at, out)?;
    }
    out.push(close);
    Ok(())
}
