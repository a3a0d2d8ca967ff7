//! Which column of a table has which field of the records' values, and the names of columns.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use super::metadata::{FIELDS, NOTES, PARTITION_COLUMNS};
use super::schema::{Field, Schema, Type};

/// The names of columns that engines add to each table.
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
/// The longest name of a new column, in characters.
const LONGEST_NAME: usize = 200;

/// The columns of the values' fields.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldColumns {
    /// The columns of each field at the top, the latest one last.
    pub top: BTreeMap<String, Vec<i32>>,
    /// What the schema does not say about columns.
    pub notes: ColumnAnnotations,
}

/// What the schema of a table does not say about its columns, by their ids.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ColumnAnnotations {
    /// The field of each column within another one, if their names differ.
    pub sources: BTreeMap<i32, String>,
    /// The columns that do not simply have the values of their type.
    pub roles: BTreeMap<i32, ColumnRole>,
}

/// What a column is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ColumnRole {
    /// The values of a field that have no type, as JSON.
    Json,
    /// The fields of an object that have no column, as one object in JSON.
    Others,
    /// Lists or records that were all empty so far. Iceberg needs a type for such items and records, so that is string.
    Empty,
    /// Such a column, after the values got another type, and with it another column.
    Replaced,
}

impl ColumnAnnotations {
    /// Returns the name that the values have for a column within another one.
    pub fn source<'a>(&'a self, field: &'a Field) -> &'a str {
        self.sources.get(&field.id).unwrap_or(&field.name)
    }
}

impl FieldColumns {
    /// Reads them with their notes from the table's properties.
    pub fn of(properties: &BTreeMap<String, String>) -> FieldColumns {
        let text = |name: &str| properties.get(name).map_or("", String::as_str);
        FieldColumns {
            notes: serde_json::from_str(text(NOTES)).unwrap_or_default(),
            top: serde_json::from_str(text(FIELDS)).unwrap_or_default(),
        }
    }

    /// Writes them with their notes to the table's properties.
    pub fn store(&self, properties: &mut BTreeMap<String, String>) {
        // A map with texts as keys can always be written.
        properties.insert(FIELDS.to_owned(), serde_json::to_string(&self.top).unwrap_or_default());
        if self.notes != ColumnAnnotations::default() || properties.contains_key(NOTES) {
            properties.insert(NOTES.to_owned(), serde_json::to_string(&self.notes).unwrap_or_default());
        }
    }
}

impl ColumnAnnotations {
    /// Gives the columns from the id `first_new` on names that all engines keep apart, at every depth. A dot in a name
    /// would mean a field within a column, and many engines do not distinguish upper and lower case. An older column is
    /// only renamed if its name makes the table unreadable.
    pub fn settle_names(&mut self, schema: &mut Schema, first_new: i32) {
        self.settle(&mut schema.fields, first_new, true);
    }

    fn settle(&mut self, fields: &mut [Field], first_new: i32, is_top: bool) {
        let reserved = RESERVED.into_iter().chain(PARTITION_COLUMNS).filter(|_| is_top);
        let mut taken: HashSet<String> = reserved.map(str::to_owned).collect();
        let parents = fields.iter().filter(|field| !matches!(field.kind, Type::Plain(_)));
        let parents: HashSet<String> = parents.map(|field| field.name.to_lowercase()).collect();
        let clean = |name: &str| -> String {
            name.chars().take(LONGEST_NAME).map(|c| if c == '.' || c.is_control() { '_' } else { c }).collect()
        };
        let mut keeps = |field: &Field| {
            let lower = field.name.to_lowercase();
            let is_clear = match field.id >= first_new {
                true => !lower.is_empty() && clean(&field.name) == field.name,
                false => !lower.match_indices('.').any(|(at, _)| parents.contains(&lower[..at])),
            };
            is_clear && taken.insert(lower)
        };
        let kept: Vec<bool> = fields.iter().map(&mut keeps).collect();
        for (field, is_kept) in fields.iter_mut().zip(kept) {
            if !is_kept {
                let own = clean(&field.name);
                let numbered = (2..).map(|number| format!("value_{own}_{number}"));
                let mut names = [own.clone(), format!("value_{own}")].into_iter().chain(numbered);
                let name = names.find(|name| !name.is_empty() && taken.insert(name.to_lowercase())).unwrap_or_default();
                let source = std::mem::replace(&mut field.name, name);
                if !is_top {
                    self.sources.entry(field.id).or_insert(source);
                }
            }
            if let Some(inner) = field.kind.fields_mut() {
                self.settle(inner, first_new, false);
            }
        }
    }
}

/// Returns what the name of a further column for a field ends with.
pub fn short_name(kind: &Type) -> String {
    match kind {
        Type::Plain(plain) => plain.name().chars().take_while(char::is_ascii_alphabetic).collect(),
        Type::Struct(_) => "struct".to_owned(),
        Type::List(_) => "list".to_owned(),
        Type::Map(..) => "map".to_owned(),
    }
}
