//! Compression and decompression of a batch's records.
//!
//! | codec | bytes | notes |
//! |---|---|---|
//! | gzip | RFC 1952 | several consecutive members are read as one |
//! | snappy | xerial framing (`snappy.rs`), as Java writes it | raw snappy, as librdkafka sends it, is read too |
//! | lz4 | the LZ4 frame format, 64 KiB blocks | `compression.lz4.level` has no effect: only the fast encoder exists |
//! | zstd | one frame with its content size | frames without a content size are read too |
//!
//! Decompressed output is bounded: no length in the input is trusted, and no buffer grows past the limit. zstd contexts
//! are cached per thread, because creating one costs more than compressing a small batch.

use std::cell::RefCell;
use std::fmt;
use std::io::{Cursor, Read, Write};
use std::str::FromStr;

use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use zstd::zstd_safe::DCtx;
use zstd::zstd_safe::zstd_sys::ZSTD_ErrorCode;

use super::{lz4, snappy};

/// The compression codec of a batch's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Codec {
    /// No compression.
    #[default]
    None,
    /// gzip
    Gzip,
    /// snappy
    Snappy,
    /// lz4
    Lz4,
    /// zstd
    Zstd,
}

impl Codec {
    /// All codecs, by id.
    pub const ALL: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    /// Returns the codec with this id in a batch's attributes.
    #[inline]
    pub fn from_id(id: u8) -> Option<Codec> {
        Codec::ALL.get(usize::from(id)).copied()
    }

    /// Returns the codec's ID in a batch's attributes.
    #[inline]
    pub fn id(self) -> u8 {
        self as u8
    }

    /// Returns Kafka's name for the codec, as used in `compression.type`.
    pub fn name(self) -> &'static str {
        ["none", "gzip", "snappy", "lz4", "zstd"][self as usize]
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An unknown codec name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a codec: it must be none, gzip, snappy, lz4 or zstd")]
pub struct UnknownCodecName(pub String);

impl FromStr for Codec {
    type Err = UnknownCodecName;

    fn from_str(name: &str) -> Result<Codec, UnknownCodecName> {
        Codec::ALL.into_iter().find(|codec| codec.name() == name).ok_or_else(|| UnknownCodecName(name.to_owned()))
    }
}

/// A codec and its level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Compression {
    codec: Codec,
    level: Option<i32>,
}

/// Why data could not be compressed or decompressed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    /// The output exceeds the limit.
    #[error("it has more than {limit} bytes after decompression")]
    TooLarge {
        /// The limit, in bytes.
        limit: usize,
    },
    /// The input is not valid for this codec.
    #[error("{0}")]
    Malformed(String),
    /// The codec does not support the level.
    #[error("the compression level of {codec} is {level}: {expected}")]
    Level {
        /// The codec.
        codec: Codec,
        /// The requested level.
        level: i32,
        /// The supported levels.
        expected: &'static str,
    },
}

pub(super) fn malformed(what: impl fmt::Display) -> CompressionError {
    CompressionError::Malformed(what.to_string())
}

impl Compression {
    /// No compression.
    pub const NONE: Compression = Compression { codec: Codec::None, level: None };

    /// Selects `codec` at Kafka's default level.
    pub fn new(codec: Codec) -> Compression {
        Compression { codec, level: None }
    }

    /// Selects `codec` at `level`.
    ///
    /// # Errors
    /// [`CompressionError::Level`] if the level is outside Kafka's range: 1 to 9 or -1 for gzip, 1 to 17 for lz4, and
    /// -131072 to 22 for zstd.
    pub fn with_level(codec: Codec, level: i32) -> Result<Compression, CompressionError> {
        let (fits, expected) = match codec {
            Codec::Gzip => (level == -1 || (1..=9).contains(&level), "it must be 1 to 9, or -1 for the default"),
            Codec::Lz4 => ((1..=17).contains(&level), "it must be 1 to 17"),
            Codec::Zstd => ((-131_072..=22).contains(&level), "it must be -131072 to 22"),
            Codec::None | Codec::Snappy => (false, "this codec has no levels"),
        };
        if fits {
            Ok(Compression { codec, level: Some(level) })
        } else {
            Err(CompressionError::Level { codec, level, expected })
        }
    }

    /// The codec.
    #[inline]
    pub fn codec(self) -> Codec {
        self.codec
    }

    /// The level, if it is not the default.
    pub fn level(self) -> Option<i32> {
        self.level
    }

    /// Compresses `input` and appends the result to `out`.
    ///
    /// # Errors
    /// [`CompressionError::Malformed`] if the codec itself fails. That should only happen if memory is exhausted.
    pub fn compress(self, input: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
        match self.codec {
            Codec::None => out.extend_from_slice(input),
            Codec::Gzip => {
                let level = match self.level {
                    None | Some(-1) => flate2::Compression::default(),
                    Some(level) => flate2::Compression::new(level as u32),
                };
                let mut encoder = GzEncoder::new(&mut *out, level);
                encoder.write_all(input).and_then(|()| encoder.finish()).map_err(malformed)?;
            }
            Codec::Snappy => snappy::compress(input, out)?,
            Codec::Lz4 => lz4::compress(input, out)?,
            Codec::Zstd => compress_zstd(self.level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL), input, out)?,
        }
        Ok(())
    }
}

/// Decompresses `input` and appends the result to `out`. Fails if the result exceeds `limit` bytes.
///
/// # Errors
/// [`CompressionError::TooLarge`] or [`CompressionError::Malformed`]. After an error, `out` may contain partial output.
pub fn decompress(codec: Codec, input: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    match codec {
        Codec::None if input.len() > limit => Err(CompressionError::TooLarge { limit }),
        Codec::None => {
            out.extend_from_slice(input);
            Ok(())
        }
        Codec::Gzip => drain(MultiGzDecoder::new(input), limit, out),
        Codec::Snappy => snappy::decompress(input, limit, out),
        Codec::Lz4 => lz4::decompress(input, limit, out),
        Codec::Zstd => decompress_zstd(input, limit, out),
    }
}

/// Reads `reader` to its end. Fails if it has more than `limit` bytes.
fn drain(reader: impl Read, limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    // Reading one byte more than the limit shows whether the data exceeds it.
    let read = reader.take((limit as u64).saturating_add(1)).read_to_end(out).map_err(malformed)?;
    if read > limit { Err(CompressionError::TooLarge { limit }) } else { Ok(()) }
}

thread_local! {
    static ZSTD_COMPRESSOR: RefCell<Option<(i32, zstd::bulk::Compressor<'static>)>> = const { RefCell::new(None) };
    static ZSTD_DECOMPRESSOR: RefCell<Option<DCtx<'static>>> = const { RefCell::new(None) };
}

fn compress_zstd(level: i32, input: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
    ZSTD_COMPRESSOR.with_borrow_mut(|cached| {
        let compressor = match cached {
            Some((cached_level, compressor)) if *cached_level == level => compressor,
            _ => &mut cached.insert((level, zstd::bulk::Compressor::new(level).map_err(malformed)?)).1,
        };
        let capacity = zstd::zstd_safe::compress_bound(input.len());
        compressor.compress_to_buffer(input, &mut reserve_cursor(out, capacity)).map(drop).map_err(malformed)
    })
}

/// Reserves `capacity` uninitialized bytes at the end of `out`, and returns a cursor through which zstd can fill them.
fn reserve_cursor(out: &mut Vec<u8>, capacity: usize) -> Cursor<&mut Vec<u8>> {
    out.reserve(capacity);
    let end = out.len() as u64;
    let mut spare = Cursor::new(out);
    spare.set_position(end);
    spare
}

/// Decompresses in one shot, retrying with a larger buffer until the output fits. Unlike streaming, this avoids
/// allocating a window whose size (up to 128 MiB) is controlled by the input.
fn decompress_zstd(input: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    const MIN_CAPACITY: usize = 64 * 1024;

    ZSTD_DECOMPRESSOR.with_borrow_mut(|cached| {
        let decompressor = match cached {
            Some(decompressor) => decompressor,
            None => cached.insert(DCtx::try_create().ok_or_else(|| malformed("could not allocate a zstd context"))?),
        };

        let declared_size = declared_zstd_size(input)?;
        if declared_size.is_some_and(|declared_size| declared_size > limit as u64) {
            return Err(CompressionError::TooLarge { limit });
        }

        // The output is bounded by both the declared size and the most that the blocks can expand to. The declared size
        // may be false, so start with an estimate based on the input's size, and retry with more if that is too small.
        let max_expansion = (input.len() / MIN_ZSTD_BLOCK_LEN + 1).saturating_mul(MAX_ZSTD_BLOCK_OUTPUT);
        let max_capacity =
            declared_size.map_or(max_expansion, |declared_size| (declared_size as usize).min(max_expansion)).min(limit);
        let mut capacity = input.len().saturating_mul(8).max(MIN_CAPACITY).min(max_capacity);

        loop {
            match decompressor.decompress(&mut reserve_cursor(out, capacity), input) {
                Ok(written) if written > limit => return Err(CompressionError::TooLarge { limit }),
                Ok(_) => return Ok(()),
                Err(ZSTD_BUFFER_TOO_SMALL) if capacity < max_capacity => {
                    capacity = capacity.saturating_mul(8).max(MIN_CAPACITY).min(max_capacity);
                }
                Err(ZSTD_BUFFER_TOO_SMALL) if max_capacity == limit => {
                    return Err(CompressionError::TooLarge { limit });
                }
                Err(code) => return Err(malformed(zstd::zstd_safe::get_error_name(code))),
            }
        }
    })
}

/// The error code for a destination buffer that is too small. zstd returns error codes negated.
const ZSTD_BUFFER_TOO_SMALL: usize = (ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall as usize).wrapping_neg();
/// The minimum size of a block in a zstd frame: a three-byte header and one byte to repeat.
const MIN_ZSTD_BLOCK_LEN: usize = 4;
/// The maximum decompressed size of a block in a zstd frame (RFC 8878, Block_Maximum_Size).
const MAX_ZSTD_BLOCK_OUTPUT: usize = 128 * 1024;

/// Returns the total content size that the frames in `input` declare, or `None` if any frame omits its size.
fn declared_zstd_size(mut input: &[u8]) -> Result<Option<u64>, CompressionError> {
    let mut total = Some(0u64);
    while !input.is_empty() {
        let claimed =
            zstd::zstd_safe::get_frame_content_size(input).map_err(|_| malformed("it is not a zstd frame"))?;
        let size =
            zstd::zstd_safe::find_frame_compressed_size(input).map_err(|_| malformed("a zstd frame is incomplete"))?;
        total = total.zip(claimed).map(|(total, claimed)| total.saturating_add(claimed));
        input = input.get(size.max(1)..).unwrap_or_default();
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a zstd frame of `blocks` run-length blocks of `each` bytes. Its header declares the content size
    /// `claimed`, if given.
    fn zstd_bomb(claimed: Option<u8>, blocks: u32, each: u32) -> Vec<u8> {
        let header = match claimed {
            Some(claimed) => [0x20, claimed],
            None => [0x00, 0x58],
        };
        let mut frame = [&[0x28, 0xb5, 0x2f, 0xfd][..], &header].concat();
        for block in 1..=blocks {
            let word = (each << 3) | (1 << 1) | u32::from(block == blocks);
            frame.extend_from_slice(&word.to_le_bytes()[..3]);
            frame.push(b'x');
        }
        frame
    }

    #[test]
    fn zstd_frame_with_false_size_fails_with_bounded_memory() {
        // The blocks exceed the maximum block size, and the frame claims 200 MiB in a four-byte field.
        let mut oversized = zstd_bomb(Some(0), 30, (1 << 21) - 1);
        oversized.splice(4..6, [0xa0].into_iter().chain((200u32 << 20).to_le_bytes()));
        let false_frames = [zstd_bomb(Some(150), 30, 128 << 10), zstd_bomb(None, 30, (1 << 21) - 1), oversized];
        for frame in false_frames {
            let mut out = Vec::new();
            let error = decompress(Codec::Zstd, &frame, 256 << 20, &mut out).unwrap_err();
            assert!(!matches!(error, CompressionError::TooLarge { .. }), "{error}");
            assert!(out.capacity() <= 8 << 20, "{}", out.capacity());
        }
        let mut out = Vec::new();
        decompress(Codec::Zstd, &zstd_bomb(None, 30, 128 << 10), 256 << 20, &mut out).unwrap();
        assert_eq!(out.len(), 30 * (128 << 10));
        let two = [zstd_bomb(Some(5), 1, 5), zstd_bomb(Some(7), 1, 7)].concat();
        out.clear();
        decompress(Codec::Zstd, &two, 100, &mut out).unwrap();
        assert_eq!(out, [b'x'; 12]);
    }

    #[test]
    fn zstd_limit_applies_even_if_buffer_has_spare_capacity() {
        let read = |limit| decompress(Codec::Zstd, &zstd_bomb(None, 1, 100), limit, &mut Vec::with_capacity(1000));
        assert_eq!((read(100), read(99)), (Ok(()), Err(CompressionError::TooLarge { limit: 99 })));
    }

    fn text(len: usize) -> Vec<u8> {
        (0..len).map(|i| b"the high water leaves a mark "[(i * i / 7) % 29]).collect()
    }

    #[test]
    fn each_codec_survives_a_round_trip() {
        for codec in Codec::ALL {
            for len in [0, 1, 100, 32 * 1024, 32 * 1024 + 1, 1_000_000] {
                let input = text(len);
                let mut packed = b"before".to_vec();
                Compression::new(codec).compress(&input, &mut packed).unwrap();
                assert!(packed.starts_with(b"before"));
                let mut out = b"kept".to_vec();
                decompress(codec, &packed[6..], len, &mut out).unwrap();
                assert_eq!(&out[4..], &input, "{codec} {len}");
            }
        }
    }

    #[test]
    fn output_above_the_limit_is_rejected_without_allocating_it() {
        let input = vec![0; 10_000_000];
        for codec in Codec::ALL {
            let mut packed = Vec::new();
            Compression::new(codec).compress(&input, &mut packed).unwrap();
            let mut out = Vec::new();
            let error = decompress(codec, &packed, 100_000, &mut out).unwrap_err();
            assert_eq!(error, CompressionError::TooLarge { limit: 100_000 }, "{codec}");
            assert!(out.capacity() < 1_000_000, "{codec}: {}", out.capacity());
        }
    }

    #[test]
    fn compression_level_ranges_match_kafka() {
        for (codec, level) in
            [(Codec::Gzip, 9), (Codec::Gzip, 1), (Codec::Lz4, 17), (Codec::Zstd, 19), (Codec::Zstd, -5)]
        {
            let compression = Compression::with_level(codec, level).unwrap();
            let mut packed = Vec::new();
            compression.compress(b"hello hello hello", &mut packed).unwrap();
            let mut out = Vec::new();
            decompress(codec, &packed, 100, &mut out).unwrap();
            assert_eq!(out, b"hello hello hello");
        }
        for (codec, level) in
            [(Codec::Gzip, 10), (Codec::Gzip, 0), (Codec::Lz4, 0), (Codec::Zstd, 23), (Codec::Snappy, 1)]
        {
            assert!(matches!(Compression::with_level(codec, level), Err(CompressionError::Level { .. })));
        }
    }

    #[test]
    fn a_zstd_stream_without_a_content_size_is_read() {
        let input = text(3_000_000);
        let mut encoder = zstd::stream::Encoder::new(Vec::new(), 3).unwrap();
        encoder.write_all(&input).unwrap();
        let packed = encoder.finish().unwrap();
        assert_eq!(zstd::zstd_safe::get_frame_content_size(&packed).unwrap(), None);
        let mut out = Vec::new();
        decompress(Codec::Zstd, &packed, 4_000_000, &mut out).unwrap();
        assert_eq!(out, input);
    }

    #[test]
    fn codec_names_and_ids_match_kafka() {
        for codec in Codec::ALL {
            assert_eq!(codec.name().parse::<Codec>().unwrap(), codec);
            assert_eq!(Codec::from_id(codec.id()), Some(codec));
        }
        assert!("lzma".parse::<Codec>().unwrap_err().to_string().contains("lzma"));
        assert_eq!(Codec::from_id(5), None);
    }
}
