//! Parses a `FileDescriptorProto` into the `.proto` file that it describes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::descriptor::{EDITIONS, ENUM, GROUP, MESSAGE, json_name};
use super::file::{
    Constant, Enum, EnumValue, Extension, Field, FieldType, Import, ImportKind, Label, Message, Method, NumberRange,
    Oneof, ProtoFile, ProtoOption, Scalar, Service, Syntax,
};
use super::names::find_maps;
use super::options::{self, OptionTarget};
use super::wire::{self, Value};
use crate::error::SchemaParseError;

/// Maximum nesting depth of messages.
const MAX_DEPTH: usize = 32;

impl ProtoFile {
    /// Parses a base64-encoded descriptor. Returns `None` if `text` is not base64, which means that it is `.proto`
    /// source.
    pub fn from_base64(text: &str) -> Option<Result<ProtoFile, SchemaParseError>> {
        let bytes = STANDARD.decode(text.trim()).ok().filter(|bytes| !bytes.is_empty())?;
        Some(decode_file(&bytes).map_err(|problem| SchemaParseError(format!("the descriptor is invalid: {problem}"))))
    }
}

type Decoded<T> = Result<T, &'static str>;

fn text(bytes: &[u8]) -> Decoded<String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "a string is not UTF-8")
}

fn number(value: u64) -> i32 {
    // Protobuf truncates an oversized varint to its low 32 bits.
    value as i32
}

/// Decodes a `FileDescriptorProto`. The numbers are its field numbers in `descriptor.proto`.
fn decode_file(bytes: &[u8]) -> Decoded<ProtoFile> {
    let mut file = ProtoFile::default();
    let mut public = Vec::new();
    let mut weak = Vec::new();
    let mut edition = 0;
    let mut messages = Vec::new();
    for field in wire::fields(bytes) {
        match field? {
            (2, Value::Bytes(bytes)) => file.package = text(bytes)?,
            (3, Value::Bytes(bytes)) => file.imports.push(Import { path: text(bytes)?, kind: None }),
            (4, Value::Bytes(bytes)) => messages.push(bytes),
            (5, Value::Bytes(bytes)) => file.enums.push(decode_enum(bytes)?),
            (6, Value::Bytes(bytes)) => file.services.push(decode_service(bytes)?),
            (7, Value::Bytes(bytes)) => add_extension(&mut file.extensions, bytes)?,
            (8, Value::Bytes(bytes)) => file.options = options::decode(bytes, OptionTarget::File)?,
            (10, Value::Varint(index)) => public.push(index),
            (11, Value::Varint(index)) => weak.push(index),
            (12, Value::Bytes(b"proto3")) => file.syntax = Syntax::Proto3,
            (14, Value::Varint(number)) => edition = number,
            _ => {}
        }
    }

    if edition > 0 {
        let name = EDITIONS.iter().find(|(_, number)| *number == edition).map_or("2023", |(name, _)| name);
        file.syntax = Syntax::Edition(name.to_owned());
    }

    for (indexes, kind) in [(public, ImportKind::Public), (weak, ImportKind::Weak)] {
        for index in indexes {
            let import = usize::try_from(index).ok().and_then(|index| file.imports.get_mut(index));
            import.ok_or("an import is missing")?.kind = Some(kind);
        }
    }

    // Messages are decoded last, because they depend on the syntax, which may follow them on the wire.
    let has_labels = file.syntax == Syntax::Proto2;
    for bytes in messages {
        file.messages.push(decode_message(bytes, has_labels, 0)?);
    }
    Ok(file)
}

/// A field as stored in a descriptor.
struct RawField {
    field: Field,
    extendee: String,
    is_proto3_optional: bool,
}

/// Decodes a message descriptor. `has_labels` is whether the file's syntax requires a label on every field.
fn decode_message(bytes: &[u8], has_labels: bool, depth: usize) -> Decoded<Message> {
    if depth > MAX_DEPTH {
        return Err("messages are nested too deeply");
    }

    let mut message = Message::default();
    let mut fields = Vec::new();
    for field in wire::fields(bytes) {
        let (field, Value::Bytes(bytes)) = field? else { continue };
        match field {
            1 => message.name = text(bytes)?,
            2 => fields.push(decode_field(bytes)?),
            3 => message.messages.push(decode_message(bytes, has_labels, depth + 1)?),
            4 => message.enums.push(decode_enum(bytes)?),
            5 => message.extension_ranges.push(decode_exclusive_range(bytes)?),
            6 => add_extension(&mut message.extensions, bytes)?,
            7 => message.options = options::decode(bytes, OptionTarget::Message)?,
            8 => message.oneofs.push(decode_oneof(bytes)?),
            9 => message.reserved.push(decode_exclusive_range(bytes)?),
            10 => message.reserved_names.push(text(bytes)?),
            _ => {}
        }
    }

    for RawField { mut field, is_proto3_optional, .. } in fields {
        if is_proto3_optional {
            field.oneof = None;
        } else if field.oneof.is_some() || (!has_labels && field.label == Some(Label::Optional)) {
            // A descriptor gives every field a label, even if the source has none.
            field.label = None;
        }
        if field.oneof.is_some_and(|index| index >= message.oneofs.len()) {
            return Err("a oneof is missing");
        }
        message.fields.push(field);
    }
    message.check_size()?;

    // Records identify a message by its index, which counts map entry messages. The `map<K, V>` syntax hides the entry
    // message, so use it only if no index would change.
    let first_entry = message.messages.iter().position(Message::is_map_entry).unwrap_or(message.messages.len());
    if first_entry < message.messages.len() && message.messages[first_entry..].iter().all(Message::is_map_entry) {
        let mut mapped = message.clone();
        find_maps(&mut mapped);
        let map_count = mapped.fields.iter().filter(|field| matches!(field.kind, FieldType::Map(..))).count();
        if map_count == mapped.messages.len() - first_entry {
            mapped.messages.truncate(first_entry);
            message = mapped;
        }
    }

    // Drop the synthetic `oneof`s of proto3 `optional` fields.
    let is_used = |index: usize| message.fields.iter().any(|field| field.oneof == Some(index));
    let oneof_count = (0..message.oneofs.len()).rev().find(|index| is_used(*index)).map_or(0, |index| index + 1);
    message.oneofs.truncate(oneof_count);
    Ok(message)
}

fn decode_oneof(bytes: &[u8]) -> Decoded<Oneof> {
    let mut oneof = Oneof::default();
    for field in wire::fields(bytes) {
        if let (1, Value::Bytes(bytes)) = field? {
            oneof.name = text(bytes)?;
        }
    }
    Ok(oneof)
}

/// Decodes a range whose end is exclusive, as a message's ranges are.
fn decode_exclusive_range(bytes: &[u8]) -> Decoded<NumberRange> {
    decode_range(bytes).map(|range| NumberRange { last: range.last.saturating_sub(1), ..range })
}

fn decode_range(bytes: &[u8]) -> Decoded<NumberRange> {
    let mut range = NumberRange { first: 0, last: 0 };
    for field in wire::fields(bytes) {
        match field? {
            (1, Value::Varint(start)) => range.first = number(start),
            (2, Value::Varint(end)) => range.last = number(end),
            _ => {}
        }
    }
    Ok(range)
}

/// Decodes a `FieldDescriptorProto`. The numbers are its field numbers in `descriptor.proto`.
fn decode_field(bytes: &[u8]) -> Decoded<RawField> {
    let mut code = 0;
    let mut type_name = String::new();
    let field = Field::new("", 0, Some(Label::Optional), FieldType::Scalar(Scalar::Int32));
    let mut raw = RawField { field, extendee: String::new(), is_proto3_optional: false };
    // `default` and `json_name` are options in source text, but ordinary fields in a descriptor.
    let mut pseudo_options = Vec::new();

    for field in wire::fields(bytes) {
        match field? {
            (1, Value::Bytes(bytes)) => raw.field.name = text(bytes)?,
            (2, Value::Bytes(bytes)) => raw.extendee = text(bytes)?,
            (3, Value::Varint(value)) => raw.field.number = number(value),
            (4, Value::Varint(label)) => {
                raw.field.label = Some(match label {
                    2 => Label::Required,
                    3 => Label::Repeated,
                    _ => Label::Optional,
                });
            }
            (5, Value::Varint(kind)) => code = kind,
            (6, Value::Bytes(bytes)) => type_name = text(bytes)?,
            (7, Value::Bytes(bytes)) => pseudo_options.push(("default", bytes)),
            (8, Value::Bytes(bytes)) => raw.field.options = options::decode(bytes, OptionTarget::Field)?,
            (9, Value::Varint(index)) => raw.field.oneof = usize::try_from(index).ok(),
            (10, Value::Bytes(bytes)) => pseudo_options.push(("json_name", bytes)),
            (17, Value::Varint(is_proto3_optional)) => raw.is_proto3_optional = is_proto3_optional != 0,
            _ => {}
        }
    }

    raw.field.kind = match code {
        GROUP => FieldType::Group(type_name.rsplit('.').next().unwrap_or_default().to_owned()),
        MESSAGE | ENUM => FieldType::Named(type_name),
        code => FieldType::Scalar(Scalar::from_code(code).ok_or("a field has an unknown type")?),
    };

    let is_text = matches!(raw.field.kind, FieldType::Scalar(Scalar::String | Scalar::Bytes));
    for (name, value) in pseudo_options {
        if name == "json_name" && value == json_name(&raw.field.name).as_bytes() {
            // `protoc` always fills in the default JSON name.
            continue;
        }
        let value =
            if name == "json_name" || is_text { Constant::Text(value.to_vec()) } else { Constant::Word(text(value)?) };
        raw.field.options.push(ProtoOption { name: name.to_owned(), value });
    }
    Ok(raw)
}

fn add_extension(extensions: &mut Vec<Extension>, bytes: &[u8]) -> Decoded<()> {
    let RawField { field, extendee, .. } = decode_field(bytes)?;
    match extensions.last_mut().filter(|last| last.extendee == extendee) {
        Some(last) => last.fields.push(field),
        None => extensions.push(Extension { extendee, fields: vec![field] }),
    }
    Ok(())
}

/// Decodes an `EnumDescriptorProto`. The numbers are its field numbers in `descriptor.proto`.
fn decode_enum(bytes: &[u8]) -> Decoded<Enum> {
    let mut enum_def = Enum::default();
    for field in wire::fields(bytes) {
        let (field, Value::Bytes(bytes)) = field? else { continue };
        match field {
            1 => enum_def.name = text(bytes)?,
            2 => enum_def.values.push(decode_enum_value(bytes)?),
            3 => enum_def.options = options::decode(bytes, OptionTarget::Enum)?,
            4 => enum_def.reserved.push(decode_range(bytes)?),
            5 => enum_def.reserved_names.push(text(bytes)?),
            _ => {}
        }
    }
    Ok(enum_def)
}

fn decode_enum_value(bytes: &[u8]) -> Decoded<EnumValue> {
    let mut constant = EnumValue::default();
    for field in wire::fields(bytes) {
        match field? {
            (1, Value::Bytes(bytes)) => constant.name = text(bytes)?,
            (2, Value::Varint(value)) => constant.number = number(value),
            (3, Value::Bytes(bytes)) => constant.options = options::decode(bytes, OptionTarget::EnumValue)?,
            _ => {}
        }
    }
    Ok(constant)
}

fn decode_service(bytes: &[u8]) -> Decoded<Service> {
    let mut service = Service::default();
    for field in wire::fields(bytes) {
        let (field, Value::Bytes(bytes)) = field? else { continue };
        match field {
            1 => service.name = text(bytes)?,
            2 => service.methods.push(decode_method(bytes)?),
            3 => service.options = options::decode(bytes, OptionTarget::Service)?,
            _ => {}
        }
    }
    Ok(service)
}

/// Decodes a `MethodDescriptorProto`. The numbers are its field numbers in `descriptor.proto`.
fn decode_method(bytes: &[u8]) -> Decoded<Method> {
    let mut method = Method::default();
    for field in wire::fields(bytes) {
        match field? {
            (1, Value::Bytes(bytes)) => method.name = text(bytes)?,
            (2, Value::Bytes(bytes)) => method.request.type_name = text(bytes)?,
            (3, Value::Bytes(bytes)) => method.response.type_name = text(bytes)?,
            (4, Value::Bytes(bytes)) => method.options = options::decode(bytes, OptionTarget::Service)?,
            (5, Value::Varint(is_stream)) => method.request.is_stream = is_stream != 0,
            (6, Value::Varint(is_stream)) => method.response.is_stream = is_stream != 0,
            _ => {}
        }
    }
    Ok(method)
}
