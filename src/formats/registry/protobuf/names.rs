//! A schema together with its imports, and the resolution of its type names.

use std::collections::{HashMap, HashSet};

use super::descriptor::entry_name;
use super::file::{Enum, Extension, Field, FieldType, Label, Message, ProtoFile, ProtoOption, RangeOptions, Syntax};
use super::options::{custom, feature};
use super::sizes::MAX_NAMES;
use super::well_known;
use crate::error::SchemaParseError;

/// Maximum number of files that a schema may import, directly or transitively.
const MAX_FILES: usize = 1000;

/// A `.proto` file with everything that it imports.
#[derive(Debug, Clone, PartialEq)]
pub struct ProtoSchema {
    /// The root file followed by the imported files, each with its path.
    files: Vec<(String, ProtoFile)>,
    /// The types, by their full names.
    types: HashMap<String, Location>,
    /// The root file as written. In `files`, repeated map entry fields have been converted to maps.
    root_as_written: ProtoFile,
    /// The extension fields of each message, keyed by the message's full name. Their type names are fully qualified.
    extension_fields: HashMap<String, Vec<Field>>,
}

/// The location of a type definition.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Location {
    file: usize,
    /// The indexes of the enclosing messages, followed by the type's own index.
    path: Vec<usize>,
    is_enum: bool,
}

/// The definition that a type name resolves to.
#[derive(Debug, Clone, Copy)]
pub enum ResolvedType<'a> {
    /// A message.
    Message(&'a Message),
    /// An enum.
    Enum(&'a Enum),
}

impl ProtoSchema {
    /// Parses a file from source text or a base64 descriptor. `references` are the paths and texts of the imported
    /// files.
    ///
    /// # Errors
    /// Fails on a syntax error, reported with its line number, or on a missing import or type.
    pub fn parse(text: &str, references: &[(&str, &str)]) -> Result<ProtoSchema, SchemaParseError> {
        // Load the imports breadth first. The root file comes first, and has no path.
        let mut files = vec![(String::new(), parse(text)?)];
        let mut next_file = 0;
        while let Some((_, file)) = files.get(next_file) {
            let missing = file.imports.iter().filter(|import| !files.iter().any(|(path, _)| *path == import.path));
            let mut found = Vec::new();
            for import in missing {
                let path = import.path.clone();
                if found.iter().any(|(known, _)| *known == path) {
                    continue;
                }

                let known = references.iter().find(|(name, _)| *name == path).map(|(_, text)| (*text).to_owned());
                let text = known.or_else(|| well_known::text(&path)).ok_or_else(|| {
                    format!(
                        "import {path:?} is not among the references: register that file, and refer to it as {path:?}"
                    )
                })?;
                let file = parse(&text).map_err(|problem| format!("in {path}: {problem}"))?;
                found.push((path, file));
            }

            files.extend(found);
            if files.len() > MAX_FILES {
                return Err(SchemaParseError(format!("it imports more than {MAX_FILES} files")));
            }
            next_file += 1;
        }

        if files.iter().map(|(_, file)| file.size_of_names()).fold(0, usize::saturating_add) > MAX_NAMES {
            let advice = "use shorter names for packages and messages";
            return Err(SchemaParseError(format!(
                "the full names of its types and fields take more than 64 MiB in total: {advice}"
            )));
        }

        // Keep the root file as written, before map entry messages are converted to `map` fields.
        let written = files[0].1.clone();
        for (_, file) in &mut files {
            file.messages.iter_mut().for_each(find_all_maps);
        }

        let mut types = HashMap::new();
        for (index, (_, file)) in files.iter().enumerate() {
            let mut path = Vec::new();
            index_types(&mut types, index, &file.package, &file.messages, &file.enums, &mut path);
        }

        let mut schema = ProtoSchema { files, types, root_as_written: written, extension_fields: HashMap::new() };
        schema.check()?;

        let mut added = HashMap::new();
        for (_, file) in &schema.files {
            schema.add_extensions(&mut added, &file.package, &file.extensions, &file.messages);
        }
        schema.extension_fields = added;
        Ok(schema)
    }

    /// Collects the extension fields declared in `scope` and its nested messages into `added`, keyed by the full name
    /// of the message that they extend.
    fn add_extensions(
        &self,
        added: &mut HashMap<String, Vec<Field>>,
        scope: &str,
        extensions: &[Extension],
        messages: &[Message],
    ) {
        for (extension, field) in
            extensions.iter().flat_map(|block| block.fields.iter().map(move |field| (block, field)))
        {
            let Some(extendee) = self.resolve(&extension.extendee, scope) else { continue };
            let mut field = field.clone();
            if let FieldType::Named(name) | FieldType::Group(name) = &mut field.kind {
                let Some(absolute) = self.resolve(name, scope) else { continue };
                *name = format!(".{absolute}");
            }

            // As in Protobuf's JSON mapping, brackets distinguish extensions from the message's own fields.
            field.name = format!("[{}]", full(scope, &field.name));
            field.label = field.label.or(Some(Label::Optional));
            added.entry(extendee.to_owned()).or_default().push(field);
        }

        for message in messages {
            self.add_extensions(added, &full(scope, &message.name), &message.extensions, &message.messages);
        }
    }

    /// Returns a message's own fields, followed by its extension fields.
    pub fn fields<'a>(&'a self, name: &str, message: &'a Message) -> impl Iterator<Item = &'a Field> + use<'a> {
        message.fields.iter().chain(self.extension_fields.get(name).into_iter().flatten())
    }

    /// Returns the value of an editions feature for a field of the message `scope`, if the field or its file sets it.
    pub fn feature<'a>(&'a self, scope: &str, field: &'a Field, name: &str) -> Option<&'a str> {
        let file = self.file_of(scope);
        let is_edition = matches!(file.syntax, Syntax::Edition(_));
        if is_edition { feature(&field.options, name).or_else(|| feature(&file.options, name)) } else { None }
    }

    /// Returns whether a scalar field of the message `scope` tracks presence, so that an absent value differs from the
    /// default.
    pub fn has_presence(&self, scope: &str, field: &Field) -> bool {
        let is_implicit = self.file_of(scope).syntax == Syntax::Proto3
            || self.feature(scope, field, "field_presence") == Some("IMPLICIT");
        !is_implicit || field.oneof.is_some() || field.label == Some(Label::Optional)
    }

    /// Returns the root file as written.
    pub fn written(&self) -> &ProtoFile {
        &self.root_as_written
    }

    /// Returns the root file's options that its descriptor omits, grouped by the name of the element that declares
    /// them.
    pub fn custom_options(&self) -> Vec<(String, Vec<(String, String)>)> {
        // The descriptor omits all extension range options, so treat them all as custom.
        let as_custom = |options: &[ProtoOption]| -> Vec<ProtoOption> {
            options
                .iter()
                .map(|option| ProtoOption { name: format!("({})", option.name), value: option.value.clone() })
                .collect()
        };

        let file = self.file();
        let mut found = Vec::new();
        let mut add = |scope: &str, name: &str, options: &[ProtoOption]| {
            let options = custom(options);
            if !options.is_empty() {
                found.push((full(scope, name), options));
            }
        };

        add("", "", &file.options);
        for service in &file.services {
            add("", &service.name, &service.options);
            for method in &service.methods {
                add(&service.name, &method.name, &method.options);
            }
        }

        let mut pending = vec![(String::new(), &file.messages, &file.enums, &file.extensions)];
        while let Some((scope, messages, enums, extensions)) = pending.pop() {
            for field in extensions.iter().flat_map(|block| &block.fields) {
                add(&scope, &field.name, &field.options);
            }
            for enum_def in enums {
                add(&scope, &enum_def.name, &enum_def.options);
                for value in &enum_def.values {
                    add(&scope, &value.name, &value.options);
                }
            }
            for message in messages {
                let name = full(&scope, &message.name);
                add(&scope, &message.name, &message.options);
                for field in &message.fields {
                    add(&name, &field.name, &field.options);
                }
                for oneof in &message.oneofs {
                    add(&name, &oneof.name, &oneof.options);
                }
                for RangeOptions { range_indexes: ranges, options } in &message.range_options {
                    add(&name, &format!("extensions {ranges:?}"), &as_custom(options));
                }
                pending.push((name, &message.messages, &message.enums, &message.extensions));
            }
        }

        found
    }

    /// Returns the file's descriptor with map entries placed after the other nested messages, as the `map<K, V>` syntax
    /// produces.
    pub fn descriptor_of_text(&self) -> Vec<u8> {
        fn entries_last(message: &mut Message) {
            message.messages.sort_by_key(Message::is_map_entry);
            message.messages.iter_mut().for_each(entries_last);
        }
        let mut schema = self.clone();
        schema.files[0].1.messages.iter_mut().for_each(entries_last);
        schema.types.retain(|_, place| place.file > 0);
        let file = &schema.files[0].1;
        index_types(&mut schema.types, 0, &file.package, &file.messages, &file.enums, &mut Vec::new());
        schema.descriptor()
    }

    /// Returns the root file.
    pub fn file(&self) -> &ProtoFile {
        &self.files[0].1
    }

    /// Returns the text to store in the registry, normalized if `normalize` is set.
    pub fn text(&self, normalize: bool) -> String {
        if normalize { self.root_as_written.clone().normalized().text() } else { self.root_as_written.text() }
    }

    /// Returns the root file and the imported files, each with its path.
    pub(crate) fn all_files(&self) -> &[(String, ProtoFile)] {
        &self.files
    }

    /// Returns the type with this full name.
    pub fn get(&self, name: &str) -> Option<ResolvedType<'_>> {
        let location = self.types.get(name)?;
        let file = &self.files[location.file].1;
        let (last, parents) = location.path.split_last()?;

        let mut messages = &file.messages;
        let mut enums = &file.enums;
        for index in parents {
            let message = messages.get(*index)?;
            messages = &message.messages;
            enums = &message.enums;
        }

        if location.is_enum {
            enums.get(*last).map(ResolvedType::Enum)
        } else {
            messages.get(*last).map(ResolvedType::Message)
        }
    }

    /// Returns the package of the file that defines a type.
    pub fn package_of(&self, name: &str) -> &str {
        self.types.get(name).map_or("", |place| &self.files[place.file].1.package)
    }

    /// Returns the file that defines a type.
    pub fn file_of(&self, name: &str) -> &ProtoFile {
        &self.files[self.types.get(name).map_or(0, |place| place.file)].1
    }

    /// Resolves `name` within `scope`, a package or message, and returns the type's full name.
    pub fn resolve(&self, name: &str, scope: &str) -> Option<&str> {
        if let Some(full) = name.strip_prefix('.') {
            return self.types.get_key_value(full).map(|(name, _)| name.as_str());
        }

        // As `protoc` does, search from the innermost scope outwards.
        let mut scope = scope;
        loop {
            let full = if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") };
            if let Some((name, _)) = self.types.get_key_value(&full) {
                return Some(name);
            }
            if scope.is_empty() {
                return None;
            }
            scope = scope.rsplit_once('.').map_or("", |(outer, _)| outer);
        }
    }

    /// Resolves a field's message or enum type within `scope`, and returns it with its full name. Returns `None` for
    /// scalars and maps.
    pub fn type_of(&self, kind: &FieldType, scope: &str) -> Option<(&str, ResolvedType<'_>)> {
        let (FieldType::Named(name) | FieldType::Group(name)) = kind else { return None };
        let name = self.resolve(name, scope)?;
        Some((name, self.get(name)?))
    }

    /// Returns the message at a path of indexes, outermost first, with its full name.
    pub fn message_at(&self, path: &[usize]) -> Option<(String, &Message)> {
        let file = self.file();
        let (first, inner) = path.split_first()?;
        let mut message = file.messages.get(*first)?;
        let mut name = full(&file.package, &message.name);
        for index in inner {
            message = message.messages.get(*index)?;
            name = full(&name, &message.name);
        }
        Some((name, message))
    }

    /// Returns the full names of the root file's messages, including nested ones, in declaration order.
    pub fn message_names(&self) -> Vec<String> {
        fn add_names(scope: &str, messages: &[Message], names: &mut Vec<String>) {
            for message in messages {
                let name = full(scope, &message.name);
                names.push(name.clone());
                add_names(&name, &message.messages, names);
            }
        }

        let mut names = Vec::new();
        add_names(&self.file().package, &self.file().messages, &mut names);
        names
    }

    /// Returns the full names of the root file's top-level messages that may be its record type: the first message,
    /// every message that it does not contain, and every message that has a field of its type.
    pub fn record_candidates(&self) -> Vec<String> {
        let file = self.file();
        let mut names = file.messages.iter().map(|message| full(&file.package, &message.name));
        let Some(first) = names.next() else { return Vec::new() };

        let contained = self.contained_types(&first);
        let mut candidates = vec![first.clone()];
        for name in names {
            if !contained.contains(name.as_str()) || self.refers_to(&name, &first) {
                candidates.push(name);
            }
        }
        candidates
    }

    /// Returns the message and enum types of a message's fields.
    fn field_types<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        let Some(ResolvedType::Message(message)) = self.get(name) else { return Vec::new() };
        let mut types = Vec::new();
        for field in self.fields(name, message) {
            let kind = match &field.kind {
                FieldType::Map(_, value) => value,
                kind => kind,
            };
            types.extend(self.type_of(kind, name).map(|(type_name, _)| type_name));
        }
        types
    }

    fn refers_to(&self, name: &str, target: &str) -> bool {
        self.field_types(name).contains(&target)
    }

    /// Returns the types that a message contains, directly or transitively, and the messages that enclose them.
    fn contained_types<'a>(&'a self, root: &'a str) -> HashSet<&'a str> {
        let mut visited = HashSet::new();
        let mut pending = vec![root];
        while let Some(name) = pending.pop() {
            if visited.insert(name) {
                pending.extend(self.field_types(name));
            }
        }

        // A message that only groups nested types is not a record type.
        let mut types = visited.clone();
        for name in visited {
            types.extend(name.match_indices('.').map(|(end, _)| &name[..end]));
        }
        types
    }

    /// Checks that every field type in the root file resolves.
    fn check(&self) -> Result<(), String> {
        let file = self.file();
        let mut waiting: Vec<(String, &Message)> =
            file.messages.iter().map(|message| (full(&file.package, &message.name), message)).collect();
        while let Some((scope, message)) = waiting.pop() {
            for field in &message.fields {
                let kind = match &field.kind {
                    FieldType::Map(_, value) => value,
                    kind => kind,
                };
                if let FieldType::Named(name) | FieldType::Group(name) = kind
                    && self.resolve(name, &scope).is_none()
                {
                    let field = &field.name;
                    return Err(format!(
                        "type {name} of field {field} in {scope} is not defined: define it, or import its file"
                    ));
                }
            }
            waiting.extend(message.messages.iter().map(|inner| (full(&scope, &inner.name), inner)));
        }
        Ok(())
    }
}

/// Qualifies `name` with its package or message.
pub fn full(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

/// Converts repeated fields of nested map entry messages, which is how descriptors represent maps, to `map` fields.
pub(super) fn find_maps(message: &mut Message) {
    let entries: HashMap<&String, &Message> =
        message.messages.iter().filter(|inner| inner.is_map_entry()).map(|entry| (&entry.name, entry)).collect();
    for field in message.fields.iter_mut().filter(|field| field.is_repeated() && !entries.is_empty()) {
        if let FieldType::Named(name) = &field.kind
            && let Some(entry) = entries.get(&entry_name(&field.name))
            && name.rsplit('.').next() == Some(&entry.name)
            && let [key, value] = entry.fields.as_slice()
            && let FieldType::Scalar(key) = key.kind
            && !matches!(value.kind, FieldType::Map(..))
        {
            field.label = None;
            field.kind = FieldType::Map(key, Box::new(value.kind.clone()));
        }
    }
}

fn find_all_maps(message: &mut Message) {
    find_maps(message);
    message.messages.iter_mut().for_each(find_all_maps);
}

fn parse(text: &str) -> Result<ProtoFile, SchemaParseError> {
    match ProtoFile::from_base64(text) {
        Some(file) => file,
        None => ProtoFile::parse(text),
    }
}

/// Indexes `messages` and `enums` by full name, recursively. `path` contains the indexes of the enclosing messages. The
/// first definition of a name wins.
fn index_types(
    types: &mut HashMap<String, Location>,
    file: usize,
    scope: &str,
    messages: &[Message],
    enums: &[Enum],
    path: &mut Vec<usize>,
) {
    let path_to = |path: &[usize], index| [path, &[index]].concat();
    for (index, enum_def) in enums.iter().enumerate() {
        types.entry(full(scope, &enum_def.name)).or_insert_with(|| Location {
            file,
            path: path_to(path, index),
            is_enum: true,
        });
    }
    for (index, message) in messages.iter().enumerate() {
        let name = full(scope, &message.name);
        types.entry(name.clone()).or_insert_with(|| Location { file, path: path_to(path, index), is_enum: false });
        path.push(index);
        index_types(types, file, &name, &message.messages, &message.enums, path);
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolve_prefers_innermost_scope() {
        let text = "syntax = \"proto3\"; package a.b; import \"c.proto\";
                    message M { message M { message N {} M self = 1; N n = 2; c.C c = 3; .a.b.M top = 4; } }";
        let schema = ProtoSchema::parse(text, &[("c.proto", "package a.c; message C {}")]).unwrap();
        for (name, full) in
            [("M", "a.b.M.M"), ("N", "a.b.M.M.N"), ("c.C", "a.c.C"), (".a.b.M", "a.b.M"), ("b.M", "a.b.M")]
        {
            assert_eq!(schema.resolve(name, "a.b.M.M"), Some(full), "{name}");
        }
        assert!(matches!(schema.get("a.b.M.M.N"), Some(ResolvedType::Message(message)) if message.name == "N"));
        assert_eq!(schema.message_at(&[0, 0, 0]).unwrap().0, "a.b.M.M.N");
        assert!(schema.message_at(&[0, 1]).is_none() && schema.message_at(&[]).is_none());
    }

    #[test]
    fn missing_import_or_type_is_named_in_error() {
        let problem = |text: &str| ProtoSchema::parse(text, &[]).unwrap_err();
        assert!(problem("import \"x.proto\";").contains("\"x.proto\" is not among the references"));
        assert!(problem("message A { optional B b = 1; }").contains("type B of field b in A is not defined"));
        assert!(problem("message A { map<string, B> b = 1; }").contains("type B"));
    }
}
