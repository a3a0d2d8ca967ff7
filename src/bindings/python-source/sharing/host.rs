//! This process's state for a shared directory: the brokers that it may be running, and the clients that keep them
//! running.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_cluster::LocalError;
use strandline_cluster::shared_dir::{BrokerLookup, DirectoryOwners, SharedDir};
use strandline_python_runtime::{self as runtime, Close, CloseFuture};

use crate::brokers::{LocalBrokers, UncleanStopError};

#[derive(Default)]
struct DirectoryHosts(Mutex<Vec<Weak<DirectoryHost>>>);

/// The per-process state of a shared directory, used by all of the process's clients of that directory.
pub(super) struct DirectoryHost {
    pub(super) dir: SharedDir,
    /// Locked while the brokers are looked up, started or stopped.
    hosted: tokio::sync::Mutex<Option<HostedBrokers>>,
    /// Each client that keeps the brokers running holds a clone.
    users: Arc<()>,
    has_exited: AtomicBool,
}

struct HostedBrokers {
    brokers: Arc<LocalBrokers>,
    owners: DirectoryOwners,
    /// A deliberate cycle: running brokers outlive clients that are garbage collected without being closed.
    _host: Arc<DirectoryHost>,
}

impl DirectoryHost {
    /// Returns this process's host for a directory, creating it if necessary.
    pub(super) fn get_or_create(py: Python<'_>, dir: SharedDir) -> PyResult<Arc<DirectoryHost>> {
        let hosts = &runtime::local::<DirectoryHosts>()?.0;

        // If the directory was renamed, its previous brokers may not have detected that yet, so wait for them to fail.
        let known: Vec<_> = hosts.lock().iter().filter_map(Weak::upgrade).collect();
        for host in known.iter().filter(|host| host.dir.id() == dir.id() && host.dir.check().is_err()) {
            runtime::wait(py, host.wait_until_failed())?;
        }

        let mut hosts = hosts.lock();
        hosts.retain(|host| host.strong_count() > 0);
        let is_same = |host: &Arc<DirectoryHost>| host.dir.id() == dir.id() && host.dir.check().is_ok();
        if let Some(host) = hosts.iter().filter_map(Weak::upgrade).find(is_same) {
            return Ok(host);
        }

        let host = Arc::new(DirectoryHost {
            dir,
            hosted: tokio::sync::Mutex::default(),
            users: Arc::default(),
            has_exited: AtomicBool::new(false),
        });
        hosts.push(Arc::downgrade(&host));
        drop(hosts);
        runtime::close_at_exit(&host)?;
        Ok(host)
    }

    /// Returns a token that keeps [`DirectoryHost::stop_if_unused`] from stopping the brokers.
    pub(super) fn user_token(&self) -> Arc<()> {
        self.users.clone()
    }

    /// Returns the brokers, if they run in this process.
    pub(super) async fn brokers(&self) -> Option<Arc<LocalBrokers>> {
        self.hosted.lock().await.as_ref().map(|hosted| hosted.brokers.clone())
    }

    /// Looks up the brokers once, and starts them if none is running and `may_start` returns true. This is not
    /// cancellation safe.
    pub(super) async fn find_or_start(
        self: &Arc<Self>,
        may_start: impl FnOnce() -> bool,
    ) -> Result<BrokerLookup, LocalError> {
        let mut hosted = self.hosted.lock().await;
        if let Some(hosted) = &*hosted {
            // Failed brokers count as busy until `forget_on_failure` removes them.
            let has_failed = hosted.brokers.local.failure().is_some();
            return Ok(if has_failed { BrokerLookup::Busy } else { BrokerLookup::Running(hosted.owners.clone()) });
        }

        let lookup = self.dir.find_or_start(may_start() && !self.has_exited.load(Ordering::Acquire)).await?;
        if let BrokerLookup::Started(local, owners) = &lookup {
            let brokers = LocalBrokers::of_shared_dir(local.clone(), self.dir.path().to_owned());
            *hosted = Some(HostedBrokers { brokers, owners: owners.clone(), _host: self.clone() });
            tokio::spawn(forget_on_failure(Arc::downgrade(self), local.failed()));
        }
        Ok(lookup)
    }

    /// Stops this process's brokers, unless another client uses them.
    pub(super) async fn stop_if_unused(&self) -> Result<(), UncleanStopError> {
        let mut hosted = self.hosted.lock().await;
        let unused = hosted.take_if(|_| Arc::strong_count(&self.users) == 1);
        match unused.and_then(|hosted| hosted.brokers.mark_closed()) {
            Some((local, temporary)) => LocalBrokers::stop(local, temporary).await,
            None => Ok(()),
        }
    }

    async fn wait_until_failed(&self) {
        while self.brokers().await.is_some() {
            tokio::time::sleep(super::RETRY_INTERVAL).await;
        }
    }
}

async fn forget_on_failure(host: Weak<DirectoryHost>, failed: impl Future<Output = Option<String>>) {
    if failed.await.is_some()
        && let Some(host) = host.upgrade()
    {
        host.hosted.lock().await.take_if(|hosted| hosted.brokers.local.failure().is_some());
    }
}

impl Close for DirectoryHost {
    fn close(self: Arc<Self>, within: Duration) -> CloseFuture {
        Box::pin(async move {
            self.has_exited.store(true, Ordering::Release);
            let hosted = self.hosted.lock().await.take();
            if let Some(hosted) = hosted {
                hosted.brokers.close(within).await;
            }
        })
    }

    fn is_broker(&self) -> bool {
        true
    }
}
