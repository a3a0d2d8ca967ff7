//! Which column of a table has which field of the records' values, and how columns change with them.
//!
//! | the new values of a field | the column |
//! |---|---|
//! | fit its type | stays |
//! | are longer integers or floats, have more digits, or have more fields within | gets the wider type |
//! | are of another type | stays as it is, and they get a column of their own, such as `delay_double` |
//!
//! Columns are only added, never removed. A field that was null so far has no column yet.

use std::collections::{BTreeMap, HashSet};

use arrow_schema::DataType;
use serde::{Deserialize, Serialize};

use super::metadata::{FIELDS, NOTES, PARTITION_COLUMNS};
use super::schema::{Field, Ids, Plain, Schema, Type};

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
    pub notes: Notes,
}

/// What the schema of a table does not say about its columns, by their ids.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Notes {
    /// The field of each column within another one, if their names differ.
    pub sources: BTreeMap<i32, String>,
    /// The columns that do not simply have the values of their type.
    pub roles: BTreeMap<i32, Role>,
}

/// What a column is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The values of a field that have no type, as JSON.
    Json,
    /// The fields of an object that have no column, as one object in JSON.
    Others,
    /// Lists that were all empty so far. Iceberg needs a type for their items, so that is string.
    Empty,
    /// Such lists, after the items got another type, and with it another column.
    Replaced,
}

impl Notes {
    /// Returns the name that the values have for a column within another one.
    pub fn source<'a>(&'a self, field: &'a Field) -> &'a str {
        self.sources.get(&field.id).unwrap_or(&field.name)
    }
}

/// What a type does with further values.
#[derive(Debug, PartialEq, Eq)]
enum Merged {
    /// It takes them.
    Same,
    /// It takes them in this form.
    Wider(Type),
    /// It cannot take them.
    Other,
}

impl FieldColumns {
    /// Reads them from the table's property.
    pub fn parse(text: &str) -> FieldColumns {
        FieldColumns { top: serde_json::from_str(text).unwrap_or_default(), notes: Notes::default() }
    }

    /// Reads them with their notes from the table's properties.
    pub fn of(properties: &BTreeMap<String, String>) -> FieldColumns {
        let text = |name: &str| properties.get(name).map_or("", String::as_str);
        FieldColumns {
            notes: serde_json::from_str(text(NOTES)).unwrap_or_default(),
            ..FieldColumns::parse(text(FIELDS))
        }
    }

    /// Writes them with their notes to the table's properties.
    pub fn store(&self, properties: &mut BTreeMap<String, String>) {
        properties.insert(FIELDS.to_owned(), self.to_text());
        if self.notes != Notes::default() || properties.contains_key(NOTES) {
            properties.insert(NOTES.to_owned(), serde_json::to_string(&self.notes).unwrap_or_default());
        }
    }

    /// Returns them as the table's property.
    pub fn to_text(&self) -> String {
        // A map with texts as keys can always be written.
        serde_json::to_string(&self.top).unwrap_or_default()
    }

    /// Returns the column for values of type `kind` in the field `name`, and changes the schema if there is none; `None`
    /// if all values are null.
    pub fn column(&mut self, name: &str, kind: &DataType, schema: &mut Schema, ids: &mut Ids) -> Option<i32> {
        if is_null(kind) {
            return None;
        }
        let (known, first_new) = (self.top.entry(name.to_owned()).or_default(), ids.last + 1);
        for id in known.iter().rev().copied().filter(|id| !self.notes.roles.contains_key(id)) {
            let Some(column) = schema.fields.iter_mut().find(|field| field.id == id) else { continue };
            let mut tried = Ids { last: ids.last };
            match merged(&column.kind, kind, &self.notes, &mut tried) {
                Merged::Same => return Some(id),
                Merged::Wider(wider) => {
                    (column.kind, ids.last) = (wider, tried.last);
                    self.notes.settle_names(schema, first_new);
                    return Some(id);
                }
                Merged::Other => {}
            }
        }
        let id = ids.take();
        let kind = without_nulls(Type::of_arrow(kind, ids), kind);
        let name = if known.is_empty() { name.to_owned() } else { format!("{name}_{}", short_name(&kind)) };
        known.push(id);
        schema.fields.push(Field { id, name, required: false, kind });
        self.notes.settle_names(schema, first_new);
        Some(id)
    }
}

impl Notes {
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

/// Returns whether a type has no values but nulls.
fn is_null(kind: &DataType) -> bool {
    match kind {
        DataType::Null => true,
        DataType::List(item) => is_null(item.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| is_null(field.data_type())),
        _ => false,
    }
}

/// Returns a type made from `kind` without the fields that are always null.
fn without_nulls(made: Type, kind: &DataType) -> Type {
    match (made, kind) {
        (Type::Struct(fields), DataType::Struct(kinds)) => {
            let left = fields.into_iter().zip(kinds).filter(|(_, kind)| !is_null(kind.data_type()));
            Type::Struct(left.map(|(field, kind)| inner_without_nulls(field, kind.data_type())).collect())
        }
        (Type::List(item), DataType::List(kind)) => Type::List(Box::new(inner_without_nulls(*item, kind.data_type()))),
        (made, _) => made,
    }
}

fn inner_without_nulls(field: Field, kind: &DataType) -> Field {
    Field { kind: without_nulls(field.kind, kind), ..field }
}

fn merged(known: &Type, kind: &DataType, notes: &Notes, ids: &mut Ids) -> Merged {
    if is_null(kind) {
        return Merged::Same;
    }
    match (known, kind) {
        (Type::Struct(fields), DataType::Struct(kinds)) => {
            let (mut fields, mut is_wider) = (fields.clone(), false);
            for new in kinds.iter().filter(|new| !is_null(new.data_type())) {
                match fields
                    .iter_mut()
                    .find(|field| notes.source(field) == new.name() && !notes.roles.contains_key(&field.id))
                {
                    Some(field) => match merged(&field.kind, new.data_type(), notes, ids) {
                        Merged::Same => {}
                        Merged::Wider(wider) => (field.kind, is_wider) = (wider, true),
                        Merged::Other => return Merged::Other,
                    },
                    None => {
                        let id = ids.take();
                        let kind = without_nulls(Type::of_arrow(new.data_type(), ids), new.data_type());
                        fields.push(Field { id, name: new.name().clone(), required: false, kind });
                        is_wider = true;
                    }
                }
            }
            if is_wider { Merged::Wider(Type::Struct(fields)) } else { Merged::Same }
        }
        (Type::List(item), DataType::List(new)) => match merged(&item.kind, new.data_type(), notes, ids) {
            Merged::Wider(kind) => Merged::Wider(Type::List(Box::new(Field { kind, ..item.as_ref().clone() }))),
            other => other,
        },
        (Type::Map(key, value), DataType::Map(entries, _)) => {
            let DataType::Struct(entries) = entries.data_type() else { return Merged::Other };
            let [new_key, new_value] = &entries[..] else { return Merged::Other };
            if merged(&key.kind, new_key.data_type(), notes, ids) != Merged::Same {
                return Merged::Other;
            }
            match merged(&value.kind, new_value.data_type(), notes, ids) {
                Merged::Wider(kind) => {
                    Merged::Wider(Type::Map(key.clone(), Box::new(Field { kind, ..value.as_ref().clone() })))
                }
                other => other,
            }
        }
        (Type::Plain(known), kind) => {
            // Plain types need no ids.
            let Type::Plain(new) = Type::of_arrow(kind, &mut Ids { last: 0 }) else { return Merged::Other };
            match (*known, new) {
                (known, new) if known == new => Merged::Same,
                (Plain::Long, Plain::Int) | (Plain::Double, Plain::Float) => Merged::Same,
                (Plain::Int, Plain::Long) | (Plain::Float, Plain::Double) => Merged::Wider(Type::Plain(new)),
                (Plain::Decimal(digits, scale), Plain::Decimal(more, other)) if scale == other => match more > digits {
                    true => Merged::Wider(Type::Plain(new)),
                    false => Merged::Same,
                },
                _ => Merged::Other,
            }
        }
        _ => Merged::Other,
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    struct Table {
        schema: Schema,
        ids: Ids,
        fields: FieldColumns,
    }

    impl Table {
        fn new() -> Table {
            let fields = vec![Field::plain(1, "offset", true, Plain::Long)];
            Table { schema: Schema { id: 0, fields }, ids: Ids { last: 1 }, fields: FieldColumns::default() }
        }

        /// Returns the name and the type of the column for a field.
        fn column(&mut self, name: &str, kind: DataType) -> String {
            let id = self.fields.column(name, &kind, &mut self.schema, &mut self.ids);
            let Some(column) = id.and_then(|id| self.schema.column(id)) else { return "none".to_owned() };
            format!("{} {}", column.name, short_name(&column.kind))
        }
    }

    fn record(fields: &[(&str, DataType)]) -> DataType {
        let field = |(name, kind): &(&str, DataType)| arrow_schema::Field::new(*name, kind.clone(), true);
        DataType::Struct(fields.iter().map(field).collect())
    }

    #[test]
    fn a_field_of_another_type_gets_a_column_of_its_own() {
        let mut table = Table::new();
        for (kind, expected) in [
            (DataType::Null, "none"),
            (DataType::Int32, "delay int"),
            (DataType::Int64, "delay long"),
            (DataType::Int32, "delay long"),
            (DataType::Float64, "delay_double double"),
            (DataType::Utf8, "delay_string string"),
            (DataType::Int64, "delay long"),
            (DataType::Null, "none"),
        ] {
            assert_eq!(table.column("delay", kind), expected);
        }
        assert_eq!(FieldColumns::parse(&table.fields.to_text()), table.fields);
    }

    #[test]
    fn names_are_free_and_without_dots() {
        let mut table = Table::new();
        for (name, expected) in [
            ("offset", "value_offset long"),
            ("value_offset", "value_value_offset long"),
            ("a.b", "a_b long"),
            ("A_b", "value_A_b long"),
            ("a_b", "value_a_b_2 long"),
            ("", "value_ long"),
            ("timestamp_day", "value_timestamp_day long"),
            ("_POS", "value__POS long"),
        ] {
            assert_eq!(table.column(name, DataType::Int64), expected);
        }
    }

    #[test]
    fn records_get_new_fields_in_place() {
        let mut table = Table::new();
        let first = record(&[("x", DataType::Int32), ("later", DataType::Null)]);
        assert_eq!(table.column("at", first), "at struct");
        let list = DataType::List(Arc::new(arrow_schema::Field::new("item", DataType::Int64, true)));
        assert_eq!(table.column("at", record(&[("x", DataType::Int64), ("later", list)])), "at struct");
        let Type::Struct(fields) = &table.schema.fields[1].kind else { panic!("{:?}", table.schema) };
        let shown: Vec<_> = fields.iter().map(|field| (field.id, short_name(&field.kind))).collect();
        assert_eq!(shown, [(3, "long".to_owned()), (5, "list".to_owned())]);
        assert_eq!(table.column("at", record(&[("x", DataType::Utf8)])), "at_struct struct");
    }
}
