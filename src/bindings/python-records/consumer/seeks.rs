//! Seeking. A seek made before the consumer has any partitions is deferred until its next assignment.

use pyo3::prelude::*;
use strandline_client as client;
use strandline_client::consumer::Consumer as Reader;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_python_runtime::log::Level;
use strandline_python_runtime::{errors, log};

use crate::consumer::inner::Inner;

/// The position to seek to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    Offset(Offset),
    Beginning,
    End,
    Time(Timestamp),
}

impl Target {
    /// Seeks each of `partitions` to this target.
    fn apply(self, reader: &mut Reader, partitions: &[TopicPartition]) -> client::Result<()> {
        match self {
            Target::Offset(offset) => partitions.iter().try_for_each(|name| reader.seek(name, offset)),
            Target::Beginning => reader.seek_to_beginning(partitions),
            Target::End => reader.seek_to_end(partitions),
            Target::Time(timestamp) => reader.seek_to_timestamp(partitions, timestamp),
        }
    }
}

/// A seek that is deferred until the next assignment. An empty list means all assigned partitions.
pub(crate) type EarlySeek = (Vec<TopicPartition>, Target);

impl Inner {
    /// Seeks `partitions` (all assigned partitions if empty), and drops the messages fetched from the old positions.
    pub(crate) fn seek(&self, py: Python<'_>, partitions: Vec<TopicPartition>, target: Target) -> PyResult<()> {
        let mut reader = self.lock_reader(py)?;
        let assigned = reader.assignment();
        let mut subscribed_topics = reader.subscription();
        subscribed_topics.extend(self.unresolved_topics.lock().iter().cloned());
        let is_valid = !matches!(target, Target::Offset(..0) | Target::Time(..0));
        // Before the first assignment, defer the seek. A negative target falls through, so that it fails immediately.
        if is_valid && assigned.is_empty() && partitions.iter().all(|name| subscribed_topics.contains(&name.topic)) {
            self.early_seeks.lock().push((partitions, target));
            return Ok(());
        }
        let all = if partitions.is_empty() { assigned } else { partitions };
        target.apply(&mut reader, &all).map_err(errors::client)?;
        self.buffer.lock().reset_partitions(&all);
        Ok(())
    }

    /// Applies the deferred seeks. Does nothing if the consumer has no assignment yet.
    pub(crate) fn apply_early_seeks(&self, reader: &mut Reader) {
        let assigned = reader.assignment();
        if assigned.is_empty() {
            return;
        }
        let seeks = std::mem::take(&mut *self.early_seeks.lock());
        for (partitions, target) in seeks {
            for name in if partitions.is_empty() { &assigned } else { &partitions } {
                let name = std::slice::from_ref(name);
                match target.apply(reader, name) {
                    Ok(()) => self.buffer.lock().reset_partitions(name),
                    Err(error) => {
                        log::soon(Level::Warning, format!("a seek before the assignment had no effect: {error}"))
                    }
                }
            }
        }
    }
}
