//! Encodes a datum in the schema's format by walking the datum and its type together.
//!
//! An error message starts with the path to the offending value. Each level prepends its segment as the error
//! propagates: `.items[2].price is "much": ...`.

mod unions;

use std::ops::Range;

use arrow_schema::{DataType, TimeUnit};
use strandline_columns::types::mistaken_unit;
use strandline_json::raw;
use strandline_registry::SchemaType::{self, Avro, Json, Protobuf};
use strandline_registry::protobuf::Scalar;
use strandline_registry::protobuf::wire::put_varint;

use super::cells::Cells;
use super::datum::{CompositeDatum, DAY, Datum, FieldLookup, decimal_digits, of_json};
use super::types::{ANY, Field, Missing, Node, Record, TEXT, Type};
use super::{DeclaredSchema, FieldWarnings, vectors};
use crate::EncodeResult;
use crate::avro::wire::{long, put_decimal};
use crate::decoded::VALUE;

/// Maximum nesting depth of a value. Protobuf readers allow only half of this.
const MAX_DEPTH: usize = 200;
/// Maximum number of failed attempts to match lists or objects against union branches, per value.
const MAX_ATTEMPTS: usize = 100_000;

/// The Protobuf wire types for a length-delimited value and for the start of a group.
const BYTES: u64 = 2;
const GROUP: u64 = 3;

/// How strictly a value must match its schema type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub enum TypeCoercion {
    /// Accept only values that already have the schema's type, without conversion.
    None,
    /// Accept only values that schema inference would write with this schema unchanged. This allows a list of dicts to
    /// be encoded without first converting it to columns.
    AsInferred,
    /// Accept any value that converts losslessly, and round a float for a 32-bit field.
    Lossless,
}

/// A record field that has been written.
struct WrittenField {
    /// The field's index in its record.
    index: usize,
    /// The field's position in the output.
    bytes: Range<usize>,
}

/// An integer whose time unit looks wrong for the temporal type that it was written as.
pub(super) struct SuspiciousTime {
    pub(super) number: i128,
    pub(super) written_as: DataType,
}

/// How a Protobuf field is delimited.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldEncoding {
    /// As its wire type specifies.
    Plain,
    /// By start-group and end-group tags.
    Group,
}

pub(super) struct Writer<'a> {
    pub(super) declared: &'a DeclaredSchema,
    nodes: &'a [Node],
    pub(super) schema_type: SchemaType,
    pub(super) out: &'a mut Vec<u8>,
    pub(super) coercion: TypeCoercion,
    /// Whether the current value comes from JSON text.
    pub(super) is_from_json: bool,
    /// The fields written so far in the enclosing records.
    written_fields: Vec<WrittenField>,
    /// Set while the current field is written, and then reported as a warning.
    pub(super) suspicious_time: Option<SuspiciousTime>,
    warnings: &'a mut FieldWarnings,
    depth: usize,
    attempts: usize,
}

/// Encodes `datum` as the schema's root type, and appends it to `out`. `coercion` selects the allowed conversions.
pub(super) fn write(
    declared: &DeclaredSchema,
    datum: Datum<'_>,
    coercion: TypeCoercion,
    out: &mut Vec<u8>,
    warnings: &mut FieldWarnings,
) -> EncodeResult {
    let mut writer = Writer::new(declared, coercion, out, warnings);
    writer.written_fields.reserve(32);
    // Confluent's serializers write top-level Avro bytes without a length prefix, like a Protobuf field's payload.
    if writer.schema_type == Avro
        && matches!(writer.nodes[declared.types.root].kind, Type::Bytes(None))
        && !declared.is_plain()
    {
        writer.schema_type = Protobuf;
    }
    let written = writer.value(declared.types.root, datum);
    writer.check_time_unit(VALUE).and(written)
}

/// Encodes a row as an Avro or Protobuf record. `columns` yields the cells for each field. No field may be in a
/// `oneof`.
pub(super) fn write_row<'c>(
    declared: &DeclaredSchema,
    record: &Record,
    columns: impl Iterator<Item = Option<&'c Cells<'c>>>,
    row: usize,
    out: &mut Vec<u8>,
    warnings: &mut FieldWarnings,
) -> EncodeResult {
    let mut writer = Writer::new(declared, TypeCoercion::Lossless, out, warnings);
    for (field, cells) in record.fields.iter().zip(columns) {
        let Some(cells) = cells.filter(|cells| !cells.is_absent(row)) else {
            writer.write_missing_field(field, 0, &record.fields)?;
            continue;
        };
        let written = cells.cell(row, |datum| {
            if writer.try_write_direct(field, datum) { Ok(()) } else { writer.field(field, datum, 0, &record.fields) }
        });
        written.map_err(|problem| format!(".{}{problem}", field.name))?;
    }
    Ok(())
}

/// Divides `nanos` by `unit`. Returns `None` if there is a remainder. Also returns `None` if `nanos` exceeds 64 bits,
/// to avoid a slow 128-bit division.
#[inline(always)]
fn in_unit(nanos: i128, unit: i64) -> Option<i64> {
    let nanos = i64::try_from(nanos).ok()?;
    (nanos % unit == 0).then_some(nanos / unit)
}

fn count_items(list: &dyn CompositeDatum) -> Result<usize, String> {
    if let Some(vector) = list.vector() {
        return Ok(vector.len());
    }
    let mut count = 0;
    list.each(&mut |_, _| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

/// Returns the wire type of a Protobuf field that is not a group.
#[inline]
pub(super) fn wire_type(node: &Node) -> u64 {
    match node.scalar {
        Some(Scalar::Double | Scalar::Fixed64 | Scalar::Sfixed64) => 1,
        Some(Scalar::Float | Scalar::Fixed32 | Scalar::Sfixed32) => 5,
        Some(Scalar::String | Scalar::Bytes) | None => BYTES,
        Some(_) => 0,
    }
}

impl<'a> Writer<'a> {
    #[inline]
    fn new(
        declared: &'a DeclaredSchema,
        coercion: TypeCoercion,
        out: &'a mut Vec<u8>,
        warnings: &'a mut FieldWarnings,
    ) -> Writer<'a> {
        Writer {
            declared,
            nodes: &declared.types.nodes,
            schema_type: declared.kind,
            out,
            coercion,
            is_from_json: false,
            written_fields: Vec::new(),
            suspicious_time: None,
            warnings,
            depth: 0,
            attempts: 0,
        }
    }

    /// Fails if the value of `field` was an integer that is a plausible time only in another unit. Warns about a number
    /// of days in JSON text, which may count from another epoch.
    #[inline]
    fn check_time_unit(&mut self, field: &str) -> EncodeResult {
        let Some(SuspiciousTime { number, written_as }) = self.suspicious_time.take() else { return Ok(()) };
        if let Some(problem) = mistaken_unit(number, &written_as, field) {
            return Err(problem);
        }
        self.warnings.entry(field.to_owned()).or_insert_with(|| {
            format!(
                "field {field} has the number {number}, which is written as days since 1970: spreadsheets count from \
                 1900, so pass spreadsheet dates in ISO 8601"
            )
        });
        Ok(())
    }

    /// Writes a value. For Protobuf, this excludes the tag and the length.
    fn value(&mut self, id: usize, datum: Datum<'_>) -> EncodeResult {
        let node = &self.nodes[id];
        if let Some(length) = node.length {
            self.check_length(length, datum)?;
        }
        match (&node.kind, datum) {
            (_, Datum::Json(json)) => self.write_parsed_json(json, &mut |this, datum| this.value(id, datum)),
            (_, Datum::Decimal(unscaled, scale)) => self.value(id, Datum::Digits(&decimal_digits(unscaled, scale))),
            (_, Datum::Message(name, bytes)) if self.schema_type == Protobuf && name == node.name => {
                self.out.extend_from_slice(bytes);
                Ok(())
            }
            (Type::Union(_) | Type::Wrapper(_), _) | (_, Datum::List(_) | Datum::Map(..)) => {
                if self.depth == MAX_DEPTH {
                    return Err(format!(" contains itself, or is more than {MAX_DEPTH} deep"));
                }
                self.depth += 1;
                let written = self.write_nested(id, datum);
                self.depth -= 1;
                written
            }
            _ => self.scalar(node, datum).ok_or_else(|| self.misfit(id, datum)),
        }
    }

    /// Checks a list or a byte string against the length of its fixed-size type.
    fn check_length(&self, expected: usize, datum: Datum<'_>) -> EncodeResult {
        let (length, unit) = match datum {
            Datum::List(items) => (count_items(items)?, "items"),
            Datum::Bytes(bytes) | Datum::Uuid(bytes) => (bytes.len(), "bytes"),
            Datum::Text(hex) if self.is_from_json => (hex.len() / 2, "bytes"),
            Datum::Text(text) => (text.len(), "bytes"),
            _ => return Ok(()),
        };
        if length == expected {
            return Ok(());
        }
        Err(format!(" has {length} {unit}, but its declared length is {expected}"))
    }

    /// Parses JSON text, and passes the resulting datum to `write`.
    fn write_parsed_json(
        &mut self,
        json: &str,
        write: &mut dyn FnMut(&mut Self, Datum<'_>) -> EncodeResult,
    ) -> EncodeResult {
        if !raw::is_json(json.as_bytes()) {
            return Err(format!(" is {json:.100}: it must be JSON"));
        }
        let before = std::mem::replace(&mut self.is_from_json, true);
        let written = of_json(json.as_bytes().trim_ascii(), &mut |datum| write(self, datum));
        self.is_from_json = before;
        written
    }

    /// Writes a union, wrapper, record, list or map as the type at index `id`.
    fn write_nested(&mut self, id: usize, datum: Datum<'_>) -> EncodeResult {
        match (&self.nodes[id].kind, datum) {
            (Type::Union(branches), _) => self.union(id, branches, datum),
            // A Protobuf wrapper, such as `Int32Value`, stores its value in field 1.
            (Type::Wrapper(inner), _) => self.write_tagged(1, FieldEncoding::Plain, *inner, datum),
            (Type::Record(record), Datum::Map(parts, _)) => self.record(id, record, parts),
            (Type::List(item), Datum::List(parts)) => {
                if self.schema_type == Avro
                    && self.coercion != TypeCoercion::None
                    && let Some(vector) = parts.vector()
                    && vectors::write_avro(self.nodes, *item, vector, self.out)
                {
                    return Ok(());
                }
                self.write_collection(*b"[]", parts, &mut |this, _, part| this.value(*item, part))
            }
            (Type::Any, Datum::List(parts)) => {
                self.write_collection(*b"[]", parts, &mut |this, _, part| this.value(ANY, part))
            }
            (Type::Map(keys, values), Datum::Map(parts, _) | Datum::List(parts)) => {
                self.write_collection(*b"{}", parts, &mut |this, key, part| {
                    this.write_map_entry(datum, *keys, key, *values, part)
                })
            }
            (Type::Any, Datum::Map(parts, _)) => self.write_collection(*b"{}", parts, &mut |this, key, part| {
                this.write_map_entry(datum, TEXT, key, ANY, part)
            }),
            _ => Err(self.misfit(id, datum)),
        }
    }

    /// Writes the items of a list or the entries of a map.
    fn write_collection(
        &mut self,
        [open, close]: [u8; 2],
        parts: &dyn CompositeDatum,
        write: &mut dyn FnMut(&mut Self, Datum<'_>, Datum<'_>) -> EncodeResult,
    ) -> EncodeResult {
        let start = self.out.len();
        let is_json = self.schema_type == Json;
        let mut count = 0;
        self.out.extend(is_json.then_some(open));
        parts.each(&mut |key, part| {
            self.out.extend((is_json && count > 0).then_some(b','));
            write(self, key, part).map_err(|problem| match key {
                Datum::Null => format!("[{count}]{problem}"),
                key => format!("[{key}]{problem}"),
            })?;
            count += 1;
            Ok(())
        })?;

        // An Avro block starts with its item count, which zigzag encoding doubles. A zero byte ends the collection.
        if self.schema_type == Avro && count > 0 {
            self.insert_varint(start, 2 * count);
        }
        self.out.extend((self.schema_type != Protobuf).then_some(if is_json { close } else { 0 }));
        Ok(())
    }

    /// Writes a map entry. If the map is given as a list, as in pandas and Polars, `value` is a key-value pair.
    fn write_map_entry(
        &mut self,
        map: Datum<'_>,
        keys: usize,
        key: Datum<'_>,
        values: usize,
        value: Datum<'_>,
    ) -> EncodeResult {
        let pair = match (map, value) {
            (Datum::Map(..), _) => {
                return self.write_map_key(keys, key).and_then(|()| self.write_map_value(values, value));
            }
            (_, Datum::List(pair) | Datum::Map(pair, _)) => pair,
            _ => return Err(format!(" is {value}: it must be a key-value pair")),
        };

        let mut count = 0;
        pair.each(&mut |name, part| {
            count += 1;
            match (count, name) {
                (1, Datum::Null | Datum::Text("key")) => self.write_map_key(keys, part),
                (2, Datum::Null | Datum::Text("value")) => self.write_map_value(values, part),
                _ => Err(" is not a key-value pair".to_owned()),
            }
        })?;
        if count == 2 { Ok(()) } else { Err(" is not a key-value pair".to_owned()) }
    }

    /// Writes a map key. Avro and JSON only allow string keys, so an integer and its decimal string are
    /// interchangeable.
    fn write_map_key(&mut self, id: usize, key: Datum<'_>) -> EncodeResult {
        let digits;
        let key = match (&self.nodes[id].kind, key) {
            (Type::Text, Datum::Int(number)) if self.coercion == TypeCoercion::Lossless => {
                digits = number.to_string();
                Datum::Text(&digits)
            }
            (Type::Int(..), Datum::Text(text)) if self.is_from_json => text.parse().map_or(key, Datum::Int),
            _ => key,
        };
        let written = if self.schema_type == Protobuf {
            self.write_tagged(1, FieldEncoding::Plain, id, key)
        } else {
            self.value(id, key)
        };
        self.out.extend((self.schema_type == Json).then_some(b':'));
        written.map_err(|problem| format!(" has a key that{problem}"))
    }

    fn write_map_value(&mut self, id: usize, value: Datum<'_>) -> EncodeResult {
        if self.schema_type == Protobuf {
            self.write_tagged(2, FieldEncoding::Plain, id, value)
        } else {
            self.value(id, value)
        }
    }

    /// Inserts a varint into the output at position `start`.
    fn insert_varint(&mut self, start: usize, number: usize) {
        let end = self.out.len();
        put_varint(self.out, number as u64);
        let size = self.out.len() - end;
        self.out[start..].rotate_right(size);
    }

    /// Writes a Protobuf field with its tag. A list of numbers uses the packed encoding.
    fn write_tagged(&mut self, number: u32, encoding: FieldEncoding, id: usize, datum: Datum<'_>) -> EncodeResult {
        let node = &self.nodes[id];
        let tag = u64::from(number) << 3;
        let tag_start = self.out.len();
        let unused_brackets = [0; 2];

        match (&node.kind, datum) {
            // Length-delimited items cannot be packed, so each has its own tag.
            (Type::List(item), Datum::List(parts)) if wire_type(&self.nodes[*item]) == BYTES => {
                if let Some(length) = node.length {
                    self.check_length(length, datum)?;
                }
                return self.write_collection(unused_brackets, parts, &mut |this, _, part| {
                    this.write_tagged(number, encoding, *item, part)
                });
            }
            (Type::Map(keys, values), Datum::Map(parts, _) | Datum::List(parts)) => {
                return self.write_collection(unused_brackets, parts, &mut |this, key, part| {
                    put_varint(this.out, tag | BYTES);
                    let start = this.out.len();
                    this.write_map_entry(datum, *keys, key, *values, part)?;
                    this.insert_varint(start, this.out.len() - start);
                    Ok(())
                });
            }
            (_, Datum::Json(json)) => {
                return self
                    .write_parsed_json(json, &mut |this, parsed| this.write_tagged(number, encoding, id, parsed));
            }
            _ => {}
        }

        let wire_type = if encoding == FieldEncoding::Group { GROUP } else { wire_type(node) };
        put_varint(self.out, tag | wire_type);
        let start = self.out.len();
        self.value(id, datum)?;

        match wire_type {
            // An empty packed list is omitted, including its tag.
            _ if matches!(node.kind, Type::List(_)) && self.out.len() == start => self.out.truncate(tag_start),
            BYTES => self.insert_varint(start, self.out.len() - start),
            // The end-group wire type follows the start-group wire type.
            GROUP => put_varint(self.out, tag | (GROUP + 1)),
            _ => {}
        }
        Ok(())
    }

    /// Writes a record's fields in the order given, then reorders them if the schema's order differs or fields are
    /// missing.
    fn record(&mut self, id: usize, record: &'a Record, parts: &dyn CompositeDatum) -> EncodeResult {
        self.out.extend((self.schema_type == Json).then_some(b'{'));
        let fields = &record.fields;
        let start = self.out.len();
        let first_written = self.written_fields.len();
        let mut expected_index = 0;
        let mut is_sorted = true;

        let field_lookup = |name: &str| match record.by_name.get(name).map(|index| &fields[*index].missing) {
            Some(Missing::Refused) => FieldLookup::Required,
            Some(_) => FieldLookup::Optional,
            None if record.additional_properties.is_some() => FieldLookup::Unnamed,
            None => FieldLookup::Lacking,
        };

        let fields_result = parts.each_field(&field_lookup, &mut |name, part| {
            let Datum::Text(name) = name else { return Err(format!(" has the name {name}: names must be text")) };
            // Fields usually arrive in schema order, so try the next one before looking up the name.
            let is_next = fields.get(expected_index).is_some_and(|field| field.name == name);
            let field_index = if is_next { Some(expected_index) } else { record.by_name.get(name).copied() };
            let field_start = self.out.len();

            let written = match (field_index, record.additional_properties, part) {
                (Some(index), ..) if self.try_write_direct(&fields[index], part) => Ok(()),
                (Some(index), ..) => self.field(&fields[index], part, first_written, fields),
                (None, ..) if record.excluded.iter().any(|excluded_name| excluded_name == name) => return Ok(()),
                (None, Some(kind), _) => {
                    self.field(&Field { name: name.to_owned(), kind, ..Field::default() }, part, first_written, fields)
                }
                // Dropping an unknown field loses no data if its value is null.
                (None, None, Datum::Null) if self.coercion != TypeCoercion::AsInferred => return Ok(()),
                (None, None, _) => Err(format!(" is {part}, but {} has no such field", self.nodes[id].name)),
            };
            written.map_err(|problem| format!(".{name}{problem}"))?;

            let index = field_index.unwrap_or(fields.len());
            is_sorted = is_sorted && field_index == Some(expected_index);
            expected_index = index + 1;
            self.written_fields.push(WrittenField { index, bytes: field_start..self.out.len() });
            Ok(())
        });

        let is_complete = is_sorted && expected_index == fields.len();
        let result = fields_result
            .and_then(|()| if is_complete { Ok(()) } else { self.reorder_fields(fields, start, first_written) });
        self.written_fields.truncate(first_written);

        if self.schema_type == Json {
            self.out.pop_if(|last| *last == b',');
            self.out.push(b'}');
        }
        result
    }

    /// Reorders the output after `start` into schema order, and adds the missing fields. `written_fields[first..]`
    /// lists the record's fields.
    fn reorder_fields(&mut self, fields: &'a [Field], start: usize, first: usize) -> EncodeResult {
        let unordered = self.out.split_off(start);
        let mut written = self.written_fields.split_off(first);
        written.sort_unstable_by_key(|field| (field.index, field.bytes.start));
        let mut written = written.into_iter().peekable();
        let bytes_of = |field: WrittenField| &unordered[field.bytes.start - start..field.bytes.end - start];

        for (index, field) in fields.iter().enumerate() {
            match written.next_if(|next| next.index == index) {
                Some(_) if written.peek().is_some_and(|next| next.index == index) => {
                    return Err(format!(".{} appears twice", field.name));
                }
                Some(written_field) => self.out.extend_from_slice(bytes_of(written_field)),
                None => self.write_missing_field(field, first, fields)?,
            }
        }

        // Only additional properties remain, which the schema does not name.
        written.for_each(|property| self.out.extend_from_slice(bytes_of(property)));
        Ok(())
    }

    /// Writes the default for a field that the value omits, or fails if the field is required.
    fn write_missing_field(&mut self, field: &Field, first: usize, fields: &[Field]) -> EncodeResult {
        match &field.missing {
            Missing::Bytes(bytes) => {
                self.out.extend_from_slice(bytes);
                Ok(())
            }
            Missing::Json(json) => self
                .field(field, Datum::Json(json), first, fields)
                .map_err(|problem| format!(".{}{problem}", field.name)),
            Missing::Refused => {
                Err(format!(".{} is required: expected {}", field.name, self.describe_type(field.kind)))
            }
        }
    }

    /// Fast path: writes a field whose value needs no conversion. Otherwise returns `false` and writes nothing.
    #[inline(always)]
    fn try_write_direct(&mut self, field: &Field, datum: Datum<'_>) -> bool {
        let Some(direct) = &field.direct else { return false };
        let node = &self.nodes[direct.kind];
        let is_avro = self.schema_type == Avro;
        let put_prefix = |out: &mut Vec<u8>| {
            if let Some(prefix) = direct.value_prefix {
                put_varint(out, prefix);
            }
        };

        match (&node.kind, datum) {
            (_, Datum::Null) => match direct.null_branch {
                Some(branch) => put_varint(self.out, branch),
                None => return field.omits_null,
            },
            (Type::Text, Datum::Text(text)) => {
                put_prefix(self.out);
                // Avro lengths are zigzag-encoded, which doubles them.
                put_varint(self.out, (text.len() as u64) << u8::from(is_avro));
                self.out.extend_from_slice(text.as_bytes());
            }
            (Type::Int(min, max), Datum::Int(number)) if (*min..=*max).contains(&number) => {
                put_prefix(self.out);
                self.integer(node, number);
            }
            (Type::Double, Datum::Float(number)) if !number.is_nan() => {
                put_prefix(self.out);
                self.out.extend_from_slice(&number.to_le_bytes());
            }
            (Type::Float, Datum::Float(number))
                if f64::from(number as f32) == number && self.coercion != TypeCoercion::None =>
            {
                put_prefix(self.out);
                self.out.extend_from_slice(&(number as f32).to_le_bytes());
            }
            (Type::Bool, Datum::Bool(is_true)) => {
                put_prefix(self.out);
                self.out.push(is_true.into());
            }
            (Type::Temporal(kind), _) if is_avro => {
                let number = match (kind, datum) {
                    (DataType::Timestamp(_, None), Datum::Timestamp { has_zone: true, .. }) => None,
                    (DataType::Timestamp(TimeUnit::Millisecond, _), Datum::Timestamp { nanos, .. }) => {
                        in_unit(nanos, 1_000_000)
                    }
                    (DataType::Timestamp(TimeUnit::Microsecond, _), Datum::Timestamp { nanos, .. }) => {
                        in_unit(nanos, 1_000)
                    }
                    (DataType::Timestamp(TimeUnit::Nanosecond, _), Datum::Timestamp { nanos, .. }) => in_unit(nanos, 1),
                    (DataType::Date32, Datum::Date(nanos)) => in_unit(nanos, DAY as i64),
                    _ => None,
                };
                let Some(number) = number else { return false };
                put_prefix(self.out);
                long(self.out, number);
            }
            (&Type::Decimal(precision, scale, None), Datum::Decimal(unscaled, datum_scale))
                if is_avro && scale == i64::from(datum_scale) =>
            {
                let digits = unscaled.unsigned_abs().checked_ilog10().map_or(0, |exponent| exponent + 1);
                if i64::from(digits) > precision {
                    return false;
                }
                put_prefix(self.out);
                return put_decimal(&unscaled.to_be_bytes(), None, self.out).is_ok();
            }
            _ => return false,
        }

        true
    }

    /// Writes one of a record's `fields`. `written[first..]` lists the record's fields written so far.
    fn field(&mut self, field: &Field, datum: Datum<'_>, first: usize, fields: &[Field]) -> EncodeResult {
        let written = self.write_converted(field, datum, first, fields);
        self.check_time_unit(&field.name).and(written)
    }

    /// Writes a record field on the general path. `first` is the index in `written_fields` of the record's first field,
    /// and `fields` are all of the record's fields.
    fn write_converted(&mut self, field: &Field, datum: Datum<'_>, first: usize, fields: &[Field]) -> EncodeResult {
        let has_floats = || matches!(self.declared.types.without_null(field.kind), Type::Float | Type::Double);
        match (datum, self.schema_type) {
            (Datum::Json(json), _) => {
                self.write_parsed_json(json, &mut |this, datum| this.field(field, datum, first, fields))
            }
            (Datum::Null, _) if field.omits_null => Ok(()),
            // pandas uses NaN for a missing value of any type.
            (Datum::Float(number), _)
                if number.is_nan() && field.omits_null && self.coercion == TypeCoercion::Lossless && !has_floats() =>
            {
                Ok(())
            }
            (_, Avro) => self.value(field.kind, datum),
            (_, Json) => {
                strandline_json::write::text(&field.name, self.out);
                self.out.push(b':');
                self.value(field.kind, datum).map(|()| self.out.push(b','))
            }
            (_, Protobuf) => {
                let mut written_fields = self.written_fields[first..]
                    .iter()
                    .filter(|written| !written.bytes.is_empty())
                    .map(|written| &fields[written.index]);
                match field.oneof.and_then(|_| written_fields.find(|other| other.oneof == field.oneof)) {
                    Some(other) => Err(format!(" is {datum}, but {} in the same oneof is also set", other.name)),
                    None => {
                        let encoding = if field.is_group { FieldEncoding::Group } else { FieldEncoding::Plain };
                        self.write_tagged(field.number, encoding, field.kind, datum)
                    }
                }
            }
        }
    }

    #[cold]
    fn misfit(&self, id: usize, datum: Datum<'_>) -> String {
        let advice = match (self.declared.types.without_null(id), datum) {
            (Type::Temporal(_), Datum::Int(_)) => ", and the unit of this number is ambiguous: pass a time value",
            (Type::Float, Datum::Int(_) | Datum::Float(_) | Datum::Digits(_) | Datum::Decimal(..)) => {
                ", and this number does not fit in 32 bits: declare the field as double"
            }
            _ => "",
        };
        format!(" is {datum}: it must be {}{advice}", self.describe_type(id))
    }

    /// Describes a type for an error message.
    #[cold]
    fn describe_type(&self, id: usize) -> String {
        let shown = |node: &Node| match &node.kind {
            Type::Enum(symbols) => {
                format!("one of {:.200}", symbols.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", "))
            }
            Type::Choice(_, values) => {
                format!("one of {:.200}", values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
            }
            Type::Decimal(precision, scale, _) => format!("decimal({precision},{scale})"),
            Type::Bytes(Some(size)) => format!("{size} bytes"),
            Type::Int(min, max) if self.schema_type == Json && *min > i64::MIN.into() => {
                format!("integer from {min} to {max}")
            }
            Type::Union(_) => "of another type".to_owned(),
            _ => node.name.clone(),
        };
        match &self.nodes[id].kind {
            Type::Union(branches) => {
                branches.iter().map(|branch| shown(&self.nodes[*branch])).collect::<Vec<_>>().join(" or ")
            }
            _ => shown(&self.nodes[id]),
        }
    }
}
