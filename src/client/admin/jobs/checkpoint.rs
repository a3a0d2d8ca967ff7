//! The parts of a checkpoint that describe its job. The Python package defines the complete formats.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;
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

        let json: Value = serde_json::from_slice(record.value?).ok()?;
        let kind = kind_of(&json["format"])?;
        let mut positions = JobSourceOffsets::deserialize(&json["positions"]).unwrap_or_default();
        if positions.is_empty() {
            positions = legacy_positions(kind, &json).unwrap_or_default();
        }

        Some(StreamingJobCheckpoint {
            offset: record.offset,
            timestamp: record.timestamp,
            kind,
            run: json["run"].as_str().map(str::to_owned),
            is_legacy: json["positions"].is_null(),
            positions,
            owned_topics: owned_topics(name, kind, &json),
            initially_empty_topics: initially_empty_topics(&json),
            output_ids: Deserialize::deserialize(&json["output_ids"]).unwrap_or_default(),
            // A URL with user information or a query may contain credentials.
            target: json["target"].as_str().filter(|target| !target.contains(['@', '?'])).map(str::to_owned),
        })
    }
}

fn kind_of(format: &Value) -> Option<&'static str> {
    if format.as_i64() == Some(1) {
        return Some("pipeline");
    }
    let (prefix, _version) = format.as_str()?.split_once('-')?;
    ["view", "export", "capture"].into_iter().find(|kind| *kind == prefix)
}

fn keys(object: &Value) -> impl Iterator<Item = String> {
    object.as_object().into_iter().flat_map(|fields| fields.keys().cloned())
}

fn initially_empty_topics(json: &Value) -> BTreeSet<String> {
    let topics = &json["started_empty"];
    keys(topics).filter(|topic| topics[topic.as_str()].as_bool() == Some(true)).collect()
}

/// Returns the topics that the job `name` writes, according to its checkpoint `json`.
fn owned_topics(name: &str, kind: &str, json: &Value) -> StreamingJobOwnedTopics {
    let mut owned = StreamingJobOwnedTopics::default();
    match kind {
        "pipeline" => {
            owned.changelogs.extend(keys(&json["changelogs"]));
            owned.outputs.extend(keys(&json["outputs"]));
            owned.outputs.extend(Vec::<String>::deserialize(&json["written"]).unwrap_or_default());
            owned.rejected = json["settings"]["window"].is_number().then(|| format!("{name}-rejected"));
        }
        "view" => owned.outputs.extend([name.to_owned()]),
        "capture" => {
            let topic = |table| format!("{name}.{table}").replace(|character| !is_topic_character(character), "_");
            owned.outputs.extend(keys(&json["tables"]).map(topic));
        }
        _ => {}
    }
    owned
}

/// Returns the positions of a checkpoint without the `positions` field.
fn legacy_positions(kind: &str, json: &Value) -> Option<JobSourceOffsets> {
    match kind {
        "view" => JobSourceOffsets::deserialize(&json["offsets"]).ok(),
        "export" => {
            let topic = json["settings"]["topic"].as_str()?.to_owned();
            let written = if json["unfinished"].is_null() { &json["offsets"] } else { &json["unfinished"] };
            Some(JobSourceOffsets::from([(topic, Deserialize::deserialize(written).ok()?)]))
        }
        "pipeline" => {
            let mut positions = JobSourceOffsets::new();
            for (input, buffers) in json["windows"]["lanes"].as_object()? {
                let topic = json["inputs"][input]["topic"].as_str()?;
                let offsets = positions.entry(topic.to_owned()).or_default();
                for (partition, buffer) in buffers.as_object()? {
                    offsets.insert(partition.parse().ok()?, buffer["next"].as_i64()?);
                }
            }
            Some(positions)
        }
        _ => None,
    }
}
