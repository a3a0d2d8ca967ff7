//! Materializes topics as Iceberg tables (`iceberg.mode`) in the object store (`object.store.url`).
//!
//! | file | what is in it |
//! |---|---|
//! | `committer` | commits a topic's new records |
//! | `fill` | converts records to data files |
//! | `values`, `typed`, `router`, `classes` | convert record values to columns |
//! | `holding` | makes compaction and retention wait for the tables |
//! | `source` | reads records from this broker's logs or from other leaders |
//! | `table` | one table's state and commits |
//! | `upkeep` | merges small files, and deletes old ones |
//! | `table_dir` | a table's directory in the object store |
//! | `catalog` | the built-in read-only REST catalog |
//! | `external_catalog` | replicates commits to an external catalog |
//!
//! The leader of a topic's partition 0 commits its table every `iceberg.target.lag.ms`. Any broker can serve the
//! catalog, because the catalog reads from the store. None of this runs without an object store.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

#[cfg(test)]
mod broker_tests;
mod catalog;
mod classes;
mod committer;
mod external_catalog;
mod fill;
mod holding;
mod router;
mod source;
mod table;
mod table_dir;
#[cfg(test)]
mod tests;
mod typed;
mod upkeep;
mod values;

use std::any::Any;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::thread::available_parallelism;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_broker::{BrokerHandle, IcebergSinkService, IcebergSinkServiceFactory, LocalNode};
use strandline_common::clock::ClockWorkGuard;
use strandline_common::ids::{NodeId, Timestamp, Uuid};
use strandline_common::shutdown::Shutdown;
use strandline_config::Password;
use strandline_config::{ConfigValues, Key, broker as broker_key, topic as key};
use strandline_iceberg::metadata::{Partitioning, TableMetadata};
use strandline_metadata::image::TopicImage;
use strandline_metadata::{MetadataImage, ResourceType, plan};
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;
use strandline_network::NetworkClient;
use strandline_store::{self as store, ObjectStoreOptions, Store};
use tokio::sync::{Notify, Semaphore};

use committer::{InheritingTopic, TopicTables, open_table};
use fill::ValueColumns;
use table_dir::{TableDir, TableError};

pub use catalog::CatalogResponse;
use external_catalog::ExternalCatalog;

/// The factory that creates a broker's [`IcebergTables`] service.
pub const PROVIDER: IcebergSinkServiceFactory =
    IcebergSinkServiceFactory { check: check_options, create: IcebergTables::create };

/// How often the broker checks for Iceberg-enabled topics that it leads but has no committer for.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// The suffixes of the dead-letter directory and table names. Topic names cannot contain `~`, so table names cannot
/// collide.
const BAD_DIR_SUFFIX: &str = "-dlq";
const BAD_TABLE: &str = "~dlq";
/// The `iceberg.mode` values for a topic with no table, and for a table that stores values as raw bytes.
const DISABLED: &str = "disabled";
const KEY_VALUE: &str = "key_value";

/// One broker's Iceberg service: commits the tables of the topics that it leads, and serves the catalog.
#[derive(Debug)]
pub struct IcebergTables {
    node: Arc<LocalNode>,
    broker: BrokerHandle,
    store: Option<Store>,
    /// The external catalog client, if configured. It is replaced when its options change.
    external_catalog: Mutex<Option<Arc<ExternalCatalog>>>,
    network: OnceLock<Arc<NetworkClient>>,
    /// The committers that run on this broker, by topic ID.
    committers: Mutex<HashMap<Uuid, CommitterStatus>>,
    progress: Mutex<holding::Progress>,
    /// Signals each committer to make one final commit and exit.
    draining: Shutdown,
    /// Notified when a table leaves `committers`.
    finished: Notify,
    /// Limits the number of tables that are written concurrently.
    write_permits: Semaphore,
}

/// The progress of a table's committer.
#[derive(Debug)]
struct CommitterStatus {
    topic: String,
    /// When the table was last caught up.
    caught_up_at: Timestamp,
}

/// The settings of an Iceberg-enabled topic whose table this broker commits.
#[derive(Debug)]
struct LedTopic {
    name: String,
    id: Uuid,
    /// The leader of each partition, by partition index.
    leaders: Vec<NodeId>,
    lag: Duration,
    mode: String,
    partitioning: Partitioning,
    drops_invalid_records: bool,
    is_compacted: bool,
}

/// Validates the catalog client options and the external catalog's configs.
///
/// # Errors
/// An error message that names the invalid config key.
fn check_options(values: &ConfigValues) -> Result<(), String> {
    options(values, broker_key::ICEBERG_CATALOG_CLIENT_OPTIONS)?;
    external_catalog::check(values)
}

/// Parses a config that holds comma-separated `name=value` options.
fn options(values: &ConfigValues, key: Key<Option<Password>>) -> Result<Vec<(String, String)>, String> {
    let parsed = store::parse(&values.get(key).unwrap_or_default());
    parsed.map(ObjectStoreOptions::into_pairs).map_err(|error| format!("{}: {error}", key.name()))
}

/// Returns the name of a topic's table directory. It includes the topic id, so a recreated topic gets a new table.
fn table_dir_name(topic: &str, id: Uuid) -> String {
    format!("{topic}-{id}")
}

impl IcebergTables {
    /// Downcasts the service of a broker that was started with [`PROVIDER`].
    pub fn from_service(service: &dyn IcebergSinkService) -> Option<&IcebergTables> {
        (service as &dyn Any).downcast_ref()
    }

    fn create(broker: BrokerHandle, store: Option<Store>) -> Result<Arc<dyn IcebergSinkService>, String> {
        let external = ExternalCatalog::from_config(&broker.node().values(), broker.connector())?;
        let tables = Arc::new(IcebergTables {
            node: broker.node().clone(),
            broker,
            store,
            external_catalog: Mutex::new(external.map(Arc::new)),
            network: OnceLock::new(),
            committers: Mutex::default(),
            progress: Mutex::default(),
            draining: Shutdown::new(),
            finished: Notify::new(),
            // Use at most half of the cores, leaving the rest for client requests.
            write_permits: Semaphore::new(available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))),
        });

        tables.hold_records();
        Ok(tables)
    }

    /// Returns a topic's effective configs, or `None` if the topic is not Iceberg-enabled.
    fn topic_configs(&self, image: &MetadataImage, topic: &str) -> Option<ConfigValues> {
        image.configs(ResourceType::Topic, topic)?.get(key::ICEBERG_MODE.name())?;
        let (values, _) = plan::topic_values(image, &self.node.values(), topic);
        (values.get(key::ICEBERG_MODE) != DISABLED).then_some(values)
    }

    /// Returns the topic's table settings if it is a table and this broker commits it, as the leader of partition 0.
    fn led_topic(&self, image: &MetadataImage, topic: &TopicImage) -> Option<LedTopic> {
        topic.partitions.first().filter(|first| first.leader == self.node.id)?;
        let values = self.topic_configs(image, &topic.name)?;

        let lag = u64::try_from(values.get(key::ICEBERG_TARGET_LAG_MS)).unwrap_or_default();
        let leaders = topic.partitions.iter().map(|partition| partition.leader).collect();
        Some(LedTopic {
            name: topic.name.clone(),
            id: topic.id,
            leaders,
            lag: Duration::from_millis(lag),
            mode: values.get(key::ICEBERG_MODE),
            partitioning: Partitioning::parse(&values.get(key::ICEBERG_PARTITION_SPEC)),
            drops_invalid_records: values.get(key::ICEBERG_INVALID_RECORD_ACTION) == "drop",
            is_compacted: values.get(key::CLEANUP_POLICY).iter().any(|policy| policy == "compact"),
        })
    }

    /// Returns the topics whose tables this broker commits.
    fn led_topics(&self) -> Vec<LedTopic> {
        self.broker.read(|image| image.topics().filter_map(|topic| self.led_topic(image, topic)).collect())
    }

    /// Returns the newest metadata of a topic's table with its version; `None` if there is no table.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if it holds an older version than this broker has already seen.
    async fn newest_metadata(&self, topic: Uuid, dir: &TableDir) -> Result<Option<(u64, TableMetadata)>, TableError> {
        match self.broker.store_checkpoint() {
            Some(checkpoint) => checkpoint.read_validated(topic, dir.metadata_path(), dir.newest_metadata()).await,
            None => Ok(None),
        }
    }

    /// Records that a table contains all the records written before `now`.
    fn record_caught_up(&self, topic: &str, id: Uuid, now: Timestamp) {
        self.committers.lock().insert(id, CommitterStatus { topic: topic.to_owned(), caught_up_at: now });
    }

    /// Starts a task for each table that this broker commits, unless it already has one.
    fn start_committers(self: &Arc<IcebergTables>) {
        for led in self.led_topics() {
            if let Entry::Vacant(entry) = self.committers.lock().entry(led.id) {
                entry.insert(CommitterStatus { topic: led.name.clone(), caught_up_at: self.node.clock.now() });
                self.node.shutdown.spawn(self.clone().run_committer(led.name, led.id, self.node.clock.busy()));
            }
        }
    }

    /// Runs a table's commit loop until this broker stops leading partition 0, the table is disabled, or the broker
    /// shuts down.
    async fn run_committer(self: Arc<IcebergTables>, name: String, id: Uuid, mut work_guard: ClockWorkGuard) {
        let mut table = None;
        loop {
            let led = self.broker.read(|image| self.led_topic(image, image.topic_by_id(id)?));
            let Some(led) = led else { break };

            let started_at = self.node.clock.now();
            // Check before the commit, so that the final commit includes everything written before draining began.
            let is_final_commit = self.draining.has_begun();
            // Abandon the commit on shutdown, because the store may hang for minutes. The next committer deletes any
            // leftover files.
            let Some(advanced) = self.node.shutdown.unless_begun(self.advance(&led, &mut table)).await else { return };

            let delay = match advanced {
                // More records remain, so commit again without waiting.
                Ok(true) => continue,
                Ok(false) => {
                    self.record_caught_up(&name, id, started_at);
                    led.lag
                }
                Err(TableError::Stopping) => return,
                Err(error) => {
                    // Reopen the table next time: another broker, or the failed attempt itself, may have changed it.
                    table = None;
                    tracing::warn!(topic = name, %error, "could not add records to a table: trying again");
                    RETRY.min(led.lag)
                }
            };

            if is_final_commit {
                break;
            }

            // `work_guard` marks this task as busy for the clock. Set the next timer before releasing it, so that a
            // simulated clock cannot advance in between.
            let timer = self.node.clock.turn(delay);
            drop(work_guard);
            work_guard = tokio::select! {
                () = self.draining.begun() => self.node.clock.busy(),
                work_guard = timer => work_guard,
                () = self.node.shutdown.begun() => return,
            };
        }

        self.committers.lock().remove(&id);
        self.finished.notify_waiters();
        drop(work_guard);
    }

    /// Commits new records to the topic's tables. Returns whether more records remain.
    async fn advance(&self, led: &LedTopic, tables: &mut Option<TopicTables>) -> Result<bool, TableError> {
        let Some(store) = &self.store else { return Ok(false) };
        let _slot = self.write_permits.acquire().await.map_err(|_| TableError::Stopping)?;
        let now = self.node.clock.now();
        // Cancel remote reads when this future is dropped: other brokers may hang, and this broker stops responding
        // during shutdown.
        let (stop, _guard) = Shutdown::scoped();

        let tables = match tables {
            Some(tables) if tables.drops_invalid_records() == led.drops_invalid_records => tables,
            _ => {
                let name = table_dir_name(&led.name, led.id);
                let dead_letter_dir = (!led.drops_invalid_records)
                    .then(|| TableDir::new(store, &self.node.cluster_id, &format!("{name}{BAD_DIR_SUFFIX}")));
                let dir = TableDir::new(store, &self.node.cluster_id, &name);

                self.newest_metadata(led.id, &dir).await?;
                let table = open_table(dir, &led.mode, led.partitioning, now).await?;
                let mut opened = TopicTables::new(table, dead_letter_dir, now).await?;

                // The new tables of a forked or restored topic start with the rows of the origin's tables.
                let origin = self.broker.read(|image| image.origin_of(&led.name));
                if let Some(origin) = origin.filter(|origin| origin.ends.is_some() && opened.are_new()) {
                    let partitions =
                        self.partitions_of(&led.name, led.id, &led.leaders, &BTreeMap::new(), &stop).await?;
                    // Compaction may have removed any record, so no part of a compacted log is known to be complete.
                    let complete_from = if led.is_compacted {
                        BTreeMap::new()
                    } else {
                        partitions.iter().map(|partition| (partition.range.partition, partition.range.start)).collect()
                    };
                    let inheriting = InheritingTopic { origin, mode: &led.mode, complete_from };
                    opened.inherit(store, inheriting, &self.node.shutdown, now).await.inspect_err(|_| {
                        tracing::warn!(
                            topic = led.name,
                            "could not copy the table of the topic's origin. If its files are permanently lost, \
                             delete the topic's config remote.log.restore.from: the table then begins with the topic's records"
                        )
                    })?;
                }
                tables.insert(opened)
            }
        };

        let positions = tables.read_positions();
        let partitions = self.partitions_of(&led.name, led.id, &led.leaders, &positions, &stop).await?;
        let has_changed = partitions.iter().any(|source::ReadablePartition { range, lost_from, .. }| {
            lost_from.is_some() || positions.get(&range.partition).map_or(range.start, |(next, _)| *next) < range.end
        });

        // Confirm the store's identity before uploading. If files went to a different store and the right one then came
        // back, the commit would reference missing files.
        if let Some(checkpoint) = self.broker.store_checkpoint()
            && has_changed
        {
            checkpoint.confirm().await?;
        }

        // Load the schemas after reading the partitions' end offsets, so that every record in range has a known schema.
        let values = match led.mode.as_str() {
            "json" => ValueColumns::Json,
            "value_schema_id_prefix" => ValueColumns::WithSchemas(self.schemas(&stop).await?),
            _ => ValueColumns::Bytes,
        };

        tables.set_read_mode(&led.mode);
        let has_more_records = tables.advance(partitions, values, &self.node.shutdown, now).await?;

        if let Some(checkpoint) = self.broker.store_checkpoint() {
            let (dir, version) = tables.version();
            checkpoint.record_file(led.id, dir.metadata_path(), version);
        }
        self.record_committed_offsets(
            led.id,
            tables.read_positions().into_iter().map(|(index, (next, _))| (index, next)).collect(),
        );
        tables.send_to_external(self, &led.name).await;
        Ok(has_more_records)
    }
}

impl IcebergSinkService for IcebergTables {
    fn start(self: Arc<IcebergTables>) {
        if self.store.is_none() {
            return;
        }
        self.node.shutdown.spawn(self.clone().poll_committed_offsets(self.node.clock.busy()));

        let tables = self.clone();
        // Keeps the clock busy until the first wait.
        let mut work_guard = self.node.clock.busy();
        self.node.shutdown.spawn(async move {
            if !tables.broker.until_joined().await {
                return;
            }
            while !tables.draining.has_begun() {
                tables.start_committers();
                let timer = tables.node.clock.turn(DISCOVERY_INTERVAL);
                drop(work_guard);
                work_guard = tokio::select! {
                    work_guard = timer => work_guard,
                    () = tables.node.shutdown.begun() => return,
                };
            }
        });
    }

    fn drain(self: Arc<IcebergTables>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.store.is_none() {
                return;
            }

            self.draining.begin();
            self.start_committers();
            loop {
                // Register before checking, so that a committer that finishes in between is not missed.
                let finished = self.finished.notified();
                if self.committers.lock().is_empty() {
                    return;
                }
                finished.await;
            }
        })
    }

    fn lag_ms(&self, id: Uuid) -> Option<i64> {
        self.committers.lock().get(&id).map(|status| (self.node.clock.now() - status.caught_up_at).max(0))
    }

    fn add_metrics(&self, samples: &mut MetricSamples) {
        let now = self.node.clock.now();
        for CommitterStatus { topic, caught_up_at } in self.committers.lock().values() {
            samples.add(Metric::TableLag, &[topic], (now - caught_up_at) as f64 / 1000.0);
        }
    }
}
