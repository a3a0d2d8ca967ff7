//! The fields for the columns, and the parts of them, that have had no value. Protobuf lacks the type null.
//!
//! A placeholder is a field `NAME` of strings in a message that reserves the name `strandline_untyped_NAME`. Unlike a
//! comment, that is part of its descriptor. The first value removes the reservation in a new version. Text keeps the number
//! of the field. Any other type gets a new number, which is a compatible change.
//!
//! A message without fields that reserves `strandline_untyped_` is for objects that have had no names. So it is read as a
//! struct, which later versions extend, and not as a boolean.

use arrow_schema::DataType;
use strandline_columns::types::{flat, item_of, pair_of};
use strandline_registry::protobuf::Message;

pub(crate) const PREFIX: &str = "strandline_untyped_";

/// Returns whether the field with this name is a placeholder.
pub(crate) fn is_placeholder(message: &Message, name: &str) -> bool {
    message.reserved_names.iter().any(|reserved| reserved.strip_prefix(PREFIX) == Some(name))
}

/// Makes a placeholder of a field if its column has no type, and otherwise an ordinary field.
pub(crate) fn mark(message: &mut Message, name: &str, column: &DataType) {
    message.reserved_names.retain(|reserved| reserved.strip_prefix(PREFIX) != Some(name));
    message.reserved_names.extend(values_of(column).is_null().then(|| format!("{PREFIX}{name}")));
}

/// Returns the type of a list's items or of a map's values, and any other type itself.
pub(crate) fn values_of(kind: &DataType) -> DataType {
    flat(item_of(kind).map(|item| item.data_type()).or(pair_of(kind).map(|(_, value)| value)).unwrap_or(kind))
}
