//! Tells other processes how to reach the broker that has locked a local data directory.
//!
//! ```text
//! .address    {"process":"4711","bootstrap_servers":"127.0.0.1:40123","is_plaintext":true,"schema_registry":null}
//! ```
//!
//! The file is meant for other processes on this machine, so it bypasses simulated file systems and injected faults.
//!
//! Crash: the file is not synced, and outlives its broker. It is valid only while the process it names holds the
//! directory lock. Process ids are reused, so a broker empties a stale file before acquiring the lock.

use crate::shared_dir::SharedDirId;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use strandline_common::address::HostPort;
use strandline_config::{ConfigValues, rules};
use strandline_log::StorageError;
use strandline_log::dir::LOCK;
use strandline_log::fs::{FsyncMode, RealFs, read_file, replace_file};

const ADDRESS: &str = ".address";
const MAX_BYTES: usize = 4096;

/// The running broker that has locked a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryOwner {
    /// The broker's process id.
    pub process: String,
    /// The advertised address of the broker's first listener.
    pub bootstrap_servers: String,
    /// Whether that listener requires neither TLS nor SASL.
    pub is_plaintext: bool,
    /// The URL of the broker's schema registry.
    pub schema_registry: Option<String>,
    /// The ID of the shared directory, if other processes may take it over when this broker stops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_dir: Option<SharedDirId>,
    /// The broker's [`network_identity`]. Earlier releases omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
}

impl DirectoryOwner {
    /// Returns the owner of a directory, once it accepts clients.
    pub fn from_dir(dir: &Path) -> Option<DirectoryOwner> {
        let holder = lock_holder(dir)?;
        last_published(dir).filter(|owner| owner.process == holder)
    }

    /// Returns the host and port of the Kafka listener, and of the schema registry.
    pub fn addresses(&self) -> [Option<HostPort>; 2] {
        let registry = self.schema_registry.as_deref().and_then(|url| Some(url.split_once("://")?.1));
        [Some(self.bootstrap_servers.as_str()), registry].map(|address| {
            let (host, port) = address?.rsplit_once(':')?;
            Some(HostPort::new(host.trim_matches(['[', ']']), port.parse().ok()?))
        })
    }

    /// Returns whether this broker has released the directory. An I/O error, such as too many open files, does not
    /// count as a release.
    fn has_left(&self, dir: &Path) -> bool {
        let holder = RealFs::shared().lock_holder(&dir.join(LOCK));
        holder.is_ok_and(|holder| holder.as_ref() != Some(&self.process))
            || last_published(dir).is_some_and(|owner| owner != *self)
    }

    /// Writes the address file, if this process has locked a local data directory.
    pub(crate) fn publish(&self, properties: &ConfigValues) {
        for dir in data_dirs(properties).filter(|dir| lock_holder(dir).as_ref() == Some(&self.process)) {
            // Serializing these fields cannot fail.
            write(&dir, &serde_json::to_vec(self).unwrap_or_default());
        }
    }
}

/// Identifies the host and network namespace of this process, which determine what a loopback address reaches.
pub fn network_identity() -> String {
    let namespace = RealFs::shared().read_link(Path::new("/proc/self/ns/net")).ok().flatten().unwrap_or_default();
    format!("{} {}", strandline_common::os::host_name(), namespace.display())
}

/// Returns the process that has locked a data directory.
pub fn lock_holder(dir: &Path) -> Option<String> {
    RealFs::shared().lock_holder(&dir.join(LOCK)).ok().flatten()
}

/// Returns the address of the broker whose lock caused an error.
pub fn blocking_address(error: &StorageError) -> Option<String> {
    let (StorageError::Locked { path, .. } | StorageError::InUse { path, .. }) = error else { return None };
    DirectoryOwner::from_dir(path).map(|owner| owner.bootstrap_servers)
}

/// Empties the address file of a broker that has stopped.
pub(crate) fn clear_stale_address(properties: &ConfigValues) {
    for dir in data_dirs(properties).filter(|dir| last_published(dir).is_some_and(|owner| owner.has_left(dir))) {
        write(&dir, b"");
    }
}

fn data_dirs(properties: &ConfigValues) -> impl Iterator<Item = PathBuf> {
    rules::data_dirs(properties).into_iter().map(PathBuf::from)
}

/// Returns the broker that last published its address, which may have stopped.
pub(crate) fn last_published(dir: &Path) -> Option<DirectoryOwner> {
    let json = read_file(&*RealFs::shared(), &dir.join(ADDRESS), MAX_BYTES).ok()??;
    serde_json::from_slice(&json).ok()
}

fn write(dir: &Path, content: &[u8]) {
    let path = dir.join(ADDRESS);
    if let Err(error) = replace_file(&*RealFs::shared(), &path, content, FsyncMode::Lazy) {
        tracing::warn!("could not write {}, so open_cluster() cannot find this broker: {error}", path.display());
    }
}
