//! What is known about the columns of a frame that is sent, beyond their types.
//!
//! Python's objects keep their own types: a column of several kinds is a union, in which dicts with different names are
//! different structs, or one struct with absent cells. Each cell is written by its own type.
//! Only a new field needs one type for all, which is [`merged`].

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, Field, TimeUnit, UnionFields};
use strandline_columns::encoder::is_uuid;
use strandline_columns::join::joined;
use strandline_columns::types::{children, flat, item_of, pair_of, retyped, with_children};
use strandline_registry::SchemaType;

use crate::write_cells::{is_nan, is_null};

/// The key in the metadata of a column that says what its cells were. `python/strandline/_sending/frames.py` sets it.
const CELLS: &str = "strandline.cells";
/// The key in the metadata of a column that has only nulls so far.
const EMPTY: &str = "strandline.empty";
/// The key in the metadata of a column of objects whose rows were dicts, and not those of a frame.
const DICTS: &str = "strandline.dicts";
/// The key in the metadata of a pipeline's column, with the name of the argument that declares its schema.
/// `python/strandline/pipeline/_outputs.py` sets it and the next two.
const RESULT: &str = "strandline.result";
/// The key in the metadata of a pipeline's column that may have the type null from a part of an input.
pub(crate) const PLACEHOLDER: &str = "strandline.placeholder";
/// The key in the metadata of a pipeline's field that has fractions.
const FRACTIONS: &str = "strandline.fractions";
/// The key in the metadata of a column whose new fields have text in place of the type null.
const NULL_AS_TEXT: &str = "strandline.null-as-text";
/// The child of a union for NaN within dicts and lists. It is null unless its field cannot be, and gives no type to a new one.
pub(crate) const NAN: &str = "nan";
/// The child of a union that has no cells, and only makes text of a new field.
pub(crate) const TEXT: &str = "text";

/// Returns whether a column was made of Python's objects. Its texts are `LargeUtf8`, so `Utf8` in its merged type is a conflict.
pub(crate) fn has_objects(column: &Field) -> bool {
    column.metadata().get(CELLS).is_some_and(|cells| cells == "objects") || may_be_text(column)
}

/// Returns whether a column has objects for which earlier releases made a field of text. Such a field takes their JSON, and
/// a new field is one of text if the format lacks their type.
pub(crate) fn may_be_text(column: &Field) -> bool {
    column.metadata().get(CELLS).is_some_and(|cells| cells == "objects or text")
}

/// Returns whether the nulls of a column were NaN, as in pandas, so that a field that cannot be null gets NaN.
pub(crate) fn has_nan_as_null(column: &Field) -> bool {
    column.metadata().get(CELLS).is_some_and(|cells| cells == "nan")
}

/// Returns whether a column of objects comes from rows that were dicts.
pub(crate) fn is_of_dicts(column: &Field) -> bool {
    column.metadata().contains_key(DICTS)
}

/// Returns whether a column is part of a pipeline's result.
pub(crate) fn is_result(column: &Field) -> bool {
    column.metadata().contains_key(RESULT)
}

/// Marks a column for [`for_new_field`].
pub(crate) fn set_null_as_text(column: &mut Field) {
    column.metadata_mut().insert(NULL_AS_TEXT.to_owned(), String::new());
}

/// Returns a type of a column with text in place of null, if the column has that mark.
pub(crate) fn for_new_field(column: &Field, kind: DataType) -> DataType {
    match (&kind, item_of(&kind)) {
        _ if !column.metadata().contains_key(NULL_AS_TEXT) => kind,
        (DataType::Null, _) => DataType::LargeUtf8,
        (_, Some(item)) => DataType::List(retyped(item, for_new_field(column, item.data_type().clone()))),
        _ => with_children(&kind, |_, child| for_new_field(column, child.data_type().clone())),
    }
}

/// Returns whether a new version promotes a field of integers, or of lists of them, to doubles for this column.
pub(crate) fn has_fractions(column: &Field) -> bool {
    column.metadata().contains_key(FRACTIONS) || item_of(column.data_type()).is_some_and(|item| has_fractions(item))
}

/// Returns whether a column has only nulls so far. Its type then says nothing, and it fits each field that may be null.
pub(crate) fn is_empty(column: &Field) -> bool {
    column.metadata().contains_key(EMPTY)
}

/// Returns the field of a column with a note if its first cells are all null or NaN; the same for the fields of a struct.
pub fn with_first_cells(field: &Field, cells: &ArrayRef) -> Field {
    let mut field = field.clone();
    let are_gaps = || (0..cells.len()).all(|row| is_null(cells, row) || is_nan(cells, row));
    if !cells.is_empty() && (cells.logical_null_count() == cells.len() || are_gaps()) {
        field.metadata_mut().insert(EMPTY.to_owned(), String::new());
    }
    let (DataType::Struct(fields), Some(structs)) = (field.data_type(), cells.as_struct_opt()) else { return field };
    let fields = fields.iter().zip(structs.columns()).map(|(field, cells)| with_first_cells(field, cells)).collect();
    field.with_data_type(DataType::Struct(fields))
}

pub(crate) fn has_union(kind: &DataType) -> bool {
    matches!(kind, DataType::Union(..)) || children(kind).iter().any(|child| has_union(child.data_type()))
}

/// Returns a type with the join of each union's types in its place.
pub(crate) fn merged(kind: &DataType) -> DataType {
    match (kind, item_of(kind)) {
        (DataType::Union(fields, _), _) => {
            let typed = fields.iter().filter(|(_, field)| field.name() != NAN);
            typed.fold(DataType::Null, |all, (_, field)| match (all, merged(field.data_type())) {
                // An integer among decimals is one of them, but one among times has no unit.
                (DataType::Int64, kind) | (kind, DataType::Int64) if kind.is_decimal() => kind,
                (DataType::Int64, kind) | (kind, DataType::Int64) if kind.is_temporal() => DataType::Utf8,
                // A time without a zone is UTC.
                (DataType::Timestamp(one, zone), DataType::Timestamp(other, other_zone)) => {
                    DataType::Timestamp(one.max(other), zone.or(other_zone))
                }
                (DataType::Duration(one), DataType::Duration(other)) => DataType::Duration(one.max(other)),
                (all, kind) => joined(&all, &kind),
            })
        }
        (_, Some(item)) => DataType::List(Arc::new(merged_field(item))),
        _ => with_children(kind, |_, field| for_new_field(field, merged(field.data_type()))),
    }
}

/// Returns whether a union has several kinds of numbers, whose [`merged`] type `all` is that of floats.
pub(crate) fn has_mixed_numbers(kinds: &UnionFields, all: &DataType) -> bool {
    *all == DataType::Float64
        && kinds.iter().any(|(_, field)| !matches!(field.data_type(), DataType::Null | DataType::Float64))
}

/// Returns the [`merged`] type for a field that exists, in which objects need not become text.
pub(crate) fn merged_for_field(kind: &DataType) -> DataType {
    fn typed(kind: &DataType) -> DataType {
        match (kind, item_of(kind)) {
            (DataType::Union(kinds, mode), _) => {
                let children = kinds.iter().filter(|(_, child)| child.name() != TEXT);
                DataType::Union(
                    children.map(|(id, child)| (id, retyped(child, typed(child.data_type())))).collect(),
                    *mode,
                )
            }
            (_, Some(item)) => DataType::List(retyped(item, typed(item.data_type()))),
            _ => with_children(kind, |_, field| typed(field.data_type())),
        }
    }
    merged(&typed(kind))
}

/// Returns a field with its [`merged`] type.
pub(crate) fn merged_field(field: &Field) -> Field {
    field.clone().with_data_type(for_new_field(field, merged(field.data_type())))
}

/// Returns the merged type of a struct's field, or without a name of a list's items. `all` is the merged type at the place
/// of the struct or list, and `own` is the type of this part in one of its kinds.
pub(crate) fn merged_part(all: &DataType, name: Option<&str>, own: &DataType) -> DataType {
    match (flat(all), name) {
        (DataType::Struct(fields), Some(name)) => fields.find(name).map(|(_, field)| field.data_type().clone()),
        (DataType::List(item), None) => Some(item.data_type().clone()),
        _ => None,
    }
    .unwrap_or_else(|| merged(own))
}

/// Returns the merged type by which a column is written. For UUIDs that is text, so that a field of text gets their digits.
pub(crate) fn written_as<'a>(column: &Field, all: &'a DataType) -> &'a DataType {
    if is_uuid(column) { &DataType::Utf8 } else { all }
}

/// Returns the sentence with which each refusal of inference ends: the declaration of these columns, to be pasted. For Protobuf,
/// which lacks dates, it has the type to which they are converted. If no declaration is known to work, it says what to do
/// instead.
pub fn declaration(columns: &[Field], format: SchemaType) -> String {
    fn fields(all: &mut dyn Iterator<Item = &Field>, is_protobuf: bool) -> String {
        let field =
            |column: &Field| format!("{:?}: {}", column.name(), spelled(&merged(column.data_type()), is_protobuf));
        format!("{{{}}}", all.map(field).collect::<Vec<_>>().join(", "))
    }
    fn spelled(kind: &DataType, is_protobuf: bool) -> String {
        use DataType::*;
        let unit = |unit: &TimeUnit| format!("{:?}", unit.to_string().replace('µ', "u"));
        let (name, arguments) = match &flat(kind) {
            Boolean => ("bool_".to_owned(), String::new()),
            Struct(own) => ("struct".to_owned(), fields(&mut own.iter().map(AsRef::as_ref), is_protobuf)),
            List(item) => ("list_".to_owned(), spelled(item.data_type(), is_protobuf)),
            Date32 | Date64 if is_protobuf => ("timestamp".to_owned(), "\"us\", \"UTC\"".to_owned()),
            Timestamp(own, zone) => ("timestamp".to_owned(), unit(own) + if zone.is_some() { ", \"UTC\"" } else { "" }),
            Duration(own) => ("duration".to_owned(), unit(own)),
            Time64(own) => ("time64".to_owned(), unit(own)),
            Time32(_) => ("time64".to_owned(), "\"us\"".to_owned()),
            Decimal32(_, scale) | Decimal64(_, scale) | Decimal128(_, scale) | Decimal256(_, scale) => {
                ("decimal128".to_owned(), format!("38, {scale}"))
            }
            kind if kind.is_numeric() || matches!(kind, Date32 | Date64) => {
                (kind.to_string().to_lowercase(), String::new())
            }
            kind if kind.is_binary() => ("binary".to_owned(), String::new()),
            kind => match pair_of(kind) {
                Some((key, value)) => {
                    ("map_".to_owned(), format!("{}, {}", spelled(key, is_protobuf), spelled(value, is_protobuf)))
                }
                None => ("string".to_owned(), String::new()),
            },
        };
        format!("pa.{name}({arguments})")
    }
    let argument = columns.iter().find_map(|field| field.metadata().get(RESULT)).map_or("schema", String::as_str);
    let is_protobuf = format == SchemaType::Protobuf;
    let column_with = |test: fn(&DataType) -> bool| {
        columns.iter().find(|column| contains_type(&merged(column.data_type()), test)).map(Field::name)
    };
    let unsupported_time = match format {
        SchemaType::Avro => column_with(|kind| *kind == DataType::Time64(TimeUnit::Nanosecond)),
        SchemaType::Protobuf => column_with(|kind| matches!(kind, DataType::Time32(_) | DataType::Time64(_))),
        SchemaType::Json => None,
    };
    if let Some(name) = unsupported_time {
        return match is_protobuf {
            true => format!("Protobuf has no time-of-day type: cast the times in column {name:?} to strings first"),
            false => {
                format!("Avro cannot store nanosecond times: round the times in column {name:?} to microseconds first")
            }
        };
    }
    if format == SchemaType::Avro
        && let Some(name) = column_with(|kind| matches!(kind, DataType::Duration(_)))
    {
        return format!("Avro cannot store durations: cast the durations in column {name:?} to integers first");
    }
    if let Some(name) = column_with(DataType::is_null) {
        return format!(
            "Or declare the types with {argument}=. The type of column {name:?} cannot be inferred from nulls: declare \
             it as nullable, with the type that it has in the topic's schema"
        );
    }
    format!("Or declare the types explicitly: {argument}=pa.schema({})", fields(&mut columns.iter(), is_protobuf))
}

fn contains_type(kind: &DataType, test: fn(&DataType) -> bool) -> bool {
    test(kind) || children(kind).iter().any(|child| contains_type(child.data_type(), test))
}
