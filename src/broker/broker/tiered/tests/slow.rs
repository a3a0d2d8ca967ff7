//! Tests that a slow or unresponsive store delays only the partitions that need it.

use std::time::Duration;

use strandline_common::clock::SystemClock;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use strandline_record::batches;
use strandline_store::faulty::InjectedStoreFault;
use tokio::sync::mpsc;

use super::{NOW, SHORT_FETCH_WAIT, TieredBroker};
use crate::tiered::WAIT_WITH_OTHERS;

/// Awaits `work`, or returns `None` if it takes longer than `limit`.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let clock = SystemClock::shared();
    tokio::select! {
        result = work => Some(result),
        () = clock.sleep(limit) => None,
    }
}

/// Awaits `work`, and panics if it appears to be blocked on the store.
async fn soon<T>(work: impl Future<Output = T>) -> T {
    within(Duration::from_secs(20), work).await.expect("it waits for the store")
}

/// Starts a broker on which the first records of `flights` exist only in the store, and `live` is not tiered.
async fn with_remote_records(properties: &'static [(&'static str, &'static str)]) -> TieredBroker {
    let mut fixture = TieredBroker::with(properties).await;
    fixture.create_with("live", &[]).await;
    fixture.produce(8).await;
    fixture.work().await;
    fixture
}

/// Fetches these topics from offset 0 in one request. Returns each topic's error code, and whether it returned records.
async fn fetch(fixture: &TieredBroker, topics: &[&str], max_bytes: i32) -> Vec<(ErrorCode, bool)> {
    let partition = FetchPartition { fetch_offset: 0, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic =
        |name: &&str| FetchTopic { topic: (*name).into(), partitions: vec![partition.clone()], ..Default::default() };
    let request = FetchRequest { max_bytes, topics: topics.iter().map(topic).collect(), ..Default::default() };
    let response = soon(fixture.call(&request, 11)).await;
    let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
    partitions
        .map(|data| (data.error_code, data.records.is_some_and(|records| batches(&records.0).count() > 0)))
        .collect()
}

/// Retries a fetch of `flights`, like a consumer, until it returns the expected result.
async fn fetch_until(fixture: &TieredBroker, expected: (ErrorCode, bool)) {
    soon(async {
        while fetch(fixture, &["flights"], 1 << 20).await != [expected] {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

const EMPTY: (ErrorCode, bool) = (ErrorCode::NONE, false);
const RECORDS: (ErrorCode, bool) = (ErrorCode::NONE, true);

#[tokio::test]
async fn local_records_do_not_wait_for_remote_records_in_same_fetch() {
    let fixture = with_remote_records(&[]).await;
    fixture.append("live", NOW).await;
    fixture.store.set(|_, _| InjectedStoreFault::Hangs);
    // With the smaller limit, the remote records could fill the response.
    for max_bytes in [1 << 20, 50 << 20] {
        assert_eq!(fetch(&fixture, &["flights", "live"], max_bytes).await, [EMPTY, RECORDS]);
        assert_eq!(fetch(&fixture, &["live", "flights"], max_bytes).await, [RECORDS, EMPTY]);
    }
}

#[tokio::test]
async fn local_append_ends_wait_for_remote_records() {
    let fixture = with_remote_records(&[]).await;
    let (requested, mut requests) = mpsc::unbounded_channel();
    fixture.store.set(move |_, _| {
        requested.send(()).unwrap();
        InjectedStoreFault::Hangs
    });
    let append = async {
        requests.recv().await;
        fixture.append("live", NOW).await
    };
    assert_eq!(tokio::join!(fetch(&fixture, &["flights", "live"], 50 << 20), append).0, [EMPTY, RECORDS]);
}

#[tokio::test]
async fn fetch_without_local_records_waits_for_remote_records() {
    let fixture = with_remote_records(&[]).await;
    fixture.store.set(|_, _| InjectedStoreFault::Waits);
    let mut fetching = std::pin::pin!(fetch(&fixture, &["flights", "live"], 50 << 20));
    assert_eq!(within(4 * WAIT_WITH_OTHERS, &mut fetching).await, None);
    fixture.store.release();
    assert_eq!(fetching.await, [RECORDS, EMPTY]);
}

#[tokio::test]
async fn completed_remote_read_does_not_wait_for_slow_remote_read() {
    let fixture = with_remote_records(&[]).await;
    fixture.create("trains").await;
    for _ in 0..8 {
        fixture.append("trains", NOW).await;
    }
    fixture.work().await;
    fixture.store.set(|_, path| {
        if path.as_ref().contains("/flights-") { InjectedStoreFault::Hangs } else { InjectedStoreFault::Works }
    });
    assert_eq!(fetch(&fixture, &["flights", "trains"], 50 << 20).await, [EMPTY, RECORDS]);
}

#[tokio::test]
async fn remote_state_load_continues_after_fetch_times_out() {
    let mut fixture = with_remote_records(&[SHORT_FETCH_WAIT]).await;
    fixture.restart().await;
    let mut lists = [InjectedStoreFault::Waits].into_iter();
    fixture.store.set(move |what, _| {
        if what == "list" { lists.next().unwrap_or(InjectedStoreFault::Hangs) } else { InjectedStoreFault::Works }
    });
    assert_eq!(fetch(&fixture, &["flights"], 1 << 20).await, [EMPTY]);
    fixture.store.release();
    fetch_until(&fixture, RECORDS).await;
}

#[tokio::test]
async fn empty_leader_waiting_for_store_does_not_block_other_topics() {
    let mut fixture = TieredBroker::with(&[SHORT_FETCH_WAIT]).await;
    fixture.create_with("live", &[]).await;
    fixture.append("live", NOW).await;
    // After a restart, only the store can tell whether `flights` is new or has lost its records.
    fixture.store.set(|_, _| InjectedStoreFault::Waits);
    fixture.restart().await;
    let unknown = (ErrorCode::KAFKA_STORAGE_ERROR, false);
    assert_eq!(fetch(&fixture, &["flights", "live"], 1 << 20).await, [unknown, RECORDS]);
    fixture.store.release();
    fetch_until(&fixture, EMPTY).await;
    fixture.produce(1).await;
}

#[tokio::test]
async fn list_offsets_shares_one_timeout_across_partitions() {
    let fixture = with_remote_records(&[]).await;
    fixture.append("live", NOW).await;
    fixture.store.set(|_, _| InjectedStoreFault::Hangs);
    let topics = [&["flights"; 1_000][..], &["live"]].concat();
    let found = soon(fixture.list_offsets(&topics, NOW, 100)).await;
    assert_eq!(found[999..], [(ErrorCode::REQUEST_TIMED_OUT, -1), (ErrorCode::NONE, 0)]);
}

#[tokio::test]
async fn an_upload_beyond_the_pool_size_waits_and_then_completes() {
    const PREFIXES: [&str; 2] = ["/flights-", "/trains-"];
    let fixture = TieredBroker::with(&[("remote.log.manager.copier.thread.pool.size", "1")]).await;
    fixture.create("trains").await;
    for _ in 0..5 {
        fixture.append("flights", NOW).await;
        fixture.append("trains", NOW).await;
    }

    let (started, mut uploads) = mpsc::unbounded_channel();
    fixture.store.set(move |operation, path| {
        let path = path.to_string();
        let is_upload = matches!(operation, "put" | "upload") && !path.contains("/state/");
        match PREFIXES.into_iter().find(|prefix| path.contains(*prefix)) {
            Some(prefix) if is_upload => {
                started.send(prefix).unwrap();
                InjectedStoreFault::Waits
            }
            _ => InjectedStoreFault::Works,
        }
    });
    let release = async {
        let first = soon(uploads.recv()).await;
        while let Some(next) = within(Duration::from_millis(100), uploads.recv()).await {
            assert_eq!(next, first, "two partitions upload concurrently");
        }
        fixture.store.release();
    };
    tokio::join!(fixture.work(), release);

    let segments = fixture.segments().await;
    for prefix in PREFIXES {
        assert!(segments.iter().any(|name| name.contains(prefix)), "{prefix}: {segments:?}");
    }
}

/// Looks up `timestamp`, and runs `meanwhile` while the lookup's first read of a segment is pending.
async fn look_up_during(fixture: &TieredBroker, timestamp: i64, meanwhile: impl Future) -> Vec<(ErrorCode, i64)> {
    let (requested, mut requests) = mpsc::unbounded_channel();
    let mut faults = [InjectedStoreFault::Waits].into_iter();
    fixture.store.set(move |_, _| {
        let _ = requested.send(());
        faults.next().unwrap_or(InjectedStoreFault::Works)
    });

    let race = async {
        requests.recv().await;
        meanwhile.await;
        fixture.store.release();
    };
    soon(async { tokio::join!(fixture.list_offsets(&["flights"], timestamp, i32::MAX), race).0 }).await
}

#[tokio::test]
async fn time_lookup_survives_remote_retention() {
    let fixture = with_remote_records(&[]).await;
    let expire = async {
        fixture.clock.advance(Duration::from_secs(8 * 24 * 3600));
        fixture.clock.settled().await;
        fixture.work().await;
        fixture.work().await;
    };
    assert_eq!(look_up_during(&fixture, NOW, expire).await, [(ErrorCode::NONE, -1)]);
}

#[tokio::test]
async fn time_lookup_finds_a_record_that_moves_to_the_store_meanwhile() {
    let mut fixture = TieredBroker::new().await;
    // This record makes the lookup read the store, but is deleted.
    fixture.next = fixture.append("flights", NOW + 1_000).await + 1;
    fixture.produce(8).await;
    fixture.work().await;
    let partition = fixture.broker().open_partition("flights", 0).await.unwrap();
    partition.with_log(|log| log.delete_records(1));

    let wanted = fixture.append("flights", NOW + 1_000).await;
    fixture.next = wanted + 1;
    fixture.produce(8).await;
    assert_eq!(look_up_during(&fixture, NOW + 1_000, fixture.work()).await, [(ErrorCode::NONE, wanted)]);
    assert!(fixture.local_start().await > wanted);
}
