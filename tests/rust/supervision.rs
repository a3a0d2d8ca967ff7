//! Injects a panic into each kind of task that a broker or a client runs. Injection exists only in debug builds.
#![cfg(debug_assertions)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use strandline_client::producer::ProducerRecord;
use strandline_client::queue::{ShareConsumer, ShareConsumerConfig};
use strandline_cluster::{BrokerSettings, LocalCluster};
use strandline_common::supervisor::{SpawnSite, Supervisor, TASK_PANICKED};
use strandline_config::ConfigScope;
use strandline_log::fs::memory::MemoryFs;

use crate::cluster::{ClusterFixture, PATIENCE, numbers, run};

const REQUESTS: &str = "server/connection.rs";

fn supervisor_of(cluster: &LocalCluster, id: i32) -> Supervisor {
    cluster.broker(id).unwrap().node().shutdown.supervisor().clone()
}

/// Injects panics into the tasks spawned in `file` until a panic takes effect. Retries are needed because a short task
/// may finish first.
async fn inject(supervisor: &Supervisor, file: &str) {
    while supervisor.failure().is_none() && supervisor.request_panics() == 0 {
        for site in supervisor.running_sites().into_iter().filter(|site| site.file().contains(file)) {
            supervisor.inject_panic(site);
        }
        tokio::task::yield_now().await;
    }
}

async fn single_broker() -> Arc<LocalCluster> {
    let mut settings = BrokerSettings::new().with_file_system(Arc::new(MemoryFs::new()));
    settings.set("listeners", "PLAINTEXT://127.0.0.1:0");
    settings.set("log.dirs", "/data");
    Arc::new(LocalCluster::start_single(settings).await.unwrap())
}

#[test]
fn task_panic_fails_a_single_broker_cluster_with_its_cause() {
    run(async {
        let mut tested: BTreeSet<SpawnSite> = BTreeSet::new();
        loop {
            let cluster = single_broker().await;
            let supervisor = supervisor_of(&cluster, cluster.ids()[0]);
            let Some(site) = supervisor.running_sites().into_iter().find(|site| !tested.contains(site)) else {
                cluster.stop_all().await.unwrap();
                break;
            };

            // A startup task may have finished in the meantime.
            if supervisor.inject_panic(site) {
                let cause = cluster.failed().await.unwrap();
                assert!(cause.contains(&site.to_string()), "{site}: {cause}");
                tested.insert(site);
            }
            cluster.stop_all().await.unwrap();
        }

        for file in ["openraft", "controller/lib.rs", "publisher.rs", "background.rs", "lifecycle.rs", "server/lib.rs"]
        {
            assert!(tested.iter().any(|site| site.file().contains(file)), "{file} is not in {tested:?}");
        }
    });
}

#[test]
fn peers_take_over_from_a_broker_whose_task_panics() {
    for file in ["replica/fetcher.rs", "partitions/replication.rs", "openraft"] {
        run(async {
            let fixture = ClusterFixture::new().await;
            fixture.create("t", 3).await;
            let producer = fixture.producer();
            fixture.send(&producer, "t", 0..5).await;

            let leader = fixture.leader("t");
            let victim = match file {
                "replica/fetcher.rs" => fixture.cluster.ids().into_iter().find(|id| *id != leader).unwrap(),
                "openraft" => fixture.controller(),
                _ => leader,
            };
            inject(&supervisor_of(&fixture.cluster, victim), file).await;
            fixture.cluster.wait_down(victim, PATIENCE).await.unwrap();
            assert!(fixture.cluster.panic_cause().unwrap().contains(file));
            assert_eq!(fixture.cluster.failure(), None);

            fixture.send(&producer, "t", 5..10).await;
            fixture.cluster.start_broker(victim).await.unwrap();
            fixture.cluster.wait_healthy(PATIENCE).await.unwrap();
            assert_eq!(fixture.values_at(fixture.leader("t"), "t").await, numbers(0..10));
            fixture.cluster.stop_all().await.unwrap();
        });
    }
}

#[test]
fn a_panic_in_a_request_is_counted_and_the_broker_keeps_serving() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 1).await;
        let producer = fixture.producer();
        fixture.send(&producer, "t", 0..5).await;

        let leader = fixture.leader("t");
        let supervisor = supervisor_of(&fixture.cluster, leader);
        inject(&supervisor, REQUESTS).await;
        fixture.send(&producer, "t", 5..10).await;

        assert_eq!(supervisor.failure(), None);
        assert_eq!(fixture.values_at(leader, "t").await, numbers(0..10));
        fixture.cluster.stop_all().await.unwrap();
    });
}

#[test]
fn a_panic_in_a_client_task_fails_the_pending_call() {
    run(async {
        let fixture = ClusterFixture::new().await;
        fixture.create("t", 1).await;
        let mut errors = Vec::new();

        let producer = fixture.producer_with(&[("linger.ms", "80000")]);
        let delivery = producer.send_async(&ProducerRecord { topic: "t", ..ProducerRecord::default() }).await.unwrap();
        inject(producer.network().supervisor(), "producer/mod.rs").await;
        errors.push(delivery.await.unwrap_err());
        producer.flush().await;

        for file in ["consumer/fetcher.rs", "consumer/group.rs"] {
            let mut consumer = fixture.consumer_with(&[("group.id", file)]);
            consumer.subscribe(["t"]).unwrap();
            let supervisor = consumer.network().supervisor().clone();
            let polling = async {
                loop {
                    if let Err(error) = consumer.poll(None, Duration::from_secs(3600)).await {
                        break error;
                    }
                }
            };
            errors.push(join(polling, inject(&supervisor, file)).await.0);
            consumer.unsubscribe().await;
        }

        for file in ["queue/member.rs", "queue/reader.rs"] {
            let config = ShareConsumerConfig {
                group_id: file.to_owned(),
                topics: ["t".to_owned()].into(),
                start: None,
                isolation_level: None,
                max_records: 1,
                max_bytes: 1 << 20,
                max_wait: Duration::from_millis(100),
            };
            let queue =
                ShareConsumer::new(fixture.connector.clone(), &fixture.values(ConfigScope::Consumer, &[]), config)
                    .unwrap();
            errors.push(join(queue.wait(None), inject(queue.network().supervisor(), file)).await.0.unwrap_err());
            queue.close().await;
        }

        for error in errors {
            assert!(error.to_string().contains(TASK_PANICKED), "{error}");
        }
        fixture.cluster.stop_all().await.unwrap();
    });
}
