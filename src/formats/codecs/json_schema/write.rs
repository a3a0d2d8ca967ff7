//! Chooses the JSON Schema and the schema ID prefix for rows that are written as JSON.
//!
//! | column | JSON Schema |
//! |---|---|
//! | integers; other numbers, decimals; boolean | integer; number; boolean |
//! | string, bytes, dates and times | string, with the format `date` or `date-time` where it applies |
//! | list; map; struct | array; object with any fields; object with these properties |
//! | anything else | no constraint |
//!
//! Every property is nullable. Objects set `additionalProperties` to false, so that a registry accepts columns added
//! later. Without that constraint, an earlier record could contain the new property with a different type.
//!
//! If the subject's latest schema accepts the columns, rows use its ID. Unless every possible value is valid under that
//! schema, each row is then validated, and disallowed nulls are omitted. If the schema does not accept the columns, the
//! missing properties are added in a new version.
//!
//! An all-null column creates a property of type null, which a later version widens to the column's real type. A string
//! column may contain JSON from a scan: see [`crate::json_schema::scanned`].

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use arrow_schema::{DataType, Field};
use serde_json::{Map, Value, json};
use strandline_registry::client::RegistryClient;
use strandline_registry::difference::SchemaPair;
use strandline_registry::document::{DocumentEdits, address};
use strandline_registry::framing::put_prefix;
use strandline_registry::json::{JsonSchema, Node};
use strandline_registry::{Definition, ParsedSchema, SchemaType};

use crate::ValueMismatch;
use crate::avro::schema_proposal::record_name;
use crate::column_hints::{
    TEXT, for_new_field, has_objects, has_union, is_empty, is_from_dicts, may_be_text, merged_field,
};
use crate::decoded::VALUE;
use crate::json_schema;
use crate::json_schema::annotations::{places_by_name, warning_unless_restored};
use crate::json_schema::inferred::{mark, widened};
pub use crate::json_schema::scanned::RowLayout;
use crate::json_schema::scanned::{Restorer, declares_value};
use crate::json_schema::{EXACT, MAP, exact_name};
use crate::{Error, check_can_register, rejects_widening};
use strandline_columns::MANY_FIELDS;
use strandline_columns::encoder::JSON;
use strandline_columns::types::flat;
use strandline_json::raw;
use strandline_json::raw::is_json;

/// Maximum number of subschemas to visit for one value through references and combinators.
pub(crate) const MAX_PARTS: usize = 1000;

/// How to encode rows as values with a JSON Schema.
#[derive(Debug)]
pub struct Framing {
    /// The schema ID prefix for each value.
    pub prefix: Vec<u8>,
    /// The schema, if rows must be validated or rewritten.
    pub(crate) validation_schema: Option<Arc<ParsedSchema>>,
    /// How a row maps to a JSON value.
    pub layout: RowLayout,
    /// A warning about the first column that will not round-trip through a scan.
    pub warning: Option<String>,
}

/// Returns the framing for a schema that matches `columns`, registering a new version if necessary. Set `alone` to
/// write a single column as the whole value instead of as an object property.
///
/// # Errors
/// Returns [`Error::Registry`] if a registry request fails, or [`Error::Invalid`] if no schema matches and none can be
/// registered.
pub async fn framing(
    registry: &RegistryClient,
    topic: &str,
    columns: &[&Field],
    alone: bool,
) -> Result<Framing, Error> {
    let settings = registry.settings();
    let title = record_name(topic);
    let subject = settings.value_subjects.subject(topic, &title);
    let latest = registry.latest_version(&subject).await?;
    let latest_schema = latest.as_ref().and_then(|version| {
        if let ParsedSchema::Json(latest_schema) = &*version.parsed { Some(latest_schema) } else { None }
    });
    let layout = if alone {
        RowLayout::Alone
    } else {
        latest_schema.map_or(RowLayout::Object, |latest_schema| RowLayout::for_columns(latest_schema, columns))
    };

    let wider = |column: &&Field| {
        let latest_schema = latest_schema?;
        if !settings.auto_register || is_empty(column) {
            return None;
        }
        let root = latest_schema.root().value;
        Some((root, widened(&root["properties"][column.name()], column)?))
    };
    let wider: Vec<_> = columns.iter().map(wider).collect();
    let depends_on_versions =
        wider.iter().any(Option::is_some) || columns.iter().any(|column| is_first_inferred(column, latest_schema));
    // The compatibility level matters only if a property is widened here or may be widened later.
    let is_widening_rejected = depends_on_versions && rejects_widening(registry, topic).await;

    let mut changes = Vec::new();
    let DescribedColumns { fields: described, has_unreliable_mismatch } =
        describe_columns(columns, latest_schema, wider, is_widening_rejected, &mut changes);
    let generated = with_header(&row_schema(columns, &described, latest_schema, layout), title);
    let schema = JsonSchema::parse(&generated.to_string(), &[]).map(ParsedSchema::Json)?;

    let invalid = |problem: String| Error::Invalid(format!("the columns do not match subject {subject}: {problem}"));
    let framing_for = |id: i32, reader: Arc<ParsedSchema>| {
        let mut prefix = Vec::new();
        put_prefix(&mut prefix, id, None);

        let roles = SchemaPair { old_label: "the latest version", is_new_reader: false };
        let is_lenient = false;
        let needs_row_validation =
            |reader: &JsonSchema| reader.has_conditions() || Restorer::new(reader, columns, layout).is_some();
        // Validate each row only if the column types alone do not guarantee that it matches the schema.
        let validates_rows = has_unreliable_mismatch
            || matches!(&*reader, ParsedSchema::Json(reader) if needs_row_validation(reader))
            || !reader.differences(&schema, roles, is_lenient).is_empty();
        let warning = if let ParsedSchema::Json(reader) = &*reader { warning(reader, columns, layout) } else { None };
        Framing { prefix, validation_schema: validates_rows.then_some(reader), layout, warning }
    };

    let mut next = (Definition::new(SchemaType::Json, generated.to_string()), schema.clone());
    let mut misfit = "it does not exist".to_owned();
    if let Some((latest, latest_schema)) = latest.as_ref().zip(latest_schema) {
        // No row is written as an object, so required properties do not need columns.
        if layout == RowLayout::Either && columns.len() == 1 {
            return Ok(framing_for(latest.id, latest.parsed.clone()));
        }

        misfit = "its values have a different type".to_owned();
        if compare(latest_schema, latest_schema.root(), &generated, &mut changes).map_err(invalid)? {
            // Without registration, keep a null type unchanged: rows that contain only nulls still match it.
            changes.retain(|(_, name, _)| name.is_some() || settings.auto_register);
            let Some((_, name, _)) = changes.first() else { return Ok(framing_for(latest.id, latest.parsed.clone())) };
            if let Some(name) = name {
                misfit = format!("it does not allow the property {name:?} with the type of its column");
            }
            next = latest.changed(latest_schema.edited(&edits(changes))).map_err(|error| invalid(error.0))?;
        }
    }

    check_can_register(registry, &subject, &misfit)?;
    let (definition, parsed) = next;
    let id = registry.register(&subject, &definition).await?;
    Ok(framing_for(id, Arc::new(parsed)))
}

/// Returns whether a column's type was inferred from dicts, and the subject has no `known` schema yet.
fn is_first_inferred(column: &Field, known: Option<&JsonSchema>) -> bool {
    known.is_none() && is_from_dicts(column) && is_inferred(column)
}

/// The columns as the schema should describe them.
struct DescribedColumns {
    fields: Vec<Field>,
    /// Whether the type of an all-null or inferred column does not match the latest schema.
    has_unreliable_mismatch: bool,
}

/// Returns the columns as the schema should describe them.
///
/// For each column that needs a wider property, `wider` contains the root schema and that property. These edits are
/// added to `changes`, unless the subject rejects widening (`is_widening_rejected`).
fn describe_columns<'a>(
    columns: &[&Field],
    latest_schema: Option<&JsonSchema>,
    wider: Vec<Option<(&'a Value, Value)>>,
    is_widening_rejected: bool,
    changes: &mut Vec<Change<'a>>,
) -> DescribedColumns {
    let mut fields = Vec::with_capacity(columns.len());
    let mut has_unreliable_mismatch = false;

    for (column, wider) in columns.iter().zip(wider) {
        let mut field = if is_widening_rejected && is_first_inferred(column, latest_schema) {
            any(column)
        } else {
            described(column)
        };
        if latest_schema.is_none() {
            field.set_data_type(for_new_field(column, field.data_type().clone()));
        }

        if !is_widening_rejected && let Some((root, wider)) = wider {
            changes.push((root, Some(column.name().clone()), wider));
            fields.push(any(&field));
            continue;
        }

        // The type of an all-null or inferred column is not reliable.
        let is_unreliable = is_empty(column) || is_inferred(column);
        let misfits = |latest_schema: &JsonSchema| {
            let property =
                inner(&parts(latest_schema, latest_schema.root()), |part| &part["properties"][column.name()]);
            property
                .is_some_and(|node| compare(latest_schema, node, &value_schema(&field), &mut Vec::new()) != Ok(true))
        };
        let accepts_any = is_unreliable && latest_schema.is_some_and(misfits);
        has_unreliable_mismatch |= accepts_any;
        fields.push(if accepts_any { any(&field) } else { field });
    }

    DescribedColumns { fields, has_unreliable_mismatch }
}

/// Returns the schema of a row whose `columns` are `described` by [`describe_columns`].
fn row_schema(columns: &[&Field], described: &[Field], latest_schema: Option<&JsonSchema>, layout: RowLayout) -> Value {
    let mut generated = match described {
        [column] if layout.is_alone() => value_schema(column),
        _ if layout == RowLayout::Either && !latest_schema.is_some_and(declares_value) => {
            object(described.iter().filter(|column| column.name() != VALUE))
        }
        _ => object(described.iter()),
    };

    for column in columns.iter().filter(|column| is_inferred(column)) {
        if let Some(property) = generated.get_mut("properties").and_then(|all| all.get_mut(column.name())) {
            // Mark the property as inferred, and as widened zero times so far.
            mark(property, 0);
        }
    }
    generated
}

/// Returns `schema` with the `$schema` and `title` keywords of a top-level schema.
fn with_header(schema: &Value, title: String) -> Value {
    let mut keywords = schema.as_object().cloned().unwrap_or_default();
    keywords.insert("$schema".to_owned(), "http://json-schema.org/draft-07/schema#".into());
    keywords.insert("title".to_owned(), title.into());
    Value::Object(keywords)
}

/// Computes [`Framing::warning`].
fn warning(schema: &JsonSchema, columns: &[&Field], layout: RowLayout) -> Option<String> {
    let restored = places_by_name(schema, &columns.iter().copied().cloned().collect(), layout.is_alone());

    // A mixed-type column is only validated, and validation does not check how its strings will be interpreted.
    let mixed_column_warning = |column: &Field| {
        let DataType::Union(kinds, _) = column.data_type() else { return None };
        let known = parts(schema, inner(&parts(schema, schema.root()), |part| &part["properties"][column.name()])?);
        let generated = kinds.iter().filter(|(_, child)| child.name() != TEXT).map(|(_, child)| value_schema(child));
        let problem = generated
            .filter(|child_schema| types(child_schema).eq(["string"]))
            .find_map(|child_schema| check_strings(&known, &child_schema).err())?;
        Some(format!("some values of column {:?} will be read with a different type, because {problem}", column.name()))
    };

    columns.iter().find_map(|field| {
        warning_unless_restored(field, &restored[field.name()]).or_else(|| mixed_column_warning(field))
    })
}

/// Returns whether a column's type was inferred from Python objects instead of declared.
fn is_inferred(column: &Field) -> bool {
    may_be_text(column) || has_objects(column) && column.data_type().is_nested()
}

/// Returns a column of the same name that accepts any JSON value.
fn any(column: &Field) -> Field {
    Field::new(column.name(), DataType::Utf8, true).with_metadata([("ARROW:extension:name", JSON)])
}

/// Returns the column as its schema should describe it. Wherever Python objects have conflicting types, any value is
/// allowed.
fn described(column: &Field) -> Field {
    fn marked(field: &Field) -> Field {
        match field.data_type() {
            DataType::Utf8 => any(field),
            DataType::Struct(fields) if fields.len() > MANY_FIELDS => any(field),
            DataType::Struct(fields) => {
                field.clone().with_data_type(DataType::Struct(fields.iter().map(|child| marked(child)).collect()))
            }
            DataType::List(item) => field.clone().with_data_type(DataType::List(marked(item).into())),
            DataType::Map(entry, sorted) => field.clone().with_data_type(DataType::Map(marked(entry).into(), *sorted)),
            _ => field.clone(),
        }
    }
    if has_objects(column) && has_union(column.data_type()) { marked(&merged_field(column)) } else { column.clone() }
}

/// Returns whether a topic's latest schema has the property `name`.
///
/// # Errors
/// Fails if the registry is unavailable.
pub async fn has_property(registry: &RegistryClient, topic: &str, name: &str) -> Result<bool, Error> {
    let latest = registry.latest(&registry.settings().value_subjects.subject(topic, &record_name(topic))).await?;
    let Some(ParsedSchema::Json(schema)) = latest.as_ref().map(|latest| &*latest.parsed) else { return Ok(false) };
    Ok(json_schema::columns(schema).find(name).is_some())
}

/// A schema edit: the subschema to edit, a property name, and that property's new schema. If the name is `None`, the
/// subschema has type null, and the third element contains the keywords that widen it.
type Change<'a> = (&'a Value, Option<String>, Value);

/// Converts schema changes to document edits. A change without a property name widens a null-typed subschema.
fn edits(changes: Vec<Change<'_>>) -> DocumentEdits {
    let mut edits = DocumentEdits::new();
    for (object, name, property) in changes {
        let Some(name) = name else {
            let keywords = edits.entry(address(object)).or_default();
            keywords.insert("type".to_owned(), json!(["null", "boolean", "number", "string", "array", "object"]));
            keywords.extend(property.as_object().cloned().unwrap_or_default());
            continue;
        };

        if object["properties"].is_object() {
            edits.entry(address(&object["properties"])).or_default().insert(name, property);
        } else {
            edits.entry(address(object)).or_default().entry("properties").or_insert(json!({}))[name] = property;
        }
    }
    edits
}

/// Returns whether `parts` allow objects or arrays, but not strings.
fn is_nested(parts: &[Node<'_>]) -> bool {
    let has = |name: &str| parts.iter().flat_map(|part| types(part.value)).any(|own| own == name);
    (has("object") || has("array")) && !has("string")
}

/// Returns `node` and every subschema reachable from it through `$ref`, `allOf`, `anyOf` and `oneOf`.
pub(crate) fn parts<'a>(schema: &'a JsonSchema, node: Node<'a>) -> Vec<Node<'a>> {
    let mut found = vec![node];
    let mut at = 0;
    let mut targets = HashSet::new();
    while found.len() < MAX_PARTS
        && let Some(node) = found.get(at).copied()
    {
        let target = node.value["$ref"].as_str().and_then(|name| schema.resolve(name, node.document));
        found.extend(target.filter(|target| targets.insert(address(target.value))));
        let lists = ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|keyword| node.value[keyword].as_array());
        found.extend(lists.flatten().map(|value| Node { value, ..node }));
        at += 1;
    }
    found
}

/// Returns the first subschema that `get` finds in `parts`.
fn inner<'a>(parts: &[Node<'a>], get: impl Fn(&'a Value) -> &'a Value) -> Option<Node<'a>> {
    parts.iter().map(|part| Node { value: get(part.value), ..*part }).find(|inner| !inner.value.is_null())
}

/// Returns a schema's non-null type names, with `integer` reported as `number`.
pub(crate) fn types(schema: &Value) -> impl Iterator<Item = &str> {
    let names = schema["type"].as_array().into_iter().flatten().chain([&schema["type"]]).filter_map(Value::as_str);
    names.filter(|name| *name != "null").map(|name| if name == "integer" { "number" } else { name })
}

/// Returns the logical type of a schema's strings, if [`EXACT`] declares one.
fn meaning(schema: &Value) -> Option<&'static str> {
    let name = schema[EXACT].as_str()?.trim_start_matches("local-").split('-').next()?;
    ["bytes", "date", "timestamp", "time", "duration"].into_iter().find(|known| *known == name)
}

/// Checks that a column written as strings has a logical type (such as date or bytes) that `parts` allows. A plain
/// string schema accepts any logical type, because schemas from other applications and earlier releases have no
/// [`EXACT`] keyword.
pub(super) fn check_strings(parts: &[Node<'_>], generated: &Value) -> Result<(), String> {
    let own = meaning(generated);
    let marked: Vec<&str> = parts.iter().filter_map(|part| meaning(part.value)).collect();
    let is_plain = |part: &Node<'_>| meaning(part.value).is_none() && types(part.value).any(|name| name == "string");
    let allows_text = marked.is_empty() || parts.iter().any(is_plain);
    if own.is_some_and(|own| marked.contains(&own)) || allows_text {
        return Ok(());
    }
    let own = own.unwrap_or("text");
    let known = marked.first().copied().unwrap_or("text");
    Err(format!(
        "the column has {own}, but the schema has {known}: cast it, or register a version with a different {EXACT:?}"
    ))
}

/// Returns whether `schema` describes a map and the column's schema, `generated`, could be a list of [`pairs`].
pub(super) fn is_map_as_list(schema: &Value, generated: &Value) -> bool {
    let has_pairs =
        types(&generated["items"]).all(|name| name == "array") || generated["items"]["properties"]["key"].is_object();
    schema[EXACT] == MAP && types(generated).eq(["array"]) && has_pairs
}

/// Returns whether a column's schema contains bytes at any depth.
fn has_bytes(generated: &Value) -> bool {
    let properties = generated["properties"].as_object().into_iter().flat_map(Map::values);
    let mut inner = properties.chain(generated.get("items")).chain(generated.get("additionalProperties"));
    meaning(generated) == Some("bytes") || inner.any(has_bytes)
}

/// Returns whether `node` can accept a column whose own schema is `generated`. Adds the required edits to `changes`.
///
/// # Errors
/// Fails if a required property has no column, if a referenced schema would need a new property, or if strings would
/// change their logical type, which a registry does not detect.
fn compare<'a>(
    schema: &'a JsonSchema,
    node: Node<'a>,
    generated: &Value,
    changes: &mut Vec<Change<'a>>,
) -> Result<bool, String> {
    let is_null = |schema: &Value| schema["type"] == "null" || schema["type"] == json!(["null"]);
    // Document 0 is the schema itself. The others are referenced schemas, which cannot be edited here.
    if is_null(node.value) && !is_null(generated) && node.document == 0 {
        changes.push((node.value, None, generated.clone()));
        return Ok(true);
    }
    if is_map_as_list(node.value, generated) {
        return Ok(true);
    }

    let parts = parts(schema, node);
    let allowed: Vec<&str> = parts.iter().flat_map(|part| types(part.value)).collect();
    if !allowed.is_empty() && types(generated).any(|name| !allowed.contains(&name)) {
        let is_text = types(generated).eq(["string"]) && generated[EXACT].is_null();
        return Ok(is_text && json_schema::is_json_text(schema, node));
    }
    if types(generated).eq(["string"]) {
        check_strings(&parts, generated)?;
    }

    let values = inner(&parts, |part| &part["additionalProperties"]).filter(|values| values.value.is_object());
    if let Some(values) = values
        && generated["additionalProperties"].is_object()
    {
        // Keep only the changes that widen a null type. Map values are validated row by row.
        let mut value_changes = Vec::new();
        compare(schema, values, &generated["additionalProperties"], &mut value_changes)?;
        changes.extend(value_changes.into_iter().filter(|(_, name, _)| name.is_none()));
    }
    if let Some(items) = inner(&parts, |part| &part["items"])
        && generated["items"].is_object()
    {
        return compare(schema, items, &generated["items"], changes);
    }

    let objects: Vec<_> = parts
        .iter()
        .filter(|part| part.value["properties"].is_object() || part.value["additionalProperties"] == false)
        .collect();
    if objects.is_empty() && values.is_none() && meaning(generated).is_none() && has_bytes(generated) {
        return Err(format!("the column has bytes, which the schema lacks: cast them, or mark them with {EXACT:?}"));
    }

    // With several candidate objects, validation decides row by row which one matches.
    let ([object], Some(columns)) = (&objects[..], generated["properties"].as_object()) else { return Ok(true) };
    let mut required = object.value["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    if let Some(name) = required.find(|name| !columns.contains_key(*name)) {
        return Err(format!("property {name:?} is required and has no column: add the column"));
    }

    let is_closed = object.value["additionalProperties"] == false && object.value["patternProperties"].is_null();
    for (name, column) in columns {
        let fits = match object.value["properties"].get(name) {
            Some(value) => compare(schema, Node { value, ..**object }, column, changes)
                .map_err(|problem| format!("{name}: {problem}"))?,
            // Bytes need a property that marks them, or they would be read back as strings.
            None => !is_closed && !has_bytes(column),
        };
        match (fits, object.document) {
            (true, _) => {}
            (false, 0) => changes.push((object.value, Some(name.clone()), column.clone())),
            (false, _) => {
                return Err(format!("property {name:?} is needed in a referenced schema: update that schema"));
            }
        }
    }

    Ok(true)
}

/// Validates rows against a schema.
pub struct RowValidator<'a> {
    schema: &'a JsonSchema,
    restorer: Option<Restorer<'a>>,
}

impl<'a> RowValidator<'a> {
    /// Creates a validator for `columns`, or returns `None` if their rows need no validation.
    pub fn new(framing: &'a Framing, columns: &[&Field]) -> Option<RowValidator<'a>> {
        let ParsedSchema::Json(schema) = framing.validation_schema.as_deref()? else { return None };
        Some(RowValidator { schema, restorer: Restorer::new(schema, columns, framing.layout) })
    }

    /// Validates the JSON in `buffer[start..]`, after dropping disallowed nulls and unquoting embedded JSON. The first
    /// ambiguous string sets `warning`.
    ///
    /// # Errors
    /// Returns the violated constraint.
    pub fn check(
        &mut self,
        buffer: &mut Vec<u8>,
        start: usize,
        warning: &OnceLock<String>,
    ) -> Result<(), ValueMismatch> {
        let root = self.schema.root();
        if let Some(restorer) = &self.restorer {
            let json = buffer.split_off(start);
            restorer.write(&json, &mut (self.schema, warning), buffer)?;
        }
        if self.schema.validate(root, &buffer[start..]).is_ok() {
            return Ok(());
        }
        let json = buffer.split_off(start);
        self.repair(Some(root), &json, buffer);
        self.schema.validate(root, &buffer[start..]).map_err(|error| ValueMismatch(error.0))
    }

    /// Copies `json` to `out` with the fixes that `node` calls for: drops disallowed null properties, converts lists of
    /// pairs to maps, and unquotes JSON strings where an object or array is expected.
    fn repair(&mut self, node: Option<Node<'a>>, json: &[u8], out: &mut Vec<u8>) {
        let Some(node) = node else { return out.extend_from_slice(json) };

        if let Some(members) = raw::members(json).or_else(|| (node.value[EXACT] == MAP).then(|| pairs(json))?) {
            let parts = parts(self.schema, node);
            out.push(b'{');
            for (name, value) in members {
                let property = inner(&parts, |part| &part["properties"][&*name]);
                let property = property.or_else(|| inner(&parts, |part| &part["additionalProperties"]));
                if value != b"null" || property.is_none_or(|property| self.schema.validate(property, b"null").is_ok()) {
                    raw::put_name(out, &name);
                    self.repair(property, value, out);
                }
            }
            out.push(b'}');
        } else if let Some(items) = raw::items(json) {
            let item_node = inner(&parts(self.schema, node), |part| &part["items"]);
            out.push(b'[');
            for (index, item) in items.into_iter().enumerate() {
                out.extend((index > 0).then_some(b','));
                self.repair(item_node, item, out);
            }
            out.push(b']');
        } else if let Some(text) = raw::string(json)
            && text.trim_start().starts_with(['{', '['])
            && is_json(text.as_bytes())
            && is_nested(&parts(self.schema, node))
        {
            out.extend_from_slice(text.trim().as_bytes());
        } else {
            out.extend_from_slice(json);
        }
    }
}

/// Returns the entries of a map given as a list: of pairs in pandas, or of `key` and `value` objects in Polars.
fn pairs(json: &[u8]) -> Option<Vec<raw::Member<'_>>> {
    let pair = |entry| match (raw::items(entry).as_deref(), raw::members(entry).as_deref()) {
        (Some(&[key, value]), _) => Some((raw::string(key)?, value)),
        (_, Some(both @ [_, _])) => Some((raw::string(raw::get(both, "key")?)?, raw::get(both, "value")?)),
        _ => None,
    };
    raw::items(json)?.into_iter().map(pair).collect()
}

/// Returns the schema of an object with these columns.
fn object<'a>(columns: impl Iterator<Item = &'a Field>) -> Value {
    let properties: Map<String, Value> = columns.map(|column| (column.name().clone(), value_schema(column))).collect();
    json!({"type": "object", "properties": properties, "additionalProperties": false})
}

/// Returns the schema for a column's values as [`strandline_columns::encoder`] writes them.
pub(super) fn value_schema(column: &Field) -> Value {
    let mut schema = plain_schema(column);
    if let Some(name) = exact_name(&flat(column.data_type()))
        && column.extension_type_name().is_none()
    {
        schema[EXACT] = name.into();
    }
    schema
}

/// Returns the nullable JSON Schema for a column's type. The empty schema accepts any value.
fn plain_schema(column: &Field) -> Value {
    use DataType::*;
    let kind = flat(column.data_type());
    let or_null = |name: &str| json!({"type": [name, "null"]});
    let formatted = |format: &str| json!({"type": ["string", "null"], "format": format});

    match (column.extension_type_name(), &kind) {
        (Some(JSON), _) | (_, Union(..)) => json!({}),
        (Some("arrow.uuid"), _) => formatted("uuid"),
        (Some("arrow.bool8"), _) | (_, Boolean) => or_null("boolean"),
        (_, Null) => json!({"type": "null"}),
        (_, kind) if kind.is_integer() => or_null("integer"),
        (_, kind) if kind.is_numeric() => or_null("number"),
        (_, Date32) => formatted("date"),
        (_, Timestamp(_, Some(_))) => formatted("date-time"),
        (_, List(item) | LargeList(item) | ListView(item) | LargeListView(item) | FixedSizeList(item, _)) => {
            json!({"type": ["array", "null"], "items": value_schema(item)})
        }
        (_, Map(entry, _)) => {
            let Struct(pair) = entry.data_type() else { return or_null("object") };
            json!({"type": ["object", "null"], "additionalProperties": pair.last().map(|value| value_schema(value))})
        }
        (_, Struct(fields)) => {
            let mut schema = object(fields.iter().map(|field| field.as_ref()));
            schema["type"] = json!(["object", "null"]);
            schema
        }
        _ => or_null("string"),
    }
}
