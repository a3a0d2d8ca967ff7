//! Serializes a `.proto` file as a `FileDescriptorProto`. Confluent's Python serializer registers schemas in this form
//! and its deserializer requests them in this form, both base64-encoded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::file::{
    Constant, Enum, Field, FieldType, ImportKind, Label, Message, NumberRange, ProtoOption, Scalar, Service, Syntax,
};
use super::names::{ProtoSchema, ResolvedType, full};
use super::options::{self, OptionTarget};
use super::wire::{put_bytes, put_number};

/// The descriptor type codes for non-scalar fields.
pub(super) const GROUP: u64 = 10;
pub(super) const MESSAGE: u64 = 11;
pub(super) const ENUM: u64 = 14;
/// Each edition's name and its number in a descriptor.
pub(super) const EDITIONS: [(&str, u64); 3] = [("2023", 1000), ("2024", 1001), ("2026", 1002)];

impl ProtoSchema {
    /// Returns the file as a base64-encoded descriptor.
    pub fn serialized(&self) -> String {
        STANDARD.encode(self.descriptor())
    }

    /// Returns the file as a descriptor.
    /// The numbers are the field numbers of `FileDescriptorProto` in `descriptor.proto`.
    pub fn descriptor(&self) -> Vec<u8> {
        let file = self.file();
        let mut out = Vec::new();
        put_bytes(&mut out, 1, b"default");
        if !file.package.is_empty() {
            put_bytes(&mut out, 2, file.package.as_bytes());
        }
        for import in &file.imports {
            put_bytes(&mut out, 3, import.path.as_bytes());
        }

        let writer = Writer { schema: self, is_proto3: file.syntax == Syntax::Proto3 };
        for message in &file.messages {
            put_bytes(&mut out, 4, &writer.message(message, &full(&file.package, &message.name)));
        }
        for enum_def in &file.enums {
            put_bytes(&mut out, 5, &enum_type(enum_def));
        }
        for service in &file.services {
            put_bytes(&mut out, 6, &writer.service(service));
        }
        for extension in &file.extensions {
            for field in &extension.fields {
                put_bytes(&mut out, 7, &writer.field(field, &file.package, Some(&extension.extendee), None));
            }
        }

        put_options(&mut out, 8, &file.options, OptionTarget::File);
        for (index, import) in file.imports.iter().enumerate() {
            match import.kind {
                Some(ImportKind::Public) => put_number(&mut out, 10, index as u64),
                Some(ImportKind::Weak) => put_number(&mut out, 11, index as u64),
                None => {}
            }
        }

        match &file.syntax {
            Syntax::Proto2 => {}
            Syntax::Proto3 => put_bytes(&mut out, 12, b"proto3"),
            Syntax::Edition(edition) => {
                put_bytes(&mut out, 12, b"editions");
                let number = EDITIONS.iter().find(|(name, _)| name == edition).map_or(1000, |(_, number)| *number);
                put_number(&mut out, 14, number);
            }
        }

        out
    }
}

fn put_options(out: &mut Vec<u8>, number: u32, options: &[ProtoOption], owner: OptionTarget) {
    let encoded = options::encode(options, owner);
    if !encoded.is_empty() {
        put_bytes(out, number, &encoded);
    }
}

struct Writer<'a> {
    schema: &'a ProtoSchema,
    is_proto3: bool,
}

impl Writer<'_> {
    /// Returns the descriptor of a message, whose full name is `scope`.
    /// The numbers are the field numbers of `DescriptorProto`, whose ranges have exclusive ends.
    fn message(&self, message: &Message, scope: &str) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, 1, message.name.as_bytes());

        // In proto3, each explicitly `optional` field gets a synthetic `oneof`, placed after the real ones.
        let mut synthetic_oneofs = Vec::new();
        for field in &message.fields {
            let is_synthetic = self.is_proto3 && field.label == Some(Label::Optional);
            let synthetic_oneof = is_synthetic.then(|| {
                synthetic_oneofs.push(format!("_{}", field.name));
                message.oneofs.len() + synthetic_oneofs.len() - 1
            });
            put_bytes(&mut out, 2, &self.field(field, scope, None, synthetic_oneof));
        }

        for nested in &message.messages {
            put_bytes(&mut out, 3, &self.message(nested, &full(scope, &nested.name)));
        }
        for field in &message.fields {
            if let FieldType::Map(key, value) = &field.kind
                && self.schema.get(&full(scope, &entry_name(&field.name))).is_none()
            {
                put_bytes(&mut out, 3, &self.map_entry(field, *key, value, scope));
            }
        }
        for enum_def in &message.enums {
            put_bytes(&mut out, 4, &enum_type(enum_def));
        }

        for NumberRange { first, last } in &message.extension_ranges {
            put_bytes(&mut out, 5, &range(*first, last.saturating_add(1)));
        }
        for extension in &message.extensions {
            for field in &extension.fields {
                put_bytes(&mut out, 6, &self.field(field, scope, Some(&extension.extendee), None));
            }
        }

        put_options(&mut out, 7, &message.options, OptionTarget::Message);
        let names = message.oneofs.iter().map(|oneof| oneof.name.clone()).chain(synthetic_oneofs);
        for name in names {
            let mut oneof = Vec::new();
            put_bytes(&mut oneof, 1, name.as_bytes());
            put_bytes(&mut out, 8, &oneof);
        }

        for NumberRange { first, last } in &message.reserved {
            put_bytes(&mut out, 9, &range(*first, last.saturating_add(1)));
        }
        for name in &message.reserved_names {
            put_bytes(&mut out, 10, name.as_bytes());
        }

        out
    }

    fn map_entry(&self, field: &Field, key: Scalar, value: &FieldType, scope: &str) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, 1, entry_name(&field.name).as_bytes());
        put_bytes(&mut out, 2, &self.field(&Field::new("key", 1, None, FieldType::Scalar(key)), scope, None, None));
        put_bytes(&mut out, 2, &self.field(&Field::new("value", 2, None, value.clone()), scope, None, None));
        put_bytes(&mut out, 7, &[7 << 3, 1]);
        out
    }

    /// Encodes a `FieldDescriptorProto`, using its field numbers in `descriptor.proto`. `extendee` is set for an
    /// extension, and `synthetic_oneof` is the index of a proto3 `optional` field's synthetic `oneof`.
    fn field(&self, field: &Field, scope: &str, extendee: Option<&String>, synthetic_oneof: Option<usize>) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, 1, field.name.as_bytes());
        if let Some(name) = extendee {
            put_bytes(&mut out, 2, self.qualified_name(name, scope).as_bytes());
        }
        put_number(&mut out, 3, u64::from(field.number.unsigned_abs()));

        let is_map = matches!(field.kind, FieldType::Map(..));
        let label = match field.label {
            Some(Label::Repeated) => 3,
            _ if is_map => 3,
            Some(Label::Required) => 2,
            _ => 1,
        };
        put_number(&mut out, 4, label);

        let (kind, name) = match &field.kind {
            FieldType::Scalar(scalar) => (scalar.code(), None),
            FieldType::Map(..) => (MESSAGE, Some(format!(".{}", full(scope, &entry_name(&field.name))))),
            FieldType::Group(name) => (GROUP, Some(self.qualified_name(name, scope))),
            FieldType::Named(name) => {
                let full = self.qualified_name(name, scope);
                // A qualified name starts with a dot, which the lookup does not expect.
                let is_enum = matches!(self.schema.get(&full[1..]), Some(ResolvedType::Enum(_)));
                (if is_enum { ENUM } else { MESSAGE }, Some(full))
            }
        };
        put_number(&mut out, 5, kind);
        if let Some(name) = name {
            put_bytes(&mut out, 6, name.as_bytes());
        }

        for option in &field.options {
            let text = match &option.value {
                Constant::Text(text) => text.clone(),
                other => other.to_string().into_bytes(),
            };
            match option.name.as_str() {
                "default" => put_bytes(&mut out, 7, &text),
                "json_name" => put_bytes(&mut out, 10, &text),
                _ => {}
            }
        }

        put_options(&mut out, 8, &field.options, OptionTarget::Field);
        if let Some(index) = field.oneof.or(synthetic_oneof) {
            put_number(&mut out, 9, index as u64);
        }
        if synthetic_oneof.is_some() {
            // Set `proto3_optional`.
            put_number(&mut out, 17, 1);
        }

        out
    }

    /// Returns a type's fully qualified name, with a leading dot.
    fn qualified_name(&self, name: &str, scope: &str) -> String {
        let known = self.schema.resolve(name, scope);
        format!(".{}", known.unwrap_or(name).trim_start_matches('.'))
    }

    /// Encodes a `ServiceDescriptorProto` and its methods, using their field numbers in `descriptor.proto`.
    fn service(&self, service: &Service) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, 1, service.name.as_bytes());

        for method in &service.methods {
            let mut encoded = Vec::new();
            let package = &self.schema.file().package;
            put_bytes(&mut encoded, 1, method.name.as_bytes());
            put_bytes(&mut encoded, 2, self.qualified_name(&method.request.type_name, package).as_bytes());
            put_bytes(&mut encoded, 3, self.qualified_name(&method.response.type_name, package).as_bytes());
            put_options(&mut encoded, 4, &method.options, OptionTarget::Service);
            for (number, is_stream) in [(5, method.request.is_stream), (6, method.response.is_stream)] {
                if is_stream {
                    put_number(&mut encoded, number, 1);
                }
            }
            put_bytes(&mut out, 2, &encoded);
        }

        put_options(&mut out, 3, &service.options, OptionTarget::Service);
        out
    }
}

/// Returns the name of the entry message for a map field.
pub(super) fn entry_name(field: &str) -> String {
    json_name(&format!("_{field}")) + "Entry"
}

fn range(start: i32, end: i32) -> Vec<u8> {
    let mut out = Vec::new();
    // Sign-extend, because negative enum numbers are encoded as ten-byte varints.
    put_number(&mut out, 1, i64::from(start) as u64);
    put_number(&mut out, 2, i64::from(end) as u64);
    out
}

/// Encodes an `EnumDescriptorProto`, using its field numbers in `descriptor.proto`. Unlike a message's, its reserved
/// ranges have inclusive ends.
fn enum_type(enum_def: &Enum) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, enum_def.name.as_bytes());
    for value in &enum_def.values {
        let mut encoded = Vec::new();
        put_bytes(&mut encoded, 1, value.name.as_bytes());
        put_number(&mut encoded, 2, i64::from(value.number) as u64);
        put_options(&mut encoded, 3, &value.options, OptionTarget::EnumValue);
        put_bytes(&mut out, 2, &encoded);
    }
    put_options(&mut out, 3, &enum_def.options, OptionTarget::Enum);
    enum_def.reserved.iter().for_each(|NumberRange { first, last }| put_bytes(&mut out, 4, &range(*first, *last)));
    enum_def.reserved_names.iter().for_each(|name| put_bytes(&mut out, 5, name.as_bytes()));
    out
}

/// Returns a field's default JSON name.
pub fn json_name(field: &str) -> String {
    let mut name = String::new();
    let mut is_first = false;
    for c in field.chars() {
        match c {
            '_' => is_first = true,
            c if std::mem::take(&mut is_first) => name.push(c.to_ascii_uppercase()),
            c => name.push(c),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::ProtoFile;

    /// Round-trips a file through a descriptor, and returns its text.
    fn round_trip(text: &str) -> String {
        let schema = ProtoSchema::parse(text, &[]).unwrap();
        ProtoSchema::parse(&schema.serialized(), &[]).unwrap().text(false)
    }

    #[test]
    fn proto3_file_round_trips_through_descriptor() {
        let text = r#"syntax = "proto3";
package shop;

import "google/protobuf/timestamp.proto";

option go_package = "x/y";
option optimize_for = SPEED;

message Order {
  option deprecated = true;
  reserved 4, 10 to max;
  reserved "old";
  int64 id = 1 [jstype = JS_STRING, json_name = "ID"];
  map<string, .shop.Order.Line> by_name = 2;
  oneof paid {
    string card = 5;
    .google.protobuf.Timestamp cash = 6;
  }
  optional string note = 7;
  repeated .shop.Status states = 8;
  message Line {
    int32 n = 1;
  }
}

enum Status {
  option allow_alias = true;
  reserved -5 to -2;
  UNKNOWN = 0;
  NONE = 0 [deprecated = true];
  LOST = -1;
}

service Orders {
  rpc Get (.shop.Order) returns (stream .shop.Order);
}
"#;
        assert_eq!(round_trip(text), text);
    }

    #[test]
    fn proto2_file_round_trips_through_descriptor() {
        let text = "syntax = \"proto2\";\n\nmessage A {\n  extensions 100 to 200;\n  required int32 a = 1 [default = 5];\n  \
                    optional string b = 2 [default = \"x\"];\n  repeated group Part = 3 {\n    optional string name = 1;\n  }\n}\n\
                    extend .A {\n  optional string more = 100;\n}\n";
        assert_eq!(round_trip(text), text);
    }

    #[test]
    fn truncated_descriptor_does_not_panic() {
        assert!(ProtoFile::from_base64("syntax = \"proto3\";").is_none());
        let whole = ProtoSchema::parse("syntax = \"proto3\"; message A { int32 a = 1; }", &[]).unwrap().descriptor();
        for cut in 1..whole.len() {
            let text = STANDARD.encode(&whole[..cut]);
            // Some prefixes are valid descriptors themselves.
            let _ = ProtoFile::from_base64(&text).unwrap();
        }
        assert!(ProtoFile::from_base64(&STANDARD.encode([0x22, 9])).unwrap().is_err());
    }
}
