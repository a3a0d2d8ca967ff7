//! Compiles an Avro schema for the columns of a frame: how each is written, or what the schema lacks for it.

use std::collections::HashMap;

use arrow_schema::{DataType, FieldRef, Fields, TimeUnit, UnionFields};
use serde_json::Value;
use strandline_columns::types::{absent_id, flat, item_of, retyped};
use strandline_registry::avro::{AvroSchema, Kind, Name, Record, TypeId};

use crate::avro::defaults::put_default;
use crate::avro::types::{branch_names, branches};
use crate::avro::write::Write;
use crate::given::{
    NAN, has_fractions, has_mixed_numbers, has_nan_as_null, has_objects, is_empty, may_be_text, merged, merged_part,
    written_as,
};
use crate::logical::Logical;
use crate::texts::nanos;
use crate::write_cells::{Entries, NOT_NULL, may_be_whole};

/// How many values the default of a field may have. Records may have themselves as their default.
const MAX_DEFAULT: usize = 500;

/// Why a column cannot be written as a type.
#[derive(Debug)]
pub(crate) enum Misfit {
    /// Their kinds differ.
    Type(String),
    /// A field needs a column.
    Field(String),
}

/// A field that a record lacks, or has with a type of another kind.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) record: Name,
    pub(crate) column: FieldRef,
    pub(crate) is_new: bool,
    pub(crate) reason: String,
}

/// Compiles a schema. What it returns can only be used if there are no changes.
pub(crate) struct Compiler<'a> {
    schema: &'a AvroSchema,
    /// Whether a column of decimals fits a field of other numbers.
    converts_decimals: bool,
    /// Whether a time in any zone fits a field of local times, as UTC. That holds among times without a zone.
    converts_zones: bool,
    /// Whether the column of the current field has fractions, so that it fits no integers.
    has_fractions: bool,
    /// Whether the current column of the frame was made of Python's objects.
    has_objects: bool,
    pub(crate) changes: Vec<Change>,
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(schema: &'a AvroSchema, converts_decimals: bool) -> Compiler<'a> {
        Compiler {
            schema,
            converts_decimals,
            converts_zones: false,
            has_fractions: false,
            has_objects: false,
            changes: Vec::new(),
        }
    }

    /// Returns how a column is written as a type. `all` is the [`merged`] type of all values at its place.
    pub(crate) fn compile(&mut self, id: TypeId, column: &DataType, all: &DataType) -> Result<Write, Misfit> {
        use DataType::*;
        let (schema, column) = (self.schema, flat(column));
        let known = schema.get(id);
        let logical = Logical::of_avro(known);
        let misfit = || {
            let meanings = branches(schema, id).filter_map(|branch| schema.get(branch).logical());
            let meaning: String = meanings.flat_map(|name| [" with ", name]).collect();
            Misfit::Type(format!("the column is {column}, and the schema has {}{meaning}", schema.described(id)))
        };
        let is_long = matches!(known.kind, Kind::Long);
        let scaled = |own: i128, unit: i128| Write::Integer { is_long, units: (own, unit) };
        let (day, of) = (nanos(86_400, TimeUnit::Second), |unit: &TimeUnit| nanos(1, *unit));
        let (is_text, is_binary) = (column.is_string(), column.is_binary());
        Ok(match (&known.kind, logical, &column) {
            (.., Union(kinds, _)) => self.kinds(id, kinds, all)?,
            (Kind::Union(branches), ..) => return self.union(id, branches, &column, all)?.ok_or_else(misfit),
            (Kind::Null, _, Null) => Write::Null,
            (Kind::Boolean, _, Boolean) => Write::Boolean,
            (_, Some(Logical::Date), Date32) => scaled(1, 1),
            (_, Some(Logical::Date), Date64) => scaled(of(&TimeUnit::Millisecond), day),
            (_, Some(Logical::Date), Timestamp(own, None)) => scaled(of(own), day),
            (_, Some(Logical::Time(unit)), Time32(own) | Time64(own)) => scaled(of(own), of(&unit)),
            // A time without a zone is in UTC, as everywhere in this package.
            (_, Some(Logical::Timestamp(unit, is_utc)), Timestamp(own, zone))
                if is_utc || self.converts_zones || matches!(zone.as_deref(), None | Some("UTC" | "+00:00")) =>
            {
                scaled(of(own), of(&unit))
            }
            (_, Some(Logical::Uuid), _) if is_text => Write::Uuid,
            (kind, Some(Logical::Decimal { precision, scale }), _) if column.is_numeric() => {
                let size = if let Kind::Fixed(fixed) = kind { Some(fixed.size) } else { None };
                Write::Decimal { size, precision: u32::try_from(precision).unwrap_or(u32::MAX), scale }
            }
            (_, Some(Logical::Decimal { .. }), _) => return Err(misfit()),
            _ if column.is_decimal() && !self.converts_decimals => return Err(misfit()),
            (_, Some(own @ (Logical::Timestamp(..) | Logical::Date)), _) if column.is_integer() => {
                Write::SinceEpoch(own.column())
            }
            (Kind::Int | Kind::Long, ..) if self.has_fractions => return Err(misfit()),
            (Kind::Int | Kind::Long, ..) if column.is_integer() || may_be_whole(&column) && logical.is_none() => {
                scaled(1, 1)
            }
            (Kind::Float, ..) if column.is_numeric() => Write::Float,
            (Kind::Double, ..) if column.is_numeric() => Write::Double,
            (Kind::String, _, FixedSizeBinary(16)) if known.logical() == Some("uuid") => {
                Write::Text(column.clone(), Box::new(Write::String(false)))
            }
            (Kind::String, ..) if is_text || is_binary && *all != Utf8 => Write::String(is_binary),
            (Kind::Bytes, ..) if is_text || is_binary => Write::Bytes,
            (Kind::Fixed(fixed), ..) if is_binary => Write::Fixed(fixed.size),
            (Kind::Enum(of_symbols), ..) if is_text => Write::Enum(of_symbols.symbols.clone()),
            (Kind::Record(record), _, Struct(fields)) => self.record(record, fields, all, false)?,
            (Kind::Array(items), ..) => {
                let item = item_of(&column).ok_or_else(misfit)?;
                let all = merged_part(all, None, item.data_type());
                Write::Array(Box::new(self.inner(*items, item.data_type(), written_as(item, &all))?))
            }
            (Kind::Map(values), ..) => {
                let (entries, kinds) = Entries::of(&column, self.has_objects).ok_or_else(misfit)?;
                let writes = kinds.iter().map(|kind| self.inner(*values, kind, &merged(kind)));
                Write::Map(entries, writes.collect::<Result<_, _>>()?)
            }
            _ => return Err(misfit()),
        })
    }

    /// Compiles a type within another. Lists that are all empty have items of the type null, which fit any type. Among values
    /// of several kinds, one that has no type of its own in the schema becomes text.
    fn inner(&mut self, id: TypeId, column: &DataType, all: &DataType) -> Result<Write, Misfit> {
        match self.compile(id, column, all) {
            Err(_) if column.is_null() => Ok(Write::Union(None, Vec::new())),
            Err(misfit @ Misfit::Type(_)) if *all == DataType::Utf8 => {
                let text = self.compile(id, all, all).map_err(|_| misfit)?;
                Ok(Write::Text(flat(column), Box::new(text)))
            }
            write => write,
        }
    }

    /// Compiles each kind of values in a column. The column fits if one of them does; the rows of the others fail.
    fn kinds(&mut self, id: TypeId, kinds: &UnionFields, all: &DataType) -> Result<Write, Misfit> {
        let (mut writes, mut fits, mut first) = (Vec::new(), false, None);
        // Other numbers make the column fit their field, so no new version would take the decimals among them.
        let before = (self.converts_decimals, self.converts_zones);
        self.converts_decimals |=
            kinds.iter().any(|(_, it)| it.data_type().is_numeric() && !it.data_type().is_decimal());
        self.converts_zones |= kinds.iter().any(|(_, it)| matches!(it.data_type(), DataType::Timestamp(_, None)));
        for (number, kind) in kinds.iter() {
            let as_null = match (kind.name() == NAN).then(|| self.compile(id, &DataType::Null, all)) {
                Some(Ok(Write::Union(Some(null), _))) => Some(Write::Union(None, vec![(null, Write::Null)])),
                Some(Ok(Write::Null)) => Some(Write::Null),
                _ => None,
            };
            if let Some(write) = as_null {
                writes.push((number, Ok(write)));
                continue;
            }
            let write = self.inner(id, kind.data_type(), written_as(kind, all));
            fits |= write.is_ok() && !kind.data_type().is_null();
            writes.push((
                number,
                write.map_err(|misfit| {
                    let (Misfit::Type(reason) | Misfit::Field(reason)) = &misfit;
                    let reason = reason.clone();
                    first.get_or_insert(misfit);
                    reason
                }),
            ));
        }
        (self.converts_decimals, self.converts_zones) = before;
        match first.filter(|_| !fits) {
            Some(_) if has_mixed_numbers(kinds, all) => self.kinds(id, kinds, &DataType::Utf8),
            misfit => misfit.map_or(Ok(Write::Kinds(writes)), Err),
        }
    }

    fn union(
        &mut self,
        id: TypeId,
        all: &[TypeId],
        column: &DataType,
        whole: &DataType,
    ) -> Result<Option<Write>, Misfit> {
        let schema = self.schema;
        let null = all.iter().position(|branch| matches!(schema.kind(*branch), Kind::Null)).map(|index| index as i64);
        if column.is_null() {
            return Ok(Some(Write::Union(null, Vec::new())));
        }
        // A struct with a field for each branch, as a scan returns it.
        if let (DataType::Struct(fields), true) = (column, branches(schema, id).count() > 1) {
            let named = |name: &str| {
                let names = || all.iter().map(|branch| branch_names(schema.kind(*branch)));
                names().position(|(_, full)| full == name).or_else(|| names().position(|(short, _)| short == name))
            };
            let found: Option<Vec<usize>> = fields.iter().map(|field| named(field.name())).collect();
            if let Some(found) = found.filter(|found| !found.is_empty()) {
                let writes = found
                    .into_iter()
                    .zip(fields)
                    .map(|(at, it)| Ok((at as i64, self.inner(all[at], it.data_type(), &merged(it.data_type()))?)));
                return Ok(Some(Write::Branches(null, writes.collect::<Result<_, _>>()?)));
            }
        }
        let (mut fitting, mut nearest, mut lacking) = (Vec::new(), None::<Vec<Change>>, None);
        let choices =
            || all.iter().map(|it| schema.kind(*it)).filter(|it| matches!(it, Kind::Record(_) | Kind::Map(_)));
        let has_place = |column: &FieldRef| {
            choices().any(|kind| match kind {
                Kind::Record(record) => record.fields.iter().any(|field| field.name == *column.name()),
                _ => true,
            })
        };
        let has_choice = choices().count() > 1 && matches!(column, DataType::Struct(own) if own.iter().all(has_place));
        for (index, branch) in (0..).zip(all) {
            let mut compiler = Compiler { changes: Vec::new(), ..*self };
            let write = match (schema.kind(*branch), column) {
                (Kind::Record(record), DataType::Struct(fields)) => compiler.record(record, fields, whole, has_choice),
                _ => compiler.compile(*branch, column, whole),
            };
            match write {
                Ok(write) if compiler.changes.is_empty() => fitting.push((index, write)),
                Ok(_) if nearest.as_ref().is_none_or(|it| compiler.changes.len() < it.len()) => {
                    nearest = Some(compiler.changes)
                }
                Err(misfit @ Misfit::Field(_)) => lacking = Some(misfit),
                _ => {}
            }
        }
        // Among values of several kinds a decimal may become text, which has all its digits.
        if column.is_decimal()
            && *whole == DataType::Utf8
            && all.iter().any(|it| matches!(schema.kind(*it), Kind::String))
        {
            fitting.retain(|(_, write)| matches!(write, Write::Decimal { .. }));
        }
        // A branch of the column's own kind is better than one to which its values can be converted.
        fitting.sort_by_key(|(index, write)| match write {
            Write::Decimal { .. } if column.is_decimal() => -1,
            Write::SinceEpoch(..) => 2,
            Write::Integer { .. } if Logical::of_avro(schema.get(all[*index as usize])).is_some() => 2,
            Write::Integer { .. } => i8::from(column.is_floating()) * 3,
            Write::Double => i8::from(*column != DataType::Float64),
            Write::Float => i8::from(*column != DataType::Float32) * 2,
            Write::Decimal { .. } | Write::String(true) => 4,
            Write::Bytes | Write::Text(..) | Write::Map(..) => 1,
            _ => 0,
        });
        match (fitting.is_empty(), nearest, lacking) {
            (true, Some(changes), _) => self.changes.extend(changes),
            (true, None, lacking) => return lacking.map_or(Ok(None), Err),
            (false, ..) => {}
        }
        Ok(Some(Write::Union(null, fitting)))
    }

    /// With `has_choice`, a field that only some dicts have changes no record: these dicts may fit another branch.
    fn record(
        &mut self,
        record: &'a Record,
        columns: &Fields,
        all: &DataType,
        has_choice: bool,
    ) -> Result<Write, Misfit> {
        let (schema, name) = (self.schema, &record.named.name);
        let mut by_name: HashMap<&String, usize> = columns.iter().map(|column| column.name()).zip(0..).collect();
        let (mut fields, whole) =
            (Vec::new(), |it: &FieldRef| retyped(it, merged_part(all, Some(it.name()), it.data_type())));
        let only_absent = |column: &FieldRef| {
            let id = absent_id(column.data_type()).filter(|_| has_choice)?;
            Some(Write::Kinds(vec![(id, Ok(Write::Null))]))
        };
        for field in &record.fields {
            let default = || {
                let (value, mut bytes) = (field.default.as_ref().unwrap_or(&Value::Null), Vec::new());
                put_default(schema, field.schema, value, &mut bytes, &mut { MAX_DEFAULT }).map(|()| bytes)
            };
            let Some(index) = by_name.remove(&field.name) else {
                let bytes = default().map_err(|problem| {
                    let problem = if field.default.is_some() { problem.as_str() } else { "no default" };
                    Misfit::Field(format!(
                        "field {:?} of {name} has no column and {problem}: add the column",
                        field.name
                    ))
                })?;
                fields.push(Err(bytes));
                continue;
            };
            let (column, changes) = (&columns[index], self.changes.len());
            let is_text =
                branches(schema, field.schema).any(|it| matches!(schema.kind(it), Kind::String | Kind::Bytes));
            let all = if is_text && may_be_text(column) { DataType::Utf8 } else { whole(column).data_type().clone() };
            let is_in_objects = self.has_objects;
            (self.has_fractions, self.has_objects) = (has_fractions(column), is_in_objects || has_objects(column));
            let mut write = self.inner(field.schema, column.data_type(), written_as(column, &all));
            (self.has_fractions, self.has_objects) = (false, is_in_objects);
            let is_optional = matches!(schema.kind(field.schema), Kind::Union(all) if all.len() > 1);
            if is_empty(column) && is_optional && (write.is_err() || self.changes.len() > changes) {
                self.changes.truncate(changes);
                write = self.inner(field.schema, &DataType::Null, &DataType::Null);
            }
            match write.or_else(|misfit| only_absent(column).ok_or(misfit)) {
                Ok(write) => fields.push(Ok((field.name.clone(), index, write.or_else(column, default)))),
                Err(Misfit::Type(problem)) => {
                    let reason = format!("field {:?} of {name}: {problem}", field.name);
                    self.changes.push(Change { record: name.clone(), column: whole(column), is_new: false, reason });
                }
                Err(misfit) => return Err(misfit),
            }
        }
        for column in columns.iter().filter(|column| by_name.contains_key(column.name())) {
            if let Some(write) = only_absent(column) {
                fields.push(Ok((column.name().clone(), by_name[column.name()], write)));
                continue;
            }
            let reason = format!("record {name} has no field {:?}", column.name());
            self.changes.push(Change { record: name.clone(), column: whole(column), is_new: true, reason });
        }
        Ok(Write::Record(fields))
    }
}

impl Write {
    /// Adds what a field gets instead of a value that is missing: its default if a dict lacks it, and NaN if pandas had that.
    fn or_else(mut self, column: &FieldRef, default: impl Fn() -> Result<Vec<u8>, String>) -> Write {
        let or_else = |bytes: Vec<u8>, write| Write::OrElse(bytes, Box::new(write));
        match (&mut self, column.data_type()) {
            (Write::Float, _) if has_nan_as_null(column) => return or_else(f32::NAN.to_le_bytes().into(), self),
            (Write::Double, _) if has_nan_as_null(column) => return or_else(f64::NAN.to_le_bytes().into(), self),
            (Write::Kinds(writes), kind) => {
                for (_, write) in writes.iter_mut().filter(|(id, _)| Some(*id) == absent_id(kind)) {
                    *write = default().map(|bytes| or_else(bytes, Write::Null)).map_err(|_| NOT_NULL.to_owned());
                }
            }
            _ => {}
        }
        self
    }
}
