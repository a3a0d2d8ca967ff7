//! Writes lists of floats, such as embeddings, in bulk. The output is identical to writing the items one by one.

use super::types::{Node, Type};
use crate::avro::wire::long;

/// The items of a list of floats.
#[derive(Debug, Clone, Copy)]
pub enum Vector<'a> {
    /// Single precision.
    Float32(&'a [f32]),
    /// Double precision.
    Float64(&'a [f64]),
}

impl Vector<'_> {
    pub(super) fn len(self) -> usize {
        match self {
            Vector::Float32(items) => items.len(),
            Vector::Float64(items) => items.len(),
        }
    }

    pub(super) fn has_nan(self) -> bool {
        // Without an early exit, the compiler vectorizes these loops.
        match self {
            Vector::Float32(items) => items.iter().fold(false, |found, item| found | item.is_nan()),
            Vector::Float64(items) => items.iter().fold(false, |found, item| found | item.is_nan()),
        }
    }
}

/// Appends `vector` as an Avro array with item type `item`. Returns `false`, and writes nothing, if that type requires
/// the caller to convert or check each item.
pub(super) fn write_avro(nodes: &[Node], item: usize, vector: Vector<'_>, out: &mut Vec<u8>) -> bool {
    let is_null = |id: usize| matches!(nodes[id].kind, Type::Null);
    // A union's branch index is zigzag-encoded.
    let (branch, item) = match &nodes[item].kind {
        Type::Union(branches) => match branches[..] {
            [first, second] if is_null(second) => (Some(0), first),
            [first, second] if is_null(first) => (Some(2), second),
            _ => return false,
        },
        _ => (None, item),
    };

    match (&nodes[item].kind, vector) {
        (Type::Float, Vector::Float32(items)) => put_array(items, branch, f32::to_le_bytes, out),
        (Type::Double, Vector::Float32(items)) => put_array(items, branch, |item| f64::from(item).to_le_bytes(), out),
        (Type::Double, Vector::Float64(items)) => put_array(items, branch, f64::to_le_bytes, out),
        _ => return false,
    }
    true
}

/// Writes `items` as an Avro array in a single block. `branch` is the encoded union index that precedes each item.
fn put_array<T: Copy, const N: usize>(
    items: &[T],
    branch: Option<u8>,
    encode: impl Fn(T) -> [u8; N],
    out: &mut Vec<u8>,
) {
    if !items.is_empty() {
        long(out, items.len() as i64);
    }

    let start = out.len();
    if let Some(branch) = branch {
        // Filling with `branch` sets the first byte of every slot.
        out.resize(start + items.len() * (N + 1), branch);
        for (slot, item) in out[start..].chunks_exact_mut(N + 1).zip(items) {
            slot[1..].copy_from_slice(&encode(*item));
        }
    } else {
        out.resize(start + items.len() * N, 0);
        for (slot, item) in out[start..].as_chunks_mut::<N>().0.iter_mut().zip(items) {
            *slot = encode(*item);
        }
    }
    out.push(0);
}
