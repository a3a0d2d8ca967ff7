//! Manual control of a [`TopicTailReader`]: rebalance events, seeking, pausing, and offsets for transactions.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_client::ClientError;
use strandline_client::consumer::{RebalanceEvent, UncommittedRecords};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::{CommittedOffset, ConsumerGroupMetadata, LATEST, of_current_topics};

use super::TopicTailReader;

impl TopicTailReader {
    /// Makes [`TopicTailReader::next`] return at each rebalance. The caller then retrieves the event with
    /// [`TopicTailReader::next_rebalance`].
    pub fn report_rebalances(&mut self) {
        self.events = Some(VecDeque::new());
    }

    /// Removes and returns the oldest pending rebalance event.
    pub fn next_rebalance(&mut self) -> Option<RebalanceEvent> {
        self.events.as_mut()?.pop_front()
    }

    /// Seeks each partition to the given offset, which also becomes the partition's next offset to commit.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned, or a negative offset.
    pub fn seek(&mut self, offsets: &BTreeMap<i32, Offset>) -> Result<(), ClientError> {
        self.set_positions(offsets)?;

        let names: Vec<_> = offsets.keys().map(|partition| self.topic_partition(*partition)).collect();
        self.uncommitted_records.lock().note_seek(&names);
        Ok(())
    }

    fn set_positions(&mut self, offsets: &BTreeMap<i32, Offset>) -> Result<(), ClientError> {
        offsets.iter().try_for_each(|(partition, offset)| {
            let name = self.topic_partition(*partition);
            self.consumer.seek(&name, *offset)?;
            self.buffer.drop_partitions(std::slice::from_ref(&name));
            self.unpositioned.retain(|other| *other != name);
            self.started_partitions.insert(*partition);
            self.positions.insert(*partition, *offset);
            self.uncommitted.insert(name, CommittedOffset { topic_id: self.topic_id, ..CommittedOffset::new(*offset) });
            Ok(())
        })
    }

    /// Pauses these partitions. Their buffered rows are dropped, and fetched again after they are resumed.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn pause(&mut self, partitions: &[i32]) -> Result<(), ClientError> {
        partitions.iter().try_for_each(|partition| {
            let name = [self.topic_partition(*partition)];
            self.consumer.pause(&name)?;
            let waiting = self.buffer.batches.iter().filter(|batch| **batch.partition() == name[0]);
            let first = waiting.flat_map(|batch| batch.records()).next().map(|record| record.offset);
            if let Some(offset) = first {
                self.consumer.seek(&name[0], offset)?;
                self.buffer.drop_partitions(&name);
            }
            Ok(())
        })
    }

    /// Resumes paused partitions.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn resume(&mut self, partitions: &[i32]) -> Result<(), ClientError> {
        let names: Vec<_> = partitions.iter().map(|partition| self.topic_partition(*partition)).collect();
        self.consumer.resume(&names)
    }

    /// Returns the paused partitions.
    pub fn paused(&self) -> Vec<i32> {
        self.consumer.paused().iter().map(|name| name.partition).collect()
    }

    /// Returns the offset after the last readable record of each partition of the topic.
    ///
    /// # Errors
    /// Fails if a request to the cluster fails.
    pub async fn end_offsets(&self) -> Result<BTreeMap<i32, Offset>, ClientError> {
        let names = self.consumer.partitions(&self.topic).await?;
        let found = self.consumer.list_offsets(&names.into_iter().map(|name| (name, LATEST)).collect()).await?;
        Ok(found.into_iter().map(|(name, listed)| (name.partition, listed.offset)).collect())
    }

    /// Returns the group metadata and the offsets that a transaction needs in order to commit the rows returned so far.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the stream has no group or commits automatically. TRANSACTION_ABORTABLE if the
    /// offsets would skip the input of an aborted transaction, to which the reader is then rewound.
    pub fn offsets_to_send(
        &mut self,
        transactional_id: &str,
    ) -> Result<(ConsumerGroupMetadata, HashMap<TopicPartition, CommittedOffset>), ClientError> {
        let no_group = || ClientError::invalid("the stream has no group: create it with group_id");
        let committer = self.consumer.committer().ok_or_else(no_group)?;
        if self.auto_commits {
            return Err(ClientError::invalid(
                "the stream commits offsets automatically, even for aborted transactions: create it with commit=False",
            ));
        }
        self.check_aborted_input(transactional_id)?;

        Ok((committer, of_current_topics(&self.consumer.network().view(), self.offsets_to_commit())))
    }

    fn check_aborted_input(&mut self, transactional_id: &str) -> Result<(), ClientError> {
        let mut records = self.uncommitted_records.lock();
        records.retain_partitions(&self.consumer.assignment());
        let Some(offsets) = records.take_rewind(transactional_id, None) else { return Ok(()) };
        drop(records);

        self.set_positions(&offsets.into_iter().map(|(name, offset)| (name.partition, offset)).collect())?;
        Err(UncommittedRecords::rewind_error())
    }

    /// Rewinds to the rows that the next automatic commit would cover, because the caller has failed to process them.
    ///
    /// # Errors
    /// [`ClientError::Closed`] if the reader is closed.
    pub fn redeliver_uncommitted(&mut self) -> Result<(), ClientError> {
        if !self.auto_commits {
            return Ok(());
        }

        if self.rewind_uncommitted()? {
            tracing::warn!(
                target: "strandline::client",
                "an exception left the loop over topic {}, so its last batch is delivered again. To skip a batch, catch \
                 its exception inside the loop",
                self.topic
            );
        }
        Ok(())
    }

    /// Rewinds to the first returned row that is not committed in each partition. Returns whether there was any.
    ///
    /// # Errors
    /// [`ClientError::Closed`] if the reader is closed.
    pub fn rewind_uncommitted(&mut self) -> Result<bool, ClientError> {
        let mut records = self.uncommitted_records.lock();
        records.retain_partitions(&self.consumer.assignment());
        let offsets = records.take_starts();
        drop(records);

        self.set_positions(&offsets.iter().map(|(name, offset)| (name.partition, *offset)).collect())?;
        Ok(!offsets.is_empty())
    }

    /// Returns the state to which transactions report their commits and aborts.
    pub fn uncommitted_records(&self) -> &Arc<Mutex<UncommittedRecords>> {
        &self.uncommitted_records
    }

    /// Replaces the highest offsets that may be committed, for a caller that holds back some of the returned rows.
    pub fn limit_commits(&mut self, limits: BTreeMap<i32, Offset>) {
        self.uncommitted_records.lock().is_read_ahead = !limits.is_empty();
        self.commit_limits = limits;
    }

    /// Returns the offsets after the returned rows, within the commit limits.
    pub(super) fn offsets_to_commit(&self) -> HashMap<TopicPartition, CommittedOffset> {
        let mut offsets = self.uncommitted.clone();
        for (name, pending) in &mut offsets {
            if let Some(&limit) = self.commit_limits.get(&name.partition)
                && limit < pending.offset
            {
                *pending = CommittedOffset { topic_id: pending.topic_id, ..CommittedOffset::new(limit) };
            }
        }
        offsets
    }

    fn topic_partition(&self, partition: i32) -> TopicPartition {
        TopicPartition::new(&*self.topic, partition)
    }
}
