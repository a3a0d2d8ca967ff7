//! Checks JSON Schema compatibility: every value that the writer schema allows must be valid under the reader schema.
//!
//! Unless `additionalProperties` is false, an object is open and may have properties of any name and type. So if a
//! reader restricts a property that an open writer did not declare, it cannot read all of the writer's values.
//!
//! | the reader | open writer | closed writer |
//! |---|---|---|
//! | adds an optional property | not readable, unless its schema is empty | readable |
//! | adds a required property | not readable | readable with a default |
//! | omits a property | readable if the reader is open | the same |
//!
//! A missing required property is read as its default. The `LENIENT` policy allows adding optional properties to open
//! objects, and removing them from closed objects.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::limits::tightened;
use super::parts::{ObjectNode, Part, Plain, merged, parts};
use super::pattern::Patterns;
use super::{JsonSchema, Node};
use crate::difference::{Difference, SchemaPair};
use crate::sizes::clipped;

/// Limit on the number of subschema pairs compared. Nested alternatives could otherwise take unbounded time.
const MAX_PAIRS: usize = 200_000;
/// Maximum recursion depth of the comparison.
const MAX_DEPTH: usize = 150;

/// Returns the reasons `reader` cannot read records written with `writer`. Empty if the schemas are compatible.
pub fn differences(
    reader: &JsonSchema,
    writer: &JsonSchema,
    roles: SchemaPair<'_>,
    is_lenient: bool,
) -> Vec<Difference> {
    let comparing = HashSet::new();
    let patterns = Patterns::new(MAX_PAIRS);
    let mut check =
        Check { reader, writer, roles, is_lenient, comparing, patterns, remaining_pairs: MAX_PAIRS, depth: 0 };
    let mut found = check.compare_nodes(reader.root(), writer.root(), "#");
    if check.remaining_pairs == 0 {
        let advice = "use fewer choices within choices, and fewer and smaller patterns";
        found.push(Difference::new("COMBINED_TYPE_CHANGED", "#", "the schemas are too complex to compare", advice));
    }
    found
}

static ANYTHING: Value = Value::Bool(true);

/// The addresses of two subschemas.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct NodePair {
    reader: usize,
    writer: usize,
}

struct Check<'a> {
    reader: &'a JsonSchema,
    writer: &'a JsonSchema,
    roles: SchemaPair<'a>,
    is_lenient: bool,
    /// The pairs currently being compared. Stops the recursion for recursive schemas.
    comparing: HashSet<NodePair>,
    patterns: Patterns<'a>,
    remaining_pairs: usize,
    depth: usize,
}

/// The fallback schema for a property that is not declared by name.
#[derive(Clone, Copy)]
struct Otherwise<'a>(Node<'a>);

impl<'a> Check<'a> {
    fn difference(&self, code: &'static str, path: &str, problem: String, reads: &str, writes: &str) -> Difference {
        Difference::new(code, path, problem, &self.roles.advice(reads, writes))
    }

    /// Returns the reasons that values allowed by the writer's subschema may be invalid under the reader's.
    fn compare_nodes(&mut self, in_reader: Node<'a>, in_writer: Node<'a>, path: &str) -> Vec<Difference> {
        let pair = NodePair {
            reader: std::ptr::from_ref(in_reader.value) as usize,
            writer: std::ptr::from_ref(in_writer.value) as usize,
        };
        if self.remaining_pairs == 0 || !self.comparing.insert(pair) {
            return Vec::new();
        }
        self.remaining_pairs -= 1;
        let written = parts(self.writer, in_writer);
        let mut found = Vec::new();
        for part in parts(self.reader, in_reader) {
            found.extend(self.compare_part(&part, &written, path));
        }
        self.comparing.remove(&pair);
        found
    }

    fn spend_budget(&mut self, pairs: usize) {
        self.remaining_pairs = self.remaining_pairs.saturating_sub(pairs);
    }

    /// Returns the reasons that values satisfying all constraints in `written` may violate `part`.
    fn compare_part(&mut self, part: &Part<'a>, written: &[Part<'a>], path: &str) -> Vec<Difference> {
        // Charge extra budget for long paths, which are copied for each part, and for deep recursion, which indicates a
        // combinatorial explosion of alternatives.
        let cost = if self.depth < MAX_DEPTH {
            written.len().max(1) + path.len() / 256 + self.depth.saturating_sub(20) / 2
        } else {
            MAX_PAIRS
        };
        self.spend_budget(cost);
        if self.remaining_pairs == 0 {
            return Vec::new();
        }

        self.depth += 1;
        let found = self.compare_condition(part, written, clipped(path));
        self.depth -= 1;
        found
    }

    /// Compares one reader constraint, `part`, with the writer's constraints. No differences means that every written
    /// value satisfies `part`.
    fn compare_condition(&mut self, part: &Part<'a>, written: &[Part<'a>], path: &str) -> Vec<Difference> {
        // A writer that allows no value cannot violate anything.
        if written.iter().any(|constraint| matches!(constraint, Part::Never)) {
            return Vec::new();
        }

        if let Part::Choice { schemas: in_reader, is_exact: true } = part
            && written.iter().any(
                |other| matches!(other, Part::Choice { schemas, is_exact: false } if schemas.len() >= in_reader.len()),
            )
        {
            let reader = self.roles.reader();
            let writer = self.roles.writer();
            let problem = format!("{writer} has anyOf, so a value may match several choices, and {reader} has oneOf");
            return vec![self.difference("COMBINED_TYPE_CHANGED", path, problem, "keep anyOf", "keep oneOf")];
        }

        // A written value may match any alternative, so every alternative must be compatible.
        let mut choice_differences = None;
        for constraint in written {
            let Part::Choice { schemas, .. } = constraint else { continue };
            let mut found = Vec::new();
            for (index, schema) in schemas.iter().enumerate() {
                if self.remaining_pairs == 0 {
                    break;
                }
                let conditions = parts(self.writer, *schema);
                found.extend(self.compare_part(part, &conditions, &format!("{path}/{index}")));
            }
            if found.is_empty() {
                return found;
            }
            choice_differences = Some(found);
        }

        let found = match part {
            Part::Never => {
                let reader = self.roles.reader();
                let writer = self.roles.writer();
                let problem = format!("{reader} allows no value here, and {writer} does");
                vec![self.difference("SCHEMA_REMOVED", path, problem, "allow what was allowed", "leave the value out")]
            }
            Part::Not(inner) => self.compare_not(*inner, written, path),
            Part::Choice { schemas, .. } => self.compare_choice(schemas, written, path),
            Part::Plain(plain) => {
                let found = self.compare_plain(plain, &merged(written), path);
                // A written value satisfies all of the writer's constraints, so one that implies the reader's is
                // enough.
                let is_one_enough = !found.is_empty()
                    && written.len() > 1
                    && written.iter().any(|constraint| match constraint {
                        Part::Plain(in_writer) => self.compare_plain(plain, in_writer, path).is_empty(),
                        _ => false,
                    });
                if is_one_enough { Vec::new() } else { found }
            }
        };

        match choice_differences {
            // Differences found in the alternatives are more informative than those from the sibling keywords.
            Some(choice_differences) if !found.is_empty() => choice_differences,
            _ => found,
        }
    }

    /// Checks that the writer also excludes the values that the reader's `not` subschema, `inner`, excludes.
    fn compare_not(&mut self, inner: Node<'a>, written: &[Part<'a>], path: &str) -> Vec<Difference> {
        let excluded: Vec<Node<'a>> = written
            .iter()
            .filter_map(|constraint| match constraint {
                Part::Not(in_writer) => Some(*in_writer),
                _ => None,
            })
            .collect();

        for in_writer in excluded {
            // The writer must exclude everything that the reader excludes, so compare with the roles swapped.
            let mut swapped = Check {
                reader: self.writer,
                writer: self.reader,
                comparing: HashSet::new(),
                roles: self.roles,
                is_lenient: self.is_lenient,
                patterns: std::mem::take(&mut self.patterns),
                remaining_pairs: self.remaining_pairs,
                depth: self.depth,
            };
            let is_excluded = swapped.compare_nodes(in_writer, inner, path).is_empty();
            self.remaining_pairs = swapped.remaining_pairs;
            self.patterns = swapped.patterns;
            if is_excluded {
                return Vec::new();
            }
        }

        let problem =
            format!("{} excludes values with \"not\" that {} allows", self.roles.reader(), self.roles.writer());
        vec![self.difference("NOT_TYPE_EXTENDED", &format!("{path}/not"), problem, "exclude no more than before", KEEP)]
    }

    /// Checks that at least one of the reader's `anyOf` or `oneOf` alternatives accepts every written value.
    fn compare_choice(&mut self, schemas: &[Node<'a>], written: &[Part<'a>], path: &str) -> Vec<Difference> {
        let mut last_differences = Vec::new();
        for (index, schema) in schemas.iter().enumerate() {
            let mut found = Vec::new();
            for part in parts(self.reader, *schema) {
                found.extend(self.compare_part(&part, written, &format!("{path}/{index}")));
            }
            if found.is_empty() {
                return found;
            }
            last_differences = found;
        }

        if schemas.len() == 1 {
            return last_differences;
        }
        let reader = self.roles.reader();
        let writer = self.roles.writer();
        let problem = format!("none of the choices in {reader} accepts what {writer} allows");
        let advice = "keep the existing choices, and add others";
        vec![self.difference("COMBINED_TYPE_SUBSCHEMAS_CHANGED", path, problem, advice, "keep to these choices")]
    }

    /// Compares the keywords other than combinators: allowed values, types, limits, properties and items.
    fn compare_plain(&mut self, in_reader: &Plain<'a>, in_writer: &Plain<'a>, path: &str) -> Vec<Difference> {
        let reader = self.roles.reader();
        let writer = self.roles.writer();

        if let Some(values) = in_writer.values() {
            let listed: Option<HashSet<&Value>> = in_reader.values().map(HashSet::from_iter);
            self.spend_budget((values.len() + listed.as_ref().map_or(0, HashSet::len)) / 16);
            let is_listed = |value: &Value| listed.as_ref().is_none_or(|listed| listed.contains(value));
            let rejected = values.into_iter().find(|value| !is_listed(value) || !allows_type_of(in_reader, value));
            let difference = rejected.map(|value| {
                let problem = format!("{writer} allows {value}, and {reader} does not");
                let code = if in_reader.values().is_some() { "ENUM_ARRAY_CHANGED" } else { "TYPE_CHANGED" };
                self.difference(code, path, problem, "keep the value", "omit it")
            });
            return difference.into_iter().collect();
        }

        if let Some(values) = in_reader.values() {
            let problem = format!("{reader} allows only {} values, and {writer} any", values.len());
            return vec![self.difference("ENUM_ARRAY_CHANGED", path, problem, "allow any", "list the same values")];
        }

        let reader_types = in_reader.types();
        let writer_types = in_writer.types();
        let types = match (&reader_types, &writer_types) {
            (None, _) => writer_types.clone().unwrap_or_default(),
            (Some(in_reader), Some(in_writer)) if in_writer.iter().all(|kind| has_type(in_reader, kind)) => {
                in_writer.clone()
            }
            (Some(in_reader), in_writer) => {
                let shown = in_writer.as_ref().map_or_else(|| "any type".to_owned(), |types| types.join(" or "));
                let is_narrower =
                    in_writer.as_ref().is_some_and(|in_writer| in_reader.iter().any(|kind| has_type(in_writer, kind)));
                let code = if is_narrower { "TYPE_NARROWED" } else { "TYPE_CHANGED" };
                let problem = format!("it is {} in {reader} and {shown} in {writer}", in_reader.join(" or "));
                let advice = "allow the old type too, as in \"type\": [..]";
                return vec![self.difference(code, path, problem, advice, "keep the type")];
            }
        };

        let mut found = Vec::new();
        for limit in tightened(in_reader, in_writer, &types) {
            let old = limit.writer.unwrap_or_else(|| "none".to_owned());
            let problem = format!("{} is {} in {reader} and {old} in {writer}", limit.keyword, limit.reader);
            let path = format!("{path}/{}", limit.keyword);
            found.push(self.difference(limit.code, &path, problem, "allow as much as before", KEEP));
        }

        if types.contains(&"object") {
            found.extend(self.compare_properties(in_reader, in_writer, path));
            found.extend(self.compare_required(in_reader, in_writer, path));
            found.extend(self.compare_dependencies(in_reader, in_writer, path));
        }
        if types.contains(&"array") {
            found.extend(self.compare_items(in_reader, in_writer, path));
        }

        found
    }

    /// Compares the properties of the reader and the writer. A property that only one side names is
    /// compared with the other side's schema for unnamed properties.
    fn compare_properties(&mut self, in_reader: &Plain<'a>, in_writer: &Plain<'a>, path: &str) -> Vec<Difference> {
        let reader = self.roles.reader();
        let writer = self.roles.writer();
        let reader_properties = object(in_reader, "properties");
        let writer_properties = object(in_writer, "properties");
        self.spend_budget(
            reader_properties
                .iter()
                .chain(&writer_properties)
                .map(|properties| properties.members.len())
                .sum::<usize>()
                / 16,
        );

        let mut found = Vec::new();
        for (name, schema) in reader_properties.iter().flat_map(|properties| properties.members.iter()) {
            let path = format!("{path}/properties/{name}");
            let document = reader_properties.map_or(0, |properties| properties.document);
            let in_reader = Node { document, value: schema };
            if let Some(written) = writer_properties.and_then(|properties| properties.get(name)) {
                found.extend(self.compare_nodes(in_reader, written, &path));
                continue;
            }

            let Otherwise(fallback) = self.fallback_schema(in_writer, name);
            let is_open =
                fallback.value.as_bool() == Some(true) || fallback.value.as_object().is_some_and(Map::is_empty);
            if is_open && self.is_lenient {
                continue;
            }

            let differences = self.compare_nodes(in_reader, fallback, &path);
            if is_open && !differences.is_empty() {
                let problem = format!(
                    "{reader} restricts property {name:?}, of which {writer} allows any value, because it is open"
                );
                found.push(self.difference(
                    "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                    &path,
                    problem,
                    "give it an empty schema, or close the schemas with \"additionalProperties\": false",
                    "keep the property",
                ));
            } else {
                found.extend(differences);
            }
        }

        for (name, value) in writer_properties.iter().flat_map(|properties| properties.members.iter()) {
            if reader_properties.is_some_and(|properties| properties.members.contains_key(name)) {
                continue;
            }
            let in_writer = Node { document: writer_properties.map_or(0, |properties| properties.document), value };

            let Otherwise(fallback) = self.fallback_schema(in_reader, name);
            let path = format!("{path}/properties/{name}");
            let is_closed = fallback.value.as_bool() == Some(false);
            if is_closed && self.is_lenient {
                continue;
            }

            let differences = self.compare_nodes(fallback, in_writer, &path);
            if is_closed && !differences.is_empty() {
                let problem = format!("{reader} lacks property {name:?} and allows no others, and {writer} has it");
                found.push(self.difference(
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    &path,
                    problem,
                    "keep the property, or allow others",
                    "the registered version does not define it: omit it, or use another subject",
                ));
            } else {
                found.extend(differences);
            }
        }

        found.extend(self.compare_additional_properties(in_reader, in_writer, path));
        found
    }

    /// Compares the schemas that apply to properties that neither side names.
    fn compare_additional_properties(
        &mut self,
        in_reader: &Plain<'a>,
        in_writer: &Plain<'a>,
        path: &str,
    ) -> Vec<Difference> {
        let in_reader = others(in_reader);
        let in_writer = others(in_writer);
        let path = format!("{path}/additionalProperties");

        let differences = self.compare_nodes(in_reader, in_writer, &path);
        if in_reader.value.as_bool() != Some(false) || differences.is_empty() {
            return differences;
        }

        let reader = self.roles.reader();
        let writer = self.roles.writer();
        let problem = format!("{reader} allows no other properties, and {writer} does");
        vec![self.difference("ADDITIONAL_PROPERTIES_REMOVED", &path, problem, "keep it open", "close it too")]
    }

    /// Returns the schema for an undeclared property: a matching `patternProperties` entry, or the schema for
    /// additional properties.
    fn fallback_schema(&mut self, plain: &Plain<'a>, name: &str) -> Otherwise<'a> {
        let matching = object(plain, "patternProperties").and_then(|ObjectNode { document, members: patterns }| {
            // Once the budget is exhausted the result is meaningless, so stop searching.
            let mut fits = |pattern| {
                self.patterns.matches(pattern, name, &mut self.remaining_pairs).unwrap_or(self.remaining_pairs == 0)
            };
            patterns.iter().find(|&(pattern, _)| fits(pattern.as_str())).map(|(_, value)| Node { document, value })
        });
        Otherwise(matching.unwrap_or_else(|| others(plain)))
    }

    /// Reports the properties that the reader requires and the writer may omit.
    fn compare_required(&mut self, in_reader: &Plain<'a>, in_writer: &Plain<'a>, path: &str) -> Vec<Difference> {
        let reader_required = strings(in_reader.get("required"));
        let writer_required = strings(in_writer.get("required"));
        let known = object(in_reader, "properties").map(|properties| properties.members);
        // Like other registries, ignore a required name that is missing from `properties`. A property with a default is
        // not needed either.
        let is_needed = |name: &str| match known {
            Some(known) => known.get(name).is_some_and(|schema| schema.get("default").is_none()),
            None => true,
        };

        self.spend_budget((reader_required.len() + writer_required.len()) / 16);
        let writer_required: HashSet<&str> = writer_required.into_iter().collect();
        let missing = reader_required.into_iter().filter(|name| !writer_required.contains(name) && is_needed(name));
        let missing: Vec<&str> = missing.take(self.remaining_pairs).collect();
        self.spend_budget(missing.iter().map(|name| 1 + name.len() / 256).sum());

        let reader = self.roles.reader();
        let writer = self.roles.writer();
        let mut found = Vec::new();
        for name in missing {
            let problem = format!("{reader} requires property {name:?}, and {writer} does not");
            let path = format!("{path}/required/{name}");
            let advice = "give it a default, or make it optional";
            found.push(self.difference("REQUIRED_ATTRIBUTE_ADDED", &path, problem, advice, "keep it required"));
        }
        found
    }

    /// Reports the property dependencies of the reader that the writer does not guarantee.
    fn compare_dependencies(&mut self, in_reader: &Plain<'a>, in_writer: &Plain<'a>, path: &str) -> Vec<Difference> {
        let reader = self.roles.reader();
        let writer = self.roles.writer();

        let mut found = Vec::new();
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            let Some(ObjectNode { document, members: in_reader }) = object(in_reader, keyword) else { continue };
            let written = object(in_writer, keyword);
            self.spend_budget(in_reader.keys().map(|name| 1 + name.len() / 256).sum());
            for (name, value) in in_reader {
                let path = format!("{path}/{keyword}/{name}");
                let old = written.and_then(|written| written.get(name));
                // A dependency is either a list of required names or a subschema.
                let fits = match (value.as_array(), old) {
                    (Some(needed), Some(old)) => {
                        needed.iter().all(|one| old.value.as_array().is_some_and(|given| given.contains(one)))
                    }
                    (None, Some(old)) => {
                        found.extend(self.compare_nodes(Node { document, value }, old, &path));
                        true
                    }
                    (_, None) => value.as_array().is_some_and(Vec::is_empty),
                };

                if !fits {
                    let code = if value.is_array() { "DEPENDENCY_ARRAY_ADDED" } else { "DEPENDENCY_SCHEMA_ADDED" };
                    let problem = format!("{reader} has a condition for objects with {name:?} that {writer} lacks");
                    found.push(self.difference(code, &path, problem, "omit it", KEEP));
                }
            }
        }

        found
    }

    /// Compares the array items of the reader and the writer: first the positional items, then the rest.
    fn compare_items(&mut self, in_reader: &Plain<'a>, in_writer: &Plain<'a>, path: &str) -> Vec<Difference> {
        let ItemSchemas { positional: reader_positional, rest: reader_rest } = items(in_reader);
        let ItemSchemas { positional: writer_positional, rest: writer_rest } = items(in_writer);
        if let (Some(one), Some(other)) = (has_positions(in_reader), has_positions(in_writer))
            && one != other
        {
            let problem = "only one of the schemas describes items by their positions".to_owned();
            let advice = "describe them as before";
            return vec![self.difference("ITEMS_CHANGED", &format!("{path}/items"), problem, advice, advice)];
        }

        let mut found = Vec::new();
        for index in 0..reader_positional.len().max(writer_positional.len()) {
            let in_reader = reader_positional.get(index).unwrap_or(&reader_rest);
            let in_writer = writer_positional.get(index).unwrap_or(&writer_rest);
            found.extend(self.compare_nodes(*in_reader, *in_writer, &format!("{path}/items/{index}")));
        }
        found.extend(self.compare_nodes(reader_rest, writer_rest, &format!("{path}/items")));
        found
    }
}

const KEEP: &str = "keep the condition";

/// Returns a keyword's object value.
fn object<'a>(plain: &Plain<'a>, keyword: &str) -> Option<ObjectNode<'a>> {
    let node = plain.get(keyword)?;
    Some(ObjectNode { document: node.document, members: node.value.as_object()? })
}

fn strings(node: Option<Node<'_>>) -> Vec<&str> {
    let list = node.and_then(|node| node.value.as_array()).map(Vec::as_slice).unwrap_or_default();
    list.iter().filter_map(Value::as_str).collect()
}

/// Returns the schema for additional properties.
fn others<'a>(plain: &Plain<'a>) -> Node<'a> {
    let others = plain.get("additionalProperties").or_else(|| plain.get("unevaluatedProperties"));
    others.unwrap_or(Node { document: 0, value: &ANYTHING })
}

/// Returns whether an array schema uses positional (tuple) items, or `None` if it does not constrain items.
fn has_positions(plain: &Plain<'_>) -> Option<bool> {
    if plain.get("prefixItems").is_some() {
        return Some(true);
    }
    plain.get("items").map(|items| items.value.is_array())
}

/// The schemas of an array's items.
struct ItemSchemas<'a> {
    positional: Vec<Node<'a>>,
    /// The schema of all items after the positional ones.
    rest: Node<'a>,
}

fn items<'a>(plain: &Plain<'a>) -> ItemSchemas<'a> {
    let open = plain.get("unevaluatedItems").unwrap_or(Node { document: 0, value: &ANYTHING });
    let list = |node: Node<'a>| {
        let list = node.value.as_array().map(Vec::as_slice).unwrap_or_default();
        list.iter().map(|value| Node { value, ..node }).collect::<Vec<_>>()
    };
    let (positional, rest) = match (plain.get("prefixItems"), plain.get("items")) {
        (Some(first), rest) => (list(first), rest.unwrap_or(open)),
        (None, Some(items)) if items.value.is_array() => (list(items), plain.get("additionalItems").unwrap_or(open)),
        (None, Some(items)) => (Vec::new(), items),
        (None, None) => (Vec::new(), plain.get("additionalItems").unwrap_or(open)),
    };
    ItemSchemas { positional, rest }
}

fn has_type(types: &[&str], kind: &str) -> bool {
    types.contains(&kind) || (kind == "integer" && types.contains(&"number"))
}

/// Returns whether `plain` allows the type of an enum value.
fn allows_type_of(plain: &Plain<'_>, value: &Value) -> bool {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    plain.types().is_none_or(|types| has_type(&types, kind))
}
