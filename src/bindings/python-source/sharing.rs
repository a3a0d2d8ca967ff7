//! The lifetime of a broker that the clients from `open_cluster` share.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pyo3::prelude::*;
use strandline_cluster::owner::DirectoryOwner;
use strandline_common::transport::{BoxStream, IoFuture, TcpTransport, Transport, TransportListener};
use strandline_python_runtime::{self as runtime, errors};

use crate::ClusterSource;
use crate::brokers::LocalBrokers;

/// How often a client checks that the directory's owner is still running.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A broker whose lifetime this client does not control.
#[derive(Debug)]
struct WatchedOwner {
    dir: PathBuf,
    owner: DirectoryOwner,
    has_left: AtomicBool,
}

impl ClusterSource {
    /// Returns a source that keeps the brokers running until [`ClusterSource::release`], or `None` if they have stopped.
    pub fn share(brokers: &Arc<LocalBrokers>, py: Python<'_>) -> PyResult<Option<Arc<ClusterSource>>> {
        if brokers.is_closed() {
            return Ok(None);
        }
        let source = ClusterSource::of_brokers(brokers, py)?;
        let sharer = Arc::downgrade(&source);

        let mut sharers = brokers.sharers.lock();
        sharers.retain(|other| other.strong_count() > 0);
        sharers.push(sharer);
        Ok((!brokers.is_closed()).then_some(source))
    }

    /// Stops the brokers if this is the last source that shares them.
    pub async fn release(&self) -> Result<(), String> {
        let unused = self.brokers.as_ref().and_then(|brokers| {
            let mut sharers = brokers.sharers.lock();
            let index = sharers.iter().position(|sharer| std::ptr::addr_eq(sharer.as_ptr(), self))?;
            sharers.swap_remove(index);
            sharers.retain(|other| other.strong_count() > 0);
            if sharers.is_empty() { brokers.take() } else { None }
        });
        match unused {
            Some((local, temporary)) => LocalBrokers::stop(local, temporary).await,
            None => Ok(()),
        }
    }

    /// Fails all calls once `owner` has released `dir`. Retries cannot help, because the next owner has another port.
    pub fn watch_owner(self: &Arc<Self>, dir: PathBuf, owner: DirectoryOwner) -> PyResult<()> {
        self.transport.0.get_or_init(|| WatchedOwner { dir, owner, has_left: AtomicBool::new(false) });
        let source = Arc::downgrade(self);
        runtime::handle()?.spawn(async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let Some(source) = source.upgrade() else { return };
                if let Some(cause) = source.transport.owner_failure() {
                    return source.fail(&cause).await;
                }
            }
        });
        Ok(())
    }

    /// Fails if the broker that `open_cluster` connected to has stopped.
    pub fn check_owner(&self) -> PyResult<()> {
        self.owner_check().check()
    }

    /// Returns [`ClusterSource::check_owner`] for an object that may outlive this source.
    pub fn owner_check(&self) -> OwnerCheck {
        OwnerCheck(self.transport.clone())
    }
}

/// Detects that the broker that `open_cluster` connected to has stopped. The default watches no broker.
#[derive(Debug, Clone, Default)]
pub struct OwnerCheck(Arc<WatchedTcp>);

impl OwnerCheck {
    /// Fails if the broker has stopped.
    pub fn check(&self) -> PyResult<()> {
        self.0.owner_failure().map_or(Ok(()), |cause| Err(errors::owner_stopped(cause)))
    }
}

/// TCP that stops connecting once the watched owner has left, because another broker may reuse its port.
#[derive(Debug, Default)]
pub(crate) struct WatchedTcp(OnceLock<WatchedOwner>);

impl Transport for WatchedTcp {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        TcpTransport.bind(host, port)
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        match self.owner_failure() {
            Some(cause) => Box::pin(std::future::ready(Err(io::Error::other(cause)))),
            None => TcpTransport.connect(host, port),
        }
    }
}

impl WatchedTcp {
    fn owner_failure(&self) -> Option<String> {
        let WatchedOwner { dir, owner, has_left } = self.0.get()?;
        if !has_left.load(Ordering::Relaxed) && !owner.has_left(dir) {
            return None;
        }
        has_left.store(true, Ordering::Relaxed);
        Some(format!("the broker in process {} has stopped: call open_cluster({dir:?}) again", owner.process))
    }
}
