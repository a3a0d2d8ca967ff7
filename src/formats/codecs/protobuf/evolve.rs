//! Generates the next version of a Protobuf schema for a DataFrame's columns, keeping the existing fields and adding
//! the missing ones.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_schema::{DataType, Fields};
use strandline_registry::ParsedSchema;
use strandline_registry::protobuf::descriptor::json_name;
use strandline_registry::protobuf::file::NumberRange;
use strandline_registry::protobuf::file::{Constant, Import, ProtoOption};
use strandline_registry::protobuf::names::full;
use strandline_registry::protobuf::{Field, FieldType, Label, Message, ProtoSchema, ResolvedType, Scalar, Syntax};

use crate::column_hints::{is_result, may_be_text};
use crate::protobuf::placeholder::{PREFIX, is_placeholder, mark, values_of};
use crate::protobuf::types::special;
use crate::results::has_null;
use strandline_columns::types::{MapTypes, flat, map_types};

/// The names and types of a DataFrame's columns or a struct's fields.
pub(crate) type Columns<'a> = [(&'a str, &'a DataType)];

/// Returns each column's name and the type that a new field for it would have.
pub(crate) fn named(fields: &Fields) -> Vec<(&str, &DataType)> {
    let mut added = Added { syntax: Syntax::Proto3, is_result: false, imports: Vec::new() };
    let columns = fields.iter().map(|field| {
        let name = field.name().as_str();
        let kind = field.data_type();
        let is_text = may_be_text(field)
            && (has_null(field) && !is_result(field)
                || field_type(&mut Message::default(), name, kind, &mut added).is_err());
        (name, if is_text { &DataType::Utf8 } else { kind })
    });
    columns.collect()
}

/// Returns the full name of a field's type, or of a map's value type. Returns `None` for scalars.
pub(crate) fn message_of<'a>(schema: &'a ProtoSchema, field: &Field, scope: &str) -> Option<&'a str> {
    let kind = if let FieldType::Map(_, value) = &field.kind { value } else { &field.kind };
    schema.type_of(kind, scope).map(|(name, _)| name)
}

/// The context for adding fields, and the imports that the new fields require.
struct Added {
    syntax: Syntax,
    is_result: bool,
    imports: Vec<&'static str>,
}

/// Returns the schema text after adding fields for all `columns` to the message at `path` and its nested messages.
/// `history` contains the earlier versions. `is_result` is whether the columns come from a pipeline.
pub(crate) fn extended(
    schema: &ProtoSchema,
    path: &[usize],
    columns: &Columns<'_>,
    history: &[Arc<ParsedSchema>],
    is_result: bool,
) -> Result<String, String> {
    let mut file = schema.written().clone();
    let mut additions = Added { syntax: file.syntax.clone(), is_result, imports: Vec::new() };
    let (name, _) = schema.message_at(path).ok_or("its schema has no message")?;

    let owned =
        |columns: &Columns<'_>| columns.iter().map(|(name, kind)| ((*name).to_owned(), flat(kind))).collect::<Vec<_>>();
    let mut pending = vec![(name.clone(), owned(columns))];
    while let Some((scope, columns)) = pending.pop() {
        let Some(ResolvedType::Message(message)) = schema.get(&scope) else { continue };

        let mut new_columns = Vec::new();
        // A well-known type has no fields to extend.
        let columns = if special(&scope, message).is_none() { &columns[..] } else { &[] };
        for (name, kind) in columns {
            let field = schema.fields(&scope, message).find(|field| field.name == *name);
            let field = match field {
                Some(field) if kind.is_null() || !is_placeholder(message, name) => field,
                _ => {
                    new_columns.push((name.as_str(), kind));
                    continue;
                }
            };
            if let (DataType::Struct(fields), Some(name)) = (values_of(kind), message_of(schema, field, &scope)) {
                pending.push((name.to_owned(), owned(&named(&fields))));
            }
        }

        match (find(&mut file.messages, &file.package, &scope), new_columns.first()) {
            (Some(message), _) => {
                let earlier = earlier(history, &scope, (scope == name).then_some(path));
                add_fields(message, &new_columns, &earlier, &mut additions)?;
            }
            (None, Some((name, _))) => {
                return Err(format!(
                    "message {scope} has no field {name:?}, and it is defined in an imported file: update that file"
                ));
            }
            (None, None) => {}
        }
    }

    for path in additions.imports {
        if !file.imports.iter().any(|import| import.path == path) {
            file.imports.push(Import { path: path.to_owned(), kind: None });
        }
    }
    Ok(file.text())
}

/// Returns a message's earlier versions, matched by name or, failing that, by message indexes.
fn earlier<'a>(history: &'a [Arc<ParsedSchema>], name: &str, path: Option<&[usize]>) -> Vec<&'a Message> {
    let messages = history.iter().filter_map(|version| {
        let ParsedSchema::Protobuf(schema) = &**version else { return None };
        match schema.get(name) {
            Some(ResolvedType::Message(message)) => Some(message),
            _ => schema.message_at(path?).map(|(_, message)| message),
        }
    });
    messages.collect()
}

fn find<'a>(messages: &'a mut [Message], scope: &str, wanted: &str) -> Option<&'a mut Message> {
    messages.iter_mut().find_map(|message| match full(scope, &message.name) {
        name if name == wanted => Some(message),
        name => find(&mut message.messages, &name, wanted),
    })
}

/// Adds fields for `columns`, using numbers that no earlier version used. Reusing a number would expose old records'
/// values under the new field.
fn add_fields(
    message: &mut Message,
    columns: &Columns<'_>,
    earlier: &[&Message],
    additions: &mut Added,
) -> Result<(), String> {
    let mut by_json_name: HashMap<String, String> =
        message.fields.iter().flat_map(|field| json_names(field).map(|name| (name, field.name.clone()))).collect();
    for (name, kind) in columns {
        let existing = message.fields.iter().position(|field| field.name == *name);
        if existing.is_some() && !is_placeholder(message, name) {
            continue;
        }

        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_name || !name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
            let problem = "Protobuf field names may contain only ASCII letters, digits and underscores, and cannot \
                           start with a digit";
            return Err(format!("column {name:?}: {problem}: rename it"));
        }
        let same_json_name = by_json_name.insert(json_name(name), (*name).to_owned());
        if existing.is_none()
            && let Some(other) = same_json_name
        {
            let problem = format!("field {other:?} has the same JSON name, {:?}", json_name(name));
            return Err(format!("column {name:?}: {problem}, which Protobuf does not allow: rename the column"));
        }

        mark(message, name, kind);
        let (label, kind) = field_type(message, name, kind, additions)?;
        let (label, options) = match (&additions.syntax, label, &kind) {
            (Syntax::Proto2, None, FieldType::Named(_)) => (Some(Label::Optional), Vec::new()),
            // Editions have no `optional` label, and the file may default to implicit presence.
            (Syntax::Edition(_), Some(Label::Optional), _) => (
                None,
                vec![ProtoOption { name: "features.field_presence".into(), value: Constant::Word("EXPLICIT".into()) }],
            ),
            _ => (label, Vec::new()),
        };
        let number = next_field_number(message, earlier)?;

        let field = Field { options, ..Field::new(name, number, label, kind) };
        match existing.map(|index| &mut message.fields[index]) {
            None => message.fields.push(field),
            Some(existing) if (existing.label, &existing.kind) == (field.label, &field.kind) => {}
            Some(existing) => {
                // A field number must keep its type across versions, so retire the placeholder's number.
                message.reserved.push(NumberRange { first: existing.number, last: existing.number });
                *existing = field;
            }
        }
    }

    Ok(())
}

/// Returns a field number above those of `message` and its `earlier` versions, outside their reserved ranges.
fn next_field_number(message: &Message, earlier: &[&Message]) -> Result<i32, &'static str> {
    let versions = || earlier.iter().copied().chain([message]);
    let highest = versions().flat_map(|version| &version.fields).map(|field| field.number).max().unwrap_or(0);
    // Protobuf itself reserves the numbers 19000 to 19999.
    let reserved = || {
        versions()
            .flat_map(|version| version.reserved.iter().chain(&version.extension_ranges))
            .chain(&[NumberRange { first: 19_000, last: 19_999 }])
    };

    let mut number = highest.saturating_add(1);
    while let Some(range) = reserved().find(|range| range.contains(number)) {
        number = range.last.checked_add(1).ok_or("its message has no free field number")?;
    }
    Ok(number)
}

/// Returns a field's default JSON name and its `json_name` option. `protoc` rejects a conflict with either.
fn json_names(field: &Field) -> impl Iterator<Item = String> {
    let own = field.options.iter().filter_map(|option| match &option.value {
        Constant::Text(text) if option.name == "json_name" => Some(String::from_utf8_lossy(text).into_owned()),
        _ => None,
    });
    own.chain([json_name(&field.name)])
}

/// Returns the label and type for a new field. For a struct column, also adds a nested message to `message`.
fn field_type(
    message: &mut Message,
    column: &str,
    kind: &DataType,
    additions: &mut Added,
) -> Result<(Option<Label>, FieldType), String> {
    use DataType::*;
    let scalar = |scalar| Ok((Some(Label::Optional), FieldType::Scalar(scalar)));
    let well_known = |name: &str| Ok((None, FieldType::Named(format!("google.protobuf.{name}"))));

    match flat(kind) {
        Boolean => scalar(Scalar::Bool),
        Int8 | Int16 | Int32 | UInt8 | UInt16 => scalar(Scalar::Int32),
        Int64 => scalar(Scalar::Int64),
        UInt32 => scalar(Scalar::Uint32),
        UInt64 => scalar(Scalar::Uint64),
        Float16 | Float32 => scalar(Scalar::Float),
        Float64 => scalar(Scalar::Double),
        Null | Utf8 | LargeUtf8 | Utf8View => scalar(Scalar::String),
        Binary | LargeBinary | BinaryView | FixedSizeBinary(_) => scalar(Scalar::Bytes),
        Timestamp(..) => {
            additions.imports.push("google/protobuf/timestamp.proto");
            well_known("Timestamp")
        }
        Duration(_) => {
            additions.imports.push("google/protobuf/duration.proto");
            well_known("Duration")
        }
        List(item) | LargeList(item) | ListView(item) | LargeListView(item) | FixedSizeList(item, _) => {
            match field_type(message, column, item.data_type(), additions)? {
                (Some(Label::Repeated), _) | (_, FieldType::Map(..)) => Err(format!(
                    "column {column:?} contains nested lists, which Protobuf does not support: wrap each inner list \
                     in a struct"
                )),
                (_, kind) => Ok((Some(Label::Repeated), kind)),
            }
        }
        kind @ Map(..) => {
            let MapTypes { key, value } =
                map_types(&kind).ok_or_else(|| format!("column {column:?} is a map without pairs"))?;
            let key = field_type(message, column, key, additions)?.1;
            let FieldType::Scalar(key) = key else {
                return Err(format!("column {column:?} is a map whose keys are neither strings nor numbers"));
            };
            match field_type(message, column, value, additions)? {
                (Some(Label::Repeated), _) | (_, FieldType::Map(..)) => Err(format!(
                    "column {column:?} contains lists in a map, which Protobuf does not support: wrap each list in a \
                     struct"
                )),
                (_, value) => Ok((None, FieldType::Map(key, Box::new(value)))),
            }
        }
        Struct(fields) => {
            let mut nested = Message { name: format!("{column}_value"), ..Message::default() };
            while message.messages.iter().any(|sibling| sibling.name == nested.name) {
                nested.name.push('_');
            }

            add_fields(&mut nested, &named(&fields), &[], additions)?;
            nested.reserved_names.extend((additions.is_result && fields.is_empty()).then(|| PREFIX.to_owned()));
            let name = nested.name.clone();
            message.messages.push(nested);
            Ok((None, FieldType::Named(name)))
        }
        other => {
            Err(format!("column {column:?} is {other}, which Protobuf does not support: cast it to text or a number"))
        }
    }
}
