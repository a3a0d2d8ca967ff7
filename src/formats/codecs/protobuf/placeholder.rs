//! Placeholder fields for columns and nested fields that have contained only nulls. Protobuf has no null type.
//!
//! A placeholder is a string field `NAME` in a message that reserves the name `strandline_untyped_NAME`. Unlike a
//! comment, a reserved name is part of the descriptor. When the first value arrives, a new version removes the
//! reservation. A string keeps the field's number. Any other type gets a new number, which is a compatible change.
//!
//! An empty message that reserves `strandline_untyped_` stands for objects that have had no keys so far. It is decoded
//! as a struct that later versions can extend, instead of as a boolean.

use arrow_schema::DataType;
use strandline_columns::types::{flat, item_of, map_types};
use strandline_registry::protobuf::Message;

pub(crate) const PREFIX: &str = "strandline_untyped_";

/// Returns whether the field with this name is a placeholder.
pub(crate) fn is_placeholder(message: &Message, name: &str) -> bool {
    message.reserved_names.iter().any(|reserved| reserved.strip_prefix(PREFIX) == Some(name))
}

/// Marks a field as a placeholder if its column has the null type, and unmarks it otherwise.
pub(crate) fn mark(message: &mut Message, name: &str, column: &DataType) {
    message.reserved_names.retain(|reserved| reserved.strip_prefix(PREFIX) != Some(name));
    message.reserved_names.extend(values_of(column).is_null().then(|| format!("{PREFIX}{name}")));
}

/// Returns a list's item type or a map's value type. Any other type is returned unchanged.
pub(crate) fn values_of(kind: &DataType) -> DataType {
    flat(item_of(kind).map(|item| item.data_type()).or(map_types(kind).map(|map| map.value)).unwrap_or(kind))
}
