//! What the cells of a column mean to the writer.
//!
//! Under a declared schema that follows from the column's type. Inference, which knows the field of each column, may choose
//! another view: the text of each cell, the entries of a struct, or a branch of a union.

use arrow_schema::{DataType, Field, Fields};
use strandline_columns::encoder::{JSON, is_uuid};
use strandline_columns::types::{children, flat, item_of, pair_of};

/// How the cells of a column become data. A null cell is null in each view, except in [`View::NullAsNan`].
#[derive(Debug)]
pub(crate) enum View {
    /// A single value, of a column that had this type before it was cast to its widest one.
    Single(DataType),
    /// A single value of the type to which its column was cast, as the key of a map is.
    Key,
    /// A text that is JSON.
    Json,
    /// The bytes of a UUID.
    Uuid,
    /// A float of up to 32 bits with its own digits: as a double, 9.99 would have more.
    ShortFloat,
    /// Bytes that must be UTF-8, as text.
    Utf8,
    /// The number of an enum's constant.
    Constant,
    /// A boolean that must be true, for a message without fields.
    Presence,
    /// A cell of this type as text.
    Text(DataType),
    /// Each cell counts as null.
    Null,
    /// Only nulls fit.
    Nothing,
    /// NaN counts as null.
    NanAsNull(Box<View>),
    /// A null was NaN, as in pandas.
    NullAsNan(Box<View>),
    /// The fields of a struct.
    Record(Vec<Member>),
    /// The same without those that are null: a struct has null for the names that only other rows have.
    Entries(Vec<Member>),
    List(Box<View>),
    /// The keys and the values of a map.
    Map(Box<[View; 2]>),
    /// A list of a key and a value with this view.
    Pair(Box<View>),
    /// The view of each child of Arrow's union, by its type id. A cell of another child fits nothing.
    Kinds(Vec<(i8, View)>),
    /// The branches of Avro's union that may take a cell, the best first.
    Choices(Vec<(usize, View)>),
    /// The branch of Avro's union for each field of a struct, of which at most one is not null.
    Branches(Vec<(usize, View)>),
}

/// A field of a struct.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// Its index in the struct.
    pub(crate) index: usize,
    pub(crate) view: View,
}

impl View {
    /// Returns the view of a column by its own type. `is_json` says whether it is written as JSON.
    pub(crate) fn of(field: &Field, is_json: bool) -> View {
        let kind = flat(field.data_type());
        let inner = |field: &Field| View::of(field, is_json);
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

    /// Returns the view of a column as a map; `None` if it has no entries. `value` returns the view for values of a type, or
    /// `None` if they do not fit. With `has_objects`, the cells of a struct were dicts, whose nulls are entries too.
    pub(crate) fn of_entries<E>(
        kind: &DataType,
        has_objects: bool,
        mut value: impl FnMut(&DataType) -> Result<Option<View>, E>,
    ) -> Result<Option<View>, E> {
        let list = |item: View| View::List(Box::new(item));
        Ok(match (kind, item_of(kind).map(|item| item.data_type())) {
            (DataType::Struct(fields), _) => {
                let views =
                    fields.iter().map(|field| value(field.data_type())).collect::<Result<Option<Vec<_>>, E>>()?;
                let entries = views.map(|views| members(fields, views.into_iter()));
                entries.map(if has_objects { View::Record } else { View::Entries })
            }
            // polars has a map as a list of such structs, and pandas as a list of pairs.
            (_, Some(DataType::Struct(pair))) if pair.iter().map(|field| field.name()).eq(["key", "value"]) => {
                value(pair[1].data_type())?
                    .map(|value_view| list(View::Record(members(pair, [View::Key, value_view].into_iter()))))
            }
            (_, Some(DataType::Null)) => value(&DataType::Null)?.map(|_| list(View::Nothing)),
            (_, Some(pair)) => match item_of(pair) {
                Some(item) => value(item.data_type())?.map(|value_view| list(View::Pair(Box::new(value_view)))),
                None => None,
            },
            (_, None) => match pair_of(kind) {
                Some((_, values)) => value(values)?.map(|value_view| View::Map(Box::new([View::Key, value_view]))),
                None => None,
            },
        })
    }

    /// Returns the warnings about the values of a field that become text, at any depth.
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

/// Returns a warning for the cells that a field gets as text, unless they are UUIDs. Bytes may be meant as UTF-8.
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
