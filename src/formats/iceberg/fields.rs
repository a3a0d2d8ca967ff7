//! Maps the fields of record values to table columns, and chooses the column names.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use super::metadata::{FIELDS, NOTES, PARTITION_COLUMNS};
use super::schema::{Field, Schema, Type};

/// The names of the metadata columns that query engines add to every table.
const RESERVED: [&str; 10] = [
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_row_id",
    "_last_updated_sequence_number",
    "_change_type",
    "_change_ordinal",
    "_commit_snapshot_id",
];
/// Maximum length of a new column's name, in characters.
const LONGEST_NAME: usize = 200;

/// The mapping from value fields to table columns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldColumns {
    /// The column IDs for each top-level field, oldest first.
    pub top_level_ids: BTreeMap<String, Vec<i32>>,
    /// Column information that the Iceberg schema cannot express.
    pub annotations: ColumnAnnotations,
}

/// Whether fields are a table's columns or the members of a struct.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nesting {
    TopLevel,
    Nested,
}

/// Column information that the Iceberg schema cannot express, keyed by field ID.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ColumnAnnotations {
    /// The source field name of each nested column that was renamed.
    pub sources: BTreeMap<i32, String>,
    /// The columns that have a special role.
    pub roles: BTreeMap<i32, ColumnRole>,
}

/// The special role of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ColumnRole {
    /// Stores a field's untyped values as JSON.
    Json,
    /// Stores an object's fields that have no column of their own, as one JSON object.
    Others,
    /// A list or record column whose values have all been empty so far. Iceberg requires a type, so it uses string.
    Empty,
    /// A former `Empty` column, replaced by a new column once the values got a real type.
    Replaced,
}

impl ColumnAnnotations {
    /// Returns a nested column's field name in the record values.
    pub fn source<'a>(&'a self, field: &'a Field) -> &'a str {
        self.sources.get(&field.id).unwrap_or(&field.name)
    }
}

impl FieldColumns {
    /// Loads the mapping and annotations from the table properties.
    pub fn from_properties(properties: &BTreeMap<String, String>) -> FieldColumns {
        let text = |name: &str| properties.get(name).map_or("", String::as_str);
        FieldColumns {
            annotations: serde_json::from_str(text(NOTES)).unwrap_or_default(),
            top_level_ids: serde_json::from_str(text(FIELDS)).unwrap_or_default(),
        }
    }

    /// Stores the mapping and annotations in the table properties.
    pub fn store(&self, properties: &mut BTreeMap<String, String>) {
        // Serializing a map with string keys cannot fail.
        properties.insert(FIELDS.to_owned(), serde_json::to_string(&self.top_level_ids).unwrap_or_default());
        if self.annotations != ColumnAnnotations::default() || properties.contains_key(NOTES) {
            properties.insert(NOTES.to_owned(), serde_json::to_string(&self.annotations).unwrap_or_default());
        }
    }
}

impl ColumnAnnotations {
    /// Renames new columns (IDs of at least `first_new`), at every depth, so that every query engine can distinguish
    /// them. Engines read a dot as nested field access, and many are case-insensitive. An older column is renamed only
    /// if its name would make the table unreadable.
    pub fn settle_names(&mut self, schema: &mut Schema, first_new: i32) {
        self.settle_names_in(&mut schema.fields, first_new, Nesting::TopLevel);
    }

    /// Renames the columns in `fields` whose names are invalid or collide, ignoring case, and recurses into nested
    /// fields. Columns with IDs of at least `first_new` are new.
    fn settle_names_in(&mut self, fields: &mut [Field], first_new: i32, nesting: Nesting) {
        let is_top = nesting == Nesting::TopLevel;
        let mut taken: HashSet<String> = HashSet::new();
        if is_top {
            taken.extend(RESERVED.into_iter().chain(PARTITION_COLUMNS).map(str::to_owned));
        }
        let parents = fields.iter().filter(|field| !matches!(field.kind, Type::Plain(_)));
        let parents: HashSet<String> = parents.map(|field| field.name.to_lowercase()).collect();

        let clean = |name: &str| -> String {
            name.chars().take(LONGEST_NAME).map(|c| if c == '.' || c.is_control() { '_' } else { c }).collect()
        };
        let mut keeps_name = |field: &Field| {
            let lower = field.name.to_lowercase();
            let is_valid = if field.id >= first_new {
                !lower.is_empty() && clean(&field.name) == field.name
            } else {
                // An existing name is invalid only if it reads as a path into a sibling column.
                !lower.match_indices('.').any(|(at, _)| parents.contains(&lower[..at]))
            };
            is_valid && taken.insert(lower)
        };
        // Reserve all valid names first, so that a replacement name cannot take one of them.
        let kept: Vec<bool> = fields.iter().map(&mut keeps_name).collect();

        for (field, is_kept) in fields.iter_mut().zip(kept) {
            if !is_kept {
                let cleaned = clean(&field.name);
                let numbered = (2..).map(|number| format!("value_{cleaned}_{number}"));
                let mut names = [cleaned.clone(), format!("value_{cleaned}")].into_iter().chain(numbered);
                let name = names.find(|name| !name.is_empty() && taken.insert(name.to_lowercase())).unwrap_or_default();
                let source = std::mem::replace(&mut field.name, name);
                if !is_top {
                    self.sources.entry(field.id).or_insert(source);
                }
            }

            if let Some(inner) = field.kind.fields_mut() {
                self.settle_names_in(inner, first_new, Nesting::Nested);
            }
        }
    }
}

/// Returns the type suffix used to name an additional column for a field.
pub fn short_name(kind: &Type) -> String {
    match kind {
        Type::Plain(plain) => plain.name().chars().take_while(char::is_ascii_alphabetic).collect(),
        Type::Struct(_) => "struct".to_owned(),
        Type::List(_) => "list".to_owned(),
        Type::Map(..) => "map".to_owned(),
    }
}
