//! The columns of one schema, in any language and any form.

use arrow_schema::{DataType, Fields};
use strandline_registry::avro::AvroSchema;
use strandline_registry::{Parsed, framing};

use super::catalog::Form;
use super::connect::Connect;
use super::decoded::KEY;
use super::types::field;
use super::{avro_types, debezium, json, protobuf_types};

/// Returns the columns of a schema; `indexes` lead to the message of a Protobuf value. Those of a change are of its row.
pub(super) fn columns(schema: &Parsed, indexes: &[u8], form: Form) -> Option<Fields> {
    let fields = match schema {
        Parsed::Avro(schema) => return avro_columns(&[schema], form),
        Parsed::Protobuf(schema) => {
            let (name, message) = schema.message_at(&framing::path(indexes))?;
            protobuf_types::columns(schema, &name, message)
        }
        Parsed::Json(schema) if form == Form::Key => return Some(vec![field(KEY, json::column_type(schema))].into()),
        Parsed::Json(schema) if form == Form::Debezium => {
            return json::columns(schema).find(debezium::OPERATION).map(|_| Connect::of_json_schema(schema).columns());
        }
        Parsed::Json(schema) => json::columns(schema),
    };
    match form {
        Form::Value => Some(fields),
        Form::Debezium => debezium::row_columns(&fields),
        Form::Key => Some(vec![field(KEY, DataType::Struct(fields))].into()),
    }
}

/// Returns the columns of all versions of an Avro schema.
pub(super) fn avro_columns(schemas: &[&AvroSchema], form: Form) -> Option<Fields> {
    match form {
        Form::Value => Some(avro_types::columns(schemas)),
        Form::Debezium => debezium::row_columns(&avro_types::columns(schemas)),
        Form::Key => Some(vec![field(KEY, avro_types::column_type(schemas))].into()),
    }
}
