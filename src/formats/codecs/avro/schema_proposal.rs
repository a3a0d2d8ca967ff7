//! Chooses the Avro schema for writing rows: the topic's existing schema, or a schema generated from the columns.
//!
//! | column | Avro |
//! |---|---|
//! | int8 to int32, uint8, uint16; int64, uint32, uint64 | int; long |
//! | float16, float32; float64; boolean; null | float; double; boolean; null |
//! | string, including dictionary-encoded; binary | string; bytes |
//! | date; time | date; time-millis or time-micros |
//! | timestamp with a zone; without | timestamp-millis, -micros or -nanos; local-timestamp-... |
//! | decimal | bytes with decimal |
//! | list; map with string keys; struct | array; map; record |
//!
//! Every generated field is nullable and defaults to null, so that columns can be added and removed later.
//!
//! If the subject's latest schema matches the columns, it is used unchanged, and any row that does not match fails.
//! Otherwise, the missing fields are added to the latest version, and the registry checks the result for compatibility.
//! Decimals are converted to a field's other numeric type only if a version with a decimal type is rejected.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields};
use strandline_columns::types::{children, flat};
use strandline_registry::avro::{AvroSchema, Kind, Name};
use strandline_registry::client::{LatestVersion, RegistryClient, RegistryError};
use strandline_registry::difference::SchemaPair;
use strandline_registry::{Definition, ParsedSchema, SchemaType};

use crate::avro::compile::{Compiler, Misfit, is_nullable};
use crate::avro::evolve::{EvolvedSchema, changed, generate_schema, widened};
use crate::avro::types::branches;
use crate::column_hints::{merged, merged_field};
use crate::declared::view::View;
use crate::declared::{DeclaredRows, DeclaredSchema};
use crate::decoded::VALUE;
use crate::{Error, check_can_register};

/// Finds or registers the schema for `columns`, each paired with its index in the table, and returns the row encoder.
/// Set `is_whole_value` to write a single column as the whole value instead of as a record field.
///
/// # Errors
/// Returns [`Error::Registry`] if a registry request fails, or [`Error::Invalid`] if Avro cannot represent a column.
pub async fn avro_rows(
    registry: &RegistryClient,
    topic: &str,
    columns: &[(usize, &Field)],
    is_whole_value: bool,
) -> Result<DeclaredRows, Error> {
    let attempt = |decimals| find_or_register(registry, topic, columns, is_whole_value, decimals);
    // Prefer to keep decimals exact. Convert them to the field's numeric type only if that attempt is rejected.
    match attempt(Decimals::Keep).await {
        Err(Error::Invalid(_) | Error::Registry(RegistryError::Refused { .. }))
            if columns.iter().any(|(_, column)| has_decimal(column.data_type())) =>
        {
            attempt(Decimals::Convert).await
        }
        found => found,
    }
}

/// Whether decimal columns may be converted to another type of the schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Decimals {
    Keep,
    Convert,
}

/// Returns a row encoder for the subject's latest schema if the columns match it. Otherwise, registers a version that
/// is evolved from that schema, or generated from the columns. See [`avro_rows`] for the parameters.
async fn find_or_register(
    registry: &RegistryClient,
    topic: &str,
    columns: &[(usize, &Field)],
    is_whole_value: bool,
    decimals: Decimals,
) -> Result<DeclaredRows, Error> {
    let converts_decimals = decimals == Decimals::Convert;
    let subject = registry.settings().value_subjects.subject(topic, &record_name(topic));
    let latest = registry.latest_version(&subject).await?;

    let fields: Vec<&Field> = columns.iter().map(|(_, field)| *field).collect();
    // A scan returns non-record values in a column named `value`.
    let is_single = |latest: &LatestVersion| matches!(&*latest.parsed, ParsedSchema::Avro(schema) if is_single(schema));
    let is_value_column = matches!(fields[..], [only] if only.name() == VALUE);
    let is_whole_value = is_whole_value || is_value_column && latest.as_ref().is_some_and(is_single);
    let row_type = match (&fields[..], is_whole_value) {
        ([field], true) => field.data_type().clone(),
        _ => DataType::Struct(fields.iter().map(|field| (*field).clone()).collect::<Fields>()),
    };

    let declared_rows = |parsed: Arc<ParsedSchema>, id: i32, view: View| -> Result<DeclaredRows, Error> {
        let is_optional = matches!(&*parsed, ParsedSchema::Avro(schema) if is_nullable(schema, schema.root()));
        let writes_null = is_optional && !matches!(view, View::Kinds(_));
        let declared = DeclaredSchema::inferred(parsed, SchemaType::Avro, None)?;
        declared.set_id(id);
        Ok(DeclaredRows::from_view(Arc::new(declared), columns, view, is_whole_value).writing_null(writes_null))
    };
    let invalid = |problem: String| Error::Invalid(format!("the columns do not match subject {subject}: {problem}"));

    let merged_type = merged(&row_type);
    let merged_fields = fields.iter().map(|field| merged_field(field)).collect::<Vec<_>>();
    let generate = |name: &Name| {
        generate_schema(&merged_fields.iter().collect::<Vec<_>>(), name, is_whole_value).map_err(Error::Invalid)
    };

    let mut replaces = None;
    let (definition, parsed) = match latest.as_ref().map(|latest| (latest, &*latest.parsed)) {
        Some((latest, ParsedSchema::Avro(schema))) => {
            let mut compiler = Compiler::new(schema, converts_decimals);
            let EvolvedSchema { text, replace_reason } = match compiler.compile(schema.root(), &row_type, &merged_type)
            {
                Ok(view) if compiler.changes.is_empty() => {
                    return declared_rows(latest.parsed.clone(), latest.id, view);
                }
                Ok(_) => {
                    check_can_register(registry, &subject, &compiler.changes[0].reason)?;
                    changed(schema, &compiler.changes, converts_decimals).map_err(invalid)?
                }
                Err(Misfit::Type(reason)) => {
                    check_can_register(registry, &subject, &reason)?;
                    let root_name = schema.kind(schema.root()).named().map(|named| named.name.clone());
                    let generated = generate(&root_name.unwrap_or_else(|| Name::new(&record_name(topic), "")))?;
                    let wider = if is_whole_value { widened(schema, generated.clone()) } else { None };
                    match wider {
                        Some(text) => EvolvedSchema { text, replace_reason: None },
                        None => EvolvedSchema { text: generated.to_string(), replace_reason: Some(reason) },
                    }
                }
                Err(Misfit::Field(reason)) => return Err(invalid(reason)),
            };
            replaces = replace_reason;
            next_version(latest, text, replaces.as_deref()).map_err(invalid)?
        }
        _ => {
            check_can_register(registry, &subject, "it does not exist")?;
            let text = generate(&Name::new(&record_name(topic), ""))?.to_string();
            let schema = AvroSchema::parse(&text, &[])?;
            (Definition::new(SchemaType::Avro, schema.text()), ParsedSchema::Avro(schema))
        }
    };

    // Verify that the columns match the new schema before registering it.
    let ParsedSchema::Avro(schema) = &parsed else { return Err(invalid("its schema is not Avro".to_owned())) };
    let mut compiler = Compiler::new(schema, converts_decimals);
    let view = compiler.compile(schema.root(), &row_type, &merged_type);
    let view = view.map_err(|(Misfit::Type(reason) | Misfit::Field(reason))| invalid(reason))?;
    if let Some(change) = compiler.changes.pop() {
        return Err(invalid(replaces.unwrap_or(change.reason)));
    }

    let mut id = registry.register(&subject, &definition).await;
    // The registry's error contains only a JSON pointer into the generated schema, so add the reason.
    if let (Err(RegistryError::Refused { code: 409 | 40901, message, .. }), Some(reason)) = (&mut id, replaces) {
        *message =
            format!("{reason}: cast the column. The registry rejected a version with the column's type: {message}");
    }
    declared_rows(Arc::new(parsed), id?, view)
}

pub(super) fn has_decimal(kind: &DataType) -> bool {
    flat(kind).is_decimal() || children(kind).iter().any(|child| has_decimal(child.data_type()))
}

/// Returns whether the schema has at most one non-null type, and that type is not a record.
fn is_single(schema: &AvroSchema) -> bool {
    let all = || branches(schema, schema.root());
    all().count() <= 1 && all().all(|id| !matches!(schema.kind(id), Kind::Record(_)))
}

/// Builds the version that follows `latest`. `replace_reason` is set if a field's type changes.
///
/// # Errors
/// Fails if a field's type changes but the compatibility check, which ignores logical types, finds no difference. The
/// registry would accept that version, and readers would misinterpret the values.
fn next_version(
    latest: &LatestVersion,
    text: String,
    replace_reason: Option<&str>,
) -> Result<(Definition, ParsedSchema), String> {
    let (definition, parsed) = latest.changed(text)?;
    let roles = SchemaPair { old_label: "the latest version", is_new_reader: true };
    let is_lenient = false;
    match replace_reason {
        Some(reason) if parsed.differences(&latest.parsed, roles, is_lenient).is_empty() => {
            Err(format!("{reason}: cast the column, or register a new version"))
        }
        _ => Ok((definition, parsed)),
    }
}

/// Derives a valid Avro record name from a topic name.
pub(crate) fn record_name(topic: &str) -> String {
    let name: String = topic.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
}
