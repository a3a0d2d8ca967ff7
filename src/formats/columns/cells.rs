//! Column builders for JSON values. Each builder parses its next cell directly from the JSON text, with no intermediate
//! representation.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, ListArray, NullArray, StructArray, make_array};
use arrow_buffer::{BooleanBufferBuilder, MutableBuffer, NullBufferBuilder, OffsetBuffer};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_data::ArrayData;
use arrow_schema::{ArrowError, DataType, FieldRef, Fields};
use strandline_json::{FieldPrefix, Reader, Type, number, raw};

use crate::arrays::{byte_array_as, map_array};
use crate::decoder::TypeMismatch;
use crate::model;
use crate::modes::SchemaOrigin;
use crate::scalars::{self, Double, Parse, Rules};
use crate::types::{flat, item_of, mistaken_unit};
use crate::values::{column_name, shown};

/// Objects with at least this many fields look up field names in a hash table.
const HASH_LOOKUP_THRESHOLD: usize = 16;
/// The maximum number of fields in an object's cached field order.
const MAX_EXPECTED: usize = 4096;

/// A type mismatch, and where it is in the JSON text.
pub(crate) struct LocatedMismatch {
    /// The byte position just after the offending value.
    pub(crate) end_position: usize,
    pub(crate) mismatch: TypeMismatch,
}

/// Diagnostics collected while decoding the current value.
#[derive(Default)]
pub(crate) struct Notes {
    pub(crate) mismatches: Vec<LocatedMismatch>,
    pub(crate) omitted_fields: Vec<String>,
    /// Whether a string column has accepted a non-string value.
    pub(crate) has_other_as_text: bool,
    /// Whether any value so far [is loose](is_loose).
    pub(crate) has_loose_values: bool,
    /// Why the whole value was rejected even though it is valid JSON.
    pub(crate) rejection_reason: Option<String>,
    /// The warnings accumulated over all values so far.
    pub(crate) warnings: BTreeSet<String>,
}

impl Notes {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.mismatches.is_empty() && self.omitted_fields.is_empty()
    }
}

/// The data buffers of a column. `repr(u8)` forces an explicit tag, which is cheaper to test for each cell than a tag
/// stored in a `Vec`'s niche.
#[repr(u8)]
enum Cells {
    Nothing,
    Booleans(BooleanBufferBuilder),
    Integers(Vec<i64>, Parse),
    Doubles(Vec<f64>, Double, Parse),
    /// Any other numeric or temporal type, with the width of one value in bytes.
    Numbers(MutableBuffer, usize, Parse),
    /// The concatenated bytes, and the end offset of each string.
    Texts(Vec<u8>, Vec<i32>),
    Bytes(Vec<u8>, Vec<i32>),
    /// The flattened items, and the end offset of each list.
    Lists(Box<Column>, Vec<i32>),
    /// The flattened keys and values, and the end offset of each map.
    Maps(Box<[Column; 2]>, Vec<i32>),
    Objects(Box<Object>),
    /// A type that cannot be decoded from JSON.
    Unsupported,
}

struct Column {
    cells: Cells,
    rows: usize,
    /// The validity bitmap. It is filled lazily, and only extends to the last null so far.
    nulls: NullBufferBuilder,
    field: FieldRef,
    /// The column's type, or the value type for a dictionary column.
    kind: DataType,
    /// The dotted path of the field, such as `order.price`.
    path: String,
    /// Whether to keep checking numeric timestamps for a mistaken time unit. Cleared after the first warning.
    checks_unit: bool,
    /// The [`Target::alias_rank`] of the field name that supplied the most recent cell.
    alias_rank: u32,
}

/// The column that a JSON field name maps to.
#[derive(Clone, Copy)]
struct Target {
    index: u32,
    /// The name's position among the column's aliases. If an object contains several aliases, the lowest rank wins.
    alias_rank: u32,
}

/// The value of a column whose field is missing from an object.
struct ColumnDefault {
    column_index: usize,
    json: String,
}

/// The column builders for the fields of a JSON object.
pub(crate) struct Object {
    columns: Vec<Column>,
    /// Maps field names to columns. Empty if there are few columns and no aliases, in which case a linear search is
    /// used.
    by_name: HashMap<Vec<u8>, Target>,
    has_aliases: bool,
    /// The field order of recent objects, with each field's column, if any. Most objects repeat the same order, so this
    /// predicts the next field.
    predicted_fields: Vec<(FieldPrefix, Option<Target>)>,
    /// The path prefix of this object's fields, such as `order.`.
    prefix: String,
    /// Whether a field without a column must be reported.
    reports_unknown_fields: bool,
    /// The indexes of the non-nullable columns.
    required: Vec<usize>,
    defaults: Vec<ColumnDefault>,
}

impl Column {
    /// Creates an empty builder for `field`. `path` is the field's dotted name, for messages.
    fn new(field: &FieldRef, path: &str, rules: Rules) -> Column {
        use DataType::*;
        let kind = flat(field.data_type());
        let inner = |field: &FieldRef| Column::new(field, path, rules);
        let cells = match (&kind, scalars::parser(&kind, rules)) {
            (Null, _) => Cells::Nothing,
            (Boolean, _) => Cells::Booleans(BooleanBufferBuilder::new(0)),
            (Int64, Some(parse)) => Cells::Integers(Vec::new(), parse),
            (Float64, Some(parse)) => Cells::Doubles(Vec::new(), rules.double(), parse),
            (_, Some(parse)) => Cells::Numbers(MutableBuffer::new(0), kind.primitive_width().unwrap_or(0), parse),
            (Utf8 | LargeUtf8 | Utf8View, _) => Cells::Texts(Vec::new(), vec![0]),
            (Binary | LargeBinary | BinaryView | FixedSizeBinary(_), _) => Cells::Bytes(Vec::new(), vec![0]),
            (Struct(fields), _) => {
                let is_inferred = rules.origin != SchemaOrigin::No;
                Cells::Objects(Box::new(Object::new(fields, &format!("{path}."), rules, is_inferred)))
            }
            (Map(entry, _), _) => match entry.data_type() {
                Struct(pair) if pair.len() == 2 => Cells::Maps(Box::new([inner(&pair[0]), inner(&pair[1])]), vec![0]),
                _ => Cells::Unsupported,
            },
            _ => item_of(&kind).map_or(Cells::Unsupported, |item| Cells::Lists(Box::new(inner(item)), vec![0])),
        };

        // Without a schema, the unit of a numeric timestamp is an assumption, so implausible values trigger a warning.
        let checks_unit = matches!(kind, Timestamp(..) | Date64) && !rules.has_schema;
        let nulls = NullBufferBuilder::new(0);
        let field = field.clone();
        let path = path.to_owned();
        Column { cells, rows: 0, nulls, field, kind, path, checks_unit, alias_rank: 0 }
    }

    /// Appends a null even if the column is not nullable, because the enclosing struct may be null too.
    fn push_null(&mut self) {
        match &mut self.cells {
            Cells::Nothing | Cells::Unsupported => {}
            Cells::Booleans(cells) => cells.append(false),
            Cells::Integers(cells, _) => cells.push(0),
            Cells::Doubles(cells, ..) => cells.push(0.0),
            Cells::Numbers(cells, width, _) => cells.extend_zeros(*width),
            Cells::Texts(_, ends) | Cells::Bytes(_, ends) | Cells::Lists(_, ends) | Cells::Maps(_, ends) => {
                ends.push(ends.last().copied().unwrap_or(0));
            }
            Cells::Objects(object) => object.fill_with_nulls(self.rows),
        }
        // Non-null rows do not update the null buffer, so catch up first.
        if self.rows > self.nulls.len() {
            self.nulls.append_n_non_nulls(self.rows - self.nulls.len());
        }
        self.nulls.append_null();
        self.rows += 1;
    }

    /// Appends a null, or rejects the whole value if the column is not nullable.
    fn null(&mut self, notes: &mut Notes) -> Option<()> {
        if !self.field.is_nullable() {
            notes.rejection_reason =
                Some(format!("{} is missing or has the wrong type, and its column is not nullable", self.path));
            return None;
        }
        self.push_null();
        Some(())
    }

    /// Reads the next value into the column.
    #[inline(always)]
    fn read(&mut self, json: &mut Reader<'_>, notes: &mut Notes) -> Option<()> {
        match (json.peek()?, &mut self.cells) {
            (b'-' | b'0'..=b'9', Cells::Integers(cells, _)) => match json.short_integer() {
                Some(number) => cells.push(number),
                None => return self.read_with_conversion(json, notes),
            },
            (b'"', Cells::Texts(bytes, ends)) => {
                let start = json.position();
                json.text(bytes)?;
                let text = json.since(start);
                if !is_ascii(text) && simdutf8::basic::from_utf8(text).is_err() {
                    return self.push_mismatch(text, json, notes);
                }
                ends.push(i32::try_from(bytes.len()).ok()?);
            }
            (b'-' | b'0'..=b'9', Cells::Doubles(cells, double, _)) => {
                let text = json.number()?;
                let Some(number) = double(text) else { return self.push_mismatch(text, json, notes) };
                cells.push(number);
            }
            (b'n', _) => return json.literal(b"null").and_then(|()| self.null(notes)),
            (b't', Cells::Booleans(cells)) => json.literal(b"true").map(|()| cells.append(true))?,
            (b'f', Cells::Booleans(cells)) => json.literal(b"false").map(|()| cells.append(false))?,
            (b'{', Cells::Objects(object)) => object.read(json, self.rows, notes)?,
            (b'[', Cells::Lists(..)) | (b'{', Cells::Maps(..)) => return self.read_list_or_map(json, notes),
            _ => return self.read_with_conversion(json, notes),
        }

        self.rows += 1;
        Some(())
    }

    /// Reads the items of a list, or the entries of a map.
    #[inline(never)]
    fn read_list_or_map(&mut self, json: &mut Reader<'_>, notes: &mut Notes) -> Option<()> {
        let start = json.position();
        let misfit_count = notes.mismatches.len();
        let (mut keys, items, ends, close) = match &mut self.cells {
            Cells::Lists(items, ends) => (None, &mut **items, ends, b']'),
            Cells::Maps(pair, ends) => {
                let [keys, values] = &mut **pair;
                (Some(keys), values, ends, b'}')
            }
            _ => return None,
        };

        let first_item = items.rows;
        let mut has_more = json.open(close)?;
        while has_more {
            if let Some(keys) = &mut keys {
                json.before_name()?;
                keys.read_with_conversion(json, notes)?;
                json.after_name()?;
            }
            items.read(json, notes)?;
            has_more = json.more(close)?;
        }

        // A list of the wrong length is reported as one mismatch, which replaces those of its items.
        if matches!(self.kind, DataType::FixedSizeList(_, size) if items.rows - first_item != size as usize) {
            items.truncate(first_item);
            notes.mismatches.truncate(misfit_count);
            return self.push_mismatch(json.since(start), json, notes);
        }

        ends.push(i32::try_from(items.rows).ok()?);
        self.rows += 1;
        Some(())
    }

    /// The slow path, for a value that needs conversion or does not match the column's type.
    #[inline(never)]
    fn read_with_conversion(&mut self, json: &mut Reader<'_>, notes: &mut Notes) -> Option<()> {
        let value = json.skip()?;
        // pandas marks a missing value of any type with NaN, which `json.dumps` writes without quotes.
        if value == b"NaN" && !self.kind.is_numeric() && !self.kind.is_null() {
            return self.null(notes);
        }
        if self.unit_problem(value).is_some() || self.convert(value, notes).is_none() {
            return self.push_mismatch(value, json, notes);
        }

        notes.has_loose_values |= is_loose(value, &self.kind);
        self.rows += 1;
        Some(())
    }

    /// Returns the problem if `value` is a plausible time only in another unit than the column's.
    fn unit_problem(&self, value: &[u8]) -> Option<String> {
        if !self.checks_unit {
            return None;
        }
        mistaken_unit(number::integer(value)?, &self.kind).map(|problem| format!("field {} {problem}", self.path))
    }

    /// Converts a JSON value to the column's type and appends it. Returns `None` if no conversion applies.
    fn convert(&mut self, value: &[u8], notes: &mut Notes) -> Option<()> {
        match &mut self.cells {
            Cells::Integers(cells, parse) => cells.push(parse.value(value)?.as_i128() as i64),
            // The parser returns a double as its bit pattern.
            Cells::Doubles(cells, _, parse) => cells.push(f64::from_bits(parse.value(value)?.as_i128() as u64)),
            Cells::Numbers(cells, width, parse) => {
                cells.extend_from_slice(&parse.value(value)?.to_le_bytes()[..*width])
            }
            Cells::Texts(bytes, ends) if !is_unreadable(value) => {
                notes.has_other_as_text |= !value.starts_with(b"\"");
                raw::put_text(value, bytes);
                ends.push(i32::try_from(bytes.len()).ok()?);
            }
            Cells::Bytes(bytes, ends) => {
                bytes.extend(scalars::bytes(&raw::string(value)?, &self.kind)?);
                ends.push(i32::try_from(bytes.len()).ok()?);
            }
            _ => return None,
        }
        Some(())
    }

    /// Appends a null for a value that does not match the column's type, and records the mismatch.
    #[cold]
    fn push_mismatch(&mut self, value: &[u8], json: &Reader<'_>, notes: &mut Notes) -> Option<()> {
        let is_unreadable = is_unreadable(value);
        let problem = match &self.kind {
            _ if str::from_utf8(value).is_err() => "UTF-8: pass errors='null' to skip only this field".to_owned(),
            _ if is_unreadable => "a valid JSON number".to_owned(),
            DataType::Struct(_) | DataType::Map(..) => "an object".to_owned(),
            DataType::FixedSizeList(_, size) => format!("a list of {size} items"),
            kind if kind.is_nested() => "a list".to_owned(),
            _ if let Some(problem) = self.unit_problem(value) => format!("a plausible time, because {problem}"),
            kind => kind.to_string().to_lowercase(),
        };

        let field = self.path.clone();
        let value = shown(value);
        let problem = format!("which is not {problem}");
        let mismatch = TypeMismatch { field, value, problem, is_unreadable };
        notes.mismatches.push(LocatedMismatch { end_position: json.position(), mismatch });

        self.truncate(self.rows);
        self.null(notes)
    }

    /// Truncates the column to `rows` rows, discarding any partially read row.
    fn truncate(&mut self, rows: usize) {
        let truncate_offsets = |ends: &mut Vec<i32>| {
            ends.truncate(rows + 1);
            ends.last().map_or(0, |end| *end as usize)
        };
        match &mut self.cells {
            Cells::Nothing | Cells::Unsupported => {}
            Cells::Booleans(cells) => cells.truncate(rows),
            Cells::Integers(cells, _) => cells.truncate(rows),
            Cells::Doubles(cells, ..) => cells.truncate(rows),
            Cells::Numbers(cells, width, _) => cells.truncate(rows * *width),
            Cells::Texts(bytes, ends) | Cells::Bytes(bytes, ends) => bytes.truncate(truncate_offsets(ends)),
            Cells::Lists(items, ends) => items.truncate(truncate_offsets(ends)),
            Cells::Maps(pair, ends) => pair.iter_mut().for_each(|part| part.truncate(truncate_offsets(ends))),
            Cells::Objects(object) => object.truncate(rows),
        }
        self.nulls.truncate(rows.min(self.nulls.len()));
        self.rows = rows;
    }

    /// Returns the column as an array of its field's type.
    fn finish(mut self) -> Result<ArrayRef, ArrowError> {
        self.nulls.append_n_non_nulls(self.rows - self.nulls.len());
        let nulls = self.nulls.finish();

        let array: ArrayRef = match (self.cells, self.kind) {
            (Cells::Nothing, _) => Arc::new(NullArray::new(self.rows)),
            (Cells::Booleans(mut cells), _) => Arc::new(BooleanArray::new(cells.finish(), nulls)),
            (Cells::Integers(cells, _), _) => Arc::new(Int64Array::try_new(cells.into(), nulls)?),
            (Cells::Doubles(cells, ..), _) => Arc::new(Float64Array::try_new(cells.into(), nulls)?),
            (Cells::Numbers(cells, ..), kind) => {
                make_array(ArrayData::builder(kind).len(self.rows).add_buffer(cells.into()).nulls(nulls).build()?)
            }
            (Cells::Texts(bytes, ends) | Cells::Bytes(bytes, ends), _) => {
                byte_array_as(self.field.data_type(), ends, bytes.into(), nulls)?
            }
            (Cells::Lists(items, ends), _) => {
                let offsets = OffsetBuffer::new(ends.into());
                Arc::new(ListArray::try_new(items.field.clone(), offsets, items.finish()?, nulls)?)
            }
            (Cells::Maps(pair, ends), DataType::Map(entry, sorted)) => {
                let [keys, values] = *pair;
                map_array(entry, sorted, ends, [keys.finish()?, values.finish()?], nulls)?
            }
            (Cells::Objects(object), DataType::Struct(fields)) => {
                Arc::new(StructArray::try_new_with_length(fields, object.finish()?, nulls, self.rows)?)
            }
            (_, kind) => return Err(ArrowError::JsonError(format!("it has no values of type {kind}"))),
        };

        match self.field.data_type() {
            wanted if wanted == array.data_type() => Ok(array),
            wanted => cast_with_options(&array, wanted, &CastOptions { safe: false, ..CastOptions::default() }),
        }
    }
}

/// Returns whether inference would choose a wider type than `kind` for a value that a column of that type has accepted.
fn is_loose(value: &[u8], kind: &DataType) -> bool {
    const QUOTED_DATE: usize = "\"2026-03-02\"".len();
    match kind {
        DataType::Int64 | DataType::UInt64 => value.iter().any(|byte| b".eE".contains(byte)),
        DataType::Date32 => value.len() > QUOTED_DATE,
        DataType::Timestamp(_, None) => value.iter().skip(QUOTED_DATE).any(|byte| b"Zz+-".contains(byte)),
        _ => false,
    }
}

/// Returns whether a value contains invalid UTF-8 or is a malformed number.
pub(crate) fn is_unreadable(value: &[u8]) -> bool {
    Type::of_value(value).is_none() || str::from_utf8(value).is_err()
}

impl Object {
    /// Creates the builders for an object's `fields`. `prefix` precedes their names in messages. With
    /// `reports_unknown_fields`, JSON fields without a column are reported.
    pub(crate) fn new(fields: &Fields, prefix: &str, rules: Rules, reports_unknown_fields: bool) -> Object {
        let columns = fields.iter().map(|field| Column::new(field, &format!("{prefix}{}", field.name()), rules));
        let has_aliases = fields.iter().any(|field| model::names(field).is_some());
        let default = |(column_index, field): (usize, &FieldRef)| {
            Some(ColumnDefault { column_index, json: model::default_json(field)?.to_owned() })
        };
        Object {
            columns: columns.collect(),
            by_name: if has_aliases || fields.len() >= HASH_LOOKUP_THRESHOLD {
                targets(fields)
            } else {
                HashMap::new()
            },
            has_aliases,
            defaults: fields.iter().enumerate().filter_map(default).collect(),
            predicted_fields: Vec::new(),
            prefix: prefix.to_owned(),
            reports_unknown_fields,
            required: (0..fields.len()).filter(|index| !fields[*index].is_nullable()).collect(),
        }
    }

    /// Reads the next JSON object into `row`.
    #[inline(never)]
    pub(crate) fn read(&mut self, json: &mut Reader<'_>, row: usize, notes: &mut Notes) -> Option<()> {
        let start = json.position();
        json.closes(b'{')?;

        let mut filled_count = 0;
        let mut expected_index = 0;
        for position in 0.. {
            let name_start = json.position();
            // Fast path: objects usually repeat the previous object's names in order, so compare the raw bytes first.
            let column = match self.predicted_fields.get(position) {
                Some((name_bytes, column))
                    if (column.is_some() || !self.reports_unknown_fields) && json.lead(name_bytes) =>
                {
                    *column
                }
                _ if json.closes(b'}')? || position > 0 && !json.more(b'}')? => break,
                _ => self.read_name(json, name_start, position, expected_index, notes)?,
            };
            let Some(Target { index, alias_rank: rank }) = column else {
                json.skip()?;
                continue;
            };

            let index = index as usize;
            let column = &mut self.columns[index];
            // The column already has a value in this row. The later value wins, unless its alias has a lower priority.
            if column.rows > row {
                if rank > column.alias_rank {
                    json.skip()?;
                    continue;
                }
                discard_duplicate(column, row, start, notes);
                filled_count -= 1;
            }

            column.alias_rank = rank;
            column.read(json, notes)?;
            filled_count += 1;
            expected_index = index + 1;
        }

        if filled_count < self.columns.len() {
            for ColumnDefault { column_index, json: default } in &self.defaults {
                let column = &mut self.columns[*column_index];
                // A default that does not match its column's type becomes null, and is not reported as an error in the
                // record.
                if column.rows == row
                    && column.read(&mut Reader::new(default.as_bytes()), &mut Notes::default()).is_none()
                {
                    column.truncate(row);
                }
            }
            if let Some(index) = self.required.iter().find(|index| self.columns[**index].rows == row) {
                return self.columns[*index].null(notes);
            }
            self.fill_with_nulls(row);
        }
        Some(())
    }

    /// Reads a field name that differs from the prediction, and caches the bytes since `name_start` as the prediction
    /// for the next object. Returns the field's column, if any.
    fn read_name(
        &mut self,
        json: &mut Reader<'_>,
        name_start: usize,
        position: usize,
        expected_index: usize,
        notes: &mut Notes,
    ) -> Option<Option<Target>> {
        let name = json.name()?;
        let mut column = self.find(&name, expected_index);
        // A name with invalid UTF-8 or a NUL byte is sanitized in its column's name, so retry with that form.
        if column.is_none() && (self.reports_unknown_fields || !name.is_ascii() || name.contains(&0)) {
            let is_utf8 = str::from_utf8(&name).is_ok();
            let name = raw::lossy(name);
            column = self.find(column_name(&name).as_bytes(), expected_index);
            if column.is_some() && !is_utf8 {
                notes.warnings.insert(format!(
                    "the name of field {}{name} is not UTF-8, and of names that look the same only the last is read: \
                     read the value as bytes, and decode it",
                    self.prefix
                ));
            }
            notes
                .omitted_fields
                .extend((column.is_none() && self.reports_unknown_fields).then(|| format!("{}{name}", self.prefix)));
        }

        if position == self.predicted_fields.len() && position < MAX_EXPECTED {
            self.predicted_fields.push(Default::default());
        }
        if let Some((name_bytes, target)) = self.predicted_fields.get_mut(position) {
            name_bytes.set(json.since(name_start));
            *target = column;
        }
        Some(column)
    }

    /// Looks up the column for a field name, trying the index `guess` first.
    #[inline]
    fn find(&self, name: &[u8], guess: usize) -> Option<Target> {
        let has_name = |column: &Column| column.field.name().as_bytes() == name;
        let index = match self.columns.get(guess) {
            Some(column) if !self.has_aliases && has_name(column) => guess,
            _ if self.by_name.is_empty() => self.columns.iter().position(has_name)?,
            _ => return self.by_name.get(name).copied(),
        };
        Some(Target { index: index as u32, alias_rank: 0 })
    }

    /// Appends a null to every column that has no cell for `row` yet.
    pub(crate) fn fill_with_nulls(&mut self, row: usize) {
        self.columns.iter_mut().filter(|column| column.rows == row).for_each(Column::push_null);
    }

    pub(crate) fn truncate(&mut self, rows: usize) {
        self.columns.iter_mut().for_each(|column| column.truncate(rows));
    }

    pub(crate) fn finish(self) -> Result<Vec<ArrayRef>, ArrowError> {
        self.columns.into_iter().map(Column::finish).collect()
    }
}

/// Builds the map from field names to columns. A name shared by several columns maps to the column in which it has the
/// lowest rank.
fn targets(fields: &Fields) -> HashMap<Vec<u8>, Target> {
    let mut targets: HashMap<Vec<u8>, Target> = HashMap::with_capacity(fields.len());
    for (index, field) in (0..).zip(fields) {
        let names = model::names(field).unwrap_or_else(|| vec![field.name().clone()]);
        for (rank, name) in (0..).zip(names) {
            let target = Target { index, alias_rank: rank };
            let known = targets.entry(name.into_bytes()).or_insert(target);
            if rank < known.alias_rank {
                *known = target;
            }
        }
    }
    targets
}

/// Discards a field's cell and type mismatches in the object that starts at `start`. This is used for duplicate field
/// names, where the last occurrence wins.
#[cold]
fn discard_duplicate(column: &mut Column, row: usize, start: usize, notes: &mut Notes) {
    column.truncate(row);
    let is_own =
        |field: &str| field.strip_prefix(&column.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    notes.mismatches.retain(|located| located.end_position <= start || !is_own(&located.mismatch.field));
}

/// Returns whether all bytes are ASCII. This is faster than the slice method for the short strings that most fields
/// contain.
#[inline(always)]
fn is_ascii(text: &[u8]) -> bool {
    /// Checks a string of `N` to `2 * N` bytes by testing its first and last `N` bytes, which may overlap.
    #[inline(always)]
    fn by_ends<const N: usize>(text: &[u8]) -> bool {
        let ends = text.first_chunk::<N>().zip(text.last_chunk::<N>());
        let word = |bytes: &[u8; N]| {
            let mut word = [0; 16];
            word[..N].copy_from_slice(bytes);
            u128::from_ne_bytes(word)
        };
        ends.is_some_and(|(first, last)| (word(first) | word(last)) & u128::from_ne_bytes([0x80; 16]) == 0)
    }
    match text.len() {
        4..8 => by_ends::<4>(text),
        8..16 => by_ends::<8>(text),
        16..=32 => by_ends::<16>(text),
        _ => text.is_ascii(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn is_ascii_detects_non_ascii_byte_at_any_position() {
        for length in 0..40 {
            let mut text = vec![0x7F; length];
            assert!(super::is_ascii(&text));
            for at in 0..length {
                text[at] = 0x80;
                assert!(!super::is_ascii(&text), "{at} of {length}");
                text[at] = 0x7F;
            }
        }
    }
}
