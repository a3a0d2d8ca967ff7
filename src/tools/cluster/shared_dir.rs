//! A data directory that several processes share: finds its brokers, or starts them in this process.
//!
//! ```text
//! .open.lock       locked while a process looks for the brokers or starts them; also identifies the directory
//! ```
//!
//! Crash: the operating system releases a process's locks, and the next process recovers the logs like any restarted
//! broker.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_broker::BrokerStartError;
use strandline_common::blocking::in_place;
use strandline_common::ids::NodeId;
use strandline_log::StorageError;
use strandline_log::dir::{LOCK, create_data_dir};
use strandline_log::fs::pinned::{DirectoryLost, PinnedDirFs};
use strandline_log::fs::{File, FileSystem, OpenMode, RealFs};
use strandline_log::meta_properties::MetaProperties;

use super::owner::{self, DirectoryOwner};
use super::{BrokerSettings, ClusterAccess, LocalCluster, LocalError, StartError};

const OPEN_LOCK: &str = ".open.lock";
const HOST: &str = "127.0.0.1";

/// Identifies a shared directory on this machine, even after it is moved. A copy of the directory has a different ID.
pub type SharedDirId = (u64, u64);

/// The running brokers of a directory, each with its log directory.
pub type DirectoryOwners = Vec<(PathBuf, DirectoryOwner)>;

/// The result of looking for a directory's brokers.
#[derive(Debug)]
pub enum BrokerLookup {
    /// The brokers are already running.
    Running(DirectoryOwners),
    /// This lookup started the brokers in this process.
    Started(Arc<LocalCluster>, DirectoryOwners),
    /// Another process is starting the brokers, or looking for them.
    Busy,
    /// No broker is running, and the caller did not ask to start one.
    Stopped,
}

/// An open shared directory.
#[derive(Debug)]
pub struct SharedDir {
    path: PathBuf,
    id: SharedDirId,
    fs: Arc<PinnedDirFs>,
    /// Held open, so that a replacement directory cannot reuse the ID.
    _lock_file: Arc<dyn File>,
}

impl SharedDir {
    /// Opens the directory at an absolute path, and creates it if it is missing.
    ///
    /// # Errors
    /// File system errors.
    pub fn create(path: &Path) -> io::Result<SharedDir> {
        create_data_dir(&*RealFs::shared(), path)?;
        SharedDir::open(path, OpenMode::Create)
    }

    /// Opens the directory that another process has opened, if this process finds it at the same path.
    pub fn reopen(path: &Path, id: SharedDirId) -> Option<SharedDir> {
        SharedDir::open(path, OpenMode::Read).ok().filter(|dir| dir.id == id)
    }

    fn open(path: &Path, mode: OpenMode) -> io::Result<SharedDir> {
        let fs = PinnedDirFs::new(RealFs::shared(), path, OPEN_LOCK);
        let lock_file = fs.open(&path.join(OPEN_LOCK), mode)?;
        let identity = fs.pin()?;
        Ok(SharedDir { path: path.to_owned(), id: (identity.device, identity.inode), fs, _lock_file: lock_file })
    }

    /// Returns the path at which the directory was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory's ID.
    pub fn id(&self) -> SharedDirId {
        self.id
    }

    /// Checks that the directory is still at its path.
    ///
    /// # Errors
    /// Fails if the directory was moved, replaced or deleted.
    pub fn check(&self) -> Result<(), DirectoryLost> {
        self.fs.check()
    }

    /// Looks for the directory's brokers once. With `may_start`, starts them if none is running.
    ///
    /// # Errors
    /// The directory cannot be read, or its brokers fail to start.
    pub fn find_or_start(&self, may_start: bool) -> BoxFuture<'_, Result<BrokerLookup, LocalError>> {
        Box::pin(async move {
            let _open_lock = match self.fs.lock(&self.path.join(OPEN_LOCK)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(BrokerLookup::Busy),
                lock => lock.map_err(|error| self.io_error(error))?,
            };

            let log_dirs = in_place(|| self.log_dirs()).map_err(|error| self.io_error(error))?;
            for log_dir in &log_dirs {
                if self.fs.lock_holder(&log_dir.join(LOCK)).map_err(|error| self.io_error(error))?.is_some() {
                    // A broker that holds the lock but has not published its address cannot be reached yet.
                    let owners = owners_of(&log_dirs);
                    return Ok(if owners.is_empty() { BrokerLookup::Busy } else { BrokerLookup::Running(owners) });
                }
            }
            if !may_start {
                return Ok(BrokerLookup::Stopped);
            }

            match self.start(log_dirs.len()).await {
                Ok(cluster) => Ok(BrokerLookup::Started(Arc::new(cluster), owners_of(&log_dirs))),
                // `Cluster` and `strandline serve` lock the data directory without taking `.open.lock`.
                Err(LocalError::Start {
                    source: StartError::Open(BrokerStartError::Log(StorageError::Locked { .. })),
                    ..
                }) => Ok(BrokerLookup::Busy),
                Err(error) => Err(error),
            }
        })
    }

    /// Returns the directory itself, or the subdirectory of each broker if there are several.
    fn log_dirs(&self) -> io::Result<Vec<PathBuf>> {
        let mut log_dirs = Vec::new();
        for entry in self.fs.list(&self.path)? {
            let log_dir = self.path.join(&entry.name);
            if entry.name.starts_with("broker-") && MetaProperties::is_in(&*self.fs, &log_dir) {
                log_dirs.push(log_dir);
            }
        }

        log_dirs.sort_unstable();
        Ok(if log_dirs.is_empty() { vec![self.path.clone()] } else { log_dirs })
    }

    /// Starts the directory's brokers.
    async fn start(&self, brokers: usize) -> Result<LocalCluster, LocalError> {
        let free_ports = [0, 0];
        let settings = self.settings(free_ports);
        match NodeId::try_from(brokers).unwrap_or(NodeId::MAX) {
            1 => self.start_single(&settings).await,
            count => LocalCluster::start(&settings, count, HOST, 0, &self.path).await,
        }
    }

    /// Prefers the previous broker's ports, so that clients that know only its address can reconnect.
    async fn start_single(&self, on_free_ports: &BrokerSettings) -> Result<LocalCluster, LocalError> {
        let previous = owner::last_published(&self.path).filter(|owner| owner.shared_dir == Some(self.id));
        let addresses = previous.map(|owner| owner.addresses()).unwrap_or_default();

        let mut ports = [0, 0];
        for (port, address) in ports.iter_mut().zip(addresses) {
            // Probe the port first, because a broker would keep retrying a port that is in use.
            if let Some(previous) = address
                && on_free_ports.transport.bind(HOST, previous.port).await.is_ok()
            {
                *port = previous.port;
            }
        }

        match LocalCluster::start_single(self.settings(ports)).await {
            Err(LocalError::Start { source: StartError::Bind { .. }, .. }) => {
                LocalCluster::start_single(on_free_ports.clone()).await
            }
            result => result,
        }
    }

    fn settings(&self, [port, registry_port]: [u16; 2]) -> BrokerSettings {
        let mut settings = BrokerSettings::new().with_metrics().for_owner_only().with_file_system(self.fs.clone());
        settings.shared_dir = Some(self.id);
        settings.set_data_dir(&self.path);
        settings.set("group.initial.rebalance.delay.ms", "0");
        settings.set("listeners", &format!("PLAINTEXT://{HOST}:{port}"));
        settings.set("schema.registry.listener", &format!("PLAINTEXT://{HOST}:{registry_port}"));
        ClusterAccess::open().secure_controller_listener(&mut settings);
        settings
    }

    fn io_error(&self, source: io::Error) -> LocalError {
        LocalError::DataDir { path: self.path.clone(), source }
    }
}

fn owners_of(log_dirs: &[PathBuf]) -> DirectoryOwners {
    log_dirs.iter().filter_map(|log_dir| Some((log_dir.clone(), DirectoryOwner::from_dir(log_dir)?))).collect()
}
