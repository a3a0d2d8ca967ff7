//! Prints a `.proto` file deterministically.

use std::collections::HashMap;
use std::fmt::{self, Write};

use super::file::{
    Constant, Enum, Extension, Field, FieldType, ImportKind, Message, MethodMessage, NumberRange, ProtoFile,
    ProtoOption, Service, Syntax,
};

const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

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
    let lowest_number = |oneof: usize| {
        message.fields.iter().filter(|field| field.oneof == Some(oneof)).map(|field| field.number).min().unwrap_or(0)
    };
    let oneof_positions: Vec<i32> = (0..message.oneofs.len()).map(lowest_number).collect();
    message
        .fields
        .sort_by_key(|field| (field.oneof.map_or(field.number, |oneof| oneof_positions[oneof]), field.number));

    message.options.sort_by(|a, b| a.name.cmp(&b.name));
    message.messages.iter_mut().for_each(normalize);
    message.enums.iter_mut().for_each(|enum_def| enum_def.values.sort_by_key(|value| value.number));
}

struct Writer {
    text: String,
    depth: usize,
}

/// Tracks which of a file's or message's nested messages and extensions have been printed.
struct Declarations<'a> {
    messages: &'a [Message],
    extensions: &'a [Extension],
    /// Where the group is declared, for each index of a message that is a group's body.
    group_sites: HashMap<usize, GroupSite>,
    /// Maps each group field's address to its message index. A message is the body of at most one field.
    group_bodies: HashMap<*const Field, usize>,
    is_extension_printed: Vec<bool>,
    /// The index of the next message to print.
    next_message: usize,
}

/// Where a group is declared.
#[derive(Clone, Copy)]
enum GroupSite {
    /// Among the message's own fields.
    Field,
    /// In the `extend` block with this index.
    Extension(usize),
}

impl<'a> Declarations<'a> {
    /// Matches each group field to the message that is its body, so that the body is printed inline with the field.
    fn new(messages: &'a [Message], fields: &'a [Field], extensions: &'a [Extension]) -> Declarations<'a> {
        let mut by_name: HashMap<&String, usize> = messages.iter().map(|message| &message.name).zip(0..).collect();
        let own_fields = fields.iter().map(|field| (field, GroupSite::Field));
        let extension_fields = extensions.iter().enumerate().flat_map(|(index, extension)| {
            extension.fields.iter().map(move |field| (field, GroupSite::Extension(index)))
        });

        let mut group_sites = HashMap::new();
        let mut group_bodies = HashMap::new();
        for (field, site) in own_fields.chain(extension_fields) {
            if let FieldType::Group(name) = &field.kind
                && let Some(index) = by_name.remove(name)
            {
                group_sites.insert(index, site);
                group_bodies.insert(std::ptr::from_ref(field), index);
            }
        }

        Declarations {
            messages,
            extensions,
            group_sites,
            group_bodies,
            is_extension_printed: vec![false; extensions.len()],
            next_message: 0,
        }
    }

    /// Returns the index of a field's message, if the field is a group.
    fn group_body(&self, field: &Field) -> Option<usize> {
        self.group_bodies.get(&std::ptr::from_ref(field)).copied()
    }
}

impl Writer {
    /// Starts an indented line.
    fn start_line(&mut self) -> &mut String {
        self.text.extend(std::iter::repeat_n("  ", self.depth));
        &mut self.text
    }

    fn doc(&mut self, doc: &str) -> fmt::Result {
        for line in doc.lines() {
            writeln!(self.start_line(), "{}", format!("// {line}").trim_end())?;
        }
        Ok(())
    }

    fn open_block(&mut self, doc: &str, head: &str) -> fmt::Result {
        self.doc(doc)?;
        writeln!(self.start_line(), "{head} {{")?;
        self.depth += 1;
        Ok(())
    }

    fn close_block(&mut self) -> fmt::Result {
        self.depth -= 1;
        writeln!(self.start_line(), "}}")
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

        let mut declarations = Declarations::new(&file.messages, &[], &file.extensions);
        self.messages_before(file.messages.len(), &mut declarations)?;
        for enum_def in &file.enums {
            self.text.push('\n');
            self.enum_type(enum_def)?;
        }
        self.remaining_extensions(&declarations)?;
        for service in &file.services {
            self.text.push('\n');
            self.service(service)?;
        }

        Ok(())
    }

    fn options(&mut self, options: &[ProtoOption]) -> fmt::Result {
        for option in options {
            writeln!(self.start_line(), "option {} = {};", option.name, option.value)?;
        }
        Ok(())
    }

    fn message(&mut self, message: &Message) -> fmt::Result {
        self.open_block(&message.doc, &format!("message {}", message.name))?;
        self.message_body(message)?;
        self.close_block()
    }

    fn message_body(&mut self, message: &Message) -> fmt::Result {
        self.options(&message.options)?;
        self.reserved(&message.reserved, &message.reserved_names, MAX_FIELD_NUMBER)?;
        self.extension_ranges(message)?;

        let mut declarations = Declarations::new(&message.messages, &message.fields, &message.extensions);
        let mut is_oneof_printed = vec![false; message.oneofs.len()];
        for field in &message.fields {
            // A `oneof` is printed whole, at its first field.
            if let Some(oneof) = field.oneof {
                if is_oneof_printed[oneof] {
                    continue;
                }
                is_oneof_printed[oneof] = true;
            }

            let first_group_body = match field.oneof {
                Some(_) => {
                    let mut members = message.fields.iter().filter(|member| member.oneof == field.oneof);
                    members.find_map(|member| declarations.group_body(member))
                }
                None => declarations.group_body(field),
            };
            // A group declares a message, so first print the messages that precede it, to preserve their indexes.
            if let Some(body_index) = first_group_body {
                self.messages_before(body_index, &mut declarations)?;
            }

            match field.oneof {
                Some(index) => self.oneof(message, index, &declarations)?,
                None => self.field(field, &declarations)?,
            }
        }

        self.messages_before(message.messages.len(), &mut declarations)?;
        for enum_def in &message.enums {
            self.enum_type(enum_def)?;
        }
        self.remaining_extensions(&declarations)
    }

    /// Prints a message's `extensions` statements. Ranges that share options are printed in one statement.
    fn extension_ranges(&mut self, message: &Message) -> fmt::Result {
        let mut range_options = message.range_options.iter().peekable();
        let mut start = 0;
        while start < message.extension_ranges.len() {
            let (end, options) = match range_options.next_if(|shared| shared.range_indexes.start == start) {
                Some(shared) => (shared.range_indexes.end, inline_options(&shared.options)),
                None => (start + 1, String::new()),
            };
            let ranges = format_ranges(&message.extension_ranges[start..end], MAX_FIELD_NUMBER);
            writeln!(self.start_line(), "extensions {ranges}{options};")?;
            start = end;
        }
        Ok(())
    }

    /// Prints the remaining messages before index `end`. Records identify a message by its index, and groups count as
    /// messages, so the order must be preserved.
    fn messages_before(&mut self, end: usize, declarations: &mut Declarations<'_>) -> fmt::Result {
        while declarations.next_message < end {
            let message = &declarations.messages[declarations.next_message];
            match declarations.group_sites.get(&declarations.next_message) {
                // This is the body of a group in an `extend` block, so print that block here.
                Some(GroupSite::Extension(extension)) if !declarations.is_extension_printed[*extension] => {
                    declarations.is_extension_printed[*extension] = true;
                    self.extension(&declarations.extensions[*extension], declarations)?;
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
            declarations.next_message += 1;
        }
        Ok(())
    }

    fn oneof(&mut self, message: &Message, index: usize, declarations: &Declarations<'_>) -> fmt::Result {
        let oneof = &message.oneofs[index];
        self.open_block(&oneof.doc, &format!("oneof {}", oneof.name))?;
        self.options(&oneof.options)?;
        for field in message.fields.iter().filter(|field| field.oneof == Some(index)) {
            self.field(field, declarations)?;
        }
        self.close_block()
    }

    fn field(&mut self, field: &Field, declarations: &Declarations<'_>) -> fmt::Result {
        self.doc(&field.doc)?;
        let label = field.label.map(|label| format!("{} ", label.word())).unwrap_or_default();
        let Field { name, number, kind, options, .. } = field;
        let options = inline_options(options);
        if let FieldType::Group(group) = kind
            && let Some(body) = declarations.group_body(field).map(|index| &declarations.messages[index])
        {
            writeln!(self.start_line(), "{label}group {group} = {number}{options} {{")?;
            self.depth += 1;
            self.message_body(body)?;
            return self.close_block();
        }
        writeln!(self.start_line(), "{label}{kind} {name} = {number}{options};")
    }

    fn reserved(&mut self, ranges: &[NumberRange], names: &[String], max: i32) -> fmt::Result {
        if !ranges.is_empty() {
            writeln!(self.start_line(), "reserved {};", format_ranges(ranges, max))?;
        }
        if !names.is_empty() {
            let names: Vec<String> = names.iter().map(|name| quoted(name.as_bytes())).collect();
            writeln!(self.start_line(), "reserved {};", names.join(", "))?;
        }
        Ok(())
    }

    fn enum_type(&mut self, enum_def: &Enum) -> fmt::Result {
        self.open_block(&enum_def.doc, &format!("enum {}", enum_def.name))?;
        self.options(&enum_def.options)?;
        self.reserved(&enum_def.reserved, &enum_def.reserved_names, i32::MAX)?;
        for value in &enum_def.values {
            self.doc(&value.doc)?;
            writeln!(self.start_line(), "{} = {}{};", value.name, value.number, inline_options(&value.options))?;
        }
        self.close_block()
    }

    fn remaining_extensions(&mut self, declarations: &Declarations<'_>) -> fmt::Result {
        for (extension, is_printed) in declarations.extensions.iter().zip(&declarations.is_extension_printed) {
            if !is_printed {
                self.extension(extension, declarations)?;
            }
        }
        Ok(())
    }

    fn extension(&mut self, extension: &Extension, declarations: &Declarations<'_>) -> fmt::Result {
        self.open_block("", &format!("extend {}", extension.extendee))?;
        for field in &extension.fields {
            self.field(field, declarations)?;
        }
        self.close_block()
    }

    fn service(&mut self, service: &Service) -> fmt::Result {
        self.open_block(&service.doc, &format!("service {}", service.name))?;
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
                writeln!(self.start_line(), "{head};")?;
            } else {
                self.open_block("", &head)?;
                self.options(&method.options)?;
                self.close_block()?;
            }
        }

        self.close_block()
    }
}

/// Formats a comma-separated list of ranges. `max` is the number that the keyword `max` stands for.
fn format_ranges(ranges: &[NumberRange], max: i32) -> String {
    let format_range = |&NumberRange { first, last }: &NumberRange| match last {
        last if last == first => first.to_string(),
        last if last == max => format!("{first} to max"),
        last => format!("{first} to {last}"),
    };
    ranges.iter().map(format_range).collect::<Vec<_>>().join(", ")
}

/// Formats options in brackets with a leading space, or returns an empty string if there are none.
fn inline_options(options: &[ProtoOption]) -> String {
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
