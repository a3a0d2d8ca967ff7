//! Tests the encodings described in [the parent module](super) and their limits.

use bytes::{Buf, Bytes};
use proptest::prelude::*;

use super::*;

const OLD: MessageVersion = MessageVersion { number: 0, flexible: false };
const FLEXIBLE: MessageVersion = MessageVersion { number: 0, flexible: true };

fn bytes_of<T: WireCodec>(value: &T, version: MessageVersion) -> Bytes {
    let mut encoder = Encoder::new();
    value.write(&mut encoder, version).unwrap();
    encoder.finish().into_bytes()
}

fn read<T: WireCodec>(bytes: impl Into<Bytes>, version: MessageVersion) -> Result<T, DecodeErrorKind> {
    T::read(&mut Decoder::new(bytes.into()), version).map_err(|error| error.problem)
}

#[test]
fn strings_have_classic_and_compact_encodings() {
    let text = Str::from("sea");
    assert_eq!(bytes_of(&text, OLD), &[0, 3, b's', b'e', b'a'][..]);
    assert_eq!(bytes_of(&text, FLEXIBLE), &[4, b's', b'e', b'a'][..]);
    assert_eq!(bytes_of(&None::<Str>, OLD), &[0xff, 0xff][..]);
    assert_eq!(bytes_of(&None::<Str>, FLEXIBLE), &[0][..]);
}

#[test]
fn arrays_have_classic_and_compact_encodings() {
    assert_eq!(bytes_of(&vec![1i16], OLD), &[0, 0, 0, 1, 0, 1][..]);
    assert_eq!(bytes_of(&vec![1i16], FLEXIBLE), &[2, 0, 1][..]);
    assert_eq!(bytes_of(&None::<Vec<i16>>, OLD), &[0xff; 4][..]);
    assert_eq!(bytes_of(&None::<Vec<i16>>, FLEXIBLE), &[0][..]);
}

#[test]
fn a_string_is_a_slice_of_its_frame() {
    let frame = bytes_of(&Str::from("no copy"), OLD);
    let text: Str = read(frame.clone(), OLD).unwrap();
    assert_eq!(text.as_bytes().as_ptr(), frame[2..].as_ptr());
}

#[test]
fn null_is_rejected_for_non_nullable_types() {
    assert_eq!(read::<Str>(&[0xff, 0xff][..], OLD), Err(DecodeErrorKind::UnexpectedNull(0)));
    assert_eq!(read::<Vec<i8>>(&[0][..], FLEXIBLE), Err(DecodeErrorKind::UnexpectedNull(0)));
    assert_eq!(read::<Option<Str>>(&[0xff, 0xff][..], OLD), Ok(None));
}

#[test]
fn any_negative_length_is_null() {
    assert_eq!(read::<Option<Str>>(&[0x80, 0][..], OLD), Ok(None));
    assert_eq!(read::<Option<Bytes>>(&[0xff, 0xff, 0xff, 0xfe][..], OLD), Ok(None));
    assert_eq!(read::<Option<Vec<i8>>>(&[0x80, 0, 0, 0][..], OLD), Ok(None));
    assert_eq!(read::<Vec<i8>>(&[0x80, 0, 0, 0][..], OLD), Err(DecodeErrorKind::UnexpectedNull(0)));
}

#[test]
fn invalid_utf_8_in_a_string_is_replaced() {
    assert_eq!(read::<Str>(&[0, 3, b'a', 0xff, 0xfe][..], OLD), Ok(Str::from("a\u{fffd}\u{fffd}")));
    // A four-byte character is missing its last byte, and becomes a single replacement character.
    assert_eq!(read::<Str>(&[0, 4, 0xf0, 0x9f, 0x8c, b'z'][..], OLD), Ok(Str::from("\u{fffd}z")));
}

#[test]
fn compact_strings_have_the_classic_length_limit() {
    let mut frame = vec![0x81, 0x80, 0x02];
    frame.resize(40_000, b'a');
    assert_eq!(read::<Str>(frame, FLEXIBLE), Err(DecodeErrorKind::StringTooLong(32_768)));
    let text = Str::from("a".repeat(32_768));
    assert!(text.write(&mut Encoder::new(), FLEXIBLE).is_err());
}

#[test]
fn an_impossible_item_count_allocates_nothing() {
    let problem = read::<Vec<i64>>(&[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0][..], OLD).unwrap_err();
    assert_eq!(problem, DecodeErrorKind::CountTooHigh { count: i32::MAX as usize, remaining: 4, most: 0 });
    let problem = read::<Vec<i64>>(&[0xff, 0xff, 0xff, 0xff, 0x0f, 1][..], FLEXIBLE).unwrap_err();
    assert_eq!(problem, DecodeErrorKind::CountTooHigh { count: u32::MAX as usize - 1, remaining: 1, most: 0 });
}

#[test]
fn decoding_many_tiny_items_hits_the_memory_limit() {
    let count = 4 << 20u32;
    let mut encoder = Encoder::new();
    encoder.uvarint(count + 1);
    let mut frame = encoder.finish().into_bytes().to_vec();
    frame.resize(frame.len() + count as usize, 1);
    let len = frame.len();
    let problem = read::<Vec<Str>>(frame, FLEXIBLE).unwrap_err();
    assert_eq!(problem, DecodeErrorKind::TooMuchMemory { count: count as usize, frame: len });
}

#[test]
fn a_uvarint_has_at_most_32_bits() {
    assert_eq!(Decoder::new(Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x0f])).uvarint(), Ok(u32::MAX));
    for long in [[0xff, 0xff, 0xff, 0xff, 0x1f], [0x80, 0x80, 0x80, 0x80, 0x80]] {
        let error = Decoder::new(Bytes::copy_from_slice(&long)).uvarint().unwrap_err();
        assert_eq!(error.problem, DecodeErrorKind::VarintTooLong);
    }
}

#[test]
fn tagged_fields_skip_unknown_tags_and_enforce_sizes() {
    let frame = Bytes::from_static(&[2, 7, 3, 1, 2, 3, 9, 1, 42, 99]);
    let mut decoder = Decoder::new(frame.clone());
    let mut seen = Vec::new();
    decoder
        .tagged_fields(&mut |decoder, tag| {
            seen.push(tag);
            if tag == 9 {
                assert_eq!((decoder.remaining(), decoder.i8()?), (1, 42));
            }
            Ok(tag == 9)
        })
        .unwrap();
    assert_eq!((seen, decoder.i8()), (vec![7, 9], Ok(99)));

    let short = Decoder::new(frame.clone()).tagged_fields(&mut |decoder, _| decoder.i64().map(|_| true)).unwrap_err();
    assert_eq!(short.problem, DecodeErrorKind::Truncated { needed: 8, remaining: 3 });
    let long = Decoder::new(frame).tagged_fields(&mut |decoder, _| decoder.i8().map(|_| true)).unwrap_err();
    assert_eq!(long.problem, DecodeErrorKind::TaggedFieldTooLong { tag: 7, left: 2 });
}

#[test]
fn large_bytes_are_spliced_and_small_ones_copied() {
    let large = Bytes::from(vec![7; 5000]);
    let small = Bytes::from(vec![8; 50]);
    for first in [&small, &large] {
        let mut encoder = Encoder::begin_frame(0);
        for bytes in [first, &large, &large, &small] {
            bytes.write(&mut encoder, OLD).unwrap();
        }
        let len = encoder.len();
        assert_eq!(len, 4 + 4 * 4 + first.len() + 2 * 5000 + 50);
        let mut frame = encoder.finish_frame().unwrap();
        assert_eq!(frame.len(), len);
        let spliced = frame.chunks().filter(|chunk| chunk.as_ptr() == large.as_ptr()).count();
        assert_eq!(spliced, if first == &large { 3 } else { 2 });
        assert_eq!(frame.get_i32() as usize, len - 4);
        let mut decoder = Decoder::new(frame.into_bytes());
        for bytes in [first, &large, &large, &small] {
            assert_eq!(&Bytes::read(&mut decoder, OLD).unwrap(), bytes);
        }
        decoder.finish().unwrap();
    }
}

#[test]
fn spliced_bytes_keep_their_order() {
    let large = Bytes::from(vec![7; 5000]);
    let mut encoder = Encoder::new();
    encoder.splice(&large);
    encoder.i8(1);
    encoder.splice(&large);
    encoder.i8(2);
    let bytes = encoder.finish().into_bytes();
    assert_eq!((bytes.len(), bytes[4999], bytes[5000], bytes[5001], bytes[10_001]), (10_002, 7, 1, 7, 2));
}

#[test]
fn frame_can_be_consumed_by_partial_writes() {
    let large = Bytes::from((0..5000u32).map(|n| n as u8).collect::<Vec<_>>());
    let mut encoder = Encoder::new();
    encoder.i32(1);
    encoder.splice(&large);
    encoder.i32(2);
    let mut frame = encoder.finish();
    let whole = frame.clone().into_bytes();
    let mut sent = Vec::new();
    while frame.has_remaining() {
        let mut slices = [std::io::IoSlice::new(&[]); 2];
        let filled = frame.chunks_vectored(&mut slices);
        assert!(filled >= 1);
        let step = slices[0].len().min(999);
        sent.extend_from_slice(&slices[0][..step]);
        frame.advance(step);
    }
    assert_eq!(sent, whole);
}

#[test]
fn str_looks_up_compares_and_formats_like_a_string() {
    let map = std::collections::HashMap::from([(Str::from_static("tide"), 1)]);
    assert_eq!(map.get("tide"), Some(&1));
    let ebb = Str::from("ebb");
    let flood = Str::from("flood");
    assert!(ebb < flood);
    assert_eq!(format!("{ebb:?} {flood}"), "\"ebb\" flood");
}

#[test]
fn version_ranges_display_in_kafka_format() {
    let written = [
        ApiVersionRange::new(3, 13),
        ApiVersionRange::new(9, i16::MAX),
        ApiVersionRange::new(7, 7),
        ApiVersionRange::NONE,
    ];
    assert_eq!(written.map(|versions| versions.to_string()), ["3-13", "9+", "7", "none"]);
}

proptest! {
    #[test]
    fn integers_and_strings_survive_a_round_trip(
        a: i8, b: i16, c: i32, d: i64, e: u16, f: u32, g: bool, h in ".{0,200}", i: Option<Vec<u8>>,
    ) {
        for version in [OLD, FLEXIBLE] {
            let mut encoder = Encoder::new();
            let h = Str::from(h.as_str());
            let i = i.clone().map(Bytes::from);
            a.write(&mut encoder, version).unwrap();
            b.write(&mut encoder, version).unwrap();
            c.write(&mut encoder, version).unwrap();
            d.write(&mut encoder, version).unwrap();
            e.write(&mut encoder, version).unwrap();
            f.write(&mut encoder, version).unwrap();
            g.write(&mut encoder, version).unwrap();
            h.write(&mut encoder, version).unwrap();
            i.write(&mut encoder, version).unwrap();
            encoder.uvarint(f);
            let mut decoder = Decoder::new(encoder.finish().into_bytes());
            prop_assert_eq!(i8::read(&mut decoder, version), Ok(a));
            prop_assert_eq!(i16::read(&mut decoder, version), Ok(b));
            prop_assert_eq!(i32::read(&mut decoder, version), Ok(c));
            prop_assert_eq!(i64::read(&mut decoder, version), Ok(d));
            prop_assert_eq!(u16::read(&mut decoder, version), Ok(e));
            prop_assert_eq!(u32::read(&mut decoder, version), Ok(f));
            prop_assert_eq!(bool::read(&mut decoder, version), Ok(g));
            prop_assert_eq!(Str::read(&mut decoder, version), Ok(h));
            prop_assert_eq!(Option::<Bytes>::read(&mut decoder, version), Ok(i));
            prop_assert_eq!(decoder.uvarint(), Ok(f));
            prop_assert_eq!(decoder.finish(), Ok(()));
        }
    }
}
