//! A client's lease on a shared directory.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_client::ClientError;
use strandline_cluster::LocalError;
use strandline_cluster::owner::lock_holder;
use strandline_cluster::shared_dir::{BrokerLookup, DirectoryOwners, SharedDir, SharedDirId};
use strandline_common::address::HostPort;
use strandline_common::transport::{BoxStream, TcpTransport, Transport};

use super::RETRY_INTERVAL;
use super::host::DirectoryHost;
use super::routes::BrokerRoutes;
use crate::brokers::UncleanStopError;

/// The config key under which a pickled client or scan stores its [`PickledLease`].
const PICKLE_KEY: &str = "shared.directory";
/// How long one connection attempt waits for a broker that is starting or stopping in another process.
pub(super) const CONNECT_WAIT: Duration = Duration::from_secs(5);

type PickledLease = (PathBuf, SharedDirId, DirectoryOwners);

/// Connects a client to its directory's brokers, and restarts them in this process if their process has exited.
pub(crate) struct DirectoryLease {
    pub(super) host: Arc<DirectoryHost>,
    pub(super) routes: Mutex<BrokerRoutes>,
    state: Mutex<LeaseState>,
}

enum LeaseState {
    /// Keeps this process's brokers running.
    Held { _token: Arc<()> },
    /// Unpickled objects are rarely closed, so an unpickled lease keeps the brokers running only if it started them.
    Unpickled,
    /// The client is closed, and must not start brokers.
    Released,
}

impl DirectoryLease {
    pub(super) fn new(host: Arc<DirectoryHost>) -> Arc<DirectoryLease> {
        let state = Mutex::new(LeaseState::Held { _token: host.user_token() });
        Arc::new(DirectoryLease { host, routes: Mutex::default(), state })
    }

    /// Returns the config entry from which [`DirectoryLease::unpickle`] restores this lease.
    pub(super) fn pickle(&self) -> io::Result<(String, String)> {
        let dir = &self.host.dir;
        let lease: PickledLease = (dir.path().to_owned(), dir.id(), self.routes.lock().owners().clone());
        Ok((PICKLE_KEY.to_owned(), serde_json::to_string(&lease)?))
    }

    /// Restores a lease from `config`. Returns `None` if this process cannot see the directory, in which case the
    /// client connects by address.
    pub(crate) fn unpickle(py: Python<'_>, config: &[(String, String)]) -> PyResult<Option<Arc<DirectoryLease>>> {
        let Some((_, json)) = config.iter().find(|(key, _)| key == PICKLE_KEY) else { return Ok(None) };
        let (path, id, owners): PickledLease = serde_json::from_str(json).map_err(io::Error::from)?;
        let Some(dir) = SharedDir::reopen(&path, id) else { return Ok(None) };

        let lease = DirectoryLease::new(DirectoryHost::get_or_create(py, dir)?);
        lease.routes.lock().update(owners);
        *lease.state.lock() = LeaseState::Unpickled;
        Ok(Some(lease))
    }

    /// Returns the addresses at which the brokers were last found.
    pub(crate) fn bootstrap_servers(&self) -> Option<String> {
        self.routes.lock().bootstrap_servers()
    }

    /// Stops this process's brokers if this was their last client. Returns whether the lease was held.
    pub(super) async fn release(&self) -> Result<bool, UncleanStopError> {
        let previous = std::mem::replace(&mut *self.state.lock(), LeaseState::Released);
        if !matches!(previous, LeaseState::Held { .. }) {
            return Ok(false);
        }
        drop(previous);
        self.host.stop_if_unused().await.map(|()| true)
    }

    /// Looks up the brokers once. With `may_start`, starts them if none is running.
    pub(super) async fn look_up(self: &Arc<Self>, may_start: bool) -> Result<BrokerLookup, LocalError> {
        let lease = self.clone();
        // Run this in a task, so that a timeout or Ctrl-C cannot abandon a broker halfway through startup.
        let task = tokio::spawn(async move {
            let is_open = || !matches!(*lease.state.lock(), LeaseState::Released);
            let lookup = lease.host.find_or_start(|| may_start && is_open()).await?;
            if let BrokerLookup::Running(owners) | BrokerLookup::Started(_, owners) = &lookup {
                lease.routes.lock().update(owners.clone());
            }

            let mut state = lease.state.lock();
            // An unpickled lease that starts the brokers becomes one of their users, which keeps them running.
            if matches!((&*state, &lookup), (LeaseState::Unpickled, BrokerLookup::Started(..))) {
                *state = LeaseState::Held { _token: lease.host.user_token() };
            }
            Ok(lookup)
        });
        task.await
            .map_err(|error| LocalError::DataDir { path: self.host.dir.path().to_owned(), source: error.into() })?
    }

    /// Connects to the listener that is or was at `host:port`. For a permanent failure, the I/O error wraps a
    /// [`ClientError`].
    pub(crate) async fn connect(self: &Arc<Self>, host: &str, port: u16) -> io::Result<BoxStream> {
        let requested = HostPort::new(host, port);
        let deadline = Instant::now() + CONNECT_WAIT;
        loop {
            if self.ensure_running().await.map_err(io::Error::other)? {
                let address = self.routes.lock().resolve(&requested);
                let HostPort { host, port } = address.ok_or(io::ErrorKind::ConnectionRefused)?;
                match TcpTransport.connect(&host, port).await {
                    // The broker is stopping, and is about to unlock the directory.
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused && self.may_take_over() => {}
                    result => return result,
                }
            }

            if Instant::now() >= deadline {
                return Err(io::Error::new(io::ErrorKind::TimedOut, self.describe_unreachable(CONNECT_WAIT)));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Takes over the directory if necessary. Returns `false` while another process is starting the brokers.
    async fn ensure_running(self: &Arc<Self>) -> Result<bool, ClientError> {
        let may_take_over = self.may_take_over();
        let lookup = self.look_up(may_take_over).await;
        self.host.dir.check().map_err(|loss| ClientError::ClusterUnavailable(loss.to_string().into()))?;

        let path = self.host.dir.path();
        let process = self.routes.lock().first_owner().map(|owner| owner.process.clone()).unwrap_or_default();
        let cause = match lookup {
            Ok(BrokerLookup::Running(_) | BrokerLookup::Started(..)) => return Ok(true),
            Ok(BrokerLookup::Busy) => return Ok(false),
            Ok(BrokerLookup::Stopped) if may_take_over => return Err(ClientError::Closed("cluster")),
            Ok(BrokerLookup::Stopped) => {
                format!("the broker in process {process} has stopped: call open_cluster({path:?}) again")
            }
            Err(error) => format!(
                "this process could not take over the broker from process {process}: {error}. Fix the cause, and call \
                 open_cluster({path:?}) again"
            ),
        };
        Err(ClientError::ClusterUnavailable(cause.into()))
    }

    /// Returns whether this process may take over, which is allowed only for brokers that `open_cluster` started. Other
    /// brokers may depend on settings that the directory does not store, such as retention, and need the directory to
    /// be unlocked when they restart.
    fn may_take_over(&self) -> bool {
        self.routes.lock().first_owner().is_none_or(|owner| owner.shared_dir.is_some())
    }

    /// If the brokers run in another process, returns a hint that the process may be suspended.
    pub(crate) fn explain_silence(&self) -> Option<String> {
        let process = self.routes.lock().first_owner()?.process.clone();
        (process != std::process::id().to_string()).then(|| {
            format!(
                "process {process}, which runs the broker of {}, is not responding: resume it if it is suspended (`fg` or \
                 `kill -CONT {process}`), or stop it",
                self.host.dir.path().display()
            )
        })
    }

    pub(super) fn describe_unreachable(&self, waited: Duration) -> String {
        let path = self.host.dir.path();
        format!(
            "{} is locked by process {}, but no broker was reachable within {} s: stop that process, or pass its \
             address to connect()",
            path.display(),
            lock_holder(path).as_deref().unwrap_or("(unknown)"),
            waited.as_secs()
        )
    }
}
