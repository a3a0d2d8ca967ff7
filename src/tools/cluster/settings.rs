//! The settings of a broker.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;

use strandline_common::clock::{SharedClock, SystemClock};
use strandline_common::transport::SharedTransport;
use strandline_config::{ConfigError, ConfigScope, ConfigValues, broker, bucket, find, is_foreign, properties};
use strandline_log::fs::faulty::DiskFaults;
use strandline_log::fs::{FileSystem, NoFsyncFs, RealFs, read_file};
use strandline_metadata::plan::CreateTopic;

use super::properties::Properties;
use crate::shared_dir::SharedDirId;

/// The maximum size of a properties file.
const MAX_PROPERTIES: usize = 1 << 20;

/// An error in loading or validating broker settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("{path}: {source}")]
    File {
        /// The path.
        path: String,
        /// The reason.
        source: std::io::Error,
    },
    /// An invalid key or value.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A config provider cannot resolve a value.
    #[error("{key}: {problem}")]
    Provider {
        /// The key whose value contains the reference.
        key: String,
        /// The reason.
        problem: String,
    },
}

/// A broker's properties, and its clock, transport and file system.
///
/// ```
/// use strandline_cluster::BrokerSettings;
/// let mut settings = BrokerSettings::new();
/// settings.set("num.partitions", "4");
/// assert!(settings.is_set("num.partitions"));
/// ```
#[derive(Debug, Clone)]
pub struct BrokerSettings {
    pub(super) properties: Properties,
    /// Keys from a properties file that Kafka does not define. They are ignored.
    pub(super) unknown_keys: Vec<String>,
    pub(super) clock: SharedClock,
    pub(super) socket_clock: SharedClock,
    pub(super) transport: SharedTransport,
    pub(super) file_system: Arc<dyn FileSystem>,
    pub(super) disk_faults: Option<DiskFaults>,
    pub(super) durable: bool,
    pub(super) cluster_id: Option<String>,
    /// Whether the broker collects metrics.
    pub(super) has_metrics: bool,
    /// The address of the HTTP server.
    pub(super) http_address: Option<String>,
    pub(super) subprocess_command: Option<Vec<OsString>>,
    /// The object store's directory, if it is inside the cluster's data directory.
    pub(super) warehouse: Option<std::path::PathBuf>,
    /// The JAAS file that `KAFKA_OPTS` names.
    pub(super) jaas_file: Option<std::path::PathBuf>,
    /// The topics to create at startup if they do not exist.
    pub(super) first_topics: Vec<CreateTopic>,
    /// The ID of the data directory, if other processes may take it over.
    pub(super) shared_dir: Option<SharedDirId>,
    /// Whether the broker accepts connections only from this process's user and from root.
    pub(super) is_owner_only: bool,
}

impl Default for BrokerSettings {
    fn default() -> BrokerSettings {
        BrokerSettings::new()
    }
}

impl BrokerSettings {
    /// Returns settings with the default configs, the machine's clock, TCP, and the real file system.
    pub fn new() -> BrokerSettings {
        let clock = SystemClock::shared();
        BrokerSettings {
            properties: Properties::default(),
            unknown_keys: Vec::new(),
            clock: clock.clone(),
            socket_clock: clock,
            transport: strandline_server::tcp_transport(),
            file_system: RealFs::shared(),
            disk_faults: None,
            durable: true,
            cluster_id: None,
            has_metrics: false,
            http_address: None,
            subprocess_command: None,
            warehouse: None,
            jaas_file: None,
            first_topics: Vec::new(),
            shared_dir: None,
            is_owner_only: false,
        }
    }

    /// Reads a Kafka `server.properties` file. Keys that belong to plugins, other vendors or older Kafka versions are
    /// skipped, and logged at startup. A key that looks like a misspelled Kafka key is kept, so that validation reports
    /// it together with any invalid values.
    pub fn from_properties(path: &Path) -> Result<BrokerSettings, SettingsError> {
        let settings = BrokerSettings::new();
        let pairs = properties::read(&settings.read(path)?)?.into_iter();
        let is_foreign = |key: &str| is_foreign(ConfigScope::Broker, key) && !key.starts_with("config.providers");
        let (unknown_keys, properties): (Vec<_>, Vec<_>) = pairs.partition(|(key, _)| is_foreign(key));
        let unknown_keys = unknown_keys.into_iter().map(|(key, _)| key).collect();
        Ok(BrokerSettings { properties: Properties(properties), unknown_keys, ..settings })
    }

    /// Reads a file with settings or a password.
    pub(super) fn read(&self, path: &Path) -> Result<Vec<u8>, SettingsError> {
        let fail = |source| SettingsError::File { path: path.display().to_string(), source };
        let bytes = read_file(self.file_system.as_ref(), path, MAX_PROPERTIES).map_err(fail)?;
        bytes.ok_or_else(|| fail(io::ErrorKind::NotFound.into()))
    }

    /// Sets one key, and replaces its previous value. Values are checked when the broker starts.
    pub fn set(&mut self, key: &str, value: &str) {
        self.properties.retain(|(known, _)| known != key);
        self.properties.push((key.to_owned(), value.to_owned()));
    }

    /// Sets the data directory.
    pub fn set_data_dir(&mut self, path: &Path) {
        self.set("log.dirs", &strandline_config::rules::escape_data_dir(&path.to_string_lossy()));
    }

    /// Returns whether a key is set.
    pub fn is_set(&self, key: &str) -> bool {
        self.properties.iter().any(|(known, _)| known == key)
    }

    /// Returns the value of a key, if it is set.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.properties.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    /// Returns whether the data directory is in an object store.
    pub fn is_in_bucket(&self) -> bool {
        self.get("log.dirs").or(self.get("log.dir")).is_some_and(bucket::is_url)
    }

    /// Returns whether `key` is a known broker config key.
    pub fn is_known_key(key: &str) -> bool {
        find(ConfigScope::Broker, key).is_some()
    }

    /// Returns the values of all keys, with the defaults for those that are not set.
    ///
    /// # Errors
    /// An error for an invalid key or value.
    pub fn values(&self) -> Result<ConfigValues, ConfigError> {
        ConfigValues::broker(self.properties.iter().map(|(key, value)| (key, value))).map(|(values, _)| values)
    }

    /// Replaces all clocks, for example with a [`ManualClock`](strandline_common::clock::ManualClock).
    pub fn with_clock(mut self, clock: SharedClock) -> BrokerSettings {
        self.clock = clock.clone();
        self.socket_clock = clock;
        self
    }

    /// Uses `clock` for records, groups and background jobs, but keeps the system clock for sockets, so that the
    /// duration of client calls does not depend on `clock`.
    pub fn with_moved_clock(mut self, clock: SharedClock) -> BrokerSettings {
        self.clock = clock;
        self.socket_clock = SystemClock::shared();
        self
    }

    /// Uses another transport.
    pub fn with_transport(mut self, transport: SharedTransport) -> BrokerSettings {
        self.transport = transport;
        self
    }

    /// Accepts connections only from this process's user and from root. Has an effect only on Linux.
    pub fn for_owner_only(mut self) -> BrokerSettings {
        self.is_owner_only = true;
        self
    }

    /// Uses another file system.
    pub fn with_file_system(mut self, file_system: Arc<dyn FileSystem>) -> BrokerSettings {
        self.file_system = file_system;
        self
    }

    /// Places the object store in a subdirectory of the cluster's data directory. A fork then gets its own store.
    pub fn with_store_in(mut self, data_dir: &Path) -> BrokerSettings {
        let warehouse = data_dir.join(strandline_snapshot::WAREHOUSE);
        self.set("object.store.url", &warehouse.to_string_lossy());
        self.warehouse = Some(warehouse);
        self
    }

    /// Marks the data directory as temporary, so that the broker never fsyncs it.
    pub fn without_sync(mut self) -> BrokerSettings {
        self.durable = false;
        self
    }

    /// Returns the file system of the broker's data directory. Snapshots and forks bypass it, because they may be kept.
    pub(super) fn data_file_system(&self) -> Arc<dyn FileSystem> {
        let budgeted = self.file_system.with_dirty_budget(!self.durable);
        let mut file_system = budgeted.unwrap_or_else(|| self.file_system.clone());
        if !self.durable {
            file_system = NoFsyncFs::over(file_system);
        }
        // Injected faults also apply to the syncs that are skipped.
        match &self.disk_faults {
            Some(faults) => faults.wrap(file_system),
            None => file_system,
        }
    }

    /// Enables collection of the request, byte and event counters that
    /// [`Broker::metrics`](strandline_broker::Broker::metrics) reports.
    pub fn with_metrics(mut self) -> BrokerSettings {
        self.has_metrics = true;
        self
    }

    /// Serves the metrics and health checks over HTTP at `address`, which is `HOST:PORT`.
    pub fn with_http(mut self, address: &str) -> BrokerSettings {
        self.http_address = Some(address.to_owned());
        self.with_metrics()
    }

    /// Sets the cluster id. A new data directory is formatted with this id, and another cluster's directory is
    /// rejected.
    pub fn in_cluster(mut self, cluster_id: &str) -> BrokerSettings {
        self.cluster_id = Some(cluster_id.to_owned());
        self
    }

    /// Returns this broker's settings for a copy of the cluster, with free ports and `log_dir` as the data directory.
    pub(super) fn for_copy(&self, cluster_id: &str, log_dir: &Path) -> BrokerSettings {
        let mut copy = self.on_free_ports(log_dir).in_cluster(cluster_id);
        // The external catalog holds the original's tables, so the copy must not use it.
        copy.properties.retain(|(key, _)| key != "iceberg.rest.catalog.url");
        // Set the URL explicitly: its default depends on a data directory in an object store, and the copy shares the
        // original's remote segments.
        if let Some(url) = self.values().ok().and_then(|values| values.get(broker::OBJECT_STORE_URL)) {
            copy.set(broker::OBJECT_STORE_URL.name(), &url);
        }
        copy
    }

    /// Returns the same settings on free ports, with the data in `log_dir`.
    pub(super) fn on_free_ports(&self, log_dir: &Path) -> BrokerSettings {
        let mut copy = self.clone();
        copy.properties.retain(|(key, _)| !matches!(key.as_str(), "advertised.listeners" | "log.dir"));

        for key in ["listeners", "schema.registry.listener", "iceberg.catalog.listener"] {
            if let Some(listeners) = copy.get(key).map(str::to_owned) {
                let free = |listener: &str| {
                    listener.rsplit_once(':').map_or(listener.to_owned(), |(host, _)| format!("{host}:0"))
                };
                copy.set(key, &listeners.split(',').map(free).collect::<Vec<_>>().join(","));
            }
        }
        if let Some((host, _)) = copy.http_address.as_deref().and_then(|address| address.rsplit_once(':')) {
            copy.http_address = Some(format!("{host}:0"));
        }

        copy.set_data_dir(log_dir);
        copy
    }

    /// Runs each broker in a subprocess started with `command`, which must call
    /// [`serve_for_parent`](super::serve_for_parent). Subprocesses always use the real clock, transport and file
    /// system.
    pub fn in_processes(mut self, command: Vec<OsString>) -> BrokerSettings {
        self.subprocess_command = Some(command);
        self
    }
}
