//! `strandline topics`: lists, creates, describes, alters, reassigns and deletes topics.

use std::sync::Arc;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use strandline_admin::configs::{ConfigChange, ConfigResource};
use strandline_admin::topics::NewTopic;
use strandline_admin::{Admin, PerItemResults};
use strandline_common::datetime;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_config::ConfigScope;
use strandline_network::MetadataRequestScope;
use strandline_network::metadata::CachedTopicMetadata;
use strandline_network::offsets::{
    EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED, MAX_TIMESTAMP,
};

use super::Failure;
use super::connect::{self, Connect, parse_key_value};
use super::output::{Output, counted};
use super::table::Table;

/// Kafka's code for a config that is set for the topic itself.
const SET_FOR_TOPIC: i8 = 1;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline topics create flights --partitions 4 --config retention.ms=86400000\n         \
                  strandline topics describe flights"
)]
pub(super) struct Topics {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List topics
    List {
        /// Include Kafka's internal topics
        #[arg(long)]
        internal: bool,
        /// Also show each topic's record count, size, and key and value formats
        #[arg(short = 'l', long)]
        long: bool,
        /// Schema registry URL, for detecting formats [default: the schema.registry.url client config]
        #[arg(long, value_name = "URL", requires = "long")]
        schema_registry: Option<String>,
    },
    /// Create a topic
    Create {
        /// Topic name
        name: String,
        /// Number of partitions [default: the broker's num.partitions]
        #[arg(long)]
        partitions: Option<i32>,
        /// Number of replicas [default: the broker's default.replication.factor]
        #[arg(long)]
        replication_factor: Option<i16>,
        /// Topic config to set (may be repeated)
        #[arg(long = "config", value_name = "KEY=VALUE")]
        configs: Vec<String>,
        /// Do nothing if the topic already exists
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Show a topic's partitions, leaders, replicas and config overrides
    Describe {
        /// Topics to describe [default: all]
        names: Vec<String>,
    },
    /// Add partitions or change topic configs
    Alter {
        /// Topic name
        name: String,
        /// New total number of partitions
        #[arg(long)]
        partitions: Option<i32>,
        /// Topic config to set (may be repeated)
        #[arg(long = "config", value_name = "KEY=VALUE")]
        configs: Vec<String>,
        /// Topic config to reset to its default (may be repeated)
        #[arg(long = "delete-config", value_name = "KEY")]
        deleted: Vec<String>,
    },
    /// Start, cancel or list partition reassignments
    Reassign(super::reassign::Reassign),
    /// Recreate topics from their tiered segments in an object store
    Restore(super::restore_topics::Restore),
    /// Delete topics and all their records
    Delete {
        /// Topics to delete
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Show each partition's start offset, end offset, or offset at a given time
    Offsets {
        /// Topic name
        name: String,
        /// Offset to look up: latest, earliest, max (highest timestamp), epoch milliseconds, or a timestamp
        /// (2013-01-01T05:15:00Z). Tiered topics also support earliest-local, latest-tiered and earliest-pending-upload
        #[arg(long, default_value = "latest", allow_hyphen_values = true)]
        time: String,
    },
    /// Delete a partition's records before a given offset
    DeleteRecords {
        /// Topic name
        name: String,
        /// Partition number
        #[arg(long)]
        partition: i32,
        /// First offset to keep, or -1 to delete all records
        #[arg(long, value_name = "OFFSET", allow_hyphen_values = true)]
        before: Offset,
    },
}

impl Topics {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, output| self.act(admin, output).await)
    }

    async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        match &self.action {
            Action::List { internal, long: false, .. } => list(admin, *internal).await?.write(output, self.json),
            Action::List { internal, schema_registry, .. } => {
                let catalog = self.connect.catalog(schema_registry.as_deref(), admin.network().connector())?;
                super::topic_list::long_listing(admin, *internal, &catalog, self.json).await?.write(output, self.json)
            }
            Action::Describe { names } => self.describe(admin, names, output).await,
            Action::Offsets { name, time } => self.offsets(admin, name, time).await?.write(output, self.json),
            Action::Create { name, partitions, replication_factor, configs, if_not_exists } => {
                let configs = parse_key_values("--config", configs)?.into_iter();
                let topic = NewTopic {
                    name: name.clone(),
                    partitions: *partitions,
                    replication_factor: *replication_factor,
                    configs: configs.map(|(key, value)| (key.to_owned(), value)).collect(),
                    ..NewTopic::default()
                };

                let mut table = Table::new(&["topic", "partitions", "replication_factor", "topic_id"]);
                let mut results = admin.create_topics(&[topic]).await?;
                if *if_not_exists
                    && let [(_, Err(error))] = results.as_slice()
                    && admin.already_exists(name, error).await
                {
                    results.clear();
                }

                let result = report_results(results, |name, created| {
                    let id = (!created.id.is_zero()).then(|| created.id.to_string());
                    table.row([json!(name), json!(created.partitions), json!(created.replication_factor), json!(id)]);
                });
                // Wait, so that the next command in a script can use the topic.
                if result.is_ok() {
                    admin.until_usable(std::slice::from_ref(name)).await;
                }
                table.write_rows(output, self.json)?;
                result
            }
            Action::Alter { name, partitions, configs, deleted } => {
                alter(admin, name, *partitions, &parse_key_values("--config", configs)?, deleted).await
            }
            Action::Reassign(reassign) => {
                reassign.act(admin, &admin.network().connector().clock, output, self.json).await
            }
            Action::Restore(restore) => restore.act(admin, output, self.json).await,
            Action::Delete { names } => report_results(admin.delete_topics(names).await?, |_, ()| {}),
            Action::DeleteRecords { name, partition, before } => {
                fetch_topics(admin, std::slice::from_ref(name)).await?;
                let before = [(TopicPartition::new(name.as_str(), *partition), *before)];
                let mut table = Table::new(&["topic", "partition", "log_start_offset"]);
                let result = report_results(admin.delete_records(&before).await?, |partition, start| {
                    table.row([json!(partition.topic), json!(partition.partition), json!(start)]);
                });
                table.write_rows(output, self.json)?;
                result
            }
        }
    }

    async fn describe(&self, admin: &Admin, names: &[String], output: &mut Output) -> Result<(), Failure> {
        let topics = fetch_topics(admin, names).await?;
        let resources: Vec<_> = topics.iter().map(|topic| ConfigResource::Topic(topic.name.to_string())).collect();
        let configs = admin.describe_configs(&resources).await?;
        for (index, (topic, (_, configs))) in topics.iter().zip(configs).enumerate() {
            let configs = match configs {
                Err(error) if error.is_unavailable() => {
                    eprintln!("strandline: not shown: {error}");
                    None
                }
                configs => Some(configs?),
            };
            let has_configs = configs.is_some();

            // Show only the topic's own overrides, not broker or built-in defaults.
            let overrides = configs.into_iter().flatten().filter(|config| config.source == SET_FOR_TOPIC);
            let overrides: Vec<_> = overrides.map(|config| (config.name, config.value.unwrap_or_default())).collect();

            let columns = &["partition", "leader", "leader_epoch", "replicas", "isr"];
            let rows = topic.partitions.iter().enumerate().map(|(index, partition)| {
                let leader = partition.leader;
                let epoch = partition.leader_epoch;
                [json!(index), json!(leader), json!(epoch), json!(partition.replicas), json!(partition.isr)]
            });

            if self.json {
                let names = columns.map(str::to_owned);
                let partitions: Vec<Value> = rows.map(|row| names.iter().cloned().zip(row).collect()).collect();
                let configs: Option<Value> = has_configs.then(|| overrides.into_iter().collect());
                let topic = json!({
                    "topic": &*topic.name,
                    "topic_id": topic.id.to_string(),
                    "internal": topic.internal,
                    "partitions": partitions,
                    "configs": configs,
                });
                writeln!(output, "{topic}")?;
                continue;
            }

            let gap = if index == 0 { "" } else { "\n" };
            let count = counted(topic.partitions.len() as u64, "partition", "partitions");
            let replicas = replication(topic);
            writeln!(output, "{gap}Topic {}: {count}, replication {replicas}, id {}", topic.name, topic.id)?;
            for (key, value) in overrides {
                writeln!(output, "  {key}={value}")?;
            }

            let mut table = Table::new(columns);
            rows.for_each(|row| table.row(row));
            table.write_text(output)?;
        }
        Ok(())
    }

    async fn offsets(&self, admin: &Admin, name: &str, time: &str) -> Result<Table, Failure> {
        let timestamp = match time {
            "latest" => LATEST,
            "earliest" => EARLIEST,
            "max" => MAX_TIMESTAMP,
            "earliest-local" => EARLIEST_LOCAL,
            "latest-tiered" => LATEST_TIERED,
            "earliest-pending-upload" => EARLIEST_PENDING_UPLOAD,
            _ => datetime::parse(time).filter(|timestamp| *timestamp >= 0).ok_or_else(|| {
                format!(
                    "--time {time:?}: it must be latest, earliest, max, milliseconds, or a time like \
                     2013-01-01T05:15:00Z"
                )
            })?,
        };

        let topics = fetch_topics(admin, &[name.to_owned()]).await?;
        let partitions = topics
            .iter()
            .flat_map(|topic| (0..topic.partitions.len()).map(|index| TopicPartition::new(&*topic.name, index as i32)));
        let queries = partitions.map(|partition| (partition, timestamp)).collect();
        let mut offsets: Vec<_> = admin.list_offsets(&queries).await?.into_iter().collect();
        offsets.sort_by_key(|(partition, _)| partition.partition);

        let mut table = Table::new(&["topic", "partition", "offset", "timestamp"]);
        for (partition, listed) in offsets {
            let offset = (listed.offset >= 0).then_some(listed.offset);
            let listed_time = (listed.timestamp >= 0).then_some(listed.timestamp);
            let listed_time = if self.json { json!(listed_time) } else { json!(listed_time.map(datetime::show)) };
            table.row([json!(partition.topic), json!(partition.partition), json!(offset), listed_time]);
        }
        Ok(table)
    }
}

async fn list(admin: &Admin, internal: bool) -> Result<Table, Failure> {
    let mut table = Table::new(&["topic", "partitions", "replication_factor", "topic_id"]);
    for topic in admin.list_topics_with_internal(internal).await? {
        let id = (!topic.id.is_zero()).then(|| topic.id.to_string());
        table.row([json!(&*topic.name), json!(topic.partitions.len()), json!(replication(&topic)), json!(id)]);
    }
    Ok(table)
}

async fn alter(
    admin: &Admin,
    name: &str,
    partitions: Option<i32>,
    configs: &[(&str, String)],
    deleted: &[String],
) -> Result<(), Failure> {
    let set = configs.iter().map(|(key, value)| ConfigChange::Set((*key).to_owned(), value.clone()));
    let alterations: Vec<_> = set.chain(deleted.iter().map(|key| ConfigChange::Delete(key.clone()))).collect();
    if partitions.is_none() && alterations.is_empty() {
        return Err(Failure::Message("nothing to alter: use --partitions, --config or --delete-config".to_owned()));
    }

    if let Some(count) = partitions {
        report_results(admin.create_partitions(&[(name.to_owned(), count)]).await?, |_, ()| {})?;
    }
    if !alterations.is_empty() {
        let changes = [(ConfigResource::Topic(name.to_owned()), alterations)];
        report_results(admin.alter_configs(&changes).await?, |_, ()| {})?;
    }
    Ok(())
}

/// Returns fresh metadata for `names`, or for all non-internal topics if it is empty. An unknown topic fails
/// immediately, because waiting for it, as a producer does, would not help with a misspelled name.
pub(super) async fn fetch_topics(admin: &Admin, names: &[String]) -> Result<Vec<Arc<CachedTopicMetadata>>, Failure> {
    if names.is_empty() {
        return Ok(admin.list_topics().await?);
    }

    let requested: Vec<Arc<str>> = names.iter().map(|name| name.as_str().into()).collect();
    let view = admin.network().refresh(MetadataRequestScope::Topics(&requested)).await?;
    let found = requested.iter().map(|name| match (view.topics.get(name), view.errors.get(name)) {
        (Some(topic), None) => Ok(topic.clone()),
        (_, Some(code)) => Err(Failure::Message(format!("topic {name}: {code}"))),
        (None, None) => Err(Failure::Message(format!("topic {name} is missing from the cluster's response"))),
    });
    found.collect()
}

/// Passes successful results to `done`, and prints the errors to stderr.
pub(super) fn report_results<K, T>(results: PerItemResults<K, T>, mut done: impl FnMut(K, T)) -> Result<(), Failure> {
    let mut all_ok = true;
    for (key, result) in results {
        match result {
            Ok(value) => done(key, value),
            Err(error) => {
                all_ok = false;
                eprintln!("strandline: {error}");
            }
        }
    }
    if all_ok { Ok(()) } else { Err(Failure::Reported) }
}

pub(super) fn replication(topic: &CachedTopicMetadata) -> usize {
    topic.partitions.first().map_or(0, |partition| partition.replicas.len())
}

fn parse_key_values<'a>(option: &str, texts: &'a [String]) -> Result<Vec<(&'a str, String)>, Failure> {
    texts.iter().map(|text| parse_key_value(option, text)).collect()
}
