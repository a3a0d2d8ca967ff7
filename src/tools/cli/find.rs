//! `strandline find`: searches topics for a string, and shows which groups have read each matching record.
//!
//! On a terminal, progress is shown on stderr. On Ctrl-C, it prints the matches found so far and exits with code 1.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use strandline_admin::Admin;
use strandline_bucket::read_dir;
use strandline_client::ConnectionFactory;
use strandline_common::clock::SystemClock;
use strandline_common::numbers::grouped;
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigScope, bucket};
use strandline_scan::find::{GroupOffsetsByTopic, LIMIT, OFFSETS_TOPIC, SearchResult, TopicSearcher};
use strandline_scan::scan::ScanBound;
use strandline_scan::store::data_dir::DataDirTopicSource;
use strandline_scan::{KafkaFetchSource, LocalLogSource, ScanError};
use strandline_store::ObjectStoreOptions;

use super::Failure;
use super::connect::{self, Connect};
use super::progress::StatusLine;
use super::scan::{self, Format};

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline find 4711\n         \
                        strandline find ada@example.com --topics orders,mails --start 1d --format json")]
pub(super) struct Find {
    /// Text to search for in keys, values and headers (case-insensitive)
    #[arg(value_name = "TEXT")]
    text: String,
    #[command(flatten)]
    connect: Connect,
    /// Topics to search [default: all except internal topics]
    #[arg(short = 't', long, alias = "topic", value_name = "NAME,..", value_delimiter = ',')]
    topics: Vec<String>,
    /// Start position in each topic: earliest, an offset, a timestamp (2013-01-01T05:15:00Z), or a duration before now
    /// (15m, 7d)
    #[arg(long, value_name = "WHERE", default_value = "earliest")]
    start: String,
    /// End position (exclusive), in the same formats as --start
    #[arg(long, value_name = "WHERE", default_value = "latest")]
    end: String,
    /// Schema registry URL [default: the schema.registry.url client config]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Maximum number of matches to show, oldest first
    #[arg(long, value_name = "N", default_value_t = LIMIT)]
    limit: usize,
    /// Output format: table, json (one object per line), csv, arrow (Arrow IPC stream) or parquet
    #[arg(long, value_parser = scan::format, value_name = "FORMAT", default_value = "table")]
    format: Format,
    /// Read from storage instead of a running cluster: a stopped broker's data directory, or the URL of a data
    /// directory in an object store. Nothing is modified
    #[arg(long, value_name = "DIR", value_parser = super::data_dir())]
    data_dir: Option<PathBuf>,
}

impl Find {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.format.check()?;
        let now = SystemClock::shared().now();
        let positions =
            [scan::parse_position("--start", &self.start, now)?, scan::parse_position("--end", &self.end, now)?];
        let finder = TopicSearcher::new(&self.text, self.limit)?;

        connect::run_blocking_command(|connector| match &self.data_dir {
            Some(dir) => self.search_data_dir(dir, &connector, finder, &positions),
            None => {
                let admin = Admin::new(connector.clone(), &self.connect.values(ConfigScope::Admin, &[])?)?;
                let result = self.search_cluster(&admin, &connector, finder, &positions);
                admin.close();
                result
            }
        })
    }

    fn search_cluster(
        &self,
        admin: &Admin,
        connector: &ConnectionFactory,
        mut finder: TopicSearcher,
        positions: &[ScanBound; 2],
    ) -> Result<(), Failure> {
        let catalog = self.connect.catalog(self.schema_registry.as_deref(), connector)?;
        let topics = connector.runtime.block_on(async {
            // Report an unreachable cluster immediately instead of after `default.api.timeout.ms`.
            admin.network().any_connection().await?;
            super::topics::fetch_topics(admin, &self.topics).await
        })?;

        let stop = stop_signal(connector)?;
        let mut names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
        names.sort_unstable();
        names.dedup();
        let searched_topics = names.into_iter().map(|name| {
            let source = KafkaFetchSource::new(admin.network().clone(), name, admin.timeout()).until(&stop);
            (Arc::new(source) as _, catalog.clone(), positions.clone())
        });
        // A search error is not returned yet, so that the matches found before it are still printed.
        let added = finder.add_all(searched_topics.collect());
        let searched = added.and_then(|()| search(&mut finder, &stop));

        let found = finder.finish();
        let groups = if found.hits.is_empty() {
            None
        } else {
            connector.runtime.block_on(stop.unless_begun(GroupOffsetsByTopic::from_cluster(admin))).transpose()?
        };
        self.print(&found, groups, searched, &stop)
    }

    fn search_data_dir(
        &self,
        dir: &Path,
        connector: &ConnectionFactory,
        mut finder: TopicSearcher,
        positions: &[ScanBound; 2],
    ) -> Result<(), Failure> {
        let dir = match dir.to_str().filter(|dir| bucket::is_url(dir)) {
            Some(url) => {
                read_dir(url, ObjectStoreOptions::default())?.ok_or_else(|| format!("{url} is not a data directory"))?
            }
            None => super::open_data_dir(dir)?,
        };

        let mut names = self.topics.clone();
        if names.is_empty() {
            let topics = dir.partitions()?.into_iter().map(|entry| entry.topic.to_string());
            // Internal topics are searched only when they are named.
            names.extend(topics.filter(|topic| !topic.starts_with("__")));
        }
        names.sort_unstable();
        names.dedup();

        let catalog = scan::catalog_in_dir(&dir);
        for name in names {
            let missing = || format!("topic {name} not found in {}", dir.root().display());
            let topic = DataDirTopicSource::open(&dir, &name, &ObjectStoreOptions::default(), &connector.runtime)?
                .ok_or_else(missing)?;
            topic.notes().for_each(|note| eprintln!("strandline: {note}"));
            finder.add(topic.source(), &catalog, positions.clone())?;
        }

        let stop = stop_signal(connector)?;
        // A search error is not returned yet, so that the matches found before it are still printed.
        let searched = search(&mut finder, &stop);
        let groups =
            LocalLogSource::in_dir(&dir, OFFSETS_TOPIC)?.map(|log| GroupOffsetsByTopic::from_log(Arc::new(log.source)));
        self.print(&finder.finish(), Some(groups.transpose()?.unwrap_or_default()), searched, &stop)
    }

    /// Prints the matches, even if the search was cut short by an error or Ctrl-C.
    fn print(
        &self,
        found: &SearchResult,
        groups: Option<GroupOffsetsByTopic>,
        searched: Result<(), ScanError>,
        stop: &Shutdown,
    ) -> Result<(), Failure> {
        let table = found.table(groups.as_ref());
        let schema = table.as_ref().map_err(ToString::to_string)?.schema();
        scan::print(self.format, &schema, None, std::iter::once(table))?;

        for warning in found.warnings("--limit").into_iter().chain(groups.and_then(|groups| groups.warning())) {
            eprintln!("strandline: {warning}");
        }
        if stop.has_begun() {
            return Err(Failure::Message("the search was stopped: showing the matches found so far".to_owned()));
        }
        Ok(searched?)
    }
}

/// Returns a `Shutdown` that is triggered by Ctrl-C or SIGTERM.
fn stop_signal(connector: &ConnectionFactory) -> Result<Shutdown, Failure> {
    let _entered = connector.runtime.enter();
    let signal = connect::stop_signal()?;

    let stop = Shutdown::new();
    let trigger = stop.clone();
    connector.runtime.spawn(async move {
        signal.await;
        trigger.begin();
    });
    Ok(stop)
}

/// Runs the search until it completes or `stop` is triggered, showing progress on a terminal.
fn search(finder: &mut TopicSearcher, stop: &Shutdown) -> Result<(), ScanError> {
    let status = StatusLine::start();
    let mut step = Ok(true);
    while matches!(step, Ok(true)) && !stop.has_begun() {
        step = finder.step();
        status.show(|| {
            let progress = finder.progress();
            let [done, total] = [progress.done, progress.total].map(|count| grouped(count as i64));
            format!("searched {done} of {total} offsets")
        });
    }
    step.map(drop)
}
