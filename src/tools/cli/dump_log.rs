//! `strandline dump-log`: prints and verifies partition files written by Strandline or Apache Kafka.
//!
//! The output uses the format of Kafka's DumpLogSegments, so existing parsers can read it. Errors are printed to
//! stderr, one per line, and set the exit code to 1. Notes (such as offsets removed by compaction) also go to stderr,
//! but do not affect the exit code. `--verify` reads every record and prints one line per file.

mod checkpoints;
mod fields;
mod index;
mod segment;

use std::path::{Path, PathBuf};

use clap::Args;
use strandline_log::{leader_epoch, partition_metadata};

use super::Failure;
use super::output::Output;
use fields::Fields;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline dump-log --print-data-log data/flights-0/00000000000000000000.log\n         \
                  strandline dump-log --verify data/flights-0/*"
)]
pub(super) struct DumpLog {
    /// Files from a partition directory (.log, .index, .timeindex, .txnindex, .snapshot, leader-epoch-checkpoint,
    /// partition.metadata) or from the data directory itself (*-offset-checkpoint)
    #[arg(value_name = "FILE", required_unless_present = "listed")]
    files: Vec<PathBuf>,
    /// The same, in the form of Kafka's tool
    #[arg(long = "files", value_name = "FILE,..", value_delimiter = ',', hide = true)]
    listed: Vec<PathBuf>,
    /// Print each record, including its key and value
    #[arg(long)]
    print_data_log: bool,
    /// Print each record's metadata, without its key and value
    #[arg(long)]
    deep_iteration: bool,
    /// With --print-data-log, print only keys and values
    #[arg(long)]
    skip_record_metadata: bool,
    /// Verify the files and print a one-line summary of each
    #[arg(long, conflicts_with_all = ["print_data_log", "deep_iteration", "json"])]
    verify: bool,
    /// Read at most this many bytes of each segment
    #[arg(long, value_name = "BYTES", value_parser = super::connect::parse_size::<u64>)]
    max_bytes: Option<u64>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// How much of a file to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DumpOptions {
    /// Whether to read individual records.
    shows_records: bool,
    /// Whether to print each record's offset, timestamp and sizes.
    shows_metadata: bool,
    /// Whether to print each record's key and value.
    shows_data: bool,
    /// Whether to verify everything without printing the contents.
    verifies: bool,
    /// Maximum number of bytes to read from a segment.
    max_bytes: Option<u64>,
}

/// The results of checking one file.
#[derive(Debug, Default)]
struct Findings {
    /// Errors.
    problems: Vec<String>,
    /// Notes about valid but unusual contents.
    notes: Vec<String>,
    /// The summary printed by `--verify`.
    summary: String,
}

/// The file types, as identified by filename.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Segment,
    OffsetIndex,
    TimeIndex,
    TransactionIndex,
    ProducerSnapshot,
    ProducerHistory,
    LeaderEpochs,
    Offsets,
    PartitionMetadata,
}

impl Kind {
    /// Identifies a file by its name, ignoring the temporary suffixes `.deleted`, `.cleaned` and `.swap`.
    fn from_path(path: &Path) -> Option<Kind> {
        let name = path.file_name()?.to_str()?;
        let name = [".deleted", ".cleaned", ".swap"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name);
        match name {
            leader_epoch::FILE => Some(Kind::LeaderEpochs),
            partition_metadata::FILE => Some(Kind::PartitionMetadata),
            _ if name.ends_with("-offset-checkpoint") => Some(Kind::Offsets),
            _ => match name.rsplit_once('.')?.1 {
                "log" | "checkpoint" => Some(Kind::Segment),
                "index" => Some(Kind::OffsetIndex),
                "timeindex" => Some(Kind::TimeIndex),
                "txnindex" => Some(Kind::TransactionIndex),
                "snapshot" => Some(Kind::ProducerSnapshot),
                "producers" => Some(Kind::ProducerHistory),
                _ => None,
            },
        }
    }
}

impl DumpLog {
    pub(super) fn run(self) -> Result<(), Failure> {
        let options = DumpOptions {
            shows_records: self.deep_iteration || self.print_data_log || self.verify,
            shows_metadata: !self.skip_record_metadata,
            shows_data: self.print_data_log,
            verifies: self.verify,
            max_bytes: self.max_bytes,
        };

        let mut output = Output::stdout();
        let mut all_ok = true;
        for path in self.files.iter().chain(&self.listed) {
            let Some(kind) = Kind::from_path(path) else {
                eprintln!("strandline: {}: its name is not one of a file that this command can read", path.display());
                // An unrecognized file fails a dump, but not `--verify`.
                all_ok &= options.verifies;
                continue;
            };

            let mut findings = Findings::default();
            if self.json {
                writeln!(output, "{}", serde_json::json!({"kind": "file", "file": path.display().to_string()}))?;
            } else if !options.verifies {
                writeln!(output, "Dumping {}", path.display())?;
            }

            let mut fields = Fields::new(&mut output, self.json, options.verifies);
            let dumped = match kind {
                Kind::Segment => segment::dump(path, options, &mut fields, &mut findings),
                Kind::OffsetIndex => index::dump_offsets(path, &mut fields, &mut findings),
                Kind::TimeIndex => index::dump_times(path, &mut fields, &mut findings),
                Kind::TransactionIndex => checkpoints::dump_transactions(path, &mut fields, &mut findings),
                Kind::ProducerSnapshot => checkpoints::dump_producers(path, &mut fields, &mut findings),
                Kind::ProducerHistory => checkpoints::dump_history(path, &mut fields, &mut findings),
                Kind::LeaderEpochs => checkpoints::dump_epochs(path, &mut fields, &mut findings),
                Kind::Offsets => checkpoints::dump_offsets(path, &mut fields, &mut findings),
                Kind::PartitionMetadata => checkpoints::dump_topic_id(path, &mut fields, &mut findings),
            };
            match dumped {
                Ok(()) => {}
                Err(Failure::Message(message)) => findings.problems.push(message),
                Err(other) => return Err(other),
            }

            if options.verifies {
                let verdict = if findings.problems.is_empty() { "sound" } else { "DAMAGED" };
                writeln!(output, "{}: {verdict}{}", path.display(), findings.summary)?;
            }
            // Flush so that a file's errors appear after its contents when both go to the same terminal.
            output.flush()?;
            for message in findings.problems.iter().chain(&findings.notes) {
                eprintln!("strandline: {}: {message}", path.display());
            }
            all_ok &= findings.problems.is_empty();
        }

        if all_ok { Ok(()) } else { Err(Failure::Reported) }
    }
}

/// Returns the offset in the name of a file: `00000000000000000042.log`.
fn offset_in_name(path: &Path) -> Option<i64> {
    let name = path.file_name()?.to_str()?;
    name.split(['.', '-']).next().filter(|digits| digits.len() == 20)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_kind_is_detected_from_the_file_name() {
        let kind = |name: &str| Kind::from_path(Path::new(name));
        assert_eq!(kind("a/00000000000000000000.log"), Some(Kind::Segment));
        assert_eq!(kind("a/00000000000000000000.log.deleted"), Some(Kind::Segment));
        assert_eq!(kind("00000000000000000000-0000000000.checkpoint"), Some(Kind::Segment));
        assert_eq!(kind("00000000000000000000.timeindex"), Some(Kind::TimeIndex));
        assert_eq!(kind("t-0/leader-epoch-checkpoint"), Some(Kind::LeaderEpochs));
        assert_eq!(kind("recovery-point-offset-checkpoint"), Some(Kind::Offsets));
        assert_eq!((kind("log"), kind("notes.txt"), kind("..")), (None, None, None));
    }

    #[test]
    fn base_offset_is_parsed_from_the_file_name() {
        assert_eq!(offset_in_name(Path::new("a/00000000000000000042.log")), Some(42));
        assert_eq!(offset_in_name(Path::new("00000000000000000042-0000000007.checkpoint")), Some(42));
        assert_eq!(offset_in_name(Path::new("42.log")), None);
    }
}
