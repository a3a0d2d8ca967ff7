//! Generates and checks the seed corpus in `tests/fuzz/corpus`: valid messages, batches and files for the fuzz targets
//! in `tests/fuzz/src/targets`.
//!
//! `STRANDLINE_CORPUS=write cargo test --test it fuzz_corpus` regenerates the seeds. Otherwise, the test checks that
//! each stored seed still parses, so that fuzzing starts past the initial validation. Inputs found by a fuzzer can be
//! stored next to the seeds, with names that start with `found-`.

mod log_files;
mod streams;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use strandline_config::{ConfigScope, ConfigValues, all, properties};
use strandline_protocol::messages::{ForRequest, for_api};
use strandline_protocol::primitives::SeededRng;
use strandline_protocol::{ApiKey, Message, Request, decode_request_header, decode_response, encode_request};
use strandline_protocol::{Str, WireCodec, encode_response};
use strandline_record::builder::BatchProducerFields;
use strandline_record::{BatchBuilder, BatchOptions, Codec, Compression, EndTxnMarker, Header, TimestampType, batches};

/// The seeds' bytes, keyed by target and then by seed name.
type Corpus = BTreeMap<&'static str, BTreeMap<String, Vec<u8>>>;

/// The maximum size of a message seed. Fuzzers run faster on small inputs.
const MAX_MESSAGE_BYTES: usize = 600;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus")
}

/// Returns the lowest and highest versions of a message, which together cover nearly all of its fields.
fn versions<T: Message>() -> Vec<i16> {
    let mut versions = vec![T::VERSIONS.min, T::VERSIONS.max];
    versions.dedup();
    versions
}

/// Returns the largest of 64 sampled frames that fits the size limit, because it exercises the most fields.
fn best(mut sample: impl FnMut(u64) -> Option<Bytes>) -> Vec<u8> {
    let frames = (0..64).filter_map(&mut sample);
    // Strip the size prefix, which the targets do not read.
    frames
        .map(|frame| frame[4..].to_vec())
        .filter(|frame| frame.len() <= MAX_MESSAGE_BYTES)
        .max_by_key(Vec::len)
        .unwrap_or_default()
}

/// Adds the seeds of one API's messages.
struct Messages<'a>(&'a mut Corpus);

impl ForRequest for Messages<'_> {
    type Output = ();

    fn run<R: Request>(self) {
        let Messages(corpus) = self;
        let client = Str::from("strandline".to_owned());
        for version in versions::<R>() {
            let request = best(|seed| {
                let request = R::sample(&mut SeededRng(seed), R::version(version));
                Some(encode_request(&request, version, seed as i32, Some(&client)).ok()?.into_bytes())
            });
            corpus.entry("request").or_default().insert(format!("{}-v{version}", R::KEY), request);
            let response = best(|seed| {
                let response = R::Response::sample(&mut SeededRng(seed), R::version(version));
                Some(encode_response::<R>(&response, version, seed as i32).ok()?.into_bytes())
            });
            let key = (R::KEY as i16).to_be_bytes();
            let response = [&key[..], &[version as u8], &response].concat();
            corpus.entry("response").or_default().insert(format!("{}-v{version}", R::KEY), response);
        }
    }
}

fn batch(options: BatchOptions, records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    let headers = [Header { key: b"h", value: Some(b"1") }, Header { key: b"h", value: None }];
    for at in 0..records {
        let key = format!("key {at}");
        let value = "the water leaves a mark ".repeat(at % 3);
        builder.append(
            1_700_000_000_000 + at as i64,
            (at % 3 != 1).then_some(key.as_bytes()),
            (at % 4 != 3).then_some(value.as_bytes()),
            headers[..at % 3].iter().copied(),
        );
    }
    builder.build_vec().unwrap()
}

fn record(corpus: &mut Corpus) {
    let all = corpus.entry("record").or_default();
    let producer = BatchProducerFields { id: 7, epoch: 1, base_sequence: i32::MAX - 1 };
    for codec in Codec::ALL {
        let compression = Compression::new(codec);
        let options = BatchOptions { compression, ..BatchOptions::default() };
        for records in [1, 3, 40] {
            all.insert(format!("{codec}-{records}"), batch(options, records));
        }
        let idempotent = BatchOptions { producer, transactional: true, base_offset: 100, leader_epoch: 3, ..options };
        all.insert(format!("{codec}-idempotent"), batch(idempotent, 4));
        let appended = BatchOptions { timestamp_type: TimestampType::LogAppendTime, ..options };
        all.insert(format!("{codec}-append-time"), batch(appended, 2));
    }
    let one = batch(BatchOptions::default(), 2);
    all.insert("three-in-a-row".to_owned(), [&one[..], &one, &one].concat());
    for committed in [true, false] {
        let marker = EndTxnMarker { committed, coordinator_epoch: 3 };
        all.insert(format!("marker-{committed}"), marker.build(1_000, 7, 1).unwrap().to_vec());
    }
    // Raw snappy as librdkafka sends it, and zstd without a content size as streaming encoders send it.
    let plain = batch(BatchOptions::default(), 12);
    let plain = batches(&plain).next().unwrap().unwrap();
    let raw = snap::raw::Encoder::new().compress_vec(plain.body_bytes()).unwrap();
    all.insert("snappy-raw".to_owned(), with_body(plain.as_bytes(), Codec::Snappy, &raw));
    let mut stream = zstd::stream::Encoder::new(Vec::new(), 3).unwrap();
    std::io::Write::write_all(&mut stream, plain.body_bytes()).unwrap();
    all.insert("zstd-stream".to_owned(), with_body(plain.as_bytes(), Codec::Zstd, &stream.finish().unwrap()));
}

/// Returns `batch` with its body replaced. The CRC is not updated, because the fuzz targets do not check it.
fn with_body(batch: &[u8], codec: Codec, body: &[u8]) -> Vec<u8> {
    let mut bytes = [&batch[..strandline_record::HEADER_LEN], body].concat();
    let length = (bytes.len() - strandline_record::LOG_OVERHEAD) as i32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[22] = (bytes[22] & !7) | codec.id();
    bytes
}

fn config(corpus: &mut Corpus) {
    let files = corpus.entry("config").or_default();
    let none: [(&str, &str); 0] = [];
    let broker = Arc::new(ConfigValues::broker(none).unwrap().0);
    let topic = ConfigValues::topic("t", broker.clone(), none).unwrap();
    for (name, values) in [("broker", &*broker), ("topic", &topic)] {
        // Write all keys with their defaults, 24 per file. A single large file would be slow to mutate.
        let lines: Vec<_> = values
            .describe_all()
            .into_iter()
            .filter_map(|described| Some(format!("{}={}\n", described.def.name, described.value?)))
            .collect();
        for (at, lines) in lines.chunks(24).enumerate() {
            // The first byte selects the config scope.
            files.insert(format!("{name}-{at}"), format!("{}{}", &name[..1], lines.concat()).into_bytes());
        }
    }
    for (name, scope) in
        [("producer", ConfigScope::Producer), ("consumer", ConfigScope::Consumer), ("admin", ConfigScope::Admin)]
    {
        let lines = all(scope).filter(|def| def.name.len() % 5 == 0);
        let text: String = lines.filter_map(|def| Some(format!("{}={}\n", def.name, def.default_text()?))).collect();
        files.insert(name.to_owned(), format!("{}{text}", &name[..1]).into_bytes());
    }
    let texts = [
        ("listeners", "blisteners=PLAINTEXT://127.0.0.1:9092,CLIENT://[::1]:0\nadvertised.listeners=PLAINTEXT://a:1\n"),
        (
            "shapes",
            "t# a comment\n! another\na b\nc: d\ne = f \\\n   g\\t\\u0041\\uD83D\\uDE00\\z\r\n\nretention.ms=-1\n",
        ),
        (
            "topic-values",
            "tcleanup.policy=compact,delete\nretention.bytes=1048576\nsegment.ms=1\ncompression.type=zstd\n",
        ),
    ];
    files.extend(texts.map(|(name, text)| (name.to_owned(), text.as_bytes().to_vec())));
}

/// Returns the seeds for the `json` target. See that target for the meaning of the four leading bytes.
fn json() -> BTreeMap<String, Vec<u8>> {
    let flights =
        ["{\"a\":1,\"b\":\"EWR\"}", "{\"a\":2.5,\"b\":null,\"c\":[1,2]}", "{\"c\":{\"d\":true}}", "{}", "[1]", "{"];
    let times = ["{\"a\":\"2013-01-01T05:00:00Z\"}", "{\"a\":\"2013-01-01T05:00:00+01:00\"}", "{\"a\":1357016400000}"];
    let numbers = ["{\"a\":1}", "{\"a\":-1.25}", "{\"a\":\"12345.678\"}", "{\"a\":1e300}", "{\"a\":null} "];
    let nested =
        ["{\"a\":{\"b\":1,\"c\":\"\\u0041\\ud83d\\ude00\"}}", "{\"a\":[{\"b\":1,\"c\":\"x\"},null]}", "{\"a\":[]}"];
    let seed = |front: [u8; 4], values: &[&str]| {
        let value = |value: &&str| [&[value.len() as u8], value.as_bytes()].concat();
        // End with a null value.
        [front.to_vec(), values.iter().flat_map(value).collect(), vec![255]].concat()
    };
    let mut seeds = BTreeMap::new();
    for (name, schema, values) in
        [("inferred", 0, &flights[..]), ("decimals", 5, &numbers), ("timestamps", 4, &times), ("nested", 8, &nested)]
    {
        seeds.insert(name.to_owned(), seed([schema, schema, 1, schema * 7], values));
    }
    seeds
}

/// The seeds for the `text` target.
const TEXTS: [(&str, &str); 4] = [
    ("nested", r#"{"a":[1,-2.5e-7,{"b":null}],"c":true}"#),
    ("lenient", "[NaN, -Infinity, 007,]"),
    ("string", r#""a\n\u00e9\ud83d\ude00\ud83d""#),
    ("double", "0.33333333333333331483"),
];

/// Checks that a `json` seed consists of complete values.
fn is_json(mut bytes: &[u8]) -> Result<(), String> {
    bytes = bytes.get(4..).ok_or("it has no values")?;
    while let Some((length, rest)) = bytes.split_first() {
        let length = if *length == 255 { 0 } else { usize::from(*length) };
        bytes = rest.get(length..).ok_or("its last value is cut")?;
    }
    Ok(())
}

fn seeds() -> Corpus {
    let mut corpus = Corpus::new();
    ApiKey::ALL.iter().for_each(|api| for_api(*api, Messages(&mut corpus)));
    record(&mut corpus);
    config(&mut corpus);
    corpus.insert("file", log_files::files());
    corpus.insert("partition", log_files::partitions());
    let streams = streams::streams(&corpus["request"]);
    corpus.insert("broker", streams);
    corpus.insert("json", json());
    corpus.insert("text", TEXTS.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())).collect());
    // This target has no generated seeds: all of its inputs were found by fuzzing.
    corpus.insert("table", BTreeMap::new());
    corpus
}

/// Decodes a request body in the given version.
struct ReadRequest(Bytes, i16);

impl ForRequest for ReadRequest {
    type Output = Result<(), String>;

    fn run<R: Request>(self) -> Self::Output {
        R::from_bytes(self.0, self.1).map(drop).map_err(|error| error.to_string())
    }
}

/// Decodes a response frame in the given version.
struct ReadResponse(Bytes, i16);

impl ForRequest for ReadResponse {
    type Output = Result<(), String>;

    fn run<R: Request>(self) -> Self::Output {
        decode_response::<R>(self.0, self.1).map(drop).map_err(|error| error.to_string())
    }
}

/// Checks that a generated seed passes its target's initial validation.
fn check_seed(target: &str, bytes: &[u8]) -> Result<(), String> {
    match target {
        "request" => {
            let bytes = Bytes::copy_from_slice(bytes);
            let (header, mut decoder) = decode_request_header(bytes).map_err(|error| error.to_string())?;
            for_api(header.api_key, ReadRequest(decoder.rest(), header.api_version))?;
        }
        "response" => {
            let key = ApiKey::from_i16(i16::from_be_bytes([bytes[0], bytes[1]])).ok_or("there is no such API")?;
            for_api(key, ReadResponse(Bytes::copy_from_slice(&bytes[3..]), i16::from(bytes[2])))?;
        }
        "record" => {
            for batch in batches(bytes) {
                let batch = batch.map_err(|error| error.to_string())?;
                batch.validate(1 << 20, &mut Vec::new()).map_err(|error| error.to_string())?;
            }
        }
        "config" => drop(properties::parse(&String::from_utf8_lossy(&bytes[1..])).map_err(|error| error.to_string())?),
        "broker" => streams::is_stream(bytes)?,
        "file" => log_files::is_file(bytes)?,
        "partition" => log_files::is_partition(bytes)?,
        "json" => is_json(bytes)?,
        "text" => {
            strandline_json::check(bytes, strandline_json::Strictness::Lenient).map_err(|error| error.to_string())?
        }
        _ => return Err("there is no such target".to_owned()),
    }
    Ok(())
}

#[test]
fn every_api_has_request_and_response_seeds() {
    for target in ["request", "response"] {
        let seed_names = std::fs::read_dir(root().join(target)).unwrap();
        let seed_names: Vec<String> =
            seed_names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        for api in ApiKey::ALL {
            let is_seed_for_api = |name: &String| name.starts_with(&format!("{api}-v"));
            assert!(seed_names.iter().any(is_seed_for_api), "{api} has no seed of a {target}: make corpus");
        }
    }
}

#[test]
fn every_stored_seed_still_parses() {
    if std::env::var("STRANDLINE_CORPUS").is_ok_and(|word| word == "write") {
        write();
    }
    let mut files = 0;
    let mut total = 0;
    for target in seeds().keys() {
        let dir = root().join(target);
        let mut kept = 0;
        for entry in std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
            let path = entry.unwrap().path();
            let bytes = std::fs::read(&path).unwrap();
            (files, total, kept) = (files + 1, total + bytes.len(), kept + 1);
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if !name.starts_with("found-") {
                check_seed(target, &bytes).unwrap_or_else(|error| panic!("{target}/{name}: {error}"));
            }
        }
        assert!(kept >= 4, "{target} has {kept} seeds");
    }
    assert!(
        files <= 100 + 4 * ApiKey::ALL.len() && total <= 400 << 10,
        "{files} files, {total} bytes: a corpus is kept small"
    );
}

fn write() {
    for (target, seeds) in seeds() {
        let dir = root().join(target);
        std::fs::create_dir_all(&dir).unwrap();
        for entry in std::fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            if !path.file_name().unwrap().to_string_lossy().starts_with("found-") {
                std::fs::remove_file(path).unwrap();
            }
        }
        for (name, bytes) in seeds {
            std::fs::write(dir.join(name), bytes).unwrap();
        }
    }
}
