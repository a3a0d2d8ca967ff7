//! Handles pipeline result columns and nested fields that have contained only nulls, and so have the null type.
//!
//! If the schema already has the field, it is written as null. A new field gets the null type if a later schema version
//! may widen it. If widening is not allowed, a top-level column is omitted until its first non-null value, provided
//! that a later version can add it, and other null types become strings. Protobuf instead uses placeholder fields,
//! which a later version can replace.

use arrow_schema::Field;
use strandline_columns::types::children;
use strandline_registry::SchemaType;
use strandline_registry::client::RegistryClient;

use crate::avro::schema_proposal::record_name;
use crate::catalog::ColumnForm;
use crate::column_hints::{is_result, set_null_as_text};
use crate::{Error, rejects_widening};

/// Returns the columns to write, each with its index, marking those whose new fields must use strings instead of null
/// types.
///
/// # Errors
/// Fails if the registry is unavailable.
pub async fn written_columns(
    registry: &RegistryClient,
    topic: &str,
    kind: SchemaType,
    mut columns: Vec<(usize, Field)>,
) -> Result<Vec<(usize, Field)>, Error> {
    let settings = registry.settings();
    // A null type is harmless if a later schema version can replace it. Protobuf uses placeholder fields instead.
    if !columns.iter().any(|(_, column)| is_result(column) && has_null(column))
        || kind == SchemaType::Protobuf
        || settings.auto_register && !rejects_widening(registry, topic).await
    {
        return Ok(columns);
    }

    for (_, column) in &mut columns {
        set_null_as_text(column);
    }
    if columns.iter().all(|(_, column)| is_untyped(column)) {
        return Ok(columns);
    }

    let latest = registry.latest(&settings.value_subjects.subject(topic, &record_name(topic))).await?;
    // Omit the all-null columns that the schema lacks, so that they can be added once their types are known.
    if latest.is_some() || kind == SchemaType::Avro {
        let known = latest
            .and_then(|version| crate::columns::columns(&version.parsed, &[], ColumnForm::Value))
            .unwrap_or_default();
        columns.retain(|(_, column)| !is_untyped(column) || known.find(column.name()).is_some());
    }
    Ok(columns)
}

/// Returns whether a top-level result column has contained only nulls.
pub(crate) fn is_untyped(column: &Field) -> bool {
    is_result(column) && column.data_type().is_null()
}

pub(crate) fn has_null(field: &Field) -> bool {
    field.data_type().is_null() || children(field.data_type()).iter().any(|child| has_null(child))
}
