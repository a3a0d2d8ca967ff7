//! The errors of record batches.

use strandline_common::ids::Offset;

use super::compression::{Codec, CompressionError};

/// Why bytes are not a valid batch.
///
/// [`BatchError::Incomplete`] may be temporary: the bytes end before the batch does, and more may follow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The input ends before the batch does. `needed` counts from the batch's first byte, and is
    /// [`super::LOG_OVERHEAD`] if the length field itself is incomplete.
    #[error("the batch is incomplete: it needs {needed} bytes and there are {available}")]
    Incomplete {
        /// The full size of the batch in bytes.
        needed: usize,
        /// How many bytes are available.
        available: usize,
    },
    /// The length field has an impossible value.
    #[error("the batch at offset {base_offset} has length {length}: it must be at least 49")]
    Length {
        /// The base offset field.
        base_offset: Offset,
        /// The length field.
        length: i32,
    },
    /// The format version is not supported.
    #[error("the batch at offset {base_offset} has magic {magic}: it must be 2")]
    Magic {
        /// The base offset field.
        base_offset: Offset,
        /// The magic byte.
        magic: i8,
    },
    /// The CRC does not match the bytes.
    #[error("the batch at offset {base_offset} has CRC {stored:#010x}, but its bytes have {computed:#010x}")]
    Crc {
        /// The base offset field.
        base_offset: Offset,
        /// The CRC in the header.
        stored: u32,
        /// The CRC of the bytes.
        computed: u32,
    },
    /// The attributes have an unknown codec.
    #[error("the batch at offset {base_offset} has codec {codec}: it must be from 0 to 4")]
    UnknownCodec {
        /// The base offset field.
        base_offset: Offset,
        /// The codec's bits.
        codec: u8,
    },
    /// The body could not be decompressed or compressed.
    #[error("could not decompress the batch at offset {base_offset} with {codec}: {cause}")]
    Compression {
        /// The base offset field.
        base_offset: Offset,
        /// The codec.
        codec: Codec,
        /// The codec's error.
        cause: CompressionError,
    },
    /// A header field contradicts another one, or the records.
    #[error("the batch at offset {base_offset} is invalid: its {what} is {found}, and must be {expected}")]
    Contradiction {
        /// The base offset field.
        base_offset: Offset,
        /// The field.
        what: &'static str,
        /// The field's actual value.
        found: i64,
        /// The correct value.
        expected: i64,
    },
    /// A record cannot be parsed.
    #[error("record {index} of the batch at offset {base_offset} is malformed: {what}")]
    Record {
        /// The base offset field.
        base_offset: Offset,
        /// The record's index, from 0.
        index: i32,
        /// What is wrong with the record.
        what: &'static str,
    },
}

impl BatchError {
    /// Returns whether the bytes are damaged or truncated (Kafka's CORRUPT_MESSAGE). Otherwise they are intact, but
    /// their content is invalid (INVALID_RECORD).
    pub fn is_corrupt(&self) -> bool {
        matches!(
            self,
            BatchError::Incomplete { .. }
                | BatchError::Length { .. }
                | BatchError::Magic { .. }
                | BatchError::Crc { .. }
                | BatchError::Compression { .. }
        )
    }
}
