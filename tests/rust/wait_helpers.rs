//! Tests that a cluster's `wait_*` methods return only after the brokers have applied a change, not just received it.

use std::collections::BTreeSet;
use std::time::Duration;

use strandline_metadata::records::PartitionChangeRecord;
use strandline_metadata::{MetadataImage, MetadataRecord};
use tokio::sync::oneshot;

use crate::cluster::{ClusterFixture, PATIENCE, run};

#[test]
fn wait_methods_block_until_the_partition_applies_a_change() {
    run(async {
        let fixture = ClusterFixture::with(&[("replica.lag.time.max.ms", "600000")]).await;
        fixture.create("t", 1).await;
        let cluster = &fixture.cluster;
        let leader = fixture.leader("t");
        let broker = cluster.broker(leader).unwrap();
        let partition = broker.open_partition("t", 0).await.unwrap();
        let topic_id = partition.topic_id();
        let epoch = partition.leader_epoch();

        // While its log is locked, the partition cannot apply the new leader epoch.
        let (locked, is_locked) = oneshot::channel();
        let (unlock, is_unlocked) = oneshot::channel::<()>();
        let held = partition.clone();
        std::thread::spawn(move || held.with_log(|_| (locked.send(()), is_unlocked.blocking_recv())));
        is_locked.await.unwrap();
        let mut news = broker.controller().subscribe();
        let change = PartitionChangeRecord { topic_id, partition_id: 0, leader, ..Default::default() };
        let active = cluster.broker(fixture.controller()).unwrap();
        active.controller().propose(|_| Ok(((), vec![MetadataRecord::PartitionChange(change)]))).await.unwrap();
        while broker.controller().read(|image: &MetadataImage| image.partition("t", 0).unwrap().leader_epoch) == epoch {
            news.recv().await.unwrap();
        }

        let none = BTreeSet::new();
        tokio::select! {
            biased;
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
            _ = cluster.wait_healthy(PATIENCE) => panic!("wait_healthy returned"),
            _ = cluster.wait_in_sync("t", PATIENCE) => panic!("wait_in_sync returned"),
            _ = cluster.wait_leader("t", 0, &none, PATIENCE) => panic!("wait_leader returned"),
        }
        drop(unlock);
        cluster.wait_healthy(PATIENCE).await.unwrap();
        assert_eq!(partition.leader_epoch(), epoch + 1);
        cluster.stop_all().await.unwrap();
    });
}
