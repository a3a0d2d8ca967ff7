//! Classifies JSON values by type, and maps those types to and from column types.

use arrow_schema::{DataType, Fields};
use strandline_columns::join::join_json;
use strandline_iceberg::schema::{Field, FieldIdAllocator, PrimitiveType, Type};
pub(super) use strandline_json::Type as Leaf;
use strandline_json::raw;

/// Maximum nesting depth of columns. Each level adds three levels to the table's JSON metadata, and JSON parsers limit
/// nesting.
pub(super) const MAX_DEPTH: usize = 32;
/// Maximum number of nested lists or maps. DuckDB's processing time for a column doubles with each list level.
const MAX_LISTS: usize = 12;

/// Returns the list and map nesting limit for new columns. A table that already exceeds [`MAX_LISTS`] keeps its own
/// depth as the limit, so that values continue to go to their existing columns.
pub(super) fn list_depth_limit(columns: &[Field]) -> usize {
    fn lists(kind: &Type) -> usize {
        match kind {
            Type::Plain(_) => 0,
            Type::Struct(fields) => fields.iter().map(|field| lists(&field.kind)).max().unwrap_or(0),
            Type::List(inner) | Type::Map(_, inner) => 1 + lists(&inner.kind),
        }
    }
    columns.iter().map(|column| lists(&column.kind)).fold(MAX_LISTS, usize::max)
}

/// A leaf type nested in `list_depth` levels of lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Class {
    pub(super) list_depth: usize,
    pub(super) leaf: Leaf,
}

pub(super) const JSON: Class = Class { list_depth: 0, leaf: Leaf::Json };

impl Class {
    /// Returns the type of a value that is nested in `lists` lists, or `None` if the value is not valid JSON.
    #[inline]
    pub(super) fn of_value(value: &[u8], lists: usize) -> Option<Class> {
        match Leaf::of_value(value)? {
            Leaf::Json => Some(JSON),
            Leaf::List if lists >= MAX_DEPTH => Some(JSON),
            Leaf::List => {
                let empty = Class { list_depth: lists + 1, leaf: Leaf::Unknown };
                let add = |all: Class, item| Some(all.join(Class::of_value(item, lists + 1)?).unwrap_or(JSON));
                raw::items(value)?.into_iter().try_fold(empty, add)
            }
            leaf => Some(Class { list_depth: lists, leaf }),
        }
    }

    /// Returns the type that can hold the values of both types without loss, if there is one.
    #[inline]
    pub(super) fn join(self, other: Class) -> Option<Class> {
        match (self.leaf, other.leaf) {
            (Leaf::Unknown, _) if self.list_depth <= other.list_depth => Some(other),
            (_, Leaf::Unknown) if other.list_depth <= self.list_depth => Some(self),
            _ if self.list_depth != other.list_depth => None,
            (own, other) => join_json(own, other).map(|leaf| Class { leaf, ..self }),
        }
    }

    /// Returns a column's type, along with the fields of its leaf if that is a struct.
    pub(super) fn of_column(kind: &Type) -> (Class, &[Field]) {
        let leaf = match kind {
            Type::List(item) => {
                let (inner, fields) = Class::of_column(&item.kind);
                return (Class { list_depth: inner.list_depth + 1, ..inner }, fields);
            }
            Type::Struct(fields) => return (Class { list_depth: 0, leaf: Leaf::Object }, fields),
            Type::Plain(PrimitiveType::Boolean) => Leaf::Boolean,
            Type::Plain(PrimitiveType::Long) => Leaf::Long,
            Type::Plain(PrimitiveType::Decimal(20, 0)) => Leaf::Unsigned,
            Type::Plain(PrimitiveType::Double) => Leaf::Double,
            Type::Plain(PrimitiveType::String) => Leaf::Text,
            _ => Leaf::Other,
        };
        (Class { list_depth: 0, leaf }, &[])
    }

    fn primitive_type(self) -> PrimitiveType {
        match self.leaf {
            Leaf::Boolean => PrimitiveType::Boolean,
            Leaf::Small | Leaf::Long => PrimitiveType::Long,
            Leaf::Unsigned => PrimitiveType::Decimal(20, 0),
            Leaf::Double => PrimitiveType::Double,
            _ => PrimitiveType::String,
        }
    }

    /// Returns the Iceberg type for a new column. A struct leaf starts with no fields.
    pub(super) fn new_column_type(self, ids: &mut FieldIdAllocator) -> Type {
        let leaf =
            if self.leaf == Leaf::Object { Type::Struct(Vec::new()) } else { Type::Plain(self.primitive_type()) };
        let list =
            |kind, _| Type::List(Box::new(Field { id: ids.take(), name: "element".into(), required: false, kind }));
        (0..self.list_depth).fold(leaf, list)
    }

    /// Returns the Arrow type, using `fields` for a struct leaf.
    pub(super) fn to_arrow(self, fields: Fields) -> DataType {
        let leaf = if self.leaf == Leaf::Object {
            DataType::Struct(fields)
        } else {
            Type::Plain(self.primitive_type()).to_arrow()
        };
        (0..self.list_depth).fold(leaf, |item, _| DataType::new_list(item, true))
    }
}
