//! Benchmarks for building, validating and reading record batches with each codec.

use bytes::Bytes;
use divan::counter::{BytesCount, ItemsCount};
use divan::{Bencher, black_box};
use strandline_record::{Batch, BatchBuilder, BatchOptions, Codec, Compression};

use crate::{LARGE, SMALL};

const NOW: i64 = 1_700_000_000_000;
const LIMIT: usize = 1 << 30;

/// Returns record values: JSON objects of about 100 bytes, which compress like typical data.
fn values(size: usize) -> Vec<String> {
    let value = |at: usize| {
        let delay = at * 7919 % 240;
        let distance = at * 104_729 % 4983;
        let flight = at * 31 % 9999;
        format!(
            r#"{{"carrier":"UA","flight":{flight},"origin":"EWR","dest":"IAH","dep_delay":{delay},"distance":{distance}}}"#
        )
    };
    (0..size / 100).map(value).collect()
}

fn build(values: &[String], codec: Codec) -> Bytes {
    let capacity = values.iter().map(|value| value.len() + 20).sum();
    let options = BatchOptions { compression: Compression::new(codec), capacity, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    for (at, value) in values.iter().enumerate() {
        builder.append(NOW + at as i64, Some(b"UA"), Some(value.as_bytes()), std::iter::empty());
    }
    builder.build().unwrap()
}

/// Returns a batch of about `size` bytes before compression.
pub(super) fn batch(size: usize, codec: Codec) -> Bytes {
    build(&values(size), codec)
}

fn bytes(values: &[String]) -> BytesCount {
    BytesCount::new(values.iter().map(String::len).sum::<usize>())
}

#[divan::bench(args = Codec::ALL)]
fn build_a_batch(bencher: Bencher, codec: Codec) {
    let values = values(SMALL);
    bencher.counter(bytes(&values)).counter(ItemsCount::new(values.len())).bench(|| build(&values, codec));
}

#[divan::bench]
fn parse_and_check_the_crc(bencher: Bencher) {
    let batch = batch(LARGE, Codec::None);
    bencher.counter(BytesCount::new(batch.len())).bench(|| Batch::parse(black_box(&batch)).unwrap().verify_crc());
}

#[divan::bench(args = Codec::ALL)]
fn decompress(bencher: Bencher, codec: Codec) {
    let values = values(LARGE);
    let batch = build(&values, codec);
    let mut out = Vec::new();
    bencher.counter(bytes(&values)).bench_local(|| {
        out.clear();
        Batch::parse(&batch).unwrap().decompress_into(LIMIT, &mut out)
    });
}

/// Validates a batch as a broker does on receipt.
#[divan::bench(args = Codec::ALL)]
fn validate(bencher: Bencher, codec: Codec) {
    let values = values(SMALL);
    let batch = build(&values, codec);
    let mut scratch = Vec::new();
    bencher
        .counter(bytes(&values))
        .counter(ItemsCount::new(values.len()))
        .bench_local(|| Batch::parse(&batch).unwrap().validate(LIMIT, &mut scratch));
}

/// Iterates over the records as a consumer does.
#[divan::bench]
fn walk_the_records(bencher: Bencher) {
    let values = values(LARGE);
    let batch = build(&values, Codec::None);
    bencher.counter(bytes(&values)).counter(ItemsCount::new(values.len())).bench(|| {
        let batch = Batch::parse(&batch).unwrap();
        batch.records(batch.body_bytes()).map(|record| record.unwrap().value.map_or(0, <[u8]>::len)).sum::<usize>()
    });
}
