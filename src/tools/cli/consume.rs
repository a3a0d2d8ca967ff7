//! `strandline consume`: prints the records of topics, as lines, in a custom format, or as JSON.
//!
//! Without a group, it reads the given partitions from the given start position. With `-G`, it joins a group, reads the
//! assigned partitions and commits their offsets. Output is flushed after every poll. It stops on Ctrl-C or SIGTERM,
//! after a given number of records, or at the end of the log. It then commits only the records that it has written, and
//! leaves the group.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use strandline_client::consumer::{Consumer, FetchedBatch, RebalanceEvent};
use strandline_client::{ClientError, ConnectionFactory};
use strandline_common::datetime;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_config::ConfigScope;
use strandline_network::MetadataRequestScope;
use strandline_network::offsets::{EARLIEST, LATEST};

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::record_format::{Format, Message};

/// Maximum number of records per poll, chosen so that output is written in large chunks.
const MAX_POLL_RECORDS: usize = 20_000;
/// How long a poll waits if there are no records.
const POLL: Duration = Duration::from_millis(500);
/// Timeout for closing the consumer and leaving its group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline consume flights -e -f '%p %o %k=%v\\n'\n         \
                  strandline consume flights -G readers -o beginning -J | jq .payload")]
pub(super) struct Consume {
    /// Topics to read
    #[arg(required_unless_present = "kcat_topics", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Topic to read, as an alternative to the positional argument (may be repeated)
    #[arg(short = 't', long = "topic", value_name = "TOPIC")]
    kcat_topics: Vec<String>,
    /// kcat's option for consuming, which has no effect here
    #[arg(short = 'C', hide = true)]
    _consume: bool,
    /// kcat's option for unbuffered output, which has no effect here, because each poll is flushed
    #[arg(short = 'u', hide = true)]
    _unbuffered: bool,
    /// Suppress informational messages on stderr
    #[arg(short = 'q', long)]
    quiet: bool,
    #[command(flatten)]
    connect: Connect,
    /// Start position: beginning, end, stored, an offset, -N (N records before the end), s@MS or s@DATETIME. Use e@MS
    /// or e@DATETIME to set an end time [default: beginning, or stored with -G]
    #[arg(short = 'o', long = "offset", value_name = "WHERE", allow_hyphen_values = true)]
    offsets: Vec<String>,
    /// Start at the earliest record, like -o beginning
    #[arg(long, conflicts_with = "offsets")]
    from_beginning: bool,
    /// Read only these partitions
    #[arg(
        short = 'p',
        long,
        alias = "partition",
        value_name = "N,..",
        value_delimiter = ',',
        conflicts_with = "group"
    )]
    partitions: Vec<i32>,
    /// Join this consumer group and commit offsets
    #[arg(short = 'G', long)]
    group: Option<String>,
    /// Stop after this many records
    #[arg(short = 'c', long, visible_alias = "max-messages")]
    count: Option<u64>,
    /// Exit after reaching the current end of every partition
    #[arg(short = 'e', long)]
    exit: bool,
    /// Output format string: %v value, %k key, %o offset, %p partition, %t topic, %T timestamp, %h headers, %K key
    /// size, %S value size. Supports \n, \t and \xHH [default: %v\n]
    #[arg(short = 'f', long)]
    format: Option<String>,
    /// Print the key before the value, separated by SEP
    #[arg(short = 'K', long, value_name = "SEP", conflicts_with_all = ["format", "json"])]
    key_delimiter: Option<String>,
    /// Print one JSON object per line, in kcat's format
    #[arg(short = 'J', long, conflicts_with = "format")]
    json: bool,
    /// Print nulls as NULL
    #[arg(short = 'Z', long)]
    null: bool,
}

/// The start position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    /// The first record of the log.
    Beginning,
    /// After the last record.
    End,
    /// The committed offset of the group.
    Stored,
    /// This offset.
    At(Offset),
    /// This many offsets before the end.
    Back(Offset),
    /// The first record at or after this time.
    Since(Timestamp),
}

/// The value of `-o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OffsetArgument {
    From(Start),
    /// Read only records before the first one at or after this time.
    Until(Timestamp),
}

impl OffsetArgument {
    /// Parses a value of `-o` in kcat's syntax: `s@` is a start time, `e@` an end time, and `-N` counts back from the
    /// end.
    fn parse(text: &str) -> Result<OffsetArgument, String> {
        let parse_time = |text: &str| datetime::parse(text).filter(|timestamp| *timestamp >= 0);
        let invalid = || {
            format!(
                "-o {text:?}: it must be beginning, end, stored, an offset, -N, or s@ or e@ with milliseconds or \
                 a time like 2013-01-01T05:15:00Z"
            )
        };

        Ok(match text {
            "beginning" | "earliest" => OffsetArgument::From(Start::Beginning),
            "end" | "latest" => OffsetArgument::From(Start::End),
            "stored" => OffsetArgument::From(Start::Stored),
            _ => match (text.strip_prefix("s@"), text.strip_prefix("e@"), text.parse::<i64>()) {
                (Some(since), ..) => OffsetArgument::From(Start::Since(parse_time(since).ok_or_else(invalid)?)),
                (_, Some(until), _) => OffsetArgument::Until(parse_time(until).ok_or_else(invalid)?),
                (.., Ok(offset)) if text.starts_with('-') => OffsetArgument::From(Start::Back(offset.saturating_neg())),
                (.., Ok(offset)) => OffsetArgument::From(Start::At(offset)),
                (.., Err(_)) => return Err(invalid()),
            },
        })
    }
}

impl Consume {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        self.topics.append(&mut self.kcat_topics);

        let format = match (&self.format, &self.key_delimiter) {
            _ if self.json => Format::Json,
            (Some(format), _) => Format::parse(format, self.null)?,
            (None, Some(delimiter)) => Format::parse(&format!("%k{}%v\\n", delimiter.replace('%', "%%")), self.null)?,
            (None, None) => Format::parse("%v\\n", self.null)?,
        };

        let mut start = self.from_beginning.then_some(Start::Beginning);
        let mut until = None;
        for text in &self.offsets {
            match OffsetArgument::parse(text)? {
                OffsetArgument::From(from) => start = Some(from),
                OffsetArgument::Until(timestamp) => until = Some(timestamp),
            }
        }

        let mut overrides = vec![];
        if let Some(group) = &self.group {
            overrides.push(("group.id", group.as_str()));
            match start.unwrap_or(Start::Stored) {
                Start::Stored => {}
                Start::Beginning => overrides.push(("auto.offset.reset", "earliest")),
                Start::End => overrides.push(("auto.offset.reset", "latest")),
                _ => {
                    let message = "with -G the group's committed offsets apply: -o must be stored, beginning or end \
                                    (for partitions without one); use strandline groups reset to change them";
                    return Err(Failure::Message(message.to_owned()));
                }
            }
        } else if start == Some(Start::Stored) {
            return Err(Failure::Message("-o stored requires a consumer group: pass -G GROUP".to_owned()));
        }

        // Fail on a misspelled topic name instead of creating the topic.
        overrides.push(("allow.auto.create.topics", "false"));
        let values = self.connect.values(ConfigScope::Consumer, &overrides)?;

        connect::run(async |connector: ConnectionFactory| {
            // A write to a blocked stdout cannot be interrupted, so force an exit if shutdown takes too long after a
            // signal.
            let stopped = connect::stop_signal()?;
            let clock = connector.clock.clone();
            connector.spawn(async move {
                stopped.await;
                clock.sleep(2 * CLOSE_TIMEOUT).await;
                eprintln!("strandline: stopped without a final commit because stdout is not accepting output");
                std::process::exit(1);
            });

            let mut consumer = Consumer::new(connector, &values)?;
            let reading = Reading {
                consumer: &mut consumer,
                output: Output::stdout(),
                scratch: Vec::new(),
                format,
                remaining_records: self.count.unwrap_or(u64::MAX),
                is_bounded: self.exit || until.is_some(),
                until: until.unwrap_or(LATEST),
                has_joined: self.group.is_none(),
                end_offsets: HashMap::new(),
                is_quiet: self.quiet,
                expects_no_commits: self.group.is_some() && start.is_some_and(|start| start != Start::Stored),
            };

            let result = self.read(reading, start.unwrap_or(Start::Beginning)).await;
            consumer.close(CLOSE_TIMEOUT).await;
            result
        })
    }

    async fn read(&self, mut reading: Reading<'_>, start: Start) -> Result<(), Failure> {
        let mut interrupt = std::pin::pin!(connect::stop_signal()?);
        tokio::select! {
            begun = self.begin(&mut reading, start) => begun?,
            () = &mut interrupt => return Ok(()),
        }
        loop {
            tokio::select! {
                more = reading.poll() => {
                    if !more? {
                        return Ok(());
                    }
                }
                () = &mut interrupt => return reading.finish_ended_partitions().await,
            }
        }
    }

    /// Subscribes to the topics if there is a consumer group. Otherwise, assigns their partitions and seeks to `start`.
    async fn begin(&self, reading: &mut Reading<'_>, start: Start) -> Result<(), Failure> {
        let network = reading.consumer.network().clone();
        // As in kcat, a leading `^` marks a regular expression.
        if self.topics.iter().any(|topic| topic.starts_with('^')) {
            if self.group.is_none() {
                return Err(Failure::Message("a pattern (^...) requires a consumer group: pass -G GROUP".to_owned()));
            }
            return Ok(reading.consumer.subscribe_pattern(&self.topics.join("|"))?);
        }

        let names: Vec<Arc<str>> = self.topics.iter().map(|topic| topic.as_str().into()).collect();
        let view = network.refresh(MetadataRequestScope::Topics(&names)).await?;
        let mut partitions = Vec::new();
        for name in &names {
            if let Some(code) = view.errors.get(name) {
                return Err(Failure::Message(format!("topic {name}: {code}")));
            }
            let count = view.topics.get(name).map_or(0, |topic| topic.partitions.len()) as i32;
            if let Some(unknown) = self.partitions.iter().find(|index| !(0..count).contains(index)) {
                return Err(Failure::Message(format!("{name} has no partition {unknown}: it has {count}")));
            }
            let selected = (0..count).filter(|index| self.partitions.is_empty() || self.partitions.contains(index));
            partitions.extend(selected.map(|index| TopicPartition::new(&**name, index)));
        }

        if self.group.is_some() {
            return Ok(reading.consumer.subscribe(&self.topics)?);
        }

        let starts = reading.start_offsets(&partitions, start).await?;
        // Nothing is awaited between `assign` and `seek`, so the first fetch starts at the right offset.
        reading.consumer.assign(partitions.iter().cloned())?;
        for (partition, offset) in &starts {
            reading.consumer.seek(partition, *offset)?;
        }
        reading.look_up_end_offsets(&partitions).await
    }
}

/// A consumer, its output, and the offsets at which it stops.
struct Reading<'a> {
    consumer: &'a mut Consumer,
    output: Output,
    scratch: Vec<u8>,
    format: Format,
    /// The number of records left to write.
    remaining_records: u64,
    /// Whether to stop at the end offsets.
    is_bounded: bool,
    /// The timestamp used to look up the end offsets.
    until: Timestamp,
    /// Whether the assignment is known.
    has_joined: bool,
    /// The end offsets that have not been reached yet.
    end_offsets: HashMap<TopicPartition, Offset>,
    /// Whether to suppress informational messages.
    is_quiet: bool,
    /// Whether `-o` specifies a start position that committed offsets would override, and the user has not been warned
    /// yet.
    expects_no_commits: bool,
}

impl Reading<'_> {
    /// Writes the records of one poll, and returns whether there is more to read.
    async fn poll(&mut self) -> Result<bool, Failure> {
        self.finish_ended_partitions().await?;
        // `end_offsets` holds the unfinished partitions. It is also empty before the group's first assignment.
        if self.remaining_records == 0 || (self.is_bounded && self.has_joined && self.end_offsets.is_empty()) {
            return Ok(false);
        }

        let max_records = usize::try_from(self.remaining_records).unwrap_or(MAX_POLL_RECORDS).min(MAX_POLL_RECORDS);
        let polled = self.consumer.poll(Some(max_records), POLL).await?;
        for event in polled.events {
            match event {
                RebalanceEvent::Assigned(partitions) => {
                    self.has_joined = true;
                    self.look_up_end_offsets(&partitions).await?;
                    self.note_commits(&partitions).await?;
                }
                RebalanceEvent::Revoked(partitions) | RebalanceEvent::Lost(partitions) => {
                    self.end_offsets.retain(|partition, _| !partitions.contains(partition));
                }
            }
        }

        let written = polled.batches.iter().try_for_each(|batch| self.write(batch)).and_then(|()| self.output.flush());
        if written.is_err() {
            // Seek back so that the final commit does not include records that were not written.
            for batch in polled.batches.iter().rev() {
                if let Some(first) = batch.records().next() {
                    self.consumer.seek(batch.partition(), first.offset)?;
                }
            }
        }
        written.map(|()| true)
    }

    /// Warns that `-o` has no effect if the group has committed offsets for these partitions.
    async fn note_commits(&mut self, partitions: &[TopicPartition]) -> Result<(), Failure> {
        if self.expects_no_commits && !self.is_quiet && !self.consumer.committed(partitions).await?.is_empty() {
            self.expects_no_commits = false;
            eprintln!(
                "strandline: the group resumes from its committed offsets, and -o applies only to partitions without \
                 one: use strandline groups reset to change them"
            );
        }
        Ok(())
    }

    fn write(&mut self, batch: &FetchedBatch) -> Result<(), Failure> {
        let partition = batch.partition();
        let end = self.end_offsets.get(&**partition).copied();
        let end = end.unwrap_or(if self.is_bounded { Offset::MIN } else { Offset::MAX });
        let timestamp_type = batch.header().timestamp_type();

        self.scratch.clear();
        for record in batch.records().take_while(|record| record.offset < end) {
            let message = Message { topic: &partition.topic, partition: partition.partition, timestamp_type, record };
            self.format.put(&mut self.scratch, &message);
            self.remaining_records -= 1;
        }
        self.output.bytes(&self.scratch)
    }

    /// Returns the start offset of each partition, clamped to the log's bounds.
    async fn start_offsets(
        &self,
        partitions: &[TopicPartition],
        start: Start,
    ) -> Result<Vec<(TopicPartition, Offset)>, Failure> {
        let earliest = self.list_offsets(partitions, EARLIEST).await?;
        let latest = self.list_offsets(partitions, LATEST).await?;
        let since = match start {
            Start::Since(timestamp) => self.list_offsets(partitions, timestamp).await?,
            _ => HashMap::new(),
        };

        let starts = partitions.iter().map(|partition| {
            // ListOffsets returns -1 if it finds no offset, for example for a time after the last record.
            let offset_in =
                |offsets: &HashMap<_, Offset>| offsets.get(partition).copied().filter(|offset| *offset >= 0);
            let earliest = offset_in(&earliest).unwrap_or(0);
            let latest = offset_in(&latest).unwrap_or(0);
            let offset = match start {
                Start::Beginning | Start::Stored => earliest,
                Start::End => latest,
                Start::Back(count) => latest.saturating_sub(count).max(earliest),
                Start::Since(_) => offset_in(&since).unwrap_or(latest),
                Start::At(offset) => {
                    let nearest = offset.clamp(earliest, latest);
                    if nearest != offset && !self.is_quiet {
                        eprintln!("strandline: {partition} has offsets {earliest} to {latest}: beginning at {nearest}");
                    }
                    nearest
                }
            };
            (partition.clone(), offset)
        });
        Ok(starts.collect())
    }

    /// Looks up the end offsets of these partitions, if the read is bounded.
    async fn look_up_end_offsets(&mut self, partitions: &[TopicPartition]) -> Result<(), Failure> {
        if !self.is_bounded {
            return Ok(());
        }
        let mut ends = self.list_offsets(partitions, self.until).await?;
        // Partitions with no record at or after `until` stop at the end of the log.
        let open: Vec<_> = ends.iter().filter(|(_, end)| **end < 0).map(|(partition, _)| partition.clone()).collect();
        ends.extend(self.list_offsets(&open, LATEST).await?);
        self.end_offsets.extend(ends);
        Ok(())
    }

    /// Pauses the partitions that have reached their end offsets. Any records fetched past the end are left for the
    /// next consumer.
    async fn finish_ended_partitions(&mut self) -> Result<(), Failure> {
        let open: Vec<_> = self.end_offsets.iter().map(|(partition, end)| (partition.clone(), *end)).collect();
        for (partition, end) in open {
            match self.consumer.position(&partition, Duration::ZERO).await {
                Ok(position) if position >= end => {
                    self.consumer.pause(std::slice::from_ref(&partition))?;
                    if position > end {
                        self.consumer.seek(&partition, end)?;
                    }
                    self.end_offsets.remove(&partition);
                }
                // The position is not known yet.
                Ok(_) | Err(ClientError::Timeout { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn list_offsets(
        &self,
        partitions: &[TopicPartition],
        timestamp: Timestamp,
    ) -> Result<HashMap<TopicPartition, Offset>, Failure> {
        if partitions.is_empty() {
            return Ok(HashMap::new());
        }
        let wanted = partitions.iter().map(|partition| (partition.clone(), timestamp)).collect();
        let listed = self.consumer.list_offsets(&wanted).await?;
        Ok(listed.into_iter().map(|(partition, listed)| (partition, listed.offset)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_option_accepts_kcat_syntax() {
        for (text, meant) in [
            ("beginning", OffsetArgument::From(Start::Beginning)),
            ("latest", OffsetArgument::From(Start::End)),
            ("stored", OffsetArgument::From(Start::Stored)),
            ("42", OffsetArgument::From(Start::At(42))),
            ("-10", OffsetArgument::From(Start::Back(10))),
            ("s@1357017300000", OffsetArgument::From(Start::Since(1_357_017_300_000))),
            ("s@2013-01-01T05:15:00Z", OffsetArgument::From(Start::Since(1_357_017_300_000))),
            ("e@2013-01-01", OffsetArgument::Until(1_356_998_400_000)),
        ] {
            assert_eq!(OffsetArgument::parse(text), Ok(meant), "{text}");
        }
        for text in ["", "middle", "s@", "s@yesterday", "e@-5", "1.5"] {
            assert!(OffsetArgument::parse(text).unwrap_err().contains("it must be beginning"), "{text}");
        }
    }
}
