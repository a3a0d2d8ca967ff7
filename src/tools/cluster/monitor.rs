//! Kills a broker that cannot continue safely.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use strandline_broker::Broker;
use strandline_common::clock::SharedClock;
use strandline_common::ids::Timestamp;
use strandline_common::supervisor::Supervisor;
use strandline_log::fs::FileSystem;
use strandline_log::fs::pinned::{DirectoryLost, PinnedDirFs};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// How often a broker checks that its data directory is still in place.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// Kills the broker if a task panics, its disk fails while other brokers can take over, it leads a second cluster, or
/// it loses its data directory. The returned channel receives the reason.
pub(super) fn kill_on_failure(
    broker: &Arc<Broker>,
    data_dir: Arc<PinnedDirFs>,
    clock: SharedClock,
) -> watch::Receiver<Option<String>> {
    let bucket_failed = broker.node().bucket.as_ref().map(|bucket| bucket.failed());
    let disk_failed = broker.disk_failed();
    let superseded = broker.controller().wait_until_superseded();
    let directory_lost = directory_lost(broker, data_dir, clock);

    let failed = async move {
        match bucket_failed {
            Some(failed) => failed.await.map(|error| error.to_string()),
            None => tokio::select! {
                failure = disk_failed => {
                    failure.map(|failure| format!("its disk failed, and other brokers can take over: {failure}"))
                }
                reason = superseded => reason,
                reason = directory_lost => reason,
            },
        }
    };

    let (death, died) = watch::channel(None);
    let supervisor = broker.node().shutdown.supervisor().clone();
    let broker = Arc::downgrade(broker);

    let monitor = async move {
        let reason = tokio::select! {
            biased;
            cause = supervisor.failed() => Some(cause),
            reason = failed => reason,
        };
        let Some(reason) = reason else { return };

        tracing::error!("broker failed: {reason}");
        if let Some(broker) = broker.upgrade() {
            broker.kill().await;
        }
        death.send_replace(Some(reason));
    };
    // The monitor outlives the broker's own tasks.
    Supervisor::default().spawn(&Handle::current(), Box::pin(monitor));
    died
}

/// Waits until the data directory is moved, replaced or deleted. Returns `None` if the broker stops first.
fn directory_lost(
    broker: &Arc<Broker>,
    data_dir: Arc<PinnedDirFs>,
    clock: SharedClock,
) -> impl Future<Output = Option<String>> + use<> {
    let shutdown = broker.node().shutdown.clone();
    let broker = Arc::downgrade(broker);
    async move {
        // The directory's modification times at the last two checks, oldest first.
        let mut recent_times = [None; 2];
        loop {
            shutdown.unless_begun(clock.sleep(DIRECTORY_CHECK_INTERVAL)).await?;
            let data_dir = data_dir.clone();
            let broker = broker.upgrade()?;
            match shutdown.blocking(move || check_directories(&broker, &data_dir, recent_times)).await? {
                Ok(modified) => recent_times = [recent_times[1], modified],
                Err(loss) => return Some(loss.to_string()),
            }
        }
    }
}

/// Checks the data directory, and returns its modification time. Partition directories are checked only if that time
/// differs from either of the last two checks. Comparing with one check is not enough, because two changes can share a
/// timestamp.
fn check_directories(
    broker: &Broker,
    data_dir: &PinnedDirFs,
    recent_times: [Option<Timestamp>; 2],
) -> Result<Option<Timestamp>, DirectoryLost> {
    let modified = data_dir.stat(broker.replicas().root()).ok().flatten().map(|stat| stat.modified);
    data_dir.check()?;

    if recent_times != [modified; 2]
        && let Some(loss) = find_lost_partition(broker, data_dir)
    {
        return Err(data_dir.fail(loss));
    }
    Ok(modified)
}

/// Finds an open partition whose directory is gone. Appends to its open files would be acknowledged and then lost. In a
/// multi-broker cluster, the scrub reports this as corruption instead, and another replica repairs it.
fn find_lost_partition(broker: &Broker, data_dir: &PinnedDirFs) -> Option<DirectoryLost> {
    if broker.controller().read(|image| image.brokers().count()) > 1 {
        return None;
    }

    let root = broker.replicas().root();
    let names: HashSet<String> = data_dir.list(root).ok()?.into_iter().map(|entry| entry.name).collect();
    for partition in broker.replicas().all_open() {
        let name = partition.id().to_string();
        let is_missing = !names.contains(&name) && matches!(data_dir.stat(&root.join(&name)), Ok(None));
        // The broker closes a partition before it removes the directory itself.
        if is_missing && !partition.is_closed() {
            return Some(DirectoryLost::Partition(root.join(name)));
        }
    }
    None
}
