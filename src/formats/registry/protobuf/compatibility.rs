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
    let ours = &reader.file().package;
    let theirs = &writer.file().package;
    if ours != theirs {
        let problem = format!("the package is {ours:?} in {} and {theirs:?} in {}", roles.reader(), roles.writer());
        check.differences.push(Difference::new("PACKAGE_CHANGED", "", problem, "keep the package"));
    }

    let scopes = (ours.clone(), theirs.clone());
    check.messages(&reader.file().messages, &writer.file().messages, &scopes, "");
    // Compare the imported messages that fields refer to.
    while let Some((scopes, path)) = check.pending_pairs.pop() {
        if let (Some(ResolvedType::Message(ours)), Some(ResolvedType::Message(theirs))) =
            (reader.get(&scopes.0), writer.get(&scopes.1))
        {
            check.message(ours, theirs, &scopes, &path);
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
    compared: HashSet<(String, String)>,
    /// The pairs still to compare, with their paths. A worklist avoids recursion, because reference chains can have any
    /// length.
    pending_pairs: Vec<(Scopes, String)>,
    differences: Vec<Difference>,
}

/// The reader's and the writer's scope for name resolution.
type Scopes = (String, String);

impl Check<'_> {
    fn add(&mut self, code: &'static str, path: &str, problem: String, if_new_reads: &str, if_new_writes: &str) {
        let advice = self.roles.advice(if_new_reads, if_new_writes);
        self.differences.push(Difference::new(code, path, problem, &advice));
    }

    /// Checks that the reader's messages, `ours`, include each of the writer's, and compares each pair recursively.
    fn messages(&mut self, ours: &[Message], theirs: &[Message], scopes: &Scopes, path: &str) {
        let by_name: HashMap<&String, &Message> = ours.iter().rev().map(|message| (&message.name, message)).collect();
        for written in theirs.iter().filter(|written| !written.is_map_entry()) {
            let path = format!("{path}/{}", written.name);
            match by_name.get(&written.name) {
                Some(message) => {
                    let scopes = (full(&scopes.0, &message.name), full(&scopes.1, &written.name));
                    self.message(message, written, &scopes, &path);
                    self.messages(&message.messages, &written.messages, &scopes, &path);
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

    /// Compares the reader's message, `ours`, with the writer's. Fields are matched by number.
    fn message(&mut self, ours: &Message, theirs: &Message, scopes: &Scopes, path: &str) {
        let reader = self.roles.reader();
        let writer = self.roles.writer();
        let written: HashMap<i32, &Field> = theirs.fields.iter().map(|field| (field.number, field)).collect();
        let known: HashMap<i32, &Field> = ours.fields.iter().map(|field| (field.number, field)).collect();

        for field in &ours.fields {
            let path = format!("{path}/{}", field.number);
            match written.get(&field.number) {
                Some(old) => {
                    let labels = (field.label, old.label);
                    self.field((&field.kind, &old.kind), labels, scopes, &field.name, &path);
                }
                None if field.label == Some(Label::Required) => {
                    let name = &field.name;
                    let problem = format!("field {name} is required in {reader}, and {writer} lacks it");
                    self.add("REQUIRED_FIELD_ADDED", &path, problem, "make it optional", "keep the field");
                }
                None => {}
            }
        }

        let stays_in_oneof = |old: &&Field| known.get(&old.number).is_some_and(|field| field.oneof.is_some());
        let kept_oneofs: HashSet<usize> =
            theirs.fields.iter().filter(stays_in_oneof).filter_map(|old| old.oneof).collect();
        for old in theirs.fields.iter().filter(|old| !known.contains_key(&old.number)) {
            let name = &old.name;
            let path = format!("{path}/{}", old.number);
            if old.label == Some(Label::Required) {
                let problem = format!("field {name} is required in {writer}, and {reader} lacks it");
                self.add("REQUIRED_FIELD_REMOVED", &path, problem, "keep it", "make it optional");
            }
            // Other members of the removed field's `oneof` are still in a `oneof`.
            if old.oneof.is_some_and(|oneof| kept_oneofs.contains(&oneof)) {
                let problem = format!("field {name} of a oneof in {writer} is missing in {reader}");
                self.add("ONEOF_FIELD_REMOVED", &path, problem, "keep it", "leave it out of the oneof");
            }
        }

        for (index, oneof) in ours.oneofs.iter().enumerate() {
            // Count the groups of these fields that the writer can set independently. Each standalone field is one
            // group, and so is each `oneof`.
            let old = ours.fields.iter().filter(|field| field.oneof == Some(index));
            let old = old.filter_map(|field| written.get(&field.number));
            let groups: HashSet<(i32, Option<usize>)> =
                old.map(|old| (if old.oneof.is_some() { 0 } else { old.number }, old.oneof)).collect();
            if groups.len() > 1 {
                let name = &oneof.name;
                let problem = format!("oneof {name} in {reader} joins fields that {writer} can set at the same time");
                let path = format!("{path}/{name}");
                self.add("MULTIPLE_FIELDS_MOVED_TO_ONEOF", &path, problem, "leave them outside", "keep the oneof");
            }
        }
    }

    /// Compares a field's type and label. Each pair lists the reader's first and the writer's second.
    fn field(
        &mut self,
        (ours, theirs): (&FieldType, &FieldType),
        (label, written): (Option<Label>, Option<Label>),
        scopes: &Scopes,
        name: &str,
        path: &str,
    ) {
        let reader = self.roles.reader();
        let writer = self.roles.writer();

        match (shape(self.reader, ours, &scopes.0), shape(self.writer, theirs, &scopes.1)) {
            (Shape::Scalar(our_set), Shape::Scalar(their_set)) => {
                // Scalars in the same set share a wire encoding. Repeated numbers may be packed, so their label matters
                // too.
                if our_set != their_set {
                    let problem = format!("field {name} is {ours} in {reader} and {theirs} in {writer}");
                    self.add("FIELD_SCALAR_KIND_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
                } else if our_set != Set::Text
                    && let (Some(label), Some(written)) = (label, written)
                    && label != written
                {
                    let label = label.word();
                    let written = written.word();
                    let problem = format!("field {name} is {label} in {reader} and {written} in {writer}");
                    self.add("FIELD_NUMERIC_LABEL_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
                }
            }
            (Shape::Map, Shape::Map) => {
                if let (FieldType::Map(key, value), FieldType::Map(old_key, old_value)) = (ours, theirs) {
                    let keys = (&FieldType::Scalar(*key), &FieldType::Scalar(*old_key));
                    self.field(keys, (None, None), scopes, name, path);
                    self.field((value, old_value), (None, None), scopes, name, path);
                }
            }
            (Shape::Message(our_name), Shape::Message(their_name)) => {
                self.compare_named_types(&our_name, &their_name, name, path);
            }
            _ => {
                let problem = format!("field {name} is {ours} in {reader} and {theirs} in {writer}");
                self.add("FIELD_KIND_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
            }
        }
    }

    /// Compares the message types that a field has in the reader and the writer.
    fn compare_named_types(&mut self, ours: &str, theirs: &str, field: &str, path: &str) {
        let local_name = |schema: &ProtoSchema, name: &str| {
            let package = schema.package_of(name);
            name.strip_prefix(package).map_or(name, |rest| rest.trim_start_matches('.')).to_owned()
        };

        let reader = self.reader;
        let writer = self.writer;
        if local_name(reader, ours) != local_name(writer, theirs) {
            let in_reader = self.roles.reader();
            let in_writer = self.roles.writer();
            let problem = format!("field {field} is a {ours} in {in_reader} and a {theirs} in {in_writer}");
            return self.add("FIELD_NAMED_TYPE_CHANGED", path, problem, NEW_NUMBER, NEW_NUMBER);
        }

        // Messages defined in the file itself are already compared as part of the file.
        let is_own = |schema: &ProtoSchema, name: &str| std::ptr::eq(schema.file_of(name), schema.file());
        if is_own(reader, ours) && is_own(writer, theirs) || !self.compared.insert((ours.to_owned(), theirs.to_owned()))
        {
            return;
        }

        let path = format!("/{}", local_name(reader, ours).replace('.', "/"));
        self.pending_pairs.push(((ours.to_owned(), theirs.to_owned()), path));
    }
}

const NEW_NUMBER: &str = "keep the type, or add a field with another number";
