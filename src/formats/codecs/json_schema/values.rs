//! Prepares JSON Schema values for the JSON decoder, whose string columns accept any value.
//!
//! | the schema has | the value is | result |
//! |---|---|---|
//! | `string` | not a string | an error; in an Iceberg table, it goes to the column for its own type |
//! | several types, or none | a string that is itself valid JSON | the quotes are kept, so that `"5"` differs from `5` |
//! | several types, or none | anything else | a string is unchanged, and any other value becomes JSON text |
//! | objects or other values at the top level | not an object | it becomes the field `value` |

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use arrow_schema::{DataType, Fields};
use serde_json::Value;
use strandline_registry::json::JsonSchema;

use crate::decoded::VALUE;
use crate::json_schema::annotations::places_of;
use crate::json_schema::{STRING, described, is_untyped};
use strandline_columns::column_name;
use strandline_columns::types::map_types;
use strandline_json::raw::{self, is_json};

/// What a schema expects at one position in a value.
#[derive(Debug)]
enum Expected {
    /// A type that the decoder checks itself.
    Typed,
    String,
    Any,
    Object {
        /// The fields that are not `Typed`.
        fields: HashMap<String, Expected>,
        allows_non_objects: bool,
    },
    List(Box<Expected>),
    Map(Box<Expected>),
}

impl Expected {
    /// Accepts any value at `places`, the positions that a scan recorded for a column.
    fn allow_any(&mut self, places: &Value) {
        match (&*self, places) {
            (_, Value::Bool(_)) => *self = Expected::Any,
            (Expected::Typed, Value::Array(_)) => *self = Expected::List(Box::new(Expected::Typed)),
            (Expected::Typed, _) => *self = Expected::Object { fields: HashMap::new(), allows_non_objects: false },
            _ => {}
        }
        match (self, places) {
            (Expected::List(inner) | Expected::Map(inner), Value::Array(_)) => inner.allow_any(&places[0]),
            (Expected::Object { fields, .. }, Value::Object(each)) => {
                for (name, places) in each {
                    fields.entry(name.clone()).or_insert(Expected::Typed).allow_any(places);
                }
            }
            _ => {}
        }
    }
}

/// Prepares the values of one schema for decoding.
#[derive(Debug)]
pub(crate) struct Preparer {
    root: Expected,
    /// The field that receives the whole value, or `None` if the value's fields are the columns.
    whole_value_field: Option<&'static str>,
    /// Whether the values go to an Iceberg table, which has a column for each type of a field.
    for_table: bool,
    /// Whether a string may need quotes.
    may_need_quotes: bool,
    /// The dotted names, such as `order.to`, of the structs that also allow non-object values.
    untyped_structs: HashSet<String>,
}

/// The changes and checks that one value needs.
#[derive(Default)]
struct ValueFindings<'a> {
    /// The slices of the value that must be quoted as strings, in order.
    to_quote: Vec<&'a [u8]>,
    /// Whether a non-string value appears where a string is expected.
    has_non_string: bool,
}

impl Preparer {
    /// Creates a preparer for values of `schema`. If `whole_value_field` is set, the whole value goes in the column
    /// with that name.
    pub(crate) fn new(schema: &JsonSchema, whole_value_field: Option<&'static str>) -> Preparer {
        let mut preparer = Preparer {
            root: Expected::Typed,
            whole_value_field,
            for_table: false,
            may_need_quotes: false,
            untyped_structs: HashSet::new(),
        };
        preparer.root = match (described(schema), whole_value_field) {
            (kind, Some(name)) => preparer.handling_for(&kind, name),
            (DataType::Struct(fields), None) => {
                Expected::Object { fields: preparer.handling_for_fields(&fields, ""), allows_non_objects: false }
            }
            _ => Expected::Typed,
        };
        preparer
    }

    /// Returns the handling that values of type `kind` need before decoding, where `Typed` means none. `name` is the
    /// field's dotted path.
    fn handling_for(&mut self, kind: &DataType, name: &str) -> Expected {
        match kind {
            kind if *kind == STRING => Expected::String,
            DataType::Utf8 => {
                self.may_need_quotes = true;
                Expected::Any
            }
            DataType::Struct(fields) => {
                let is_untyped = fields.iter().any(is_untyped);
                self.may_need_quotes |= is_untyped;
                self.untyped_structs.extend(is_untyped.then(|| name.to_owned()));
                match self.handling_for_fields(fields, &format!("{name}.")) {
                    fields if fields.is_empty() && !is_untyped => Expected::Typed,
                    fields => Expected::Object { fields, allows_non_objects: is_untyped },
                }
            }
            DataType::List(item) => match self.handling_for(item.data_type(), name) {
                Expected::Typed => Expected::Typed,
                item => Expected::List(Box::new(item)),
            },
            kind => map_types(kind)
                .map_or(Expected::Typed, |map| Expected::Map(Box::new(self.handling_for(map.value, name)))),
        }
    }

    /// Returns the handling of each field that needs any. `prefix` is the dotted path of the enclosing struct.
    fn handling_for_fields(&mut self, fields: &Fields, prefix: &str) -> HashMap<String, Expected> {
        let each = fields.iter().map(|field| {
            (field.name().clone(), self.handling_for(field.data_type(), &format!("{prefix}{}", field.name())))
        });
        each.filter(|(_, expected)| !matches!(expected, Expected::Typed)).collect()
    }

    /// Restricts preparation to `columns`, and quotes strings according to the newest schema version in the scan.
    pub(crate) fn select(&mut self, columns: &Fields) {
        for (name, places) in columns.iter().filter_map(|column| Some((column.name(), places_of(column)?))) {
            self.may_need_quotes = true;
            match self.whole_value_field {
                None => self.root.allow_any(&Value::from_iter([(name.clone(), places)])),
                Some(whole_value_field) if whole_value_field == name => self.root.allow_any(&places),
                Some(_) => {}
            }
        }

        if let (Expected::Object { fields, .. }, None) = (&mut self.root, self.whole_value_field) {
            let names: HashSet<&String> = columns.iter().map(|column| column.name()).collect();
            fields.retain(|name, _| names.contains(name));
        }
    }

    /// Prepares subsequent values for an Iceberg table.
    pub(crate) fn set_for_table(&mut self) {
        self.for_table = true;
    }

    /// Returns whether an object can be decoded unchanged, provided that its string columns contain only strings.
    pub(crate) fn keeps_plain(&self) -> bool {
        !self.may_need_quotes && self.whole_value_field.is_none()
    }

    /// Returns whether the fields of an object are the columns.
    pub(crate) fn has_fields_as_columns(&self) -> bool {
        self.whole_value_field.is_none()
    }

    /// Returns whether the struct `name` also allows non-object values.
    pub(crate) fn is_untyped(&self, name: &str) -> bool {
        self.untyped_structs.contains(name)
    }

    /// Returns the JSON object to pass to the decoder.
    ///
    /// # Errors
    /// Returns the violated constraint if the value has a non-string where the schema requires a string.
    pub(crate) fn object<'a>(&self, schema: &JsonSchema, data: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
        let json = strandline_columns::data(data).trim_ascii();
        let check = || schema.validate(schema.root(), json);
        let (root, wrapper_field) = match self.whole_value_field {
            // A valid top-level value that is not an object goes in the `value` column.
            None if !json.starts_with(b"{") && json != b"null" && check().is_ok() => {
                (if self.for_table { &Expected::Typed } else { &Expected::Any }, Some(VALUE))
            }
            wrapper_field => (&self.root, wrapper_field),
        };

        let mut findings = ValueFindings::default();
        self.visit(root, json, &mut findings);
        // Another branch of the schema may allow the non-string value.
        if findings.has_non_string && !self.for_table {
            check()?;
        }

        if findings.to_quote.is_empty() && wrapper_field.is_none() {
            return Ok(Cow::Borrowed(data));
        }

        let mut out = wrapper_field.map(|name| format!("{{\"{name}\":").into_bytes()).unwrap_or_default();
        let mut copied = 0;
        for part in findings.to_quote {
            // Each part is a subslice of `json`, so the pointer difference is its offset.
            let start = part.as_ptr() as usize - json.as_ptr() as usize;
            out.extend_from_slice(&json[copied..start]);
            quote(part, &mut out);
            copied = start + part.len();
        }
        out.extend_from_slice(&json[copied..]);
        out.extend(wrapper_field.map(|_| b'}'));

        Ok(Cow::Owned(out))
    }

    /// Walks `value`, and records in `findings` the parts to quote and whether a string field contains a non-string.
    fn visit<'a>(&self, expected: &Expected, value: &'a [u8], findings: &mut ValueFindings<'a>) {
        let is_string_of_json = || raw::string(value).is_some_and(|text| is_json(text.as_bytes()));
        match (expected, value.first()) {
            (_, None | Some(b'n')) | (Expected::String, Some(b'"')) => {}
            (Expected::String, _) => findings.has_non_string = true,
            // In a column of JSON text, a string that looks like JSON keeps its quotes, so that "1" differs from 1.
            (Expected::Any, Some(b'"')) => findings.to_quote.extend(is_string_of_json().then_some(value)),
            (Expected::Object { allows_non_objects: true, .. }, Some(b'"')) if !self.for_table => {
                findings.to_quote.extend(is_string_of_json().then_some(value));
            }
            (Expected::Any, _) | (Expected::Map(_), Some(b'{')) if self.for_table => {
                findings.to_quote.extend(is_json(value).then_some(value));
            }
            (Expected::Object { fields, .. }, _) if !fields.is_empty() => {
                for (name, value) in raw::members(value).unwrap_or_default() {
                    self.visit(fields.get(&*column_name(&name)).unwrap_or(&Expected::Typed), value, findings);
                }
            }
            (Expected::Map(inner), _) => {
                for (_, value) in raw::members(value).unwrap_or_default() {
                    self.visit(inner, value, findings);
                }
            }
            (Expected::List(inner), _) => {
                for item in raw::items(value).unwrap_or_default() {
                    self.visit(inner, item, findings);
                }
            }
            _ => {}
        }
    }
}

/// Writes JSON as a quoted string, removing insignificant whitespace.
fn quote(json: &[u8], out: &mut Vec<u8>) {
    let mut in_string = false;
    let mut is_escaped = false;

    out.push(b'"');
    for byte in json.iter().copied() {
        if byte == b'"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = byte == b'\\' && !is_escaped;

        if matches!(byte, b'"' | b'\\') {
            out.push(b'\\');
        }
        if in_string || !byte.is_ascii_whitespace() {
            out.push(byte);
        }
    }
    out.push(b'"');
}
