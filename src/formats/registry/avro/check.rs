//! Validates the names and default values in new Avro schemas, as Avro's own parser does.
//!
//! Decoding does not depend on these rules, and other registries contain schemas that break them.

use std::collections::HashSet;

use serde_json::Value;

use super::parse::MAX_DEPTH;
use super::{AvroSchema, Field, Kind, TypeId};
use crate::sizes::check_length;

/// Limit on the steps for validating all defaults. Unions of records could otherwise take unbounded time.
const MAX_STEPS: usize = 1_000_000;

impl AvroSchema {
    /// Validates the types that this schema defines. Referenced types were validated when they were registered.
    ///
    /// # Errors
    /// Returns a message that identifies the invalid part of the schema.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut steps_left = MAX_STEPS;
        for avro_type in &self.types[self.referenced_type_count..] {
            let Some(name) = avro_type.kind.named().map(|named| &named.name) else { continue };
            check_length(&name.to_string())?;
            check_name(&name.name, avro_type.kind.word())?;
            if !name.namespace.is_empty() {
                for part in name.namespace.split('.') {
                    check_name(part, "namespace")?;
                }
            }

            match &avro_type.kind {
                Kind::Enum(enum_type) => {
                    let mut seen = HashSet::new();
                    for symbol in &enum_type.symbols {
                        check_name(symbol, "symbol")?;
                        if !seen.insert(symbol) {
                            return Err(format!("enum {name} has symbol {symbol:?} twice"));
                        }
                    }
                    if let Some(default) = enum_type.default.as_ref().filter(|default| !seen.contains(default)) {
                        return Err(format!(
                            "enum {name} has the default {default:?}, which is not one of its symbols"
                        ));
                    }
                }
                Kind::Record(record) => {
                    for field in &record.fields {
                        check_name(&field.name, "field")?;
                        let checked = self.check_field(field, &mut steps_left);
                        checked.map_err(|problem| format!("field {:?} of {name} {problem}", field.name))?;
                    }
                }
                _ => {}
            }
        }

        Ok(())
    }

    fn check_field(&self, field: &Field, steps_left: &mut usize) -> Result<(), String> {
        if let Some(order) = field.order.as_deref().filter(|order| !matches!(*order, "descending" | "ignore")) {
            return Err(format!("has the order {order:?}: it must be ascending, descending or ignore"));
        }
        match &field.default {
            Some(default) if !self.is_valid_default(field.schema, default, 0, steps_left) => Err(match *steps_left {
                0 => format!("has a default that takes more than {MAX_STEPS} steps to check: use a simpler one"),
                _ => format!("has the default {default}, which is not a valid {}", self.described(field.schema)),
            }),
            _ => Ok(()),
        }
    }

    /// Returns whether a JSON value is a valid default for type `id`.
    fn is_valid_default(&self, id: TypeId, value: &Value, depth: usize, steps_left: &mut usize) -> bool {
        if depth > MAX_DEPTH || *steps_left == 0 {
            return false;
        }

        let field_count = if let Kind::Record(record) = self.kind(id) { record.fields.len() } else { 0 };
        *steps_left = steps_left.saturating_sub(1 + field_count);

        let mut fits = |id: TypeId, value: &Value| self.is_valid_default(id, value, depth + 1, steps_left);
        match self.kind(id) {
            Kind::Null => value.is_null(),
            Kind::Boolean => value.is_boolean(),
            Kind::Int => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
            Kind::Long => value.as_i64().is_some(),
            Kind::Float | Kind::Double => {
                value.is_number() || matches!(value.as_str(), Some("NaN" | "Infinity" | "-Infinity"))
            }
            Kind::Bytes | Kind::String | Kind::Enum(_) | Kind::Fixed(_) => value.is_string(),
            Kind::Array(items) => value.as_array().is_some_and(|list| list.iter().all(|item| fits(*items, item))),
            Kind::Map(values) => value.as_object().is_some_and(|map| map.values().all(|item| fits(*values, item))),
            Kind::Union(branches) => branches.iter().any(|branch| fits(*branch, value)),
            // If the value omits a field, that field's own default is validated separately.
            Kind::Record(record) => value.as_object().is_some_and(|map| {
                let given = |field: &Field| map.get(&field.name);
                let mut fields = record.fields.iter();
                fields.all(|field| given(field).map_or(field.default.is_some(), |value| fits(field.schema, value)))
            }),
        }
    }
}

fn check_name(name: &str, what: &str) -> Result<(), String> {
    check_length(name)?;
    let is_first = |c: char| c.is_alphabetic() || c == '_';
    if name.chars().next().is_some_and(is_first) && name.chars().all(|c| is_first(c) || c.is_numeric()) {
        return Ok(());
    }
    Err(format!(
        "{what} {name:?}: a name may contain only letters, digits and underscores, and cannot begin with a digit"
    ))
}
