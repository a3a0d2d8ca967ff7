//! Marks on the columns of a scan of JSON, which say what their cells mean if they are sent again.
//!
//! The text `5` may be a number or a string, and the column `value` may have whole values or a property of that name. A
//! mark is field metadata, so it stays with a table of Arrow, and is lost in pandas and polars.

use std::collections::{HashMap, HashSet};

use arrow_schema::{DataType, Field, FieldRef, Fields};
use serde_json::{Map, Value};
use strandline_registry::json::JsonSchema;

use crate::decoded::VALUE;
use crate::json_schema::inferred::{self, has_inferred};
use crate::json_schema::{described, is_any, is_single, is_untyped};
use strandline_columns::data;
use strandline_columns::types::{by_name, flat, item_of, pair_of};
use strandline_json::raw;

/// The key of a mark in the metadata of a column.
const KEY: &str = "strandline.json";
/// The key of a column's [`places`] under the newest schema of its scan. They hold for the records of all versions.
const PLACES: &str = "strandline.json.places";
/// As [`Mark::Untyped`], in a scan without a schema. It is no [`Mark`], because none of that scan's texts can be restored.
const INFERRED: &str = "inferred";

/// What a column has. With any mark, its text is JSON if it is valid as JSON and the schema has several types there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// A property, or the values of a schema that is not one of objects.
    Text,
    /// The values that are no objects.
    Whole,
    /// Such values that cannot be restored: they look like the only property of objects, or are lists of several types.
    Mixed,
    /// A field that the schema does not name has several types, and its text does not say which.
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
    pub(crate) fn of(column: &Field) -> Option<Mark> {
        let name = column.metadata().get(KEY)?;
        [Mark::Text, Mark::Whole, Mark::Mixed, Mark::Untyped].into_iter().find(|mark| mark.name() == name)
    }
}

/// Returns where a column has the text of any JSON value: `true` for the column itself, an object for the fields of a struct,
/// and a list for items or the values of a map. `kind` is the [`described`] type of its schema.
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
        (kind, column) => Some([places(pair_of(kind)?.1, pair_of(column)?.1)?].into()),
    }
}

/// Returns the [`places`] of columns by their names. With `is_alone`, a column has whole values.
pub(crate) fn places_by_name(schema: &JsonSchema, columns: &Fields, is_alone: bool) -> Value {
    let kind = described(schema);
    match is_alone {
        true => columns.iter().map(|column| (column.name().clone(), places(&kind, column.data_type()))).collect(),
        false => places(&kind, &DataType::Struct(columns.clone())).unwrap_or_default(),
    }
}

/// Returns the [`places`] with which a scan has marked a column.
pub(crate) fn places_of(column: &Field) -> Option<Value> {
    scanned_places(column).filter(|places| !places.is_null())
}

/// Returns the same, and null if the scan has found no such place. A table of an earlier release has only a [`Mark`].
pub(crate) fn scanned_places(column: &Field) -> Option<Value> {
    serde_json::from_str(column.metadata().get(PLACES)?).ok()
}

/// Returns a warning if a column has the text of values whose types are lost.
pub fn warning(column: &Field) -> Option<String> {
    warning_unless_restored(column, &Value::Null)
}

/// Returns the [`warning`] for a column whose text is written as JSON at the [`places`] in `restored`.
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

/// Returns metadata with only the mark of a column.
pub fn metadata(column: &Field) -> HashMap<String, String> {
    [KEY, PLACES].into_iter().filter_map(|key| Some((key.to_owned(), column.metadata().get(key)?.clone()))).collect()
}

/// Returns the columns of a scan without a schema, with a mark on those that have values of several types as text.
pub fn with_untyped(columns: &Fields, untyped: &HashSet<String>) -> Fields {
    let put = |column: &FieldRef| match untyped.contains(column.name()) {
        true => with_key(column, KEY, INFERRED),
        false => column.clone(),
    };
    columns.iter().map(put).collect()
}

pub(super) fn with_key(column: &Field, key: &str, value: &str) -> FieldRef {
    let mut column = column.clone();
    column.metadata_mut().insert(key.to_owned(), value.to_owned());
    column.into()
}

/// What a sample has, under schemas whose properties are the columns.
#[derive(Default)]
pub(crate) struct Marks {
    has_whole: bool,
    has_property: bool,
    /// The columns for [`Mark::Untyped`].
    pub(crate) untyped: HashSet<String>,
}

impl Marks {
    /// Adds a value of the sample.
    pub(crate) fn see(&mut self, value: &[u8]) {
        let json = data(value).trim_ascii();
        if !json.starts_with(b"{") {
            self.has_whole |= json != b"null";
        } else if !self.has_property && memchr::memmem::find(json, b"\"value\"").is_some() {
            self.has_property = raw::members(json).is_some_and(|members| only_value(&members).is_some());
        }
    }

    /// Returns the columns of these schemas with their marks. The newest is the last, and the first `used` have records.
    pub(crate) fn put(&self, columns: &Fields, schemas: &[&JsonSchema], used: usize) -> Fields {
        let mut names = HashSet::new();
        for schema in schemas {
            match described(schema) {
                kind if is_single(schema) => names.extend(has_text(&kind).then(|| VALUE.to_owned())),
                DataType::Struct(fields) => {
                    names.extend(
                        fields.iter().filter(|field| has_text(field.data_type())).map(|field| field.name().clone()),
                    );
                }
                _ => {}
            }
        }
        let may_be_whole = || schemas.iter().any(|schema| !schema.root().value["type"].is_string());
        let mark = |name: &str, kind: &DataType| match (name, self.has_whole, self.has_property) {
            // Only a whole value that is a string keeps its quotes, not an item of a list.
            (VALUE, true, _) if kind.is_nested() && self.untyped.contains(name) => Some(Mark::Mixed),
            (VALUE, true, false) if may_be_whole() => Some(Mark::Whole),
            (VALUE, true, true) if may_be_whole() => Some(Mark::Mixed),
            _ if self.untyped.contains(name) => Some(Mark::Untyped),
            (VALUE, false, true) if may_be_whole() => Some(Mark::Text),
            _ => names.contains(name).then_some(Mark::Text),
        };
        // A version that is only registered must not change how the declared strings of older ones read.
        let newest = schemas[..used].last().filter(|schema| !has_inferred(schema.root().value)).or(schemas.last());
        let places = newest.map(|schema| places_by_name(schema, columns, is_single(schema))).unwrap_or_default();
        let put = |column: &FieldRef| match mark(column.name(), column.data_type()) {
            Some(mark) => with_key(&with_key(column, KEY, mark.name()), PLACES, &places[column.name()].to_string()),
            None => column.clone(),
        };
        let properties = newest.map_or(&Value::Null, |schema| &schema.root().value["properties"]);
        let put_origin = |column: FieldRef| match properties[column.name()][inferred::INFERRED].is_u64() {
            true => with_key(&column, inferred::INFERRED, ""),
            false => column,
        };
        columns.iter().map(put).map(put_origin).collect()
    }
}

/// Returns the property `value` of an object, if all its others are null.
pub(crate) fn only_value<'a>(members: &[raw::Member<'a>]) -> Option<&'a [u8]> {
    raw::get(members, VALUE).filter(|_| members.iter().all(|(name, value)| name == VALUE || *value == b"null"))
}

/// Returns whether a [`described`] type may have JSON as text at any depth.
fn has_text(kind: &DataType) -> bool {
    match kind {
        DataType::Struct(fields) => fields.iter().any(|field| is_untyped(field) || has_text(field.data_type())),
        DataType::List(item) => has_text(item.data_type()),
        DataType::Map(..) => pair_of(kind).is_some_and(|(_, values)| has_text(values)),
        kind => *kind == DataType::Utf8,
    }
}
