//! Encodes integers and byte strings in Avro's binary format.

use strandline_registry::protobuf::wire::{put_varint, zigzag};

use crate::EncodeResult;

#[inline]
pub(crate) fn long(out: &mut Vec<u8>, number: i64) {
    put_varint(out, zigzag(number));
}

pub(crate) fn put_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

/// Writes a decimal's unscaled value: sign-extended to `size` bytes if given, otherwise in as few bytes as possible.
pub(crate) fn put_decimal(bytes: &[u8], size: Option<usize>, out: &mut Vec<u8>) -> EncodeResult {
    let sign = if bytes[0] & 0x80 == 0 { 0 } else { 0xff };
    // A leading byte is redundant if it only repeats the sign bit of the next byte.
    let is_extra = |index: usize| bytes[index] == sign && (bytes[index + 1] & 0x80 != 0) == (sign != 0);
    let start = (0..bytes.len() - 1).find(|index| !is_extra(*index)).unwrap_or(bytes.len() - 1);
    let significant = &bytes[start..];
    match size {
        None => put_length_prefixed(out, significant),
        Some(size) if significant.len() <= size => {
            out.extend(std::iter::repeat_n(sign, size - significant.len()));
            out.extend_from_slice(significant);
        }
        Some(size) => return Err(format!("a decimal needs {} bytes, but its field holds {size}", significant.len())),
    }
    Ok(())
}
