//! Tests for the producer backlog: ordering, bounded waiting and bounded memory.

use super::*;
use crate::producer::ProducerBacklog;

/// The result of each record, in the order of the callbacks.
type Reports = Arc<Mutex<Vec<(usize, RecordDeliveryFuture)>>>;

fn send_numbered(
    backlog: &Arc<ProducerBacklog>,
    reports: &Reports,
    number: usize,
    topic: &str,
) -> Result<Option<RecordDeliveryFuture>> {
    let value = number.to_string();
    let record =
        ProducerRecord { topic, partition: Some(0), value: Some(value.as_bytes()), ..ProducerRecord::default() };
    let reports = reports.clone();
    backlog.send(&record, || Box::new(move |delivery| reports.lock().push((number, delivery))))
}

#[tokio::test]
async fn queued_records_keep_order_while_metadata_loads() {
    let broker = FakeBroker::new(1);
    let log = serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let backlog = ProducerBacklog::new(producer(&connector, &[]));
    let reports = Reports::default();
    for number in 0..50 {
        assert!(send_numbered(&backlog, &reports, number, "t").unwrap().is_none(), "the topic was not requested yet");
    }
    while_time_passes(&clock, backlog.flush()).await;
    assert_eq!(reports.lock().iter().map(|(number, _)| *number).collect::<Vec<_>>(), (0..50).collect::<Vec<_>>());
    for (number, delivery) in reports.lock().iter() {
        assert_eq!(delivery.result().unwrap().unwrap().offset, Some(*number as i64));
    }
    assert!(send_numbered(&backlog, &reports, 50, "t").unwrap().is_some(), "the topic is known by now");
    while_time_passes(&clock, backlog.close(Duration::from_secs(1))).await;
    assert_eq!(log.lock().values[&0], numbers(51));
    assert!(matches!(send_numbered(&backlog, &reports, 51, "t"), Err(ClientError::Closed(_))));
}

#[tokio::test]
async fn a_missing_topic_fails_only_its_own_records() {
    let broker = FakeBroker::new(1);
    serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let backlog = ProducerBacklog::new(producer(&connector, &[("max.block.ms", "1000")]));
    let reports = Reports::default();
    let start = clock.monotonic();
    for number in 0..10 {
        assert!(send_numbered(&backlog, &reports, number, "missing").unwrap().is_none());
    }
    assert!(send_numbered(&backlog, &reports, 10, "t").unwrap().is_none());
    while_time_passes(&clock, backlog.flush()).await;
    // All ten records time out together, rather than one after another.
    assert!(clock.monotonic() - start < Duration::from_millis(1500), "{:?}", clock.monotonic() - start);
    let reports = reports.lock();
    assert!(
        reports.iter().all(|(number, delivery)| delivery.result().unwrap().is_ok() == (*number == 10)),
        "{reports:?}"
    );
    assert_eq!(reports.len(), 11);
}

#[tokio::test]
async fn backlog_is_bounded_by_buffer_memory() {
    let broker = FakeBroker::new(1);
    let log = serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let backlog = ProducerBacklog::new(producer(&connector, &[("buffer.memory", "100000"), ("batch.size", "1000")]));
    let reports = Reports::default();
    let large = "x".repeat(10_000);
    let record = ProducerRecord { topic: "t", value: Some(large.as_bytes()), ..ProducerRecord::default() };
    let send = || {
        let reports = reports.clone();
        backlog.send(&record, || Box::new(move |delivery| reports.lock().push((0, delivery))))
    };
    let taken = (0..100).take_while(|_| send().is_ok()).count();
    assert_eq!(taken, 9, "nine of ten thousand bytes and a little, in line");
    assert!(matches!(send(), Err(ClientError::BufferFull { limit: 100_000, .. })));
    while_time_passes(&clock, backlog.flush()).await;
    assert!(send().is_ok(), "there is room again");
    while_time_passes(&clock, backlog.close(Duration::from_secs(1))).await;
    assert_eq!(log.lock().values[&0].len(), taken + 1);
}

#[tokio::test]
async fn closing_fails_the_records_that_are_still_queued() {
    let broker = FakeBroker::new(1);
    serve(&broker, Box::new(|_, _| None));
    let (connector, clock) = connector(&broker);
    let backlog = ProducerBacklog::new(producer(&connector, &[]));
    let reports = Reports::default();
    send_numbered(&backlog, &reports, 0, "missing").unwrap();
    while_time_passes(&clock, backlog.close(Duration::from_millis(10))).await;
    while_time_passes(&clock, backlog.wait_until_empty()).await;
    assert!(matches!(&reports.lock()[..], [(0, given_up)] if given_up.result().unwrap().is_err()), "{reports:?}");
}
