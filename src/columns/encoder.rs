//! JSON encoders for Arrow types that arrow-json cannot write, or writes as something else; and a faster one for texts.
//!
//! | type | written as |
//! |---|---|
//! | extension `arrow.uuid` | text with dashes |
//! | extension `arrow.json` | the JSON itself |
//! | extension `arrow.bool8` | true, false |
//! | union | the value that it has |
//! | map whose keys are not text | an object: the keys become text |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Array, FixedSizeBinaryArray, Int8Array, LargeStringArray, StringArray, StringViewArray, UnionArray};
use arrow_buffer::OffsetBuffer;
use arrow_json::EncoderOptions;
use arrow_json::writer::{Encoder, NullableEncoder, make_encoder};
use arrow_schema::{ArrowError, DataType, Field, FieldRef};
use parking_lot::Mutex;

use super::scalars;

/// The extension of a column whose text is JSON.
pub const JSON: &str = "arrow.json";

/// Why the last row could not be written; an encoder cannot return it.
#[derive(Debug, Clone, Default)]
pub(super) struct Failed(Arc<(AtomicBool, Mutex<String>)>);

impl Failed {
    pub(super) fn record(&self, reason: String) {
        *self.0.1.lock() = reason;
        self.0.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn take(&self) -> Option<String> {
        (self.0.0.load(Ordering::Relaxed) && self.0.0.swap(false, Ordering::Relaxed)).then(|| self.0.1.lock().clone())
    }
}

/// Returns the encoder for a column of one of these types; `None` for any other type.
pub(super) fn make<'a>(
    field: &'a Field,
    array: &'a dyn Array,
    options: &'a EncoderOptions,
    failed: &Failed,
) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
    let encoder: Box<dyn Encoder + 'a> = match (field.extension_type_name(), array.data_type()) {
        (Some("arrow.uuid"), DataType::FixedSizeBinary(16)) => Box::new(Uuids(array.as_fixed_size_binary())),
        (Some("arrow.bool8"), DataType::Int8) => Box::new(Bools(array.as_primitive::<Int8Type>())),
        (Some(JSON), DataType::Utf8) => Box::new(Json(Texts::Small(array.as_string()), failed.clone())),
        (Some(JSON), DataType::LargeUtf8) => Box::new(Json(Texts::Large(array.as_string()), failed.clone())),
        (Some(JSON), DataType::Utf8View) => Box::new(Json(Texts::View(array.as_string_view()), failed.clone())),
        (_, DataType::Utf8) => Box::new(Texts::Small(array.as_string())),
        (_, DataType::LargeUtf8) => Box::new(Texts::Large(array.as_string())),
        (_, DataType::Utf8View) => Box::new(Texts::View(array.as_string_view())),
        (_, DataType::Union(fields, _)) => {
            let union = array.as_union();
            let mut children = Vec::new();
            for (id, field) in fields.iter() {
                // The ids are not negative.
                let at = usize::from(id.unsigned_abs());
                if children.len() <= at {
                    children.resize_with(at + 1, || None);
                }
                children[at] = Some(make_encoder(field, union.child(id), options)?);
            }
            Box::new(Unions { union, children })
        }
        (_, DataType::Map(entries, _)) => {
            let (map, DataType::Struct(fields)) = (array.as_map(), entries.data_type()) else { return Ok(None) };
            if matches!(map.keys().data_type(), DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View) {
                return Ok(None);
            }
            let encoder = |field: &'a FieldRef, array| make_encoder(field, array, options);
            let (keys, values) = (encoder(&fields[0], map.keys())?, encoder(&fields[1], map.values())?);
            Box::new(Maps { offsets: map.offsets().clone(), keys, values, key: Vec::new() })
        }
        _ => return Ok(None),
    };
    Ok(Some(NullableEncoder::new(encoder, array.nulls().cloned())))
}

struct Uuids<'a>(&'a FixedSizeBinaryArray);

impl Encoder for Uuids<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let digits = hex::encode(self.0.value(row));
        let parts = [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]];
        out.extend_from_slice(format!("\"{}\"", parts.join("-")).as_bytes());
    }
}

struct Bools<'a>(&'a Int8Array);

impl Encoder for Bools<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.0.value(row) == 0 { b"false" } else { b"true" });
    }
}

enum Texts<'a> {
    Small(&'a StringArray),
    Large(&'a LargeStringArray),
    View(&'a StringViewArray),
}

impl Texts<'_> {
    #[inline]
    fn value(&self, row: usize) -> &str {
        match self {
            Texts::Small(texts) => texts.value(row),
            Texts::Large(texts) => texts.value(row),
            Texts::View(texts) => texts.value(row),
        }
    }
}

impl Encoder for Texts<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        scalars::text(self.value(row), out);
    }
}

struct Json<'a>(Texts<'a>, Failed);

impl Encoder for Json<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let text = self.0.value(row);
        if let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(text) {
            self.1.record(format!("a value in a JSON column is not valid JSON: {error}"));
        }
        out.extend_from_slice(text.trim().as_bytes());
    }
}

struct Unions<'a> {
    union: &'a UnionArray,
    /// The encoder of each type id.
    children: Vec<Option<NullableEncoder<'a>>>,
}

impl Encoder for Unions<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let (id, at) = (self.union.type_id(row), self.union.value_offset(row));
        match self.children.get_mut(usize::from(id.unsigned_abs())) {
            Some(Some(child)) if !child.is_null(at) => child.encode(at, out),
            _ => out.extend_from_slice(b"null"),
        }
    }
}

struct Maps<'a> {
    offsets: OffsetBuffer<i32>,
    keys: NullableEncoder<'a>,
    values: NullableEncoder<'a>,
    /// The current key.
    key: Vec<u8>,
}

impl Encoder for Maps<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let (start, end) = (self.offsets[row] as usize, self.offsets[row + 1] as usize);
        out.push(b'{');
        for at in start..end {
            if at > start {
                out.push(b',');
            }
            self.key.clear();
            self.keys.encode(at, &mut self.key);
            match self.key.first() {
                Some(b'"') => out.extend_from_slice(&self.key),
                _ => {
                    let text = serde_json::Value::from(String::from_utf8_lossy(&self.key));
                    out.extend_from_slice(text.to_string().as_bytes());
                }
            }
            out.push(b':');
            match self.values.is_null(at) {
                true => out.extend_from_slice(b"null"),
                false => self.values.encode(at, out),
            }
        }
        out.push(b'}');
    }
}
