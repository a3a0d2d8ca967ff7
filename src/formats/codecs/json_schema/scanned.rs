//! Converts scanned rows back into the JSON values they came from. This is the inverse of the `values` module.
//!
//! | the row has | and the schema allows | it is written as |
//! |---|---|---|
//! | a string of valid JSON, for a mixed-type property | only that JSON | JSON |
//! | | the string too | JSON if the column has a [`Mark`]; otherwise the string, with a warning |
//! | only the column `value` | no objects | that value |
//! | | objects and other values | see [`RowLayout::for_columns`] |

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::OnceLock;

use arrow_schema::{DataType, Field};
use serde_json::Value;
use strandline_registry::json::{JsonSchema, Node};

use crate::decoded::VALUE;
use crate::json_schema::annotations::{Mark, only_value, scanned_places};
use crate::json_schema::write::{MAX_PARTS, parts, types};
use crate::json_schema::{described, is_any, is_single};
use strandline_columns::encoder::JSON;
use strandline_columns::types::{by_name, flat};
use strandline_columns::types::{children, item_of};
use strandline_json::raw;
use strandline_json::raw::is_json;

/// How a row maps to a JSON value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowLayout {
    /// An object with a property for each column.
    Object,
    /// The value of the column that the caller selected.
    Alone,
    /// The value of the only column, `value`, as a scan returns it.
    Single,
    /// The `value` column's value if all other columns are null, and otherwise an object.
    Either,
    /// An object. A row in which only `value` is set is rejected if that value is also valid as a whole record value.
    Mixed,
    /// Like `Mixed`, but an ambiguous row is written as an object, with a warning.
    Unknown,
}

impl RowLayout {
    /// Chooses the layout for a DataFrame's rows. If the schema allows both objects and other values, the mark on the
    /// `value` column decides. An unmarked `value` column contains whole values if the schema declares non-object types
    /// and no `value` property.
    pub(crate) fn for_columns(schema: &JsonSchema, columns: &[&Field]) -> RowLayout {
        let Some(column) = columns.iter().find(|column| column.name() == VALUE) else { return RowLayout::Object };

        let parts = parts(schema, schema.root());
        let mark = Mark::from_column(column);
        let has_value_property = declares_value(schema);
        if is_single(schema) {
            return if columns.len() == 1 && (mark.is_some() || !has_value_property) {
                RowLayout::Single
            } else {
                RowLayout::Object
            };
        }

        let names = || parts.iter().flat_map(|part| types(part.value));
        let lists_values = parts.iter().any(|part| part.value.get("enum").or(part.value.get("const")).is_some());
        let allows_non_objects = lists_values || names().any(|name| name != "object");
        match (mark, allows_non_objects, has_value_property) {
            (_, false, _) if names().next().is_some() => RowLayout::Object,
            (Some(Mark::Text | Mark::Untyped), ..) | (None, false, true) => RowLayout::Object,
            (Some(Mark::Whole), ..) | (None, true, false) => RowLayout::Either,
            (Some(Mark::Mixed), ..) => RowLayout::Mixed,
            (None, ..) => RowLayout::Unknown,
        }
    }

    /// Returns whether a single column is written as the whole value instead of inside an object.
    pub fn is_alone(self) -> bool {
        matches!(self, RowLayout::Alone | RowLayout::Single)
    }
}

/// Returns whether a schema declares a property named `value`.
pub(crate) fn declares_value(schema: &JsonSchema) -> bool {
    parts(schema, schema.root()).iter().any(|part| part.value["properties"].get(VALUE).is_some())
}

/// The positions in a value where a string may stand for a JSON value of any type.
enum JsonTextPositions<'a> {
    /// The schemas for this position, and whether its strings are known to come from a scan.
    Here(Vec<Node<'a>>, bool),
    Object(HashMap<String, JsonTextPositions<'a>>),
    /// The items of a list, or the values of a map.
    Each(Box<JsonTextPositions<'a>>),
}

impl<'a> JsonTextPositions<'a> {
    /// Returns the positions in a column, if there are any. `kind` is the [`described`] type of the schemas in `nodes`.
    /// `scanned` lists the positions at which a scan returned JSON, where `true` means all of them.
    fn for_column(
        schema: &'a JsonSchema,
        nodes: &dyn Fn() -> Vec<Node<'a>>,
        kind: &DataType,
        column: &Field,
        scanned: &Value,
    ) -> Option<JsonTextPositions<'a>> {
        let marked = Mark::from_column(column).map(|_| scanned_places(column).unwrap_or(Value::Bool(true)));
        let scanned = marked.as_ref().unwrap_or(scanned);

        // A boolean applies to every nested position.
        let scanned_child = |child| if scanned.is_boolean() { scanned } else { child };
        let item_positions = |keywords: &[&str], kind: &DataType, column: &Field| {
            let get = |part: &'a Value| {
                let listed = |value: &'a Value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
                keywords.iter().filter_map(|keyword| part.get(*keyword)).flat_map(listed).collect()
            };
            let texts = JsonTextPositions::for_column(
                schema,
                &|| within(schema, &nodes(), &get),
                kind,
                column,
                scanned_child(&scanned[0]),
            )?;
            Some(JsonTextPositions::Each(Box::new(texts)))
        };
        let value_field = |entries: &Field| children(entries.data_type()).pop();

        match (kind, &flat(column.data_type())) {
            (_, column_type) if column_type.is_string() => (is_any(kind) && column.extension_type_name() != Some(JSON))
                .then(|| JsonTextPositions::Here(nodes(), *scanned == true)),
            (DataType::Struct(known), DataType::Struct(columns)) => {
                let indexes = by_name(known);
                let nodes = nodes();
                let places = columns.iter().filter_map(|column| {
                    let name = column.name();
                    let index = *indexes.get(column.name().as_str())?;
                    let property_nodes =
                        || within(schema, &nodes, &|part| part["properties"].get(name).into_iter().collect());
                    let texts = JsonTextPositions::for_column(
                        schema,
                        &property_nodes,
                        known[index].data_type(),
                        column,
                        scanned_child(&scanned[name]),
                    )?;
                    Some((name.clone(), texts))
                });
                let places: HashMap<_, _> = places.collect();
                (!places.is_empty()).then_some(JsonTextPositions::Object(places))
            }
            (DataType::Map(known, _), DataType::Map(column_type, _)) => item_positions(
                &["additionalProperties"],
                value_field(known)?.data_type(),
                value_field(column_type)?.as_ref(),
            ),
            (DataType::List(known), column_type) => {
                item_positions(&["items", "prefixItems"], known.data_type(), item_of(column_type)?)
            }
            _ => None,
        }
    }
}

/// Returns the subschemas that `get` selects from the parts of `nodes`.
fn within<'a>(schema: &'a JsonSchema, nodes: &[Node<'a>], get: &dyn Fn(&'a Value) -> Vec<&'a Value>) -> Vec<Node<'a>> {
    let all = nodes.iter().flat_map(|node| parts(schema, *node)).take(MAX_PARTS);
    all.flat_map(|part| get(part.value).into_iter().map(move |value| Node { value, ..part })).collect()
}

/// Restores rows to their original JSON values, following the table in the module documentation.
pub(crate) struct Restorer<'a> {
    root: Node<'a>,
    layout: RowLayout,
    texts: Option<JsonTextPositions<'a>>,
    /// Whether the `value` column has the JSON extension type, so that its strings need no unquoting.
    has_json_value: bool,
}

/// The schema, and a slot for the first warning.
pub(crate) type Context<'c, 'a> = (&'a JsonSchema, &'c OnceLock<String>);

impl<'a> Restorer<'a> {
    /// Creates a restorer for `columns`, or returns `None` if their rows need no changes.
    pub(crate) fn new(schema: &'a JsonSchema, columns: &[&Field], top: RowLayout) -> Option<Restorer<'a>> {
        let row = match columns {
            [column] if top.is_alone() => (*column).clone(),
            _ => Field::new("", DataType::Struct(columns.iter().map(|column| (*column).clone()).collect()), true),
        };
        let root = schema.root();
        let texts = JsonTextPositions::for_column(
            schema,
            &|| vec![root],
            &described(schema),
            &row,
            &Value::Bool(top == RowLayout::Single),
        );
        let has_json_value =
            columns.iter().any(|field| field.name() == VALUE && field.extension_type_name() == Some(JSON));
        let is_needed = texts.is_some() || matches!(top, RowLayout::Either | RowLayout::Mixed | RowLayout::Unknown);
        is_needed.then_some(Restorer { root, layout: top, texts, has_json_value })
    }

    /// Writes the restored value for a row.
    ///
    /// # Errors
    /// Fails if the row is ambiguous.
    pub(crate) fn write(&self, json: &[u8], context: &mut Context<'_, 'a>, out: &mut Vec<u8>) -> Result<(), String> {
        let may_be_whole = matches!(self.layout, RowLayout::Either | RowLayout::Mixed | RowLayout::Unknown);
        let members = if may_be_whole { raw::members(json) } else { None };
        let Some(mut members) = members else {
            put_restored(self.texts.as_ref(), VALUE, json, context, out);
            return Ok(());
        };

        // A row in which only `value` is set may stand for a top-level non-object value. Try its string as embedded
        // JSON first, then as it is, and take the first reading that the schema accepts.
        let whole = only_value(&members).and_then(|value| {
            let text = if self.has_json_value { None } else { json_in(value) };
            let readings = text.as_deref().map(str::as_bytes).into_iter().chain([value]);
            readings
                .filter(|reading| !reading.starts_with(b"{"))
                .find(|reading| context.0.validate(self.root, reading).is_ok())
                .map(<[u8]>::to_vec)
        });

        let problem = "the column \"value\" may have whole values or the property of that name";
        match (whole, self.layout) {
            (Some(whole), RowLayout::Either) => {
                out.extend(whole);
                return Ok(());
            }
            (Some(_), RowLayout::Mixed) => {
                return Err(format!(
                    "{problem}, and the scan had both, or lists of several types: copy such records as bytes"
                ));
            }
            (Some(_), _) => {
                context.1.get_or_init(|| {
                    format!("{problem}, and was written as the property. {ADVICE}, or pass value=\"value\"")
                });
            }
            (None, RowLayout::Unknown) => {}
            (None, _) => members.retain(|(name, value)| name != VALUE || *value != b"null"),
        }

        put_members(self.texts.as_ref(), "", members, context, out);
        Ok(())
    }
}

const ADVICE: &str = "To write the values of a scan as they were, send the scan itself or its to_pyarrow()";

/// Returns a string's content if it is valid JSON other than `null`, which a scan never returns as a string.
fn json_in(value: &[u8]) -> Option<Cow<'_, str>> {
    raw::string(value).filter(|text| is_json(text.as_bytes()) && text.trim() != "null")
}

/// Writes a value, replacing the strings at the positions in `texts` with the JSON they contain. `name` is the property
/// name.
fn put_restored<'a>(
    texts: Option<&JsonTextPositions<'a>>,
    name: &str,
    json: &[u8],
    context: &mut Context<'_, 'a>,
    out: &mut Vec<u8>,
) {
    match texts {
        Some(JsonTextPositions::Here(nodes, is_scanned)) => {
            let allows = |json: &[u8]| nodes.iter().any(|node| context.0.validate(*node, json).is_ok());
            if let Some(text) = json_in(json).filter(|text| allows(text.as_bytes())) {
                // Unquote only if the string is known to be JSON from a scan, or is invalid as a string.
                if *is_scanned || !allows(json) {
                    return out.extend_from_slice(text.trim().as_bytes());
                }
                context.1.get_or_init(|| {
                    format!(
                        "the text {text:.40} of {name:?} was written as a string, and the schema also allows it as \
                         JSON. {ADVICE}. Or give the column the type pyarrow.json_(), with quotes around strings"
                    )
                });
            }
        }
        Some(inner) => {
            if let Some(members) = raw::members(json) {
                return put_members(texts, name, members, context, out);
            }
            if let (JsonTextPositions::Each(inner), Some(items)) = (inner, raw::items(json)) {
                out.push(b'[');
                for (index, item) in items.into_iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    put_restored(Some(inner), name, item, context, out);
                }
                return out.push(b']');
            }
        }
        None => {}
    }

    out.extend_from_slice(json);
}

/// Writes an object's members, restoring embedded JSON at the positions in `texts`. `parent_name` is the name of the
/// enclosing property, for warnings.
fn put_members<'a>(
    texts: Option<&JsonTextPositions<'a>>,
    parent_name: &str,
    members: Vec<raw::Member<'_>>,
    context: &mut Context<'_, 'a>,
    out: &mut Vec<u8>,
) {
    out.push(b'{');
    for (name, value) in members {
        raw::put_name(out, &name);
        match texts {
            Some(JsonTextPositions::Object(places)) => put_restored(places.get(&*name), &name, value, context, out),
            Some(JsonTextPositions::Each(inner)) => put_restored(Some(inner), parent_name, value, context, out),
            _ => out.extend_from_slice(value),
        }
    }
    out.push(b'}');
}
