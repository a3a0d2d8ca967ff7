//! `strandline scan`: prints a topic as a table.
//!
//! The end offsets are fixed when the scan starts, so it always terminates. It reads whole record batches, one
//! partition at a time. The result and its column names match the Python package's `Topic.scan`. It reads from a
//! cluster or, with `--data-dir`, from a stopped broker's files.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use clap::{Args, ValueEnum};
use strandline_admin::Admin;
use strandline_client::ConnectionFactory;
use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_common::clock::SystemClock;
use strandline_common::datetime;
use strandline_common::ids::Timestamp;
use strandline_config::ConfigScope;
use strandline_log::ReadOnlyDataDir;
use strandline_log::fs::RealFs;
use strandline_registry::client::RegistryClient;
use strandline_scan::formats::{DetectedParts, SchemaLookup};
use strandline_scan::projection::selects_field;
use strandline_scan::scan::{BATCH_ROWS, ScanBound};
use strandline_scan::schema::{DecodeErrorPolicy, SchemaOrigin};
use strandline_scan::source::SharedScanSource;
use strandline_scan::store::ObjectStoreSource;
use strandline_scan::store::data_dir::DataDirTopicSource;
use strandline_scan::{
    Binary, ColumnForm, ExpiredTimeRange, GapPolicy, KafkaFetchSource, KeySchemas, LocalLogSource, ReadFormat,
    ScanError, ScanOptions, ScanSchema, TopicScan, ValueSchemas, without_old_expiries,
};

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::restore_topics::StoreArgs;
use super::rows::RowWriter;
use super::schema_file::PlainSchemaFiles;

/// The default row limit for table output, which is meant for humans and must be buffered to compute column widths.
pub(super) const TABLE_ROWS: u64 = 100;

/// Drops the partitions of a scan whose deleted records do not affect its time range.
type ExpiryFilter<'a> = &'a dyn Fn(&TopicScan, Vec<ExpiredTimeRange>) -> Result<Vec<ExpiredTimeRange>, ScanError>;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline scan flights --start 2013-03-01 --value-format json --columns carrier,dep_delay\n         \
                  strandline scan flights --start 1h --key-format text --format csv > flights.csv\n         \
                  strandline scan orders --value-format schema --schema-registry http://127.0.0.1:8081\n         \
                  strandline scan flights --data-dir /var/lib/kafka --format arrow > flights.arrows"
)]
pub(super) struct ScanTopic {
    /// Topic to read
    #[arg(value_name = "TOPIC")]
    topic: String,
    #[command(flatten)]
    connect: Connect,
    /// Start position: earliest, latest, an offset, per-partition offsets (0:100,2:50), a timestamp
    /// (2013-01-01T05:15:00Z), or a duration before now (90s, 15m, 12h, 7d)
    #[arg(long, value_name = "WHERE", default_value = "earliest")]
    start: String,
    /// End position (exclusive), in the same formats as --start
    #[arg(long, value_name = "WHERE", default_value = "latest")]
    end: String,
    /// Read only these partitions
    #[arg(short = 'p', long, value_name = "N,..", value_delimiter = ',')]
    partitions: Option<Vec<i32>>,
    /// Columns to output: partition, offset, timestamp, key, value, headers, header:NAME, header_bytes:NAME, or value
    /// fields. Use NAME=COLUMN to rename a column
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    columns: Option<Vec<String>>,
    /// How to decode keys: binary, text, int16, int32, int64, float32, float64, json, connect, schema, plain-avro,
    /// plain-protobuf, or auto (tries schema, json, text, then binary) [default: auto for table output, otherwise binary]
    #[arg(long, value_name = "KIND")]
    key_format: Option<String>,
    /// How to decode values: any key format, json-list for JSON lines or arrays, or debezium for change data capture
    /// events. Structured formats produce one column per field. avro and protobuf use the registry, unless you pass
    /// --schema
    #[arg(long, value_name = "KIND")]
    value_format: Option<String>,
    #[command(flatten)]
    schema_files: PlainSchemaFiles,
    /// Parse JSON fields that contain only ISO 8601 strings as dates or timestamps
    #[arg(long)]
    parse_dates: bool,
    /// Schema registry URL [default: the schema.registry.url client config]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// How to handle values that cannot be decoded: raise, null, or column (use null and add an error column)
    #[arg(long, value_parser = DecodeErrorPolicy::parse, value_name = "WHAT", default_value = "raise")]
    errors: DecodeErrorPolicy,
    /// Transaction isolation level. read_uncommitted includes records from open and aborted transactions
    #[arg(long, value_enum, value_name = "LEVEL", default_value = "read_committed")]
    isolation_level: Isolation,
    /// Maximum number of rows [default: 100 for table output, otherwise unlimited]
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Output format: table, json (one object per line), csv, arrow (Arrow IPC stream) or parquet
    #[arg(long, value_parser = format, value_name = "FORMAT", default_value = "table")]
    format: Format,
    /// Read from storage instead of a running cluster: a stopped broker's data directory, or the URL of an object store
    /// that holds a data directory or tiered segments. Nothing is modified
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// An output format for rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// A human-readable table.
    Table,
    /// One object per line.
    Json,
    /// RFC 4180, with a line of column names.
    Csv,
    /// A stream in Arrow's IPC format.
    Arrow,
    /// A Parquet file.
    Parquet,
}

impl Format {
    /// Checks that this format can be written to stdout.
    pub(super) fn check(self) -> Result<(), Failure> {
        if self == Format::Arrow && std::io::stdout().is_terminal() {
            let message = "--format arrow cannot be written to a terminal: redirect it to a file or a pipe";
            return Err(Failure::Message(message.to_owned()));
        }
        Ok(())
    }
}

/// Parses the value of `--format`.
pub(super) fn format(text: &str) -> Result<Format, String> {
    match text {
        "table" => Ok(Format::Table),
        "json" => Ok(Format::Json),
        "csv" => Ok(Format::Csv),
        "arrow" => Ok(Format::Arrow),
        "parquet" => Ok(Format::Parquet),
        _ => Err("it must be table, json, csv, arrow or parquet".to_owned()),
    }
}

impl ScanTopic {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.format.check()?;
        // Invalid options are reported before any request is sent.
        let now = SystemClock::shared().now();
        let options = self.options(now)?;

        let is_store = |url: &&str| url.contains("://") || strandline_tiered::topics::is_store(&RealFs, url.as_ref());
        let url = self.data_dir.as_ref().and_then(|dir| dir.to_str()).filter(is_store);
        let opened = match (url, &self.data_dir) {
            (Some(url), _) => self.store.data_dir(url)?,
            (None, Some(dir)) => Some(super::open_data_dir(dir)?),
            (None, None) => None,
        };

        // There are three sources: a data directory, the segments in an object store, or a running cluster.
        if let Some(opened) = opened {
            // Without a cluster, the filter is `Ok`, so every expired time range gets a warning.
            let schemas = self.schemas(|form| scan_data_dir(&opened, form))?;
            return connect::run_blocking_command(|connector| {
                self.write(
                    self.open_topic_in_dir(&opened, &connector)?,
                    options,
                    schemas,
                    &catalog_in_dir(&opened),
                    &|_, expired| Ok(expired),
                )
            });
        }

        if let Some(url) = url {
            return connect::run_blocking_command(|connector| {
                let schemas = self.schemas(|form| match form {
                    ColumnForm::Debezium => Ok(ValueSchemas::of_plain_changes()),
                    _ => Err(Failure::Message(
                        "an object store has no schemas: scan the topic of a running cluster".into(),
                    )),
                })?;
                let stored = connector.runtime.block_on(async {
                    let topics = self.store.list_for_scan(url).await?;
                    let topic = topics.topic(&self.topic).await?;
                    let missing = || Failure::Message(format!("topic {} has no segments in {url}", self.topic));
                    Ok::<_, Failure>((topics.files, topic.ok_or_else(missing)?))
                });
                let (files, topic) = stored?;
                for note in &topic.warnings {
                    eprintln!("strandline: {note}");
                }

                let source = ObjectStoreSource::new(
                    files,
                    connector.runtime.clone(),
                    &self.topic,
                    topic.topic_id,
                    topic.partitions,
                );
                self.write(
                    Arc::new(source),
                    options,
                    schemas,
                    &(Arc::new(|_| Ok(None)) as SchemaLookup),
                    &|_, expired| Ok(expired),
                )
            });
        }

        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_blocking_command(|connector| {
            let admin = Admin::new(connector.clone(), &values)?;
            let source = Arc::new(KafkaFetchSource::new(admin.network().clone(), &self.topic, admin.timeout()));
            let schemas = self.schemas(|form| self.in_registry(&connector, form));
            let catalog = || self.connect.catalog(self.schema_registry.as_deref(), &connector);
            let drop_old_expiries = |scan: &TopicScan, expired| {
                let expired =
                    connector.runtime.block_on(without_old_expiries(expired, &admin, connector.clock.now()))?;
                Ok(scan.without_cleared(expired, &admin))
            };
            let result =
                schemas.and_then(|schemas| self.write(source, options, schemas, &catalog()?, &drop_old_expiries));

            admin.close();
            result
        })
    }

    /// Returns the formats of keys and values. The default is `binary`, or `auto` if `--columns` selects a field.
    fn formats(&self) -> Result<[ReadFormat; 2], Failure> {
        let default_value_format = if selects_field(self.selected_columns().as_deref()) { "auto" } else { "binary" };
        let key = ReadFormat::parse_key("--key-format", self.key_format.as_deref().unwrap_or("binary"))?;
        let value =
            ReadFormat::parse_value("--value-format", self.value_format.as_deref().unwrap_or(default_value_format))?;
        Ok([key, value])
    }

    fn selected_columns(&self) -> Option<Vec<(String, String)>> {
        self.columns.as_ref().map(|columns| columns.iter().map(|column| parse_column(column)).collect())
    }

    /// Returns the key and value schemas for the formats that need them, loading each with `lookup`.
    fn schemas(&self, lookup: impl Fn(ColumnForm) -> Result<Arc<ValueSchemas>, Failure>) -> Result<Schemas, Failure> {
        let [key, value] = self.formats()?;
        let plain_value = self.schema_files.for_values(self.value_format.as_deref())?;
        let value = if plain_value.is_some() { ReadFormat::Plain } else { value };
        let value = value.schemas(ColumnForm::Value, plain_value, &lookup)?;

        let plain_key = self.schema_files.for_keys(self.key_format.as_deref())?;
        let key = if plain_key.is_some() { ReadFormat::Plain } else { key };
        let key = key.schemas(ColumnForm::Key, plain_key, &lookup)?;

        Ok(Schemas { key, value })
    }

    /// Returns the schemas in a registry.
    fn in_registry(&self, connector: &ConnectionFactory, form: ColumnForm) -> Result<Arc<ValueSchemas>, Failure> {
        match self.connect.registry_settings(self.schema_registry.as_deref())? {
            Some(settings) => {
                let client = RegistryClient::new(settings, connector.transport.clone(), connector.clock.clone());
                Ok(ValueSchemas::new(Arc::new(client), connector.runtime.clone(), form))
            }
            None if form == ColumnForm::Debezium => Ok(ValueSchemas::of_plain_changes()),
            None => {
                let message = "the schema format requires a registry: pass --schema-registry http://HOST:8081, or set \
                     schema.registry.url in the --command-config file. For records without a schema ID, pass --schema FILE";
                Err(Failure::Message(message.to_owned()))
            }
        }
    }

    /// Opens the topic in a data directory.
    fn open_topic_in_dir(
        &self,
        dir: &ReadOnlyDataDir,
        connector: &ConnectionFactory,
    ) -> Result<SharedScanSource, Failure> {
        let Some(topic) = DataDirTopicSource::open(dir, &self.topic, &self.store.options()?, &connector.runtime)?
        else {
            let message = format!("topic {} not found in {}", self.topic, dir.root().display());
            return Err(Failure::Message(message));
        };
        topic.notes().for_each(|note| eprintln!("strandline: {note}"));
        Ok(topic.source())
    }

    fn options(&self, now: Timestamp) -> Result<ScanOptions, Failure> {
        let [key, value] = self.formats()?;
        let scan_schema = ScanSchema {
            key: key.primitive(),
            value: value.primitive(),
            is_json_list: value == ReadFormat::JsonList,
            // Most readers of Arrow files support large binary arrays, but not binary views.
            binary: if matches!(self.format, Format::Arrow | Format::Parquet) { Binary::Large } else { Binary::View },
            on_error: self.errors,
            date_fields: self.parse_dates.into(),
            ..ScanSchema::default()
        };
        Ok(ScanOptions {
            start: parse_position("--start", &self.start, now)?,
            end: parse_position("--end", &self.end, now)?,
            partitions: self.partitions.clone(),
            scan_schema,
            batch_rows: BATCH_ROWS,
            limit: self.limit,
            read_committed: self.isolation_level == Isolation::ReadCommitted,
        })
    }

    /// Scans `source` and prints its rows. `filter_expiries` selects which of the expired time ranges deserve a
    /// warning.
    fn write(
        &self,
        source: SharedScanSource,
        options: ScanOptions,
        schemas: Schemas,
        catalog: &SchemaLookup,
        filter_expiries: ExpiryFilter<'_>,
    ) -> Result<(), Failure> {
        let scan_schema = options.scan_schema.clone();
        let start = options.start.clone();
        let end = options.end.clone();
        let scan = TopicScan::new(source, options)?;
        let scan = if start == ScanBound::Earliest { scan.with_gap_policy(GapPolicy::Skip) } else { scan };

        if let Some(expired) = filter_expiries(&scan, scan.expired_time_ranges(scan.initial_logs())?)?.first() {
            return Err(Failure::Message(expired.to_string()));
        }
        let log_start = scan.initial_logs().iter().map(|log| log.start).max().unwrap_or(0);
        if matches!(start, ScanBound::Offset(offset) if offset < log_start) && start != end {
            return Err(Failure::Message(format!(
                "retention or DeleteRecords deleted records before offset {log_start}: pass --start earliest to read \
                 what remains"
            )));
        }
        Self::warn_of_missing_rows(&scan, &end);

        // Read one extra row to detect whether the output is truncated.
        let max_rows = (self.format == Format::Table && self.limit.is_none()).then_some(TABLE_ROWS);
        let scan = max_rows.map_or(scan.clone(), |max_rows| scan.with_limit(max_rows + 1));

        // The schema cannot change once output has started, so infer the columns from all records.
        let [key, value] = self.formats()?;
        let key = if schemas.key.is_some() { ReadFormat::Registered } else { key };
        let value = if schemas.value.is_some() { ReadFormat::Registered } else { value };
        let json = match (value, &schemas.value) {
            (_, Some(schemas)) => Some(Arc::new(scan.infer_schemas(schemas, None)?)),
            (ReadFormat::Json | ReadFormat::JsonList, None) => Some(Arc::new(scan.infer_json(usize::MAX)?)),
            _ => None,
        };
        let key_schemas = match schemas.key {
            Some(schemas) => Some(KeySchemas { column_type: scan.infer_key(&schemas, None)?, schemas }),
            None => None,
        };

        let columns = self.selected_columns();
        let inferred = if json.is_some() { SchemaOrigin::Fields } else { SchemaOrigin::No };
        let key_json = (key == ReadFormat::Json).then(|| scan.infer_json_key(None)).transpose()?;
        let scan_schema = ScanSchema { json, schemas: schemas.value, key_schemas, key_json, inferred, ..scan_schema };
        let detected = DetectedParts { keys: key == ReadFormat::Auto, values: value == ReadFormat::Auto };
        let mut scan_schema = scan.auto_shape(scan_schema, detected, catalog, None)?;

        if self.format == Format::Table {
            // A table is for people to read, so decode keys and values unless a format was requested.
            let unspecified = DetectedParts {
                keys: self.key_format.is_none() && key == ReadFormat::BINARY,
                values: self.value_format.is_none() && value == ReadFormat::BINARY,
            };
            match scan.auto_shape(scan_schema.clone(), unspecified, catalog, None) {
                Ok(readable_schema) => scan_schema = readable_schema,
                Err(error @ (ScanError::Registry(_) | ScanError::Invalid(_))) => {
                    eprintln!("strandline: showing raw bytes because decoding failed: {error}");
                }
                // Ignore other errors here: the reader reports them after printing the preceding rows.
                Err(_) => {}
            }
        }

        let scan = scan.with_shape(scan_schema.choose(columns.as_deref())?)?;
        let mut reader = scan.reader();
        let next_batch = || {
            let batch = reader.next_batch();
            for lost in reader.take_lost() {
                eprintln!("strandline: {lost}");
            }
            batch.transpose()
        };
        print(self.format, &scan.schema(), max_rows, std::iter::from_fn(next_batch))
    }

    /// Prints a warning for each reason that `scan` may not return every row before `end`.
    fn warn_of_missing_rows(scan: &TopicScan, end: &ScanBound) {
        if let ScanBound::Offset(end) = *end {
            let log_end = scan.ranges().iter().map(|range| range.end).max().unwrap_or(0);
            if log_end < end {
                eprintln!("strandline: rows may be missing: --end is {end}, but the topic ends at offset {log_end}");
            }
        }
    }
}

/// Writes rows to stdout. Table output is limited to `max_rows` rows.
pub(super) fn print<E: std::fmt::Display>(
    format: Format,
    schema: &SchemaRef,
    max_rows: Option<u64>,
    mut batches: impl Iterator<Item = Result<RecordBatch, E>>,
) -> Result<(), Failure> {
    let mut output = Output::stdout();
    let mut rows = RowWriter::new(format, schema, max_rows);
    let result = loop {
        match batches.next() {
            Some(Ok(batch)) => rows.write(&mut output, &batch)?,
            None => break Ok(()),
            Some(Err(error)) => break Err(error),
        }
    };

    // After a read error, still write the preceding rows, but omit the Parquet footer, which would make the file look
    // complete.
    let has_more = (result.is_ok() || format != Format::Parquet) && rows.finish(&mut output)?;
    output.flush()?;
    result?;

    if has_more {
        eprintln!("strandline: showing the first {TABLE_ROWS} rows; use --limit N or another --format for more");
    }
    Ok(())
}

/// Returns a schema lookup backed by a data directory's schemas topic.
pub(super) fn catalog_in_dir(dir: &ReadOnlyDataDir) -> SchemaLookup {
    let log = LocalLogSource::in_dir(dir, SCHEMAS_TOPIC).map_err(|error| error.to_string());
    Arc::new(move |form| {
        let log = log.clone().map_err(ScanError::Store)?;
        log.map(|opened| strandline_scan::stored_schemas(Arc::new(opened.source), form)).transpose()
    })
}

/// The schemas of keys and values, if they have any.
struct Schemas {
    key: Option<Arc<ValueSchemas>>,
    value: Option<Arc<ValueSchemas>>,
}

/// Loads the schemas stored in a data directory.
fn scan_data_dir(dir: &ReadOnlyDataDir, form: ColumnForm) -> Result<Arc<ValueSchemas>, Failure> {
    match LocalLogSource::in_dir(dir, SCHEMAS_TOPIC)? {
        Some(opened) => Ok(strandline_scan::stored_schemas(Arc::new(opened.source), form)?),
        None if form == ColumnForm::Debezium => Ok(ValueSchemas::of_plain_changes()),
        None => {
            let message = format!("{} has no schemas: its broker had no schema registry", dir.root().display());
            Err(Failure::Message(message))
        }
    }
}

/// Parses a `--columns` entry into its output name and source column.
fn parse_column(text: &str) -> (String, String) {
    match text.split_once('=') {
        Some((name, column)) => (name.to_owned(), column.to_owned()),
        None => (text.strip_prefix("value.").unwrap_or(text).to_owned(), text.to_owned()),
    }
}

/// Parses the value of `--start` or `--end`.
pub(super) fn parse_position(option: &str, text: &str, now: Timestamp) -> Result<ScanBound, String> {
    let by_partition = || {
        let pairs = text.split(',').map(|pair| {
            let (index, offset) = pair.split_once(':')?;
            Some((index.parse::<i32>().ok()?, offset.parse::<i64>().ok()?))
        });
        pairs.collect::<Option<BTreeMap<_, _>>>().map(ScanBound::Offsets)
    };
    match text {
        "earliest" => return Ok(ScanBound::Earliest),
        "latest" => return Ok(ScanBound::Latest),
        _ => {}
    }
    let found = text.parse().ok().map(ScanBound::Offset).or_else(by_partition);
    found.or_else(|| ScanBound::ago(text, now)).or_else(|| datetime::parse(text).map(ScanBound::Time)).ok_or_else(|| {
        format!(
            "{option} {text:?}: it must be earliest, latest, an offset, offsets by partition like 0:100,2:50, a time \
             like 2013-01-01T05:15:00Z, or a relative time like 90s, 15m, 12h or 7d"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_use_the_same_syntax_as_the_python_api() {
        let now = 1_700_000_000_000;
        for (text, meant) in [
            ("earliest", ScanBound::Earliest),
            ("latest", ScanBound::Latest),
            ("42", ScanBound::Offset(42)),
            ("0:100,2:50", ScanBound::Offsets(BTreeMap::from([(0, 100), (2, 50)]))),
            ("90s", ScanBound::Time(now - 90_000)),
            ("1.5h", ScanBound::Time(now - 5_400_000)),
            ("2013-01-01", ScanBound::Time(1_356_998_400_000)),
            ("2013-01-01T05:15:00Z", ScanBound::Time(1_357_017_300_000)),
        ] {
            assert_eq!(parse_position("--start", text, now), Ok(meant), "{text}");
        }
        for text in ["", "middle", "0:x", "5y", "2013-13-01"] {
            let message = parse_position("--end", text, now).unwrap_err();
            assert!(message.starts_with(&format!("--end {text:?}: it must be earliest")), "{message}");
        }
    }

    #[test]
    fn a_column_can_be_renamed() {
        for (text, name, column) in
            [("key", "key", "key"), ("carrier=key", "carrier", "key"), ("value.key", "key", "value.key")]
        {
            assert_eq!(parse_column(text), (name.to_owned(), column.to_owned()));
        }
    }
}
