//! `strandline sql`: prints the result of a query on topics, in the formats of `strandline scan`.
//!
//! DuckDB runs the query, so the command needs the Python package, which passes its [`QueryEngine`].

use std::io::{IsTerminal, stdout};
use std::path::PathBuf;

use arrow_array::RecordBatchReader;
use clap::Args;
use serde_json::{Map, Value};
use strandline_codecs::plain::{PLAIN_PROTOBUF, PlainSchema};
use strandline_common::clock::SystemClock;
use strandline_scan::scan::ScanBound;
use strandline_scan::schema::DecodeErrorPolicy;

use super::Failure;
use super::connect::Connect;
use super::output::Output;
use super::restore_topics::StoreArgs;
use super::scan::{self, Format, TABLE_ROWS};
use super::schema_file::PlainSchemaFiles;

/// The result of a query.
pub type Rows = Box<dyn RecordBatchReader + Send>;
/// A query's single result, or each successive result with `--watch`. Errors are user-facing messages.
pub type QueryResults = Box<dyn Iterator<Item = Result<Rows, String>>>;
/// Runs a query.
pub type QueryEngine = fn(Query) -> Result<QueryResults, String>;

/// Moves the cursor of a terminal to its first line, and clears the screen.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

/// A SQL query and the location of its topics.
pub struct Query {
    /// The SQL.
    pub text: String,
    /// The keyword arguments for Python's `sql`, as a JSON object.
    pub keywords: String,
    /// The data directory or object store to read from; `None` to read from a cluster.
    pub data_dir: Option<PathBuf>,
    /// The object store options if `data_dir` is set, otherwise the client configs.
    pub options: Vec<(String, String)>,
    /// Maximum number of rows to return.
    pub limit: Option<u64>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline sql 'SELECT carrier, avg(dep_delay) FROM flights GROUP BY carrier' --start 1h\n         \
                  strandline sql 'FROM orders JOIN latest.customers USING (customer)' --format csv\n         \
                  strandline sql 'SELECT count(*) FROM orders' --start 5m --watch"
)]
pub(super) struct Sql {
    /// Query in DuckDB's SQL dialect. Table names refer to topics, and latest.TOPIC contains the latest record for each
    /// key
    #[arg(value_name = "QUERY")]
    query: String,
    #[command(flatten)]
    connect: Connect,
    /// Start position in each topic: earliest, an offset, a timestamp (2013-01-01T05:15:00Z), or a duration before now
    /// (15m, 7d). By default, whole topics are read
    #[arg(long, value_name = "WHERE")]
    start: Option<String>,
    /// End position (exclusive), in the same formats as --start
    #[arg(long, value_name = "WHERE", default_value = "latest")]
    end: String,
    /// Read only these partitions of each topic
    #[arg(short = 'p', long, value_name = "N,..", value_delimiter = ',')]
    partitions: Option<Vec<i32>>,
    /// How to decode keys: auto, binary, text, int16, int32, int64, float32, float64, json, connect, schema, plain-avro
    /// or plain-protobuf
    #[arg(long, value_name = "KIND", default_value = "auto")]
    key_format: String,
    /// How to decode values: any key format, json-list for JSON lines or arrays, or debezium for change data capture
    /// events
    #[arg(long, value_name = "KIND", default_value = "auto")]
    value_format: String,
    #[command(flatten)]
    schema_files: PlainSchemaFiles,
    /// Parse JSON fields that contain only ISO 8601 strings as dates or timestamps (the default)
    #[arg(long, conflicts_with = "no_parse_dates")]
    parse_dates: bool,
    /// Read ISO 8601 strings as text
    #[arg(long)]
    no_parse_dates: bool,
    /// How to handle values that cannot be decoded: raise, null, or column (use null and add an error column)
    #[arg(long, value_parser = DecodeErrorPolicy::parse, value_name = "WHAT", default_value = "raise")]
    errors: DecodeErrorPolicy,
    /// String to bind to $NAME in the query (may be repeated)
    #[arg(long, value_parser = parse_param, value_name = "NAME=VALUE")]
    param: Vec<(String, String)>,
    /// Schema registry URL [default: the schema.registry.url client config]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Refresh the result whenever it changes, until interrupted. Nothing is written to the cluster
    #[arg(long, conflicts_with_all = ["end", "data_dir"])]
    watch: bool,
    /// Maximum number of rows [default: 100 for table output, otherwise unlimited]
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Output format: table, json (one object per line), csv, arrow (Arrow IPC stream) or parquet
    #[arg(long, value_parser = scan::format, value_name = "FORMAT", default_value = "table")]
    format: Format,
    /// Read from storage instead of a running cluster: a stopped broker's data directory, or the URL of an object store
    /// that holds a data directory or tiered segments. Nothing is modified
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
}

impl Sql {
    pub(super) fn run(self, engine: Option<QueryEngine>) -> Result<(), Failure> {
        let missing = "SQL requires the strandline Python package: in its environment, \
                       run pip install duckdb pyarrow, then python -m strandline sql";
        let engine = engine.ok_or(missing)?;
        self.format.check()?;
        if self.watch && matches!(self.format, Format::Arrow | Format::Parquet) {
            return Err("--watch prints several results, so --format must be table, json or csv".into());
        }

        let keywords = self.keywords()?.to_string();
        let options = match self.data_dir {
            Some(_) => self.store.python_options()?,
            None => {
                let registry = self.schema_registry.map(|url| ("schema.registry.url".to_owned(), url));
                self.connect.python_configs()?.into_iter().chain(registry).collect()
            }
        };

        // Read one extra row to detect whether the output is truncated.
        let max_rows = (self.format == Format::Table && self.limit.is_none()).then_some(TABLE_ROWS);
        let limit = self.limit.or(max_rows.map(|max_rows| max_rows + 1));
        let query = Query { text: self.query, keywords, data_dir: self.data_dir, options, limit };

        for rows in engine(query)? {
            let rows = rows?;
            if self.watch && stdout().is_terminal() {
                let mut output = Output::stdout();
                output.bytes(CLEAR_SCREEN)?;
                output.flush()?;
            }
            scan::print(self.format, &rows.schema(), max_rows, rows)?;
        }
        Ok(())
    }

    /// Returns the read options as Python keyword arguments.
    fn keywords(&self) -> Result<Value, Failure> {
        let now = SystemClock::shared().now();
        let start = self.start.as_deref().map(|start| scan::parse_position("--start", start, now)).transpose()?;
        let end = Some(scan::parse_position("--end", &self.end, now)?).filter(|bound| *bound != ScanBound::Latest);
        let params: Map<_, _> = self.param.iter().map(|(name, text)| (name.clone(), text.as_str().into())).collect();

        // With `--watch`, pass a relative start through unresolved, so that it is re-evaluated on every refresh.
        let moving_start = self.start.as_deref().filter(|start| self.watch && ScanBound::ago(start, now).is_some());
        let start = moving_start.map(Value::from).or_else(|| start.map(position_to_json));

        Ok(serde_json::json!({
            "watch": self.watch,
            "start": start,
            "end": end.map(position_to_json),
            "partitions": self.partitions,
            "key_format": self.key_format,
            "value_format": self.value_format,
            "key_declaration": self.schema_files.for_keys(Some(&self.key_format))?.as_ref().map(declaration),
            "value_declaration": self.schema_files.for_values(Some(&self.value_format))?.as_ref().map(declaration),
            "parse_dates": self.parse_dates || !self.no_parse_dates,
            "errors": self.errors.name(),
            "params": (!params.is_empty()).then_some(params),
        }))
    }
}

/// Converts a schema to the JSON form of `Declaration` in `python/strandline/_schemas/__init__.py`.
fn declaration(schema: &PlainSchema) -> Value {
    let declaration = schema.declaration();
    // Name the default message too, so that Python does not repeat this command's warning about it.
    let message = if schema.format() == PLAIN_PROTOBUF { schema.record_name(&[]).ok().flatten() } else { None };
    serde_json::json!([declaration.text, schema.format(), message, declaration.imports, null, null])
}

/// Parses the value of `--param`.
fn parse_param(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("it must be NAME=VALUE, for $NAME in the query")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Converts a position to the JSON value that Python's scan functions accept.
fn position_to_json(position: ScanBound) -> Value {
    match position {
        ScanBound::Earliest => "earliest".into(),
        ScanBound::Latest => "latest".into(),
        ScanBound::Offset(offset) => offset.into(),
        ScanBound::Offsets(offsets) => offsets.into_iter().map(|(index, offset)| (index.to_string(), offset)).collect(),
        ScanBound::Time(timestamp) => strandline_common::datetime::show(timestamp).into(),
    }
}
