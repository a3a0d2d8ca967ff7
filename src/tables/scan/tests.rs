//! Tests that compare scanned tables with the records they came from.

mod column_requests;
mod model;
mod tables;
mod widening;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema};
use proptest::prelude::*;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::fs::memory::MemoryFs;
use strandline_log::{FileCache, Log, LogConfig, LogOptions};
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields, Codec, Compression, EndTxnMarker, Header};

use super::scan::ScanBound;
use super::schema::DecodeErrorPolicy;
use super::source::LocalPartition;
use super::*;

const NOW: i64 = 1_700_000_000_000;

/// A record as a row of a table.
#[derive(Debug, Clone, PartialEq)]
struct Row {
    partition: i32,
    offset: Offset,
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

fn new_log(partition: i32) -> Log {
    let config =
        LogConfig { segment_bytes: 4096, index_interval_bytes: 256, retention_ms: None, ..LogConfig::default() };
    let options = LogOptions {
        partition: TopicPartition::new("t", partition),
        dir: format!("/t-{partition}").into(),
        config,
        file_cache: FileCache::new(Arc::new(MemoryFs::new()), 64),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean: false,
        now: NOW,
    };
    Log::open(options).unwrap().0
}

/// Appends rows as one record batch. The log assigns the offsets.
fn append(log: &mut Log, rows: &[Row], codec: Codec) {
    let mut builder = BatchBuilder::new(BatchOptions { compression: Compression::new(codec), ..Default::default() });
    for row in rows {
        let headers = row.headers.iter().map(|(key, value)| Header { key: key.as_bytes(), value: value.as_deref() });
        builder.append(row.timestamp, row.key.as_deref(), row.value.as_deref(), headers);
    }
    log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
}

fn row(offset: Offset, value: &[u8]) -> Row {
    Row { partition: 0, offset, timestamp: NOW, key: None, value: Some(value.to_vec()), headers: Vec::new() }
}

fn source(logs: &[Log]) -> source::SharedScanSource {
    let partitions = logs.iter().map(|log| {
        let local = LocalPartition { reader: log.reader(), end: log.log_end_offset() };
        (log.partition().partition, local)
    });
    Arc::new(LocalLogSource::new("t", partitions.collect()))
}

fn scan(logs: &[Log], options: ScanOptions) -> TopicScan {
    TopicScan::new(source(logs), options).unwrap()
}

fn batches(scan: &TopicScan) -> Vec<RecordBatch> {
    let mut reader = scan.reader();
    std::iter::from_fn(|| reader.next_batch().unwrap()).collect()
}

/// Returns the cells of a binary or string column, whatever its memory layout.
fn cells(batch: &RecordBatch, name: &str) -> Vec<Option<Vec<u8>>> {
    let column = batch.column_by_name(name).unwrap();
    let column = arrow_cast::cast(column, &DataType::LargeBinary).unwrap();
    let column = column.as_binary::<i64>();
    (0..column.len()).map(|row| column.is_valid(row).then(|| column.value(row).to_vec())).collect()
}

fn rows(scan: &TopicScan) -> Vec<Row> {
    let mut rows = Vec::new();
    for batch in batches(scan) {
        let partitions = batch.column_by_name("partition").unwrap().as_primitive::<Int32Type>();
        let offsets = batch.column_by_name("offset").unwrap().as_primitive::<Int64Type>();
        let times = batch.column_by_name("timestamp").unwrap().as_primitive::<TimestampMillisecondType>();
        let keys = cells(&batch, "key");
        let values = cells(&batch, "value");
        let headers = batch.column_by_name("headers").unwrap().as_list::<i32>();
        for index in 0..batch.num_rows() {
            let list = headers.value(index);
            let pairs = list.as_struct();
            let names = pairs.column(0).as_string::<i32>();
            let bytes = pairs.column(1).as_binary::<i32>();
            let pair = |at: usize| (names.value(at).to_owned(), bytes.is_valid(at).then(|| bytes.value(at).to_vec()));
            rows.push(Row {
                partition: partitions.value(index),
                offset: offsets.value(index),
                timestamp: if times.is_valid(index) { times.value(index) } else { -1 },
                key: keys[index].clone(),
                value: values[index].clone(),
                headers: (0..pairs.len()).map(pair).collect(),
            });
        }
    }
    rows
}

fn any_bytes() -> impl Strategy<Value = Option<Vec<u8>>> {
    prop::option::of(prop::collection::vec(any::<u8>(), 0..40))
}

fn any_row() -> impl Strategy<Value = Row> {
    let headers = prop::collection::vec(("[a-c]{0,2}", any_bytes()), 0..3);
    (prop::sample::select(vec![-1, 0, NOW]), any_bytes(), any_bytes(), headers)
        .prop_map(|(timestamp, key, value, headers)| Row { partition: 0, offset: 0, timestamp, key, value, headers })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn scan_returns_every_record_for_each_codec_and_layout(
        logs in prop::collection::vec(
            prop::collection::vec((prop::collection::vec(any_row(), 1..9), prop::sample::select(&Codec::ALL[..])), 0..12),
            1..4,
        ),
        start in 0i64..40, end in 0i64..60, batch_rows in 1usize..50, parts in 1usize..5,
    ) {
        let mut made = Vec::new();
        let mut expected = Vec::new();
        for (partition, appends) in logs.into_iter().enumerate() {
            let mut log = new_log(partition as i32);
            for (mut rows, codec) in appends {
                let first = log.log_end_offset();
                append(&mut log, &rows, codec);
                for (index, row) in rows.iter_mut().enumerate() {
                    (row.partition, row.offset) = (partition as i32, first + index as i64);
                }
                expected.extend(rows.into_iter().filter(|row| (start..end).contains(&row.offset)));
            }
            made.push(log);
        }
        for binary in [Binary::View, Binary::Large, Binary::Small] {
            let scan_schema = ScanSchema { binary, ..ScanSchema::default() };
            let start = ScanBound::Offset(start);
            let end = ScanBound::Offset(end);
            let scan = scan(&made, ScanOptions { start, end, scan_schema, batch_rows, ..ScanOptions::default() });
            prop_assert_eq!(&rows(&scan), &expected);
            prop_assert_eq!(scan.count().unwrap(), expected.len() as u64);
            prop_assert!(batches(&scan).iter().all(|batch| batch.num_rows() <= batch_rows && batch.num_rows() > 0));
            let split: Vec<Row> = scan.splits(parts).unwrap().iter().flat_map(rows).collect();
            prop_assert_eq!(&split, &expected);
        }
    }
}

#[test]
fn scan_of_mapped_segment_is_zero_copy() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions {
        partition: TopicPartition::new("t", 0),
        dir: dir.path().join("t-0"),
        config: LogConfig::default(),
        file_cache: FileCache::new(strandline_log::fs::RealFs::shared(), 64),
        recovery_point: 0,
        log_start_offset: 0,
        cleaned_to: 0,
        was_clean: false,
        now: NOW,
    };
    let mut log = Log::open(options).unwrap().0;
    append(&mut log, &[row(0, b"a value that is longer than a view"), row(1, b"short")], Codec::None);
    let mapped = log.reader().read(0, usize::MAX, i64::MAX, true).unwrap().records;
    let logs = [log];
    let [batch] = batches(&scan(&logs, ScanOptions::default())).try_into().unwrap();
    let values = batch.column_by_name("value").unwrap().as_binary_view();
    let [block] = &values.data_buffers()[..] else { panic!("one block is enough") };
    assert_eq!((block.as_ptr(), block.len()), (mapped.as_ptr(), mapped.len()));
    // The array outlives the log.
    drop(logs);
    dir.close().unwrap();
    assert_eq!(values.value(0), b"a value that is longer than a view");
}

#[test]
fn scan_selects_renames_and_decodes_columns() {
    let mut log = new_log(0);
    let typed =
        |offset, key: i64, value: &str| Row { key: Some(key.to_be_bytes().into()), ..row(offset, value.as_bytes()) };
    append(&mut log, &[typed(0, -7, "na\u{ef}ve, and longer than a view"), typed(1, i64::MAX, "")], Codec::Zstd);
    let scan_schema = ScanSchema {
        columns: vec![("text".to_owned(), ScanColumn::Value), ("id".to_owned(), ScanColumn::Key)],
        key: PrimitiveSerdeFormat::Int64,
        value: PrimitiveSerdeFormat::Utf8,
        ..ScanSchema::default()
    };
    let scan = scan(&[log], ScanOptions { scan_schema, ..ScanOptions::default() });
    let [batch] = batches(&scan).try_into().unwrap();
    assert_eq!(
        batch.column(0).as_string_view().iter().flatten().collect::<Vec<_>>(),
        ["na\u{ef}ve, and longer than a view", ""]
    );
    assert_eq!(batch.column(1).as_primitive::<Int64Type>().values(), &[-7, i64::MAX]);
    assert_eq!(batch.schema(), scan.schema());
}

#[test]
fn undecodable_values_fail_or_become_null_per_error_policy() {
    for binary in [Binary::View, Binary::Large, Binary::Small] {
        let mut log = new_log(0);
        let bad = [&[0xff; 20][..], b"\xffx"].map(|value| row(0, value));
        append(&mut log, &[row(0, b"fine, and longer than a view"), bad[0].clone(), bad[1].clone()], Codec::None);
        let scan_schema = ScanSchema { value: PrimitiveSerdeFormat::Utf8, binary, ..ScanSchema::default() };
        let logs = [log];
        let raise = scan(&logs, ScanOptions { scan_schema: scan_schema.clone(), ..ScanOptions::default() });
        let mut reader = raise.reader();
        assert_eq!(reader.next_batch().unwrap().unwrap().num_rows(), 1, "the good rows come first");
        let error = reader.next_batch().unwrap_err().to_string();
        assert_eq!(error, "the value of the record at offset 1 of t-0 is not text: its bytes are not UTF-8");
        assert!(reader.next_batch().unwrap().is_none(), "nothing follows an error");
        let scan_schema = ScanSchema { on_error: DecodeErrorPolicy::Null, ..scan_schema };
        let found = rows(&raise.with_shape(scan_schema).unwrap());
        let values: Vec<_> = found.into_iter().map(|row| row.value).collect();
        assert_eq!(values, [Some(b"fine, and longer than a view".to_vec()), None, None]);
    }
    let mut log = new_log(0);
    append(&mut log, &[row(0, &[0; 8]), row(1, &[0; 7])], Codec::None);
    let scan_schema = ScanSchema { value: PrimitiveSerdeFormat::Float64, ..ScanSchema::default() };
    let error =
        scan(&[log], ScanOptions { scan_schema, ..ScanOptions::default() }).reader().nth(1).unwrap().unwrap_err();
    assert_eq!(
        error.to_string(),
        "External error: the value of the record at offset 1 of t-0 is not float64: it must be 8 bytes long"
    );
}

#[test]
fn json_values_become_columns() {
    let mut log = new_log(0);
    let values = [&b"{\"n\": 1, \"s\": {\"t\": \"x\"}}"[..], b"{\"n\": ", b"{\"offset\": 7, \"n\": 3}"];
    append(&mut log, &values.map(|value| row(0, value)), Codec::Gzip);
    append(&mut log, &[Row { value: None, ..row(3, b"") }], Codec::None);
    let logs = [log];
    let plain = scan(&logs, ScanOptions::default());
    let schema = plain.infer_json(10).unwrap();
    let names: Vec<_> = schema.fields().iter().map(|field| field.name().as_str()).collect();
    assert_eq!(names, ["n", "s", "offset"]);
    let scan_schema =
        ScanSchema { json: Some(Arc::new(schema)), on_error: DecodeErrorPolicy::Column, ..ScanSchema::default() };
    let chosen = |pairs: &[(&str, &str)]| {
        let pairs: Vec<_> = pairs.iter().map(|(name, shown)| ((*name).to_owned(), (*shown).to_owned())).collect();
        scan_schema.clone().choose(Some(&pairs))
    };
    let names = |scan_schema: ScanSchema| scan_schema.columns.into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    let all = ["partition", "record:offset", "timestamp", "key", "n", "s", "offset", "headers", "error"];
    assert_eq!(names(scan_schema.clone().choose(None).unwrap()), all);
    assert_eq!(names(chosen(&[("value", "value")]).unwrap()), ["n", "s", "offset", "error"]);
    let scan_schema = chosen(&[("offset", "record:offset"), ("n", "n"), ("inner", "offset")]).unwrap();
    let [batch] = batches(&plain.with_shape(scan_schema).unwrap()).try_into().unwrap();
    let numbers =
        |name: &str| batch.column_by_name(name).unwrap().as_primitive::<Int64Type>().iter().collect::<Vec<_>>();
    assert_eq!(numbers("offset"), [Some(0), Some(1), Some(2), Some(3)]);
    assert_eq!((numbers("n"), numbers("inner")), (vec![Some(1), None, Some(3), None], vec![None, None, Some(7), None]));
    let errors = batch.column_by_name("error").unwrap().as_struct();
    assert_eq!((0..4).filter(|row| errors.is_valid(*row)).collect::<Vec<_>>(), [1]);
    assert_eq!(errors.column(1).as_binary::<i32>().value(1), b"{\"n\": ");
    assert_eq!(errors.column(2).as_string::<i32>().value(1), "it is incomplete");
    let raise = ScanSchema { on_error: DecodeErrorPolicy::Raise, ..chosen(&[("n", "n")]).unwrap() };
    let raise = ScanSchema { columns: raise.columns[..1].to_vec(), ..raise };
    let mut reader = plain.with_shape(raise).unwrap().reader();
    assert_eq!(reader.next_batch().unwrap().unwrap().num_rows(), 1);
    let error = reader.next_batch().unwrap_err().to_string();
    assert_eq!(error, "the value of the record at offset 1 of t-0 is not json: it is incomplete");
}

#[test]
fn infer_json_falls_back_to_whole_topic_without_json_objects() {
    let schema = |values: &[Option<&[u8]>], start| {
        let mut log = new_log(0);
        for (offset, value) in values.iter().enumerate() {
            append(&mut log, &[Row { value: value.map(<[u8]>::to_vec), ..row(offset as i64, b"") }], Codec::None);
        }
        let options = ScanOptions { start: ScanBound::Offset(start), ..ScanOptions::default() };
        let schema = scan(&[log], options).infer_json(10);
        schema.map(|schema| schema.fields().iter().map(|field| field.to_string()).collect::<Vec<_>>())
    };
    let km = vec![Field::new("km", DataType::Float64, true).to_string()];
    assert_eq!(schema(&[Some(b"{\"km\":2.5}")], 1).unwrap(), km);
    // A tombstone and a JSON null are valid rows, but contribute no fields.
    assert_eq!(schema(&[Some(b"{\"km\":2.5}"), None, Some(b"null")], 1).unwrap(), km);
    for values in [&[][..], &[None, Some(&b"null"[..])]] {
        assert_eq!(schema(values, 0).unwrap(), Vec::<String>::new());
    }
    let error = schema(&[None, Some(b"\0\0\0\0\x07\x06Ann")], 0).unwrap_err().to_string();
    let expected = "no record is a JSON object with fields: the value of the record at offset 1 of t-0 is not json: \
                it is Avro in schema registry format (schema id 7)";
    assert!(error.contains(expected), "{error}");
    // With an empty inferred schema, any requested name is accepted as a field.
    let wanted = ["offset", "km", "value.key"].map(|name| (name.to_owned(), name.to_owned()));
    let inferred = schema::SchemaOrigin::Fields;
    let scan_schema = ScanSchema { json: Some(Arc::new(Schema::empty())), inferred, ..ScanSchema::default() };
    let scan_schema = scan_schema.choose(Some(&wanted)).unwrap();
    assert_eq!(scan_schema.schema().field(2), &Field::new("value.key", DataType::Utf8, true));
}

#[test]
fn widened_scan_fits_records_missed_by_the_sample() {
    let mut log = new_log(0);
    let rows = |values: &[&str]| values.iter().map(|value| row(0, value.as_bytes())).collect::<Vec<_>>();
    let early = vec!["{\"n\":1,\"late\":null,\"inner\":{}}"; 50];
    (0..4).for_each(|_| append(&mut log, &rows(&early), Codec::None));
    append(&mut log, &rows(&["{\"n\":1.5,\"late\":7,\"inner\":{\"x\":1},\"offset\":\"A7\"}"]), Codec::None);
    (0..8).for_each(|_| append(&mut log, &rows(&early), Codec::None));
    let plain = scan(&[log], ScanOptions::default());
    let json = Some(Arc::new(plain.infer_json(30).unwrap()));
    let scan_schema = ScanSchema { json, inferred: schema::SchemaOrigin::Fields, ..ScanSchema::default() };
    let sampled = plain.with_shape(scan_schema.choose(None).unwrap()).unwrap();
    let types = |scan: &TopicScan| {
        let schema = scan.schema();
        let fields = schema.fields().iter().skip(4).map(|f| format!("{}: {}", f.name(), f.data_type()));
        fields.collect::<Vec<_>>().join(", ").split(", headers").next().unwrap().to_owned()
    };
    // A reader that cannot restart reads an all-null field as text, which can hold any value.
    assert_eq!(types(&sampled), "n: Int64, late: Utf8, inner: Struct()");
    let mut reader = sampled.reader();
    assert_eq!(reader.next_batch().unwrap().unwrap().num_rows(), 200);
    let expected = "the record at offset 200 of t-0 has n = 1.5, which is not int64: its type was inferred from other records, so \
         pass a schema that covers all values";
    assert_eq!(reader.next_batch().unwrap_err().to_string(), expected);
    assert_eq!(reader.notices().left_out, BTreeMap::from([("inner.x".to_owned(), 1), ("offset".to_owned(), 1)]));
    assert!(matches!(sampled.reader_of_all().next_batch(), Err(ScanError::Outgrown)));
    let whole = sampled.widened().unwrap();
    assert_eq!(types(&whole), "n: Float64, late: Int64, inner: Struct(\"x\": Int64), offset: Utf8");
    assert_eq!(batches(&whole).iter().map(RecordBatch::num_rows).sum::<usize>(), 601);
    // If columns were chosen, only their types are widened, and rows after a limit are ignored.
    let chosen =
        sampled.with_shape(sampled.scan_schema().clone().choose(Some(&[("n".into(), "n".into())])).unwrap()).unwrap();
    assert_eq!(chosen.widened().unwrap().schema().fields().len(), 1);
    assert_eq!(sampled.with_limit(200).reader_of_all().next_batch().unwrap().unwrap().num_rows(), 200);
}

#[test]
fn reader_in_casts_to_requested_schema_or_rejects_it() {
    let mut log = new_log(0);
    append(&mut log, &[row(0, b"a value that is longer than a view")], Codec::None);
    let scan_schema = ScanSchema {
        columns: vec![("offset".into(), ScanColumn::Offset), ("value".into(), ScanColumn::Value)],
        ..ScanSchema::default()
    };
    let scan = scan(&[log], ScanOptions { scan_schema, ..ScanOptions::default() });
    let wanted =
        |offset, value| Schema::new(vec![Field::new("offset", offset, true), Field::new("value", value, true)]);
    for value in
        [DataType::BinaryView, DataType::LargeBinary, DataType::Binary, DataType::Utf8View, DataType::LargeUtf8]
    {
        let mut reader = scan.reader_in(&wanted(DataType::Int32, value.clone())).unwrap();
        let batch = reader.next_batch().unwrap().unwrap();
        assert_eq!((batch.column(0).data_type(), batch.column(1).data_type()), (&DataType::Int32, &value));
        assert_eq!(cells(&batch, "value"), [Some(b"a value that is longer than a view".to_vec())]);
    }
    let list = DataType::List(Arc::new(Field::new("item", DataType::Date32, true)));
    let error = scan.reader_in(&wanted(DataType::Int64, list)).err().unwrap().to_string();
    assert!(
        error.starts_with("column \"value\" is LargeBinary: it cannot be read as")
            || error.contains("cannot be read as"),
        "{error}"
    );
    let error = scan.reader_in(&Schema::empty()).err().unwrap().to_string();
    assert_eq!(
        error,
        r#"the requested schema has the columns []: it must have those of the scan, ["offset", "value"]"#
    );
}

#[test]
fn scan_ignores_later_appends_and_reports_deleted_records() {
    let mut log = new_log(0);
    for n in 0..40 {
        append(&mut log, &[row(n, &[b'x'; 400])], Codec::None);
    }
    let mut logs = [log];
    let taken = scan(&logs, ScanOptions::default());
    append(&mut logs[0], &[row(40, b"later")], Codec::None);
    assert_eq!(rows(&taken).len(), 40);
    let mut reader = taken.reader();
    let kept = reader.next_batch().unwrap().unwrap();
    assert!(logs[0].delete_records(10));
    let error = taken.reader().next_batch().unwrap_err().to_string();
    let expected =
        "retention, compaction or DeleteRecords deleted records 0 to 10 of t-0 before they were read: start a new scan";
    assert_eq!(error, expected);
    assert_eq!(taken.within(&[PartitionOffsetRange { partition: 0, start: 10, end: 99 }]).count().unwrap(), 30);
    assert_eq!(cells(&kept, "value")[0].as_deref(), Some(&[b'x'; 400][..]));
}

#[test]
fn offset_and_time_bounds_are_clamped_to_the_log() {
    let mut log = new_log(0);
    for n in 0..10 {
        append(&mut log, &[Row { timestamp: NOW + n * 10, ..row(n, b"x") }], Codec::None);
    }
    let logs = [log];
    let range = |start, end| {
        let scan = scan(&logs, ScanOptions { start, end, ..ScanOptions::default() });
        (scan.ranges()[0].start, scan.ranges()[0].end)
    };
    use ScanBound::{Earliest, Latest, Offset, Offsets, Time};
    assert_eq!(range(Earliest, Latest), (0, 10));
    assert_eq!(range(Offset(3), Offset(7)), (3, 7));
    assert_eq!(range(Offset(-3), Offset(70)), (0, 10));
    assert_eq!(range(Offset(7), Offset(3)), (3, 3));
    assert_eq!(range(Time(NOW + 11), Time(NOW + 50)), (2, 5));
    assert_eq!(range(Time(NOW + 1000), Latest), (10, 10));
    assert_eq!(range(Offsets(BTreeMap::new()), Offsets(BTreeMap::from([(0, 4)]))), (0, 4));
    let wrong = ScanOptions { start: Offsets(BTreeMap::from([(5, 4)])), ..ScanOptions::default() };
    assert_eq!(
        TopicScan::new(source(&logs), wrong).unwrap_err().to_string(),
        "there is an offset for partition 5, which this scan does not read"
    );
    let wrong = ScanOptions { partitions: Some(vec![1]), ..ScanOptions::default() };
    assert_eq!(TopicScan::new(source(&logs), wrong).unwrap_err().to_string(), "topic t has no partition 1: it has 1");
}

#[test]
fn read_committed_excludes_aborted_records() {
    let mut log = new_log(0);
    let mut sequence = 0;
    let mut transaction = |log: &mut Log, value: &str, committed: Option<bool>| {
        let producer = BatchProducerFields { id: 7, epoch: 0, base_sequence: sequence };
        sequence += 1;
        let mut builder = BatchBuilder::new(BatchOptions { producer, transactional: true, ..Default::default() });
        builder.append(NOW, None, Some(value.as_bytes()), std::iter::empty());
        log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
        if let Some(committed) = committed {
            let marker = EndTxnMarker { committed, coordinator_epoch: 0 }.build(NOW, 7, 0).unwrap();
            log.append(marker, 0, strandline_log::AppendOrigin::Coordinator, NOW).unwrap();
        }
    };
    transaction(&mut log, "kept", Some(true));
    transaction(&mut log, "aborted", Some(false));
    transaction(&mut log, "open", None);
    let logs = [log];
    let values = |read_committed| {
        let scan = scan(&logs, ScanOptions { read_committed, ..ScanOptions::default() });
        let values: Vec<_> =
            rows(&scan).into_iter().map(|row| String::from_utf8(row.value.unwrap()).unwrap()).collect();
        assert_eq!(scan.count().unwrap(), values.len() as u64);
        values
    };
    assert_eq!(values(false), ["kept", "aborted", "open"]);
    assert_eq!(values(true), ["kept"]);
}

#[test]
fn scan_stops_at_limit_and_handles_empty_topic() {
    let mut log = new_log(0);
    append(&mut log, &(0..9).map(|n| row(n, b"x")).collect::<Vec<_>>(), Codec::None);
    let scan9 = scan(&[log], ScanOptions { limit: Some(4), batch_rows: 3, ..ScanOptions::default() });
    assert_eq!(batches(&scan9).iter().map(RecordBatch::num_rows).collect::<Vec<_>>(), [3, 1]);
    assert_eq!((scan9.count().unwrap(), scan9.with_limit(9).count().unwrap()), (4, 4));
    assert!(scan9.splits(2).is_err());
    let empty = scan(&[new_log(0)], ScanOptions::default());
    assert_eq!((batches(&empty).len(), empty.count().unwrap()), (0, 0));
    assert_eq!(empty.splits(3).unwrap().len(), 1);
}

#[test]
fn splits_are_balanced_and_round_trip_through_specs() {
    let logs = [3, 0, 8].map(|count| {
        let mut log = new_log(0);
        (0..count).for_each(|n| append(&mut log, &[row(n, b"x")], Codec::None));
        log
    });
    let partitions = logs.iter().enumerate().map(|(partition, log)| {
        let local = LocalPartition { reader: log.reader(), end: log.log_end_offset() };
        (partition as i32, local)
    });
    let source: source::SharedScanSource = Arc::new(LocalLogSource::new("t", partitions.collect()));
    let whole = TopicScan::new(source.clone(), ScanOptions { batch_rows: 2, ..ScanOptions::default() }).unwrap();
    let sizes = |parts: &[TopicScan]| parts.iter().map(|part| part.count().unwrap()).collect::<Vec<_>>();
    assert_eq!(sizes(&whole.splits(3).unwrap()), [3, 4, 4]);
    assert_eq!(sizes(&whole.splits(99).unwrap()), [1; 11]);
    assert_eq!(whole.splits(0).unwrap_err().to_string(), "the number of parts is 0: it must be at least 1");
    let second = &whole.splits(3).unwrap()[1];
    let again = TopicScan::from_parts(source.clone(), second.parts()).unwrap();
    assert_eq!((again.parts(), rows(&again)), (second.parts(), rows(second)));
    let range = PartitionOffsetRange { partition: 0, start: 2, end: 1 };
    let wrong = TopicScanSpec { ranges: vec![range], ..second.parts() };
    assert_eq!(
        TopicScan::from_parts(source, wrong).unwrap_err().to_string(),
        "the offsets of partition 0 are 2 to 1: they must be non-negative and ascending"
    );
}
