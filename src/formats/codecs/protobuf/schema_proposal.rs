//! Chooses the Protobuf message for writing rows: a message from the topic's schema, or one generated from the columns.
//!
//! | column | Protobuf |
//! |---|---|
//! | int8 to int32, uint8, uint16; int64; uint32; uint64 | int32; int64; uint32; uint64 |
//! | float16, float32; float64; boolean | float; double; bool |
//! | string, including dictionary-encoded; binary | string; bytes |
//! | timestamp (without a zone: UTC); duration | google.protobuf.Timestamp; google.protobuf.Duration |
//! | list; map; struct | repeated; map; message |
//!
//! Fields are `optional`, so that null differs from 0. Protobuf cannot represent null lists or maps, so they become
//! empty.
//!
//! If the existing schema has all the fields, it is used unchanged, and any row that does not match fails. Otherwise, a
//! new version adds the missing fields, with numbers that no version has used.

use std::collections::HashSet;
use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef, Fields};
use futures_util::future::BoxFuture;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::SchemaKey;
use strandline_registry::protobuf::{self, FieldType, Label, Message, ProtoSchema, ResolvedType, Scalar};
use strandline_registry::{Definition, ParsedSchema, SchemaType};

use crate::Error;
use crate::avro::schema_proposal::record_name;
use crate::check_can_register;
use crate::column_hints::{
    NAN, PLACEHOLDER, has_mixed_numbers, has_nan_as_null, has_objects, is_empty, is_result, may_be_text, merged,
    merged_field, merged_for_field, merged_part, written_as,
};
use crate::declared::view::{Member, View};
use crate::declared::{DeclaredRows, DeclaredSchema};
use crate::protobuf::evolve::{extended, named};
use crate::protobuf::message::choose;
use crate::protobuf::placeholder::{is_placeholder, values_of};
use crate::protobuf::types::{Special, scalar_type, special};
use crate::results::is_untyped;
use crate::write_cells::may_be_whole;
use strandline_columns::types::{flat, item_of};

/// A future that yields the schema IDs and message indexes of a topic's newest records.
pub type RecentSchemas<'a, E> = BoxFuture<'a, Result<HashSet<(SchemaKey, Vec<usize>)>, E>>;

/// Finds or registers the schema for `columns`, each paired with its index in the table, and returns the row encoder.
///
/// # Errors
/// Returns [`Error::Registry`] if a registry request fails, or [`Error::Invalid`] if Protobuf cannot represent a
/// column.
pub async fn protobuf_rows<E: From<Error>>(
    registry: &RegistryClient,
    topic: &str,
    recent_schemas: RecentSchemas<'_, E>,
    columns: &[(usize, &Field)],
) -> Result<DeclaredRows, E> {
    let subject = registry.settings().value_subjects.subject(topic, &record_name(topic));
    let fields: Fields = columns.iter().map(|(_, field)| (*field).clone()).collect();
    let merged_fields: Fields = fields.iter().map(|field| merged_field(field)).collect();

    // Replacing a placeholder field later may change its number, which breaks generated reader code. So a null-typed
    // column that the pipeline's query produces gets no field, unless it is marked `PLACEHOLDER` or all columns are
    // null-typed.
    let needs_field = |column: &&FieldRef| {
        !is_untyped(column)
            || column.metadata().contains_key(PLACEHOLDER)
            || fields.iter().all(|column| is_untyped(column))
    };
    let needed: Fields = fields.iter().filter(needs_field).map(|field| merged_field(field)).collect();
    let named = named(&needed);
    let is_pipeline_result = fields.iter().all(|column| is_result(column));

    let compile_at = |schema: &ProtoSchema, path: &[usize]| {
        let (scope, message) = schema.message_at(path).ok_or("its schema has no message")?;
        compile_message(schema, &scope, message, &fields, &DataType::Struct(merged_fields.clone()), None)
    };
    let declared_rows =
        |parsed: Arc<ParsedSchema>, id: i32, path: &[usize], view: View| -> Result<DeclaredRows, Error> {
            let message = match &*parsed {
                ParsedSchema::Protobuf(schema) => schema.message_at(path).map(|(name, _)| name),
                _ => None,
            };
            let declared = DeclaredSchema::inferred(parsed, SchemaType::Protobuf, message)?;
            declared.set_id(id);
            let is_single_column = false;
            Ok(DeclaredRows::from_view(Arc::new(declared), columns, view, is_single_column))
        };

    let latest = registry.latest_version(&subject).await.map_err(Error::from)?;
    let (path, (definition, parsed)) = match latest.as_ref().map(|latest| (latest, &*latest.parsed)) {
        Some((latest, ParsedSchema::Protobuf(schema))) => {
            let fits = |path: &[usize]| compile_at(schema, path).is_ok();
            let path = choose(schema, &named, fits, registry, &subject, recent_schemas).await?;
            match compile_at(schema, &path) {
                Ok(view) => return Ok(declared_rows(latest.parsed.clone(), latest.id, &path, view)?),
                Err(misfit) => check_can_register(registry, &subject, &misfit)?,
            }

            // The columns do not match, so extend the message. Earlier versions show which field numbers were used.
            let history = registry.history(&subject).await.map_err(Error::from)?;
            let known = schema.message_at(&path).map(|(_, message)| message);
            let existing_field_types: Vec<DataType> =
                fields.iter().filter(needs_field).map(|column| merged_for_field(column.data_type())).collect();
            let exists = |name: &str| {
                known.is_some_and(|known| {
                    known.fields.iter().any(|field| field.name == name) && !is_placeholder(known, name)
                })
            };
            let named: Vec<_> = named
                .iter()
                .zip(&existing_field_types)
                .map(|((name, new_type), existing_type)| (*name, if exists(name) { existing_type } else { *new_type }))
                .collect();
            let next = extended(schema, &path, &named, &history, is_pipeline_result)
                .and_then(|text| Ok(latest.changed(text)?));
            (path, next.map_err(Error::Invalid)?)
        }
        _ => {
            check_can_register(registry, &subject, "it does not exist")?;
            let empty = ProtoSchema::parse(&format!("syntax = \"proto3\"; message {} {{}}", record_name(topic)), &[]);
            let empty = empty.map_err(Error::from)?;
            let text = extended(&empty, &[0], &named, &[], is_pipeline_result).map_err(Error::Invalid)?;
            let schema = ProtoSchema::parse(&text, &[]).map_err(Error::from)?;
            (vec![0], (Definition::new(SchemaType::Protobuf, text), ParsedSchema::Protobuf(schema)))
        }
    };

    let ParsedSchema::Protobuf(schema) = &parsed else {
        return Err(Error::Invalid("its schema is not Protobuf".into()).into());
    };
    let view = compile_at(schema, &path).map_err(Error::Invalid)?;
    let id = registry.register(&subject, &definition).await.map_err(Error::from)?;
    Ok(declared_rows(Arc::new(parsed), id, &path, view)?)
}

/// Returns the view that encodes `columns` as a message. `merged_type` is the [`merged`] type of all values at this
/// position. For a nested message, `top_level_column` is the enclosing DataFrame column.
fn compile_message(
    schema: &ProtoSchema,
    scope: &str,
    message: &Message,
    columns: &Fields,
    merged_type: &DataType,
    top_level_column: Option<&Field>,
) -> Result<View, String> {
    let is_required = |field: &protobuf::Field| {
        field.label == Some(Label::Required)
            || schema.feature(scope, field, "field_presence") == Some("LEGACY_REQUIRED")
    };
    let mut required = message.fields.iter().filter(|field| is_required(field));
    if let Some(missing) = required.find(|field| columns.find(&field.name).is_none()) {
        return Err(format!("field {:?} is required and has no column", missing.name));
    }

    let mut members = Vec::with_capacity(columns.len());
    for (index, column) in columns.iter().enumerate() {
        let name = column.name();
        let kind = flat(column.data_type());
        let field = schema.fields(scope, message).find(|field| field.name == *name);
        let top_level_column = top_level_column.unwrap_or(column);
        if field.is_none() && is_untyped(column) {
            continue;
        }

        let field = field.ok_or_else(|| format!("message {scope} has no field {name:?}"))?;
        if is_placeholder(message, name) && !values_of(&merged_part(merged_type, Some(name), &kind)).is_null() {
            return Err(format!("field {name:?} of message {scope} has no type yet"));
        }

        let is_enum = matches!(schema.type_of(&field.kind, scope), Some((_, ResolvedType::Enum(_))));
        let is_scalar = is_enum || matches!(field.kind, FieldType::Scalar(_));
        // A field cannot represent null if it is required, or has no presence tracking.
        let is_non_nullable =
            is_required(field) || is_scalar && !field.is_repeated() && !schema.has_presence(scope, field);
        let is_text = matches!(field.kind, FieldType::Scalar(Scalar::String)) && !field.is_repeated();
        let merged_type =
            if is_text && may_be_text(column) { DataType::Utf8 } else { merged_part(merged_type, Some(name), &kind) };
        let is_optional = !is_non_nullable && !field.is_repeated() && !matches!(field.kind, FieldType::Map(..));

        let place = Place { schema, scope, field, is_optional, top_level_column };
        let cardinality = if field.is_repeated() { Cardinality::List } else { Cardinality::Single };
        let view = match place.compile(&field.kind, cardinality, &kind, written_as(column, &merged_type)) {
            Ok(Some(view)) => view,
            _ if is_empty(column) && !is_non_nullable && !is_placeholder(message, name) => View::Nothing,
            Ok(None) => {
                let label = if field.label == Some(Label::Repeated) { "a list of " } else { "" };
                return Err(format!("column {name:?} is {merged_type}, but its field is {label}{}", field.kind));
            }
            Err(reason) => return Err(reason),
        };

        // pandas conflates NaN and null, so convert to whichever of the two the field can store.
        let may_have_nan = kind.is_floating() || matches!(kind, DataType::Union(..));
        let view = match (is_non_nullable, place.takes_nan()) {
            (true, true) if has_nan_as_null(column) => View::NullAsNan(Box::new(view)),
            (false, false) if may_have_nan => View::NanAsNull(Box::new(view)),
            _ => view,
        };
        members.push(Member { name: field.name.clone(), index, view });
    }

    Ok(View::Record(members))
}

/// Returns whether a column's type is compatible with a scalar type.
fn fits(scalar: Scalar, column: &DataType) -> bool {
    use DataType::*;
    match scalar_type(scalar) {
        Boolean => *column == Boolean,
        Utf8 => column.is_string(),
        Binary => column.is_binary(),
        Float32 | Float64 => column.is_numeric(),
        _ => may_be_whole(column),
    }
}

/// A target field, with the context needed to compile a column's view for it. `scope` is the name of its message.
struct Place<'a> {
    schema: &'a ProtoSchema,
    scope: &'a str,
    field: &'a protobuf::Field,
    /// Whether the field is singular and nullable.
    is_optional: bool,
    /// The DataFrame column that contains the field.
    top_level_column: &'a Field,
}

/// Whether a column is encoded as one value of a type, or as a list of such values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cardinality {
    Single,
    List,
}

impl Place<'_> {
    /// Returns whether the field is a singular float or double, which can store NaN.
    fn takes_nan(&self) -> bool {
        let scalar = match (&self.field.kind, self.schema.type_of(&self.field.kind, self.scope)) {
            (FieldType::Scalar(scalar), _) => Some(*scalar),
            (_, Some((name, ResolvedType::Message(message)))) => match special(name, message) {
                Some(Special::Wrapper(scalar)) => Some(scalar),
                _ => None,
            },
            _ => None,
        };
        !self.field.is_repeated() && matches!(scalar, Some(Scalar::Float | Scalar::Double))
    }

    /// Returns the view that encodes a column as type `kind`, or as a list of that type, or `None` if the column does
    /// not match. In a mixed-type column, a mismatched value becomes a string if the field accepts strings, and
    /// otherwise its row fails.
    fn compile(
        &self,
        kind: &FieldType,
        cardinality: Cardinality,
        column: &DataType,
        merged_type: &DataType,
    ) -> Result<Option<View>, String> {
        let column = flat(column);
        Ok(match (kind, &column) {
            (_, DataType::Null) => Some(View::Nothing),
            (_, DataType::Union(kinds, _)) => {
                let views = kinds.iter().map(|(id, child)| {
                    let view = self.compile(kind, cardinality, child.data_type(), written_as(child, merged_type))?;
                    let is_null = child.name() == NAN && (self.is_optional || view.is_none());
                    Ok((id, if is_null { Some(View::Null) } else { view }))
                });
                let views = views.collect::<Result<Vec<_>, String>>()?;

                let fits = views.iter().any(|(_, view)| !matches!(view, None | Some(View::Nothing | View::Null)))
                    || views.iter().all(|(_, view)| view.is_some());
                if !fits && has_mixed_numbers(kinds, merged_type) {
                    return self.compile(kind, cardinality, &column, &DataType::Utf8);
                }
                fits.then(|| {
                    View::Kinds(views.into_iter().map(|(id, view)| (id, view.unwrap_or(View::Nothing))).collect())
                })
            }
            (FieldType::Map(_, value), _) => View::of_entries(&column, has_objects(self.top_level_column), |kind| {
                self.compile(value, Cardinality::Single, kind, &merged(kind))
            })?,
            _ if cardinality == Cardinality::List => {
                let Some(item) = item_of(&column) else { return Ok(None) };
                let merged_type = merged_part(merged_type, None, item.data_type());
                let item_view =
                    self.compile(kind, Cardinality::Single, item.data_type(), written_as(item, &merged_type))?;
                item_view.map(|item| View::List(Box::new(item)))
            }
            _ => match self.single(kind, &column, merged_type)? {
                None if *merged_type == DataType::Utf8 => {
                    self.single(kind, merged_type, merged_type)?.map(|_| View::Text(column))
                }
                view => view,
            },
        })
    }

    /// Returns the view that encodes a column as one value of type `kind`, or `None` if the column does not match.
    fn single(&self, kind: &FieldType, column: &DataType, merged_type: &DataType) -> Result<Option<View>, String> {
        use DataType::*;
        let Place { schema, scope, field, .. } = *self;
        let single = || View::Single(column.clone());
        if let FieldType::Scalar(scalar) = kind {
            return Ok(fits(*scalar, column).then(single));
        }

        let (name, found) = schema.type_of(kind, scope).ok_or("its schema lacks a type")?;
        let is_group = matches!(field.kind, FieldType::Group(_))
            || !matches!(field.kind, FieldType::Map(..))
                && schema.feature(scope, field, "message_encoding") == Some("DELIMITED");

        Ok(match (found, column) {
            (ResolvedType::Enum(_), Utf8 | LargeUtf8 | Utf8View) => Some(single()),
            (ResolvedType::Enum(_), _) => column.is_integer().then_some(View::Constant),
            (ResolvedType::Message(message), _) => match (special(name, message), column) {
                (Some(_), _) if is_group => None,
                (Some(Special::Timestamp), Timestamp(..)) | (Some(Special::Duration), Duration(_)) => Some(single()),
                (Some(Special::Wrapper(scalar)), _) => fits(scalar, column).then(single),
                (None, Boolean) if schema.fields(name, message).next().is_none() => Some(View::Presence),
                (None, Struct(fields)) => {
                    Some(compile_message(schema, name, message, fields, merged_type, Some(self.top_level_column))?)
                }
                _ => None,
            },
        })
    }
}
