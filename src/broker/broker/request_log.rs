//! A log of client requests, for tests. Nothing is recorded until a test enables it.
//!
//! An entry is added when a request arrives, and completed with the response. Topics, partitions and offsets are
//! extracted by field name from the message definitions, so every API is supported without API-specific code.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strandline_common::ids::{Timestamp, Uuid};
use strandline_protocol::fields::{FieldValueMut, VisitMessageFields};
use strandline_protocol::messages::fetch::FetchResponse;
use strandline_protocol::messages::produce::ProduceRequest;
use strandline_protocol::{AnyMessage, Records};
use strandline_record::batches;

/// The maximum number of entries. The oldest entries are evicted first.
const MAX_ENTRIES: usize = 100_000;

/// The data for one topic or partition in a request and its response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestLogPartitionEntry {
    /// The topic name.
    pub topic: Option<String>,
    /// The partition index.
    pub partition: Option<i32>,
    /// The offset that was committed, fetched or acknowledged, or assigned to the first produced record.
    pub offset: Option<i64>,
    /// The number of records produced, fetched or acknowledged.
    pub records: Option<i64>,
    /// The error code in the response, if any.
    pub error: Option<i16>,
}

/// A recorded client request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestLogEntry {
    /// The zero-based position in the recording.
    pub number: u64,
    /// The arrival time, on the system clock.
    pub time: Timestamp,
    /// The connection id.
    pub connection: u64,
    /// The request's `client.id`.
    pub client_id: String,
    /// The API key.
    pub api: i16,
    /// The API version.
    pub version: i16,
    /// The first group id in the request.
    pub group_id: Option<String>,
    /// The first transactional id in the request.
    pub transactional_id: Option<String>,
    /// The topics and partitions in the request.
    pub parts: Vec<RequestLogPartitionEntry>,
    /// The response's top-level error code, if any.
    pub error: Option<i16>,
    /// The name of the transport fault that was applied, if any.
    pub fault: Option<String>,
    /// Whether the broker has finished handling the request.
    pub is_done: bool,
}

/// Resolves a topic id to its name.
type TopicNameLookup<'a> = &'a dyn Fn(Uuid) -> Option<String>;

impl RequestLogEntry {
    /// Extracts the ids, topics and partitions from a request or response.
    pub(crate) fn from_message(
        message: &mut dyn AnyMessage,
        version: i16,
        names: TopicNameLookup<'_>,
    ) -> RequestLogEntry {
        let mut entry = RequestLogEntry { version, ..Default::default() };
        entry.read(message, "", RequestLogPartitionEntry::default(), names);

        let message: &dyn Any = message;
        let mut records: Vec<Option<&Records>> = Vec::new();
        if let Some(request) = message.downcast_ref::<ProduceRequest>() {
            let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
            records.extend(partitions.map(|partition| partition.records.as_ref()));
        } else if let Some(response) = message.downcast_ref::<FetchResponse>() {
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            records.extend(partitions.map(|partition| partition.records.as_ref()));
        }

        // The partition entries were collected in message order, so they line up with `records`.
        for (part, records) in entry.parts.iter_mut().filter(|part| part.partition.is_some()).zip(records) {
            part.records = Some(records.map_or(0, count));
        }
        entry
    }

    /// Recursively collects topic and partition entries from a struct. The struct is an item of the field named `list`,
    /// and inherits values from its parent `outer`.
    fn read(
        &mut self,
        fields: &mut dyn VisitMessageFields,
        list: &str,
        outer: RequestLogPartitionEntry,
        names: TopicNameLookup<'_>,
    ) {
        let is_topic = list.contains("topic") || list == "responses";
        let mut part = outer.clone();
        let mut lists = Vec::new();
        let mut last_offset = None;

        fields.each_field(self.version, &mut |field| {
            let text = match &field.value {
                FieldValueMut::Text(text) => Some(text.to_string()),
                FieldValueMut::NullableText(text) => text.as_deref().map(str::to_owned),
                _ => None,
            };
            let text = text.filter(|text| !text.is_empty());
            match (field.name, field.value) {
                ("name" | "topic" | "topic_name", _) if is_topic && text.is_some() => part.topic = text,
                ("topic_id", FieldValueMut::Id(id)) if part.topic.is_none() => part.topic = names(*id),
                ("partition" | "partition_index" | "index", FieldValueMut::I32(index)) => part.partition = Some(*index),
                ("committed_offset" | "fetch_offset" | "base_offset" | "first_offset", FieldValueMut::I64(offset)) => {
                    part.offset = Some(*offset).filter(|offset| *offset >= 0);
                }
                ("last_offset", FieldValueMut::I64(offset)) => last_offset = Some(*offset),
                ("group_id", _) if self.group_id.is_none() => self.group_id = text,
                ("transactional_id" | "v3_and_below_transactional_id", _) if self.transactional_id.is_none() => {
                    self.transactional_id = text;
                }
                (_, FieldValueMut::Error(code)) if !code.is_none() => part.error = Some(code.code()),
                ("forgotten_topics_data" | "aborted_transactions", _) => {}
                (name, FieldValueMut::List(items)) => lists.push((name, items)),
                _ => {}
            }
        });

        if let (Some(first), Some(last_offset)) = (part.offset, last_offset) {
            part.records = Some(last_offset.saturating_sub(first).saturating_add(1));
        }
        if part.topic.is_none() && part.partition.is_none() {
            self.error = self.error.or(part.error);
        }

        let part_count = self.parts.len();
        for (name, items) in lists {
            items.each_item(&mut |item| match item {
                FieldValueMut::Struct(inner) => self.read(inner, name, part.clone(), names),
                FieldValueMut::I32(index) if name.starts_with("partition") => {
                    self.parts.push(RequestLogPartitionEntry { partition: Some(*index), ..part.clone() });
                }
                FieldValueMut::Text(topic) if name.contains("topic") => {
                    self.parts.push(RequestLogPartitionEntry { topic: Some(topic.to_string()), ..part.clone() });
                }
                _ => {}
            });
        }

        // Only the innermost struct that names a topic or a partition gets an entry.
        let has_nested_parts = self.parts.len() != part_count;
        let is_named = part.topic.is_some() || part.partition.is_some();
        if !has_nested_parts && part != outer && is_named {
            self.parts.push(part);
        }
    }

    /// Merges the response's data into this entry.
    fn merge_response(&mut self, response: RequestLogEntry) {
        self.error = response.error;

        let request_part_count = self.parts.len();
        for part in response.parts {
            let is_same = |request_part: &&mut RequestLogPartitionEntry| {
                (&request_part.topic, request_part.partition) == (&part.topic, part.partition)
            };
            match self.parts[..request_part_count].iter_mut().find(is_same) {
                Some(request_part) => {
                    request_part.offset = request_part.offset.or(part.offset);
                    request_part.records = request_part.records.or(part.records);
                    request_part.error = request_part.error.or(part.error);
                }
                None => self.parts.push(part),
            }
        }

        // A request may list only a topic, while the response lists its partitions.
        let mut added = self.parts.split_off(request_part_count);
        self.parts.retain(|request_part| {
            request_part.partition.is_some() || !added.iter().any(|part| part.topic == request_part.topic)
        });
        self.parts.append(&mut added);
    }
}

/// Returns the number of records in the batches, excluding transaction markers.
fn count(records: &Records) -> i64 {
    let valid = batches(records).map_while(Result::ok);
    valid.filter(|batch| !batch.is_control()).map(|batch| i64::from(batch.record_count())).sum()
}

/// The recorded requests of one broker.
#[derive(Debug, Default)]
pub struct RequestLog {
    is_recording: AtomicBool,
    recording: Mutex<RequestLogBuffer>,
}

#[derive(Debug, Default)]
struct RequestLogBuffer {
    /// How many recordings have been started.
    recording_count: u64,
    requests: VecDeque<RequestLogEntry>,
}

impl RequestLogBuffer {
    /// Returns the index of a request, or of the oldest entry if the request was evicted.
    fn position(&self, number: u64) -> usize {
        self.requests.partition_point(|request| request.number < number)
    }
}

/// Identifies a request in the log by recording number and request number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestLogEntryId {
    recording: u64,
    number: u64,
}

impl RequestLog {
    /// Starts a new, empty recording, or stops recording.
    pub fn record(&self, is_on: bool) {
        let mut recording = self.recording.lock();
        if is_on {
            *recording = RequestLogBuffer { recording_count: recording.recording_count + 1, requests: VecDeque::new() };
        }
        self.is_recording.store(is_on, Ordering::Relaxed);
    }

    /// Returns the requests numbered `start` or higher, or `None` if no recording has been started.
    pub fn since(&self, start: u64) -> Option<Vec<RequestLogEntry>> {
        let recording = self.recording.lock();
        (recording.recording_count > 0)
            .then(|| recording.requests.range(recording.position(start)..).cloned().collect())
    }

    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }

    /// Appends a request, if recording is enabled.
    pub(crate) fn add(&self, request: RequestLogEntry) -> Option<RequestLogEntryId> {
        if !self.is_recording() {
            return None;
        }

        let mut recording = self.recording.lock();
        let number = recording.requests.back().map_or(0, |last| last.number + 1);
        if recording.requests.len() == MAX_ENTRIES {
            recording.requests.pop_front();
        }
        recording.requests.push_back(RequestLogEntry { number, ..request });
        Some(RequestLogEntryId { recording: recording.recording_count, number })
    }

    /// Marks a request as done, and merges in its response.
    pub(crate) fn finish(&self, id: RequestLogEntryId, response: Option<RequestLogEntry>) {
        let mut recording = self.recording.lock();
        let is_current = recording.recording_count == id.recording;
        let position = recording.position(id.number);
        if is_current
            && let Some(request) = recording.requests.get_mut(position)
            && request.number == id.number
        {
            request.is_done = true;
            request.merge_response(response.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finish_ignores_entries_from_earlier_recordings() {
        let log = RequestLog::default();
        assert_eq!((log.add(RequestLogEntry::default()), log.since(0)), (None, None));
        log.record(true);
        let earlier = log.add(RequestLogEntry::default()).unwrap();
        log.record(true);
        let entries = [(); 2].map(|()| log.add(RequestLogEntry::default()).unwrap());
        log.finish(earlier, None);
        log.finish(entries[1], None);
        let done = |start| log.since(start).unwrap().iter().map(|request| request.is_done).collect::<Vec<_>>();
        assert_eq!((done(0), done(1), done(9)), (vec![false, true], vec![true], vec![]));
    }

    #[test]
    fn concurrent_requests_beyond_the_limit_evict_the_oldest() {
        let log = &RequestLog::default();
        log.record(true);
        let evicted = log.add(RequestLogEntry::default()).unwrap();
        for _ in 1..MAX_ENTRIES {
            log.add(RequestLogEntry::default()).unwrap();
        }
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(move || {
                    for _ in 0..100 {
                        let id = log.add(RequestLogEntry::default()).unwrap();
                        log.finish(id, None);
                        log.finish(evicted, None);
                    }
                });
            }
        });

        let recording = log.recording.lock();
        assert_eq!(recording.requests.len(), MAX_ENTRIES);
        assert_eq!(recording.requests[0].number, 400);
        assert_eq!(recording.requests.iter().filter(|request| request.is_done).count(), 400);
    }
}
