//! The parts of a checkpoint that describe its job. The Python package defines the complete formats.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use strandline_common::ids::{Offset, Timestamp};
use strandline_record::RecordView;

use super::JobSourceOffsets;
use super::status::{StreamingJobOwnedTopics, is_topic_character};

#[derive(Debug, Clone, Default)]
pub(super) struct StreamingJobCheckpoint {
    pub(super) offset: Offset,
    pub(super) timestamp: Timestamp,
    pub(super) kind: &'static str,
    /// The run that wrote the checkpoint; `None` for a reset.
    pub(super) run: Option<String>,
    /// Whether the checkpoint was written by an older release that did not publish status records.
    pub(super) is_legacy: bool,
    pub(super) positions: JobSourceOffsets,
    pub(super) owned_topics: StreamingJobOwnedTopics,
    /// The topics that held no records before the job first used them.
    pub(super) initially_empty_topics: BTreeSet<String>,
    /// The IDs that the job's topics had when it last used them.
    pub(super) output_ids: BTreeMap<String, String>,
    /// An export's directory or URL, unless it may contain credentials.
    pub(super) target: Option<String>,
}

impl StreamingJobCheckpoint {
    /// Parses a record; returns `None` unless it is a checkpoint of the job `name`.
    pub(super) fn parse(name: &str, record: &RecordView<'_>) -> Option<StreamingJobCheckpoint> {
        if record.key? != name.as_bytes() {
            return None;
        }

        let stored: StoredCheckpoint = serde_json::from_slice(record.value?).ok()?;
        let kind = stored.format.job_kind()?;
        let is_legacy = stored.positions.is_none();
        let positions = stored.positions.clone().filter(|positions| !positions.is_empty());
        let positions = positions.or_else(|| stored.legacy_positions(kind)).unwrap_or_default();
        let owned_topics = stored.owned_topics(name, kind);
        let initially_empty = stored.started_empty.into_iter().filter(|(_, was_empty)| *was_empty == Some(true));

        Some(StreamingJobCheckpoint {
            offset: record.offset,
            timestamp: record.timestamp,
            kind: kind.name(),
            run: stored.run,
            is_legacy,
            positions,
            owned_topics,
            initially_empty_topics: initially_empty.map(|(topic, _)| topic).collect(),
            output_ids: stored.output_ids,
            // A URL with user information or a query may contain credentials.
            target: stored.target.filter(|target| !target.contains(['@', '?'])),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobKind {
    Pipeline,
    View,
    Export,
    Capture,
}

impl JobKind {
    fn name(self) -> &'static str {
        match self {
            JobKind::Pipeline => "pipeline",
            JobKind::View => "view",
            JobKind::Export => "export",
            JobKind::Capture => "capture",
        }
    }
}

/// A checkpoint's format: 1 for a pipeline, and `KIND-VERSION` for other jobs.
#[derive(Deserialize)]
#[serde(untagged)]
enum StoredFormat {
    Number(i64),
    Name(String),
}

impl StoredFormat {
    fn job_kind(&self) -> Option<JobKind> {
        match self {
            StoredFormat::Number(number) => (*number == 1).then_some(JobKind::Pipeline),
            StoredFormat::Name(name) => {
                let (prefix, _version) = name.split_once('-')?;
                [JobKind::View, JobKind::Export, JobKind::Capture].into_iter().find(|kind| kind.name() == prefix)
            }
        }
    }
}

/// A JSON object of which only the names matter.
type StoredNames = BTreeMap<String, IgnoredAny>;

/// The fields of all kinds of checkpoints. Each kind sets only its own.
#[derive(Deserialize)]
struct StoredCheckpoint {
    format: StoredFormat,
    #[serde(default, deserialize_with = "or_default")]
    run: Option<String>,
    #[serde(default, deserialize_with = "or_default")]
    positions: Option<JobSourceOffsets>,
    #[serde(default, deserialize_with = "or_default")]
    started_empty: BTreeMap<String, Option<bool>>,
    #[serde(default, deserialize_with = "or_default")]
    output_ids: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    settings: StoredSettings,
    /// A view's or an export's offsets.
    #[serde(default, deserialize_with = "or_default")]
    offsets: Option<StoredOffsets>,
    /// The end offsets of the files that an export is writing.
    #[serde(default, deserialize_with = "or_default")]
    unfinished: Option<BTreeMap<i32, Offset>>,
    /// An export's directory or URL.
    #[serde(default, deserialize_with = "or_default")]
    target: Option<String>,
    /// A capture's tables.
    #[serde(default, deserialize_with = "or_default")]
    tables: StoredNames,
    /// A pipeline's inputs, by name.
    #[serde(default, deserialize_with = "or_default")]
    inputs: BTreeMap<String, StoredInput>,
    #[serde(default, deserialize_with = "or_default")]
    windows: Option<StoredWindows>,
    #[serde(default, deserialize_with = "or_default")]
    changelogs: StoredNames,
    #[serde(default, deserialize_with = "or_default")]
    outputs: StoredNames,
    /// The topics that a pipeline wrote before a reset.
    #[serde(default, deserialize_with = "or_default")]
    written: Vec<String>,
}

#[derive(Default, Deserialize)]
struct StoredSettings {
    /// An export's topic.
    #[serde(default, deserialize_with = "or_default")]
    topic: Option<String>,
    /// The length of a pipeline's windows.
    #[serde(default, deserialize_with = "or_default")]
    window: Option<f64>,
}

/// Partition numbers are strings here, because an untagged enum does not parse the names of an object as numbers.
#[derive(Deserialize)]
#[serde(untagged)]
enum StoredOffsets {
    ByPartition(BTreeMap<String, Offset>),
    ByTopic(BTreeMap<String, BTreeMap<String, Offset>>),
}

#[derive(Deserialize)]
struct StoredInput {
    topic: String,
}

#[derive(Deserialize)]
struct StoredWindows {
    /// The buffer of each partition, by input name.
    #[serde(rename = "lanes")]
    buffers: BTreeMap<String, BTreeMap<i32, StoredBuffer>>,
}

#[derive(Deserialize)]
struct StoredBuffer {
    next: Offset,
}

/// Reads a field, or its default if it has another type, as it may in another kind of job or another release.
fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(serde_json::from_value(Deserialize::deserialize(deserializer)?).unwrap_or_default())
}

fn numbered(offsets: &BTreeMap<String, Offset>) -> Option<BTreeMap<i32, Offset>> {
    offsets.iter().map(|(partition, offset)| Some((partition.parse().ok()?, *offset))).collect()
}

impl StoredCheckpoint {
    /// Returns the topics that the job `name` writes.
    fn owned_topics(&self, name: &str, kind: JobKind) -> StreamingJobOwnedTopics {
        let mut owned = StreamingJobOwnedTopics::default();
        match kind {
            JobKind::Pipeline => {
                owned.changelogs.extend(self.changelogs.keys().cloned());
                owned.outputs.extend(self.outputs.keys().chain(&self.written).cloned());
                owned.rejected = self.settings.window.map(|_| format!("{name}-rejected"));
            }
            JobKind::View => owned.outputs.extend([name.to_owned()]),
            JobKind::Capture => {
                let topic = |table| format!("{name}.{table}").replace(|character| !is_topic_character(character), "_");
                owned.outputs.extend(self.tables.keys().map(topic));
            }
            JobKind::Export => {}
        }
        owned
    }

    /// Returns the positions of a checkpoint without the `positions` field.
    fn legacy_positions(&self, kind: JobKind) -> Option<JobSourceOffsets> {
        match (kind, &self.offsets) {
            (JobKind::View, Some(StoredOffsets::ByTopic(topics))) => {
                topics.iter().map(|(topic, offsets)| Some((topic.clone(), numbered(offsets)?))).collect()
            }
            (JobKind::Export, Some(StoredOffsets::ByPartition(offsets))) => {
                let written = self.unfinished.clone().or_else(|| numbered(offsets))?;
                Some(JobSourceOffsets::from([(self.settings.topic.clone()?, written)]))
            }
            (JobKind::Pipeline, _) => {
                let mut positions = JobSourceOffsets::new();
                for (input, buffers) in &self.windows.as_ref()?.buffers {
                    let offsets = positions.entry(self.inputs.get(input)?.topic.clone()).or_default();
                    offsets.extend(buffers.iter().map(|(partition, buffer)| (*partition, buffer.next)));
                }
                Some(positions)
            }
            _ => None,
        }
    }
}
