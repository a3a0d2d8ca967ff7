//! Compiles a Protobuf message into a plan for decoding its fields into the target columns.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

use arrow_schema::DataType;
use strandline_registry::protobuf::wire::Reader;
use strandline_registry::protobuf::{FieldType, Message, ProtoSchema, ResolvedType, Scalar};

use crate::avro::plan::{MissingColumn, Targets};
use crate::cells::{Cells, Store};
use crate::decoded::{Decoded, MISFIT};
use crate::protobuf::fields::next;
use crate::protobuf::placeholder::is_placeholder;
use crate::protobuf::types::{Special, scalar_type, special};
use strandline_columns::types::{per_second, range_of};

/// How to decode a value into a cell.
#[derive(Debug)]
pub(crate) enum Read {
    Scalar(Scalar),
    /// Maps each enum number to its key in the column's dictionary.
    Enum(Vec<(i32, i32)>),
    /// Maps each enum number to its name, for a string column.
    Name(Vec<(i32, String)>),
    /// A `Timestamp` or `Duration`, with the column's nanoseconds per unit and valid range.
    Time(i64, RangeInclusive<i64>),
    Wrapper(Scalar),
    /// A decimal stored as a string, with its precision and scale.
    Decimal(u8, i8),
    Message(Box<Plan>),
    /// A message without fields, decoded as `true` when present.
    Presence,
    /// A value in a placeholder field that the column cannot store, such as a string from another producer. Marks the
    /// column for widening.
    Overflow,
    /// A message rendered as JSON, with the message's full name.
    Json(String),
}

/// How to decode a field into its column.
#[derive(Debug)]
pub(crate) struct Column {
    pub(crate) number: u32,
    pub(crate) index: usize,
    pub(crate) shape: Shape,
    pub(crate) read: Read,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Shape {
    /// Null if absent.
    Optional,
    /// The type's default value if absent.
    Plain,
    Repeated,
    Map(Scalar),
    /// A singular field in a list column.
    Item {
        is_plain: bool,
    },
    /// A repeated or map field in a string column.
    Json,
}

/// How to decode a message into columns.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The message's full name.
    pub(crate) name: String,
    pub(crate) columns: Vec<Column>,
    by_number: ByNumber,
    /// Maps each `oneof` member, and each singular field whose occurrences must be merged, to a bit index for
    /// [`Plan::has_conflict`]. `None` if the message has no such fields.
    conflict_bits: Option<ByNumber>,
    pub(crate) missing: Vec<MissingColumn>,
}

/// A map from field numbers to small integers.
#[derive(Debug, Default)]
struct ByNumber {
    small: Vec<Option<u32>>,
    large: HashMap<u32, u32>,
}

/// Field numbers below this limit use a lookup table instead of the hash map.
const TABLE: u32 = 256;

impl ByNumber {
    fn insert(&mut self, number: u32, value: usize) {
        if number < TABLE {
            self.small.resize(self.small.len().max(number as usize + 1), None);
            self.small[number as usize] = Some(value as u32);
        } else {
            self.large.insert(number, value as u32);
        }
    }

    #[inline]
    fn get(&self, number: u32) -> Option<u32> {
        if number < TABLE { *self.small.get(number as usize)? } else { self.large.get(&number).copied() }
    }
}

impl Plan {
    /// Compiles a plan for decoding a message. The names of fields without a column are appended to `unmapped_fields`.
    ///
    /// # Errors
    /// Fails if a column cannot store its field's values.
    pub(crate) fn new(
        schema: &ProtoSchema,
        scope: &str,
        message: &Message,
        targets: &Targets<'_>,
        cells: &mut [Cells],
        unmapped_fields: &mut Vec<String>,
    ) -> Decoded<Plan> {
        let mut columns = Vec::new();
        let mut by_number = ByNumber::default();
        let mut conflict_bits = None::<ByNumber>;
        let mut seen_numbers = HashSet::new();
        let mut seen_names = HashSet::new();
        let targets = targets.for_fields(schema.fields(scope, message).map(|field| field.name.as_str()));

        for (position, field) in schema.fields(scope, message).enumerate() {
            let number = field.number.unsigned_abs();
            if !seen_numbers.insert(number) || !seen_names.insert(&field.name) {
                return Err("its schema has a duplicate field");
            }
            // The fields of a `oneof` share a conflict bit, and an embedded message gets its own. A bit that is seen
            // twice while decoding means that the message may need merging.
            if let Some(oneof) = field.oneof {
                conflict_bits.get_or_insert_default().insert(number, 63 - oneof % 64);
            }

            let Some(index) = targets.field(&field.name) else {
                unmapped_fields.push(field.name.clone());
                continue;
            };
            let cells = &mut cells[index];

            let is_plain = |read: &Read| {
                matches!(read, Read::Scalar(_) | Read::Enum(_) | Read::Name(_)) && !schema.has_presence(scope, field)
            };
            let is_single = !field.is_repeated() && !matches!(field.kind, FieldType::Map(..));
            let read = |kind, cells: &mut Cells| match read(schema, kind, scope, cells) {
                // A placeholder field was created for an all-null column, so its type matters only if it has a value.
                Err(_) if is_placeholder(message, &field.name) => Ok(Read::Overflow),
                read => read,
            };
            let (shape, read) = match (&field.kind, &mut cells.store) {
                (_, Store::Text(_)) if !is_single => (Shape::Json, Read::Presence),
                (FieldType::Map(key, value), Store::Map(_, keys, values)) if can_store(keys, *key) => {
                    (Shape::Map(*key), read(value, values)?)
                }
                (kind, Store::List(_, items)) => {
                    let read = read(kind, items)?;
                    (if is_single { Shape::Item { is_plain: is_plain(&read) } } else { Shape::Repeated }, read)
                }
                _ if !is_single => return Err(MISFIT),
                (kind, _) => {
                    let read = read(kind, cells)?;
                    (if is_plain(&read) { Shape::Plain } else { Shape::Optional }, read)
                }
            };

            let may_need_merging =
                matches!(read, Read::Message(_) | Read::Json(_)) || matches!(shape, Shape::Item { .. });
            if is_single && may_need_merging && field.oneof.is_none() {
                conflict_bits.get_or_insert_default().insert(number, position % 64);
            }
            by_number.insert(number, columns.len());
            columns.push(Column { number, index, shape, read });
        }

        let missing = targets.missing(columns.iter().map(|column| column.index));
        Ok(Plan { name: scope.to_owned(), columns, by_number, conflict_bits, missing })
    }

    /// Compiles a plan for decoding a message into a struct column.
    fn nested(schema: &ProtoSchema, name: &str, message: &Message, cells: &mut Cells) -> Decoded<Plan> {
        let DataType::Struct(fields) = cells.kind().clone() else { return Err(MISFIT) };
        let Store::Struct(columns) = &mut cells.store else { return Err(MISFIT) };
        Plan::new(schema, name, message, &Targets::new(&fields), columns, &mut cells.unmapped_fields)
    }

    #[inline]
    pub(crate) fn column(&self, number: u32) -> Option<&Column> {
        self.columns.get(self.by_number.get(number)? as usize)
    }

    /// Returns whether an encoded message may set two fields of one `oneof`, or repeat an embedded message, and so
    /// needs merging.
    #[inline]
    pub(crate) fn has_conflict(&self, bytes: &[u8]) -> Decoded<bool> {
        let Some(bits) = &self.conflict_bits else { return Ok(false) };
        let mut seen = 0u64;
        let mut reader = Reader::new(bytes);
        while let Some((number, _)) = next(&mut reader)? {
            let bit = bits.get(number).map_or(0, |bit| 1 << bit);
            if seen & bit != 0 {
                return Ok(true);
            }
            seen |= bit;
        }
        Ok(false)
    }
}

/// Returns the plan for decoding one value of type `kind` into `cells`. Fails if the column cannot store it.
fn read(schema: &ProtoSchema, kind: &FieldType, scope: &str, cells: &mut Cells) -> Decoded<Read> {
    if let (FieldType::Scalar(Scalar::String), DataType::Decimal128(precision, scale)) = (kind, cells.kind()) {
        return Ok(Read::Decimal(*precision, *scale));
    }
    if let FieldType::Scalar(scalar) = kind {
        return if can_store(cells, *scalar) { Ok(Read::Scalar(*scalar)) } else { Err(MISFIT) };
    }

    let (values, kind) = match schema.type_of(kind, scope).ok_or(MISFIT)? {
        (_, ResolvedType::Enum(enum_type)) => (enum_type.values.iter(), cells.kind().clone()),
        (name, ResolvedType::Message(message)) => {
            return match (special(name, message), cells.kind()) {
                (Some(Special::Timestamp), DataType::Timestamp(unit, _))
                | (Some(Special::Duration), DataType::Duration(unit)) => {
                    Ok(Read::Time(1_000_000_000 / per_second(*unit), range_of(cells.kind())))
                }
                (Some(Special::Wrapper(scalar)), _) if can_store(cells, scalar) => Ok(Read::Wrapper(scalar)),
                // A message without fields carries only its presence.
                (None, DataType::Boolean) if schema.fields(name, message).next().is_none() => Ok(Read::Presence),
                _ => whole(schema, name, message, cells),
            };
        }
    };

    match &mut cells.store {
        Store::Symbols(_, symbols) => {
            Ok(Read::Enum(values.map(|constant| (constant.number, symbols.key(&constant.name))).collect()))
        }
        Store::Text(_) => Ok(Read::Name(values.map(|constant| (constant.number, constant.name.clone())).collect())),
        _ if matches!(kind, DataType::Int32 | DataType::Int64) => Ok(Read::Scalar(Scalar::Int32)),
        _ => Err(MISFIT),
    }
}

/// Compiles a plan for decoding a message into a single struct or string column.
pub(crate) fn whole(schema: &ProtoSchema, name: &str, message: &Message, cells: &mut Cells) -> Decoded<Read> {
    match cells.store {
        Store::Text(_) => Ok(Read::Json(name.to_owned())),
        _ => Plan::nested(schema, name, message, cells).map(|plan| Read::Message(Box::new(plan))),
    }
}

/// Returns whether a column can store the values of a scalar type.
fn can_store(cells: &Cells, scalar: Scalar) -> bool {
    use DataType::{Boolean, Decimal128, Float32, Float64, Int32, Int64, UInt32, UInt64};
    match (scalar_type(scalar), cells.kind()) {
        _ if matches!(cells.store, Store::Text(_)) => true,
        (DataType::Utf8 | DataType::Binary, _) => matches!(cells.store, Store::Binary(_)),
        (own, column) if own == *column => true,
        (Boolean, Int32 | UInt32) | (Boolean | UInt32, UInt64) | (Boolean | Int32 | UInt32, Int64) => true,
        (Boolean | Int32 | UInt32 | Int64 | UInt64, Decimal128(20.., 0)) => true,
        (Int32 | UInt32 | Int64 | UInt64 | Float32, Float64) => true,
        _ => false,
    }
}
