//! Prints a `.proto` file deterministically.

use std::collections::HashMap;
use std::fmt::{self, Write};

use super::file::{
    Constant, Enum, Extension, Field, FieldType, ImportKind, Message, MethodMessage, ProtoFile, ProtoOption, Service,
    Syntax,
};

impl ProtoFile {
    /// Returns the text of the file.
    pub fn text(&self) -> String {
        let mut writer = Writer { text: String::new(), depth: 0 };
        // Writing to a String cannot fail.
        let _ = writer.file(self);
        writer.text
    }

    /// Returns the file in normalized order: fields and enum constants by number, imports by path, and file and message
    /// options by name.
    pub fn normalized(mut self) -> ProtoFile {
        self.imports.sort();
        self.imports.dedup();
        self.options.sort_by(|a, b| a.name.cmp(&b.name));
        self.messages.iter_mut().for_each(normalize);
        self.enums.iter_mut().for_each(|enum_def| enum_def.values.sort_by_key(|value| value.number));
        self
    }
}

fn normalize(message: &mut Message) {
    // Keep a `oneof`'s fields together, at the position of its lowest field number.
    let first = |oneof: usize| {
        message.fields.iter().filter(|field| field.oneof == Some(oneof)).map(|field| field.number).min().unwrap_or(0)
    };
    let firsts: Vec<i32> = (0..message.oneofs.len()).map(first).collect();
    message.fields.sort_by_key(|field| (field.oneof.map_or(field.number, |oneof| firsts[oneof]), field.number));
    message.options.sort_by(|a, b| a.name.cmp(&b.name));
    message.messages.iter_mut().for_each(normalize);
    message.enums.iter_mut().for_each(|enum_def| enum_def.values.sort_by_key(|value| value.number));
}

struct Writer {
    text: String,
    depth: usize,
}

/// Tracks which of a file's or message's nested messages and extensions have been printed.
struct Inner<'a> {
    messages: &'a [Message],
    extensions: &'a [Extension],
    /// Maps the index of each group's message to the index of the extension that contains the group, if any.
    groups: HashMap<usize, Option<usize>>,
    /// Maps each group field's address to its message index. A message is the body of at most one field.
    group_bodies: HashMap<*const Field, usize>,
    is_written: Vec<bool>,
    /// The index of the next message to print.
    next_message: usize,
}

impl<'a> Inner<'a> {
    /// Matches each group field to the message that is its body, so that the body is printed inline with the field.
    fn new(messages: &'a [Message], fields: &'a [Field], extensions: &'a [Extension]) -> Inner<'a> {
        let mut by_name: HashMap<&String, usize> = messages.iter().map(|message| &message.name).zip(0..).collect();
        let added =
            extensions.iter().zip(0..).flat_map(|(block, at)| block.fields.iter().map(move |field| (field, Some(at))));

        let mut groups = HashMap::new();
        let mut bodies = HashMap::new();
        for (field, extension) in fields.iter().map(|field| (field, None)).chain(added) {
            if let FieldType::Group(name) = &field.kind
                && let Some(index) = by_name.remove(name)
            {
                groups.insert(index, extension);
                bodies.insert(std::ptr::from_ref(field), index);
            }
        }

        Inner {
            messages,
            extensions,
            groups,
            group_bodies: bodies,
            is_written: vec![false; extensions.len()],
            next_message: 0,
        }
    }

    /// Returns the index of a field's message, if the field is a group.
    fn group(&self, field: &Field) -> Option<usize> {
        self.group_bodies.get(&std::ptr::from_ref(field)).copied()
    }
}

impl Writer {
    /// Starts an indented line.
    fn line(&mut self) -> &mut String {
        self.text.extend(std::iter::repeat_n("  ", self.depth));
        &mut self.text
    }

    fn doc(&mut self, doc: &str) -> fmt::Result {
        for line in doc.lines() {
            writeln!(self.line(), "{}", format!("// {line}").trim_end())?;
        }
        Ok(())
    }

    fn open(&mut self, doc: &str, head: &str) -> fmt::Result {
        self.doc(doc)?;
        writeln!(self.line(), "{head} {{")?;
        self.depth += 1;
        Ok(())
    }

    fn close(&mut self) -> fmt::Result {
        self.depth -= 1;
        writeln!(self.line(), "}}")
    }

    fn file(&mut self, file: &ProtoFile) -> fmt::Result {
        match &file.syntax {
            Syntax::Proto2 => writeln!(self.text, "syntax = \"proto2\";")?,
            Syntax::Proto3 => writeln!(self.text, "syntax = \"proto3\";")?,
            Syntax::Edition(edition) => writeln!(self.text, "edition = {};", quoted(edition.as_bytes()))?,
        }
        if !file.package.is_empty() {
            writeln!(self.text, "package {};", file.package)?;
        }

        if !file.imports.is_empty() {
            self.text.push('\n');
        }
        for import in &file.imports {
            let kind = match import.kind {
                Some(ImportKind::Public) => "public ",
                Some(ImportKind::Weak) => "weak ",
                None => "",
            };
            writeln!(self.text, "import {kind}{};", quoted(import.path.as_bytes()))?;
        }

        if !file.options.is_empty() {
            self.text.push('\n');
        }
        self.options(&file.options)?;

        let mut inner = Inner::new(&file.messages, &[], &file.extensions);
        self.messages_before(file.messages.len(), &mut inner)?;
        for enum_def in &file.enums {
            self.text.push('\n');
            self.enum_type(enum_def)?;
        }
        self.other_extensions(&inner)?;
        for service in &file.services {
            self.text.push('\n');
            self.service(service)?;
        }

        Ok(())
    }

    fn options(&mut self, options: &[ProtoOption]) -> fmt::Result {
        for option in options {
            writeln!(self.line(), "option {} = {};", option.name, option.value)?;
        }
        Ok(())
    }

    fn message(&mut self, message: &Message) -> fmt::Result {
        self.open(&message.doc, &format!("message {}", message.name))?;
        self.message_body(message)?;
        self.close()
    }

    fn message_body(&mut self, message: &Message) -> fmt::Result {
        self.options(&message.options)?;
        let max_field_number = (1 << 29) - 1;
        self.reserved(&message.reserved, &message.reserved_names, max_field_number)?;

        let mut next = 0;
        // Ranges that share options are printed in one statement.
        let mut with_options = message.range_options.iter().peekable();
        while next < message.extension_ranges.len() {
            let with_shared_options = with_options.next_if(|(indexes, _)| indexes.start == next);
            let (end, options) = with_shared_options
                .map_or((next + 1, String::new()), |(indexes, shared_options)| (indexes.end, inline(shared_options)));
            let ranges = message.extension_ranges[next..end].iter().map(|bounds| range(*bounds, max_field_number));
            writeln!(self.line(), "extensions {}{options};", ranges.collect::<Vec<_>>().join(", "))?;
            next = end;
        }

        let mut inner = Inner::new(&message.messages, &message.fields, &message.extensions);
        let mut written = vec![false; message.oneofs.len()];
        for field in &message.fields {
            // A `oneof` is printed whole, at its first field.
            if field.oneof.is_some_and(|index| std::mem::replace(&mut written[index], true)) {
                continue;
            }
            let group = match field.oneof {
                Some(_) => {
                    let mut members = message.fields.iter().filter(|member| member.oneof == field.oneof);
                    members.find_map(|member| inner.group(member))
                }
                None => inner.group(field),
            };
            // A group declares a message, so first print the messages that precede it, to preserve their indexes.
            self.messages_before(group.unwrap_or(0), &mut inner)?;
            match field.oneof {
                Some(index) => self.oneof(message, index, &inner)?,
                None => self.field(field, &inner)?,
            }
        }

        self.messages_before(message.messages.len(), &mut inner)?;
        for enum_def in &message.enums {
            self.enum_type(enum_def)?;
        }
        self.other_extensions(&inner)
    }

    /// Prints the remaining messages before index `end`. Records identify a message by its index, and groups count as
    /// messages, so the order must be preserved.
    fn messages_before(&mut self, end: usize, inner: &mut Inner<'_>) -> fmt::Result {
        while inner.next_message < end {
            let message = &inner.messages[inner.next_message];
            match inner.groups.get(&inner.next_message) {
                // This is the body of a group in an `extend` block, so print that block here.
                Some(Some(extension)) if !inner.is_written[*extension] => {
                    inner.is_written[*extension] = true;
                    self.extension(&inner.extensions[*extension], inner)?;
                }
                // Any other group body is printed with its field.
                Some(_) => {}
                None => {
                    if self.depth == 0 {
                        self.text.push('\n');
                    }
                    self.message(message)?;
                }
            }
            inner.next_message += 1;
        }
        Ok(())
    }

    fn oneof(&mut self, message: &Message, index: usize, inner: &Inner<'_>) -> fmt::Result {
        let oneof = &message.oneofs[index];
        self.open(&oneof.doc, &format!("oneof {}", oneof.name))?;
        self.options(&oneof.options)?;
        for field in message.fields.iter().filter(|field| field.oneof == Some(index)) {
            self.field(field, inner)?;
        }
        self.close()
    }

    fn field(&mut self, field: &Field, inner: &Inner<'_>) -> fmt::Result {
        self.doc(&field.doc)?;
        let label = field.label.map(|label| format!("{} ", label.word())).unwrap_or_default();
        let Field { name, number, kind, options, .. } = field;
        let options = inline(options);
        if let FieldType::Group(group) = kind
            && let Some(body) = inner.group(field).map(|index| &inner.messages[index])
        {
            writeln!(self.line(), "{label}group {group} = {number}{options} {{")?;
            self.depth += 1;
            self.message_body(body)?;
            return self.close();
        }
        writeln!(self.line(), "{label}{kind} {name} = {number}{options};")
    }

    fn reserved(&mut self, ranges: &[(i32, i32)], names: &[String], max: i32) -> fmt::Result {
        if !ranges.is_empty() {
            let ranges: Vec<String> = ranges.iter().map(|one| range(*one, max)).collect();
            writeln!(self.line(), "reserved {};", ranges.join(", "))?;
        }
        if !names.is_empty() {
            let names: Vec<String> = names.iter().map(|name| quoted(name.as_bytes())).collect();
            writeln!(self.line(), "reserved {};", names.join(", "))?;
        }
        Ok(())
    }

    fn enum_type(&mut self, enum_def: &Enum) -> fmt::Result {
        self.open(&enum_def.doc, &format!("enum {}", enum_def.name))?;
        self.options(&enum_def.options)?;
        self.reserved(&enum_def.reserved, &enum_def.reserved_names, i32::MAX)?;
        for value in &enum_def.values {
            self.doc(&value.doc)?;
            writeln!(self.line(), "{} = {}{};", value.name, value.number, inline(&value.options))?;
        }
        self.close()
    }

    fn other_extensions(&mut self, inner: &Inner<'_>) -> fmt::Result {
        let mut left = inner.extensions.iter().zip(&inner.is_written).filter(|(_, is_written)| !**is_written);
        left.try_for_each(|(extension, _)| self.extension(extension, inner))
    }

    fn extension(&mut self, extension: &Extension, inner: &Inner<'_>) -> fmt::Result {
        self.open("", &format!("extend {}", extension.extendee))?;
        for field in &extension.fields {
            self.field(field, inner)?;
        }
        self.close()
    }

    fn service(&mut self, service: &Service) -> fmt::Result {
        self.open(&service.doc, &format!("service {}", service.name))?;
        self.options(&service.options)?;

        for method in &service.methods {
            self.doc(&method.doc)?;
            let type_text = |MethodMessage { type_name, is_stream }: &MethodMessage| {
                format!("{}{type_name}", if *is_stream { "stream " } else { "" })
            };
            let head = format!(
                "rpc {} ({}) returns ({})",
                method.name,
                type_text(&method.request),
                type_text(&method.response)
            );
            if method.options.is_empty() {
                writeln!(self.line(), "{head};")?;
            } else {
                self.open("", &head)?;
                self.options(&method.options)?;
                self.close()?;
            }
        }

        self.close()
    }
}

fn range((first, last): (i32, i32), max: i32) -> String {
    match last {
        last if last == first => first.to_string(),
        last if last == max => format!("{first} to max"),
        last => format!("{first} to {last}"),
    }
}

/// Formats options in brackets with a leading space, or returns an empty string if there are none.
fn inline(options: &[ProtoOption]) -> String {
    let each: Vec<String> = options.iter().map(|option| format!("{} = {}", option.name, option.value)).collect();
    if each.is_empty() { String::new() } else { format!(" [{}]", each.join(", ")) }
}

/// Formats bytes as a quoted and escaped string literal.
pub(super) fn quoted(text: &[u8]) -> String {
    let mut quoted = String::from("\"");
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => quoted.extend(['\\', c]),
                '\n' => quoted.push_str("\\n"),
                '\t' => quoted.push_str("\\t"),
                '\r' => quoted.push_str("\\r"),
                c if c.is_ascii_control() => quoted.push_str(&format!("\\{:03o}", u32::from(c))),
                c => quoted.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| quoted.push_str(&format!("\\{byte:03o}")));
    }
    quoted.push('"');
    quoted
}

impl fmt::Display for Constant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Constant::Word(word) | Constant::Number(word) => f.write_str(word),
            Constant::Text(text) => f.write_str(&quoted(text)),
            Constant::Message(inside) => write!(f, "{{ {inside} }}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"syntax = "proto3";
package shop.v1;

import "google/protobuf/timestamp.proto";
import public "shop/line.proto";

option java_package = "com.shop";

// An order.
// Two lines.
message Order {
  option deprecated = true;
  reserved 4, 10 to 12, 100 to max;
  reserved "old";
  int64 id = 1;
  // What is bought.
  repeated shop.Line lines = 2 [deprecated = true, (my.rule).most = -5];
  map<string, Status> states = 3;
  oneof paid {
    string card = 5;
    google.protobuf.Timestamp cash = 6 [json_name = "c\"ash"];
  }
  optional bytes note = 7;
  message Inner {
    .shop.v1.Order message = 1;
  }
}

enum Status {
  UNKNOWN = 0;
  LOST = -1;
}

service Orders {
  rpc Get (Order) returns (stream Order);
}
"#;

    #[test]
    fn proto3_text_round_trips() {
        assert_eq!(ProtoFile::parse(FILE).unwrap().text(), FILE);
        let other = FILE.replace("  ", "\t ").replace("int64 id = 1;", "int64 id = 0x1 ;;/* \n */");
        assert_eq!(ProtoFile::parse(&other).unwrap().text(), FILE);
    }

    #[test]
    fn proto2_groups_defaults_and_extensions_round_trip() {
        let text = "syntax = \"proto2\";\n\nmessage A {\n  extensions 100 to max;\n  required int32 a = 1 [default = 5];\n  \
                    repeated group Part = 2 {\n    optional string name = 1;\n  }\n}\nextend A {\n  optional string more = 100;\n}\n";
        assert_eq!(ProtoFile::parse(text).unwrap().text(), text);
    }

    #[test]
    fn comments_attach_to_adjacent_declarations() {
        let text = "syntax = 'proto3';\n// licence\n\nmessage A {\n int32 a = 1; // the first\n int32 b = 2;\n}";
        let file = ProtoFile::parse(text).unwrap();
        let docs: Vec<&str> = file.messages[0].fields.iter().map(|field| field.doc.as_str()).collect();
        assert_eq!((file.messages[0].doc.as_str(), docs), ("", vec!["the first", ""]));
    }

    #[test]
    fn parse_errors_include_line_number() {
        for (body, problem) in [
            ("int32 a = 1;\nint32 b = 1;", "fields a and b of message M both have the number 1"),
            ("int32 a = 19000;", "19000"),
            ("required int32 a = 1;", "proto3 has only optional and repeated"),
            ("reserved 1;\nint32 a = 1;", "reserved"),
            ("map<float, int32> a = 1;", "cannot have float as its key"),
            ("int32 a = ;", "expected a number, found"),
            ("int32 a = 1", "expected ';', found"),
            ("string a = \"x", "no closing quote"),
        ] {
            let error = ProtoFile::parse(&format!("syntax = \"proto3\";\nmessage M {{\n{body}\n}}")).unwrap_err();
            assert!(error.starts_with("line ") && error.contains(problem), "{body}: {error}");
        }
    }

    #[test]
    fn normalizing_sorts_fields_by_number() {
        let text = "syntax = \"proto3\"; message A { int32 c = 3; oneof o { int32 d = 4; int32 b = 2; } int32 a = 1; }";
        let file = ProtoFile::parse(text).unwrap().normalized();
        assert_eq!(file.messages[0].fields.iter().map(|field| field.number).collect::<Vec<_>>(), [1, 2, 4, 3]);
    }
}
