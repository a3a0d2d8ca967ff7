//! Converts the output of Kafka Connect's JSON converters into objects for the JSON decoder: Debezium change events are
//! flattened, and other envelopes are unwrapped.
//!
//! The schema, which is either embedded next to the payload or stored in a registry, identifies the numbers that are
//! dates or times and the strings that are base64 decimals or bytes. These values are converted to the representation
//! that the decoder expects. All other values are copied unchanged.

use std::borrow::Cow;
use std::sync::Arc;

use arrow_schema::{DataType, Fields};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use strandline_registry::document::Document;
use strandline_registry::json::{JsonSchema, Node};

use crate::debezium::{NO_CHANGE, OPERATION, UPDATE};
use crate::decoded::{Decoded, KEY, VALUE};
use crate::logical::Logical;
use crate::texts::{decimal, hex, text};
use strandline_columns::types::{MAX_DIGITS, field, list, map};
use strandline_json::raw::{self, Member};

/// The fields that carry an event's content when it has no row: MongoDB updates and PostgreSQL logical messages.
pub(crate) const DETAILS: [&str; 4] = ["patch", "filter", "updateDescription", "message"];
/// The remaining envelope fields that an event without `before` and `after` may contain.
const ENVELOPE: [&str; 6] = [OPERATION, "source", "transaction", "ts_ms", "ts_us", "ts_ns"];
const FLATTENED: &str =
    "it has op, but neither before nor after: read flattened changes with value_format=\"json\" or \"schema\"";
/// Limits on the nesting depth and the total number of types visited in a schema.
const MAX_DEPTH: usize = 50;
const MAX_TYPES: usize = 100_000;

/// A Kafka Connect type.
#[derive(Debug, Clone, Default)]
pub(crate) enum Connect {
    /// The type is inferred from the values.
    #[default]
    Unknown,
    Plain(DataType),
    Logical(Logical),
    Struct(Vec<(String, Connect)>),
    List(Box<Connect>),
    /// The key and value types. Encoded as an object if the keys are strings, and otherwise as a list of pairs.
    Map(Box<[Connect; 2]>),
}

impl Connect {
    /// Extracts the row type from a `JsonConverter` envelope schema.
    fn of_envelope(schema: &[u8]) -> Decoded<Connect> {
        Ok(Connect::from_schema(Document::parse(schema).map_err(|_| "its schema is not JSON")?.root(), 0).row())
    }

    fn from_schema(schema: &Value, depth: usize) -> Connect {
        let inner = |schema| Connect::from_schema(schema, depth + 1);
        let named = |field| Some((Value::as_str(Value::get(field, "field")?)?.to_owned(), inner(field)));
        match schema["type"].as_str().unwrap_or_default() {
            _ if depth > MAX_DEPTH => Connect::Unknown,
            "struct" => Connect::Struct(schema["fields"].as_array().into_iter().flatten().filter_map(named).collect()),
            "array" => Connect::List(Box::new(inner(&schema["items"]))),
            "map" => Connect::map([inner(&schema["keys"]), inner(&schema["values"])]),
            kind => Connect::of_scalar(kind, &schema["name"], &schema["parameters"]),
        }
    }

    /// Extracts the row type from a `JsonSchemaConverter` envelope schema.
    pub(crate) fn of_json_schema(schema: &JsonSchema) -> Connect {
        Connect::of_node(schema, schema.root(), 0, &mut { MAX_TYPES }).row()
    }

    /// Converts a JSON Schema node to a Kafka Connect type. `remaining` limits the number of nodes visited, because
    /// references can be cyclic.
    fn of_node(schema: &JsonSchema, node: Node<'_>, depth: usize, remaining: &mut usize) -> Connect {
        *remaining = remaining.saturating_sub(1);
        if depth > MAX_DEPTH || *remaining == 0 {
            return Connect::Unknown;
        }

        let json = node.value;
        let mut convert = |node| Connect::of_node(schema, node, depth + 1, remaining);
        if let Some(target) = json["$ref"].as_str().and_then(|name| schema.resolve(name, node.document)) {
            return convert(target);
        }

        if let Some(choices) = json["oneOf"].as_array().or(json["anyOf"].as_array()) {
            let mut non_null = choices.iter().filter(|choice| choice["type"] != "null");
            return match (non_null.next(), non_null.next()) {
                (Some(value), None) => convert(Node { value, ..node }),
                _ => Connect::Unknown,
            };
        }

        if let Some(properties) = json["properties"].as_object() {
            let fields = properties.iter().map(|(name, value)| (name.clone(), convert(Node { value, ..node })));
            return Connect::Struct(fields.collect());
        }

        match json["connect.type"].as_str().or(json["type"].as_str()).unwrap_or_default() {
            "array" => Connect::List(Box::new(convert(Node { value: &json["items"], ..node }))),
            // Connect represents a map with non-string keys as a list of entries.
            "map" if json["items"].is_object() => {
                Connect::List(Box::new(convert(Node { value: &json["items"], ..node })))
            }
            "map" | "object" => Connect::map([
                Connect::Plain(DataType::Utf8),
                convert(Node { value: &json["additionalProperties"], ..node }),
            ]),
            kind => Connect::of_scalar(kind, &json["title"], &json["connect.parameters"]),
        }
    }

    /// Returns a map type, or `Unknown` if neither the keys nor the values need conversion.
    fn map(pair: [Connect; 2]) -> Connect {
        if pair.iter().any(Connect::is_converted) { Connect::Map(Box::new(pair)) } else { Connect::Unknown }
    }

    fn is_converted(&self) -> bool {
        match self {
            Connect::Logical(_) | Connect::Plain(DataType::Binary) | Connect::Map(_) => true,
            Connect::Struct(fields) => fields.iter().any(|(_, kind)| kind.is_converted()),
            Connect::List(item) => item.is_converted(),
            Connect::Unknown | Connect::Plain(_) => false,
        }
    }

    /// Returns the type for a Connect scalar. `name` is its logical type name, if any, which takes precedence over
    /// `kind`.
    fn of_scalar(kind: &str, name: &Value, parameters: &Value) -> Connect {
        let name = name.as_str().unwrap_or_default();
        let number = |key: &str| parameters[key].as_i64().or_else(|| parameters[key].as_str()?.parse().ok());
        if let ("org.apache.kafka.connect.data.Decimal", Some(scale)) = (name, number("scale")) {
            let precision = number("connect.decimal.precision").unwrap_or(MAX_DIGITS.into());
            return Connect::Logical(Logical::Decimal { precision, scale });
        }
        match (Logical::of_connect(name), kind) {
            (Some(logical), _) => Connect::Logical(logical),
            (_, "int8" | "int16" | "int32" | "int64" | "integer") => Connect::Plain(DataType::Int64),
            (_, "float" | "double" | "float32" | "float64" | "number") => Connect::Plain(DataType::Float64),
            (_, "boolean") => Connect::Plain(DataType::Boolean),
            (_, "string") => Connect::Plain(DataType::Utf8),
            (_, "bytes") => Connect::Plain(DataType::Binary),
            _ => Connect::Unknown,
        }
    }

    /// Extracts the row type from a change event's type.
    fn row(self) -> Connect {
        let rows = ["after", "before"].into_iter().map(|name| self.field(name, 0));
        rows.into_iter().find(|row| matches!(row, Connect::Struct(_))).cloned().unwrap_or_default()
    }

    /// Returns the type of the field `name`, checking index `guess` first.
    fn field(&self, name: &str, guess: usize) -> &Connect {
        let Connect::Struct(fields) = self else { return &Connect::Unknown };
        let found = fields.get(guess).into_iter().chain(fields).find(|(own, _)| own == name);
        found.map_or(&Connect::Unknown, |(_, kind)| kind)
    }

    /// Returns the columns of the fields whose types are known.
    pub(crate) fn columns(&self) -> Fields {
        let Connect::Struct(fields) = self else { return Fields::empty() };
        let mut names = std::collections::HashSet::new();
        let fields = fields.iter().filter(|(name, _)| names.insert(name));
        fields.filter_map(|(name, kind)| Some(field(&strandline_columns::column_name(name), kind.column()?))).collect()
    }

    fn column(&self) -> Option<DataType> {
        match self {
            Connect::Unknown => None,
            Connect::Plain(kind) => Some(kind.clone()),
            Connect::Logical(logical) => Some(logical.column()),
            Connect::Struct(_) => Some(self.columns()).filter(|fields| !fields.is_empty()).map(DataType::Struct),
            Connect::List(item) => item.column().map(list),
            Connect::Map(pair) => Some(map(DataType::Utf8, pair[1].column().unwrap_or(DataType::Utf8))),
        }
    }

    /// Writes a JSON value of this type, converted to the representation that the decoder expects.
    fn write(&self, value: &[u8], out: &mut Vec<u8>) -> Decoded {
        let decode_base64 =
            || STANDARD.decode(&*raw::string(value).unwrap_or_default()).map_err(|_| "bytes are not base64");
        match (self, value.first()) {
            (Connect::Struct(_), Some(b'{')) => {
                out.push(b'{');
                for (index, (name, value)) in raw::members(value).ok_or(NO_JSON)?.iter().enumerate() {
                    raw::put_name(out, name);
                    self.field(name, index).write(value, out)?;
                }
                out.push(b'}');
            }
            (Connect::List(item), Some(b'[')) => {
                out.push(b'[');
                for (index, value) in raw::items(value).ok_or(NO_JSON)?.into_iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    item.write(value, out)?;
                }
                out.push(b']');
            }
            (Connect::Map(pair), Some(b'{')) => {
                out.push(b'{');
                for (name, value) in raw::members(value).ok_or(NO_JSON)? {
                    raw::put_name(out, &name);
                    pair[1].write(value, out)?;
                }
                out.push(b'}');
            }
            (Connect::Map(pair), Some(b'[')) => {
                out.push(b'{');
                for entry in raw::items(value).ok_or(NO_JSON)? {
                    let [key, value] = raw::items(entry).unwrap_or_default()[..] else {
                        return Err("a map entry is not a [key, value] pair");
                    };
                    let mut name = Vec::new();
                    pair[0].write(key, &mut name)?;
                    raw::put_name(out, &raw::string(&name).unwrap_or_else(|| String::from_utf8_lossy(&name)));
                    pair[1].write(value, out)?;
                }
                out.push(b'}');
            }
            (Connect::Plain(DataType::Binary), Some(b'"')) => text(&hex(&decode_base64()?), out, 1),
            (Connect::Plain(DataType::Float64), _)
                if matches!(value, b"\"NaN\"" | b"\"Infinity\"" | b"\"-Infinity\"") =>
            {
                // Strip the quotes, so that the decoder reads the word as a number.
                out.extend_from_slice(&value[1..value.len() - 1]);
            }
            (Connect::Logical(Logical::Decimal { scale, .. }), Some(b'"')) => {
                out.extend_from_slice(decimal(&decode_base64()?, *scale)?.as_bytes());
            }
            (Connect::Logical(logical @ (Logical::Date | Logical::Time(_) | Logical::Timestamp { .. })), _) => {
                match str::from_utf8(value).ok().and_then(|text| text.parse().ok()) {
                    Some(number) => text(&logical.shown(number)?, out, 1),
                    None => out.extend_from_slice(value),
                }
            }
            _ => out.extend_from_slice(value),
        }

        Ok(())
    }
}

const NO_JSON: &str = "it is not JSON";

const NO_ENVELOPE: &str = "it is not a Kafka Connect envelope with the fields schema and payload: if the converter has \
                           schemas.enable=false, use the format \"json\"";

/// Flattens Debezium change events, or unwraps other envelopes.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The names of the operation and source time columns, if they are selected.
    metadata_columns: [Option<String>; 2],
    /// The bytes of the most recent embedded schema. `row` caches the row type parsed from them.
    schema: Vec<u8>,
    pub(crate) row: Arc<Connect>,
    /// The columns of `row`. `had_schema` is whether the most recent event had an embedded schema.
    columns: Fields,
    had_schema: bool,
    /// Whether `row` has a single field that contains the whole payload.
    is_single_column: bool,
}

impl Changes {
    pub(crate) fn new(own: [Option<String>; 2]) -> Changes {
        Changes { metadata_columns: own, ..Changes::default() }
    }

    /// Returns the columns declared by the most recent event's embedded schema, if it had one.
    pub(crate) fn declared(&self) -> Option<&Fields> {
        self.had_schema.then_some(&self.columns)
    }

    /// Converts the payload of a `JsonConverter` envelope into one JSON object. A key, or a payload that is not a
    /// struct, becomes a single field. Returns `None` for a null payload.
    ///
    /// # Errors
    /// Fails if the value is not an envelope.
    pub(crate) fn unwrapped(&mut self, json: &[u8], is_key: bool) -> Decoded<Option<Vec<u8>>> {
        let json = strandline_columns::data(json).trim_ascii();
        if json == b"null" {
            return Ok(None);
        }
        let envelope = raw::members(json).ok_or("it is not a JSON object")?;
        let has = |wanted: &str| envelope.iter().any(|(name, _)| name == wanted);
        if envelope.len() != 2 || !has("schema") || !has("payload") {
            return Err(NO_ENVELOPE);
        }
        let Some(payload) = raw::get(&envelope, "payload") else { return Ok(None) };

        let column = if is_key { KEY } else { VALUE };
        let schema = raw::get(&envelope, "schema").unwrap_or(b"null");
        if schema != self.schema {
            let kind = Connect::from_schema(Document::parse(schema).map_err(|_| "its schema is not JSON")?.root(), 0);
            self.is_single_column = is_key || !(schema == b"null" || matches!(kind, Connect::Struct(_)));
            let row = if self.is_single_column { Connect::Struct(vec![(column.to_owned(), kind)]) } else { kind };
            self.columns = row.columns();
            self.row = Arc::new(row);
            self.schema = schema.to_vec();
        }
        self.had_schema = true;

        let mut out = Vec::with_capacity(payload.len() + 16);
        if self.is_single_column || !payload.starts_with(b"{") {
            out.push(b'{');
            raw::put_name(&mut out, column);
            self.row.field(column, 0).write(payload, &mut out)?;
            out.push(b'}');
        } else {
            self.row.write(payload, &mut out)?;
        }
        Ok(Some(out))
    }

    /// Flattens a change event into one JSON object: the row plus the metadata columns. Returns `None` for a tombstone.
    /// `row` is the row type from the registry, if any.
    ///
    /// # Errors
    /// Fails if the value is not a Debezium change event.
    pub(crate) fn flattened(&mut self, json: &[u8], row: Option<&Connect>) -> Decoded<Option<Vec<u8>>> {
        let json = strandline_columns::data(json).trim_ascii();
        self.had_schema = false;
        if json == b"null" {
            return Ok(None);
        }

        let mut change = raw::members(json).ok_or("it is not a JSON object")?;
        let mut row = row.unwrap_or(&Connect::Unknown);
        // Unwrap the envelope that `JsonConverter` adds when schemas are enabled.
        if raw::get(&change, OPERATION).is_none() && change.iter().any(|(name, _)| name == "payload") {
            if let Some(schema) = raw::get(&change, "schema") {
                if schema != self.schema {
                    self.row = Arc::new(Connect::of_envelope(schema)?);
                    self.schema = schema.to_vec();
                    self.columns = self.row.columns();
                }
                self.had_schema = true;
                row = &self.row;
            }
            let Some(payload) = raw::get(&change, "payload") else { return Ok(None) };
            change = raw::members(payload).ok_or(NO_CHANGE)?;
        }

        let operation =
            raw::get(&change, OPERATION).filter(|json_value| json_value.starts_with(b"\"")).ok_or(NO_CHANGE)?;
        let mut names = change.iter().map(|(name, _)| &**name);
        let has_row = names.clone().any(|name| matches!(name, "before" | "after"));
        if !has_row && !names.all(|name| ENVELOPE.contains(&name) || DETAILS.contains(&name)) {
            return Err(FLATTENED);
        }

        // A delete has only a `before` row. An update never falls back to `before`, which contains the old values.
        let is_update = || operation.get(1..operation.len() - 1) == Some(UPDATE);
        let before = || match raw::get(&change, "before") {
            Some(_) if is_update() => None,
            before => before,
        };
        let content = raw::get(&change, "after").or_else(before).unwrap_or(b"{}");
        // MongoDB documents are strings that contain JSON.
        let document = raw::string(content);
        let content = document.as_ref().map_or(content, |document| document.as_bytes());
        let mut fields = raw::members(content).ok_or("its row is not a JSON object")?;
        // An event without a new row, such as a MongoDB update, may carry its content in the `DETAILS` fields.
        if raw::get(&change, "after").is_none() {
            let details = DETAILS.iter().filter_map(|name| Some((Cow::Borrowed(*name), raw::get(&change, name)?)));
            let details: Vec<Member<'_>> = details.filter(|(name, _)| raw::get(&fields, name).is_none()).collect();
            fields.extend(details);
        }

        let mut out = Vec::with_capacity(content.len() + 64);
        out.push(b'{');
        for (index, (name, value)) in fields.iter().enumerate() {
            if self.metadata_columns.iter().flatten().any(|column_name| column_name == name) {
                // This field collides with a metadata column because inference did not see it. Rename it so that it is
                // reported as omitted.
                raw::put_name(&mut out, &format!("after.{name}"));
            } else {
                raw::put_name(&mut out, name);
            }
            row.field(name, index).write(value, &mut out)?;
        }

        let [operation_column, time_column] = &self.metadata_columns;
        if let Some(name) = operation_column {
            raw::put_name(&mut out, name);
            out.extend_from_slice(operation);
        }
        if let Some(name) = time_column
            && let Some(source) = raw::get(&change, "source").and_then(raw::members)
            && let Some(time) = raw::get(&source, "ts_ms")
        {
            raw::put_name(&mut out, name);
            out.extend_from_slice(time);
        }

        out.push(b'}');
        Ok(Some(out))
    }
}
