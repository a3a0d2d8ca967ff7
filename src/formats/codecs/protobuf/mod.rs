//! Decodes Protobuf messages into columns.
//!
//! Each message is decoded directly into the column builders, following a compiled [`Plan`].

mod evolve;
mod fields;
mod message;
mod placeholder;
pub(crate) mod plan;
pub(crate) mod schema_proposal;
mod text;
pub(crate) mod types;

use std::collections::HashMap;

use strandline_json::number::NumberParts;
use strandline_registry::protobuf::wire::{Reader, Value, put_bytes, put_number, put_varint};
use strandline_registry::protobuf::{Field, FieldType, Message, ProtoSchema, ResolvedType, Scalar};

use crate::budget::Budget;
use crate::cells::{Cells, Store};
use crate::decoded::{Decoded, MISFIT};
use crate::protobuf::fields::{WRONG_WIRE_TYPE, integer, next, scalar_json};
use crate::protobuf::plan::{Plan, Read, Shape};
use crate::texts::utf8;

/// Maximum nesting depth of a message.
pub(crate) const MAX_DEPTH: usize = 100;
pub(crate) const DEEP: &str = "its messages are nested more than 100 deep";

/// Decodes the messages of one schema.
pub(crate) struct Input<'s> {
    pub(crate) schema: &'s ProtoSchema,
    pub(crate) budget: Budget,
}

impl<'s> Input<'s> {
    /// Creates a decoder for one encoded value.
    #[inline]
    pub(crate) fn new(schema: &'s ProtoSchema, data: &[u8]) -> Input<'s> {
        Input { schema, budget: Budget::for_value(data) }
    }

    /// Normalizes a message using Protobuf's merge rules: only the last field of a `oneof` is kept, and repeated
    /// occurrences of an embedded message are concatenated.
    #[cold]
    pub(crate) fn merged(&self, name: &str, message: &Message, bytes: &[u8]) -> Decoded<Vec<u8>> {
        self.budget.charge_work(bytes.len() + message.fields.len())?;
        let fields: HashMap<u32, &Field> =
            self.schema.fields(name, message).map(|field| (field.number.unsigned_abs(), field)).collect();

        let mut out = Vec::new();
        let mut reader = Reader::new(bytes);
        // The singular fields, keyed by `oneof` or field number, with the concatenated bytes of their occurrences.
        type Single<'a> = (u32, Value<'a>, Vec<u8>);
        let mut singles: HashMap<(Option<usize>, u32), Single<'_>> = HashMap::new();
        while let Some((number, value)) = next(&mut reader)? {
            let Some(field) = fields.get(&number) else { continue };
            if field.is_repeated() || matches!(field.kind, FieldType::Map(..)) {
                put(&mut out, number, value);
                continue;
            }

            let key = (field.oneof, if field.oneof.is_some() { 0 } else { number });
            let (last_number, last_value, pieces) = singles.entry(key).or_insert((number, value, Vec::new()));
            if *last_number != number || matches!(field.kind, FieldType::Scalar(_)) {
                pieces.clear();
            }
            *last_number = number;
            *last_value = value;
            if let Value::Bytes(piece) = value {
                pieces.extend_from_slice(piece);
            }
        }

        for (number, value, pieces) in singles.values() {
            put(&mut out, *number, if let Value::Bytes(_) = value { Value::Bytes(pieces) } else { *value });
        }
        Ok(out)
    }

    /// Decodes a message into `cells`, which already contain `row` rows.
    pub(crate) fn message(&self, bytes: &[u8], plan: &Plan, cells: &mut [Cells], row: usize, depth: usize) -> Decoded {
        let merged;
        let mut reader = Reader::new(bytes);
        if plan.has_conflict(bytes)?
            && let Some(ResolvedType::Message(message)) = self.schema.get(&plan.name)
        {
            merged = self.merged(&plan.name, message, bytes)?;
            reader = Reader::new(&merged);
        }

        while let Some((number, value)) = next(&mut reader)? {
            let Some(column) = plan.column(number) else { continue };
            let cells = &mut cells[column.index];
            match (column.shape, &mut cells.store) {
                (Shape::Optional | Shape::Plain, _) => {
                    // If a singular field occurs more than once, the last value wins.
                    if cells.len() > row {
                        cells.truncate(row);
                    }
                    self.decode_value(&column.read, value, cells, depth)?;
                }
                (Shape::Repeated, Store::List(_, items)) => self.repeated(&column.read, value, items, depth)?,
                (Shape::Map(key), Store::Map(_, keys, values)) => {
                    let Value::Bytes(entry) = value else { return Err(WRONG_WIRE_TYPE) };
                    self.decode_map_entry(entry, key, &column.read, keys, values, depth)?;
                }
                // A JSON column is written below, from all occurrences of its field.
                (Shape::Json, _) => {}
                (Shape::Item { .. }, Store::List(_, items)) => self.decode_value(&column.read, value, items, depth)?,
                _ => return Err(MISFIT),
            }
        }

        // Complete the row. An absent field gets its default if it has no presence tracking, and null otherwise.
        for column in &plan.columns {
            let cells = &mut cells[column.index];
            match column.shape {
                Shape::Repeated | Shape::Map(_) => cells.complete_list(),
                Shape::Item { is_plain } => self.single_item(&column.read, is_plain, cells)?,
                Shape::Json => self.field_text(&plan.name, column.number, bytes, cells, depth)?,
                Shape::Plain if cells.len() == row => self.default(&column.read, cells)?,
                Shape::Optional if cells.len() == row => cells.push_null(),
                _ => {}
            }
        }

        for column in &plan.missing {
            column.default.push(&mut cells[column.index]);
        }
        Ok(())
    }

    /// Completes a list cell for a field that is not repeated in this schema version.
    #[cold]
    fn single_item(&self, read: &Read, is_plain: bool, cells: &mut Cells) -> Decoded {
        let Store::List(ends, items) = &mut cells.store else { return Err(MISFIT) };
        match (items.len() > ends.last().map_or(0, |end| *end as usize), is_plain) {
            (true, _) => {}
            (false, true) => self.default(read, items)?,
            (false, false) => {
                cells.push_null();
                return Ok(());
            }
        }
        cells.complete_list();
        Ok(())
    }

    /// Decodes a map entry into `keys` and `values`. An absent key or value gets its type's default.
    fn decode_map_entry(
        &self,
        entry: &[u8],
        key: Scalar,
        read: &Read,
        keys: &mut Cells,
        values: &mut Cells,
        depth: usize,
    ) -> Decoded {
        self.budget.charge_growth(values.width())?;
        let [entry_key, entry_value] = entry_of(entry)?;
        for (read, value, cells) in [(&Read::Scalar(key), entry_key, keys), (read, entry_value, values)] {
            match value {
                Some(value) => self.decode_value(read, value, cells, depth)?,
                None => self.default(read, cells)?,
            }
        }
        Ok(())
    }

    fn repeated(&self, read: &Read, value: Value<'_>, items: &mut Cells, depth: usize) -> Decoded {
        let scalar = match read {
            Read::Scalar(scalar) if !matches!(scalar, Scalar::String | Scalar::Bytes) => *scalar,
            Read::Enum(_) | Read::Name(_) => Scalar::Int32,
            _ => {
                return self
                    .budget
                    .charge_growth(items.width())
                    .and_then(|()| self.decode_value(read, value, items, depth));
            }
        };
        let Value::Bytes(packed) = value else { return self.decode_value(read, value, items, depth) };
        unpack(scalar, packed, |value| self.decode_value(read, value, items, depth))
    }

    /// Decodes one value and appends it to `cells`.
    #[inline]
    pub(crate) fn decode_value(&self, read: &Read, value: Value<'_>, cells: &mut Cells, depth: usize) -> Decoded {
        match (read, value, &mut cells.store) {
            (Read::Scalar(scalar), value, _) => return self.scalar(*scalar, value, cells),
            (Read::Enum(constants), Value::Varint(number), Store::Symbols(keys, symbols)) => {
                let number = number as i32;
                let key = constants.iter().find(|(constant, _)| *constant == number).map(|(_, key)| *key);
                // A number that the enum does not define is kept as its digits.
                keys.push(key.unwrap_or_else(|| symbols.key(&number.to_string())));
            }
            (Read::Name(constants), Value::Varint(number), Store::Text(run)) => {
                let number = number as i32;
                let constant = constants.iter().find(|(constant, _)| *constant == number);
                let name = constant.map_or(number.to_string(), |(_, name)| name.clone());
                self.budget.charge_growth(name.len())?;
                run.push(name.as_bytes());
            }
            (Read::Time(unit, range), Value::Bytes(bytes), Store::I64(values)) => match in_unit(bytes, *unit)? {
                Some(number) if range.contains(&number) => values.push(number),
                _ => return cells.push_overflow(&self.budget),
            },
            (Read::Wrapper(scalar), Value::Bytes(bytes), _) => {
                return match entry_of(bytes)? {
                    [Some(value), _] => self.scalar(*scalar, value, cells),
                    _ => self.default(&Read::Scalar(*scalar), cells),
                };
            }
            (Read::Message(plan), Value::Bytes(bytes), Store::Struct(columns)) => {
                let row = columns.first().map_or(0, Cells::len);
                self.message(bytes, plan, columns, row, depth + 1)?;
            }
            (Read::Decimal(precision, scale), Value::Bytes(digits), Store::I128(values)) => {
                let unscaled =
                    NumberParts::parse(digits).and_then(|number| number.scaled((*scale).into(), (*precision).into()));
                let unscaled = unscaled.and_then(|text| text.parse().ok());
                values.push(unscaled.ok_or("a string is not a valid decimal for its column")?);
            }
            (Read::Overflow, ..) => return cells.push_overflow(&self.budget),
            (Read::Presence, Value::Bytes(_), Store::Bool(values)) => values.append(true),
            (Read::Json(name), Value::Bytes(bytes), Store::Text(run)) => {
                run.write(|out| self.cell_json(name, bytes, out, depth + 1))?;
            }
            _ => return Err(WRONG_WIRE_TYPE),
        }

        cells.complete_cell();
        Ok(())
    }

    /// Appends the default value for an absent field.
    fn default(&self, read: &Read, cells: &mut Cells) -> Decoded {
        let value = match read {
            Read::Scalar(scalar) => zero(*scalar),
            Read::Enum(_) | Read::Name(_) => Value::Varint(0),
            // An empty message, for a map entry without a value.
            _ => Value::Bytes(&[]),
        };
        self.decode_value(read, value, cells, 0)
    }

    #[inline]
    fn scalar(&self, kind: Scalar, value: Value<'_>, cells: &mut Cells) -> Decoded {
        match (&mut cells.store, integer(kind, value), value) {
            // The plan has already checked that the column's type can store every value of the field's type.
            (Store::I32(values), Some(number), _) => values.push(number as i32),
            (Store::I64(values), Some(number), _) => values.push(number as i64),
            (Store::U32(values), Some(number), _) => values.push(number as u32),
            (Store::U64(values), Some(number), _) => values.push(number as u64),
            (Store::I128(values), Some(number), _) => values.push(number),
            (Store::Bool(values), Some(number), _) => values.append(number != 0),
            (Store::F64(values), Some(number), _) if number as f64 as i128 == number => values.push(number as f64),
            (Store::F64(_), Some(_), _) => return cells.push_overflow(&self.budget),
            (Store::F32(values), _, Value::Fixed32(bits)) if kind == Scalar::Float => values.push(f32::from_bits(bits)),
            (Store::F64(values), _, Value::Fixed32(bits)) if kind == Scalar::Float => {
                values.push(f32::from_bits(bits).into())
            }
            (Store::F64(values), _, Value::Fixed64(bits)) if kind == Scalar::Double => {
                values.push(f64::from_bits(bits))
            }
            (Store::Text(run), _, Value::Bytes(bytes)) if kind == Scalar::String => run.push(utf8(bytes)?.as_bytes()),
            (Store::Binary(run), _, Value::Bytes(bytes)) => run.push(bytes),
            (Store::Text(run), ..) => run.write(|out| scalar_json(kind, value, out, 0))?,
            _ => return Err(WRONG_WIRE_TYPE),
        }

        cells.complete_cell();
        Ok(())
    }
}

/// Calls `each` for every number in a packed field, whether or not the schema declares the field as packed.
pub(crate) fn unpack<'a>(scalar: Scalar, packed: &'a [u8], mut each: impl FnMut(Value<'a>) -> Decoded) -> Decoded {
    let mut reader = Reader::new(packed);
    while !reader.rest().is_empty() {
        let value = match zero(scalar) {
            Value::Fixed64(_) => reader.take().map(|bytes| Value::Fixed64(u64::from_le_bytes(bytes))),
            Value::Fixed32(_) => reader.take().map(|bytes| Value::Fixed32(u32::from_le_bytes(bytes))),
            _ => reader.varint().map(Value::Varint),
        };
        each(value.ok_or("a packed field is truncated")?)?;
    }
    Ok(())
}

/// Returns the wire value of a scalar type's default.
#[inline]
pub(crate) fn zero(kind: Scalar) -> Value<'static> {
    match kind {
        Scalar::Double | Scalar::Fixed64 | Scalar::Sfixed64 => Value::Fixed64(0),
        Scalar::Float | Scalar::Fixed32 | Scalar::Sfixed32 => Value::Fixed32(0),
        Scalar::String | Scalar::Bytes => Value::Bytes(&[]),
        _ => Value::Varint(0),
    }
}

fn put(out: &mut Vec<u8>, number: u32, value: Value<'_>) {
    let mut fixed = |kind: u64, bytes: &[u8]| {
        put_varint(out, u64::from(number) << 3 | kind);
        out.extend_from_slice(bytes);
    };
    match value {
        Value::Fixed64(bits) => fixed(1, &bits.to_le_bytes()),
        Value::Fixed32(bits) => fixed(5, &bits.to_le_bytes()),
        Value::Varint(value) => put_number(out, number, value),
        Value::Bytes(bytes) => put_bytes(out, number, bytes),
        Value::StartGroup | Value::EndGroup => {}
    }
}

/// Returns fields 1 and 2 of a message: a map entry's key and value, or a time's seconds and nanoseconds.
#[inline]
pub(crate) fn entry_of(bytes: &[u8]) -> Decoded<[Option<Value<'_>>; 2]> {
    let mut found = [None; 2];
    let mut reader = Reader::new(bytes);
    while let Some((number, value)) = next(&mut reader)? {
        if let 1 | 2 = number {
            found[number as usize - 1] = Some(value);
        }
    }
    Ok(found)
}

/// The fields of a `Timestamp` or a `Duration`.
pub(crate) struct WellKnownTime {
    pub(crate) seconds: i64,
    pub(crate) nanos: i64,
}

/// Decodes a `Timestamp` or a `Duration`.
#[inline]
pub(crate) fn time_of(bytes: &[u8]) -> Decoded<WellKnownTime> {
    match entry_of(bytes)?.map(|part| part.unwrap_or(Value::Varint(0))) {
        [Value::Varint(seconds), Value::Varint(nanos)] => {
            Ok(WellKnownTime { seconds: seconds as i64, nanos: (nanos as i32).into() })
        }
        _ => Err(WRONG_WIRE_TYPE),
    }
}

/// Converts a `Timestamp` or `Duration` to a count of `unit`, which is given in nanoseconds. Returns `None` if the
/// result is inexact or overflows an `i64`.
#[inline]
fn in_unit(bytes: &[u8], unit: i64) -> Decoded<Option<i64>> {
    let WellKnownTime { seconds, nanos } = time_of(bytes)?;
    let whole = i128::from(seconds) * i128::from(1_000_000_000 / unit) + i128::from(nanos / unit);
    Ok(if nanos % unit == 0 { i64::try_from(whole).ok() } else { None })
}
