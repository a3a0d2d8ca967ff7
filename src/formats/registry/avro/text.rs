//! Serializes an Avro schema as compact JSON, including all parsed attributes.
//!
//! A named type is defined at its first occurrence and referred to by name afterwards. Types from referenced schemas
//! are referred to by name, unless they are explicitly inlined.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::{AvroSchema, Field, Kind, Name, Named, TypeId};

/// How to write the types that referenced schemas define.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReferencedTypes {
    ByName,
    Inlined,
}

impl AvroSchema {
    /// Returns the schema as text.
    pub fn text(&self) -> String {
        self.write(ReferencedTypes::ByName).to_string()
    }

    /// Returns the schema as text, with types from referenced schemas inlined.
    pub fn resolved_text(&self) -> String {
        self.write(ReferencedTypes::Inlined).to_string()
    }

    fn write(&self, referenced_types: ReferencedTypes) -> Value {
        let with_references = referenced_types == ReferencedTypes::Inlined;
        let mut writer = Writer { schema: self, written: HashSet::new(), with_references };
        writer.schema(self.root, "")
    }
}

struct Writer<'a> {
    schema: &'a AvroSchema,
    written: HashSet<TypeId>,
    with_references: bool,
}

impl Writer<'_> {
    /// Returns the JSON for type `id`, with names relative to the enclosing `namespace`.
    fn schema(&mut self, id: TypeId, namespace: &str) -> Value {
        let avro_type = self.schema.get(id);
        let mut object = Map::new();

        match &avro_type.kind {
            Kind::Union(branches) => {
                return branches.iter().map(|branch| self.schema(*branch, namespace)).collect();
            }
            Kind::Array(items) => {
                object.insert("type".to_owned(), "array".into());
                object.insert("items".to_owned(), self.schema(*items, namespace));
            }
            Kind::Map(values) => {
                object.insert("type".to_owned(), "map".into());
                object.insert("values".to_owned(), self.schema(*values, namespace));
            }
            kind => match kind.named() {
                None if avro_type.properties.is_empty() => return kind.word().into(),
                None => {
                    object.insert("type".to_owned(), kind.word().into());
                }
                Some(named) => {
                    // A named type is defined only once. Later uses, and types from referenced schemas, are written by
                    // name.
                    let is_referenced = id.0 < self.schema.referenced_type_count && !self.with_references;
                    if is_referenced || !self.written.insert(id) {
                        return relative(&named.name, namespace).into();
                    }
                    self.named(kind, named, namespace, &mut object);
                }
            },
        }

        object.extend(avro_type.properties.clone());
        if let Some(named) = avro_type.kind.named().filter(|named| !named.aliases.is_empty()) {
            let aliases = named.aliases.iter().map(|alias| relative(alias, &named.name.namespace));
            object.insert("aliases".to_owned(), aliases.collect());
        }

        Value::Object(object)
    }

    /// Adds the definition of a record, enum or fixed type to `object`.
    fn named(&mut self, kind: &Kind, named: &Named, namespace: &str, object: &mut Map<String, Value>) {
        let word = if matches!(kind, Kind::Record(record) if record.is_error) { "error" } else { kind.word() };
        object.insert("type".to_owned(), word.into());
        object.insert("name".to_owned(), named.name.name.as_str().into());
        if named.name.namespace != namespace {
            object.insert("namespace".to_owned(), named.name.namespace.as_str().into());
        }
        if let Some(doc) = &named.doc {
            object.insert("doc".to_owned(), doc.as_str().into());
        }

        match kind {
            Kind::Enum(enum_type) => {
                object.insert("symbols".to_owned(), enum_type.symbols.iter().map(String::as_str).collect());
                if let Some(default) = &enum_type.default {
                    object.insert("default".to_owned(), default.as_str().into());
                }
            }
            Kind::Fixed(fixed) => {
                object.insert("size".to_owned(), fixed.size.into());
            }
            Kind::Record(record) => {
                let fields = record.fields.iter().map(|field| self.field(field, &named.name.namespace)).collect();
                object.insert("fields".to_owned(), fields);
            }
            _ => {}
        }
    }

    fn field(&mut self, field: &Field, namespace: &str) -> Value {
        let mut object = Map::new();
        object.insert("name".to_owned(), field.name.as_str().into());
        object.insert("type".to_owned(), self.schema(field.schema, namespace));

        if let Some(doc) = &field.doc {
            object.insert("doc".to_owned(), doc.as_str().into());
        }
        if let Some(default) = &field.default {
            object.insert("default".to_owned(), default.clone());
        }
        if let Some(order) = &field.order {
            object.insert("order".to_owned(), order.as_str().into());
        }
        if !field.aliases.is_empty() {
            object.insert("aliases".to_owned(), field.aliases.iter().map(String::as_str).collect());
        }

        object.extend(field.properties.clone());
        Value::Object(object)
    }
}

/// Returns the shortest name that resolves to `name` within `namespace`.
fn relative(name: &Name, namespace: &str) -> String {
    if name.namespace == namespace { name.name.clone() } else { name.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(text: &str) -> String {
        AvroSchema::parse(text, &[]).unwrap().text()
    }

    #[test]
    fn text_is_compact_and_preserves_attributes() {
        let text = r#"{ "namespace": "a.b", "type": "record", "name": "R", "doc": "d", "connect.name": "x",
            "aliases": ["Old", "c.Other"],
            "fields": [
              {"name": "n", "type": ["null", {"type": "long", "logicalType": "timestamp-millis"}], "default": null},
              {"name": "e", "type": {"type": "enum", "name": "E", "symbols": ["A"], "default": "A"}, "order": "ignore"},
              {"name": "again", "type": "E", "aliases": ["old"], "my.own": {"b": 1, "a": 2}}
            ] }"#;
        let written = concat!(
            r#"{"type":"record","name":"R","namespace":"a.b","doc":"d","fields":["#,
            r#"{"name":"n","type":["null",{"type":"long","logicalType":"timestamp-millis"}],"default":null},"#,
            r#"{"name":"e","type":{"type":"enum","name":"E","symbols":["A"],"default":"A"},"order":"ignore"},"#,
            r#"{"name":"again","type":"E","aliases":["old"],"my.own":{"b":1,"a":2}}"#,
            r#"],"connect.name":"x","aliases":["Old","c.Other"]}"#,
        );
        assert_eq!(rewritten(text), written);
        assert_eq!(rewritten(written), written);
        let normalized = AvroSchema::parse(written, &[]).unwrap().normalized().text();
        assert!(normalized.contains(r#""my.own":{"a":2,"b":1}"#), "{normalized}");
    }

    #[test]
    fn referenced_types_are_written_by_name() {
        let line = r#"{"type":"record","name":"Line","namespace":"a","fields":[{"name":"n","type":"int"}]}"#;
        let order = r#"{"type":"record","name":"Order","namespace":"b","fields":[{"name":"l","type":"a.Line"}]}"#;
        assert!(AvroSchema::parse(order, &[]).unwrap_err().contains("type \"a.Line\" is not defined"));
        let schema = AvroSchema::parse(order, &[line]).unwrap();
        assert_eq!(schema.text(), order);
        assert_eq!(AvroSchema::parse(&schema.resolved_text(), &[]).unwrap().text(), schema.resolved_text());
        assert!(schema.resolved_text().contains(r#""name":"Line""#));
    }

    #[test]
    fn parse_rejects_invalid_schemas() {
        let field = |field: &str| format!(r#"{{"type":"record","name":"R","fields":[{{"name":"f",{field}}}]}}"#);
        for (text, reason) in [
            ("string".to_owned(), "not valid JSON"),
            (r#"{"type":"record","name":"1a","fields":[]}"#.to_owned(), "cannot begin with a digit"),
            (r#"{"type":"record","name":"a"}"#.to_owned(), "no list of \"fields\""),
            (r#"{"type":"enum","name":"a","symbols":["X","X"]}"#.to_owned(), "twice"),
            (r#"{"type":"enum","name":"a","symbols":["X"],"default":"Y"}"#.to_owned(), "not one of its symbols"),
            (r#"["int","int"]"#.to_owned(), "int twice"),
            (field(r#""type":"int","default":"1""#), "not a valid int"),
            (field(r#""type":["null","string"],"default":5"#), "union of null, string"),
            (field(r#""type":"Unknown""#), "field \"f\" of record R: type \"Unknown\" is not defined"),
        ] {
            let problem = AvroSchema::parse(&text, &[]).unwrap_err();
            assert!(problem.contains(reason), "{text}: {problem}");
        }
        assert!(AvroSchema::parse(&field(r#""type":["null","string"],"default":"x""#), &[]).is_ok());
    }

    #[test]
    fn recursive_record_round_trips() {
        let tree = r#"{"type":"record","name":"T","fields":[{"name":"next","type":["null","T"],"default":null}]}"#;
        assert_eq!(rewritten(tree), tree);
    }
}
