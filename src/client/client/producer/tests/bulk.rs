//! Tests for bulk sends: every record is either counted in its partition or reported with its error.

use super::*;
use crate::producer::bulk::{BulkSendReport, PartitionWriteSummary};

/// A deadline that has already passed, so calls never block.
const NOW: Duration = Duration::ZERO;

fn record(value: &str, partition: i32) -> ProducerRecord<'_> {
    ProducerRecord {
        topic: "t",
        partition: Some(partition),
        value: Some(value.as_bytes()),
        ..ProducerRecord::default()
    }
}

async fn bulk<'a>(clock: &ManualClock, producer: &'a Producer) -> BulkProducer<'a> {
    let topic = while_time_passes(clock, producer.partitions("t", Duration::from_secs(1))).await.unwrap();
    BulkProducer::new(producer, &topic.name).unwrap()
}

async fn send_all(clock: &ManualClock, bulk: &mut BulkProducer<'_>, values: &[String], partitions: usize) {
    for (number, value) in values.iter().enumerate() {
        while !bulk.send(number as u64, &record(value, (number % partitions) as i32), NOW).unwrap() {
            while_time_passes(clock, clock.sleep(Duration::from_millis(1))).await;
        }
        if number % 7 == 0 {
            bulk.collect_completed();
        }
    }
}

async fn finish(clock: &ManualClock, mut bulk: BulkProducer<'_>) -> BulkSendReport {
    while !bulk.finish(NOW) {
        while_time_passes(clock, clock.sleep(Duration::from_millis(1))).await;
    }
    bulk.into_report()
}

fn failed(report: &BulkSendReport) -> Vec<String> {
    report.failed.iter().map(|failed| failed.number.to_string()).collect()
}

#[tokio::test]
async fn written_rows_are_counted_and_failed_rows_are_listed() {
    let broker = FakeBroker::new(3);
    let mut seen = 0;
    let log = serve(
        &broker,
        Box::new(move |_, partition| {
            seen += usize::from(partition == 1);
            (partition == 1 && seen == 2).then_some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        }),
    );
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("batch.size", "150"), ("linger.ms", "1000")]);
    let mut bulk = bulk(&clock, &producer).await;
    send_all(&clock, &mut bulk, &numbers(100), 2).await;
    let start = clock.monotonic();
    let report = finish(&clock, bulk).await;
    assert!((clock.monotonic() - start).as_millis() < 500, "nothing lingers at the end");
    let log = log.lock();
    let even: Vec<String> = numbers(100).into_iter().step_by(2).collect();
    assert_eq!(log.values[&0], even);
    let whole = PartitionWriteSummary { count: 50, first_offset: Some(0), last_offset: Some(49) };
    assert_eq!(report.written[&0], whole);
    let lost = failed(&report);
    assert!(!lost.is_empty() && lost.len() < 30, "{lost:?}");
    assert_eq!(report.failed[0].error.code(), Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
    let left: Vec<String> = numbers(100).into_iter().skip(1).step_by(2).filter(|n| !lost.contains(n)).collect();
    assert_eq!(log.values[&1], left);
    let count = left.len() as u64;
    let rest = PartitionWriteSummary { count, first_offset: Some(0), last_offset: Some(count as i64 - 1) };
    assert_eq!((report.written[&1], report.written.len()), (rest, 2));
}

#[tokio::test]
async fn each_record_of_a_split_batch_has_its_own_result() {
    let broker = FakeBroker::new(1);
    let refused = |batch: &Batch<'_>| {
        let body = batch.body(1 << 20).unwrap();
        batch.record_count() > 4 || body.iter().any(|record| record.unwrap().value == Some(b"13"))
    };
    let log = serve(&broker, Box::new(move |batch, _| refused(batch).then_some(ErrorCode::MESSAGE_TOO_LARGE)));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("batch.size", "400"), ("compression.type", "lz4")]);
    let mut bulk = bulk(&clock, &producer).await;
    send_all(&clock, &mut bulk, &numbers(60), 1).await;
    let report = finish(&clock, bulk).await;
    assert_eq!(failed(&report), ["13"]);
    assert_eq!(report.failed[0].error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE));
    assert_eq!(report.written[&0], PartitionWriteSummary { count: 59, first_offset: Some(0), last_offset: Some(58) });
    assert_eq!(log.lock().values[&0].len(), 59);
}

#[tokio::test]
async fn bulk_sends_that_share_batches_report_only_their_own_records() {
    let broker = FakeBroker::new(1);
    let log = serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("batch.size", "500"), ("linger.ms", "1000")]);
    let mut one = bulk(&clock, &producer).await;
    let mut two = bulk(&clock, &producer).await;
    for number in 0..10 {
        assert!(one.send(number, &record("one", 0), NOW).unwrap());
        if number % 2 == 1 {
            assert!(two.send(number / 2, &record("two", 0), NOW).unwrap());
        }
    }
    let one = finish(&clock, one).await;
    let two = finish(&clock, two).await;
    assert_eq!(one.written[&0], PartitionWriteSummary { count: 10, first_offset: Some(0), last_offset: Some(13) });
    assert_eq!(two.written[&0], PartitionWriteSummary { count: 5, first_offset: Some(2), last_offset: Some(14) });
    assert_eq!(log.lock().values[&0].len(), 15);
}

#[tokio::test]
async fn an_invalid_record_does_not_stop_the_others() {
    let broker = FakeBroker::new(1);
    let log = serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("max.request.size", "1000")]);
    let mut bulk = bulk(&clock, &producer).await;
    let large = "x".repeat(2000);
    assert!(bulk.send(0, &record(&large, 0), NOW).unwrap());
    assert!(bulk.send(1, &record("fine", 0), NOW).unwrap());
    assert!(bulk.send(2, &ProducerRecord { timestamp: Some(-5), ..record("too old", 0) }, NOW).unwrap());
    let report = finish(&clock, bulk).await;
    let failed: Vec<_> = report.failed.iter().map(|failed| (failed.number, failed.error.to_string())).collect();
    assert!(failed[0].1.contains("max.request.size allows 1000"), "{failed:?}");
    assert_eq!(failed[1], (2, "timestamp is -5: it must be at least 0, milliseconds since 1970".to_owned()));
    assert_eq!((log.lock().values[&0].clone(), failed.len()), (vec!["fine".to_owned()], 2));
}

#[tokio::test]
async fn a_bulk_send_waits_for_buffer_memory_while_batches_are_written() {
    let broker = FakeBroker::new(1);
    let log = serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("buffer.memory", "1000"), ("batch.size", "500"), ("max.block.ms", "2000")]);
    let mut first = bulk(&clock, &producer).await;
    send_all(&clock, &mut first, &numbers(500), 1).await;
    assert_eq!(finish(&clock, first).await.written[&0].count, 500);
    assert_eq!(log.lock().values[&0], numbers(500));
    broker.on(|_: ProduceRequest, _| ScriptedResponse::Silence);
    let mut second = bulk(&clock, &producer).await;
    let start = clock.monotonic();
    let error = loop {
        match second.send(0, &record("more and more", 0), NOW) {
            Ok(true) => {}
            Ok(false) => while_time_passes(&clock, clock.sleep(Duration::from_millis(20))).await,
            Err(error) => break error,
        }
    };
    assert_eq!(error.to_string(), "buffer.memory (1000 bytes) has been full for 2000 ms (max.block.ms)");
    assert!((2000..2500).contains(&(clock.monotonic() - start).as_millis()));
    while_time_passes(&clock, producer.close(Duration::from_millis(10))).await;
    assert!(matches!(second.send(0, &record("late", 0), NOW), Err(ClientError::Closed(_))));
    let report = finish(&clock, second).await;
    assert!(report.written.is_empty() && !report.failed.is_empty());
}
