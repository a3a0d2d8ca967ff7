//! Transactions against a fake Kafka 2.0 broker, which does not verify that a partition was added to the transaction.
//! Records written to a partition that was not added are never committed, and no request fails.

use std::collections::HashSet;

use strandline_connection::testing::all_versions;
use strandline_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
};
use strandline_protocol::messages::api_versions::ApiVersionsRequest;
use strandline_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use strandline_protocol::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};

use super::*;

const VERSIONS: [(ApiKey, i16); 6] = [
    (ApiKey::Produce, 6),
    (ApiKey::Metadata, 6),
    (ApiKey::FindCoordinator, 2),
    (ApiKey::InitProducerId, 1),
    (ApiKey::AddPartitionsToTxn, 1),
    (ApiKey::EndTxn, 1),
];

#[derive(Default)]
struct Coordinator {
    epoch: i16,
    added: HashSet<i32>,
    written: Vec<(i32, String)>,
    committed: Vec<String>,
}

/// Starts the broker. `fail` returns the error code and delay of the next AddPartitionsToTxn response.
fn serve_old(
    broker: &FakeBroker,
    mut fail: impl FnMut() -> (ErrorCode, Duration) + Send + 'static,
) -> Arc<Mutex<Coordinator>> {
    let state = Arc::new(Mutex::new(Coordinator::default()));
    broker.on(|_: ApiVersionsRequest, _| {
        let mut versions = all_versions();
        for api in &mut versions.api_keys {
            let old = VERSIONS.iter().find(|(key, _)| *key as i16 == api.api_key);
            api.max_version = old.map_or(api.max_version, |(_, version)| *version);
        }
        ScriptedResponse::Reply(versions)
    });
    broker.on(|_: FindCoordinatorRequest, _| {
        ScriptedResponse::Reply(FindCoordinatorResponse {
            node_id: 1,
            host: "fake".into(),
            port: 9092,
            ..Default::default()
        })
    });
    let handler_state = state.clone();
    broker.on(move |_: InitProducerIdRequest, _| {
        let producer_epoch = handler_state.lock().epoch;
        handler_state.lock().epoch += 1;
        ScriptedResponse::Reply(InitProducerIdResponse { producer_id: 42, producer_epoch, ..Default::default() })
    });
    let handler_state = state.clone();
    broker.on(move |request: AddPartitionsToTxnRequest, _| {
        let (partition_error_code, after) = fail();
        let partitions = &request.v3_and_below_topics[0].partitions;
        if partition_error_code.is_none() {
            handler_state.lock().added.extend(partitions);
        }
        let result = |index: &i32| AddPartitionsToTxnPartitionResult { partition_index: *index, partition_error_code };
        let results_by_partition = partitions.iter().map(result).collect();
        let topic = AddPartitionsToTxnTopicResult { name: "t".into(), results_by_partition };
        let response = AddPartitionsToTxnResponse { results_by_topic_v3_and_below: vec![topic], ..Default::default() };
        ScriptedResponse::Later(after, response)
    });
    let handler_state = state.clone();
    broker.on(move |request: ProduceRequest, _| {
        let result = |data: &strandline_protocol::messages::produce::PartitionProduceData| {
            let bytes = data.records.clone().unwrap();
            let batch = Batch::parse(&bytes).unwrap();
            let body = batch.body(1 << 20).unwrap();
            let value =
                |record: strandline_record::RecordView<'_>| String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            let values = body.iter().map(|record| (data.index, value(record.unwrap())));
            handler_state.lock().written.extend(values);
            PartitionProduceResponse { index: data.index, base_offset: 0, ..Default::default() }
        };
        let partition_responses = request.topic_data[0].partition_data.iter().map(result).collect();
        let topic = TopicProduceResponse { name: "t".into(), partition_responses, ..Default::default() };
        ScriptedResponse::Reply(ProduceResponse { responses: vec![topic], ..Default::default() })
    });
    let handler_state = state.clone();
    broker.on(move |request: EndTxnRequest, _| {
        let mut state = handler_state.lock();
        let added = std::mem::take(&mut state.added);
        let written = std::mem::take(&mut state.written);
        let written = written.into_iter().filter(|(partition, _)| request.committed && added.contains(partition));
        state.committed.extend(written.map(|(_, value)| value));
        ScriptedResponse::Reply(EndTxnResponse::default())
    });
    state
}

async fn transaction(clock: &ManualClock, producer: &Producer, values: &[&str], committed: bool) -> Result<()> {
    while_time_passes(clock, producer.begin_transaction()).await?;
    for (value, partition) in values.iter().zip(0..) {
        drop(while_time_passes(clock, send(producer, value, Some(partition))).await?);
    }
    // Let the sender start adding the partitions.
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    if committed {
        while_time_passes(clock, producer.commit_transaction()).await
    } else {
        while_time_passes(clock, producer.abort_transaction()).await
    }
}

#[tokio::test]
async fn a_producer_continues_after_an_abort() {
    let broker = FakeBroker::new(2);
    let state = serve_old(&broker, || (ErrorCode::NONE, Duration::ZERO));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("transactional.id", "shop"), ("linger.ms", "0")]);
    for (value, committed) in [("first", true), ("mistake", false), ("second", true)] {
        transaction(&clock, &producer, &[value], committed).await.unwrap();
    }
    assert_eq!(state.lock().committed, ["first", "second"]);
    assert_eq!(broker.count(ApiKey::InitProducerId), 1);
}

#[tokio::test]
async fn aborted_transaction_does_not_leak_into_the_next() {
    for failure in [ErrorCode::NONE, ErrorCode::CONCURRENT_TRANSACTIONS] {
        let broker = FakeBroker::new(2);
        let mut answers = 0;
        let state = serve_old(&broker, move || {
            answers += 1;
            // The second transaction is aborted before this response arrives.
            if answers == 2 { (failure, Duration::from_millis(30)) } else { (ErrorCode::NONE, Duration::ZERO) }
        });
        let (connector, clock) = connector(&broker);
        let producer = producer(&connector, &[("transactional.id", "shop"), ("linger.ms", "0")]);
        transaction(&clock, &producer, &["first"], true).await.unwrap();
        transaction(&clock, &producer, &["mistake"], false).await.unwrap();
        transaction(&clock, &producer, &["second", "third"], true).await.unwrap();
        let mut committed = state.lock().committed.clone();
        committed.sort_unstable();
        assert_eq!(committed, ["first", "second", "third"], "{failure}");
    }
}

#[tokio::test]
async fn a_record_that_is_too_large_fails_its_transaction() {
    let broker = FakeBroker::new(2);
    let state = serve_old(&broker, || (ErrorCode::NONE, Duration::ZERO));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("transactional.id", "shop"), ("max.request.size", "1000")]);
    while_time_passes(&clock, producer.begin_transaction()).await.unwrap();
    drop(while_time_passes(&clock, send(&producer, "small", Some(0))).await.unwrap());
    let error = while_time_passes(&clock, send(&producer, &"x".repeat(2000), Some(0))).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE));
    let error = while_time_passes(&clock, producer.commit_transaction()).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::TRANSACTION_ABORTABLE));
    assert!(producer.must_abort());
    while_time_passes(&clock, producer.abort_transaction()).await.unwrap();
    transaction(&clock, &producer, &["next"], true).await.unwrap();
    assert_eq!(state.lock().committed, ["next"]);
}

#[tokio::test]
async fn commit_after_close_fails_without_end_txn() {
    let broker = FakeBroker::new(1);
    let state = serve_old(&broker, || (ErrorCode::CONCURRENT_TRANSACTIONS, Duration::ZERO));
    let (connector, clock) = connector(&broker);
    let producer = producer(&connector, &[("transactional.id", "shop")]);
    while_time_passes(&clock, producer.begin_transaction()).await.unwrap();
    let delivery = while_time_passes(&clock, send(&producer, "late", Some(0))).await.unwrap();
    while_time_passes(&clock, producer.close(Duration::from_secs(1))).await;
    assert!(matches!(delivery.result(), Some(Err(ClientError::Closed(_)))));
    assert!(matches!(producer.commit_transaction().await, Err(ClientError::Closed(_))));
    assert_eq!(broker.count(ApiKey::EndTxn), 0);
    assert!(state.lock().committed.is_empty());
}
