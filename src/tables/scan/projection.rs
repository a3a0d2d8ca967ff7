//! Rules for the column names that a reader selects, given as `(output name, source name)` pairs.

use arrow_schema::{DataType, Fields, Schema};
use strandline_columns::types::item_of;

use super::ScanError;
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
    record_column(source).is_some() || HeaderColumn::parse(source).is_some()
}

/// Returns the column that `source` selects, such as `timestamp` or `record:timestamp`.
pub(super) fn record_column(source: &str) -> Option<ScanColumn> {
    let name = source.strip_prefix("record:").unwrap_or(source);
    ScanColumn::ALL.into_iter().find(|column| column.name() == name)
}

/// Checks that no selected name is both a record column and one of the value's `fields`. A selection that also contains
/// the field, as `value.NAME` or as a part of `value`, is not ambiguous.
///
/// # Errors
/// [`ScanError::Invalid`], with a spelling for each meaning.
pub fn check_unambiguous(fields: Option<&Schema>, columns: Option<&[(String, String)]>) -> Result<(), ScanError> {
    let (Some(fields), Some(columns)) = (fields, columns) else { return Ok(()) };
    let is_selected = |source: &str| columns.iter().any(|(_, selected)| selected == source);
    if is_selected("value") {
        return Ok(());
    }

    for name in ScanColumn::ALL.map(ScanColumn::name) {
        if is_selected(name) && fields.column_with_name(name).is_some() && !is_selected(&format!("value.{name}")) {
            return Err(ScanError::Invalid(format!(
                "column {name:?} is ambiguous, because the records also have a field with that name: select \
                 \"value.{name}\" for the field, or \"record:{name}\" for the record's own {name}"
            )));
        }
    }
    Ok(())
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
