//! `strandline topics restore`: recreates topics from their remote segments in an object store.
//!
//! A restored topic keeps the original's offsets and configs, and all the records that were uploaded. Brokers read
//! those records from the store, so no data is copied. The topic is a new incarnation, with its own id and its own
//! directory in the store.

use std::collections::{BTreeMap, HashMap};

use clap::Args;
use serde_json::json;
use strandline_admin::Admin;
use strandline_admin::configs::ConfigResource;
use strandline_admin::topics::NewTopic;
use strandline_common::clock::SystemClock;
use strandline_common::datetime;
use strandline_common::ids::TopicPartition;
use strandline_config::topic as key;
use strandline_log::ReadOnlyDataDir;
use strandline_network::offsets::LATEST;
use strandline_snapshot::{expired_records, origin_in_store};
use strandline_store::ObjectStoreOptions;
use strandline_tiered::topics::{RemoteStorageTopic, RemoteTopicCatalog};

use super::Failure;
use super::connect::parse_key_value;
use super::output::Output;
use super::table::Table;
use super::topics::report_results;

/// An object store on the command line.
#[derive(Debug, Args)]
pub(super) struct StoreArgs {
    /// Object store option, such as aws_endpoint=http://... (may be repeated). Options are also read from the
    /// environment
    #[arg(long = "store-option", value_name = "NAME=VALUE")]
    options: Vec<String>,
    /// Cluster ID, if the object store holds segments from multiple clusters
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
}

impl StoreArgs {
    /// Returns the options under the names used by Python's `open_log`.
    pub(super) fn python_options(&self) -> Result<Vec<(String, String)>, Failure> {
        let id = self.cluster_id.clone().map(|id| ("cluster_id".to_owned(), id));
        let given = self
            .options
            .iter()
            .map(|option| parse_key_value("--store-option", option).map(|(name, value)| (name.to_owned(), value)));
        given.chain(id.map(Ok)).collect()
    }

    /// Opens the data directory at `url`. Returns `None` if there is none, or if `--cluster-id` selects a cluster's
    /// remote segments instead.
    pub(super) fn data_dir(&self, url: &str) -> Result<Option<ReadOnlyDataDir>, Failure> {
        if self.cluster_id.is_some() {
            return Ok(None);
        }
        Ok(strandline_bucket::read_dir(url, store_options(&self.options)?)?)
    }

    /// Returns the options of the store.
    pub(super) fn options(&self) -> Result<ObjectStoreOptions, Failure> {
        store_options(&self.options)
    }

    /// Like [`StoreArgs::list`], but for use after [`StoreArgs::data_dir`] found nothing, so that the error can say so.
    pub(super) async fn list_for_scan(&self, url: &str) -> Result<RemoteTopicCatalog, Failure> {
        let listed = RemoteTopicCatalog::list(url, &self.options()?, self.cluster_id.as_deref()).await;
        Ok(listed.map_err(|error| if self.cluster_id.is_none() { error.without_data_dir() } else { error })?)
    }

    /// Lists the topics in the store at `url`.
    pub(super) async fn list(&self, url: &str) -> Result<RemoteTopicCatalog, Failure> {
        Ok(RemoteTopicCatalog::list(url, &store_options(&self.options)?, self.cluster_id.as_deref()).await?)
    }
}

/// Parses the arguments of `--store-option`.
pub(super) fn store_options(given: &[String]) -> Result<ObjectStoreOptions, Failure> {
    let pairs = given.iter().map(|option| parse_key_value("--store-option", option));
    pairs.map(|pair| pair.map(|(name, value)| (name.to_owned(), value))).collect()
}

/// Returns the broker's default retention limits for new topics, or `None` if they cannot be read.
async fn default_retention(admin: &Admin) -> Option<BTreeMap<&'static str, i64>> {
    let broker = admin.describe_cluster().await.ok()?.brokers.first()?.id;
    let (_, configs) = admin.describe_configs(&[ConfigResource::Broker(Some(broker))]).await.ok()?.pop()?;
    let configs = configs.ok()?;
    let number = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_ref()?.parse::<i64>().ok();
    let units = [("log.retention.ms", 1), ("log.retention.minutes", 60_000), ("log.retention.hours", 3_600_000)];
    let ms = units.into_iter().find_map(|(name, unit)| Some(number(name)?.saturating_mul(unit)))?;
    Some([(key::RETENTION_MS.name(), ms), (key::RETENTION_BYTES.name(), number("log.retention.bytes")?)].into())
}

/// Pins the retention limits that the topic inherited from its original brokers, unless the new defaults retain at
/// least as much. Returns a note for each pinned limit.
fn keep_retention(new: &mut NewTopic, topic: &RemoteStorageTopic, defaults: &BTreeMap<&str, i64>) -> Vec<String> {
    let mut notes = Vec::new();
    for name in [key::RETENTION_MS.name(), key::RETENTION_BYTES.name()] {
        let stored_limit = topic.info.retention.get(name).copied();
        // A negative limit means unlimited retention, which is the only safe choice if the original is unknown.
        let limit = stored_limit.unwrap_or(-1);
        let default_retains_enough =
            defaults.get(name).is_some_and(|default| *default < 0 || (0..=*default).contains(&limit));
        if default_retains_enough || new.configs.contains_key(name) {
            continue;
        }

        new.configs.insert(name.to_owned(), limit.to_string());
        let cause = match stored_limit {
            Some(_) => "it inherited this value from the original brokers",
            None => "the store does not record the original broker default",
        };
        notes.push(format!(
            "topic {} now has {name}={limit}, so that no record is deleted earlier: {cause}. Delete this config to use \
             the default of the new brokers",
            new.name
        ));
    }
    notes
}

/// Returns a warning if retention would immediately delete some of the restored topic's records.
fn expiry_warning(new: &NewTopic, topic: &RemoteStorageTopic, defaults: &BTreeMap<&str, i64>) -> Option<String> {
    let name = key::RETENTION_MS.name();
    let limit = new.configs.get(name).map_or(defaults.get(name).copied(), |value| value.parse().ok())?;
    let oldest =
        topic.partitions.values().filter_map(|state| state.segments.first()).map(|first| first.max_timestamp).min()?;
    (0..SystemClock::shared().now().saturating_sub(oldest)).contains(&limit).then(|| expired_records(&new.name, limit))
}

#[derive(Debug, Args)]
pub(super) struct Restore {
    /// Topics to restore [default: all topics in the store]
    names: Vec<String>,
    /// Object store URL (the brokers' object.store.url)
    #[arg(long, value_name = "URL")]
    store: String,
    #[command(flatten)]
    args: StoreArgs,
    /// Number of replicas [default: the original replication factor]
    #[arg(long)]
    replication_factor: Option<i16>,
}

impl Restore {
    pub(super) async fn act(&self, admin: &Admin, output: &mut Output, json: bool) -> Result<(), Failure> {
        let stored = self.args.list(&self.store).await?;
        let names = if self.names.is_empty() { stored.topics.keys().cloned().collect() } else { self.names.clone() };

        let mut topics = Vec::new();
        let mut stored_topics = BTreeMap::new();
        let defaults = default_retention(admin).await.unwrap_or_default();
        let mut notes = BTreeMap::new();
        for name in names {
            let Some(topic) = stored.topic(&name).await? else {
                let available = stored.topics.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
                return Err(Failure::Message(format!("topic {name}: the store has {available}")));
            };
            topic.warnings.iter().for_each(|note| eprintln!("strandline: {note}"));

            let mut new = self.new_topic(&name, &topic);
            let mut messages = keep_retention(&mut new, &topic, &defaults);
            messages.extend(expiry_warning(&new, &topic, &defaults));
            notes.insert(name.clone(), messages);
            topics.push(new);
            stored_topics.insert(name, topic);
        }

        let mut table = Table::new(&["topic", "partition", "start", "end", "newest", "bytes"]);
        let mut end_queries = HashMap::new();
        let result = report_results(admin.create_topics(&topics).await?, |name, _| {
            notes.get(&name).into_iter().flatten().for_each(|note| eprintln!("strandline: {note}"));
            let indexes = stored_topics.get(&name).into_iter().flat_map(|topic| topic.partitions.keys());
            end_queries.extend(indexes.map(|index| (TopicPartition::new(name.as_str(), *index), LATEST)));
            for (partition, state) in stored_topics.get(&name).into_iter().flat_map(|topic| &topic.partitions) {
                let newest = state.segments.iter().map(|segment| segment.max_timestamp).max();
                let newest = if json { json!(newest) } else { json!(newest.map(datetime::show)) };
                let start = state.log_start;
                let end = state.end().unwrap_or(state.log_start);
                table.row([json!(name), json!(partition), json!(start), json!(end), newest, json!(state.bytes())]);
            }
        });

        table.write_rows(output, json)?;
        if !end_queries.is_empty() {
            eprintln!(
                "strandline: the store has no later records, no group offsets, no ACLs and no schemas: if values \
                 have schema ids, first restore a snapshot of the _schemas topic, or new schemas will reuse those ids"
            );
        }

        // Wait for the leaders: each responds only after recording in the store that it uses the segments.
        admin.list_offsets(&end_queries).await?;
        result
    }

    fn new_topic(&self, name: &str, topic: &RemoteStorageTopic) -> NewTopic {
        let info = topic.info.clone();
        let stored_count = topic.partitions.keys().max().map_or(0, |last| last + 1);
        let mut configs = info.configs;
        configs.insert(key::REMOTE_LOG_RESTORE_FROM.name().to_owned(), origin_in_store(name, topic).to_string());
        configs.insert(key::REMOTE_STORAGE_ENABLE.name().to_owned(), "true".to_owned());

        NewTopic {
            name: name.to_owned(),
            partitions: Some(info.partitions.max(stored_count)),
            replication_factor: self
                .replication_factor
                .or(i16::try_from(info.replicas).ok().filter(|count| *count > 0)),
            configs,
            ..NewTopic::default()
        }
    }
}
