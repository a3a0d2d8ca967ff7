//! Benchmarks for table conversions: log to Arrow (as bytes and as JSON), Arrow to Parquet, and Arrow rows to records.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use divan::Bencher;
use divan::counter::ItemsCount;
use strandline_iceberg::data::DataWriter;
use strandline_iceberg::metadata::Partitioning;
use strandline_iceberg::schema::{Field, FieldIdAllocator, Schema, Type};
use strandline_record::{BatchBuilder, BatchOptions};
use strandline_scan::plan::KeyOrValueColumnMapping;
use strandline_scan::source::LocalPartition;
use strandline_scan::{
    ArrowProduceOptions, ArrowProducePlan, Binary, LocalLogSource, ScanOptions, ScanSchema, TopicScan,
};
use tempfile::TempDir;

use crate::log::{NOW, open};

const ROWS: usize = 100_000;

/// Returns a log in which each record is one flight, about 235 bytes of JSON.
fn flights() -> (TempDir, Arc<LocalLogSource>) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path());
    for first in (0..ROWS).step_by(500) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for flight in first..first + 500 {
            let value = format!(
                "{{\"year\":2013,\"month\":1,\"day\":1,\"dep_time\":517,\"dep_delay\":{}.5,\"arr_delay\":11.0,\
                 \"carrier\":\"UA\",\"flight\":{flight},\"tailnum\":\"N14228\",\"origin\":\"EWR\",\"dest\":\"IAH\",\
                 \"air_time\":227.0,\"distance\":1400,\"hour\":5,\"minute\":15,\"time_hour\":\"2013-01-01T05:00:00Z\"}}",
                flight % 40
            );
            builder.append(NOW, None, Some(value.as_bytes()), std::iter::empty());
        }
        log.append_as_leader(builder.build().unwrap(), 0, NOW).unwrap();
    }
    let partition = LocalPartition { end: log.log_end_offset(), reader: log.reader() };
    (dir, Arc::new(LocalLogSource::new("flights", BTreeMap::from([(0, partition)]))))
}

fn read(scan: &TopicScan) -> usize {
    let mut reader = scan.reader();
    let mut rows = 0;
    while let Some(batch) = reader.next_batch().unwrap() {
        rows += batch.num_rows();
    }
    rows
}

#[divan::bench]
fn scan_to_views(bencher: Bencher) {
    let (_dir, source) = flights();
    let scan = TopicScan::new(source, ScanOptions::default()).unwrap();
    bencher.counter(ItemsCount::new(ROWS)).bench_local(|| assert_eq!(read(&scan), ROWS));
}

/// Returns a scan with one column per JSON field.
fn scan_of_fields(source: Arc<LocalLogSource>) -> TopicScan {
    let scan = TopicScan::new(source, ScanOptions::default()).unwrap();
    let json = Some(Arc::new(scan.infer_json(1000).unwrap()));
    scan.with_shape(ScanSchema { json, binary: Binary::Small, ..ScanSchema::default() }.choose(None).unwrap()).unwrap()
}

#[divan::bench]
fn scan_json_to_columns(bencher: Bencher) {
    let (_dir, source) = flights();
    let scan = scan_of_fields(source);
    bencher.counter(ItemsCount::new(ROWS)).bench_local(|| assert_eq!(read(&scan), ROWS));
}

/// Writes the columns to a Parquet data file, as the Iceberg sink does.
#[divan::bench]
fn columns_to_a_data_file(bencher: Bencher) {
    let (_dir, source) = flights();
    let batches: Vec<RecordBatch> = scan_of_fields(source).reader().map(Result::unwrap).collect();
    let mut ids = FieldIdAllocator { last: 0 };
    let columns = batches[0].schema();
    let fields = columns.fields().iter().map(|field| {
        let kind = Type::of_arrow(field.data_type(), &mut ids);
        Field { id: ids.take(), name: field.name().clone(), required: false, kind }
    });
    let schema = Schema { id: 0, fields: fields.collect() };
    bencher.counter(ItemsCount::new(ROWS)).bench_local(|| {
        let mut writer = DataWriter::new(schema.clone(), Partitioning::None, 64 << 20);
        for batch in &batches {
            let ids = schema.fields.iter().map(|field| field.id);
            writer.write(&ids.zip(batch.columns().iter().cloned()).collect(), batch.num_rows()).unwrap();
        }
        assert_eq!(writer.finish().unwrap().len(), 1);
    });
}

fn table() -> RecordBatch {
    let numbers = 0..8192i64;
    let columns: [(&str, ArrayRef); 3] = [
        ("carrier", Arc::new(StringArray::from_iter_values(numbers.clone().map(|n| format!("C{}", n % 16))))),
        ("flight", Arc::new(Int64Array::from_iter_values(numbers.clone()))),
        ("delay", Arc::new(Float64Array::from_iter_values(numbers.map(|n| n as f64 / 7.0)))),
    ];
    RecordBatch::try_from_iter(columns).unwrap()
}

#[divan::bench(args = ["bytes", "json"])]
fn rows_to_records(bencher: Bencher, kind: &str) {
    let batch = table();
    let value = if kind == "json" {
        KeyOrValueColumnMapping::Rest
    } else {
        KeyOrValueColumnMapping::Column("carrier".to_owned())
    };
    let plan = ArrowProducePlan::new(&batch.schema(), &ArrowProduceOptions { value, ..ArrowProduceOptions::default() })
        .unwrap();
    bencher.counter(ItemsCount::new(batch.num_rows())).bench_local(|| {
        let mut bytes = 0;
        let all =
            plan.each_record(&batch, "flights", |_, record| bytes += record.unwrap().value.map_or(0, <[u8]>::len));
        all.unwrap();
        bytes
    });
}
