//! A consumer's positions: reading them, seeking and pausing.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_network::config::OffsetResetStrategy;
use strandline_network::offsets::{CommittedOffset, EARLIEST, LATEST};

use super::subscription::ConsumerPosition;
use super::{Consumer, not_assigned_error};
use crate::{ClientError, Result};

impl Consumer {
    /// Returns the offsets to commit now: the next offset to return, for each partition with a known position.
    pub fn positions(&self) -> HashMap<TopicPartition, CommittedOffset> {
        self.assignment.lock().positions().collect()
    }

    /// Seeks to `offset`.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned, or a negative offset.
    pub fn seek(&mut self, partition: &TopicPartition, offset: Offset) -> Result<()> {
        if offset < 0 {
            return Err(ClientError::invalid(format!("the offset is {offset}: it must be at least 0")));
        }
        self.set_position(partition, ConsumerPosition::At(offset))
    }

    /// Rewinds to a record that was already returned. Unlike a seek, this ties the position to that record's topic id.
    /// Does nothing if the partition is no longer assigned.
    pub fn rewind(&mut self, name: &TopicPartition, offset: Offset) {
        let mut assignment = self.assignment.lock();
        assignment.seek(name, ConsumerPosition::At(offset));
        let Some(partition) = assignment.get_mut(name) else { return };
        partition.topic_id = partition.returned_topic_id;
        drop(assignment);
        self.fetcher.start_requests();
    }

    /// Seeks to the first available record. An empty `partitions` means all assigned partitions.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.seek_all(partitions, EARLIEST)
    }

    /// Seeks past the last record. An empty `partitions` means all assigned partitions.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.seek_all(partitions, LATEST)
    }

    /// Seeks to the first record at or after `timestamp` (Unix milliseconds), or to the end if there is none. An empty
    /// `partitions` means all assigned partitions.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned, or a negative timestamp.
    pub fn seek_to_timestamp(&mut self, partitions: &[TopicPartition], timestamp: Timestamp) -> Result<()> {
        if timestamp < 0 {
            return Err(ClientError::invalid(format!("the timestamp is {timestamp}: it must be at least 0")));
        }
        self.seek_all(partitions, timestamp)
    }

    fn seek_all(&mut self, partitions: &[TopicPartition], timestamp: Timestamp) -> Result<()> {
        let all = if partitions.is_empty() { self.assignment() } else { partitions.to_vec() };
        all.iter().try_for_each(|partition| self.set_position(partition, ConsumerPosition::Reset(timestamp)))
    }

    fn set_position(&mut self, partition: &TopicPartition, position: ConsumerPosition) -> Result<()> {
        self.check_open()?;
        let mut assignment = self.assignment.lock();
        assignment.seek(partition, position);
        let assigned = assignment.get_mut(partition).ok_or_else(|| not_assigned_error(partition))?;
        assigned.returned_topic_id = Uuid::ZERO;
        assigned.has_seeked = true;
        drop(assignment);
        self.fetcher.start_requests();
        Ok(())
    }

    /// Pauses these partitions: polls return none of their records until they are resumed.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.set_paused(partitions, true)
    }

    /// Resumes paused partitions.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.set_paused(partitions, false)?;
        self.fetcher.start_requests();
        Ok(())
    }

    fn set_paused(&mut self, partitions: &[TopicPartition], paused: bool) -> Result<()> {
        let mut assignment = self.assignment.lock();
        for name in partitions {
            assignment.get_mut(name).ok_or_else(|| not_assigned_error(name))?.is_paused = paused;
        }
        Ok(())
    }

    /// Makes polls skip exactly these partitions, independently of [`Consumer::pause`], for a short time.
    pub fn throttle(&mut self, partitions: &HashSet<TopicPartition>) {
        for partition in self.assignment.lock().iter_mut() {
            partition.is_throttled = partitions.contains(&*partition.name);
        }
    }

    /// Returns the paused partitions.
    pub fn paused(&self) -> Vec<TopicPartition> {
        let assignment = self.assignment.lock();
        assignment
            .iter()
            .filter(|partition| partition.is_paused)
            .map(|partition| TopicPartition::clone(&partition.name))
            .collect()
    }

    /// Returns the offset of the next record; waits up to `timeout` until it is known.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned, [`ClientError::Timeout`].
    pub fn position<'a>(
        &'a mut self,
        partition: &'a TopicPartition,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Offset>> {
        Box::pin(async move {
            let deadline = self.now() + timeout;
            loop {
                {
                    let mut assignment = self.assignment.lock();
                    if let Some(error) = assignment.take_error_of(partition) {
                        return Err(error);
                    }
                    match assignment.get(partition).ok_or_else(|| not_assigned_error(partition))?.position {
                        ConsumerPosition::At(offset) => return Ok(offset),
                        ConsumerPosition::Unknown | ConsumerPosition::Reset(_) => {}
                    }
                }

                self.fetcher.start_requests();
                let remaining = deadline.saturating_sub(self.now());
                if remaining.is_zero() {
                    let error = ClientError::timeout(format!("the position in {partition}"), timeout);
                    return Err(error.with_cause(self.network.recent_error()));
                }
                tokio::select! {
                    () = self.caller_wakeup.notified() => {}
                    () = self.network.connector().clock.sleep(remaining.min(Duration::from_millis(100))) => {}
                }
                self.check_open()?;
            }
        })
    }

    /// Waits until the end offset is known in each partition that starts there, so that polls return every record that
    /// is sent afterward. A failed lookup is left for the next poll to report.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] after `default.api.timeout.ms`.
    pub fn resolve_latest(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let timeout = self.config.api_timeout;
            let deadline = self.now() + timeout;
            while let Some(partition) = self.first_unresolved_end() {
                self.fetcher.start_requests();
                let remaining = deadline.saturating_sub(self.now());
                if remaining.is_zero() {
                    let error = ClientError::timeout(format!("the end offset of {partition}"), timeout);
                    return Err(error.with_cause(self.network.recent_error()));
                }

                tokio::select! {
                    () = self.caller_wakeup.notified() => {}
                    () = self.network.connector().clock.sleep(remaining.min(Duration::from_millis(100))) => {}
                }
                self.check_open()?;
            }
            Ok(())
        })
    }

    /// Returns a partition whose end offset is being looked up. Waiting for an offline or missing partition would keep
    /// the caller from reading the others.
    fn first_unresolved_end(&self) -> Option<TopicPartition> {
        let starts_at_end = self.config.group_id.is_none() && self.config.offset_reset == OffsetResetStrategy::Latest;
        let view = self.network.view();
        let assignment = self.assignment.lock();

        let unresolved = assignment.iter().find(|partition| {
            let is_at_end = match partition.position {
                ConsumerPosition::Unknown => starts_at_end,
                ConsumerPosition::Reset(timestamp) => timestamp == LATEST,
                ConsumerPosition::At(_) => false,
            };
            let name = &partition.name;
            let is_offline = partition.failures > 0 && view.leader(&name.topic, name.partition).is_none();
            is_at_end && !is_offline && !assignment.has_error(name)
        });
        unresolved.map(|partition| TopicPartition::clone(&partition.name))
    }

    /// Returns the number of offsets between the position and the end of the partition as of the last fetch, or `None`
    /// if either is unknown.
    pub fn lag(&self, partition: &TopicPartition) -> Option<Offset> {
        self.assignment.lock().get(partition)?.lag(self.config.read_committed)
    }

    /// Returns the partition's high watermark as of the last fetch, or `None` before the first fetch.
    pub fn high_watermark(&self, partition: &TopicPartition) -> Option<Offset> {
        let offset = self.assignment.lock().get(partition)?.watermarks.high_watermark;
        (offset >= 0).then_some(offset)
    }

    /// Returns the partition's log start offset as of the last fetch, or `None` before the first fetch.
    pub fn log_start(&self, partition: &TopicPartition) -> Option<Offset> {
        let offset = self.assignment.lock().get(partition)?.watermarks.log_start;
        (offset >= 0).then_some(offset)
    }
}
