//! Maps Protobuf messages to Arrow column types.
//!
//! | Protobuf | column |
//! |---|---|
//! | int32, sint32, sfixed32; int64, sint64, sfixed64 | int32; int64 |
//! | uint32, fixed32; uint64, fixed64 | uint32; uint64 |
//! | float, double, bool, string, bytes | float32, float64, boolean, string, binary |
//! | enum | dictionary of strings; an unknown constant appears as its number |
//! | message | struct; a message without fields is true or null |
//! | an extension | a column `[package.name]` |
//! | the fields of a oneof | columns, of which at most one is not null |
//! | repeated, map | list, map |
//! | google.protobuf.Timestamp, Duration | timestamp in UTC, duration, both in nanoseconds |
//! | google.protobuf.Int64Value and the other wrappers | their value, or null |
//! | a recursive message, google.protobuf.Struct | JSON string |
//!
//! An absent field is null if it tracks presence: a message, a `oneof` member, an `optional` field, or a field in an
//! edition without implicit presence. Any other absent field has its type's default value, as in generated Protobuf
//! code.

use std::collections::HashSet;

use arrow_schema::{DataType, Fields, TimeUnit};
use strandline_registry::protobuf::{Field, FieldType, Message, ProtoSchema, ResolvedType, Scalar};

use crate::columns::fieldless;
use crate::protobuf::placeholder::is_placeholder;
use strandline_columns::types::{EnclosingTypes, field, list, map, names};

const WRAPPERS: [&str; 9] = ["Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes"];

/// Returns the columns of a message.
pub(crate) fn columns(schema: &ProtoSchema, name: &str, message: &Message) -> Fields {
    let mut fields = Fields::empty();
    EnclosingTypes::new().column(name, 0, |around| {
        fields = fields_of(schema, name, message, around);
        DataType::Null
    });
    fields
}

/// Returns the Arrow fields for a message. A placeholder field, which was created for an all-null column, gets the null
/// type.
fn fields_of<'a>(
    schema: &'a ProtoSchema,
    name: &'a str,
    message: &'a Message,
    enclosing: &mut EnclosingTypes<&'a str>,
) -> Fields {
    let column = |proto_field: &'a Field| {
        let single = |enclosing: &mut EnclosingTypes<&'a str>| match (
            is_placeholder(message, &proto_field.name),
            &proto_field.kind,
        ) {
            (true, FieldType::Map(key, value)) if **value == FieldType::Scalar(Scalar::String) => {
                map(scalar_type(*key), DataType::Null)
            }
            (true, FieldType::Scalar(Scalar::String)) => DataType::Null,
            (_, kind) => kind_of(schema, kind, name, enclosing),
        };
        let kind = if proto_field.is_repeated() {
            enclosing.inside(1, |enclosing| list(single(enclosing)))
        } else {
            single(enclosing)
        };
        field(&proto_field.name, kind)
    };
    // A descriptor may contain duplicate field names.
    let mut names = HashSet::new();
    schema.fields(name, message).filter(|field| names.insert(&field.name)).map(column).collect()
}

/// Returns the Arrow type for one value of a Protobuf type. `enclosing` tracks the nesting, so that a recursive or very
/// deep type becomes a string column.
fn kind_of<'a>(
    schema: &'a ProtoSchema,
    kind: &'a FieldType,
    scope: &'a str,
    enclosing: &mut EnclosingTypes<&'a str>,
) -> DataType {
    match kind {
        FieldType::Scalar(scalar) => scalar_type(*scalar),
        FieldType::Map(key, value) => {
            enclosing.inside(2, |enclosing| map(scalar_type(*key), kind_of(schema, value, scope, enclosing)))
        }
        FieldType::Named(_) | FieldType::Group(_) => match schema.type_of(kind, scope) {
            Some((_, ResolvedType::Enum(_))) => names(),
            Some((name, ResolvedType::Message(message))) => match special(name, message) {
                Some(Special::Timestamp) => DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())),
                Some(Special::Duration) => DataType::Duration(TimeUnit::Nanosecond),
                Some(Special::Wrapper(scalar)) => scalar_type(scalar),
                Some(Special::Json) => DataType::Utf8,
                // A message without fields carries only its presence, unless it is a placeholder for an empty struct.
                None if schema.fields(name, message).next().is_none() && !is_placeholder(message, "") => {
                    fieldless(DataType::Boolean)
                }
                None => enclosing.column(name, message.fields.len(), |enclosing| {
                    DataType::Struct(fields_of(schema, name, message, enclosing))
                }),
            },
            None => DataType::Null,
        },
    }
}

/// A well-known message type that gets special handling.
pub(crate) enum Special {
    Timestamp,
    Duration,
    Wrapper(Scalar),
    /// Any JSON value.
    Json,
}

pub(crate) fn special(name: &str, message: &Message) -> Option<Special> {
    let name = name.strip_prefix("google.protobuf.")?;
    match (name, message.fields.as_slice()) {
        ("Timestamp", _) => Some(Special::Timestamp),
        ("Duration", _) => Some(Special::Duration),
        ("Struct" | "Value" | "ListValue", _) => Some(Special::Json),
        (name, [Field { kind: FieldType::Scalar(scalar), .. }])
            if name.strip_suffix("Value").is_some_and(|kind| WRAPPERS.contains(&kind)) =>
        {
            Some(Special::Wrapper(*scalar))
        }
        _ => None,
    }
}

pub(crate) fn scalar_type(scalar: Scalar) -> DataType {
    match scalar {
        Scalar::Int32 | Scalar::Sint32 | Scalar::Sfixed32 => DataType::Int32,
        Scalar::Int64 | Scalar::Sint64 | Scalar::Sfixed64 => DataType::Int64,
        Scalar::Uint32 | Scalar::Fixed32 => DataType::UInt32,
        Scalar::Uint64 | Scalar::Fixed64 => DataType::UInt64,
        Scalar::Float => DataType::Float32,
        Scalar::Double => DataType::Float64,
        Scalar::Bool => DataType::Boolean,
        Scalar::String => DataType::Utf8,
        Scalar::Bytes => DataType::Binary,
    }
}
