//! Summarizes lists of messages for the workers in `python/strandline/_workers`, which then need no Python code per
//! message.

use std::hash::{DefaultHasher, Hash, Hasher};

use pyo3::prelude::*;
use pyo3::types::{PyList, PyString, PyTuple};
use strandline_common::ids::{LeaderEpoch, Offset, TopicPartition};

use crate::message::Message;

/// Consecutive messages of one partition.
struct OffsetRange<'py> {
    first: Bound<'py, Message>,
    end: Offset,
    bytes: usize,
    last_leader_epoch: Option<LeaderEpoch>,
}

impl<'py> OffsetRange<'py> {
    fn is_continued_by(&self, message: &Message) -> bool {
        message.offset() == self.end && is_same_partition(self.first.get(), message)
    }

    fn into_tuple(self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let first = self.first.get();
        let TopicPartition { topic, partition } = first.topic_partition();
        let name = (PyString::new(py, topic), *partition);
        (name, first.offset(), self.end, self.bytes, self.last_leader_epoch).into_pyobject(py)
    }
}

fn is_same_partition(first: &Message, second: &Message) -> bool {
    std::ptr::eq(first.topic_partition(), second.topic_partition())
        || first.topic_partition() == second.topic_partition()
}

/// Split messages into runs of consecutive offsets in one partition.
///
/// Returns the topic and partition, first offset, end offset, size in bytes and last leader epoch of each run.
#[pyfunction]
pub(crate) fn _offset_ranges<'py>(messages: &Bound<'py, PyList>) -> PyResult<Bound<'py, PyList>> {
    let py = messages.py();
    let mut ranges: Vec<OffsetRange<'py>> = Vec::new();
    for item in messages {
        let object = item.cast_into::<Message>()?;
        let message = object.get();
        let end = message.offset() + 1;
        let bytes = message.size();
        let last_leader_epoch = message.leader_epoch();

        match ranges.last_mut() {
            Some(range) if range.is_continued_by(message) => {
                range.end = end;
                range.bytes += bytes;
                range.last_leader_epoch = last_leader_epoch;
            }
            _ => ranges.push(OffsetRange { first: object, end, bytes, last_leader_epoch }),
        }
    }

    let tuples: PyResult<Vec<_>> = ranges.into_iter().map(|range| range.into_tuple(py)).collect();
    PyList::new(py, tuples?)
}

/// Return the number of bytes in the keys, values and headers of these messages.
#[pyfunction]
pub(crate) fn _total_size(messages: &Bound<'_, PyList>) -> PyResult<usize> {
    let mut total = 0;
    for item in messages {
        total += item.cast::<Message>()?.get().size();
    }
    Ok(total)
}

/// Return a hash of each message's topic and key, or `None` for a message without a key.
///
/// A collision is harmless: the messages of both keys are processed in order, instead of concurrently.
#[pyfunction]
pub(crate) fn _key_hashes<'py>(messages: &Bound<'py, PyList>) -> PyResult<Bound<'py, PyList>> {
    let py = messages.py();
    hashes(messages, |message| {
        let key = message.key_bytes(py)?;
        Some(hash_of((&message.topic_partition().topic, key)))
    })
}

/// Return a hash of each message's topic and partition.
#[pyfunction]
pub(crate) fn _partition_hashes<'py>(messages: &Bound<'py, PyList>) -> PyResult<Bound<'py, PyList>> {
    hashes(messages, |message| Some(hash_of(message.topic_partition())))
}

fn hashes<'py>(
    messages: &Bound<'py, PyList>,
    hash_message: impl Fn(&Message) -> Option<i64>,
) -> PyResult<Bound<'py, PyList>> {
    let mut hashes = Vec::with_capacity(messages.len());
    for item in messages {
        hashes.push(hash_message(item.cast::<Message>()?.get()));
    }
    PyList::new(messages.py(), hashes)
}

fn hash_of(value: impl Hash) -> i64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    // Python stores 60 bits in two digits.
    (hasher.finish() >> 4).cast_signed()
}
