//! Record values that contain several JSON objects, as lines or as an array.
//!
//! Such a value becomes one list. It is rewritten as `{"value": [...]}`, so that inference and decoding treat the list
//! like any other field.

use arrow_schema::{DataType, Schema};
use strandline_json::{Reader, raw};

use crate::types::{field, list};
use crate::values::{data, shown};

/// The name of the list column.
const COLUMN: &str = "value";

/// Returns the schema for lists of objects of type `item`.
pub fn schema_of(item: DataType) -> Schema {
    Schema::new(vec![field(COLUMN, list(item))])
}

/// Returns whether inference has seen no object yet.
pub fn is_untyped(schema: &Schema) -> bool {
    schema.fields().iter().all(|field| match field.data_type() {
        DataType::List(item) => item.data_type().is_null(),
        other => other.is_null(),
    })
}

/// Returns whether a value is a list of JSON objects that cannot be read as a single object.
pub fn is_list(value: &[u8]) -> bool {
    let is_array = data(value).trim_ascii_start().starts_with(b"[");
    objects(value).is_ok_and(|objects| objects.len() > usize::from(!is_array))
}

/// Splits a value into its objects. The value is a sequence of objects and arrays of objects.
pub(crate) fn objects(value: &[u8]) -> Result<Vec<&[u8]>, String> {
    let mut json = Reader::new(data(value));
    let mut objects = Vec::new();
    while json.peek().is_some() {
        let part = json.skip().ok_or_else(|| json.error().to_string())?;
        match raw::items(part) {
            Some(items) => objects.extend(items),
            None => objects.push(part),
        }
    }

    match objects.iter().find(|object| !object.starts_with(b"{")) {
        Some(other) => Err(format!("it contains {}, which is not an object", shown(other))),
        None => Ok(objects),
    }
}

/// Returns an object whose only field is the list of `objects`.
pub(crate) fn wrapped(objects: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![b'{'];
    raw::put_name(&mut out, COLUMN);
    out.push(b'[');
    out.extend(objects.join(&b','));
    out.extend_from_slice(b"]}");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_and_arrays_become_the_same_list() {
        for value in ["{\"a\":1}\n{\"a\":2}\n", "{\"a\":1}\r\n\r\n{\"a\":2}", " [{\"a\":1}, {\"a\":2}] "] {
            assert!(is_list(value.as_bytes()), "{value}");
            assert_eq!(wrapped(&objects(value.as_bytes()).unwrap()), br#"{"value":[{"a":1},{"a":2}]}"#);
        }
    }

    #[test]
    fn other_values_are_not_lists() {
        for value in ["", "[]", "{}", "[1]", "{}\n7", "{}\n{", "[[{}]]", "text"] {
            assert!(!is_list(value.as_bytes()), "{value}");
        }
    }
}
