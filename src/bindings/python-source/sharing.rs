//! Clients created by `open_cluster`. Their broker runs in whichever process needed it first.
//!
//! If that process exits, another process takes over the directory as part of opening a connection. Every client type
//! therefore sees an ordinary broker restart, an idle client never takes over, and no step needs the GIL.

mod host;
mod lease;
mod routes;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use strandline_cluster::LocalError;
use strandline_cluster::owner::network_identity;
use strandline_cluster::shared_dir::{BrokerLookup, SharedDir};
use strandline_common::address::HostPort;
use strandline_common::transport::{TcpTransport, Transport};
use strandline_protocol::ErrorCode;
use strandline_python_runtime::{self as runtime, errors, log};

use self::host::DirectoryHost;
use self::lease::CONNECT_WAIT;
pub(crate) use self::lease::DirectoryLease;
use crate::ClusterSource;
use crate::brokers::UncleanStopError;

/// How long `open_cluster` waits for a broker that is starting or stopping in another process.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl ClusterSource {
    /// Connects to the brokers of a directory, or starts them.
    pub fn open_shared(py: Python<'_>, path: &Path) -> PyResult<Arc<ClusterSource>> {
        log::show(py)?;
        runtime::raise_open_files_limit();
        let dir = runtime::outside(py, || SharedDir::create(path))
            .map_err(|source| errors::local(LocalError::DataDir { path: path.to_owned(), source }))?;
        let lease = DirectoryLease::new(DirectoryHost::get_or_create(py, dir)?);

        let lookup = runtime::wait(py, wait_for_brokers(&lease))?.map_err(|error| match error {
            LocalError::Start { source, .. } => errors::started(source.to_string(), &source),
            other => errors::local(other),
        })?;
        lookup.map_err(|message| errors::coded(ErrorCode::REQUEST_TIMED_OUT, message))?;

        let brokers = runtime::wait(py, lease.host.brokers())?;
        let mut config = match &brokers {
            Some(brokers) => brokers.client_config()?,
            None => guest_config(&lease)?,
        };
        config.push(lease.pickle()?);
        let bootstrap = brokers.as_ref().map(|brokers| brokers.local.bootstrap_servers()).unwrap_or_default();
        ClusterSource::with_lease(py, bootstrap, config, brokers, None, Some(lease))
    }

    /// Returns whether this is a client of `open_cluster`.
    pub fn shares_directory(&self) -> bool {
        self.lease.is_some()
    }

    /// Releases the lease on a shared directory. Stops its brokers if they run in this process and have no other client
    /// here.
    pub async fn release(&self) -> Result<(), UncleanStopError> {
        let Some(lease) = &self.lease else { return Ok(()) };
        let was_held = lease.release().await?;

        // Like `Cluster.close`, the first call reports a failure of this client's own brokers.
        if was_held
            && let Some(brokers) = &self.brokers
            && let Some(failure) = brokers.local.failure()
        {
            return Err(UncleanStopError::new(failure, &brokers.local));
        }
        Ok(())
    }
}

/// Waits until the brokers accept connections. The inner error explains why they cannot be reached.
async fn wait_for_brokers(lease: &Arc<DirectoryLease>) -> Result<Result<BrokerLookup, String>, LocalError> {
    let started = Instant::now();
    let mut has_warned = false;
    while started.elapsed() < OPEN_TIMEOUT {
        let may_start = true;
        let lookup = lease.look_up(may_start).await?;
        let is_ready = match &lookup {
            BrokerLookup::Started(..) => true,
            BrokerLookup::Running(_) => lease.host.brokers().await.is_some() || is_listening(lease).await,
            BrokerLookup::Busy | BrokerLookup::Stopped => false,
        };
        if is_ready {
            return Ok(Ok(lookup));
        }
        if let (BrokerLookup::Running(_), Some(message)) = (&lookup, describe_other_network(lease)) {
            return Ok(Err(message));
        }

        if !has_warned && started.elapsed() >= CONNECT_WAIT {
            has_warned = true;
            log::soon(log::Level::Warning, format!("still waiting: {}", lease.describe_unreachable(CONNECT_WAIT)));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(Err(lease.describe_unreachable(OPEN_TIMEOUT)))
}

/// Returns an error message if the directory's owner runs in another container or on another host, in which case
/// retrying cannot help.
fn describe_other_network(lease: &DirectoryLease) -> Option<String> {
    let owner = lease.routes.lock().first_owner().cloned()?;
    owner.network.filter(|network| *network != network_identity())?;
    Some(format!(
        "{} is locked by process {} in another container or on another host, and its broker at {} cannot be reached from \
         here: stop that process, or run `strandline serve` on a reachable address and pass that address to connect()",
        lease.host.dir.path().display(),
        owner.process,
        owner.bootstrap_servers
    ))
}

async fn is_listening(lease: &DirectoryLease) -> bool {
    let addresses = lease.routes.lock().first_owner().map(|owner| owner.addresses());
    let Some([Some(HostPort { host, port }), _]) = addresses else { return false };
    matches!(tokio::time::timeout(Duration::from_secs(5), TcpTransport.connect(&host, port)).await, Ok(Ok(_)))
}

/// Returns the settings for connecting to brokers that run in another process.
fn guest_config(lease: &DirectoryLease) -> PyResult<Vec<(String, String)>> {
    let owner = lease.routes.lock().first_owner().cloned();
    if let Some(owner) = owner.as_ref().filter(|owner| !owner.is_plaintext) {
        return Err(errors::invalid(format!(
            "the broker that owns {} requires TLS or SASL: call connect({:?}, ...) with its security settings",
            lease.host.dir.path().display(),
            owner.bootstrap_servers
        )));
    }

    let registry_url = owner.and_then(|owner| owner.schema_registry);
    Ok(registry_url.map(|url| ("schema.registry.url".to_owned(), url)).into_iter().collect())
}
