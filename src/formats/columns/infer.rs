//! Infers an Arrow schema from JSON values.
//!
//! The type of a column is the [join](crate::join) of the types of its values, so it does not depend on their order:
//!
//! | values, besides nulls | type |
//! |---|---|
//! | none | null, which [`settled`] turns into text |
//! | true, false | bool |
//! | integers | int64; uint64 if one needs it and none is negative |
//! | numbers, at least one of them floating-point | float64, if it represents all the integers exactly |
//! | strings | text; on request a date or a timestamp, if all are in ISO 8601 |
//! | lists, objects | list, struct, of the combined types of their contents |
//! | anything else | text: strings unchanged, any other value as JSON with its original digits |
//!
//! The last row covers numbers that do not fit the types above, conflicting types, and objects that are really maps. An
//! object is treated as a map if its keys are data, such as user IDs, so that nearly all cells of a struct would be
//! null. If a key occurs twice in an object, the last value wins, as in most JSON parsers.

use std::collections::{HashMap, HashSet};

use arrow_schema::{DataType, Field, Fields, Schema};
use strandline_json::raw::{self, Member};
use strandline_json::{Type, number};

use crate::cells::is_unreadable;
use crate::dates::{DateFields, Dates};
use crate::join::join_json;
use crate::lists;
use crate::types::with_children;
use crate::values::{column_name, data};

/// A struct column may have up to `CELLS_PER_BYTE` cells per input byte, or `FREE_CELLS` cells in total if that is
/// more. A larger struct is treated as a map.
const CELLS_PER_BYTE: u64 = 4;
const FREE_CELLS: u64 = 1 << 22;
/// An object with more distinct keys than this is treated as a map, unless a single object contains at least a quarter
/// of the keys.
pub const MANY_FIELDS: usize = 2_000;
/// An object with more distinct keys than this is always treated as a map.
const MAX_FIELDS: usize = 100_000;
/// The maximum nesting depth of columns, chosen because pyarrow imports at most 64 levels. Deeper values become
/// strings.
const MAX_LEVELS: usize = 60;

/// The metadata key that marks a field in which some values fell back to the string type although none of them was a
/// JSON string.
pub const WITHOUT_STRINGS: &str = "strandline.without_strings";

/// JSON values cannot be read as columns, because they have too many fields or a column has an unsupported type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JsonColumnsError(pub String);

/// Infers a schema from JSON values. Fields appear in order of first occurrence, with types that can represent all
/// their values. Values that are not JSON objects are skipped.
#[derive(Debug, Default)]
pub struct Inference {
    root: Kind,
    date_fields: DateFields,
    rows: u64,
    bytes: u64,
}

/// Type statistics for the values seen in one field.
#[derive(Debug, Default)]
struct Kind {
    /// The join of the values' types, or [`Type::Json`] after a conflict.
    joined_type: Type,
    /// Whether the field must remain a list or an object. See [`Inference::keep`].
    keeps_shape: bool,
    has_negative: bool,
    has_string: bool,
    /// Whether a value was `NaN`, which is not part of `joined_type` until the inference finishes.
    has_nan: bool,
    dates: Dates,
    /// Whether an integer was written as `2.0` or `1e3`, which is how most encoders write doubles.
    has_point: bool,
    /// The statistics for list items, and the total number of items.
    item: Option<Box<Kind>>,
    item_count: u64,
    /// The fields of objects, in the order in which they first occurred.
    fields: Vec<FieldKind>,
    by_name: HashMap<String, usize>,
    /// The number of objects seen, and the maximum number of fields in any one object.
    object_count: u64,
    max_field_count: usize,
}

#[derive(Debug, Default)]
struct FieldKind {
    name: String,
    kind: Kind,
    /// The sequence number of the last object that contained this field, used to skip duplicate keys.
    last_object_number: u64,
}

/// The result of schema inference.
#[derive(Debug)]
pub struct InferredSchema {
    /// The columns. A field that is always null has the null type.
    pub schema: Schema,
    /// The fields in which non-string values become strings, because no type is declared for them.
    pub untyped_fields: HashSet<String>,
}

impl Inference {
    /// Starts an inference in which the fields in `names` come first in the schema.
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> Inference {
        let mut new = Inference::default();
        for name in names {
            new.root.field_index(name, 0);
        }
        new
    }

    /// Sets the fields that become a date or a timestamp if all their strings are in ISO 8601.
    #[must_use]
    pub fn parsing_dates(self, date_fields: DateFields) -> Inference {
        Inference { date_fields, ..self }
    }

    /// Forces the lists and structs in `fields` to keep their shape, for readers that cannot change those columns to
    /// strings. Values of a different type are ignored in those fields, and the objects are never treated as maps.
    pub fn keep(&mut self, fields: &Fields) {
        self.root.keep_shape(&DataType::Struct(fields.clone()));
    }

    /// Adds the value of a record.
    pub fn push(&mut self, value: &[u8]) {
        self.rows += 1;
        self.bytes += value.len() as u64;
        if let Some(members) = raw::members(data(value)) {
            self.root.observe_object(&members, 0, self.date_fields != DateFields::None);
        }
    }

    /// Adds the value of a record as a [list of objects](lists).
    pub fn push_list(&mut self, value: &[u8]) {
        if let Ok(objects) = lists::objects(value) {
            self.push(&lists::wrapped(&objects));
        }
    }

    /// Returns the inferred schema. `declared` contains the fields that have a declared type. If the values are a
    /// sample, `rows` is the row count of the whole table.
    ///
    /// # Errors
    /// Fails if the values have too many distinct top-level fields for a table.
    pub fn finish(mut self, rows: u64, declared: &Fields) -> Result<InferredSchema, JsonColumnsError> {
        if self.root.has_too_many_names() {
            return Err(JsonColumnsError(format!(
                "the values have more than {MANY_FIELDS} different fields, and each value has only a few of them: \
                 pass a schema with the fields to read, or read the value as text"
            )));
        }

        if let DateFields::Named(paths) = &self.date_fields {
            // As in `columns`, the prefix `value.` is optional.
            let unprefixed = paths.iter().filter_map(|path| path.strip_prefix("value."));
            let paths: Vec<&str> = paths.iter().map(String::as_str).chain(unprefixed).collect();
            self.root.keep_dates_at(&paths);
        }

        self.root.join_nans();

        // A sparse struct with more cells than this is treated as a map. A sample gets its share of the fixed
        // allowance.
        let max_cells = (CELLS_PER_BYTE * self.bytes).max(FREE_CELLS * self.rows / rows.max(self.rows).max(1));
        for field in &mut self.root.fields {
            field.kind.find_maps(self.rows, max_cells);
        }

        let untyped_fields = self.root.with_others_as_text(declared).map(|field| field.name.clone()).collect();
        let fields = self.root.fields.iter().map(|FieldKind { name, kind, .. }| {
            let field = Field::new(name, kind.data_type(), true);
            if kind.has_text_without_strings() { field.with_metadata([(WITHOUT_STRINGS, "")]) } else { field }
        });
        Ok(InferredSchema { schema: Schema::new(fields.collect::<Fields>()), untyped_fields })
    }
}

impl Kind {
    /// Returns the index of the named field, trying `guess` first. Adds the field if it is new.
    fn field_index(&mut self, name: &str, guess: usize) -> usize {
        if self.fields.get(guess).is_some_and(|field| field.name == name) {
            return guess;
        }
        let name = column_name(name);
        self.by_name.get(&*name).copied().unwrap_or_else(|| {
            self.by_name.insert(name.to_string(), self.fields.len());
            self.fields.push(FieldKind { name: name.into_owned(), ..FieldKind::default() });
            self.fields.len() - 1
        })
    }

    /// Fixes this value's list and struct nesting to that of `kind`, so that values of another shape are ignored.
    fn keep_shape(&mut self, kind: &DataType) {
        match kind {
            DataType::List(item) => {
                self.joined_type = Type::List;
                self.keeps_shape = true;
                self.item.get_or_insert_default().keep_shape(item.data_type());
            }
            DataType::Struct(fields) => {
                self.joined_type = Type::Object;
                self.keeps_shape = true;
                for field in fields {
                    let index = self.field_index(field.name(), 0);
                    self.fields[index].kind.keep_shape(field.data_type());
                }
            }
            _ => {}
        }
    }

    /// Observes a value at nesting depth `level`.
    fn observe(&mut self, value: &[u8], level: usize, parses_dates: bool) {
        let mut value_type = Type::of_value(value).unwrap_or(Type::Json);
        self.has_nan |= value == b"NaN";
        match value_type {
            _ if value == b"NaN" => return,
            _ if self.keeps_shape && value_type != self.joined_type => return,
            // Ignore a string with invalid UTF-8, so that it does not change the type inferred from the other values.
            Type::Text if self.joined_type != Type::Text && is_unreadable(value) => return,
            Type::Text if parses_dates => self.dates.observe(value),
            Type::List | Type::Object if level >= MAX_LEVELS => {
                value_type = Type::Text;
                self.dates.observe(value);
            }
            Type::List => {
                let items = raw::items(value).unwrap_or_default();
                let kind = self.item.get_or_insert_default();
                self.item_count += items.len() as u64;
                for item in items {
                    kind.observe(item, level + 1, parses_dates);
                }
            }
            Type::Object => self.observe_object(&raw::members(value).unwrap_or_default(), level, parses_dates),
            // A whole number in floating-point notation, such as `1.0`, may still share a column with integers.
            Type::Double | Type::Json => match number::integer(value).map(Type::of_integer) {
                Some(Type::Small) => {
                    value_type = Type::Small;
                    self.has_point = true;
                }
                Some(Type::Long) if !number::is_printed_double(value) => value_type = Type::Long,
                Some(Type::Unsigned) if value_type == Type::Json => value_type = Type::Unsigned,
                _ => {}
            },
            _ => {}
        }

        self.has_string |= value_type == Type::Text;
        self.has_negative |= value.starts_with(b"-");
        self.joined_type = join_json(self.joined_type, value_type).unwrap_or(Type::Json);
    }

    /// Observes the members of an object at nesting depth `level`.
    fn observe_object(&mut self, members: &[Member<'_>], level: usize, parses_dates: bool) {
        if self.fields.len() > MAX_FIELDS {
            return;
        }

        self.object_count += 1;
        self.max_field_count = self.max_field_count.max(members.len());

        let mut indexes: Vec<usize> = Vec::with_capacity(members.len());
        for (name, _) in members {
            indexes.push(self.field_index(name, indexes.last().map_or(0, |last| last + 1)));
        }

        // For a duplicate name only the last value counts, so walk backwards and skip the fields already seen.
        for (index, (_, value)) in indexes.into_iter().zip(members).rev() {
            let field = &mut self.fields[index];
            if std::mem::replace(&mut field.last_object_number, self.object_count) != self.object_count {
                field.kind.observe(value, level + 1, parses_dates);
            }
        }
    }

    /// Treats strings as plain text everywhere except at these paths.
    fn keep_dates_at(&mut self, paths: &[&str]) {
        self.dates = Dates::default();
        if let Some(item) = &mut self.item {
            item.keep_dates_at(paths);
        }
        for field in self.fields.iter_mut().filter(|field| !paths.contains(&field.name.as_str())) {
            let nested = paths.iter().filter_map(|path| path.strip_prefix(field.name.as_str())?.strip_prefix('.'));
            let nested: Vec<&str> = nested.collect();
            field.kind.keep_dates_at(&nested);
        }
    }

    /// Counts `NaN` as a float among numbers, or if there is no other value. Elsewhere it marks a missing value.
    fn join_nans(&mut self) {
        if self.has_nan && matches!(self.joined_type, Type::Unknown | Type::Small | Type::Long | Type::Unsigned) {
            self.joined_type = join_json(self.joined_type, Type::Double).unwrap_or(Type::Json);
        }
        let fields = self.fields.iter_mut().map(|field| &mut field.kind);
        self.item.as_deref_mut().into_iter().chain(fields).for_each(Kind::join_nans);
    }

    fn has_too_many_names(&self) -> bool {
        self.fields.len() > MANY_FIELDS.max(4 * self.max_field_count).min(MAX_FIELDS)
    }

    /// Converts objects to strings if their struct would have more than `max_cells` cells in a column of `rows` rows.
    /// Returns the number of cells per row.
    fn find_maps(&mut self, rows: u64, max_cells: u64) -> u64 {
        if let Some(item) = &mut self.item {
            item.find_maps(self.item_count, max_cells);
        }

        let width: u64 = self.fields.iter_mut().map(|field| field.kind.find_maps(rows, max_cells)).sum();
        if !self.keeps_shape && (self.has_too_many_names() || width.saturating_mul(rows) > max_cells) {
            self.joined_type = Type::Json;
            self.fields = Vec::new();
        }
        if self.joined_type == Type::Object { width.max(1) } else { 1 }
    }

    /// Returns the type that represents every value exactly.
    fn data_type(&self) -> DataType {
        match (self.joined_type, &self.item) {
            (Type::Unknown, _) => DataType::Null,
            (Type::Boolean, _) => DataType::Boolean,
            (Type::Small, _) if self.has_point => DataType::Float64,
            (Type::Small | Type::Long, _) => DataType::Int64,
            (Type::Unsigned, _) if !self.has_negative => DataType::UInt64,
            (Type::Double, _) => DataType::Float64,
            (Type::Text, _) => self.dates.data_type().unwrap_or(DataType::Utf8),
            (Type::List, Some(item)) => DataType::new_list(item.data_type(), true),
            (Type::Object, _) => DataType::Struct(self.struct_fields()),
            _ => DataType::Utf8,
        }
    }

    fn struct_fields(&self) -> Fields {
        self.fields.iter().map(|field| Field::new(&field.name, field.kind.data_type(), true)).collect()
    }

    /// Returns the fields in which non-string values become strings, at any depth for which `declared` has no type.
    fn with_others_as_text<'a>(&'a self, declared: &'a Fields) -> impl Iterator<Item = &'a FieldKind> {
        let known: HashMap<&str, _> = declared.iter().map(|entry| (entry.name().as_str(), entry.data_type())).collect();
        let declared = move |field: &FieldKind| known.get(field.name.as_str()).copied().unwrap_or(&DataType::Null);
        self.fields.iter().filter(move |field| field.kind.has_others_as_text(declared(field)))
    }

    /// Returns whether only the string type can represent all the values.
    fn has_conflict(&self) -> bool {
        self.joined_type == Type::Json || self.joined_type == Type::Unsigned && self.has_negative
    }

    fn has_text_without_strings(&self) -> bool {
        let mut parts = self.item.as_deref().into_iter().chain(self.fields.iter().map(|field| &field.kind));
        if self.has_conflict() { !self.has_string } else { parts.any(Kind::has_text_without_strings) }
    }

    fn has_others_as_text(&self, declared: &DataType) -> bool {
        let item = |declared: &DataType| self.item.as_ref().is_some_and(|item| item.has_others_as_text(declared));
        match declared {
            DataType::Struct(fields) => self.with_others_as_text(fields).next().is_some(),
            DataType::List(inner) => item(inner.data_type()),
            DataType::Null if self.has_conflict() => true,
            DataType::Null => item(declared) || self.with_others_as_text(&Fields::empty()).next().is_some(),
            _ => false,
        }
    }
}

/// Replaces null types with strings, recursively. This is for readers that cannot restart when a field gets its first
/// value, because a string column can hold any value.
pub fn settled(data_type: &DataType) -> DataType {
    if data_type.is_null() { DataType::Utf8 } else { with_children(data_type, |_, field| settled(field.data_type())) }
}
