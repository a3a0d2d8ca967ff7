//! The built-in options that descriptors store as numbered fields.
//!
//! Custom options, whose names are in parentheses, only exist in a schema's text. The exception is Confluent's `Meta`,
//! which is also read from descriptors.

use super::file::{Constant, ProtoOption};
use super::text::quoted;
use super::tokens::{TokenKind, tokens};
use super::wire::{self, Reader, Value};

/// How the value of an option is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Bool,
    Text,
    /// An enum: the number of the first constant, and the constants' names.
    Names(u64, &'static [&'static str]),
}

/// The kind of element that an option applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionTarget {
    File,
    Message,
    Field,
    Enum,
    EnumValue,
    /// Services and methods.
    Service,
}

use Kind::{Bool, Names, Text};

/// The built-in options: target, name, field number and encoding.
const TABLE: &[(OptionTarget, &str, u32, Kind)] = &[
    (OptionTarget::File, "java_package", 1, Text),
    (OptionTarget::File, "java_outer_classname", 8, Text),
    (OptionTarget::File, "optimize_for", 9, Names(1, &["SPEED", "CODE_SIZE", "LITE_RUNTIME"])),
    (OptionTarget::File, "java_multiple_files", 10, Bool),
    (OptionTarget::File, "go_package", 11, Text),
    (OptionTarget::File, "cc_generic_services", 16, Bool),
    (OptionTarget::File, "java_generic_services", 17, Bool),
    (OptionTarget::File, "py_generic_services", 18, Bool),
    (OptionTarget::File, "java_generate_equals_and_hash", 20, Bool),
    (OptionTarget::File, "deprecated", 23, Bool),
    (OptionTarget::File, "java_string_check_utf8", 27, Bool),
    (OptionTarget::File, "cc_enable_arenas", 31, Bool),
    (OptionTarget::File, "objc_class_prefix", 36, Text),
    (OptionTarget::File, "csharp_namespace", 37, Text),
    (OptionTarget::File, "swift_prefix", 39, Text),
    (OptionTarget::File, "php_class_prefix", 40, Text),
    (OptionTarget::File, "php_namespace", 41, Text),
    (OptionTarget::File, "php_metadata_namespace", 44, Text),
    (OptionTarget::File, "ruby_package", 45, Text),
    (OptionTarget::Message, "message_set_wire_format", 1, Bool),
    (OptionTarget::Message, "no_standard_descriptor_accessor", 2, Bool),
    (OptionTarget::Message, "deprecated", 3, Bool),
    (OptionTarget::Message, "map_entry", 7, Bool),
    (OptionTarget::Field, "ctype", 1, Names(0, &["STRING", "CORD", "STRING_PIECE"])),
    (OptionTarget::Field, "packed", 2, Bool),
    (OptionTarget::Field, "deprecated", 3, Bool),
    (OptionTarget::Field, "lazy", 5, Bool),
    (OptionTarget::Field, "jstype", 6, Names(0, &["JS_NORMAL", "JS_STRING", "JS_NUMBER"])),
    (OptionTarget::Field, "weak", 10, Bool),
    (OptionTarget::Field, "unverified_lazy", 15, Bool),
    (OptionTarget::Field, "debug_redact", 16, Bool),
    (OptionTarget::Enum, "allow_alias", 2, Bool),
    (OptionTarget::Enum, "deprecated", 3, Bool),
    (OptionTarget::EnumValue, "deprecated", 1, Bool),
    (OptionTarget::Service, "deprecated", 33, Bool),
    (
        OptionTarget::Service,
        "idempotency_level",
        34,
        Names(0, &["IDEMPOTENCY_UNKNOWN", "NO_SIDE_EFFECTS", "IDEMPOTENT"]),
    ),
];

/// The editions features in field number order, each with its value names, numbered from 1.
const FEATURES: [(&str, &[&str]); 6] = [
    ("field_presence", &["EXPLICIT", "IMPLICIT", "LEGACY_REQUIRED"]),
    ("enum_type", &["OPEN", "CLOSED"]),
    ("repeated_field_encoding", &["PACKED", "EXPANDED"]),
    ("utf8_validation", &["", "VERIFY", "NONE"]),
    ("message_encoding", &["LENGTH_PREFIXED", "DELIMITED"]),
    ("json_format", &["ALLOW", "LEGACY_BEST_EFFORT"]),
];
/// The field number of Confluent's `Meta` option, which stores an element's tags and parameters.
const META: u32 = 1088;

/// The options of a target that have a message as their value.
struct ExtraOptions {
    /// The field number of the `features` option.
    features_number: u32,
    /// The name of Confluent's `Meta` option.
    meta_name: &'static str,
}

impl OptionTarget {
    fn extras(self) -> Option<ExtraOptions> {
        let (features_number, meta_name) = match self {
            OptionTarget::File => (50, "(confluent.file_meta)"),
            OptionTarget::Message => (12, "(confluent.message_meta)"),
            OptionTarget::Field => (21, "(confluent.field_meta)"),
            OptionTarget::Enum => (7, "(confluent.enum_meta)"),
            OptionTarget::EnumValue => (2, "(confluent.enum_value_meta)"),
            OptionTarget::Service => return None,
        };
        Some(ExtraOptions { features_number, meta_name })
    }
}

/// Returns the value of an editions feature, such as `field_presence`, if `options` set it.
pub fn feature<'a>(options: &'a [ProtoOption], name: &str) -> Option<&'a str> {
    options.iter().rev().find_map(|option| match (option.name.strip_prefix("features")?, &option.value) {
        (own, Constant::Word(word)) if own.strip_prefix('.') == Some(name) => Some(word.as_str()),
        ("", Constant::Message(inside)) => inside.split(' ').skip_while(|token| *token != name).nth(2),
        _ => None,
    })
}

/// Flattens the custom options into path-value pairs sorted by path, so that `(a).b = 1` and `(a) = { b: 1 }` compare
/// equal.
pub(super) fn custom(options: &[ProtoOption]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for option in options.iter().filter(|option| option.name.contains('(')) {
        let mut path = vec![option.name.replace("(.", "(")];
        let Constant::Message(inside) = &option.value else {
            found.push((path.concat(), option.value.to_string()));
            continue;
        };

        // Parser state: the current field name, whether each enclosing message is in a list, and the previous token.
        let mut name = String::new();
        let mut in_list = Vec::new();
        let mut previous = TokenKind::Sign(',');
        let mut is_list = false;
        let mut sign = "";
        for token in tokens(inside).unwrap_or_default() {
            let value = match &token.kind {
                TokenKind::Word(word) if !is_list && !matches!(previous, TokenKind::Sign(':' | '-')) => {
                    name = format!(".{word}");
                    None
                }
                TokenKind::Word(text) | TokenKind::Number(text) => Some(format!("{}{text}", std::mem::take(&mut sign))),
                TokenKind::Text(text) => Some(quoted(text)),
                TokenKind::Sign(mark) => {
                    match mark {
                        '{' | '<' => {
                            path.push(name.clone());
                            in_list.push(std::mem::take(&mut is_list));
                        }
                        '}' | '>' if path.len() > 1 => {
                            name = path.pop().unwrap_or_default();
                            is_list = in_list.pop().unwrap_or_default();
                        }
                        '[' => is_list = matches!(previous, TokenKind::Sign(':') | TokenKind::Word(_)),
                        ']' => is_list = false,
                        '-' => sign = "-",
                        _ => {}
                    }
                    None
                }
            };

            // The innermost eight path segments are enough to distinguish values.
            found.extend(value.map(|value| (path[path.len().saturating_sub(8)..].concat() + &name, value)));
            previous = token.kind;
        }
    }

    found.sort_by(|one, other| one.0.cmp(&other.0));
    found
}

/// Decodes Confluent's `Meta` into the text of a message literal.
fn decode_meta(bytes: &[u8]) -> Result<String, &'static str> {
    let mut parts = Vec::new();
    let mut params = Vec::new();
    let mut reader = Reader::new(bytes);
    while let Some(field) = reader.field()? {
        match field {
            (1, Value::Bytes(text)) => parts.push(format!("doc : {}", quoted(text))),
            (3, Value::Bytes(text)) => parts.push(format!("tags : {}", quoted(text))),
            (2, Value::Bytes(entry)) => {
                let mut pair = [&[][..]; 2];
                let mut entry = Reader::new(entry);
                while let Some(field) = entry.field()? {
                    if let (number @ (1 | 2), Value::Bytes(text)) = field {
                        pair[number as usize - 1] = text;
                    }
                }
                params.push(format!("params : {{ key : {} value : {} }}", quoted(pair[0]), quoted(pair[1])));
            }
            _ => {}
        }
    }

    // Sort map entries, which can arrive in any order.
    params.sort();
    Ok([parts, params].concat().join(" "))
}

/// Encodes the built-in options for a descriptor.
pub(super) fn encode(options: &[ProtoOption], target: OptionTarget) -> Vec<u8> {
    let mut out = Vec::new();
    for option in options {
        let known = TABLE.iter().find(|(owner, name, ..)| *owner == target && *name == option.name);
        match (known, &option.value) {
            (Some((_, _, number, Bool)), Constant::Word(word)) => {
                wire::put_number(&mut out, *number, u64::from(word == "true"));
            }
            (Some((_, _, number, Text)), Constant::Text(text)) => wire::put_bytes(&mut out, *number, text),
            (Some((_, _, number, Names(first, names))), Constant::Word(word)) => {
                if let Some(index) = names.iter().position(|name| name == word) {
                    wire::put_number(&mut out, *number, first + index as u64);
                }
            }
            _ => {}
        }
    }

    // Edition features form a nested message. Both its field numbers and its enum values start at 1.
    let mut features = Vec::new();
    for ((name, values), number) in FEATURES.iter().zip(1..) {
        if let Some(index) = feature(options, name).and_then(|word| values.iter().position(|value| *value == word)) {
            wire::put_number(&mut features, number, index as u64 + 1);
        }
    }
    if let Some(extras) = target.extras()
        && !features.is_empty()
    {
        wire::put_bytes(&mut out, extras.features_number, &features);
    }

    out
}

/// Decodes the known options in a descriptor, skipping all others.
pub(super) fn decode(bytes: &[u8], target: OptionTarget) -> Result<Vec<ProtoOption>, &'static str> {
    let mut options = Vec::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, value)) = reader.field()? {
        match (target.extras(), value) {
            (Some(extras), Value::Bytes(bytes)) if number == extras.features_number => {
                let mut reader = Reader::new(bytes);
                while let Some((number, value)) = reader.field()? {
                    if let (Some((name, values)), Value::Varint(value @ 1..=3)) =
                        (FEATURES.get(number as usize - 1), value)
                        && let Some(word) = values.get(value as usize - 1).filter(|word| !word.is_empty())
                    {
                        let value = Constant::Word((*word).to_owned());
                        options.push(ProtoOption { name: format!("features.{name}"), value });
                    }
                }
            }
            (Some(extras), Value::Bytes(bytes)) if number == META => {
                options.push(ProtoOption {
                    name: extras.meta_name.to_owned(),
                    value: Constant::Message(decode_meta(bytes)?),
                });
            }
            _ => {}
        }

        let known = TABLE.iter().find(|(owner, _, known, _)| *owner == target && *known == number);
        let Some((_, name, _, kind)) = known else { continue };
        let value = match (kind, value) {
            (Bool, Value::Varint(number)) => Constant::Word((number != 0).to_string()),
            (Text, Value::Bytes(text)) => Constant::Text(text.to_vec()),
            (Names(first, names), Value::Varint(number)) => {
                let index = usize::try_from(number.wrapping_sub(*first)).unwrap_or(usize::MAX);
                match names.get(index) {
                    Some(name) => Constant::Word((*name).to_owned()),
                    None => continue,
                }
            }
            _ => continue,
        };
        options.push(ProtoOption { name: (*name).to_owned(), value });
    }

    Ok(options)
}
