//! Describes how the encoder interprets the cells of a column.
//!
//! With a declared schema, the view follows from the column's type. Inference knows each column's target field, so it
//! may choose another view, such as cells as strings, a struct as map entries, or a specific union branch.

use arrow_schema::{DataType, Field, Fields};
use strandline_columns::encoder::{JSON, is_uuid};
use strandline_columns::types::{children, flat, item_of, map_types};

/// How to convert a column's cells to datums. A null cell is null in every view except [`View::NullAsNan`].
#[derive(Debug)]
pub(crate) enum View {
    /// A scalar, with the column's original type from before the cast to its widest type.
    Single(DataType),
    /// A scalar read as the type that its column was cast to. Used for map keys.
    Key,
    /// A string that contains JSON.
    Json,
    /// The bytes of a UUID.
    Uuid,
    /// A 16-bit or 32-bit float that keeps its shortest decimal form. Widening 9.99 to a double would add digits.
    ShortFloat,
    /// Bytes read as a string, which must be valid UTF-8.
    Utf8,
    /// A Protobuf enum number.
    Constant,
    /// A boolean that must be true, for a message without fields.
    Presence,
    /// A cell of the given type, converted to a string.
    Text(DataType),
    /// Every cell is read as null.
    Null,
    /// Only null cells are accepted.
    Nothing,
    /// NaN is read as null.
    NanAsNull(Box<View>),
    /// Null is read as NaN, which it originally was in pandas.
    NullAsNan(Box<View>),
    /// The fields of a struct.
    Record(Vec<Member>),
    /// A struct read as map entries. Null fields are skipped, because they stand for keys that only other rows contain.
    Entries(Vec<Member>),
    List(Box<View>),
    /// The keys and the values of a map.
    Map(Box<[View; 2]>),
    /// A two-item list of a key and a value, with the value's view.
    Pair(Box<View>),
    /// The view for each child of an Arrow union, by type ID. Cells of unlisted children are rejected.
    Kinds(Vec<(i8, View)>),
    /// The Avro union branches that may accept a cell, in order of preference.
    Choices(Vec<(usize, View)>),
    /// The Avro union branch for each field of a struct. At most one field may be non-null.
    Branches(Vec<(usize, View)>),
}

/// A field of a struct.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// The field's index in the struct.
    pub(crate) index: usize,
    pub(crate) view: View,
}

impl View {
    /// Returns the default view for a column's type. `is_json` is whether the output format is JSON.
    pub(crate) fn for_field(field: &Field, is_json: bool) -> View {
        let kind = flat(field.data_type());
        let inner = |field: &Field| View::for_field(field, is_json);
        if let Some(item) = item_of(&kind) {
            return View::List(Box::new(inner(item)));
        }
        match &kind {
            DataType::Struct(fields) => View::Record(members(fields, fields.iter().map(|child| inner(child)))),
            DataType::Union(kinds, _) => View::Kinds(kinds.iter().map(|(id, child)| (id, inner(child))).collect()),
            DataType::Map(entry, _) => match &children(entry.data_type())[..] {
                [key, value] => View::Map(Box::new([inner(key), inner(value)])),
                _ => View::Nothing,
            },
            DataType::Float16 | DataType::Float32 if is_json => View::ShortFloat,
            _ if kind.is_string() && field.extension_type_name() == Some(JSON) => View::Json,
            _ if is_uuid(field) => View::Uuid,
            _ => View::Single(kind),
        }
    }

    /// Returns a view that reads a column as a map, or `None` if that is not possible. `value` returns the view for a
    /// value type, or `None` if the type does not match. If `has_objects` is set, a struct column came from Python
    /// dicts, so its null fields are kept as entries with null values.
    pub(crate) fn of_entries<E>(
        kind: &DataType,
        has_objects: bool,
        mut compile_value: impl FnMut(&DataType) -> Result<Option<View>, E>,
    ) -> Result<Option<View>, E> {
        let list = |item: View| View::List(Box::new(item));
        Ok(match (kind, item_of(kind).map(|item| item.data_type())) {
            (DataType::Struct(fields), _) => {
                let views = fields
                    .iter()
                    .map(|field| compile_value(field.data_type()))
                    .collect::<Result<Option<Vec<_>>, E>>()?;
                let entries = views.map(|views| members(fields, views.into_iter()));
                entries.map(if has_objects { View::Record } else { View::Entries })
            }
            // Polars represents a map as a list of key-value structs, and pandas as a list of pairs.
            (_, Some(DataType::Struct(pair))) if pair.iter().map(|field| field.name()).eq(["key", "value"]) => {
                compile_value(pair[1].data_type())?
                    .map(|value_view| list(View::Record(members(pair, [View::Key, value_view].into_iter()))))
            }
            (_, Some(DataType::Null)) => compile_value(&DataType::Null)?.map(|_| list(View::Nothing)),
            (_, Some(pair)) => match item_of(pair) {
                Some(item) => compile_value(item.data_type())?.map(|value_view| list(View::Pair(Box::new(value_view)))),
                None => None,
            },
            (_, None) => match map_types(kind) {
                Some(map) => compile_value(map.value)?.map(|value_view| View::Map(Box::new([View::Key, value_view]))),
                None => None,
            },
        })
    }

    /// Returns a warning for each field, at any depth, whose values are converted to strings.
    pub(crate) fn warnings(&self, field: &str) -> Vec<String> {
        match self {
            View::Text(own) => Vec::from_iter(text_warning(own, field)),
            View::Record(all) | View::Entries(all) => {
                all.iter().flat_map(|member| member.view.warnings(&member.name)).collect()
            }
            View::Choices(all) | View::Branches(all) => all.iter().flat_map(|(_, view)| view.warnings(field)).collect(),
            View::Kinds(all) => all.iter().flat_map(|(_, view)| view.warnings(field)).collect(),
            View::Map(pair) => pair[1].warnings(field),
            View::List(view) | View::Pair(view) | View::NanAsNull(view) | View::NullAsNan(view) => view.warnings(field),
            _ => Vec::new(),
        }
    }
}

fn members(fields: &Fields, views: impl Iterator<Item = View>) -> Vec<Member> {
    let numbered = fields.iter().zip(views).enumerate();
    numbered.map(|(index, (field, view))| Member { name: field.name().clone(), index, view }).collect()
}

/// Returns the warning for converting cells of type `own` to strings, or `None` for UUIDs. Bytes get their own warning,
/// because they may be UTF-8 text.
fn text_warning(own: &DataType, field: &str) -> Option<String> {
    let problem = match own {
        DataType::FixedSizeBinary(16) => return None,
        DataType::Binary | DataType::LargeBinary => {
            "mixes bytes with other types, so they are written as hexadecimal digits: decode them if they are text"
        }
        _ => {
            "is text, so its other values are written as their JSON: give them one type, or register a schema for them"
        }
    };
    Some(format!("field {field} {problem}"))
}
