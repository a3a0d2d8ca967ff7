//! Finds the columns for values with a schema, and changes the columns with them.
//!
//! | the new values of a field | the column |
//! |---|---|
//! | fit its type | stays |
//! | are longer integers or floats, have more digits, or have more fields within | gets the wider type |
//! | are of another type | stays as it is, and they get a column of their own, such as `delay_double` |
//!
//! Columns are only added, never removed. A field that was null so far has no column yet.

use arrow_schema::DataType;
use strandline_columns::join::join;
use strandline_columns::types::pair_of;
use strandline_iceberg::fields::{Notes, short_name};
use strandline_iceberg::schema::{Field, Ids, Type};

use super::fill::Columns;

impl Columns {
    /// Returns the column for values of type `kind` in the field `name`, and changes the schema if there is none; `None`
    /// if all values are null.
    pub(super) fn column(&mut self, name: &str, kind: &DataType) -> Option<i32> {
        if is_null(kind) {
            return None;
        }
        let (schema, notes, first_new) = (&mut self.schema, &mut self.fields.notes, self.ids + 1);
        let known = self.fields.top.entry(name.to_owned()).or_default();
        for id in known.iter().rev().copied().filter(|id| !notes.roles.contains_key(id)) {
            let Some(column) = schema.fields.iter_mut().find(|field| field.id == id) else { continue };
            let (mut wider, mut ids) = (column.kind.clone(), Ids { last: self.ids });
            if widen(&mut wider, kind, notes, &mut ids).is_some() {
                if wider != column.kind {
                    (column.kind, self.ids) = (wider, ids.last);
                    notes.settle_names(schema, first_new);
                }
                return Some(id);
            }
        }
        let mut ids = Ids { last: first_new };
        let kind = without_nulls(Type::of_arrow(kind, &mut ids), kind);
        let name = if known.is_empty() { name.to_owned() } else { format!("{name}_{}", short_name(&kind)) };
        known.push(first_new);
        schema.fields.push(Field { id: first_new, name, required: false, kind });
        notes.settle_names(schema, first_new);
        self.ids = ids.last;
        Some(first_new)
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

/// Changes a type so that it holds the values of `kind` too. Returns `None` if it cannot: the type is then partly changed.
fn widen(known: &mut Type, kind: &DataType, notes: &Notes, ids: &mut Ids) -> Option<()> {
    match (&mut *known, kind) {
        _ if is_null(kind) => {}
        (Type::Struct(fields), DataType::Struct(kinds)) => {
            for new in kinds.iter().filter(|new| !is_null(new.data_type())) {
                let is_same =
                    |field: &&mut Field| notes.source(field) == new.name() && !notes.roles.contains_key(&field.id);
                match fields.iter_mut().find(is_same) {
                    Some(field) => widen(&mut field.kind, new.data_type(), notes, ids)?,
                    None => {
                        let id = ids.take();
                        let kind = without_nulls(Type::of_arrow(new.data_type(), ids), new.data_type());
                        fields.push(Field { id, name: new.name().clone(), required: false, kind });
                    }
                }
            }
        }
        (Type::List(item), DataType::List(new)) => widen(&mut item.kind, new.data_type(), notes, ids)?,
        (Type::Map(key, value), DataType::Map(..)) => {
            let ((new_key, new_value), old_key) = (pair_of(kind)?, key.kind.clone());
            // The keys must keep their type.
            widen(&mut key.kind, new_key, notes, ids).filter(|()| key.kind == old_key)?;
            widen(&mut value.kind, new_value, notes, ids)?;
        }
        (Type::Plain(_), kind) => {
            // Plain types need no ids.
            let new = Type::of_arrow(kind, &mut Ids { last: 0 });
            let (own, other) = (known.to_arrow(), new.to_arrow());
            if join(&own, &other).filter(|_| may_promote(&own, &other))? != own {
                *known = new;
            }
        }
        _ => return None,
    }
    Some(())
}

/// Returns whether Iceberg lets a column change between two types: its data files stay as they are.
fn may_promote(one: &DataType, other: &DataType) -> bool {
    match (one, other) {
        (DataType::Decimal128(_, one), DataType::Decimal128(_, other)) => one == other,
        _ => one == other || one.is_integer() && other.is_integer() || one.is_floating() && other.is_floating(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strandline_iceberg::fields::FieldColumns;
    use strandline_iceberg::schema::{Plain, Schema};

    use super::*;

    fn table() -> Columns {
        let fields = vec![Field::plain(1, "offset", true, Plain::Long)];
        Columns { schema: Schema { id: 0, fields }, ids: 1, fields: FieldColumns::default() }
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
        assert_eq!(FieldColumns::of(&properties), table.fields);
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
    fn names_are_free_and_without_dots() {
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
    fn records_get_new_fields_in_place() {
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
