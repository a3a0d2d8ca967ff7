//! Kills a broker that cannot continue safely.

use std::sync::Arc;
use std::time::Duration;

use strandline_broker::Broker;
use strandline_common::clock::SharedClock;
use strandline_common::supervisor::Supervisor;
use strandline_log::fs::pinned::PinnedDirFs;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// How often a broker checks that its data directory is still in place.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// Kills a broker whose task has panicked, whose disk fails while other brokers can lead, that leads a second cluster, or
/// that has lost its data directory. The channel receives the reason.
pub(super) fn kill_on_failure(
    broker: &Arc<Broker>,
    data_dir: Arc<PinnedDirFs>,
    clock: SharedClock,
) -> watch::Receiver<Option<String>> {
    let bucket_failed = broker.node().bucket.as_ref().map(|bucket| bucket.failed());
    let disk_failed = broker.disk_failed();
    let superseded = broker.controller().superseded();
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
    broker: &Broker,
    data_dir: Arc<PinnedDirFs>,
    clock: SharedClock,
) -> impl Future<Output = Option<String>> + use<> {
    let shutdown = broker.node().shutdown.clone();
    async move {
        loop {
            shutdown.unless_begun(clock.sleep(DIRECTORY_CHECK_INTERVAL)).await?;
            let data_dir = data_dir.clone();
            if let Err(loss) = shutdown.blocking(move || data_dir.check()).await? {
                return Some(loss.to_string());
            }
        }
    }
}
