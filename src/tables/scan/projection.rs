//! Rules for the column names that a reader selects, given as `(output name, source name)` pairs.

use std::collections::HashSet;

use arrow_schema::{DataType, Field, Fields, Schema};
use strandline_columns::model;
use strandline_columns::types::item_of;

use super::headers::HeaderColumn;
use super::paths::FieldPath;
use super::schema::{ScanColumn, ScanSchema, SchemaOrigin};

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

/// A record column that was selected by its bare name, which a field with that name takes over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameClaim {
    /// The output name of the record column.
    pub column: String,
    /// The name of the field, which no record is known to have.
    pub field: String,
}

impl NameClaim {
    /// Returns the field names that take over the record column `name` where case is ignored, as in SQL.
    pub fn spellings(name: &str) -> [String; 3] {
        let (first, rest) = name.split_at_checked(1).unwrap_or_default();
        [name.to_owned(), name.to_uppercase(), first.to_uppercase() + rest]
    }
}

impl ScanSchema {
    /// Resolves the claims whose fields are in `json`. If `has_all_fields`, a record column that is named like its field
    /// stays, as `record:NAME`. Otherwise the field replaces it.
    pub(super) fn resolve_claims(&mut self, has_all_fields: bool) {
        let Some(json) = &self.json else { return };
        self.claims.retain(|claim| {
            let Some((index, _)) = json.column_with_name(&claim.field) else { return true };
            let Some(position) = self.columns.iter().position(|(name, _)| *name == claim.column) else { return false };
            let prefixed = format!("record:{}", claim.column);
            let is_prefix_free = self.columns.iter().all(|(name, _)| *name != prefixed);

            let (name, column) = &mut self.columns[position];
            if has_all_fields && is_prefix_free && name == column.name() {
                *name = prefixed;
            } else {
                *column = ScanColumn::Field(index);
            }
            false
        });
    }

    /// Returns the fields that would take over a selected column, and that decoding would otherwise skip unnoticed.
    pub(super) fn watched_fields(&self) -> Vec<&str> {
        if self.inferred != SchemaOrigin::Types || self.is_json_list {
            return Vec::new();
        }
        let claims = self.claims.iter().filter(|claim| self.columns.iter().any(|(name, _)| *name == claim.column));
        claims.map(|claim| claim.field.as_str()).collect()
    }

    /// Returns the name of a record column that means something else in the `wider` schema.
    pub(super) fn displaced_column(&self, wider: &ScanSchema) -> Option<&str> {
        let mut record_columns = self.columns.iter().filter(|(_, column)| ScanColumn::ALL.contains(column));
        record_columns.find(|column| !wider.columns.contains(column)).map(|(name, _)| name.as_str())
    }
}

/// Returns a warning for each declared field that is missing from the records, provided that the records also contain
/// an undeclared field.
pub(super) fn misspelled(declared: &Fields, found: &Fields) -> Vec<String> {
    fn nested(kind: &DataType) -> Option<&Fields> {
        if let DataType::Struct(fields) = kind { Some(fields) } else { nested(item_of(kind)?.data_type()) }
    }
    let spellings = |field: &Field| model::names(field).unwrap_or_else(|| vec![field.name().clone()]);
    let declared_names: HashSet<String> = declared.iter().flat_map(|field| spellings(field)).collect();
    let names = found.iter().map(|field| field.name().as_str());
    // The limit keeps the warning short.
    let undeclared: Vec<_> = names.filter(|name| !declared_names.contains(*name)).take(20).collect();

    let mut warnings = Vec::new();
    for field in declared {
        if let Some((_, present)) = spellings(field).iter().find_map(|name| found.find(name)) {
            if let Some((declared, found)) = nested(field.data_type()).zip(nested(present.data_type())) {
                warnings.extend(misspelled(declared, found));
            }
        } else if !undeclared.is_empty() && model::is_null_if_absent(field) {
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
