//! Tests for decoding Avro and Protobuf values into columns and JSON.

use std::fmt::Write as _;

use arrow_array::Array;
use proptest::prelude::*;
use strandline_registry::framing::{self, FramedPayload};
use strandline_registry::{ParsedSchema, SchemaType};

use super::catalog::ColumnForm;
use super::*;

fn parsed(kind: SchemaType, text: &str) -> ParsedSchema {
    ParsedSchema::parse(kind, text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Wraps `data` as a payload whose schema ID is in a header instead of a prefix.
fn framed(data: &[u8]) -> FramedPayload<'_> {
    framing::split(data, Some(b"\x01a GUID of 16 byt\0")).unwrap().1
}

const AVRO: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},
    {"name":"note","type":["null","string"]},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":6,"scale":2}},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","DONE"]}},
    {"name":"tags","type":{"type":"array","items":"string"}},
    {"name":"sizes","type":{"type":"map","values":"double"}},
    {"name":"either","type":["int","boolean"]},
    {"name":"next","type":["null","Order"]}]}"#;

const PROTO: &str = r#"syntax = "proto3";
message Order {
  int64 id = 1; optional string note = 2; State state = 3; repeated sint32 sizes = 4; map<string, Order> parts = 5;
  oneof paid { double cash = 6; bytes card = 7; }
  message Empty {} Empty empty = 8; fixed32 code = 9; repeated string tags = 300;
}
enum State { NEW = 0; DONE = 1; }"#;

#[test]
fn avro_renders_as_json() {
    // 3, "hi", -1.50, DONE, ["a", "b"], {"x": 1.5}, true, null
    let bytes = b"\x06\x02\x04hi\x04\xff\x6a\x02\x04\x02a\x02b\x00\x02\x02x\0\0\0\0\0\0\xf8\x3f\x00\x02\x01\x00";
    let schema = parsed(SchemaType::Avro, AVRO);
    let expected = r#"{"id":3,"note":"hi","price":-1.50,"state":"DONE","tags":["a","b"],"sizes":{"x":1.5},"either":true,"next":null}"#;
    assert_eq!(json_text(&schema, framed(bytes)).unwrap(), expected);
    assert_eq!(single(&schema, framed(bytes)).unwrap().unwrap().len(), 1);
    for end in 0..bytes.len() {
        assert!(single(&schema, framed(&bytes[..end])).is_err(), "{end}");
    }
}

#[test]
fn protobuf_renders_as_json() {
    let schema = parsed(SchemaType::Protobuf, PROTO);
    let bytes = b"\x08\x03\x18\x01\x22\x02\x01\x02\x2a\x07\x0a\x01a\x12\x02\x08\x05\x42\x00\x4d\x01\0\0\0\xe2\x12\x01t";
    let expected = r#"{"id":3,"state":"DONE","sizes":[-1,1],"parts":{"a":{"id":5}},"empty":{},"code":1,"tags":["t"]}"#;
    let value = [b"\0\0\0\0\x01\0", &bytes[..]].concat();
    let framed = framing::split(&value, None).unwrap().1;
    assert_eq!(json_text(&schema, framed).unwrap(), expected);
    assert_eq!(single(&schema, framed).unwrap().unwrap().len(), 1);
}

#[test]
fn nested_types_do_not_expand_exponentially() {
    // Each message has two fields of the next type, so full expansion would need 2^60 columns.
    let mut text = "syntax = \"proto3\";".to_owned();
    for level in 0..60 {
        let next = level + 1;
        write!(text, " message M{level} {{ M{next} a = 1; M{next} b = 2; }}").unwrap();
    }
    let schema = parsed(SchemaType::Protobuf, &format!("{text} message M60 {{ int32 id = 1; }}"));
    let columns = columns::columns(&schema, &[], ColumnForm::Value).unwrap();
    assert_eq!(columns.len(), 2);
}

proptest! {
    /// Corrupt input never panics. It either fails or decodes to exactly one row.
    #[test]
    fn arbitrary_bytes_decode_or_fail_without_panic(data in prop::collection::vec(any::<u8>(), 0..60), small in any::<bool>()) {
        // Small bytes are more likely to be valid lengths and branch indexes.
        let data: Vec<u8> = data.into_iter().map(|byte| if small { byte % 8 } else { byte }).collect();
        // Column decoding skips the contents of an empty message, so it would miss corruption that JSON rendering
        // reports.
        let proto = PROTO.replace("Empty {}", "Empty { int32 one = 1; }");
        for (kind, text) in [(SchemaType::Avro, AVRO), (SchemaType::Protobuf, &proto)] {
            let schema = parsed(kind, text);
            if let Ok(row) = single(&schema, framed(&data)) {
                prop_assert_eq!(row.unwrap().len(), 1);
                prop_assert!(json_text(&schema, framed(&data)).is_ok());
            }
        }
    }
}
