//! Tests brokers on a simulated Windows file system, which is case-insensitive and enforces Windows' restrictions.

use strandline_log::fs::FileSystem;
use strandline_log::fs::strict::SimulatedWindowsFs;
use strandline_snapshot::{RestoreOptions, restore};

use super::*;

pub(super) fn windows(disk: &MemoryFs) -> SharedFs {
    SimulatedWindowsFs::as_on_windows(Arc::new(disk.clone()))
}

fn admin(cluster: &LocalCluster) -> Admin {
    Admin::new(connector(), &values(cluster, ConfigScope::Admin, &[])).unwrap()
}

async fn fill(cluster: &LocalCluster, topic: &str, numbers: Range<u32>) {
    create(cluster, topic, 1).await;
    let producer = producer(cluster, &[]);
    send(&producer, topic, numbers).await;
    producer.close(Duration::ZERO).await;
}

async fn delete(cluster: &LocalCluster, topic: &str) {
    let admin = admin(cluster);
    admin.delete_topics(&[topic.to_owned()]).await.unwrap().into_iter().for_each(|(_, deleted)| deleted.unwrap());
    admin.close();
}

#[test]
fn a_snapshot_replaces_an_older_one_and_is_restored() {
    run(async {
        let fs = windows(&MemoryFs::new());
        let broker = cluster(fs.clone(), 1).await;
        fill(&broker, "t", 0..4).await;
        let paths = ["/backups/folder", "/backups/packed.tar.zst"].map(Path::new);
        for path in paths.iter().chain(&paths) {
            broker.snapshot(path, None).await.unwrap();
        }
        assert_eq!(fs.list(Path::new("/backups")).unwrap().len(), 2, "no workspace is left");
        let values = broker.broker_values().unwrap();
        let now = broker.now();
        let options = RestoreOptions { nodes: vec![broker.members.first().id], durable: true, ..Default::default() };
        broker.stop_all().await.unwrap();
        for path in paths {
            fs.remove_dir_all(Path::new("/data")).unwrap();
            restore(&fs, path, Path::new("/data"), &options, &values, now).unwrap();
            let restored = cluster(fs.clone(), 1).await;
            assert_eq!(numbers(&restored, "t").await, [0, 1, 2, 3]);
            restored.stop_all().await.unwrap();
        }
    });
}

#[test]
fn create_topics_rejects_case_collisions_and_device_names() {
    run(async {
        let disk = MemoryFs::new();
        let broker = cluster(windows(&disk), 1).await;
        fill(&broker, "Orders", 0..4).await;
        let admin = admin(&broker);
        let expected = [
            ("orders", "collides with topic 'Orders'"),
            ("new", "created"),
            ("NEW", "collides with topic 'new'"),
            ("__Consumer_Offsets", "collides with topic '__consumer_offsets'"),
            ("aux", "name of a device"),
            ("Com1.events", "name of a device"),
            ("auxiliary", "created"),
        ];
        let results = admin.create_topics(&expected.map(|(name, _)| NewTopic::new(name, 1))).await.unwrap();
        assert_eq!(results.len(), expected.len());
        for (name, result) in results {
            let text = result.map_or_else(|error| error.to_string(), |_| "created".to_owned());
            assert!(expected.iter().any(|(topic, reason)| *topic == name && text.contains(reason)), "{name}: {text}");
        }
        admin.close();

        // After deletion the name can be reused, and the old records do not reappear.
        delete(&broker, "Orders").await;
        fill(&broker, "orders", 10..14).await;
        broker.stop_all().await.unwrap();
        let broker = cluster(windows(&disk), 1).await;
        assert_eq!(numbers(&broker, "orders").await, [10, 11, 12, 13]);
        broker.stop_all().await.unwrap();
    });
}

#[test]
fn case_colliding_topic_does_not_touch_existing_topic_directory() {
    run(async {
        // A controller on Linux created both topics, but this broker has directories for only one of them.
        let disk = MemoryFs::new();
        let linux = cluster(Arc::new(disk.clone()), 1).await;
        fill(&linux, "Orders", 0..4).await;
        create(&linux, "orders", 1).await;
        linux.stop_all().await.unwrap();
        for entry in disk.list(Path::new("/data")).unwrap().iter().filter(|entry| entry.name.starts_with("orders-")) {
            disk.remove_dir_all(&Path::new("/data").join(&entry.name)).unwrap();
        }

        let broker = cluster(windows(&disk), 1).await;
        let leader = broker.wait_leader("orders", 0, &Default::default(), PATIENCE).await.unwrap();
        assert!(broker.broker(leader).unwrap().open_partition("orders", 0).await.is_err());
        let refused = broker.fork(Path::new("/fork"), &ForkOptions::default()).await.map(drop).unwrap_err();
        assert!(refused.to_string().contains("ignores case"), "{refused}");
        delete(&broker, "orders").await;
        assert_eq!(numbers(&broker, "Orders").await, [0, 1, 2, 3]);
        broker.stop_all().await.unwrap();
        let broker = cluster(windows(&disk), 1).await;
        assert_eq!(numbers(&broker, "Orders").await, [0, 1, 2, 3]);
        broker.stop_all().await.unwrap();
    });
}
