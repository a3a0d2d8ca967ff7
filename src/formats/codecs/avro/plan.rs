//! Compiles an Avro schema into a plan for decoding values into the target columns.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

use arrow_buffer::i256;
use arrow_schema::{DataType, Field, Fields as Columns};
use strandline_registry::avro::{AvroSchema, Kind, TypeId};

use crate::avro::types::{BRANCH, BranchNames, branch_names, branches};
use crate::cells::{Cells, Store};
use crate::debezium::METADATA_ROLE;
use crate::decoded::{Decoded, MISFIT, VALUE};
use crate::logical::Logical;
use crate::presets::Preset;
use strandline_columns::model;
use strandline_columns::types::{by_name, per_second, range_of};

/// How to decode a value of the writer's type into a column.
#[derive(Debug)]
pub(crate) enum Read {
    Null,
    Boolean,
    /// An int or a long.
    Integer,
    /// A date or timestamp that is already in the column's unit, and the column's valid range.
    Within(RangeInclusive<i64>),
    /// A time or timestamp that is rescaled to the column's unit and checked against `range`.
    Scaled {
        times: i64,
        by: i64,
        range: RangeInclusive<i64>,
    },
    Float,
    Double,
    /// A string or bytes.
    Bytes,
    /// Top-level bytes, which are encoded without a length prefix.
    Rest,
    Fixed(usize),
    /// A decimal. `size` is set for a fixed type. The unscaled value is multiplied by `factor` and must stay below
    /// `limit`.
    Decimal {
        size: Option<usize>,
        factor: i128,
        limit: i256,
    },
    /// The key of each symbol in the column's dictionary.
    Enum(Vec<i32>),
    Array(Box<Read>),
    Map(Box<Read>),
    /// A union, with a plan for decoding each branch into the same column.
    Union(Vec<Read>),
    /// A union branch that goes into the given field of the union's struct column.
    Branch(usize, Box<Read>),
    Record(Fields),
    /// Any type, rendered as JSON.
    Json(TypeId),
    /// A union branch rendered as JSON: the union's type, then the branch's type.
    JsonBranch(TypeId, TypeId),
}

/// What to do with a field of the writer schema.
#[derive(Debug)]
pub(crate) enum WriterField {
    /// Decode the field into the column at `index`.
    Column { index: usize, read: Read },
    /// Skip a value of this type.
    Skip(TypeId),
}

/// How to decode a record's fields into columns.
#[derive(Debug)]
pub(crate) struct Fields {
    /// One entry per field, in writer order.
    pub(crate) writer_fields: Vec<WriterField>,
    pub(crate) missing: Vec<MissingColumn>,
}

/// How to decode a top-level value into a row.
#[derive(Debug)]
pub(crate) enum Whole {
    One(Top),
    Union(Vec<Top>),
}

/// How to decode a non-union top-level value, or one branch of a top-level union, into a row.
#[derive(Debug)]
pub(crate) enum Top {
    Record(Fields),
    Column(usize, Read),
    Skip(TypeId),
}

/// The columns of a table or a struct.
pub(crate) struct Targets<'a> {
    fields: &'a Columns,
    by_name: HashMap<&'a str, usize>,
}

/// A column that the writer schema lacks.
#[derive(Debug)]
pub(crate) struct MissingColumn {
    pub(crate) index: usize,
    pub(crate) default: Preset,
}

impl<'a> Targets<'a> {
    pub(crate) fn new(fields: &'a Columns) -> Targets<'a> {
        Targets { fields, by_name: by_name(fields) }
    }

    /// Returns the column index for a record field. Columns that store a union branch or Debezium metadata never match.
    pub(crate) fn field(&self, name: &str) -> Option<usize> {
        let is_plain = |column: &Field| ![BRANCH, METADATA_ROLE].iter().any(|key| column.metadata().contains_key(key));
        self.by_name.get(name).copied().filter(|index| is_plain(&self.fields[*index]))
    }

    /// Returns the indexes of the columns that are not in `used`.
    pub(crate) fn unused_columns(&self, used: impl Iterator<Item = usize>) -> Vec<usize> {
        let used: HashSet<usize> = used.collect();
        (0..self.fields.len()).filter(|index| !used.contains(index)).collect()
    }

    /// Returns the columns that are not in `used`.
    pub(crate) fn missing(&self, used: impl Iterator<Item = usize>) -> Vec<MissingColumn> {
        let unused = self.unused_columns(used).into_iter();
        unused.map(|index| MissingColumn { index, default: Preset::for_column(&self.fields[index]) }).collect()
    }

    /// Resolves column aliases against a schema's field `names`. A column with aliases maps to the first alias that the
    /// schema contains.
    pub(crate) fn for_fields<'n>(&self, names: impl Iterator<Item = &'n str>) -> Targets<'n>
    where
        'a: 'n,
    {
        let names: HashSet<&'n str> = names.collect();
        let mut by_name: HashMap<&'n str, usize> = self.by_name.clone();

        // Maps each matched alias to its rank and column index. The lowest rank wins.
        let mut aliased: HashMap<&'n str, (usize, usize)> = HashMap::new();
        for (index, column) in self.fields.iter().enumerate() {
            let Some(aliases) = model::names(column) else { continue };
            by_name.remove(column.name().as_str());
            let first = aliases.iter().enumerate().find_map(|(rank, alias)| Some((rank, *names.get(alias.as_str())?)));
            if let Some((rank, name)) = first {
                let known = aliased.entry(name).or_insert((rank, index));
                *known = (*known).min((rank, index));
            }
        }

        for (name, (_, index)) in aliased {
            by_name.entry(name).or_insert(index);
        }
        Targets { fields: self.fields, by_name }
    }

    /// Returns the column index for a union branch.
    fn branch(&self, kind: &Kind) -> Option<usize> {
        let BranchNames { short, full } = branch_names(kind);
        let find = |name: &str, note: &str| {
            let has_note = |index: &usize| self.fields[*index].metadata().get(BRANCH).is_some_and(|own| own == note);
            self.by_name.get(name).copied().filter(has_note)
        };
        find(&full, &full).or_else(|| find(short, ""))
    }
}

/// Checks that no two branches of a union map to the same column.
fn check_distinct_columns(mut columns: impl Iterator<Item = usize>) -> Decoded {
    let mut seen = HashSet::new();
    if columns.all(|index| seen.insert(index)) { Ok(()) } else { Err(MISFIT) }
}

/// Compiles a schema for a table's columns. The names of fields without a column are appended to `unmapped_fields`.
pub(crate) fn whole(
    schema: &AvroSchema,
    fields: &Columns,
    cells: &mut [Cells],
    unmapped_fields: &mut Vec<String>,
) -> Decoded<Whole> {
    let targets = Targets::new(fields);
    let root = schema.root();
    // A union with several non-null branches has one column per branch. Otherwise, a record's fields become the
    // columns, and any other type goes in the `value` column.
    let has_several_branches = branches(schema, root).count() > 1;

    let mut compile_top = |id: TypeId| {
        let kind = schema.kind(id);
        let column = match (targets.branch(kind), kind) {
            (_, Kind::Null) => return Ok(Top::Skip(id)),
            (None, Kind::Record(_)) if !has_several_branches => {
                return record(schema, id, &targets, cells, unmapped_fields).map(Top::Record);
            }
            (None, _) if !has_several_branches => targets.field(VALUE),
            (column, _) => column,
        };
        let Some(index) = column else {
            unmapped_fields.push(if has_several_branches { branch_names(kind).short } else { VALUE }.to_owned());
            return Ok(Top::Skip(id));
        };
        Ok(Top::Column(index, compile(schema, id, &mut cells[index])?))
    };

    let Kind::Union(branch_ids) = schema.kind(root) else { return compile_top(root).map(Whole::One) };
    let tops = branch_ids.iter().map(|id| compile_top(*id)).collect::<Decoded<Vec<Top>>>()?;
    let columns = tops.iter().filter_map(|top| if let Top::Column(index, _) = top { Some(*index) } else { None });
    check_distinct_columns(columns)?;
    Ok(Whole::Union(tops))
}

/// Compiles a plan for decoding the writer's type `id` into a column.
///
/// # Errors
/// Fails if the column cannot store values of that type.
pub(crate) fn compile(schema: &AvroSchema, id: TypeId, cells: &mut Cells) -> Decoded<Read> {
    let kind = cells.kind().clone();
    // A struct whose fields are marked `BRANCH` represents a union, with one field per branch.
    let branch_columns = match &kind {
        DataType::Struct(fields) if fields.first().is_some_and(|field| field.metadata().contains_key(BRANCH)) => {
            Some(Targets::new(fields))
        }
        _ => None,
    };

    let union = id;
    let has_several_branches = branches(schema, id).count() > 1;
    let mut compile_branch = |id: TypeId| match (schema.kind(id), &branch_columns, &mut cells.store) {
        (Kind::Null, ..) => Ok(Read::Null),
        (kind, Some(targets), Store::Struct(columns)) => {
            let index = targets.branch(kind).ok_or("a union branch has no column")?;
            Ok(Read::Branch(index, Box::new(compile(schema, id, &mut columns[index])?)))
        }
        // Keep the JSON quotes, so that the string "1" differs from the number 1.
        (_, _, Store::Text(_)) if has_several_branches => Ok(Read::JsonBranch(union, id)),
        _ if has_several_branches => Err(MISFIT),
        _ => compile_non_union(schema, id, cells),
    };

    let Kind::Union(branch_ids) = schema.kind(id) else { return compile_branch(id) };
    let reads = branch_ids.iter().map(|id| compile_branch(*id)).collect::<Decoded<Vec<Read>>>()?;
    let columns = reads.iter().filter_map(|read| if let Read::Branch(index, _) = read { Some(*index) } else { None });
    check_distinct_columns(columns)?;
    Ok(Read::Union(reads))
}

/// Compiles a type that is neither null nor a union. An integer without a logical type is assumed to be in the column's
/// time unit.
fn compile_non_union(schema: &AvroSchema, id: TypeId, cells: &mut Cells) -> Decoded<Read> {
    let avro_type = schema.get(id);
    let kind = cells.kind().clone();
    let logical = Logical::of_avro(avro_type);
    let is_integer = matches!(avro_type.kind, Kind::Int | Kind::Long);

    let scaled = |source_unit, unit, range| {
        let source_unit = per_second(source_unit);
        let unit = per_second(unit);
        Ok(Read::Scaled { times: (unit / source_unit).max(1), by: (source_unit / unit).max(1), range })
    };
    let day_range = |unit| 0..=86_400 * per_second(unit) - 1;

    match (logical, &kind) {
        (Some(Logical::Date), DataType::Date32) => return Ok(Read::Within(range_of(&kind))),
        (None, DataType::Date32) if avro_type.kind == Kind::Int => return Ok(Read::Within(range_of(&kind))),
        (None, DataType::Timestamp(..)) if is_integer => return Ok(Read::Within(range_of(&kind))),
        (Some(Logical::Timestamp { unit: source_unit, is_utc }), DataType::Timestamp(unit, zone))
            if is_utc == zone.is_some() =>
        {
            let range = range_of(&kind);
            return if source_unit == *unit { Ok(Read::Within(range)) } else { scaled(source_unit, *unit, range) };
        }
        (Some(Logical::Time(source_unit)), DataType::Time32(unit) | DataType::Time64(unit)) => {
            return scaled(source_unit, *unit, day_range(*unit));
        }
        (None, DataType::Time32(unit) | DataType::Time64(unit)) if is_integer => {
            return scaled(*unit, *unit, day_range(*unit));
        }
        (
            Some(Logical::Decimal { scale: source_scale, .. }),
            DataType::Decimal128(digits, scale) | DataType::Decimal256(digits, scale),
        ) => {
            let size = match &avro_type.kind {
                Kind::Fixed(fixed) => Some(fixed.size),
                Kind::Bytes => None,
                _ => return Err(MISFIT),
            };
            let growth = u32::try_from(i64::from(*scale).saturating_sub(source_scale)).ok();
            let factor = growth.and_then(|growth| 10i128.checked_pow(growth));
            let factor = factor.ok_or("its decimals have a larger scale than the column")?;
            return Ok(Read::Decimal { size, factor, limit: i256::from_i128(10).wrapping_pow((*digits).into()) });
        }
        (Some(_), _) => return if matches!(cells.store, Store::Text(_)) { Ok(Read::Json(id)) } else { Err(MISFIT) },
        (None, _) => {}
    }

    Ok(match (&avro_type.kind, &mut cells.store) {
        (Kind::Boolean, Store::Bool(_)) => Read::Boolean,
        (Kind::Int, Store::I32(_)) | (Kind::Int | Kind::Long, Store::I64(_) | Store::U64(_) | Store::F64(_)) => {
            Read::Integer
        }
        (Kind::Float, Store::F32(_) | Store::F64(_)) => Read::Float,
        (Kind::Double, Store::F64(_)) => Read::Double,
        // Confluent's serializers write top-level bytes without a length prefix.
        (Kind::Bytes, Store::Binary(_)) if id == schema.root() => Read::Rest,
        (Kind::Bytes, _) if id == schema.root() => return Err(MISFIT),
        (Kind::String, Store::Text(_)) | (Kind::String | Kind::Bytes, Store::Binary(_)) => Read::Bytes,
        (Kind::Fixed(fixed), Store::Binary(_)) => Read::Fixed(fixed.size),
        (Kind::Fixed(fixed), Store::Fixed(width, _)) if fixed.size == *width => Read::Fixed(fixed.size),
        (Kind::Enum(enum_type), Store::Symbols(_, symbols)) => {
            Read::Enum(enum_type.symbols.iter().map(|symbol| symbols.key(symbol)).collect())
        }
        (Kind::Array(items), Store::List(_, column)) => Read::Array(Box::new(compile(schema, *items, column)?)),
        (Kind::Map(values), Store::Map(_, _, column)) => Read::Map(Box::new(compile(schema, *values, column)?)),
        (Kind::Record(_), Store::Struct(columns)) => {
            let DataType::Struct(fields) = &kind else { return Err(MISFIT) };
            Read::Record(record(schema, id, &Targets::new(fields), columns, &mut cells.unmapped_fields)?)
        }
        // A string column can store any other value as JSON.
        (_, Store::Text(_)) => Read::Json(id),
        _ => return Err(MISFIT),
    })
}

/// Compiles a record's fields. The names of fields without a column are appended to `unmapped_fields`.
pub(crate) fn record(
    schema: &AvroSchema,
    id: TypeId,
    targets: &Targets<'_>,
    columns: &mut [Cells],
    unmapped_fields: &mut Vec<String>,
) -> Decoded<Fields> {
    let Kind::Record(record) = schema.kind(id) else { return Err("its schema is not a record") };
    let targets = targets.for_fields(record.fields.iter().map(|field| field.name.as_str()));
    let mut writer_fields = Vec::with_capacity(record.fields.len());
    for field in &record.fields {
        writer_fields.push(match targets.field(&field.name) {
            Some(index) => WriterField::Column { index, read: compile(schema, field.schema, &mut columns[index])? },
            None => {
                unmapped_fields.push(field.name.clone());
                WriterField::Skip(field.schema)
            }
        });
    }

    let used_columns = writer_fields.iter().filter_map(|field| match field {
        WriterField::Column { index, .. } => Some(*index),
        WriterField::Skip(_) => None,
    });
    Ok(Fields { missing: targets.missing(used_columns), writer_fields })
}
