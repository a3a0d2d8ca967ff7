//! Tests that a fork contains all data of the original cluster, and that the two are independent.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use strandline_admin::Admin;
use strandline_admin::topics::NewTopic;
use strandline_client::ConnectionFactory;
use strandline_client::producer::{Producer, ProducerRecord};
use strandline_common::clock::SystemClock;
use strandline_common::transport::TcpTransport;
use strandline_config::{ConfigScope, ConfigValues};
use strandline_log::fs::SharedFs;
use strandline_log::fs::memory::MemoryFs;
use strandline_record::batches;
use strandline_security::ClientSecurity;

use crate::{BrokerSettings, ForkOptions, LocalCluster};

mod windows;

const PATIENCE: Duration = Duration::from_secs(20);

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        tokio::select! {
            () = test => {}
            () = SystemClock::shared().sleep(2 * PATIENCE) => panic!("the test takes too long"),
        }
    });
}

async fn cluster(fs: SharedFs, brokers: i32) -> LocalCluster {
    let mut settings = BrokerSettings::new().with_file_system(fs).without_sync();
    // Every fork copies these partitions, and the default of 50 takes seconds in a debug build.
    settings.set("transaction.state.log.num.partitions", "3");
    if brokers == 1 {
        settings.set("log.dirs", "/data");
        settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
        return LocalCluster::start_single(settings).await.unwrap();
    }
    LocalCluster::start(&settings, brokers, "127.0.0.1", 0, Path::new("/data")).await.unwrap()
}

fn connector() -> ConnectionFactory {
    let runtime = tokio::runtime::Handle::current();
    let transport = TcpTransport::shared();
    let clock = SystemClock::shared();
    ConnectionFactory { transport, clock, runtime, tokens: None, security: ClientSecurity::default() }
}

fn values(cluster: &LocalCluster, scope: ConfigScope, own: &[(&str, &str)]) -> ConfigValues {
    let bootstrap = cluster.bootstrap_servers();
    ConfigValues::client(scope, [("bootstrap.servers", bootstrap.as_str())].into_iter().chain(own.iter().copied()))
        .unwrap()
        .0
}

async fn create(cluster: &LocalCluster, topic: &str, replicas: i16) {
    let admin = Admin::new(connector(), &values(cluster, ConfigScope::Admin, &[])).unwrap();
    let topic = NewTopic { replication_factor: Some(replicas), ..NewTopic::new(topic, 2) };
    let [(_, made)] = cluster.create_topics(&admin, &[topic]).await.unwrap().try_into().ok().unwrap();
    made.unwrap();
    admin.close();
    cluster.wait_healthy(PATIENCE).await.unwrap();
}

fn producer(cluster: &LocalCluster, own: &[(&str, &str)]) -> Producer {
    let own = [&[("acks", "all"), ("linger.ms", "0")], own].concat();
    Producer::new(connector(), &values(cluster, ConfigScope::Producer, &own)).unwrap()
}

async fn send(producer: &Producer, topic: &str, numbers: Range<u32>) {
    for number in numbers {
        let value = number.to_string();
        let partition = Some((number % 2) as i32);
        let record = ProducerRecord { topic, partition, value: Some(value.as_bytes()), ..ProducerRecord::default() };
        producer.send_async(&record).await.unwrap().await.unwrap();
    }
}

/// Returns the sorted numbers that a `read_committed` consumer would read from `topic`.
async fn numbers(cluster: &LocalCluster, topic: &str) -> Vec<u32> {
    let mut numbers = Vec::new();
    for index in 0..2 {
        let leader = cluster.wait_leader(topic, index, &Default::default(), PATIENCE).await.unwrap();
        let partition = cluster.broker(leader).unwrap().open_partition(topic, index).await.unwrap();
        let reader = partition.log_reader();
        let mut offset = reader.log_start_offset();
        let end = partition.last_stable_offset();
        assert_eq!(end, partition.log_end_offset(), "{topic}-{index} has an open transaction");
        let aborted = reader.aborted_transactions(offset, end);
        while offset < end {
            let read = reader.read(offset, 1 << 20, end, true).unwrap();
            for batch in batches(&read.records) {
                let batch = batch.unwrap();
                offset = batch.next_offset();
                let is_aborted = aborted.iter().any(|txn| {
                    txn.producer_id == batch.producer_id()
                        && (txn.first_offset..txn.last_offset).contains(&batch.base_offset())
                });
                if batch.is_control() || is_aborted {
                    continue;
                }
                for record in batch.body(1 << 20).unwrap().iter() {
                    let value = record.unwrap().value.unwrap();
                    numbers.push(std::str::from_utf8(value).unwrap().parse().unwrap());
                }
            }
        }
    }
    numbers.sort_unstable();
    numbers
}

async fn assert_fork_is_complete_and_independent(fs: SharedFs, brokers: i32) {
    let original = cluster(fs, brokers).await;
    let replicas = brokers.min(3) as i16;
    create(&original, "t", replicas).await;
    create(&original, "empty", replicas).await;
    let plain = producer(&original, &[]);
    send(&plain, "t", 0..20).await;
    let transactional = producer(&original, &[("transactional.id", "tx")]);
    transactional.begin_transaction().await.unwrap();
    send(&transactional, "t", 20..30).await;
    transactional.commit_transaction().await.unwrap();
    transactional.begin_transaction().await.unwrap();
    send(&transactional, "t", 100..110).await;

    let fork = original.fork(Path::new("/fork"), &ForkOptions::default()).await.unwrap();
    assert_eq!(numbers(&fork, "t").await, (0..30).collect::<Vec<_>>());
    assert!(numbers(&fork, "empty").await.is_empty());
    send(&plain, "t", 30..32).await;
    let other = producer(&fork, &[]);
    send(&other, "t", 50..60).await;
    transactional.commit_transaction().await.unwrap();
    assert_eq!(numbers(&original, "t").await, (0..32).chain(100..110).collect::<Vec<_>>());
    assert_eq!(numbers(&fork, "t").await, (0..30).chain(50..60).collect::<Vec<_>>());
    // The transactional id is immediately usable in the fork.
    let same = producer(&fork, &[("transactional.id", "tx")]);
    same.begin_transaction().await.unwrap();
    send(&same, "t", 60..62).await;
    same.commit_transaction().await.unwrap();

    let second = fork.fork(Path::new("/second"), &ForkOptions::default()).await.unwrap();
    let expected: Vec<u32> = (0..30).chain(50..62).collect();
    fork.stop_all().await.unwrap();
    assert_eq!(numbers(&second, "t").await, expected);
    second.stop_all().await.unwrap();
    original.stop_all().await.unwrap();
    for producer in [plain, transactional, other, same] {
        producer.close(Duration::ZERO).await;
    }
}

#[test]
fn single_broker_fork_is_complete_and_independent() {
    run(assert_fork_is_complete_and_independent(Arc::new(MemoryFs::new()), 1));
}

#[test]
fn three_broker_fork_is_complete_and_independent() {
    run(assert_fork_is_complete_and_independent(windows::windows(&MemoryFs::new()), 3));
}

#[test]
fn a_temporary_cluster_never_syncs_but_its_durable_fork_does() {
    run(async {
        let fs = MemoryFs::new();
        let temporary = cluster(Arc::new(fs.clone()), 1).await;
        assert_eq!(fs.syncs(), 0);
        let options = ForkOptions { durable: true, ..ForkOptions::default() };
        let fork = temporary.fork(Path::new("/fork"), &options).await.unwrap();
        let after_copying = fs.syncs();
        assert!(after_copying > 0);
        fork.stop_all().await.unwrap();
        let after_fork = fs.syncs();
        assert!(after_fork > after_copying);
        temporary.stop_all().await.unwrap();
        assert_eq!(fs.syncs(), after_fork);
    });
}
