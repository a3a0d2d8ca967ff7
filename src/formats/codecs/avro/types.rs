//! Maps Avro schemas to Arrow column types.
//!
//! | Avro | column |
//! |---|---|
//! | int, long, float, double, boolean | int32, int64, float32, float64, boolean |
//! | string, bytes, fixed | string, binary, fixed-size binary |
//! | enum | dictionary of strings |
//! | uuid | string |
//! | date, time-millis, time-micros, and their Debezium equivalents | date32, time32, time64 |
//! | timestamp-millis, -micros, -nanos | timestamp in UTC; local-timestamp-...: without a zone |
//! | decimal | decimal128 of at most 38 digits |
//! | array, map, record | list, map, struct |
//! | a union of null and another type | that type, with nulls |
//! | any other union | a struct with a field for each type, of which one is not null |
//! | a recursive record | JSON string |
//!
//! All schema versions are considered together. If one version has a union where another has a single type, values of
//! that type go into the matching field of the union's struct.

use std::collections::{HashMap, HashSet};

use arrow_schema::{DataType, Fields};
use strandline_registry::avro::{AvroSchema, Kind, TypeId};

use crate::decoded::VALUE;
use crate::logical::Logical;
use strandline_columns::join::{joined, joined_fields};
use strandline_columns::types::{EnclosingTypes, field, list, map, marked, names};

/// Field metadata key that marks a union branch. The value is the type's full name if the field is named after the full
/// name, and empty otherwise.
pub(crate) const BRANCH: &str = "avro.branch";
/// Size limit for mapping a fixed type to a fixed-size binary column, in which nulls also occupy the full size.
const MAX_FIXED: usize = 1024;

/// A type and the schema that defines it.
type TypeInSchema<'a> = (&'a AvroSchema, TypeId);
type Records = EnclosingTypes<(usize, TypeId)>;

/// Returns the type of a single column that can store the values of all these schemas.
pub(crate) fn column_type(schemas: &[&AvroSchema]) -> DataType {
    let roots: Vec<TypeInSchema<'_>> = schemas.iter().map(|schema| (*schema, schema.root())).collect();
    kind_of(&roots, &mut EnclosingTypes::new())
}

/// Returns one column for each top-level field in these schemas.
pub(crate) fn columns(schemas: &[&AvroSchema]) -> Fields {
    let spread = |schemas: &[&AvroSchema]| match column_type(schemas) {
        _ if schemas.is_empty() => Fields::empty(),
        DataType::Struct(fields) => fields,
        kind => vec![field(VALUE, kind)].into(),
    };
    if schemas.iter().any(|schema| branches(schema, schema.root()).count() > 1) {
        return spread(schemas);
    }
    let is_record =
        |schema: &&AvroSchema| branches(schema, schema.root()).any(|id| matches!(schema.kind(id), Kind::Record(_)));
    let (records, others): (Vec<&AvroSchema>, Vec<&AvroSchema>) = schemas.iter().copied().partition(is_record);
    joined_fields(&spread(&records), &spread(&others))
}

/// Returns the non-null branches of a union. Any other type is treated as a union with one branch.
pub(crate) fn branches(schema: &AvroSchema, id: TypeId) -> impl Iterator<Item = TypeId> {
    let (branches, own) = match schema.kind(id) {
        Kind::Union(branches) => (branches.as_slice(), None),
        _ => (&[][..], Some(id)),
    };
    branches.iter().copied().chain(own).filter(|branch| !matches!(schema.kind(*branch), Kind::Null))
}

/// The names of a union branch.
pub(crate) struct BranchNames<'a> {
    pub(crate) short: &'a str,
    /// The name with its namespace, if it has one.
    pub(crate) full: String,
}

pub(crate) fn branch_names(kind: &Kind) -> BranchNames<'_> {
    match kind.named() {
        Some(named) => BranchNames { short: &named.name.name, full: named.name.to_string() },
        None => BranchNames { short: kind.word(), full: kind.word().to_owned() },
    }
}

/// Groups types by name, in order of first occurrence.
fn grouped<'a>(named: impl Iterator<Item = (String, TypeInSchema<'a>)>) -> Vec<(String, Vec<TypeInSchema<'a>>)> {
    let mut groups = Vec::<(String, Vec<TypeInSchema<'a>>)>::new();
    let mut indexes = HashMap::new();
    for (name, schema_type) in named {
        let index = *indexes.entry(name.clone()).or_insert(groups.len());
        if index == groups.len() {
            groups.push((name, Vec::new()));
        }
        groups[index].1.push(schema_type);
    }
    groups
}

/// Returns one column type for `types`, the types that a position has across schema versions. A union with several
/// non-null branches becomes a struct with one field per branch.
fn kind_of(types: &[TypeInSchema<'_>], enclosing: &mut Records) -> DataType {
    let branch_types = types.iter().flat_map(|(schema, id)| branches(schema, *id).map(|branch| (*schema, branch)));
    if types.iter().all(|(schema, id)| branches(schema, *id).count() <= 1) {
        return non_union_column_type(&branch_types.collect::<Vec<_>>(), enclosing);
    }

    // Branches of one union that differ only in namespace use their full names.
    let mut ambiguous = HashSet::new();
    for (schema, id) in types {
        let mut seen = HashSet::new();
        let names = branches(schema, *id).map(|branch| branch_names(schema.kind(branch)).short);
        ambiguous.extend(names.filter(|name| !seen.insert(*name)));
    }
    let groups = grouped(branch_types.map(|(schema, branch)| {
        let BranchNames { short, full } = branch_names(schema.kind(branch));
        let name = if ambiguous.contains(short) { full } else { short.to_owned() };
        (name, (schema, branch))
    }));

    // Add 1 to the schema address so that the union's key differs from the key of `types[0]`, which may be a record.
    let (address, id) = key(types[0]);
    enclosing.column((address + 1, id), groups.len(), |enclosing| {
        let fields = groups.iter().map(|(name, types)| {
            let (schema, branch) = types[0];
            let is_full = ambiguous.contains(branch_names(schema.kind(branch)).short);
            marked(name, non_union_column_type(types, enclosing), BRANCH, if is_full { name } else { "" })
        });
        DataType::Struct(fields.collect())
    })
}

fn key((schema, id): TypeInSchema<'_>) -> (usize, TypeId) {
    (std::ptr::from_ref(schema) as usize, id)
}

/// Returns the common column type of several non-union types, or the string type if they have none.
fn non_union_column_type(types: &[TypeInSchema<'_>], enclosing: &mut Records) -> DataType {
    let mut items = Vec::new();
    let mut values = Vec::new();
    let mut records = Vec::new();
    let mut kinds = Vec::new();
    for (schema, id) in types.iter().copied() {
        let avro_type = schema.get(id);
        match (Logical::of_avro(avro_type), &avro_type.kind) {
            (Some(logical), _) => kinds.push(logical.column()),
            (_, Kind::Array(inner)) => items.push((schema, *inner)),
            (_, Kind::Map(inner)) => values.push((schema, *inner)),
            (_, Kind::Record(record)) => records.push((schema, id, record)),
            (_, kind) => kinds.push(plain(kind)),
        }
    }

    // A list adds one level of Arrow nesting, and a map adds two.
    if !items.is_empty() {
        kinds.push(enclosing.inside(1, |enclosing| list(kind_of(&items, enclosing))));
    }
    if !values.is_empty() {
        kinds.push(enclosing.inside(2, |enclosing| map(DataType::Utf8, kind_of(&values, enclosing))));
    }
    if let Some((schema, id, _)) = records.first() {
        let count = records.iter().map(|(_, _, record)| record.fields.len()).max().unwrap_or(0);
        kinds.push(enclosing.column(key((schema, *id)), count, |enclosing| {
            let fields = records.iter().flat_map(|(schema, _, record)| {
                record.fields.iter().map(|field| (field.name.clone(), (*schema, field.schema)))
            });
            let groups = grouped(fields);
            let columns = groups.iter().map(|(name, types)| field(name, kind_of(types, enclosing)));
            DataType::Struct(columns.collect())
        }));
    }

    let kind = kinds.iter().fold(DataType::Null, |one, other| joined(&one, other));

    let is_string_or_bytes = |(schema, id): &TypeInSchema<'_>| {
        let avro_type = schema.get(*id);
        matches!(avro_type.kind, Kind::String | Kind::Bytes | Kind::Fixed(_)) && Logical::of_avro(avro_type).is_none()
    };
    // A binary column can only store strings and bytes. A plain integer's unit is ambiguous when mixed with times of
    // several units.
    let is_ambiguous = match &kind {
        DataType::Binary => !types.iter().all(is_string_or_bytes),
        kind if kind.is_temporal() => {
            kinds.iter().any(DataType::is_integer)
                && kinds.iter().any(|candidate| candidate.is_temporal() && candidate != kind)
        }
        _ => false,
    };
    if is_ambiguous { DataType::Utf8 } else { kind }
}

fn plain(kind: &Kind) -> DataType {
    match kind {
        Kind::Boolean => DataType::Boolean,
        Kind::Int => DataType::Int32,
        Kind::Long => DataType::Int64,
        Kind::Float => DataType::Float32,
        Kind::Double => DataType::Float64,
        Kind::String => DataType::Utf8,
        Kind::Fixed(fixed) if (1..=MAX_FIXED).contains(&fixed.size) => DataType::FixedSizeBinary(fixed.size as i32),
        Kind::Bytes | Kind::Fixed(_) => DataType::Binary,
        Kind::Enum(_) => names(),
        _ => DataType::Null,
    }
}
