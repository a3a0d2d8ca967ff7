//! Rules for the column names that a reader selects, given as `(output name, source name)` pairs.

use arrow_schema::{DataType, Fields, Schema};
use strandline_columns::types::item_of;

use super::headers::HeaderColumn;
use super::paths::FieldPath;
use super::schema::ScanColumn;

/// Returns whether any selected column is not a record column, and so must be a field of the value.
pub fn selects_field(columns: Option<&[(String, String)]>) -> bool {
    selects_unknown_column(None, columns)
}

/// Returns whether any selected column is neither a record column nor one of `fields`.
pub(super) fn selects_unknown_column(fields: Option<&Schema>, columns: Option<&[(String, String)]>) -> bool {
    let is_field = |name: &str| fields.is_some_and(|fields| FieldPath::find(fields.fields(), name).is_some());
    columns.unwrap_or_default().iter().any(|(_, source)| {
        let is_known = is_record_column(source) || is_field(source);
        !is_known && !source.strip_prefix("value.").is_some_and(is_field)
    })
}

/// Rewrites `value` to `value.value` if other fields are selected too. In that case `value` means the field with that
/// name, not the whole record value.
pub(super) fn with_field_value(mut columns: Vec<(String, String)>) -> Vec<(String, String)> {
    let selects_other_field = columns.iter().any(|(_, source)| source != "value.value" && !is_record_column(source));
    for (_, source) in &mut columns {
        if selects_other_field && source == "value" {
            source.push_str(".value");
        }
    }
    columns
}

/// Returns whether `source` selects a part of the record, and not a field of its value.
pub(super) fn is_record_column(source: &str) -> bool {
    ScanColumn::ALL.iter().any(|column| column.name() == source) || HeaderColumn::parse(source).is_some()
}

/// Returns a warning for each declared field that is missing from the records, provided that the records also contain
/// an undeclared field.
pub(super) fn misspelled(declared: &Fields, found: &Fields) -> Vec<String> {
    fn nested(kind: &DataType) -> Option<&Fields> {
        if let DataType::Struct(fields) = kind { Some(fields) } else { nested(item_of(kind)?.data_type()) }
    }
    let names = found.iter().map(|field| field.name().as_str());
    // The limit keeps the warning short.
    let undeclared: Vec<_> = names.filter(|name| declared.find(name).is_none()).take(20).collect();

    let mut warnings = Vec::new();
    for field in declared {
        if let Some((_, present)) = found.find(field.name()) {
            if let Some((declared, found)) = nested(field.data_type()).zip(nested(present.data_type())) {
                warnings.extend(misspelled(declared, found));
            }
        } else if !undeclared.is_empty() {
            warnings.push(format!(
                "schema: field {:?} was not found in the records, so it is null: check its spelling (the undeclared \
                 fields include {})",
                field.name(),
                undeclared.join(", ")
            ));
        }
    }
    warnings
}
