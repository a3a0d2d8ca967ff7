//! `strandline produce`: sends the lines of stdin, or of files, as records.
//!
//! A separate thread reads the input, because it may block on the keyboard, and passes it on in blocks. Each block is
//! split into records, whose bytes are copied into producer batches. Delivery results are checked in input order, so
//! that errors can report the record number. Ctrl-C or SIGTERM stops reading, but records already read are still sent.
//!
//! By default, the input is lines of text from any platform: byte order marks and Windows carriage returns are
//! stripped, UTF-16 is converted to UTF-8, and blank lines between JSON objects are skipped. With a custom separator,
//! the bytes are sent unchanged.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use strandline_client::ConnectionFactory;
use strandline_client::producer::{Producer, ProducerRecord, ProducerTrySendError, RecordDeliveryFuture};
use strandline_codecs::declared::{Datum, DeclaredSchema, FieldWarnings, TypeCoercion};
use strandline_config::ConfigScope;
use strandline_load::text::{find, without_mark};
use strandline_record::Header;
use tokio::sync::mpsc;

use super::Failure;
use super::connect::{self, Connect};
use super::escape::unescape;
use super::schema_file::SchemaFile;

/// The number of bytes per read.
const BLOCK_BYTES: usize = 256 << 10;
/// Maximum number of blocks queued between the reader thread and the sender.
const MAX_QUEUED_BLOCKS: usize = 4;
/// Timeout for closing the producer after the input ends or Ctrl-C is pressed twice.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "Example: printf 'UA:one\\nDL:two\\n' | strandline produce flights -K : -z zstd\n         \
                  strandline produce logs -H host=web1 /var/log/syslog")]
pub(super) struct Produce {
    /// Topic to write to
    #[arg(required_unless_present = "kcat_topic")]
    topic: Option<PathBuf>,
    /// Topic to write to, as an alternative to the positional argument
    #[arg(short = 't', long = "topic", value_name = "TOPIC")]
    kcat_topic: Option<String>,
    /// kcat's option for producing, which has no effect here
    #[arg(short = 'P', hide = true)]
    _produce: bool,
    /// Files to read instead of stdin ("-"), one record per line
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    connect: Connect,
    /// Separator between key and value. Supports \t, \n and \xHH
    #[arg(short = 'K', long, value_name = "SEP", conflicts_with = "key")]
    key_delimiter: Option<String>,
    /// Key to use for every record
    #[arg(short = 'k', long)]
    key: Option<String>,
    /// Separator between records. When set, record bytes are sent unchanged [default: line ending]
    #[arg(short = 'D', long, value_name = "SEP")]
    delimiter: Option<String>,
    /// Send each file as one record, unchanged
    #[arg(short = 'W', long, conflicts_with_all = ["delimiter", "key_delimiter"])]
    whole_file: bool,
    /// Partition to write to [default: determined by the key]
    #[arg(short = 'p', long)]
    partition: Option<i32>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd
    #[arg(short = 'z', long, value_name = "CODEC")]
    compression: Option<String>,
    /// Header to add to every record. Omit =VALUE for a null value (may be repeated)
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    headers: Vec<String>,
    /// Required acknowledgements: 0, 1 or all
    #[arg(long)]
    acks: Option<String>,
    /// Send empty values as null (tombstones)
    #[arg(short = 'Z', long)]
    null: bool,
    #[command(flatten)]
    schema: SchemaFile,
}

impl Produce {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        // If the topic was given with `-t`, the first positional argument is a file.
        let topic = self.kcat_topic.take().or_else(|| Some(self.topic.take()?.to_string_lossy().into_owned()));
        let topic = topic.unwrap_or_default();
        self.files.splice(..0, self.topic.take());

        let delimiter = unescape(self.delimiter.as_deref().unwrap_or("\\n"))?;
        let splits_lines = self.delimiter.is_none() && !self.whole_file;
        let key_delimiter = self.key_delimiter.as_deref().map(unescape).transpose()?;
        for (option, separator) in [("-D", Some(&delimiter)), ("-K", key_delimiter.as_ref())] {
            if separator.is_some_and(Vec::is_empty) {
                return Err(Failure::Message(format!("{option} is empty: it must be at least one byte")));
            }
        }

        let mut overrides = vec![];
        overrides.extend(self.compression.as_deref().map(|codec| ("compression.type", codec)));
        overrides.extend(self.acks.as_deref().map(|acks| ("acks", acks)));
        let values = self.connect.values(ConfigScope::Producer, &overrides)?;

        let headers: Vec<Header<'_>> = self.headers.iter().map(|header| parse_header(header)).collect();
        let declared = self.schema.read()?;

        connect::run(async |connector: ConnectionFactory| {
            self.schema.register(declared.as_deref(), &topic, &self.connect, &connector).await?;
            let producer = Producer::new(connector, &values)?;
            let mut sender = RecordSender {
                producer: &producer,
                template: ProducerRecord {
                    topic: &topic,
                    partition: self.partition,
                    key: self.key.as_deref().map(str::as_bytes),
                    headers: &headers,
                    ..ProducerRecord::default()
                },
                delimiter: (!self.whole_file).then_some(&delimiter[..]),
                lines: splits_lines.then(Lines::default),
                key_delimiter: key_delimiter.as_deref(),
                empty_is_null: self.null,
                declared: declared.as_deref(),
                warned_fields: BTreeSet::new(),
                pending_deliveries: VecDeque::new(),
                written_count: 0,
            };

            let result = sender.send_all(&self.files).await;
            producer.close(CLOSE_TIMEOUT).await;
            result
        })
    }
}

/// A message from the reader thread.
enum Input {
    /// A chunk of input, not aligned to record boundaries.
    Block(Vec<u8>),
    /// The end of a file, which also ends its last record.
    End,
}

/// Reads the files in order and sends their contents to `blocks`. Stops early if the receiver is closed.
fn read(files: Vec<PathBuf>, is_text: bool, blocks: &mpsc::Sender<Result<Input, Failure>>) -> Result<(), Failure> {
    let stdin = [PathBuf::from("-")];
    for path in if files.is_empty() { &stdin[..] } else { &files[..] } {
        let file_error = |error: io::Error| Failure::Message(format!("{}: {error}", path.display()));
        let mut file: Box<dyn Read> = match path.to_str() {
            Some("-") => Box::new(io::stdin().lock()),
            _ => Box::new(File::open(path).map_err(file_error)?),
        };
        if is_text {
            file = without_mark(file).map_err(file_error)?;
        }

        loop {
            let mut block = vec![0; BLOCK_BYTES];
            let len = match file.read(&mut block) {
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(file_error(error)),
            };

            block.truncate(len);
            let input = if len == 0 { Input::End } else { Input::Block(block) };
            if blocks.blocking_send(Ok(input)).is_err() {
                return Ok(());
            }
            if len == 0 {
                break;
            }
        }
    }
    Ok(())
}

/// Parses `NAME=VALUE`, or `NAME` for a header with a null value.
fn parse_header(text: &str) -> Header<'_> {
    match text.split_once('=') {
        Some((name, value)) => Header { key: name.as_bytes(), value: Some(value.as_bytes()) },
        None => Header { key: text.as_bytes(), value: None },
    }
}

/// Splits the input into records, sends them, and tracks their delivery.
struct RecordSender<'a> {
    producer: &'a Producer,
    /// The fields that all records share.
    template: ProducerRecord<'a>,
    /// The separator between records; `None` if each file is one record.
    delimiter: Option<&'a [u8]>,
    /// The detected format of the current file's lines, if records are lines.
    lines: Option<Lines>,
    key_delimiter: Option<&'a [u8]>,
    empty_is_null: bool,
    /// The schema for values. If set, each value is parsed as JSON and encoded with it.
    declared: Option<&'a DeclaredSchema>,
    /// The fields that have already been warned about.
    warned_fields: BTreeSet<String>,
    /// Records awaiting a delivery result, in input order.
    pending_deliveries: VecDeque<RecordDeliveryFuture>,
    written_count: u64,
}

impl RecordSender<'_> {
    async fn send_all(&mut self, files: &[PathBuf]) -> Result<(), Failure> {
        let (sender, mut blocks) = mpsc::channel(MAX_QUEUED_BLOCKS);
        let files = files.to_vec();
        let is_text = self.lines.is_some();
        // Reading stdin blocks and cannot be cancelled, so it has its own thread.
        std::thread::Builder::new().name("strandline-read".to_owned()).spawn(move || {
            if let Err(failure) = read(files, is_text, &sender) {
                // The receiver is closed only if the command has ended already.
                let _ = sender.blocking_send(Err(failure));
            }
        })?;

        let mut interrupt = std::pin::pin!(connect::stop_signal()?);
        let mut partial_record = Vec::new();
        loop {
            let input = tokio::select! {
                input = blocks.recv() => input,
                () = &mut interrupt => break,
            };
            match input {
                Some(Ok(Input::Block(block))) => tokio::select! {
                    result = self.send_block(&mut partial_record, block) => result?,
                    () = &mut interrupt => break,
                },
                Some(Ok(Input::End)) => {
                    // A file's last record may lack a delimiter. The next file starts with fresh line state.
                    if !partial_record.is_empty() {
                        self.send_record(&std::mem::take(&mut partial_record)).await?;
                    }
                    self.lines = self.lines.take().map(|_| Lines::default());
                }
                Some(Err(failure)) => {
                    // Deliver the records that were read before the error.
                    self.flush_and_check().await?;
                    return Err(failure);
                }
                None => break,
            }
        }

        tokio::select! {
            // Queued records are flushed even after a signal. Another signal abandons them.
            result = self.flush_and_check() => result,
            () = connect::stop_signal()? => Err(Failure::Message(format!("stopped with {} records not sent", self.pending_deliveries.len()))),
        }
    }

    /// Sends the complete records in `block`. Trailing bytes are saved in `partial_record` and prepended to the next
    /// block.
    async fn send_block(&mut self, partial_record: &mut Vec<u8>, mut block: Vec<u8>) -> Result<(), Failure> {
        if !partial_record.is_empty() {
            partial_record.append(&mut block);
            block = std::mem::take(partial_record);
        }

        let mut start = 0;
        while let Some(delimiter) = self.delimiter
            && let Some(len) = find(&block[start..], delimiter)
        {
            self.send_record(&block[start..start + len]).await?;
            start += len + delimiter.len();
        }
        partial_record.extend_from_slice(&block[start..]);

        // Without this check, input that has no delimiter would be buffered without bound.
        let limit = self.producer.config().max_request_size;
        if partial_record.len() > limit {
            self.flush_and_check().await?;
            let number = self.written_count + 1;
            return Err(Failure::Message(format!(
                "record {number} is longer than max.request.size, which is {limit} bytes"
            )));
        }
        self.check_deliveries()
    }

    /// Queues one input record: splits off its key, and encodes its JSON value if a schema is declared.
    async fn send_record(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let bytes = match &mut self.lines {
            None => bytes,
            Some(lines) => match lines.record(bytes) {
                Ok(Some(line)) => line,
                Ok(None) => return Ok(()),
                Err(reason) => return self.fail_after_deliveries(reason.to_owned()).await,
            },
        };

        let mut record = ProducerRecord { value: Some(bytes), ..self.template };
        if let Some(delimiter) = self.key_delimiter
            && let Some(len) = find(bytes, delimiter)
        {
            record.key = Some(&bytes[..len]);
            record.value = Some(&bytes[len + delimiter.len()..]);
        }
        if self.empty_is_null && record.value == Some(&[]) {
            record.value = None;
        }

        let mut encoded = Vec::new();
        if let Some((declared, value)) = self.declared.zip(record.value) {
            encoded.extend_from_slice(declared.prefix());
            let json = str::from_utf8(value).map_err(|_| "it is not UTF-8".to_owned());
            let mut warnings = FieldWarnings::new();
            let written = json.and_then(|json| {
                declared.write(Datum::Json(json), TypeCoercion::Lossless, &mut encoded, &mut warnings)
            });
            if let Err(problem) = written {
                return self.fail_after_deliveries(problem).await;
            }
            for (field, warning) in warnings {
                if self.warned_fields.insert(field) {
                    eprintln!("strandline: {warning}");
                }
            }
            record.value = Some(&encoded);
        }

        let sent = match self.producer.try_send(&record) {
            Ok(delivery) => Ok(delivery),
            Err(ProducerTrySendError::WouldBlock) => self.producer.send_async(&record).await,
            Err(ProducerTrySendError::Failed(error)) => Err(error),
        };
        match sent {
            Ok(delivery) => self.pending_deliveries.push_back(delivery),
            Err(error) => return self.fail_after_deliveries(error.to_string()).await,
        }
        Ok(())
    }

    /// Waits for the earlier records to be delivered, then fails with the reason that the next record was not sent.
    async fn fail_after_deliveries(&mut self, reason: String) -> Result<(), Failure> {
        let number = self.written_count + self.pending_deliveries.len() as u64 + 1;
        self.flush_and_check().await?;
        Err(Failure::Message(format!("record {number} was not sent: {reason}")))
    }

    /// Pops the completed deliveries from the front of the queue, and fails on the first delivery error.
    fn check_deliveries(&mut self) -> Result<(), Failure> {
        while let Some(result) = self.pending_deliveries.front().and_then(RecordDeliveryFuture::result) {
            if let Err(error) = result {
                let number = self.written_count + 1;
                return Err(Failure::Message(format!("record {number} was not written: {error}")));
            }
            self.pending_deliveries.pop_front();
            self.written_count += 1;
        }
        Ok(())
    }

    /// Flushes the producer and checks every record's delivery result.
    async fn flush_and_check(&mut self) -> Result<(), Failure> {
        self.producer.flush().await;
        self.check_deliveries()
    }
}

/// The format of a file's lines, detected from its first lines.
#[derive(Debug, Default)]
struct Lines {
    /// Whether the first line ended with CR, which indicates Windows line endings.
    has_crlf: Option<bool>,
    /// Whether the first non-empty line is a JSON object.
    is_json: Option<bool>,
}

impl Lines {
    /// Returns the record that a line contains, or `None` for a blank line between JSON objects.
    ///
    /// # Errors
    /// The line contains several JSON objects separated by bare CRs.
    fn record<'a>(&mut self, line: &'a [u8]) -> Result<Option<&'a [u8]>, &'static str> {
        let has_crlf = *self.has_crlf.get_or_insert(line.ends_with(b"\r"));
        let line = if has_crlf { line.strip_suffix(b"\r").unwrap_or(line) } else { line };
        match line.trim_ascii() {
            [] if self.is_json == Some(true) => return Ok(None),
            [] => {}
            [first, ..] => drop(self.is_json.get_or_insert(*first == b'{')),
        }
        // JSON strings cannot contain a raw CR, so a CR before `{` is treated as a line ending.
        if self.is_json == Some(true) && find(line, b"\r{").is_some() {
            return Err("it contains multiple JSON objects with CR line endings: convert them with tr '\\r' '\\n'");
        }
        Ok(Some(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_end_with_lf_or_crlf() {
        let records = |text: &str| {
            let mut lines = Lines::default();
            let records = text.split('\n').filter_map(|line| lines.record(line.as_bytes()).unwrap());
            records.map(|record| String::from_utf8(record.to_vec()).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(records("a\r\n\r\nb"), ["a", "", "b"]);
        assert_eq!(records("a\nb\r\n"), ["a", "b\r", ""]);
        assert_eq!(records("{}\r\n{\"a\":1}\r\n\r\n  \r\n"), ["{}", "{\"a\":1}"]);
    }

    #[test]
    fn json_objects_separated_by_bare_cr_are_rejected() {
        assert!(Lines::default().record(b"{}\r{\"a\":1}\r").unwrap_err().contains("CR line endings"));
        assert_eq!(Lines::default().record(b"text\r{more}"), Ok(Some(&b"text\r{more}"[..])));
    }

    #[test]
    fn the_first_separator_splits_key_and_value() {
        assert_eq!(find(b"UA:one:two", b":"), Some(2));
        assert_eq!(find(b"UA::one", b"::"), Some(2));
        assert_eq!((find(b"UA", b":"), find(b"", b":"), find(b"a", b"ab")), (None, None, None));
    }
}
