//! The type promotion rules for a column with values of two types. See [`join`].
//!
//! | values | column |
//! |---|---|
//! | integers of several sizes | the larger type; a decimal of 20 digits for uint64 and signed integers |
//! | floats, and integers that a double holds | float64 |
//! | times in several units, decimals of several scales | the finer unit, the larger scale |
//! | strings and enum symbols; strings and bytes | text; bytes |
//!
//! Any other pair of types conflicts. Only the conflict resolution depends on the reader:
//!
//! | reader | resolution |
//! |---|---|
//! | a scan of JSON | text; non-string values are written as JSON |
//! | a scan with registry schemas | float64 for mixed numbers; the temporal type for an integer and a time; otherwise text |
//! | a scan of Protobuf | as above, except that booleans and integers become integers, and single and repeated values a list |
//! | an Iceberg table | a second column |
//! | a pipeline | the type to which pyarrow casts both; otherwise text |

use std::sync::LazyLock;

use arrow_schema::{DataType, Fields};
use strandline_json::Type;

use crate::types::{MAX_DIGITS, by_name, list, map, map_types, retyped};

/// Returns the common supertype of two types, or `None` if they conflict. The caller must handle lists, maps and
/// structs by joining their child types.
pub fn join(one: &DataType, other: &DataType) -> Option<DataType> {
    if one == other {
        return Some(one.clone());
    }
    join_ordered(one, other).or_else(|| join_ordered(other, one))
}

/// Joins two different types. Each pair is listed in only one order, so the caller tries both.
fn join_ordered(one: &DataType, other: &DataType) -> Option<DataType> {
    use DataType::*;
    Some(match (one, other) {
        (Null, kind) => kind.clone(),
        (Int32, Int64 | UInt32) | (UInt32, Int64) => Int64,
        (UInt32, UInt64) => UInt64,
        // No integer type holds both negative numbers and the largest `u64`, which has 20 digits.
        (Int32 | Int64, UInt64) => Decimal128(20, 0),
        (Int32 | UInt32 | Float16 | Float32, Float16 | Float32 | Float64) => Float64,
        (Timestamp(one, zone), Timestamp(other, other_zone)) if zone == other_zone => {
            Timestamp(*one.max(other), zone.clone())
        }
        (Time32(_), kind @ Time64(_)) => kind.clone(),
        (Time64(one), Time64(other)) => Time64(*one.max(other)),
        (Decimal128(one_digits, one_scale), Decimal128(other_digits, other_scale)) => {
            let scale = *one_scale.max(other_scale);
            let one_whole = i16::from(*one_digits) - i16::from(*one_scale);
            let other_whole = i16::from(*other_digits) - i16::from(*other_scale);
            let whole = one_whole.max(other_whole);
            Decimal128((whole + i16::from(scale)).clamp(1, MAX_DIGITS.into()) as u8, scale)
        }
        (FixedSizeBinary(_), Binary | FixedSizeBinary(_)) | (Utf8, Binary) => Binary,
        (Dictionary(..), Utf8) => Utf8,
        _ => return None,
    })
}

/// All JSON types, in discriminant order.
const JSON_TYPES: [Type; 11] = {
    use Type::*;
    [Unknown, Boolean, Small, Long, Unsigned, Double, Text, List, Object, Json, Other]
};

/// Returns the [`join`] of two JSON types. This uses a lookup table, because it is called for every value.
#[inline]
pub fn join_json(one: Type, other: Type) -> Option<Type> {
    static JOINS: LazyLock<[[Option<Type>; 11]; 11]> =
        LazyLock::new(|| JSON_TYPES.map(|one| JSON_TYPES.map(|other| join_as_arrow_types(one, other))));
    JOINS[one as usize][other as usize]
}

/// Joins two JSON types by applying the rules for Arrow types. Returns `None` if they conflict.
fn join_as_arrow_types(one: Type, other: Type) -> Option<Type> {
    let column = |kind: Type| match kind {
        Type::Unknown => DataType::Null,
        Type::Boolean => DataType::Boolean,
        // `Int32` stands in for any integer that a double can represent exactly.
        Type::Small => DataType::Int32,
        Type::Long => DataType::Int64,
        Type::Unsigned => DataType::UInt64,
        Type::Double => DataType::Float64,
        Type::Text => DataType::Utf8,
        // Map each of these to a distinct placeholder type, so that it conflicts with the others.
        Type::List | Type::Object | Type::Json | Type::Other => {
            DataType::new_fixed_size_list(DataType::Null, kind as i32, true)
        }
    };
    match join(&column(one), &column(other))? {
        DataType::Decimal128(..) => Some(Type::Unsigned),
        both => [one, other].into_iter().find(|kind| column(*kind) == both),
    }
}

/// Returns a column type for values written with two different schemas.
pub fn joined(one: &DataType, other: &DataType) -> DataType {
    join_schema_types(one, other, JoinRules::General)
}

/// The type changes that a join allows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JoinRules {
    General,
    /// Also the changes that are wire-compatible in Protobuf, such as boolean to integer and singular to repeated.
    Protobuf,
}

/// Returns a column type for values of either type, falling back to strings.
fn join_schema_types(one: &DataType, other: &DataType, rules: JoinRules) -> DataType {
    use DataType::*;
    let is_protobuf = rules == JoinRules::Protobuf;
    let inner = |one: &DataType, other: &DataType| join_schema_types(one, other, rules);
    let is_integer = |kind: &DataType| matches!(kind, Int32 | Int64 | UInt32 | UInt64);
    // If a value does not fit the resolved type, its column is later widened by `wider`.
    let resolve_conflict = |one: &DataType, other: &DataType| match (one, other) {
        (Int64 | UInt64, Float16 | Float32 | Float64) => Some(Float64),
        (Int32, Date32 | Time32(_)) | (Int32 | Int64, Timestamp(..) | Time64(_)) => Some(other.clone()),
        (Boolean, _) if is_protobuf && is_integer(other) => Some(other.clone()),
        (_, Decimal128(..)) if is_protobuf && (is_integer(one) || *one == Boolean) => Some(other.clone()),
        (_, List(item)) if is_protobuf && !matches!(one, Map(..)) => Some(list(inner(item.data_type(), one))),
        _ => None,
    };
    join(one, other).unwrap_or_else(|| match (one, other, map_types(one).zip(map_types(other))) {
        (List(one), List(other), _) => list(inner(one.data_type(), other.data_type())),
        (Struct(one), Struct(other), _) => Struct(merge_fields(one, other, inner)),
        (.., Some((one, other))) => map(inner(one.key, other.key), inner(one.value, other.value)),
        _ => resolve_conflict(one, other).or_else(|| resolve_conflict(other, one)).unwrap_or(Utf8),
    })
}

/// Merges the fields of two schemas, with the fields of `one` first.
pub fn joined_fields(one: &Fields, other: &Fields) -> Fields {
    merge_fields(one, other, joined)
}

/// Merges the fields of two Protobuf messages, with the fields of `one` first.
pub fn joined_messages(one: &Fields, other: &Fields) -> Fields {
    merge_fields(one, other, |one, other| join_schema_types(one, other, JoinRules::Protobuf))
}

/// Returns the union of two field lists, with the fields of `one` first. `merge` computes the type of a field that is
/// in both lists.
pub fn merge_fields(one: &Fields, other: &Fields, merge: impl Fn(&DataType, &DataType) -> DataType) -> Fields {
    let mut fields = one.to_vec();
    let known = by_name(one);
    for new in other {
        match known.get(new.name().as_str()) {
            Some(at) => fields[*at] = retyped(&one[*at], merge(one[*at].data_type(), new.data_type())),
            None => fields.push(new.clone()),
        }
    }
    fields.into()
}

#[cfg(test)]
mod tests {
    use arrow_schema::TimeUnit;

    use super::*;
    use crate::types::{field, names};

    #[test]
    fn joined_returns_common_type_of_two_schemas() {
        let time = |unit| DataType::Timestamp(unit, Some("UTC".into()));
        for (one, other, expected) in [
            (DataType::Int32, DataType::Int64, DataType::Int64),
            (DataType::Int64, DataType::Float32, DataType::Float64),
            (DataType::Null, DataType::Utf8, DataType::Utf8),
            (DataType::Int64, time(TimeUnit::Millisecond), time(TimeUnit::Millisecond)),
            (time(TimeUnit::Microsecond), time(TimeUnit::Millisecond), time(TimeUnit::Microsecond)),
            (DataType::Decimal128(10, 2), DataType::Decimal128(6, 4), DataType::Decimal128(12, 4)),
            (names(), DataType::Utf8, DataType::Utf8),
            (DataType::Int32, DataType::Utf8, DataType::Utf8),
            (list(DataType::Int32), list(DataType::Int64), list(DataType::Int64)),
            (list(DataType::Int32), DataType::Int32, DataType::Utf8),
        ] {
            assert_eq!(joined(&one, &other), expected, "{one} {other}");
            assert_eq!(joined(&other, &one), expected, "{other} {one}");
        }
    }

    #[test]
    fn join_json_is_idempotent_commutative_and_associative() {
        for a in JSON_TYPES {
            assert_eq!((join_json(a, a), join_json(a, Type::Unknown)), (Some(a), Some(a)));
            for (b, c) in JSON_TYPES.into_iter().flat_map(|b| JSON_TYPES.map(|c| (b, c))) {
                assert_eq!(join_json(a, b), join_json(b, a));
                assert_eq!(
                    join_json(a, b).and_then(|ab| join_json(ab, c)),
                    join_json(b, c).and_then(|bc| join_json(a, bc)),
                    "{a:?} {b:?} {c:?}"
                );
            }
        }
    }

    /// Existing tables depend on these pairs: a value that they store in a second column must not move to the first
    /// column.
    #[test]
    fn join_json_only_merges_numeric_types() {
        use Type::{Double, Long, Small, Unsigned};
        let pairs =
            JSON_TYPES[1..].iter().enumerate().flat_map(|(at, a)| JSON_TYPES[at + 2..].iter().map(|b| (*a, *b)));
        let shared: Vec<_> = pairs.filter_map(|(a, b)| Some((a, b, join_json(a, b)?))).collect();
        let expected = [(Small, Long), (Small, Unsigned), (Small, Double), (Long, Unsigned)].map(|(a, b)| (a, b, b));
        assert_eq!(shared, expected);
    }

    #[test]
    fn joined_is_symmetric_and_absorbs_its_inputs() {
        use DataType::*;
        let time = |unit| Timestamp(unit, None);
        let single =
            [Null, Boolean, Int32, Int64, UInt32, Float32, Float64, Utf8, Date32, Decimal128(9, 2), Decimal128(5, 4)];
        let single = single.into_iter().chain([time(TimeUnit::Millisecond), time(TimeUnit::Nanosecond), names()]);
        let record = |kind| Struct(vec![field("a", kind)].into());
        let all: Vec<_> =
            single.flat_map(|item| [list(item.clone()), map(Utf8, item.clone()), record(item.clone()), item]).collect();
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            let both = joined(one, other);
            assert_eq!([&joined(other, one), &joined(&both, one), &joined(&both, &Null)], [&both; 3], "{one} {other}");
        }
    }

    #[test]
    fn joined_fields_returns_union_of_fields() {
        let fields = |names: &[(&str, DataType)]| -> Fields {
            names.iter().map(|(name, kind)| field(name, kind.clone())).collect()
        };
        let one = fields(&[("a", DataType::Int32), ("b", DataType::Utf8)]);
        let other = fields(&[("c", DataType::Utf8), ("a", DataType::Int64)]);
        let expected = fields(&[("a", DataType::Int64), ("b", DataType::Utf8), ("c", DataType::Utf8)]);
        assert_eq!(joined_fields(&one, &other), expected);
    }
}
