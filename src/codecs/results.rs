//! The parts of a pipeline's result that have had no value, and so have the type null.
//!
//! Such a part is written as null if the schema has its field. A new field has the type null if a later version can widen
//! that. Otherwise it gets no field until its first value, if one can be added then: in Protobuf at any depth, and in the
//! other formats as a whole column. Any other part gets text, and so do the items of a list: without its field, a scan
//! would return null for an empty list.

use arrow_schema::{DataType, Field, FieldRef, Fields};
use strandline_columns::types::{children, retyped, with_children};
use strandline_registry::SchemaType;
use strandline_registry::client::RegistryClient;

use crate::avro::recipe::record_name;
use crate::catalog::Form;
use crate::given::{for_new_field, is_result, set_null_as_text};
use crate::{Error, fixes_types};

/// Returns the columns that are written, each with its index, and marks those whose new fields have text for null.
///
/// # Errors
/// The registry does not answer.
pub async fn written_columns(
    registry: &RegistryClient,
    (topic, kind): (&str, SchemaType),
    mut columns: Vec<(usize, Field)>,
) -> Result<Vec<(usize, Field)>, Error> {
    let settings = registry.settings();
    if !columns.iter().any(|(_, it)| is_result(it) && has_null(it))
        || kind != SchemaType::Protobuf && settings.registers && !fixes_types(registry, topic).await
    {
        return Ok(columns);
    }
    columns.iter_mut().for_each(|(_, it)| set_null_as_text(it));
    // The fields of Protobuf depend on the message, which its recipe chooses.
    if kind == SchemaType::Protobuf || columns.iter().all(|(_, it)| is_untyped(it)) {
        return Ok(columns);
    }
    let latest = registry.latest(&settings.subjects.subject(topic, &record_name(topic))).await?;
    if latest.is_some() || kind == SchemaType::Avro {
        let known = latest.and_then(|it| crate::columns::columns(&it.parsed, &[], Form::Value)).unwrap_or_default();
        columns.retain(|(_, it)| !is_untyped(it) || known.find(it.name()).is_some());
    }
    Ok(columns)
}

/// Returns whether a whole column of a result has had no value.
fn is_untyped(column: &Field) -> bool {
    is_result(column) && column.data_type().is_null()
}

/// Returns the columns that need a field of Protobuf, each with the type that `merge` gives it, less its parts without a type.
pub(crate) fn needed_fields(columns: &Fields, merge: fn(&DataType) -> DataType) -> Fields {
    let merged: Fields = columns.iter().map(|it| retyped(it, merge(it.data_type()))).collect();
    if !columns.iter().all(|it| is_result(it)) {
        return merged;
    }
    typed_fields(&merged).iter().map(|it| retyped(it, for_new_field(it, it.data_type().clone()))).collect()
}

/// A message without any value keeps its fields, so that a scan has columns for it.
fn typed_fields(fields: &Fields) -> Fields {
    let has_type = |field: &FieldRef| !field.data_type().is_null();
    let keeps_all = !fields.iter().any(has_type);
    fields.iter().filter(|it| keeps_all || has_type(it)).map(|it| retyped(it, typed_parts(it.data_type()))).collect()
}

fn typed_parts(kind: &DataType) -> DataType {
    match kind {
        DataType::Struct(fields) => DataType::Struct(typed_fields(fields)),
        DataType::List(_) => with_children(kind, |_, item| typed_parts(item.data_type())),
        _ => kind.clone(),
    }
}

fn has_null(field: &Field) -> bool {
    field.data_type().is_null() || children(field.data_type()).iter().any(|child| has_null(child))
}
