//! Hints about the columns of a DataFrame being sent, stored in Arrow field metadata.
//!
//! A column of Python objects with mixed types becomes an Arrow union. Dicts with different keys become either separate
//! struct members of the union, or one struct in which missing keys are marked as absent. Each cell is encoded
//! according to its own type. A common type for all cells is only needed to add a schema field, and [`merged`] computes
//! it.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, Field, TimeUnit, UnionFields};
use strandline_columns::encoder::is_uuid;
use strandline_columns::join::joined;
use strandline_columns::types::{MapTypes, children, flat, item_of, map_types, retyped, with_children};
use strandline_registry::SchemaType;

use crate::write_cells::{is_nan, is_null};

/// Metadata key that describes a column's original cells. Set by `python/strandline/_sending/frames.py`.
const CELLS: &str = "strandline.cells";
/// Metadata key that marks a column that has contained only nulls so far.
const EMPTY: &str = "strandline.empty";
/// Metadata key that marks an object column built from dict rows instead of from a DataFrame.
const DICTS: &str = "strandline.dicts";
/// Metadata key that marks a pipeline's result column. The value is the name of the Python argument that declares the
/// result's schema. `python/strandline/pipeline/_outputs.py` sets this key, `PLACEHOLDER` and `FRACTIONS`.
const RESULT: &str = "strandline.result";
/// Metadata key that marks a pipeline column whose null type may be a placeholder from part of an input.
pub(crate) const PLACEHOLDER: &str = "strandline.placeholder";
/// Metadata key that marks a pipeline field that contains fractional values.
const FRACTIONS: &str = "strandline.fractions";
/// Metadata key that marks a column for which new fields use the string type instead of the null type.
const NULL_AS_TEXT: &str = "strandline.null-as-text";
/// Name of the union child for NaN inside dicts and lists. NaN is written as null if the field is nullable, and does
/// not affect the type of a new field.
pub(crate) const NAN: &str = "nan";
/// Name of an empty union child whose only purpose is to give a new field the string type.
pub(crate) const TEXT: &str = "text";

/// Returns whether a column was converted from Python objects. Such a column's strings are `LargeUtf8`, so `Utf8` in
/// its merged type indicates a type conflict.
pub(crate) fn has_objects(column: &Field) -> bool {
    column.metadata().get(CELLS).is_some_and(|cells| cells == "objects") || may_be_text(column)
}

/// Returns whether a column's Python objects may be written as JSON strings, for compatibility with earlier releases.
/// This applies if the existing field is a string, or if the format cannot represent the objects' type in a new field.
pub(crate) fn may_be_text(column: &Field) -> bool {
    column.metadata().get(CELLS).is_some_and(|cells| cells == "objects or text")
}

/// Returns whether a column's nulls were originally NaN, as in pandas. If so, they are written to a non-nullable float
/// field as NaN.
pub(crate) fn has_nan_as_null(column: &Field) -> bool {
    column.metadata().get(CELLS).is_some_and(|cells| cells == "nan")
}

/// Returns whether an object column was built from dict rows.
pub(crate) fn is_from_dicts(column: &Field) -> bool {
    column.metadata().contains_key(DICTS)
}

/// Returns whether a column is part of a pipeline's result.
pub(crate) fn is_result(column: &Field) -> bool {
    column.metadata().contains_key(RESULT)
}

/// Marks a column so that [`for_new_field`] replaces its null types with strings.
pub(crate) fn set_null_as_text(column: &mut Field) {
    column.metadata_mut().insert(NULL_AS_TEXT.to_owned(), String::new());
}

/// Replaces the null types in `kind` with strings, if `column` was marked by [`set_null_as_text`].
pub(crate) fn for_new_field(column: &Field, kind: DataType) -> DataType {
    match (&kind, item_of(&kind)) {
        _ if !column.metadata().contains_key(NULL_AS_TEXT) => kind,
        (DataType::Null, _) => DataType::LargeUtf8,
        (_, Some(item)) => DataType::List(retyped(item, for_new_field(column, item.data_type().clone()))),
        _ => with_children(&kind, |_, child| for_new_field(column, child.data_type().clone())),
    }
}

/// Returns whether a column contains fractional values, so that a new schema version must promote an integer field, or
/// a list of integers, to double.
pub(crate) fn has_fractions(column: &Field) -> bool {
    column.metadata().contains_key(FRACTIONS) || item_of(column.data_type()).is_some_and(|item| has_fractions(item))
}

/// Returns whether a column has contained only nulls so far. If so, its type is meaningless and matches any nullable
/// field.
pub(crate) fn is_empty(column: &Field) -> bool {
    column.metadata().contains_key(EMPTY)
}

/// Returns `field`, marked as empty if its first batch of cells is all null or NaN. Recurses into struct fields.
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

/// Replaces each union in a type with the common supertype of its members.
pub(crate) fn merged(kind: &DataType) -> DataType {
    match (kind, item_of(kind)) {
        (DataType::Union(fields, _), _) => {
            let typed = fields.iter().filter(|(_, field)| field.name() != NAN);
            typed.fold(DataType::Null, |all, (_, field)| match (all, merged(field.data_type())) {
                // An integer mixed with decimals is a decimal, but an integer mixed with times has no known unit.
                (DataType::Int64, kind) | (kind, DataType::Int64) if kind.is_decimal() => kind,
                (DataType::Int64, kind) | (kind, DataType::Int64) if kind.is_temporal() => DataType::Utf8,
                // A naive timestamp is treated as UTC.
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

/// Returns whether a union mixes numeric types and its [`merged`] type, `all`, is `Float64`.
pub(crate) fn has_mixed_numbers(kinds: &UnionFields, all: &DataType) -> bool {
    *all == DataType::Float64
        && kinds.iter().any(|(_, field)| !matches!(field.data_type(), DataType::Null | DataType::Float64))
}

/// Returns the [`merged`] type to use for an existing field. Ignores the [`TEXT`] child, which only affects new fields.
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

/// Returns the merged type of the struct field `name`, or of a list's items if `name` is `None`. `all` is the merged
/// type of the enclosing struct or list. If `all` has no such child, returns the merged type of `own`, which is the
/// child's type in the current union member.
pub(crate) fn merged_part(all: &DataType, name: Option<&str>, own: &DataType) -> DataType {
    match (flat(all), name) {
        (DataType::Struct(fields), Some(name)) => fields.find(name).map(|(_, field)| field.data_type().clone()),
        (DataType::List(item), None) => Some(item.data_type().clone()),
        _ => None,
    }
    .unwrap_or_else(|| merged(own))
}

/// Returns the merged type to encode a column as. UUIDs use `Utf8`, so that a string field receives their hex form.
pub(crate) fn written_as<'a>(column: &Field, all: &'a DataType) -> &'a DataType {
    if is_uuid(column) { &DataType::Utf8 } else { all }
}

/// Returns the hint appended to every schema inference error: a declaration of these columns, ready to paste. Dates are
/// declared as timestamps for Protobuf, which has no date type. If no declaration is known to work, the hint suggests
/// another fix.
pub fn declaration(columns: &[Field], format: SchemaType) -> String {
    fn fields(all: &mut dyn Iterator<Item = &Field>, is_protobuf: bool) -> String {
        let field = |column: &Field| {
            format!("{:?}: {}", column.name(), pyarrow_expression(&merged(column.data_type()), is_protobuf))
        };
        format!("{{{}}}", all.map(field).collect::<Vec<_>>().join(", "))
    }

    /// Returns the `pyarrow` expression that constructs `kind`, such as `pa.list_(pa.int64())`.
    fn pyarrow_expression(kind: &DataType, is_protobuf: bool) -> String {
        use DataType::*;
        let unit = |unit: &TimeUnit| format!("{:?}", unit.to_string().replace('µ', "u"));
        let (name, arguments) = match &flat(kind) {
            Boolean => ("bool_".to_owned(), String::new()),
            Struct(children) => ("struct".to_owned(), fields(&mut children.iter().map(AsRef::as_ref), is_protobuf)),
            List(item) => ("list_".to_owned(), pyarrow_expression(item.data_type(), is_protobuf)),
            Date32 | Date64 if is_protobuf => ("timestamp".to_owned(), "\"us\", \"UTC\"".to_owned()),
            Timestamp(time_unit, zone) => {
                ("timestamp".to_owned(), unit(time_unit) + if zone.is_some() { ", \"UTC\"" } else { "" })
            }
            Duration(time_unit) => ("duration".to_owned(), unit(time_unit)),
            Time64(time_unit) => ("time64".to_owned(), unit(time_unit)),
            Time32(_) => ("time64".to_owned(), "\"us\"".to_owned()),
            Decimal32(_, scale) | Decimal64(_, scale) | Decimal128(_, scale) | Decimal256(_, scale) => {
                ("decimal128".to_owned(), format!("38, {scale}"))
            }
            kind if kind.is_numeric() || matches!(kind, Date32 | Date64) => {
                (kind.to_string().to_lowercase(), String::new())
            }
            kind if kind.is_binary() => ("binary".to_owned(), String::new()),
            kind => match map_types(kind) {
                Some(MapTypes { key, value }) => (
                    "map_".to_owned(),
                    format!("{}, {}", pyarrow_expression(key, is_protobuf), pyarrow_expression(value, is_protobuf)),
                ),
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
        return if is_protobuf {
            format!("Protobuf has no time-of-day type: cast the times in column {name:?} to strings first")
        } else {
            format!("Avro cannot store nanosecond times: round the times in column {name:?} to microseconds first")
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
