//! Derives the columns for a single Avro, Protobuf or JSON schema, in any [`ColumnForm`].

use arrow_schema::{DataType, Fields};
use strandline_registry::avro::AvroSchema;
use strandline_registry::{ParsedSchema, framing};

use crate::catalog::ColumnForm;
use crate::debezium::connect::Connect;
use crate::decoded::KEY;
use crate::{avro, debezium, json_schema, protobuf};
use strandline_columns::types::{field, marked, retyped, with_children};

/// The only field of a [`fieldless`] struct.
const FIELDLESS: &str = "strandline.fieldless";

/// Returns a placeholder type for a message or object without fields. The placeholder resolves to `alone` unless it is
/// joined with a schema version that has fields.
pub(crate) fn fieldless(alone: DataType) -> DataType {
    DataType::Struct(vec![marked(FIELDLESS, alone, FIELDLESS, "")].into())
}

/// Replaces each [`fieldless`] placeholder in a type with its final type.
pub(crate) fn resolved(kind: &DataType) -> DataType {
    match kind {
        DataType::Struct(fields) => match &fields[..] {
            [only] if only.metadata().contains_key(FIELDLESS) => only.data_type().clone(),
            _ => DataType::Struct(resolved_fields(fields)),
        },
        kind => with_children(kind, |_, field| resolved(field.data_type())),
    }
}

/// Replaces each [`fieldless`] placeholder in a type with an empty struct.
pub(crate) fn with_empty_structs(kind: &DataType) -> DataType {
    match kind {
        DataType::Struct(all) if all.iter().all(|field| field.metadata().contains_key(FIELDLESS)) => {
            DataType::Struct(Fields::empty())
        }
        kind => with_children(kind, |_, field| with_empty_structs(field.data_type())),
    }
}

/// Returns fields with their [`resolved`] types.
pub(crate) fn resolved_fields(fields: &Fields) -> Fields {
    let own = fields.iter().filter(|field| !field.metadata().contains_key(FIELDLESS));
    own.map(|field| retyped(field, resolved(field.data_type()))).collect()
}

/// Returns a schema's columns. `indexes` select the Protobuf message. For Debezium, returns the changed row's columns.
pub(crate) fn columns(schema: &ParsedSchema, indexes: &[u8], form: ColumnForm) -> Option<Fields> {
    joinable_columns(schema, indexes, form).as_ref().map(resolved_fields)
}

/// Returns the [`columns`] of a schema before they are [`resolved`].
pub(crate) fn joinable_columns(schema: &ParsedSchema, indexes: &[u8], form: ColumnForm) -> Option<Fields> {
    let fields = match schema {
        ParsedSchema::Avro(schema) => return avro_columns(&[schema], form),
        ParsedSchema::Protobuf(schema) => {
            let (name, message) = schema.message_at(&framing::path(indexes))?;
            protobuf::types::columns(schema, &name, message)
        }
        ParsedSchema::Json(schema) if form == ColumnForm::Key => {
            return Some(vec![field(KEY, json_schema::column_type(schema))].into());
        }
        ParsedSchema::Json(schema) if form == ColumnForm::Debezium => {
            // Only a schema with an operation field describes a change event.
            return json_schema::columns(schema)
                .find(debezium::OPERATION)
                .map(|_| Connect::of_json_schema(schema).columns());
        }
        ParsedSchema::Json(schema) => json_schema::columns(schema),
    };
    match form {
        ColumnForm::Value => Some(fields),
        ColumnForm::Debezium => debezium::row_columns(&fields),
        ColumnForm::Key => Some(vec![field(KEY, DataType::Struct(fields))].into()),
    }
}

/// Returns the columns that cover all given versions of an Avro schema.
pub(crate) fn avro_columns(schemas: &[&AvroSchema], form: ColumnForm) -> Option<Fields> {
    match form {
        ColumnForm::Value => Some(avro::types::columns(schemas)),
        ColumnForm::Debezium => debezium::row_columns(&avro::types::columns(schemas)),
        ColumnForm::Key => Some(vec![field(KEY, avro::types::column_type(schemas))].into()),
    }
}
