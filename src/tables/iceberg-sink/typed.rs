//! Maps the fields of values that have a schema to table columns, and evolves the columns as the schema changes.
//!
//! | the new values of a field | the column |
//! |---|---|
//! | match its type | is unchanged |
//! | are wider integers or floats, have more digits, or have more nested fields | is widened |
//! | have another type | is unchanged, and the values get a new column, such as `delay_double` |
//!
//! Columns are only added, never removed. A field that has always been null has no column yet. A list with no item type
//! becomes a list of strings, and a record with no typed field becomes a string. If the first real values do not match
//! such a placeholder column, it is renamed (for example, to `tags_empty`) and a new column takes its name.

use std::borrow::Cow;

use arrow_schema::DataType;
use strandline_columns::join::join;
use strandline_columns::types::{MapTypes, map_types};
use strandline_iceberg::fields::{ColumnAnnotations, ColumnRole, short_name};
use strandline_iceberg::schema::{Field, FieldIdAllocator, PrimitiveType, Type, is_untyped};

use super::fill::Columns;

impl Columns {
    /// Returns the id of the column for values of type `kind` in field `name`, widening or adding a column if
    /// necessary. Returns `None` for the null type.
    pub(super) fn column(&mut self, name: &str, kind: &DataType) -> Option<i32> {
        if kind.is_null() {
            return None;
        }

        let schema = &mut self.schema;
        let annotations = &mut self.fields.annotations;
        let first_new_id = self.last_column_id + 1;
        let column_ids = self.fields.top_level_ids.entry(name.to_owned()).or_default();
        let mut free_name = None;
        // Try to widen one of the field's columns, newest first. Work on copies, because a failure leaves partial
        // changes.
        for id in column_ids.iter().rev().copied() {
            let column = schema.fields.iter_mut().find(|field| field.id == id && takes_values(field, annotations));
            let Some(column) = column else { continue };

            let mut wider = column.clone();
            let mut new_annotations = Cow::Borrowed(&*annotations);
            let mut ids = FieldIdAllocator { last: self.last_column_id };
            if widen_field(&mut wider, kind, &mut new_annotations, &mut ids).is_some() {
                if let Cow::Owned(new_annotations) = new_annotations {
                    *annotations = new_annotations;
                }
                if wider != *column {
                    *column = wider;
                    self.last_column_id = ids.last;
                    annotations.settle_names(schema, first_new_id);
                }
                return Some(id);
            }
        }

        // No column fits, so add one. It takes over a placeholder column's name if possible, or else gets a type
        // suffix.
        for column in schema.fields.iter_mut().filter(|field| column_ids.contains(&field.id)) {
            free_name = free_name.or_else(|| retire_placeholder(column, kind, annotations));
        }

        let mut ids = FieldIdAllocator { last: self.last_column_id };
        let mut column = new_field(name, kind, annotations, &mut ids);
        if !column_ids.is_empty() {
            column.name = free_name.unwrap_or_else(|| format!("{name}_{}", short_name(&column.kind)));
        }

        column_ids.push(first_new_id);
        schema.fields.push(column);
        annotations.settle_names(schema, first_new_id);
        self.last_column_id = ids.last;
        Some(first_new_id)
    }
}

fn takes_values(column: &Field, notes: &ColumnAnnotations) -> bool {
    matches!(notes.roles.get(&column.id), None | Some(ColumnRole::Empty))
}

/// Renames a placeholder column if `kind` is a nested type that may replace it. Returns the name that this frees.
fn retire_placeholder(column: &mut Field, kind: &DataType, notes: &mut ColumnAnnotations) -> Option<String> {
    *notes.roles.get_mut(&column.id).filter(|role| **role == ColumnRole::Empty && kind.is_nested())? =
        ColumnRole::Replaced;
    let renamed = format!("{}_empty", column.name);
    Some(std::mem::replace(&mut column.name, renamed))
}

fn new_field(name: &str, kind: &DataType, notes: &mut ColumnAnnotations, ids: &mut FieldIdAllocator) -> Field {
    let field = Field { id: ids.take(), name: name.to_owned(), required: false, kind: Type::of_arrow(kind, ids) };
    with_role(field, kind, notes)
}

/// Applies [`without_nulls`] to a field built from `kind`, and marks the field as a placeholder if `kind` is untyped.
fn with_role(field: Field, kind: &DataType, notes: &mut ColumnAnnotations) -> Field {
    notes.roles.extend(is_untyped(kind).then_some((field.id, ColumnRole::Empty)));
    without_nulls(field, kind, notes)
}

/// Removes the always-null nested fields from a field built from `kind`.
fn without_nulls(field: Field, kind: &DataType, annotations: &mut ColumnAnnotations) -> Field {
    let kind = match (field.kind, kind, map_types(kind)) {
        (Type::Struct(_), ..) if is_untyped(kind) => Type::Plain(PrimitiveType::String),
        (Type::Struct(fields), DataType::Struct(kinds), _) => {
            let typed_fields = fields.into_iter().zip(kinds).filter(|(_, kind)| !kind.data_type().is_null());
            Type::Struct(typed_fields.map(|(field, kind)| with_role(field, kind.data_type(), annotations)).collect())
        }
        (Type::List(item), DataType::List(kind), _) => {
            Type::List(Box::new(without_nulls(*item, kind.data_type(), annotations)))
        }
        (Type::Map(key, value), _, Some(MapTypes { value: kind, .. })) => {
            Type::Map(key, Box::new(without_nulls(*value, kind, annotations)))
        }
        (made, ..) => made,
    };
    Field { kind, ..field }
}

/// Applies [`widen`] to a column. A placeholder column becomes an ordinary column when it gets its first typed values.
fn widen_field(
    column: &mut Field,
    kind: &DataType,
    notes: &mut Cow<'_, ColumnAnnotations>,
    ids: &mut FieldIdAllocator,
) -> Option<()> {
    widen(&mut column.kind, kind, notes, ids)?;
    if notes.roles.contains_key(&column.id) && !is_untyped(kind) {
        notes.to_mut().roles.remove(&column.id);
    }
    Some(())
}

/// Widens `known` so that it can also hold values of `kind`. Returns `None` if that is impossible, in which case
/// `known` may be partially modified.
fn widen(
    known: &mut Type,
    kind: &DataType,
    annotations: &mut Cow<'_, ColumnAnnotations>,
    ids: &mut FieldIdAllocator,
) -> Option<()> {
    match (&mut *known, kind) {
        (_, DataType::Null) => {}
        (Type::Plain(PrimitiveType::String), _) if is_untyped(kind) => {}
        (Type::Struct(fields), DataType::Struct(kinds)) => {
            let typed_fields =
                kinds.iter().map(|field| (field.name(), field.data_type())).filter(|(_, kind)| !kind.is_null());
            for (name, kind) in typed_fields {
                if let Some(field) = fields
                    .iter_mut()
                    .find(|field| annotations.source(field) == name && takes_values(field, annotations))
                {
                    if widen_field(field, kind, annotations, ids).is_some() {
                        continue;
                    }
                    retire_placeholder(field, kind, annotations.to_mut())?;
                    // Clear the source name, or the placeholder would receive the values of any field that happens to
                    // match its new name.
                    annotations.to_mut().sources.insert(field.id, String::new());
                }
                fields.push(new_field(name, kind, annotations.to_mut(), ids));
            }
        }
        (Type::List(item), DataType::List(new)) => widen(&mut item.kind, new.data_type(), annotations, ids)?,
        (Type::Map(key, value), DataType::Map(..)) => {
            let MapTypes { key: new_key, value: new_value } = map_types(kind)?;
            let old_key = key.kind.clone();
            // Map keys cannot change type.
            widen(&mut key.kind, new_key, annotations, ids).filter(|()| key.kind == old_key)?;
            widen(&mut value.kind, new_value, annotations, ids)?;
        }
        (Type::Plain(_), kind) => {
            // Primitive types need no field ids.
            let new = Type::of_arrow(kind, &mut FieldIdAllocator { last: 0 });
            let current_type = known.to_arrow();
            let new_type = new.to_arrow();
            let joined = join(&current_type, &new_type)?;
            if !may_promote(&current_type, &new_type) {
                return None;
            }
            if joined != current_type {
                *known = new;
            }
        }
        _ => return None,
    }
    Some(())
}

/// Returns whether Iceberg allows type promotion between the two types, which leaves existing data files valid.
fn may_promote(left: &DataType, right: &DataType) -> bool {
    match (left, right) {
        (DataType::Decimal128(_, left), DataType::Decimal128(_, right)) => left == right,
        _ => left == right || left.is_integer() && right.is_integer() || left.is_floating() && right.is_floating(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strandline_iceberg::fields::FieldColumns;
    use strandline_iceberg::schema::Schema;

    use super::*;

    fn table() -> Columns {
        let fields = vec![Field::required(1, "offset", PrimitiveType::Long)];
        Columns { schema: Schema { id: 0, fields }, last_column_id: 1, fields: FieldColumns::default() }
    }

    /// Returns the name and the type of the column for a field.
    fn column(table: &mut Columns, name: &str, kind: DataType) -> String {
        let Some(column) = table.column(name, &kind).and_then(|id| table.schema.column(id)) else {
            return "none".to_owned();
        };
        format!("{} {}", column.name, short_name(&column.kind))
    }

    fn record(fields: &[(&str, DataType)]) -> DataType {
        let field = |(name, kind): &(&str, DataType)| arrow_schema::Field::new(*name, kind.clone(), true);
        DataType::Struct(fields.iter().map(field).collect())
    }

    #[test]
    fn a_field_of_another_type_gets_a_column_of_its_own() {
        let mut table = table();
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
            assert_eq!(column(&mut table, "delay", kind), expected);
        }
        let mut properties = std::collections::BTreeMap::new();
        table.fields.store(&mut properties);
        assert_eq!(FieldColumns::from_properties(&properties), table.fields);
    }

    #[test]
    fn a_column_changes_only_as_iceberg_allows() {
        use DataType::*;
        for (first, then, expected) in [
            (Float32, Float64, "a double"),
            (Float64, Float32, "a double"),
            (Decimal128(5, 2), Decimal128(9, 2), "a decimal"),
            (Decimal128(5, 2), Decimal128(9, 3), "a_decimal decimal"),
            (Float64, Int32, "a_int int"),
            (Int64, UInt64, "a_decimal decimal"),
            (Binary, Utf8, "a_string string"),
        ] {
            let mut table = table();
            table.column("a", &first);
            assert_eq!(column(&mut table, "a", then), expected);
        }
    }

    #[test]
    fn column_names_are_made_unique_and_free_of_dots() {
        let mut table = table();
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
            assert_eq!(column(&mut table, name, DataType::Int64), expected);
        }
    }

    #[test]
    fn struct_columns_gain_new_fields_in_place() {
        let mut table = table();
        let first = record(&[("x", DataType::Int32), ("later", DataType::Null)]);
        assert_eq!(column(&mut table, "at", first), "at struct");
        let list = DataType::List(Arc::new(arrow_schema::Field::new("item", DataType::Int64, true)));
        assert_eq!(column(&mut table, "at", record(&[("x", DataType::Int64), ("later", list)])), "at struct");
        let Type::Struct(fields) = &table.schema.fields[1].kind else { panic!("{:?}", table.schema) };
        let shown: Vec<_> = fields.iter().map(|field| (field.id, short_name(&field.kind))).collect();
        assert_eq!(shown, [(3, "long".to_owned()), (5, "list".to_owned())]);
        assert_eq!(column(&mut table, "at", record(&[("x", DataType::Utf8)])), "at_struct struct");
    }
}
