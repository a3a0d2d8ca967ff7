//! Checks whether a reader Protobuf schema can read data from a writer schema. Fields are matched by number.
//!
//! | readable | not readable |
//! |---|---|
//! | added messages and enums; removed enums | a changed package; a removed message |
//! | added, removed or renamed fields | added or removed `required` fields |
//! | a scalar type change within the same set | any other type change |
//! | an added, removed or renamed `oneof`; a field moved out of one | a field removed from a `oneof` that still exists |
//! | one field moved into a new `oneof` | several independent fields moved into one `oneof` |
//! | singular to repeated, or back, for strings, bytes and messages | a changed explicit label on a numeric field |

use std::collections::{HashMap, HashSet};

use super::file::{Field, FieldType, Label, Message, Scalar};
use super::names::{ProtoSchema, ResolvedType, full};
use crate::difference::{Difference, SchemaPair};

/// Returns the reasons `reader` cannot read records written with `writer`. Empty if the schemas are compatible.
pub fn differences(reader: &ProtoSchema, writer: &ProtoSchema, roles: SchemaPair<'_>) -> Vec<Difference> {
    let mut check =
        Check { reader, writer, roles, compared: HashSet::new(), pending_pairs: Vec::new(), differences: Vec::new() };
    let in_reader = &reader.file().package;
    let in_writer = &writer.file().package;
    if in_reader != in_writer {
        let problem =
            format!("the package is {in_reader:?} in {} and {in_writer:?} in {}", roles.reader(), roles.writer());
        check.differences.push(Difference::new("PACKAGE_CHANGED", "", problem, "keep the package"));
    }

    let scopes = Scopes { reader: in_reader.clone(), writer: in_writer.clone() };
    check.compare_message_lists(&reader.file().messages, &writer.file().messages, &scopes, "");
    // Compare the imported messages that fields refer to.
    while let Some(PendingPair { scopes, path }) = check.pending_pairs.pop() {
        if let (Some(ResolvedType::Message(in_reader)), Some(ResolvedType::Message(in_writer))) =
            (reader.get(&scopes.reader), writer.get(&scopes.writer))
        {
            check.compare_messages(in_reader, in_writer, &scopes, &path);
        }
    }

    check.differences
}

/// A field's type, reduced to what matters for wire compatibility.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Shape {
    Scalar(Set),
    Map,
    /// A message, by its full name.
    Message(String),
}

/// The sets of scalar types that are wire-compatible with each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Set {
    Number,
    ZigZag,
    Text,
    Fixed32,
    Fixed64,
    Float,
    Double,
}

fn set(scalar: Scalar) -> Set {
    match scalar {
        Scalar::Int32 | Scalar::Int64 | Scalar::Uint32 | Scalar::Uint64 | Scalar::Bool => Set::Number,
        Scalar::Sint32 | Scalar::Sint64 => Set::ZigZag,
        Scalar::String | Scalar::Bytes => Set::Text,
        Scalar::Fixed32 | Scalar::Sfixed32 => Set::Fixed32,
        Scalar::Fixed64 | Scalar::Sfixed64 => Set::Fixed64,
        Scalar::Float => Set::Float,
        Scalar::Double => Set::Double,
    }
}

fn shape(schema: &ProtoSchema, kind: &FieldType, scope: &str) -> Shape {
    match kind {
        FieldType::Scalar(scalar) => Shape::Scalar(set(*scalar)),
        FieldType::Map(..) => Shape::Map,
        FieldType::Named(name) | FieldType::Group(name) => {
            let name = schema.resolve(name, scope).unwrap_or(name);
            match schema.get(name) {
                Some(ResolvedType::Enum(_)) => Shape::Scalar(Set::Number),
                _ => Shape::Message(name.to_owned()),
            }
        }
    }
}

struct Check<'a> {
    reader: &'a ProtoSchema,
    writer: &'a ProtoSchema,
    roles: SchemaPair<'a>,
    /// The pairs of imported messages that have already been queued or compared.
    compared: HashSet<Scopes>,
    /// A worklist avoids recursion, because reference chains can have any length.
    pending_pairs: Vec<PendingPair>,
    differences: Vec<Difference>,
}

/// The reader's and the writer's scope for name resolution.
#[derive(PartialEq, Eq, Hash)]
struct Scopes {
    reader: String,
    writer: String,
}

/// A pair of imported messages that is still to be compared.
struct PendingPair {
    scopes: Scopes,
    path: String,
}

impl Check<'_> {
    fn add(&mut self, code: &'static str, path: &str, problem: String, if_new_reads: &str, if_new_writes: &str) {
        let advice = self.roles.advice(if_new_reads, if_new_writes);
        self.differences.push(Difference::new(code, path, problem, &advice));
    }

    /// Checks that the reader's messages include each of the writer's, and compares each pair recursively.
    fn compare_message_lists(&mut self, in_reader: &[Message], in_writer: &[Message], scopes: &Scopes, path: &str) {
        let by_name: HashMap<&String, &Message> =
            in_reader.iter().rev().map(|message| (&message.name, message)).collect();
        for written in in_writer.iter().filter(|written| !written.is_map_entry()) {
            let path = format!("{path}/{}", written.name);
            match by_name.get(&written.name) {
                Some(message) => {
                    let scopes = Scopes {
                        reader: full(&scopes.reader, &message.name),
                        writer: full(&scopes.writer, &written.name),
                    };
                    self.compare_messages(message, written, &scopes, &path);
                    self.compare_message_lists(&message.messages, &written.messages, &scopes, &path);
                }
                None => {
                    let reader = self.roles.reader();
                    let writer = self.roles.writer();
                    let problem = format!("{reader} lacks message {}, which {writer} has", written.name);
                    self.add(
                        "MESSAGE_REMOVED",
                        &path,
                        problem,
                        "keep it",
                        "consumers do not know it: use another subject",
                    );
                }
            }
        }
    }

    /// Compares the reader's message with the writer's. Fields are matched by number.
    fn compare_messages(&mut self, in_reader: &Message, in_writer: &Message, scopes: &Scopes, path: &str) {
        let reader = self.roles.reader();
        let writer = self.roles.writer();
        let writer_fields: HashMap<i32, &Field> = in_writer.fields.iter().map(|field| (field.number, field)).collect();
        let reader_fields: HashMap<i32, &Field> = in_reader.fields.iter().map(|field| (field.number, field)).collect();

        for field in &in_reader.fields {
            let path = format!("{path}/{}", field.number);
            match writer_fields.get(&field.number) {
                Some(writer_field) => {
                    let labels = (field.label, writer_field.label);
                    self.compare_fields((&field.kind, &writer_field.kind), labels, scopes, &field.name, &path);
                }
                None if field.label == Some(Label::Required) => {
                    let name = &field.name;
                    let problem = format!("field {name} is required in {reader}, and {writer} lacks it");
                    self.add("REQUIRED_FIELD_ADDED", &path, problem, "make it optional", "keep the field");
                }
                None => {}
            }
        }

        let stays_in_oneof =
            |writer_field: &&Field| reader_fields.get(&writer_field.number).is_some_and(|field| field.oneof.is_some());
        let kept_oneofs: HashSet<usize> =
            in_writer.fields.iter().filter(stays_in_oneof).filter_map(|writer_field| writer_field.oneof).collect();
        for writer_field in
            in_writer.fields.iter().filter(|writer_field| !reader_fields.contains_key(&writer_field.number))
        {
            let name = &writer_field.name;
            let path = format!("{path}/{}", writer_field.number);
            if writer_field.label == Some(Label::Required) {
                let problem = format!("field {name} is required in {writer}, and {reader} lacks it");
                self.add("REQUIRED_FIELD_REMOVED", &path, problem, "keep it", "make it optional");
            }
            // Other members of the removed field's `oneof` are still in a `oneof`.
            if writer_field.oneof.is_some_and(|oneof| kept_oneofs.contains(&oneof)) {
                let problem = format!("field {name} of a oneof in {writer} is missing in {reader}");
                self.add("ONEOF_FIELD_REMOVED", &path, problem, "keep it", "leave it out of the oneof");
            }
        }

        for (index, oneof) in in_reader.oneofs.iter().enumerate() {
            // Count the groups of these fields that the writer can set independently. Each standalone field is one
            // group, and so is each `oneof`.
            let members = in_reader.fields.iter().filter(|field| field.oneof == Some(index));
            let written_members = members.filter_map(|field| writer_fields.get(&field.number));
            let groups: HashSet<(i32, Option<usize>)> = written_members
                .map(|field| (if field.oneof.is_some() { 0 } else { field.number }, field.oneof))
                .collect();
            if groups.len() > 1 {
                let name = &oneof.name;
                let problem = format!("oneof {name} in {reader} joins fields that {writer} can set at the same time");
                let path = format!("{path}/{name}");
                self.add("MULTIPLE_FIELDS_MOVED_TO_ONEOF", &path, problem, "leave them outside", "keep the oneof");
            }
        }
    }

    /// Compares a field's type and label. Each pair lists the reader's first and the writer's second.
    fn compare_fields(
        &mut self,
        (in_reader, in_writer): (&FieldType, &FieldType),
        (reader_label, writer_label): (Option<Label>, Option<Label>),
        scopes: &Scopes,
        name: &str,
        path: &str,
    ) {
        let reader = self.roles.reader();
        let writer = self.roles.writer();

        match (shape(self.reader, in_reader, &scopes.reader), shape(self.writer, in_writer, &scopes.writer)) {
            (Shape::Scalar(reader_set), Shape::Scalar(writer_set)) => {
                // Scalars in the same set share a wire encoding. Repeated numbers may be packed, so their label matters
                // too.
                if reader_set != writer_set {
                    let problem = format!("field {name} is {in_reader} in {reader} and {in_writer} in {writer}");
                    self.add("FIELD_SCALAR_KIND_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
                } else if reader_set != Set::Text
                    && let (Some(reader_label), Some(writer_label)) = (reader_label, writer_label)
                    && reader_label != writer_label
                {
                    let reader_label = reader_label.word();
                    let writer_label = writer_label.word();
                    let problem = format!("field {name} is {reader_label} in {reader} and {writer_label} in {writer}");
                    self.add("FIELD_NUMERIC_LABEL_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
                }
            }
            (Shape::Map, Shape::Map) => {
                if let (FieldType::Map(key, value), FieldType::Map(old_key, old_value)) = (in_reader, in_writer) {
                    let keys = (&FieldType::Scalar(*key), &FieldType::Scalar(*old_key));
                    self.compare_fields(keys, (None, None), scopes, name, path);
                    self.compare_fields((value, old_value), (None, None), scopes, name, path);
                }
            }
            (Shape::Message(reader_name), Shape::Message(writer_name)) => {
                self.compare_named_types(&reader_name, &writer_name, name, path);
            }
            _ => {
                let problem = format!("field {name} is {in_reader} in {reader} and {in_writer} in {writer}");
                self.add("FIELD_KIND_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
            }
        }
    }

    /// Compares the message types that a field has in the reader and the writer.
    fn compare_named_types(&mut self, reader_type: &str, writer_type: &str, field: &str, path: &str) {
        let local_name = |schema: &ProtoSchema, name: &str| {
            let package = schema.package_of(name);
            name.strip_prefix(package).map_or(name, |rest| rest.trim_start_matches('.')).to_owned()
        };

        let reader = self.reader;
        let writer = self.writer;
        if local_name(reader, reader_type) != local_name(writer, writer_type) {
            let in_reader = self.roles.reader();
            let in_writer = self.roles.writer();
            let problem = format!("field {field} is a {reader_type} in {in_reader} and a {writer_type} in {in_writer}");
            return self.add("FIELD_NAMED_TYPE_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
        }

        // Messages defined in the file itself are already compared as part of the file.
        let is_in_root_file = |schema: &ProtoSchema, name: &str| std::ptr::eq(schema.file_of(name), schema.file());
        let scopes = || Scopes { reader: reader_type.to_owned(), writer: writer_type.to_owned() };
        if is_in_root_file(reader, reader_type) && is_in_root_file(writer, writer_type)
            || !self.compared.insert(scopes())
        {
            return;
        }

        let path = format!("/{}", local_name(reader, reader_type).replace('.', "/"));
        self.pending_pairs.push(PendingPair { scopes: scopes(), path });
    }
}

const NEW_NUMBER: &str = "keep the type, or add a field with another number";
