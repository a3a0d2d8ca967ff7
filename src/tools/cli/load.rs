//! `strandline load`: sends the rows of a file as records whose values are JSON objects.
//!
//! The whole file is checked before the first record is sent, so that an error in it leaves the topic unchanged.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{RecordBatch, RecordBatchIterator, RecordBatchReader};
use arrow_ipc::reader::{FileReader, StreamReader};
use arrow_schema::{ArrowError, DataType, Field, Schema};
use clap::{Args, ValueEnum};
use strandline_admin::Admin;
use strandline_admin::retention::LOOKUP_TIMEOUT;
use strandline_client::ConnectionFactory;
use strandline_client::producer::{BulkProducer, FailedRecord, Producer};
use strandline_codecs::declared::DeclaredSchema;
use strandline_columns::encoder::{JSON, is_uuid};
use strandline_columns::types::flat;
use strandline_common::ids::Timestamp;
use strandline_common::numbers::grouped;
use strandline_config::ConfigScope;
use strandline_load::csv::DecimalSeparator;
use strandline_load::{self as files, Csv, CsvOptions, InputFile, RecordBatches, Utf8Reader, lines, text};
use strandline_scan::plan::{KeyOrValueColumnMapping, with_key};
use strandline_scan::{ArrowProduceOptions, ArrowProducePlan, ArrowTableProducer, UnencodableRow};

use super::Failure;
use super::connect::{self, Connect};
use super::escape::unescape;
use super::output::{Output, counted};
use super::pandas_index::with_index;
use super::parquet;
use super::progress::{ProgressReader, StatusLine, UPDATE_INTERVAL};
use super::schema_file::SchemaFile;
use super::timestamps::{self, EpochUnit, TimestampSource, warn_if_expired};

/// Timeout for closing the producer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "Each row is sent as a JSON object. Numbers keep full precision. Dates and ambiguous numbers \
                        (such as 1.234) are sent as strings. gzip, zstd and zip files are decompressed automatically.\n\n\
                        Example: strandline load flights flights.csv --key carrier --keep-key\n         \
                        strandline load orders Bestellungen.csv --encoding windows-1252 --decimal ,")]
pub(super) struct Load {
    /// Topic to write to
    topic: String,
    /// File to load, or - for stdin
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    connect: Connect,
    /// Column to use as the record key
    #[arg(short = 'k', long, value_name = "COLUMN")]
    key: Option<String>,
    /// Also include the key column in the value [default]
    #[arg(long, requires = "key", conflicts_with = "no_keep_key")]
    keep_key: bool,
    /// Exclude the key column from the value
    #[arg(long, requires = "key")]
    no_keep_key: bool,
    /// Column or nested field (meta.at) to use as the record timestamp: ISO 8601, or a number. It stays in the value
    #[arg(long, value_name = "COLUMN")]
    timestamp: Option<String>,
    /// Unit of a numeric --timestamp, counted from 1970 [default: ms]
    #[arg(long, value_enum, requires = "timestamp", value_name = "UNIT")]
    timestamp_unit: Option<EpochUnit>,
    /// File format [default: detected from the file extension]
    #[arg(long, value_enum, value_name = "FORMAT")]
    format: Option<Format>,
    /// Character encoding, such as windows-1252 [default: detected from the byte order mark, otherwise utf-8]
    #[arg(long, value_parser = text::encoding, value_name = "NAME")]
    encoding: Option<&'static encoding_rs::Encoding>,
    /// CSV field separator [default: detect comma, semicolon, pipe or tab]
    #[arg(short = 's', long, value_name = "SEP")]
    separator: Option<String>,
    /// CSV decimal separator [default: detected from the data]
    #[arg(long, value_parser = decimal, value_name = "SIGN")]
    decimal: Option<DecimalSeparator>,
    /// Line number of the CSV header, or 0 for no header [default: the first line with multiple names]
    #[arg(long, value_name = "LINE")]
    header: Option<u64>,
    /// Number of trailing CSV rows to skip, such as footnotes [default: skip rows that contain totals]
    #[arg(long, value_name = "N")]
    skip_footer: Option<u64>,
    /// CSV column to read as text even if it looks numeric (may be repeated)
    #[arg(long, value_name = "COLUMN")]
    text: Vec<String>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd
    #[arg(short = 'z', long, value_name = "CODEC")]
    compression: Option<String>,
    #[command(flatten)]
    schema: SchemaFile,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Delimited text
    Csv,
    /// Newline-delimited JSON objects, or a JSON array of objects
    Jsonl,
    /// Arrow IPC file or stream
    Arrow,
    /// Parquet file
    Parquet,
}

fn decimal(sign: &str) -> Result<DecimalSeparator, String> {
    match sign {
        "." => Ok(DecimalSeparator::Point),
        "," => Ok(DecimalSeparator::Comma),
        _ => Err("it must be . or ,".to_owned()),
    }
}

/// A file's rows, and the options that map their columns to record fields.
type Rows<'a> = (Box<dyn RecordBatchReader + 'a>, ArrowProduceOptions);
type Declaration = Option<Arc<DeclaredSchema>>;

impl Load {
    pub(super) fn run(self) -> Result<(), Failure> {
        let declared = self.schema.read()?;
        let status = &StatusLine::start();

        let handle = open(&self.file).map_err(|error| self.file_error(error))?;
        let file = InputFile::new(handle.try_clone()?).map_err(|error| self.file_error(error.0))?;
        match self.detect_format(file.inner_name())? {
            Format::Parquet if file.is_packed() => {
                Err(self.file_error("it is a compressed Parquet file: decompress it first"))
            }
            Format::Parquet => self.load_table(&file.into_file()?, parquet::read, declared, status),
            Format::Arrow => {
                let read = |file| read_arrow(file).map_err(|error| error.to_string());
                self.load_table(&file.into_file()?, read, declared, status)
            }
            Format::Jsonl => self.load_json(file, handle, declared, status),
            Format::Csv => self.load_csv(file, handle, declared, status),
        }
    }

    fn file_error(&self, problem: impl Display) -> Failure {
        Failure::Message(format!("{}: {problem}", self.file.display()))
    }

    /// Checks and sends an Arrow or Parquet file, which `open_reader` reads from its start.
    fn load_table(
        &self,
        file: &File,
        open_reader: fn(File) -> Result<Box<dyn RecordBatchReader>, String>,
        declared: Declaration,
        status: &StatusLine,
    ) -> Result<(), Failure> {
        let read = || {
            let file = file.try_clone().map_err(|error| self.file_error(error))?;
            open_reader(file).map_err(|error| self.file_error(error))
        };
        let row_count =
            count_rows(with_progress(read()?, status, "checked")).map_err(|error| self.file_error(error))?;

        let table = || self.prepare_table(with_index(read()?, row_count));
        if declared.is_some() {
            self.check_rows(table()?, &declared, status)?;
        }
        let oldest = self.oldest_timestamp(table, status)?;
        self.send(table()?, row_count as u64, declared, oldest, status)
    }

    /// Checks and sends a JSON file. The position of `handle` shows the progress of the check.
    fn load_json(
        &self,
        mut file: InputFile,
        handle: File,
        declared: Declaration,
        status: &StatusLine,
    ) -> Result<(), Failure> {
        let source = ProgressReader { source: self.open_as_utf8(&mut file)?, file: handle, status };
        let drops_key = false;
        let row_count = count_rows(lines::records(Box::new(source), None, drops_key))
            .map_err(|error| self.file_error(arrow_error_message(&error)))?;

        self.send_text(&mut file, None, row_count as u64, declared, status)
    }

    /// Checks and sends a CSV file. The position of `handle` shows the progress of the check.
    fn load_csv(
        &self,
        mut file: InputFile,
        handle: File,
        declared: Declaration,
        status: &StatusLine,
    ) -> Result<(), Failure> {
        let options = self.csv_options(&declared)?;
        let source = ProgressReader { source: self.open_as_utf8(&mut file)?, file: handle, status };
        let csv = Csv::inspect(Box::new(source), &options).map_err(|error| self.file_error(error.0))?;

        status.clear();
        csv.notices.iter().for_each(|notice| eprintln!("strandline: {}: {notice}", self.file.display()));
        self.send_text(&mut file, Some(&csv), csv.record_count(), declared, status)
    }

    fn csv_options(&self, declared: &Declaration) -> Result<CsvOptions, Failure> {
        let [declared_text_fields, declared_number_fields] =
            declared.as_ref().map(|schema| schema.text_and_number_fields()).unwrap_or_default();
        Ok(CsvOptions {
            separator: self.separator()?,
            decimal: self.decimal,
            header: self.header,
            key: self.key.clone(),
            drops_key: self.no_keep_key,
            text_columns: self.text.clone(),
            skip_footer: self.skip_footer,
            fields: declared.as_ref().and_then(|schema| schema.fields()).unwrap_or_default(),
            declared_text_fields,
            declared_number_fields,
        })
    }

    /// Reads the file from its start, as UTF-8.
    fn open_as_utf8<'a>(&self, file: &'a mut InputFile) -> io::Result<Box<dyn Read + 'a>> {
        Ok(Box::new(Utf8Reader::new(file.read()?, self.encoding)))
    }

    /// Reads the records of a text file from its start. Without `csv`, the file is JSON.
    fn read_records<'a>(&'a self, file: &'a mut InputFile, csv: Option<&'a Csv>) -> Result<RecordBatches<'a>, Failure> {
        let source = self.open_as_utf8(file)?;
        match csv {
            Some(csv) => csv.records(source).map_err(|error| self.file_error(error)),
            None => Ok(lines::records(source, self.key.as_deref(), self.no_keep_key)),
        }
    }

    /// Checks a well-formed text file against the schema and `--timestamp`, and sends its `total` records.
    fn send_text(
        &self,
        file: &mut InputFile,
        csv: Option<&Csv>,
        total: u64,
        declared: Declaration,
        status: &StatusLine,
    ) -> Result<(), Failure> {
        // Each step consumes its reader, so each reads the file from the start.
        if declared.is_some() {
            let is_json = true;
            self.check_rows(self.prepare_pairs(self.read_records(file, csv)?, is_json), &declared, status)?;
        }

        let records = self.read_records(file, csv)?;
        let is_json = false;
        let oldest = self.oldest_timestamp(|| Ok(self.prepare_pairs(records, is_json)), status)?;

        let rows = self.prepare_pairs(self.read_records(file, csv)?, declared.is_some());
        self.send(rows, total, declared, oldest, status)
    }

    /// Determines the file's format. `inner_name` is the original filename stored in a compressed file, if any.
    fn detect_format(&self, inner_name: Option<&str>) -> Result<Format, Failure> {
        let extension = |path: &Path| {
            path.extension().and_then(|extension| extension.to_str()).unwrap_or_default().to_ascii_lowercase()
        };
        let mut name = self.file.as_path();
        let unpacked = name.with_extension("");
        // For `flights.csv.gz`, use the inner extension. `flights.zip` has none, so use the stored filename.
        if ["gz", "gzip", "zst", "zstd", "zip"].contains(&&*extension(name)) {
            name = if extension(&unpacked).is_empty() { inner_name.map_or(name, Path::new) } else { &unpacked };
        }

        if let Some(format) = self.format {
            return Ok(format);
        }
        match &*extension(name) {
            "csv" | "tsv" | "tab" | "txt" => Ok(Format::Csv),
            "jsonl" | "ndjson" | "json" => Ok(Format::Jsonl),
            "arrow" | "arrows" | "feather" => Ok(Format::Arrow),
            "parquet" | "pq" => Ok(Format::Parquet),
            _ => Err(Failure::Message(format!(
                "{}: cannot infer the format from the file name: unpack it, or set --format to csv, jsonl, arrow or \
                 parquet",
                self.file.display()
            ))),
        }
    }

    fn separator(&self) -> Result<Option<u8>, Failure> {
        let Some(separator) = &self.separator else { return Ok(None) };
        match &unescape(separator)?[..] {
            [byte] => Ok(Some(*byte)),
            _ => {
                Err(Failure::Message(format!("--separator {separator:?}: it must be one character, such as ; or \\t")))
            }
        }
    }

    fn timestamp_source(&self) -> Option<TimestampSource> {
        Some(TimestampSource { path: self.timestamp.clone()?, unit: self.timestamp_unit })
    }

    /// Prepares the rows of an Arrow or Parquet file for sending. The key is sent as text unless its column is binary.
    fn prepare_table(&self, mut reader: Box<dyn RecordBatchReader>) -> Result<Rows<'static>, Failure> {
        let mut options = ArrowProduceOptions {
            value: KeyOrValueColumnMapping::Rest,
            timestamp: self.timestamp.clone(),
            keeps_timestamp: true,
            ..ArrowProduceOptions::default()
        };
        if let Some(source) = self.timestamp_source().filter(|source| !source.is_plain_column_of(&reader.schema())) {
            reader = source.append_to_table(reader);
            options.timestamp = Some(timestamps::COLUMN.to_owned());
            options.keeps_timestamp = false;
        }
        let Some(key) = &self.key else { return Ok((reader, options)) };

        let schema = reader.schema();
        let index = schema.index_of(key).map_err(|error| self.file_error(error))?;
        let is_bytes = flat(schema.field(index).data_type()).is_binary() && !is_uuid(schema.field(index));
        let kind = if is_bytes { DataType::LargeBinary } else { DataType::LargeUtf8 };

        // Append a NUL byte so that the name cannot collide with a real column.
        let name = format!("{key}\0");
        let field = Field::new(&name, kind, true);
        let batches = with_key(reader, index, !self.no_keep_key, field);
        Ok((Box::new(batches), ArrowProduceOptions { key: KeyOrValueColumnMapping::Column(name), ..options }))
    }

    /// Prepares key-value batches from a text file for sending. Set `is_json` to parse the values as JSON for a
    /// declared schema.
    fn prepare_pairs<'a>(&self, mut batches: RecordBatches<'a>, is_json: bool) -> Rows<'a> {
        let key = if self.key.is_some() {
            KeyOrValueColumnMapping::Column(files::KEY.to_owned())
        } else {
            KeyOrValueColumnMapping::Null
        };

        let mut fields: Vec<Field> = files::schema().fields().iter().map(|field| Field::clone(field)).collect();
        // Use a name that no schema field can have, so that the column is treated as the whole value.
        fields[1].set_name("\0");
        fields[1].metadata_mut().extend(is_json.then(|| ("ARROW:extension:name".to_owned(), JSON.to_owned())));

        let mut options = ArrowProduceOptions {
            key,
            value: KeyOrValueColumnMapping::Column("\0".to_owned()),
            ..ArrowProduceOptions::default()
        };

        if let Some(source) = self.timestamp_source() {
            fields.push(source.field());
            options.timestamp = Some(timestamps::COLUMN.to_owned());
            batches = Box::new(batches.map(move |batch| source.append_from_json(&batch?)));
        }
        (Box::new(RecordBatchIterator::new(batches, Arc::new(Schema::new(fields)))), options)
    }

    /// Checks that all rows match the schema.
    fn check_rows(&self, rows: Rows<'_>, declared: &Declaration, status: &StatusLine) -> Result<(), Failure> {
        let (batches, options) = rows;
        let plan = ArrowProducePlan::declared(&batches.schema(), &options, [None, declared.clone()])?;
        let mut batches = with_progress(batches, status, "checked the schema of");
        let Some(UnencodableRow { index, reason }) = plan.first_misfit(&mut batches)? else { return Ok(()) };
        Err(self.file_error(format!("record {}: {reason}; nothing was sent", index + 1)))
    }

    /// Checks the `--timestamp` column, and returns its oldest value.
    fn oldest_timestamp<'a>(
        &self,
        read: impl FnOnce() -> Result<Rows<'a>, Failure>,
        status: &StatusLine,
    ) -> Result<Option<Timestamp>, Failure> {
        let Some(column) = &self.timestamp else { return Ok(None) };
        let not_sent = |problem: String| self.file_error(format!("{problem}; nothing was sent"));
        let (batches, options) = read()?;
        let options = ArrowProduceOptions { timestamp: options.timestamp, ..ArrowProduceOptions::default() };
        let plan = ArrowProducePlan::new(&batches.schema(), &options)?;

        let mut oldest: Option<Timestamp> = None;
        let mut has_rows = false;
        for batch in with_progress(batches, status, "checked the timestamps of") {
            let batch = batch.map_err(|error| not_sent(arrow_error_message(&error)))?;
            let visited = plan.each_record(&batch, &self.topic, |_, record| {
                has_rows = true;
                oldest = oldest.into_iter().chain(record.ok().and_then(|record| record.timestamp)).min();
            });
            let with_advice =
                |error| format!("{}. For a numeric column, pass --timestamp-unit", arrow_error_message(&error));
            visited.map_err(|error| not_sent(with_advice(error)))?;
        }

        match oldest {
            None if has_rows => Err(not_sent(format!("--timestamp: no row has a value in column {column:?}"))),
            Some(..0) => Err(not_sent(format!("--timestamp: column {column:?} contains a time before 1970"))),
            _ => Ok(oldest),
        }
    }

    /// Sends `total` rows to the topic and prints the result. `oldest` is their oldest timestamp, used to warn if
    /// retention would delete them.
    fn send(
        &self,
        rows: Rows<'_>,
        total: u64,
        declared: Declaration,
        oldest: Option<Timestamp>,
        status: &StatusLine,
    ) -> Result<(), Failure> {
        status.clear();
        let (mut batches, options) = rows;
        let plan = ArrowProducePlan::declared(&batches.schema(), &options, [None, declared.clone()])?;
        let overrides: Vec<_> = self.compression.iter().map(|codec| ("compression.type", codec.as_str())).collect();
        let values = self.connect.values(ConfigScope::Producer, &overrides)?;

        connect::run_blocking_command(|connector: ConnectionFactory| {
            let runtime = connector.runtime.clone();
            runtime.block_on(self.schema.register(declared.as_deref(), &self.topic, &self.connect, &connector))?;
            let producer = Producer::new(connector, &values)?;
            let topic = runtime.block_on(producer.partitions(&self.topic, producer.config().max_block))?;

            if let Some(oldest) = oldest {
                let admin = Admin::with_network(producer.network().clone(), LOOKUP_TIMEOUT);
                runtime.block_on(warn_if_expired(&admin, &self.topic, oldest));
            }

            let mut sender = ArrowTableProducer::new(plan, BulkProducer::new(&producer, &topic.name)?)?;
            while !sender.advance(&mut batches, UPDATE_INTERVAL)? {
                status.show(|| {
                    let sent = grouped(sender.counts().acknowledged as i64);
                    format!("sent {sent} of {} records", grouped(total as i64))
                });
            }

            status.clear();
            sender.warnings().iter().for_each(|warning| eprintln!("strandline: {}: {warning}", self.file.display()));
            let report = sender.into_report();
            // Failed rows are reported below, so the report need not log them.
            report.mark_observed();
            runtime.block_on(producer.close(CLOSE_TIMEOUT));

            let sent: u64 = report.written.values().map(|written| written.count).sum();
            let mut output = Output::stdout();
            writeln!(output, "{} sent to {}", counted(sent, "record", "records"), self.topic)?;
            output.flush()?;
            match report.first_cause() {
                None => Ok(()),
                Some(FailedRecord { number, error }) => {
                    // Row numbers in messages start at 1.
                    let row = number + 1;
                    let failed = report.failed.len();
                    Err(Failure::Message(format!(
                        "{failed} records were not written; the first is number {row}: {error}"
                    )))
                }
            }
        })
    }
}

fn count_rows(batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>) -> Result<usize, ArrowError> {
    batches.map(|batch| Ok(batch?.num_rows())).sum()
}

/// Shows how many records have been read from `batches`.
fn with_progress(
    batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>,
    status: &StatusLine,
    verb: &str,
) -> impl Iterator<Item = Result<RecordBatch, ArrowError>> {
    let mut rows = 0;
    batches.inspect(move |batch| {
        rows += batch.as_ref().map_or(0, RecordBatch::num_rows);
        status.show(|| format!("{verb} {} records", grouped(rows as i64)));
    })
}

/// Returns the record batches of a file in one of Arrow's formats.
fn read_arrow(mut file: File) -> Result<Box<dyn RecordBatchReader>, ArrowError> {
    let mut magic = [0; 6];
    file.rewind()?;
    let read = file.read(&mut magic)?;
    file.rewind()?;
    Ok(match &magic[..read] {
        b"ARROW1" => Box::new(FileReader::try_new(BufReader::new(file), None)?),
        _ => Box::new(StreamReader::try_new(BufReader::new(file), None)?),
    })
}

/// Opens the input so that it can be read more than once. Stdin is first copied to a temporary file.
fn open(path: &Path) -> io::Result<File> {
    let mut file = if path.as_os_str() == "-" { tempfile::tempfile()? } else { return File::open(path) };
    io::copy(&mut io::stdin().lock(), &mut file)?;
    file.rewind()?;
    Ok(file)
}

/// Returns an Arrow error's message without the error kind prefix.
fn arrow_error_message(error: &ArrowError) -> String {
    match error {
        ArrowError::JsonError(text) | ArrowError::CsvError(text) | ArrowError::ParseError(text) => text.clone(),
        error => error.to_string(),
    }
}
