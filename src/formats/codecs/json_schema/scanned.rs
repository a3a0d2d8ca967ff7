//! Turns the rows of a scan into the JSON values that they came from: the reverse of `json_values`.
//!
//! | the row has | and the schema allows | it is written as |
//! |---|---|---|
//! | text that is valid JSON, for a property of several types | only that JSON | JSON |
//! | | the string too | JSON if the column has a [`Mark`]; otherwise the string, with a warning |
//! | only the column `value` | no objects | that value |
//! | | objects and other values | see [`RowLayout::of`] |

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::OnceLock;

use arrow_schema::{DataType, Field};
use serde_json::Value;
use strandline_registry::json::validate::Validator;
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

/// What a row becomes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowLayout {
    /// An object with a property for each column.
    Object,
    /// The value of the column that the caller has named.
    Alone,
    /// The value of the only column, `value`, as a scan returns it.
    Single,
    /// The value of the column `value` if the row has no other, and otherwise an object.
    Either,
    /// An object. A row that may mean its `value` itself fails.
    Mixed,
    /// An object. A row that may mean its `value` itself causes a warning.
    Unknown,
}

impl RowLayout {
    /// Returns what the rows of a frame become under a schema. If it allows objects and other values, the mark of the
    /// column `value` decides. Without one, that column has whole values if the schema names other types and no such property.
    pub(crate) fn of(schema: &JsonSchema, columns: &[&Field]) -> RowLayout {
        let Some(column) = columns.iter().find(|column| column.name() == VALUE) else { return RowLayout::Object };
        let (parts, mark, is_declared) = (parts(schema, schema.root()), Mark::of(column), declares_value(schema));
        if is_single(schema) {
            return if columns.len() == 1 && (mark.is_some() || !is_declared) {
                RowLayout::Single
            } else {
                RowLayout::Object
            };
        }
        let names = || parts.iter().flat_map(|part| types(part.value));
        let lists_values = parts.iter().any(|part| part.value.get("enum").or(part.value.get("const")).is_some());
        let names_others = lists_values || names().any(|name| name != "object");
        match (mark, names_others, is_declared) {
            (_, false, _) if names().next().is_some() => RowLayout::Object,
            (Some(Mark::Text | Mark::Untyped), ..) | (None, false, true) => RowLayout::Object,
            (Some(Mark::Whole), ..) | (None, true, false) => RowLayout::Either,
            (Some(Mark::Mixed), ..) => RowLayout::Mixed,
            (None, ..) => RowLayout::Unknown,
        }
    }

    /// Returns whether the only column is written instead of an object.
    pub fn is_alone(self) -> bool {
        matches!(self, RowLayout::Alone | RowLayout::Single)
    }
}

/// Returns whether a schema has the property `value`.
pub(crate) fn declares_value(schema: &JsonSchema) -> bool {
    parts(schema, schema.root()).iter().any(|part| part.value["properties"].get(VALUE).is_some())
}

/// The places in a value that have text for several types.
enum Texts<'a> {
    /// The schemas of this place, and whether the text is known to be that of a scan.
    Here(Vec<Node<'a>>, bool),
    Object(HashMap<String, Texts<'a>>),
    /// The items of a list, or the values of a map.
    Each(Box<Texts<'a>>),
}

impl<'a> Texts<'a> {
    /// Returns the places of a column, if it has any. `kind` is the [`described`] type of the schemas in `nodes`.
    /// `scanned` has the places at which a scan has returned JSON; `true` means all places.
    fn of(
        schema: &'a JsonSchema,
        nodes: &dyn Fn() -> Vec<Node<'a>>,
        kind: &DataType,
        column: &Field,
        scanned: &Value,
    ) -> Option<Texts<'a>> {
        let marked = Mark::of(column).map(|_| scanned_places(column).unwrap_or(Value::Bool(true)));
        let scanned = marked.as_ref().unwrap_or(scanned);
        let part = |own| if scanned.is_boolean() { scanned } else { own };
        let each = |keywords: &[&str], kind: &DataType, column: &Field| {
            let get = |part: &'a Value| {
                let listed = |value: &'a Value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
                keywords.iter().filter_map(|keyword| part.get(*keyword)).flat_map(listed).collect()
            };
            let texts = Texts::of(schema, &|| within(schema, &nodes(), &get), kind, column, part(&scanned[0]))?;
            Some(Texts::Each(Box::new(texts)))
        };
        let last = |entries: &Field| children(entries.data_type()).pop();
        match (kind, &flat(column.data_type())) {
            (_, own) if own.is_string() => (is_any(kind) && column.extension_type_name() != Some(JSON))
                .then(|| Texts::Here(nodes(), *scanned == true)),
            (DataType::Struct(known), DataType::Struct(columns)) => {
                let (indexes, nodes) = (by_name(known), nodes());
                let places = columns.iter().filter_map(|column| {
                    let (name, index) = (column.name(), *indexes.get(column.name().as_str())?);
                    let own = || within(schema, &nodes, &|part| part["properties"].get(name).into_iter().collect());
                    Some((
                        name.clone(),
                        Texts::of(schema, &own, known[index].data_type(), column, part(&scanned[name]))?,
                    ))
                });
                let places: HashMap<_, _> = places.collect();
                (!places.is_empty()).then_some(Texts::Object(places))
            }
            (DataType::Map(known, _), DataType::Map(own, _)) => {
                each(&["additionalProperties"], last(known)?.data_type(), last(own)?.as_ref())
            }
            (DataType::List(known), own) => each(&["items", "prefixItems"], known.data_type(), item_of(own)?),
            _ => None,
        }
    }
}

/// Returns the schemas that `get` finds in the parts of these.
fn within<'a>(schema: &'a JsonSchema, nodes: &[Node<'a>], get: &dyn Fn(&'a Value) -> Vec<&'a Value>) -> Vec<Node<'a>> {
    let all = nodes.iter().flat_map(|node| parts(schema, *node)).take(MAX_PARTS);
    all.flat_map(|part| get(part.value).into_iter().map(move |value| Node { value, ..part })).collect()
}

/// Changes rows as the module says.
pub(crate) struct Restorer<'a> {
    root: Node<'a>,
    top: RowLayout,
    texts: Option<Texts<'a>>,
    /// Whether the column `value` has the type JSON, whose strings are strings.
    has_json_value: bool,
}

/// The check of values, and the place for the first warning.
pub(crate) type Context<'c, 'a> = (&'c mut Validator<'a>, &'c OnceLock<String>);

impl<'a> Restorer<'a> {
    /// Creates it for these columns; `None` if no row needs it.
    pub(crate) fn new(schema: &'a JsonSchema, columns: &[&Field], top: RowLayout) -> Option<Restorer<'a>> {
        let row = match columns {
            [column] if top.is_alone() => (*column).clone(),
            _ => Field::new("", DataType::Struct(columns.iter().map(|column| (*column).clone()).collect()), true),
        };
        let root = schema.root();
        let texts = Texts::of(schema, &|| vec![root], &described(schema), &row, &Value::Bool(top == RowLayout::Single));
        let has_json_value =
            columns.iter().any(|field| field.name() == VALUE && field.extension_type_name() == Some(JSON));
        let is_needed = texts.is_some() || matches!(top, RowLayout::Either | RowLayout::Mixed | RowLayout::Unknown);
        is_needed.then_some(Restorer { root, top, texts, has_json_value })
    }

    /// Writes the value of a row.
    ///
    /// # Errors
    /// It is not known what the row means.
    pub(crate) fn write(&self, json: &[u8], context: &mut Context<'_, 'a>, out: &mut Vec<u8>) -> Result<(), String> {
        let may_be_whole = matches!(self.top, RowLayout::Either | RowLayout::Mixed | RowLayout::Unknown);
        let Some(mut members) = may_be_whole.then(|| raw::members(json)).flatten() else {
            put(self.texts.as_ref(), VALUE, json, context, out);
            return Ok(());
        };
        let whole = only_value(&members).and_then(|value| {
            let text = json_in(value).filter(|_| !self.has_json_value);
            let readings = text.as_deref().map(str::as_bytes).into_iter().chain([value]);
            readings
                .filter(|reading| !reading.starts_with(b"{"))
                .find(|reading| context.0.check(self.root, reading).is_ok())
                .map(<[u8]>::to_vec)
        });
        let problem = "the column \"value\" may have whole values or the property of that name";
        match (whole, self.top) {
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

/// Returns the content of a string if that is JSON. A scan never has null as text.
fn json_in(value: &[u8]) -> Option<Cow<'_, str>> {
    raw::string(value).filter(|text| is_json(text.as_bytes()) && text.trim() != "null")
}

/// Writes a value with JSON in the place of its texts. `name` is that of its property.
fn put<'a>(texts: Option<&Texts<'a>>, name: &str, json: &[u8], context: &mut Context<'_, 'a>, out: &mut Vec<u8>) {
    match texts {
        Some(Texts::Here(nodes, is_scanned)) => {
            let mut allows = |json: &[u8]| nodes.iter().any(|node| context.0.check(*node, json).is_ok());
            if let Some(text) = json_in(json).filter(|text| allows(text.as_bytes())) {
                if *is_scanned || !allows(json) {
                    return out.extend_from_slice(text.trim().as_bytes());
                }
                context.1.get_or_init(|| {
                    format!(
                        "the text {text:.40} of {name:?} was written as a string, and the schema also allows it as JSON. \
                         {ADVICE}. Or give the column the type pyarrow.json_(), with quotes around strings"
                    )
                });
            }
        }
        Some(inner) => {
            if let Some(members) = raw::members(json) {
                return put_members(texts, name, members, context, out);
            }
            if let (Texts::Each(inner), Some(items)) = (inner, raw::items(json)) {
                out.push(b'[');
                for (index, item) in items.into_iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    put(Some(inner), name, item, context, out);
                }
                return out.push(b']');
            }
        }
        None => {}
    }
    out.extend_from_slice(json);
}

fn put_members<'a>(
    texts: Option<&Texts<'a>>,
    around: &str,
    members: Vec<raw::Member<'_>>,
    context: &mut Context<'_, 'a>,
    out: &mut Vec<u8>,
) {
    out.push(b'{');
    for (name, value) in members {
        raw::put_name(out, &name);
        match texts {
            Some(Texts::Object(places)) => put(places.get(&*name), &name, value, context, out),
            Some(Texts::Each(inner)) => put(Some(inner), around, value, context, out),
            _ => out.extend_from_slice(value),
        }
    }
    out.push(b'}');
}
