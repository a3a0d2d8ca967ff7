//! Decoding plans that turn one schema's values into a scan's columns, for every format and [`ColumnForm`].

use std::borrow::Cow;

use arrow_schema::Fields;
use strandline_registry::ParsedSchema;
use strandline_registry::framing::{self, FramedPayload};
use strandline_registry::protobuf::wire::Value;

use super::columns;
use crate::avro::plan::{Targets, Top, Whole};
use crate::catalog::ColumnForm;
use crate::cells::Cells;
use crate::debezium::connect::{Changes, Connect};
use crate::decoded::{Decoded, KEY, NO_MESSAGE, VALUE};
use crate::json_schema::values::Preparer;
use crate::json_text::json_text;
use crate::{avro, debezium, json_schema, protobuf};

const OTHER_TYPE: &str = "its schema type differs from that of the other records";

/// A schema compiled for the target columns.
pub(crate) enum Read {
    Avro(Whole),
    Change(debezium::Plan),
    Message(protobuf::plan::Plan),
    /// Decodes the whole message into the first column.
    SingleMessage(protobuf::plan::Read),
    Json(AsJson),
}

/// How to convert a value into an object for the JSON decoder.
pub(crate) enum AsJson {
    /// A value with a JSON Schema.
    Value(Preparer),
    /// A JSON change event whose rows have the given type.
    Change(Connect),
    /// An Avro or Protobuf change event whose rows are strings that hold serialized JSON.
    Documents,
}

impl AsJson {
    /// Returns the conversion for a schema's values, or `None` if they are decoded directly into cells.
    pub(crate) fn for_schema(schema: &ParsedSchema, form: ColumnForm, indexes: &[u8]) -> Option<AsJson> {
        match (schema, form) {
            (ParsedSchema::Json(schema), ColumnForm::Key) => Some(AsJson::Value(Preparer::new(schema, Some(KEY)))),
            (ParsedSchema::Json(schema), ColumnForm::Debezium) => Some(AsJson::Change(Connect::of_json_schema(schema))),
            (ParsedSchema::Json(schema), _) => {
                Some(AsJson::Value(Preparer::new(schema, json_schema::is_single(schema).then_some(VALUE))))
            }
            (_, ColumnForm::Debezium) => {
                let fields = columns::columns(schema, indexes, ColumnForm::Value)?;
                // A change event whose rows are not records, such as MongoDB's JSON strings, must be converted through
                // JSON.
                let is_change = fields.find(debezium::OPERATION).is_some();
                (is_change && debezium::row_columns(&fields).is_none()).then_some(AsJson::Documents)
            }
            _ => None,
        }
    }

    /// Converts a value to a JSON object. Returns `None` for a tombstone.
    pub(crate) fn object<'a>(
        &self,
        schema: &ParsedSchema,
        framed: FramedPayload<'a>,
        changes: &mut Changes,
    ) -> Result<Option<Cow<'a, [u8]>>, String> {
        let object = match self {
            AsJson::Value(preparer) => {
                let ParsedSchema::Json(schema) = schema else { return Err(OTHER_TYPE.to_owned()) };
                return preparer.object(schema, framed.data).map(Some);
            }
            AsJson::Change(row) => changes.flattened(framed.data, Some(row))?,
            AsJson::Documents => changes.flattened(json_text(schema, framed)?.as_bytes(), None)?,
        };
        Ok(object.map(Cow::Owned))
    }
}

impl Read {
    /// Compiles a schema for `columns`. The names of fields without a column are appended to `unmapped_fields`.
    pub(crate) fn compile(
        schema: &ParsedSchema,
        form: ColumnForm,
        indexes: &[u8],
        columns: &Fields,
        cells: &mut [Cells],
        unmapped_fields: &mut Vec<String>,
    ) -> Decoded<Read> {
        if let Some(mut as_json) = AsJson::for_schema(schema, form, indexes) {
            if let AsJson::Value(preparer) = &mut as_json {
                preparer.select(columns);
            }
            return Ok(Read::Json(as_json));
        }

        let no_column = "there is no column for it";
        match (schema, form) {
            (ParsedSchema::Avro(schema), ColumnForm::Debezium) => {
                debezium::Plan::avro(schema, columns, cells, unmapped_fields).map(Read::Change)
            }
            (ParsedSchema::Avro(schema), ColumnForm::Value) => {
                avro::plan::whole(schema, columns, cells, unmapped_fields).map(Read::Avro)
            }
            (ParsedSchema::Avro(schema), ColumnForm::Key) => {
                let read = avro::plan::compile(schema, schema.root(), cells.first_mut().ok_or(no_column)?)?;
                Ok(Read::Avro(Whole::One(Top::Column(0, read))))
            }
            (ParsedSchema::Protobuf(schema), _) => {
                let (name, message) = schema.message_at(&framing::path(indexes)).ok_or(NO_MESSAGE)?;
                match form {
                    ColumnForm::Debezium => {
                        debezium::Plan::protobuf(schema, &name, message, columns, cells, unmapped_fields)
                            .map(Read::Change)
                    }
                    ColumnForm::Value => {
                        let targets = Targets::new(columns);
                        protobuf::plan::Plan::new(schema, &name, message, &targets, cells, unmapped_fields)
                            .map(Read::Message)
                    }
                    ColumnForm::Key => {
                        protobuf::plan::whole(schema, &name, message, cells.first_mut().ok_or(no_column)?)
                            .map(Read::SingleMessage)
                    }
                }
            }
            (ParsedSchema::Json(_), _) => Err(OTHER_TYPE),
        }
    }

    /// Decodes a value into the next row. Returns the number of bytes by which the columns grew, beyond one cell each.
    #[inline]
    pub(crate) fn decode(&self, schema: &ParsedSchema, data: &[u8], cells: &mut [Cells], row: usize) -> Decoded<usize> {
        match (schema, self) {
            (ParsedSchema::Avro(schema), Read::Avro(whole)) => {
                let mut input = avro::Input::new(schema, data);
                input.decode_top_level(whole, cells, row)?;
                input.end()
            }
            (ParsedSchema::Protobuf(schema), Read::Message(plan)) => {
                let input = protobuf::Input::new(schema, data);
                input.message(data, plan, cells, row, 0)?;
                input.budget.end()
            }
            (ParsedSchema::Protobuf(schema), Read::SingleMessage(read)) => {
                let input = protobuf::Input::new(schema, data);
                cells.iter_mut().try_for_each(|key| input.decode_value(read, Value::Bytes(data), key, 0))?;
                input.budget.end()
            }
            (schema, Read::Change(plan)) => plan.read(schema, data, cells, row),
            _ => Err(OTHER_TYPE),
        }
    }
}
