//! Renders Avro values as JSON, for recursive types, string columns and the console.
//!
//! If two branches of a union are indistinguishable in JSON, their values are wrapped in an object keyed by the branch
//! name, as in Avro's JSON encoding: `{"shop.Placed":{"item":"lamp"}}`.

use strandline_json::raw::put_name;
use strandline_registry::avro::{Kind, Type, TypeId};
use strandline_registry::definition::guid;

use crate::avro::types::branch_names;
use crate::avro::{DEEP, Input, MAX_DEPTH, TRUNCATED};
use crate::budget::STEP;
use crate::decoded::Decoded;
use crate::logical::Logical;
use crate::texts::{decimal, hex, number, text, utf8};

/// Returns a bit set of the JSON value kinds that a type can produce, or 0 if the type's JSON is never ambiguous.
fn json_kinds(known: &Type) -> u8 {
    const INTEGER: u8 = 1;
    const FRACTION: u8 = 2;
    const STRING: u8 = 4;
    const OBJECT: u8 = 8;
    match (Logical::of_avro(known), &known.kind) {
        (Some(Logical::Decimal { .. }), _) => INTEGER | FRACTION,
        (Some(_), _) | (_, Kind::String | Kind::Bytes | Kind::Fixed(_) | Kind::Enum(_)) => STRING,
        (_, Kind::Int | Kind::Long) => INTEGER,
        (_, Kind::Float | Kind::Double) => FRACTION,
        (_, Kind::Record(_) | Kind::Map(_)) => OBJECT,
        (_, Kind::Null | Kind::Boolean | Kind::Array(_) | Kind::Union(_)) => 0,
    }
}

impl Input<'_, '_> {
    /// Writes a union branch's value as JSON, tagged with the branch name if another branch could produce the same
    /// JSON.
    pub(crate) fn branch_json(&mut self, union: TypeId, id: TypeId, out: &mut Vec<u8>, depth: usize) -> Decoded {
        let schema = self.schema;
        // `kinds` is a bit set of the JSON value kinds that the branch can produce, or 0 if it is never ambiguous.
        let kinds = json_kinds(self.schema.get(id));
        let branches =
            if let (Kind::Union(branches), 1..) = (schema.kind(union), kinds) { branches.as_slice() } else { &[] };
        let ambiguous_branch =
            branches.iter().position(|other| *other != id && json_kinds(schema.get(*other)) & kinds != 0);
        self.budget.charge_work(ambiguous_branch.unwrap_or(branches.len()))?;
        if ambiguous_branch.is_none() {
            return self.json(id, out, depth);
        }

        let name = branch_names(schema.kind(id)).full;
        self.budget.charge_growth(name.len() + STEP)?;
        out.push(b'{');
        put_name(out, &name);
        // Depth 0 would write a string without quotes, which is invalid inside the object.
        self.json(id, out, depth.max(1))?;
        out.push(b'}');
        Ok(())
    }

    /// Writes a value with a logical type as JSON: decimals as numbers, dates and times as strings.
    fn logical_json(&mut self, id: TypeId, logical: Logical, out: &mut Vec<u8>, depth: usize) -> Decoded {
        match logical {
            Logical::Decimal { scale, .. } => {
                let bytes = match self.schema.kind(id) {
                    Kind::Fixed(fixed) => self.bytes.slice(fixed.size).ok_or(TRUNCATED)?,
                    _ => self.length_prefixed()?,
                };
                let digits = decimal(bytes, scale)?;
                self.budget.charge_growth(digits.len())?;
                out.extend_from_slice(digits.as_bytes());
            }
            Logical::Uuid => text(&guid(&self.bytes.take().ok_or(TRUNCATED)?), out, depth),
            _ => text(&logical.shown(self.long()?)?, out, depth),
        }
        Ok(())
    }

    /// Writes a value as JSON. A top-level string is written without quotes.
    pub(crate) fn json(&mut self, id: TypeId, out: &mut Vec<u8>, depth: usize) -> Decoded {
        if depth > MAX_DEPTH {
            return Err(DEEP);
        }

        let schema = self.schema;
        if let Some(logical) = Logical::of_avro(schema.get(id)) {
            return self.logical_json(id, logical, out, depth);
        }

        match schema.kind(id) {
            Kind::Null => out.extend_from_slice(b"null"),
            Kind::Boolean => {
                let text = if self.bytes.take::<1>().ok_or(TRUNCATED)? == [0] { "false" } else { "true" };
                out.extend_from_slice(text.as_bytes());
            }
            Kind::Int | Kind::Long => out.extend_from_slice(self.long()?.to_string().as_bytes()),
            Kind::Float => number(f32::from_le_bytes(self.bytes.take().ok_or(TRUNCATED)?), out, depth),
            Kind::Double => number(f64::from_le_bytes(self.bytes.take().ok_or(TRUNCATED)?), out, depth),
            Kind::String => text(utf8(self.length_prefixed()?)?, out, depth),
            Kind::Bytes => text(&hex(self.length_prefixed()?), out, depth),
            Kind::Fixed(fixed) => text(&hex(self.bytes.slice(fixed.size).ok_or(TRUNCATED)?), out, depth),
            Kind::Enum(enum_type) => {
                let index = self.index(enum_type.symbols.len())?;
                self.budget.charge_growth(enum_type.symbols[index].len())?;
                text(&enum_type.symbols[index], out, depth);
            }
            Kind::Union(branches) => {
                let index = self.index(branches.len())?;
                self.branch_json(id, branches[index], out, depth)?;
            }
            Kind::Array(items) => {
                out.push(b'[');
                let mut separator: &[u8] = b"";
                self.blocks(0, |input| {
                    out.extend_from_slice(std::mem::replace(&mut separator, b","));
                    input.json(*items, out, depth + 1)
                })?;
                out.push(b']');
            }
            Kind::Map(values) => {
                out.push(b'{');
                self.blocks(0, |input| {
                    put_name(out, str::from_utf8(input.length_prefixed()?).map_err(|_| "a key is not UTF-8")?);
                    input.json(*values, out, depth + 1)
                })?;
                out.push(b'}');
            }
            Kind::Record(record) => {
                out.push(b'{');
                for field in &record.fields {
                    self.budget.charge_growth(field.name.len() + STEP)?;
                    put_name(out, &field.name);
                    self.json(field.schema, out, depth + 1)?;
                }
                out.push(b'}');
            }
        }

        Ok(())
    }
}
