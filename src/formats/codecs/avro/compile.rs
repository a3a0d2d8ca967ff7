//! Matches a DataFrame's columns against an Avro schema. The result is either a `View` (a plan for encoding the
//! columns) or the list of schema changes that the columns require.

use std::collections::HashMap;

use arrow_schema::{DataType, FieldRef, Fields, UnionFields};
use serde_json::Value;
use strandline_columns::types::{absent_id, flat, item_of, retyped};
use strandline_registry::avro::{AvroSchema, Kind, Name, Record, TypeId};

use crate::avro::defaults::put_default;
use crate::avro::types::{branch_names, branches};
use crate::column_hints::{
    NAN, has_fractions, has_mixed_numbers, has_nan_as_null, has_objects, is_empty, may_be_text, merged, merged_part,
    written_as,
};
use crate::declared::view::{Member, View};
use crate::logical::Logical;
use crate::write_cells::may_be_whole;

/// Maximum number of values in a field's default. Bounds the expansion of a recursive record's default.
const MAX_DEFAULT: usize = 500;

/// The reason a column cannot be encoded as an Avro type.
#[derive(Debug)]
pub(crate) enum Misfit {
    /// The column's type does not match the Avro type.
    Type(String),
    /// A field has neither a column nor a usable default.
    Field(String),
}

/// A required schema change: a field that is missing from a record, or whose type does not match its column.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) record: Name,
    pub(crate) column: FieldRef,
    pub(crate) is_new: bool,
    pub(crate) reason: String,
}

/// Compiles encoding plans (`View`s) for one schema. A plan is only usable if `changes` is empty afterwards.
pub(crate) struct Compiler<'a> {
    schema: &'a AvroSchema,
    /// Whether a decimal column may be written to a field of another numeric type.
    converts_decimals: bool,
    /// Whether a timestamp in any time zone may be written to a local timestamp field, as UTC. Set when the column also
    /// contains naive timestamps.
    converts_zones: bool,
    /// Whether the current field's column contains fractional values, which rules out integer types.
    has_fractions: bool,
    /// Whether the current DataFrame column was converted from Python objects.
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

    /// Returns the view that encodes `column` as type `id`. `merged_type` is the [`merged`] type of all values at this
    /// position.
    pub(crate) fn compile(&mut self, id: TypeId, column: &DataType, merged_type: &DataType) -> Result<View, Misfit> {
        use DataType::*;

        let schema = self.schema;
        let column = flat(column);
        let avro_type = schema.get(id);
        let logical = Logical::of_avro(avro_type);

        let misfit = || {
            let logical_names = branches(schema, id).filter_map(|branch| schema.get(branch).logical());
            let logical_suffix: String = logical_names.flat_map(|name| [" with ", name]).collect();
            Misfit::Type(format!("the column is {column}, but the schema has {}{logical_suffix}", schema.described(id)))
        };

        let is_text = column.is_string();
        let is_binary = column.is_binary();
        let fits = match (&avro_type.kind, logical, &column) {
            (.., Union(kinds, _)) => return self.compile_mixed(id, kinds, merged_type),
            (Kind::Union(branches), ..) => return self.union(id, branches, &column, merged_type)?.ok_or_else(misfit),
            (Kind::Null, _, Null) | (Kind::Boolean, _, Boolean) => true,
            (_, Some(Logical::Date), Date32 | Date64 | Timestamp(_, None)) => true,
            (_, Some(Logical::Time(_)), Time32(_) | Time64(_)) => true,
            // A naive timestamp is treated as UTC, as everywhere in Strandline.
            (_, Some(Logical::Timestamp { is_utc, .. }), Timestamp(_, zone)) => {
                is_utc || self.converts_zones || matches!(zone.as_deref(), None | Some("UTC" | "+00:00"))
            }
            (_, Some(Logical::Uuid), _) if is_text => true,
            (_, Some(Logical::Decimal { .. }), _) => column.is_numeric(),
            // Unless conversion is enabled, a decimal column matches only a decimal field.
            _ if column.is_decimal() && !self.converts_decimals => false,
            (_, Some(Logical::Timestamp { .. } | Logical::Date), _) if column.is_integer() => true,
            (Kind::Int | Kind::Long, ..) => {
                !self.has_fractions && (column.is_integer() || may_be_whole(&column) && logical.is_none())
            }
            (Kind::Float | Kind::Double, ..) => column.is_numeric(),
            (Kind::String, _, FixedSizeBinary(16)) if avro_type.logical() == Some("uuid") => {
                return Ok(View::Text(column.clone()));
            }
            (Kind::String, ..) if is_binary && *merged_type != Utf8 => return Ok(View::Utf8),
            (Kind::String | Kind::Enum(_), ..) => is_text,
            (Kind::Bytes, ..) => is_text || is_binary,
            (Kind::Fixed(_), ..) => is_binary,
            (Kind::Record(record), _, Struct(fields)) => {
                let has_choice = false;
                return self.record(record, fields, merged_type, has_choice);
            }
            (Kind::Array(items), ..) => {
                let item = item_of(&column).ok_or_else(misfit)?;
                let merged_type = merged_part(merged_type, None, item.data_type());
                return Ok(View::List(Box::new(self.compile_nested(
                    *items,
                    item.data_type(),
                    written_as(item, &merged_type),
                )?)));
            }
            (Kind::Map(values), ..) => {
                let has_objects = self.has_objects;
                let value = |kind: &DataType| self.compile_nested(*values, kind, &merged(kind)).map(Some);
                return View::of_entries(&column, has_objects, value)?.ok_or_else(misfit);
            }
            _ => false,
        };

        if fits { Ok(View::Single(column.clone())) } else { Err(misfit()) }
    }

    /// Wraps `view` so that NaN is written as null, if the type is nullable.
    fn with_nan_as_null(&self, id: TypeId, view: View) -> View {
        if is_nullable(self.schema, id) { View::NanAsNull(Box::new(view)) } else { view }
    }

    /// Compiles a nested type. A null column, such as the items of lists that are all empty, matches any type. In a
    /// mixed-type column, values with no matching type in the schema are written as strings.
    fn compile_nested(&mut self, id: TypeId, column: &DataType, all: &DataType) -> Result<View, Misfit> {
        match self.compile(id, column, all) {
            Err(_) if column.is_null() => Ok(View::Nothing),
            Err(misfit @ Misfit::Type(_)) if *all == DataType::Utf8 => {
                self.compile(id, all, all).map_err(|_| misfit)?;
                Ok(self.with_nan_as_null(id, View::Text(flat(column))))
            }
            view => view,
        }
    }

    /// Compiles each type in a mixed-type column. The column matches if any of its types does; rows of the other types
    /// fail.
    fn compile_mixed(&mut self, id: TypeId, kinds: &UnionFields, merged_type: &DataType) -> Result<View, Misfit> {
        let mut views = Vec::new();
        let mut fits = false;
        let mut first_misfit = None;

        // If the column also contains non-decimal numbers, they can match the field without a new schema version, so
        // its decimals must be converted to the field's type.
        let saved_converts_decimals = self.converts_decimals;
        let saved_converts_zones = self.converts_zones;
        self.converts_decimals |=
            kinds.iter().any(|(_, field)| field.data_type().is_numeric() && !field.data_type().is_decimal());
        self.converts_zones |= kinds.iter().any(|(_, field)| matches!(field.data_type(), DataType::Timestamp(_, None)));

        for (type_id, kind) in kinds.iter() {
            if kind.name() == NAN && is_nullable(self.schema, id) {
                views.push((type_id, View::Null));
                continue;
            }
            let view = self.compile_nested(id, kind.data_type(), written_as(kind, merged_type));
            fits |= view.is_ok() && !kind.data_type().is_null();
            match view {
                Ok(view) => views.push((type_id, view)),
                Err(misfit) => {
                    first_misfit.get_or_insert(misfit);
                    views.push((type_id, View::Nothing));
                }
            }
        }
        self.converts_decimals = saved_converts_decimals;
        self.converts_zones = saved_converts_zones;

        if fits {
            return Ok(View::Kinds(views));
        }
        match first_misfit {
            // No type matched, so try writing the numbers as text.
            Some(_) if has_mixed_numbers(kinds, merged_type) => self.compile_mixed(id, kinds, &DataType::Utf8),
            misfit => misfit.map_or(Ok(View::Kinds(views)), Err),
        }
    }

    /// Returns the view that encodes `column` as a union, or `None` if no branch can store it. `merged_type` is the
    /// merged type of all values at this position. If a branch fits only after schema changes, those changes are
    /// recorded.
    fn union(
        &mut self,
        id: TypeId,
        branch_ids: &[TypeId],
        column: &DataType,
        merged_type: &DataType,
    ) -> Result<Option<View>, Misfit> {
        let schema = self.schema;
        let null_index = branch_ids.iter().position(|branch| matches!(schema.kind(*branch), Kind::Null));
        if column.is_null() {
            return Ok(Some(self.with_nan_as_null(id, View::Nothing)));
        }

        // A struct with one field per branch, which is how a scan returns a union.
        if let DataType::Struct(fields) = column
            && branches(schema, id).count() > 1
        {
            let branch_index = |name: &str| {
                let names = || branch_ids.iter().map(|branch| branch_names(schema.kind(*branch)));
                names()
                    .position(|branch| branch.full == name)
                    .or_else(|| names().position(|branch| branch.short == name))
            };
            let indexes: Option<Vec<usize>> = fields.iter().map(|field| branch_index(field.name())).collect();
            if let Some(indexes) = indexes.filter(|indexes| !indexes.is_empty()) {
                let views = indexes.into_iter().zip(fields).map(|(index, field)| {
                    Ok((index, self.compile_nested(branch_ids[index], field.data_type(), &merged(field.data_type()))?))
                });
                return Ok(Some(View::Branches(views.collect::<Result<_, _>>()?)));
            }
        }

        let mut fitting = Vec::new();
        let mut fewest_changes = None::<Vec<Change>>;
        let mut field_misfit = None;
        let has_choice = has_several_candidates(schema, branch_ids, column);
        for (index, branch) in branch_ids.iter().enumerate() {
            // Try each branch with a scratch compiler, so that the schema changes of rejected branches are discarded.
            let mut compiler = Compiler { changes: Vec::new(), ..*self };
            let view = match (schema.kind(*branch), column) {
                (Kind::Record(record), DataType::Struct(fields)) => {
                    compiler.record(record, fields, merged_type, has_choice)
                }
                _ => compiler.compile(*branch, column, merged_type),
            };
            match view {
                Ok(view) if compiler.changes.is_empty() => fitting.push((index, view)),
                Ok(_) if fewest_changes.as_ref().is_none_or(|best| compiler.changes.len() < best.len()) => {
                    fewest_changes = Some(compiler.changes)
                }
                Err(misfit @ Misfit::Field(_)) => field_misfit = Some(misfit),
                _ => {}
            }
        }

        // A mixed-type column can write a decimal to the union's string branch without losing digits, so discard every
        // candidate except the decimal branches.
        if column.is_decimal()
            && *merged_type == DataType::Utf8
            && branch_ids.iter().any(|branch| matches!(schema.kind(*branch), Kind::String))
        {
            fitting.retain(|(index, _)| {
                matches!(Logical::of_avro(schema.get(branch_ids[*index])), Some(Logical::Decimal { .. }))
            });
        }

        // Prefer a branch of the column's own type over a branch that requires a conversion.
        fitting.sort_by_key(|(index, view)| conversion_cost(schema, branch_ids[*index], column, view));

        match (fitting.is_empty(), fewest_changes, field_misfit) {
            (true, Some(changes), _) => self.changes.extend(changes),
            (true, None, field_misfit) => return field_misfit.map_or(Ok(None), Err),
            (false, ..) => {}
        }

        // A union with one non-null branch is just a nullable type, so no choice is made per row.
        if branches(schema, id).count() == 1 {
            return Ok(Some(fitting.pop().map_or(View::Nothing, |(_, view)| view)));
        }
        fitting.extend(null_index.map(|null_index| (null_index, View::NanAsNull(Box::new(View::Nothing)))));
        Ok(Some(View::Choices(fitting)))
    }

    /// Compiles a record. With `has_choice`, a key that only some dicts contain does not require a schema change,
    /// because those dicts may match another union branch.
    fn record(
        &mut self,
        record: &'a Record,
        columns: &Fields,
        all: &DataType,
        has_choice: bool,
    ) -> Result<View, Misfit> {
        let schema = self.schema;
        let name = &record.named.name;
        let mut unmatched_columns: HashMap<&String, usize> =
            columns.iter().map(|column| column.name()).zip(0..).collect();
        let mut fields = Vec::new();

        let merged_column =
            |column: &FieldRef| retyped(column, merged_part(all, Some(column.name()), column.data_type()));
        // With this view, only the rows that lack the key match this record.
        let absent_rows_view = |column: &FieldRef| {
            if has_choice && absent_id(column.data_type()).is_some() { Some(View::Kinds(Vec::new())) } else { None }
        };

        for field in &record.fields {
            let Some(index) = unmatched_columns.remove(&field.name) else {
                let default = field.default.as_ref().unwrap_or(&Value::Null);
                let mut remaining = MAX_DEFAULT;
                if let Err(problem) = put_default(schema, field.schema, default, &mut Vec::new(), &mut remaining) {
                    let problem = if field.default.is_some() { problem.as_str() } else { "no default" };
                    let reason =
                        format!("field {:?} of {name} has no column and {problem}: add the column", field.name);
                    return Err(Misfit::Field(reason));
                }
                continue;
            };

            let column = &columns[index];
            let change_count = self.changes.len();
            let is_text =
                branches(schema, field.schema).any(|branch| matches!(schema.kind(branch), Kind::String | Kind::Bytes));
            let all =
                if is_text && may_be_text(column) { DataType::Utf8 } else { merged_column(column).data_type().clone() };

            let was_in_objects = self.has_objects;
            self.has_fractions = has_fractions(column);
            self.has_objects = was_in_objects || has_objects(column);
            let mut view = self.compile_nested(field.schema, column.data_type(), written_as(column, &all));
            self.has_fractions = false;
            self.has_objects = was_in_objects;

            let is_optional = matches!(schema.kind(field.schema), Kind::Union(all) if all.len() > 1);
            // An all-null column has no meaningful type, so write nulls rather than change the schema.
            if is_empty(column) && is_optional && (view.is_err() || self.changes.len() > change_count) {
                self.changes.truncate(change_count);
                view = self.compile_nested(field.schema, &DataType::Null, &DataType::Null);
            }

            match view.or_else(|misfit| absent_rows_view(column).ok_or(misfit)) {
                Ok(view) => {
                    // Restore the NaN that pandas converted to null if the float field is not nullable.
                    let gets_nan =
                        has_nan_as_null(column) && matches!(schema.kind(field.schema), Kind::Float | Kind::Double);
                    let view = if gets_nan { View::NullAsNan(Box::new(view)) } else { view };
                    fields.push(Member { name: field.name.clone(), index, view });
                }
                Err(Misfit::Type(problem)) => {
                    let reason = format!("field {:?} of {name}: {problem}", field.name);
                    self.changes.push(Change {
                        record: name.clone(),
                        column: merged_column(column),
                        is_new: false,
                        reason,
                    });
                }
                Err(misfit) => return Err(misfit),
            }
        }

        // The columns that remain in `unmatched_columns` have no field yet.
        for column in columns.iter().filter(|column| unmatched_columns.contains_key(column.name())) {
            if let Some(view) = absent_rows_view(column) {
                fields.push(Member { name: column.name().clone(), index: unmatched_columns[column.name()], view });
                continue;
            }
            let reason = format!("record {name} has no field {:?}", column.name());
            self.changes.push(Change { record: name.clone(), column: merged_column(column), is_new: true, reason });
        }

        Ok(View::Record(fields))
    }
}

/// Returns whether a type is null or a union that contains null.
pub(crate) fn is_nullable(schema: &AvroSchema, id: TypeId) -> bool {
    match schema.kind(id) {
        Kind::Union(all) => all.iter().any(|branch| matches!(schema.kind(*branch), Kind::Null)),
        kind => matches!(kind, Kind::Null),
    }
}

/// Ranks a union branch by the conversion needed to write `column` to it. The lowest cost is preferred.
fn conversion_cost(schema: &AvroSchema, branch: TypeId, column: &DataType, view: &View) -> i8 {
    let branch = schema.get(branch);
    match (&branch.kind, Logical::of_avro(branch), view) {
        (_, Some(Logical::Decimal { .. }), _) if column.is_decimal() => -1,
        (_, Some(Logical::Decimal { .. }), _) | (.., View::Utf8) => 4,
        (Kind::Int | Kind::Long, Some(_), _) => 2,
        (Kind::Int | Kind::Long, None, _) => i8::from(column.is_floating()) * 3,
        (Kind::Double, ..) => i8::from(*column != DataType::Float64),
        (Kind::Float, ..) => i8::from(*column != DataType::Float32) * 2,
        (Kind::Bytes | Kind::Map(_), ..) | (.., View::Text(_)) => 1,
        _ => 0,
    }
}

/// Returns whether a union has several record or map branches, and each field of the struct `column` occurs in at least
/// one of them.
fn has_several_candidates(schema: &AvroSchema, branch_ids: &[TypeId], column: &DataType) -> bool {
    let DataType::Struct(columns) = column else { return false };

    let kinds = || branch_ids.iter().map(|branch| schema.kind(*branch));
    let candidates = || kinds().filter(|kind| matches!(kind, Kind::Record(_) | Kind::Map(_)));
    let has_field = |column: &FieldRef| {
        candidates().any(|kind| match kind {
            Kind::Record(record) => record.fields.iter().any(|field| field.name == *column.name()),
            _ => true,
        })
    };
    candidates().count() > 1 && columns.iter().all(has_field)
}
