//! Compares the LZ4 decoder with `lz4_flex`, on valid and damaged frames.

use std::io::Read;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

fn encode(content: &[u8], frame: FrameInfo) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

/// Generates literals and matches of many lengths and offsets, sometimes for several blocks.
fn any_content() -> impl Strategy<Value = Vec<u8>> {
    let match_len = prop_oneof![100 => 0..20usize, 50 => 20..300usize, 1 => 30_000..70_000usize];
    let offset = prop_oneof![1..20usize, 1..2000usize];
    vec((vec(any::<u8>(), 0..40), offset, match_len), 0..80).prop_map(|sequences| {
        let mut content = vec![0];
        for (literals, offset, match_len) in sequences {
            content.extend(literals);
            let source = content.len().saturating_sub(offset);
            for position in source..source + match_len {
                content.push(content[position]);
            }
        }
        content
    })
}

fn any_frame() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    (any_content(), any::<[bool; 5]>()).prop_map(|(content, [large, linked, block_sums, content_sum, sized])| {
        let info = FrameInfo::new()
            .block_size(if large { BlockSize::Max256KB } else { BlockSize::Max64KB })
            .block_mode(if linked { BlockMode::Linked } else { BlockMode::Independent })
            .block_checksums(block_sums)
            .content_checksum(content_sum)
            .content_size(sized.then_some(content.len() as u64));
        (encode(&content, info), content)
    })
}

fn assert_same_as_lz4_flex(frame: &[u8]) {
    let mut expected = vec![7; 100];
    let mut actual = expected.clone();
    let is_valid = lz4_flex_released::frame::FrameDecoder::new(frame).read_to_end(&mut expected).is_ok();

    assert_eq!(decompress(frame, usize::MAX, &mut actual).is_ok(), is_valid);
    assert!(!is_valid || actual == expected);
}

proptest! {
    #[test]
    fn a_frame_is_read_only_if_it_fits_the_limit((frame, content) in any_frame()) {
        let mut out = Vec::new();
        decompress(&frame, content.len(), &mut out).unwrap();
        prop_assert_eq!(&out, &content);

        let limit = content.len() - 1;
        prop_assert_eq!(decompress(&frame, limit, &mut out), Err(CompressionError::TooLarge { limit }));
    }

    #[test]
    fn only_complete_frames_of_independent_blocks_are_kafka_compatible((frame, content) in any_frame()) {
        let header = FrameHeader::read(&mut &frame[MAGIC.len()..]).unwrap();
        prop_assert_eq!(is_kafka_compatible(&frame), header.has(INDEPENDENT_BLOCKS));

        let trailer_len = if header.has(CONTENT_CHECKSUM) { 8 } else { 4 };
        let blocks = &frame[..frame.len() - trailer_len];
        prop_assert!(!is_kafka_compatible(blocks));
        prop_assert!(!is_kafka_compatible(&[blocks, &UNCOMPRESSED.to_le_bytes(), &[0; 8]].concat()));

        let mut recompressed = Vec::new();
        compress(&content, &mut recompressed).unwrap();
        prop_assert!(is_kafka_compatible(&recompressed));
    }

    #[test]
    fn damaged_frames_have_the_same_result_as_in_lz4_flex(
        (frame, _) in any_frame(),
        damage in vec((any::<Index>(), prop_oneof![Just(0), Just(255), any::<u8>()]), 20),
    ) {
        for (index, byte) in damage {
            let position = MAGIC.len() + index.index(frame.len() - MAGIC.len());
            let mut damaged = frame.clone();
            damaged[position] = byte;

            assert_same_as_lz4_flex(&damaged);
            assert_same_as_lz4_flex(&frame[..=position]);
        }
    }
}

#[test]
fn every_frame_header_has_the_same_result_as_in_lz4_flex() {
    for byte in 0..=u8::MAX {
        for descriptor in [[byte, 0x40], [0x60, byte]] {
            let checksum = (XxHash32::oneshot(0, &descriptor) >> 8) as u8;
            assert_same_as_lz4_flex(&[&MAGIC[..], &descriptor, &[checksum], &[0; 4]].concat());
        }
    }
}

#[test]
fn a_small_frame_does_not_allocate_its_block_size() {
    let frame = encode(&[1; 200], FrameInfo::new().block_size(BlockSize::Max4MB));
    let mut input = &frame[MAGIC.len()..];
    let header = FrameHeader::read(&mut input).unwrap();
    let mut out = Vec::new();

    FrameDecoder { header, out: &mut out, start: 0, end: 0, limit: usize::MAX }.read_blocks(input).unwrap();

    assert!(out.capacity() <= 255 * frame.len(), "{}", out.capacity());
}

#[test]
fn the_legacy_format_is_rejected() {
    let error = decompress(&[0x02, 0x21, 0x4c, 0x18, 1, 0, 0, 0, 0], 100, &mut Vec::new()).unwrap_err();
    assert_eq!(error.to_string(), "it is not an LZ4 frame");
}
