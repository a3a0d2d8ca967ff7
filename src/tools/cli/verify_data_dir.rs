//! `strandline verify DATA_DIR`: checks every batch of a stopped broker, and optionally drops the damaged ones.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use strandline_codecs::catalog::SCHEMAS_TOPIC;
use strandline_common::ids::TopicPartition;
use strandline_log::dir::{CLEAN_SHUTDOWN, LOCK};
use strandline_log::fs::{FileSystem, RealFs};
use strandline_log::meta_properties::MetaProperties;
use strandline_log::ownership::{LogDirSuffix, split_suffix};
use strandline_log::{LogScrubber, ReadOnlyDataDir, ReadOnlyLog, StorageError, replay_journal};
use strandline_metadata::topic_name::METADATA_TOPIC;

use super::Failure;
use super::output::{Output, counted};
use super::progress::draw;

/// How many bytes are verified between two updates of the progress bar.
const STEP_BYTES: u64 = 16 << 20;
const BAR_WIDTH: usize = 40;

/// What to do about damage.
#[derive(Debug, Clone, Copy)]
pub(super) struct SalvageOptions {
    pub(super) drop_damaged: bool,
    /// Whether to drop damage even if another replica may have the records, or schema IDs may be reused.
    pub(super) force: bool,
}

/// Returns the data directories at `path`: `path` itself, or one per broker of an embedded cluster. A snapshot has
/// none.
pub(super) fn find(path: &Path) -> Vec<PathBuf> {
    let fs = RealFs::shared();
    if path.join(strandline_snapshot::MANIFEST).exists() {
        return Vec::new();
    }

    let entries = fs.list(path).unwrap_or_default();
    let brokers = entries.iter().filter(|entry| entry.name.starts_with("broker-")).map(|entry| path.join(&entry.name));
    let mut roots: Vec<PathBuf> =
        brokers.filter(|root| MetaProperties::is_in(fs.as_ref(), root) || root.join(LOCK).exists()).collect();
    roots.sort();

    let is_data_dir = path.join(LOCK).exists() || (MetaProperties::is_in(fs.as_ref(), path) && !is_unused_copy(path));
    if roots.is_empty() && is_data_dir {
        roots.push(path.to_owned());
    }
    roots
}

/// Returns whether `path` is an incomplete snapshot, which resembles a data directory but whose shutdown marker shows
/// that no broker has used it.
fn is_unused_copy(path: &Path) -> bool {
    let is_one_of_several = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"broker-"));
    let marker = std::fs::read(path.join(CLEAN_SHUTDOWN)).unwrap_or_default();
    !is_one_of_several
        && serde_json::from_slice::<serde_json::Value>(&marker).is_ok_and(|marker| marker["brokerEpoch"] == -1)
}

/// Verifies every directory, even if an earlier one is damaged.
pub(super) fn run_all(roots: &[PathBuf], options: SalvageOptions) -> Result<(), Failure> {
    if let [first, _, ..] = roots
        && options.force
    {
        let example = first.display();
        let message =
            format!("--force would drop records from every replica: pass one broker's directory, such as {example}");
        return Err(message.into());
    }

    let mut result = Ok(());
    for root in roots {
        let dir = ReadOnlyDataDir::open(RealFs::shared(), root)?;
        if options.drop_damaged {
            // Journal entries refer to positions in the segments, which change when damage is dropped.
            let fs = RealFs::shared();
            replay_journal(fs.as_ref(), root, fs.lock(&root.join(LOCK))?.as_ref())?;
        }

        match run(dir, options) {
            Err(Failure::Reported) => result = Err(Failure::Reported),
            other => other?,
        }
    }
    result
}

/// Verifies one data directory. Fails unless a broker would serve all of its records.
pub(super) fn run(dir: ReadOnlyDataDir, options: SalvageOptions) -> Result<(), Failure> {
    let fs = RealFs::shared();
    let dir = dir.strict();
    let root = dir.root();
    let mut out = Output::stdout();

    let OpenedLogs { logs, mut problems } = open_logs(&dir)?;
    problems.extend(dir.journal_damage()?);
    problems.extend(unfinished_repairs(dir.fs(), root)?);
    problems.extend(metadata_problem(&dir)?);
    for entry in dir.fs().list(root)? {
        let Some((original, LogDirSuffix::Stray)) = split_suffix(&entry.name) else { continue };
        eprintln!(
            "strandline: {} was set aside, so it is neither served nor verified (its original name was {original})",
            root.join(&entry.name).display()
        );
    }

    // Hold the lock so that no broker can start between the scan and the rewrite.
    let _lock = options.drop_damaged.then(|| fs.lock(&root.join(LOCK))).transpose()?;
    let partitions = counted(logs.len() as u64, "partition", "partitions");
    let bytes = scan(&logs, &mut problems);

    let mut salvaged = 0;
    for (id, log) in logs {
        log.report.notes.iter().for_each(|note| eprintln!("strandline: {id}: {note}"));
        if let Some(offset) = log.unserved_from
            && id.topic != METADATA_TOPIC
        {
            problems.push(format!(
                "{id} in {} has records that a broker will not serve, starting at offset {offset}: restore a backup, or start \
                 the broker to move them to *.set-aside files",
                root.display()
            ));
        }

        let damage = log.reader.damage();
        for damage in &damage {
            writeln!(out, "{id}: {damage}")?;
        }
        if damage.is_empty() {
            continue;
        }

        match remedy(root, &id, &log, options) {
            Some(remedy) => problems.push(format!("{id} is damaged: {remedy}")),
            None => {
                salvage(fs.as_ref(), &id, log, &mut out)?;
                salvaged += 1;
            }
        }
    }

    if problems.is_empty() {
        let state = if salvaged > 0 { "is readable again" } else { "is undamaged" };
        writeln!(out, "{} {state}: {partitions}, {bytes} bytes", root.display())?;
    }
    out.flush()?;

    if salvaged > 0 {
        eprintln!(
            "strandline: the dropped records may include tombstones and commit markers, so deleted keys can reappear and \
             transactions can be incomplete"
        );
    }
    problems.iter().for_each(|problem| eprintln!("strandline: {problem}"));
    if problems.is_empty() { Ok(()) } else { Err(Failure::Reported) }
}

type Logs = Vec<(TopicPartition, ReadOnlyLog)>;

struct OpenedLogs {
    logs: Logs,
    /// A message for each log that is missing, incomplete or cannot be opened.
    problems: Vec<String>,
}

fn open_logs(dir: &ReadOnlyDataDir) -> Result<OpenedLogs, StorageError> {
    let mut logs = Vec::new();
    let mut problems = Vec::new();
    for id in lost_partitions(dir)? {
        problems.push(format!(
            "the directory of {id} is missing: the broker will fetch it from another replica, or else recreate it empty"
        ));
    }

    let topics: BTreeSet<String> = dir.partitions()?.into_iter().map(|id| id.topic).collect();
    for topic in topics {
        match dir.open_topic(&topic) {
            Ok(opened) => {
                logs.extend(opened.into_iter().map(|(index, log)| (TopicPartition::new(&*topic, index), log)))
            }
            Err(error) => problems.push(format!("cannot open topic {topic}: {error}")),
        }
    }

    let high_watermarks = dir.clean_high_watermarks()?;
    for (id, log) in &logs {
        let path = dir.root().join(id.to_string());
        if strandline_log::manifest::contradicts_topic_id(dir.fs(), &path)? {
            problems.push(format!(
                "the files in {} name two different topics: if this is a copy, repeat it into an empty directory",
                path.display()
            ));
        }

        let end = log.reader.log_end_offset();
        if let Some(expected) = high_watermarks.get(id).filter(|expected| **expected > end) {
            problems.push(format!(
                "offsets {end} to {} of {id} are missing from {}: restore a backup, unless another replica has them",
                expected - 1,
                dir.root().display()
            ));
        }
    }
    Ok(OpenedLogs { logs, problems })
}

/// Returns the partitions that had records and have no directory, except those whose deletion a crash has interrupted.
/// A broker removes a partition from its checkpoints only after it has renamed the directory.
fn lost_partitions(dir: &ReadOnlyDataDir) -> Result<Vec<TopicPartition>, StorageError> {
    let mut missing = dir.missing_partitions()?;
    if missing.is_empty() || dir.is_clean()? {
        return Ok(missing);
    }

    // Only the renamed directory reveals the deletion if the topic has already been recreated.
    for entry in dir.fs().list(dir.root()).map_err(StorageError::io("listing", dir.root()))? {
        if let Some((original, LogDirSuffix::Delete)) = split_suffix(&entry.name) {
            missing.retain(|id| id.to_string() != original);
        }
    }

    // Unreadable or incomplete metadata is reported separately.
    if let (Some(meta), Ok(image)) = (dir.meta(), strandline_controller::peek_metadata(dir.fs(), dir.root())) {
        missing.retain(|id| {
            image.partition(&id.topic, id.partition).is_some_and(|partition| partition.replicas.contains(&meta.node_id))
        });
    }
    Ok(missing)
}

/// Returns the reason, if any, that a node could not load its metadata from this directory.
fn metadata_problem(dir: &ReadOnlyDataDir) -> Result<Option<String>, StorageError> {
    // Kafka has no metadata log with ZooKeeper, or may keep it elsewhere. Only Strandline writes manifests.
    let has_manifest =
        |id: &TopicPartition| dir.root().join(id.to_string()).join(strandline_log::manifest::FILE).exists();
    let needs_metadata = dir.partitions()?.iter().any(has_manifest);

    let cause = if needs_metadata && strandline_controller::has_lost_metadata(dir.fs(), dir.root())? {
        Some(format!("the metadata log of {} is missing", dir.root().display()))
    } else {
        strandline_controller::verify_metadata(dir.fs(), dir.root(), dir.is_clean()?)
            .err()
            .map(|error| error.to_string())
    };
    Ok(cause.map(|cause| format!("{cause}: start the node to fetch the metadata from its peers, or restore a backup")))
}

/// Returns a message for each damaged replica that has been set aside. Its replacement is intact, but may be incomplete.
fn unfinished_repairs(fs: &dyn FileSystem, root: &Path) -> std::io::Result<Vec<String>> {
    let describe = |name: &str| {
        let (id, _) = name.strip_suffix("-stray")?.rsplit_once(".damaged_")?;
        (!id.starts_with(METADATA_TOPIC)).then(|| {
            format!(
                "the repair of {id} is unfinished: start the broker to resume it. If no replica is healthy, use \
                 --drop-damaged --force on a broker that reports log-damaged"
            )
        })
    };
    Ok(fs.list(root)?.iter().filter_map(|entry| describe(&entry.name)).collect())
}

/// Verifies all logs, and returns their size.
fn scan(logs: &Logs, problems: &mut Vec<String>) -> u64 {
    let total: u64 = logs.iter().map(|(_, log)| log.reader.size()).sum();
    let shows_progress = std::io::stderr().is_terminal();
    let mut verified = 0;
    let mut bar = String::new();

    for (_, log) in logs {
        let mut scrubber = LogScrubber::new(log.reader.clone(), 0);
        while let Some(step) = scrubber.step(STEP_BYTES).transpose() {
            match step {
                Ok(bytes) => verified += bytes,
                Err(error) => problems.push(error.to_string()),
            }
            if shows_progress {
                bar = progress_bar(verified, total);
                draw(&format!("\r{bar}"));
            }
        }
    }

    if shows_progress {
        draw(&format!("\r{}\r", " ".repeat(bar.len())));
    }
    total
}

fn progress_bar(verified: u64, total: u64) -> String {
    let percent = (100 * verified.min(total) / total.max(1)) as usize;
    format!("[{:BAR_WIDTH$}] {percent:3}% of {} MiB", "#".repeat(percent * BAR_WIDTH / 100), total.div_ceil(1 << 20))
}

/// Returns what the user should do about a damaged log, or `None` if its damage is to be dropped.
fn remedy(root: &Path, id: &TopicPartition, log: &ReadOnlyLog, options: SalvageOptions) -> Option<String> {
    if id.topic == METADATA_TOPIC {
        return Some(
            "metadata is never dropped. Start the node to fetch it from its peers, or restore a backup".to_owned(),
        );
    }
    if log.is_replicated && !options.force {
        return Some(format!(
            "start the broker to repair it from another replica. Only if every replica is damaged, or the others are stuck in \
             log-repairing, run `strandline verify {} --drop-damaged --force`",
            root.display()
        ));
    }

    if id.topic == SCHEMAS_TOPIC && !options.force {
        let remedy = "restore a backup if you can. If the newest schemas are dropped, their IDs are assigned again, and old \
                      records then resolve to the wrong schema. To accept that, use --drop-damaged --force";
        return Some(remedy.to_owned());
    }

    let remedy = format!("run `strandline verify {} --drop-damaged` to discard the damaged records", root.display());
    (!options.drop_damaged).then_some(remedy)
}

fn salvage(fs: &dyn FileSystem, id: &TopicPartition, log: ReadOnlyLog, out: &mut Output) -> Result<(), Failure> {
    for original in log.drop_damaged(fs)? {
        writeln!(out, "{id}: kept the original as {}", original.display())?;
    }
    writeln!(out, "{id}: dropped the damaged offsets")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_bar_has_a_constant_width() {
        assert_eq!(progress_bar(1 << 20, 4 << 20), format!("[{}{}]  25% of 4 MiB", "#".repeat(10), " ".repeat(30)));
        assert_eq!(progress_bar(9 << 20, 4 << 20), format!("[{}] 100% of 4 MiB", "#".repeat(40)));
    }
}
