//! Field metadata ("marks") that a JSON scan adds to its columns, so that sending the columns restores the original
//! values.
//!
//! Without marks, the columns are ambiguous: the string `5` may stand for a number or a string, and the column `value`
//! may contain whole record values or a property named `value`. Marks survive in an Arrow table but are lost in pandas
//! and Polars.

use std::collections::{HashMap, HashSet};

use arrow_schema::{DataType, Field, FieldRef, Fields};
use serde_json::{Map, Value};
use strandline_registry::json::JsonSchema;

use crate::decoded::VALUE;
use crate::json_schema::inferred::{self, has_inferred};
use crate::json_schema::{described, is_any, is_single, is_untyped};
use strandline_columns::data;
use strandline_columns::types::{by_name, flat, item_of, map_types};
use strandline_json::raw;

/// Metadata key for a column's [`Mark`].
const KEY: &str = "strandline.json";
/// Metadata key for a column's [`places`] under the scan's newest schema. They apply to records of all schema versions.
const PLACES: &str = "strandline.json.places";
/// The [`KEY`] value for a mixed-type column from a scan without a schema. It triggers the same warning as
/// [`Mark::Untyped`], but is not a [`Mark`], because the column's strings are never converted back to JSON.
const INFERRED: &str = "inferred";

/// What a column contains. In any marked column, a string that is valid JSON is treated as JSON wherever the schema
/// allows several types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// An object property, or the values of a schema that describes non-objects.
    Text,
    /// Top-level values that are not objects.
    Whole,
    /// Top-level non-object values that cannot be restored, because they are indistinguishable from objects with only a
    /// `value` property, or are mixed-type lists.
    Mixed,
    /// A field that the schema does not declare and whose values have mixed types. The original types cannot be
    /// recovered from the column's strings.
    Untyped,
}

impl Mark {
    fn name(self) -> &'static str {
        match self {
            Mark::Text => "text",
            Mark::Whole => "whole",
            Mark::Mixed => "mixed",
            Mark::Untyped => "untyped",
        }
    }

    /// Returns the mark of a column.
    pub(crate) fn from_column(column: &Field) -> Option<Mark> {
        let name = column.metadata().get(KEY)?;
        [Mark::Text, Mark::Whole, Mark::Mixed, Mark::Untyped].into_iter().find(|mark| mark.name() == name)
    }
}

/// Returns the positions in a column whose strings contain arbitrary JSON values: `true` for the column itself, an
/// object for struct fields, or a list for list items and map values. `kind` is the schema's [`described`] type.
fn places(kind: &DataType, column: &DataType) -> Option<Value> {
    match (kind, &flat(column)) {
        (_, column) if column.is_string() => is_any(kind).then_some(Value::Bool(true)),
        (DataType::Struct(known), DataType::Struct(columns)) => {
            let indexes = by_name(known);
            let each = columns.iter().filter_map(|field| {
                Some((
                    field.name().clone(),
                    places(known[*indexes.get(field.name().as_str())?].data_type(), field.data_type())?,
                ))
            });
            Some(each.collect::<Map<_, _>>()).filter(|each| !each.is_empty()).map(Value::Object)
        }
        (DataType::List(item), column) => Some([places(item.data_type(), item_of(column)?.data_type())?].into()),
        (kind, column) => Some([places(map_types(kind)?.value, map_types(column)?.value)?].into()),
    }
}

/// Returns the [`places`] of each column, keyed by name. With `is_alone`, each column contains whole values.
pub(crate) fn places_by_name(schema: &JsonSchema, columns: &Fields, is_alone: bool) -> Value {
    let kind = described(schema);
    if is_alone {
        columns.iter().map(|column| (column.name().clone(), places(&kind, column.data_type()))).collect()
    } else {
        places(&kind, &DataType::Struct(columns.clone())).unwrap_or_default()
    }
}

/// Returns the [`places`] that a scan recorded in a column's metadata, if there are any.
pub(crate) fn places_of(column: &Field) -> Option<Value> {
    scanned_places(column).filter(|places| !places.is_null())
}

/// Like [`places_of`], but returns JSON null if the scan recorded that there are no such positions. Returns `None` if
/// nothing was recorded, as in tables from earlier releases.
pub(crate) fn scanned_places(column: &Field) -> Option<Value> {
    serde_json::from_str(column.metadata().get(PLACES)?).ok()
}

/// Returns a warning if a column contains stringified values whose original types are lost.
pub fn warning(column: &Field) -> Option<String> {
    warning_unless_restored(column, &Value::Null)
}

/// Returns the [`warning`] for a column, unless `restored` matches its [`places`], so that its strings are written back
/// as JSON.
pub(crate) fn warning_unless_restored(column: &Field, restored: &Value) -> Option<String> {
    let is_untyped = [Mark::Untyped.name(), INFERRED].contains(&column.metadata().get(KEY)?.as_str());
    (is_untyped || places_of(column).is_some_and(|own| own != *restored)).then(|| {
        format!(
            "column {:?} has values of several types as text, because its scan has no type for them. They \
             were written as strings: to keep their types, copy the records as bytes",
            column.name()
        )
    })
}

/// Returns only the mark-related entries of a column's metadata.
pub fn metadata(column: &Field) -> HashMap<String, String> {
    [KEY, PLACES].into_iter().filter_map(|key| Some((key.to_owned(), column.metadata().get(key)?.clone()))).collect()
}

/// Marks the columns of a schemaless scan that contain mixed-type values as strings.
pub fn with_untyped(columns: &Fields, untyped: &HashSet<String>) -> Fields {
    let put = |column: &FieldRef| {
        if untyped.contains(column.name()) { with_key(column, KEY, INFERRED) } else { column.clone() }
    };
    columns.iter().map(put).collect()
}

pub(super) fn with_key(column: &Field, key: &str, value: &str) -> FieldRef {
    let mut column = column.clone();
    column.metadata_mut().insert(key.to_owned(), value.to_owned());
    column.into()
}

/// Observations from a sample that determine the marks, for schemas whose properties become columns.
#[derive(Default)]
pub(crate) struct Marks {
    has_whole: bool,
    has_property: bool,
    /// The columns for [`Mark::Untyped`].
    pub(crate) untyped: HashSet<String>,
}

impl Marks {
    /// Observes a sampled value.
    pub(crate) fn observe(&mut self, value: &[u8]) {
        let json = data(value).trim_ascii();
        if !json.starts_with(b"{") {
            self.has_whole |= json != b"null";
        } else if !self.has_property && memchr::memmem::find(json, b"\"value\"").is_some() {
            self.has_property = raw::members(json).is_some_and(|members| only_value(&members).is_some());
        }
    }

    /// Returns `columns` with their marks added. `schemas` ends with the newest schema, and only its first `used_count`
    /// entries are used by sampled records.
    pub(crate) fn annotate(&self, columns: &Fields, schemas: &[&JsonSchema], used_count: usize) -> Fields {
        let mut text_columns = HashSet::new();
        for schema in schemas {
            match described(schema) {
                kind if is_single(schema) => text_columns.extend(has_text(&kind).then(|| VALUE.to_owned())),
                DataType::Struct(fields) => {
                    text_columns.extend(
                        fields.iter().filter(|field| has_text(field.data_type())).map(|field| field.name().clone()),
                    );
                }
                _ => {}
            }
        }

        // A whole value is a top-level value that is not an object. It shares the `value` column with any property of
        // that name, so the mark records which of the two the sample contained.
        let may_be_whole = || schemas.iter().any(|schema| !schema.root().value["type"].is_string());
        let mark = |name: &str, kind: &DataType| match (name, self.has_whole, self.has_property) {
            // A string keeps its quotes only as a whole value, not as a list item.
            (VALUE, true, _) if kind.is_nested() && self.untyped.contains(name) => Some(Mark::Mixed),
            (VALUE, true, false) if may_be_whole() => Some(Mark::Whole),
            (VALUE, true, true) if may_be_whole() => Some(Mark::Mixed),
            _ if self.untyped.contains(name) => Some(Mark::Untyped),
            (VALUE, false, true) if may_be_whole() => Some(Mark::Text),
            _ => text_columns.contains(name).then_some(Mark::Text),
        };

        // A version that no record uses yet must not change how the declared strings of older versions are read.
        let newest =
            schemas[..used_count].last().filter(|schema| !has_inferred(schema.root().value)).or(schemas.last());
        let places = newest.map(|schema| places_by_name(schema, columns, is_single(schema))).unwrap_or_default();
        let put_mark = |column: &FieldRef| match mark(column.name(), column.data_type()) {
            Some(mark) => with_key(&with_key(column, KEY, mark.name()), PLACES, &places[column.name()].to_string()),
            None => column.clone(),
        };

        let properties = newest.map_or(&Value::Null, |schema| &schema.root().value["properties"]);
        let put_origin = |column: FieldRef| {
            if properties[column.name()][inferred::INFERRED].is_u64() {
                with_key(&column, inferred::INFERRED, "")
            } else {
                column
            }
        };

        columns.iter().map(put_mark).map(put_origin).collect()
    }
}

/// Returns an object's `value` property, if all other properties are null.
pub(crate) fn only_value<'a>(members: &[raw::Member<'a>]) -> Option<&'a [u8]> {
    let whole_value = raw::get(members, VALUE)?;
    let are_others_null = members.iter().all(|(name, value)| name == VALUE || *value == b"null");
    are_others_null.then_some(whole_value)
}

/// Returns whether a [`described`] type may contain, at any depth, a string that holds serialized JSON.
fn has_text(kind: &DataType) -> bool {
    match kind {
        DataType::Struct(fields) => fields.iter().any(|field| is_untyped(field) || has_text(field.data_type())),
        DataType::List(item) => has_text(item.data_type()),
        DataType::Map(..) => map_types(kind).is_some_and(|map| has_text(map.value)),
        kind => *kind == DataType::Utf8,
    }
}
